//! Key listing: paginates a bucket's keys by merging partial results from replicas.
//!
//! Keys are ordered by hash, so a listing follows the ring, and a [`ListPosition`] is a point in
//! that order. A replica returns a [`ListingPage`]: its keys from a position on, and where its scan
//! stopped. [`merge()`] combines the pages of several replicas, up to the position that all of them
//! reached. A [`CursorCodec`] encodes the start of the next page for the client.
//!
//! A listing covers one bucket or all buckets ([`name`]), and the whole ring or a range of it.
//!
//! No key is repeated or missed: positions only increase, a merged page contains every key up to
//! its end that any queried replica holds, and the next page starts exactly there. A key that
//! exists throughout the listing is on as many replicas as its write required. If those overlap the
//! queried replicas, the key appears on a page.

pub mod cursor;
pub mod merge;
pub mod name;
pub mod position;
pub mod row;

pub use cursor::{CursorCodec, CursorError};
pub use merge::{InvalidPage, ListingPage, MergedKey, merge};
pub use position::ListPosition;
pub use row::{ListRow, SentRecord};
