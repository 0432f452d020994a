//! Merging into a large record without decoding the fields or members that the merge cannot affect.
//!
//! The result is an *excerpt*. It must never be sent to another replica, which would treat the
//! missing elements as removed.

use super::codec::table::{EncodedSpan, OmittedElements};
use super::reader::{CodecError, Reader};
use super::record::Record;
use super::version_vector::Context;

impl Record {
    /// Decodes only as much of a record as a write or merge with the context `touched` needs.
    /// [`Self::encode_with`] puts the rest back. Only the length of omitted elements is validated.
    pub fn excerpt<'a>(
        bytes: &'a [u8],
        touched: &Context,
    ) -> Result<(Self, OmittedElements<'a>), CodecError> {
        let (mut spans, mut ranges) = (Vec::<EncodedSpan<'a>>::new(), None);
        // Consecutive omitted elements share a span, unless a new sibling could land between them.
        let mut can_extend_span = false;
        // The layout depends on the types of the elements, so each type keeps a representative.
        let mut represented_types = 0;
        let record = Self::read(Reader::new(bytes), |entry, reader| {
            let ranges = ranges.get_or_insert_with(|| {
                let mut all = Vec::from_iter(touched.ranges());
                all.sort_unstable_by(|a, b| b.cmp(a));
                all
            });
            while ranges.pop_if(|(first, last)| first.actor.dot(*last) < entry.dot).is_some() {
                can_extend_span = false;
            }
            let omit = ranges.last().is_none_or(|(first, _)| entry.dot < *first)
                && reader.skip_sibling().is_ok_and(|sibling| {
                    let before = represented_types;
                    represented_types |= sibling.element_type_bit();
                    sibling.is_element() && represented_types == before
                });
            let length = entry.bytes.len() - reader.rest().len();
            match spans.last_mut() {
                _ if !omit => {}
                Some(last) if can_extend_span && last.first.dot.actor == entry.dot.actor => {
                    (last.siblings, last.length) = (last.siblings + 1, last.length + length);
                }
                _ => spans.push(EncodedSpan { first: entry, siblings: 1, length }),
            }
            can_extend_span = omit;
            omit
        })?;
        Ok((record, OmittedElements(spans)))
    }
}
