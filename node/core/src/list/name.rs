//! The encoding of key names in list positions.
//!
//! When one bucket is listed, the name is the key itself. When all buckets are listed, it is the
//! bucket's length (one byte), the bucket and the key, which matches the storage order. An empty
//! bucket name, which is otherwise invalid, selects all buckets.

use bytes::Bytes;

use crate::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};

pub const NAME_MAX_BYTES: usize = 1 + BUCKET_MAX_BYTES + KEY_MAX_BYTES;

/// Splits a name from the listing of `listed_bucket` into bucket and key, unless it is malformed.
pub fn split(listed_bucket: &Bytes, name: &Bytes) -> Option<(Bytes, Bytes)> {
    if !listed_bucket.is_empty() {
        return Some((listed_bucket.clone(), name.clone()));
    }
    let key_start = 1 + usize::from(*name.first()?);
    let valid = key_start > 1 && name.len() > key_start;
    valid.then(|| (name.slice(1..key_start), name.slice(key_start..)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_encodes_bucket_when_listing_all_buckets() {
        let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
        let all = Bytes::new();
        assert_eq!(split(&bytes("b"), &bytes("\u{1}ck")), Some((bytes("b"), bytes("\u{1}ck"))));
        assert_eq!(split(&all, &bytes("\u{2}bbk")), Some((bytes("bb"), bytes("k"))));
        for malformed in ["", "\u{0}k", "\u{2}bb", "\u{3}bb"] {
            assert_eq!(split(&all, &bytes(malformed)), None, "{malformed:?}");
        }
    }
}
