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
