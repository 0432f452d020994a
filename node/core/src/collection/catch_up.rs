//! A record on the wire, as a patch from a version that the receiver has.
//!
//! ```text
//! catch-up = 0xc0 base(16) result(16) patch          two digests; no sibling set begins with 0xc0
//! ```

use bytes::Bytes;

use crate::version::{CodecError, Digest, SiblingSet};

const MARKER: u8 = 0xc0;
const DIGEST_BYTES: usize = size_of::<Digest>();

/// A longer patch is no quicker than the record itself.
fn max_bytes(set: &SiblingSet) -> usize {
    (set.stored_bytes() / 2).max(1 << 10)
}

/// Returns `None` if the record should be sent whole.
pub fn encode(base: &SiblingSet, set: &SiblingSet) -> Option<Bytes> {
    let patch =
        (base.is_large() && set.is_large()).then(|| base.patch_to(set, max_bytes(set)))??;
    Some([&[MARKER][..], &base.digest().0, &set.digest().0, &patch].concat().into())
}

/// Returns the version that a message builds on, or `None` if it is no catch-up.
pub fn base(message: &[u8]) -> Option<Digest> {
    message.strip_prefix(&[MARKER])?.first_chunk().copied().map(Digest)
}

/// Returns exactly the sender's record, or fails.
pub fn apply(base: SiblingSet, message: &[u8]) -> Result<SiblingSet, CodecError> {
    let parts = message.split_at_checked(1 + 2 * DIGEST_BYTES);
    let (header, patch) = parts.ok_or(CodecError::Truncated("a catch-up"))?;
    let set = base.patched(patch)?;
    set.check_digest(&header[1 + DIGEST_BYTES..]).map(|()| set)
}

/// Makes a record that arrived whole share its trees with a similar one, as a catch-up would.
pub fn rebase(base: &SiblingSet, set: SiblingSet) -> SiblingSet {
    base.advanced_to(&set, max_bytes(&set)).map_or(set, |(rebased, _)| rebased)
}
