//! Size limits shared by all of Kvasir.
//!
//! They are checked when a client's request arrives, before any of the value is stored.
//! Replication, repair and hinted handoff never reject data that was once accepted.

/// A key is any non-empty byte string.
pub const KEY_MAX_BYTES: usize = 4 * 1024;

/// Table keys store the length of a bucket name in one byte. A name cannot be empty.
pub const BUCKET_MAX_BYTES: usize = 255;

/// The default limit on a client's value.
pub const VALUE_DEFAULT_MAX_BYTES: usize = 1024 * 1024;

/// The limits on values and collections cannot be configured above this.
pub const VALUE_HARD_MAX_BYTES: usize = 16 * 1024 * 1024;

/// The default size up to which clients may grow a Redis hash, set, sorted set or list.
pub const COLLECTION_DEFAULT_MAX_BYTES: usize = VALUE_HARD_MAX_BYTES;

pub const CONTENT_TYPE_MAX_BYTES: usize = 255;

/// A client's write that would leave more siblings than this is refused.
pub const SIBLINGS_MAX: usize = 100;

/// The longest causal context header that is issued or accepted.
pub const TOKEN_HEADER_MAX_BYTES: usize = 64 * 1024;
