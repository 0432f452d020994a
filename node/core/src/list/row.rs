//! What a replica sends for one key of a listing: its shape, or with values its record.
//!
//! A large collection's shape would be as long as the record, so its [outline](SiblingSet::outline)
//! is sent instead, with the digest by which replicas tell whether they agree.
//!
//! ```text
//! outlined row = 0xc1 digest(16) length outline [record]        no sibling set begins with 0xc1
//! ```

use bytes::Bytes;

use super::position::ListPosition;
use crate::version::reader::{Reader, put_bytes};
use crate::version::{CodecError, Digest, Shape, SiblingSet};

const OUTLINED: u8 = 0xc1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListRow {
    pub position: ListPosition,
    /// A summary of the replica's sibling set, including tombstones, without the values.
    pub shape: Shape,
    /// The digest of the record, if `shape` is only its outline.
    pub outline_of: Option<Digest>,
}

pub enum SentRecord {
    Decoded(SiblingSet),
    /// Left encoded until its values are needed, since decoding multiplies its size.
    Outlined(Bytes),
}

impl ListRow {
    pub fn encode(set: &SiblingSet, with_values: bool) -> Vec<u8> {
        let record = with_values.then(|| set.encode());
        let Some(outline) = set.outline() else {
            return record.unwrap_or_else(|| set.shape().encode());
        };
        let mut row = [&[OUTLINED][..], &set.digest().0].concat();
        put_bytes(&mut row, &outline.encode());
        row.extend(record.unwrap_or_default());
        row
    }

    /// Returns a record exactly if `with_values`.
    pub fn decode(
        position: ListPosition,
        row: &Bytes,
        with_values: bool,
    ) -> Result<(Self, Option<SentRecord>), CodecError> {
        let (shape, outline_of, record) = match row.strip_prefix(&[OUTLINED]) {
            Some(rest) => {
                let (digest, rest) =
                    rest.split_first_chunk().ok_or(CodecError::Truncated("a digest"))?;
                let mut reader = Reader::new(rest);
                let outline = Shape::decode(reader.nested("an outline")?.rest())?;
                let record =
                    with_values.then(|| SentRecord::Outlined(row.slice_ref(reader.rest())));
                (outline, Some(Digest(*digest)), record)
            }
            None if with_values => {
                let set = SiblingSet::decode_shared(row)?;
                (set.shape(), None, Some(SentRecord::Decoded(set)))
            }
            None => (Shape::decode(row)?, None, None),
        };
        Ok((Self { position, shape, outline_of }, record))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::list::{ListingPage, merge};
    use crate::version::shape::value_bytes;
    use crate::version::tests::any_redis_set;

    proptest! {
        #[test]
        fn listed_large_collection_reads_like_its_record(a in any_redis_set(), b in any_redis_set(), now in 0..9_000_u64) {
            let sets = [a, b].map(|set| set.marked_large(true));
            let page = |set, values| {
                let row = ListRow::decode(ListPosition::START, &ListRow::encode(set, values).into(), values);
                ListingPage { rows: vec![row.unwrap().0], next: None }
            };
            let facts = |shape: &Shape| {
                let group = shape.latest_view(now).groups.pop();
                (shape.kind(now), group.map(|group| (value_bytes(&group), group.expires_ms)))
            };
            let value = |set: &SiblingSet| {
                set.latest(now).map(|one| (one.vtag(), one.timestamp, one.expires_ms, one.sibling.payload.clone()))
            };
            for other in &sets {
                let (listed, both) = (merge(vec![page(&sets[0], true), page(other, false)]).0.remove(0), sets[0].merge(other));
                match listed.needs_read {
                    true => prop_assert_ne!(other, &sets[0]),
                    false => prop_assert_eq!(facts(&listed.shape), facts(&both.shape())),
                }
                if both.outline().is_some() {
                    prop_assert_eq!(value(&both.rendered(now)), value(&both));
                }
            }
        }
    }
}
