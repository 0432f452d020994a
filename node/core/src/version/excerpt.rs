//! Working on a few fields or members of a large hash or set without decoding the others.
//!
//! An *excerpt* is an ordinary [`SiblingSet`] without the elements that a command cannot affect, so
//! commands, dot assignment and merging work on it unchanged. It keeps one unaffected element as a
//! representative, so that the key still exists and has its type. An excerpt must never be sent to
//! another replica, which would treat the missing elements as removed.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{CodecError, Reader};
use super::command::{KeyCommand, KeyOp};
use super::dot::Dot;
use super::hybrid_clock::Timestamp;
use super::record::Record;
use super::redis_commands::ELEMENT_OVERHEAD_BYTES;
use super::set::SiblingSet;
use super::table::{EncodedSpan, OmittedElements, TABLE_VERSION};
use super::version_vector::Context;
use crate::limits::COLLECTION_MAX_BYTES;

impl Record {
    /// Decodes only as much of a record as a write or merge with the context `touched` needs.
    /// [`Self::encode_with`] puts the rest back. Only the length of omitted elements is validated.
    pub fn excerpt<'a>(
        bytes: &'a [u8],
        touched: &Context,
    ) -> Result<(Self, OmittedElements<'a>), CodecError> {
        let (mut spans, mut ranges) = (Vec::<EncodedSpan<'a>>::new(), None);
        // Consecutive omitted elements share a span, unless a new sibling could land between them.
        let (mut can_extend_span, mut has_representative) = (false, false);
        let record = Self::read(Reader::new(bytes), |entry, reader| {
            let ranges = ranges.get_or_insert_with(|| {
                let mut all = Vec::from_iter(
                    touched
                        .vector()
                        .map(|(actor, last)| (actor.dot(1), last))
                        .chain(touched.runs()),
                );
                all.sort_unstable_by(|a, b| b.cmp(a));
                all
            });
            while ranges.pop_if(|(first, last)| first.actor.dot(*last) < entry.dot).is_some() {
                can_extend_span = false;
            }
            let omit = ranges.last().is_none_or(|(first, _)| entry.dot < *first)
                && reader.skip_sibling().is_ok_and(|sibling| sibling.is_element())
                && std::mem::replace(&mut has_representative, true);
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

/// A sibling set whose fields or members stay encoded until the caller knows which ones it needs.
#[derive(Debug)]
pub enum LazySet {
    Decoded(SiblingSet),
    Encoded(Bytes),
}

impl LazySet {
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, CodecError> {
        Ok(match Reader::new(bytes).set_header()? {
            (_, TABLE_VERSION..) => Self::Encoded(bytes.clone()),
            _ => Self::Decoded(SiblingSet::decode_shared(bytes)?),
        })
    }

    pub fn decode(self) -> Result<SiblingSet, CodecError> {
        match self {
            Self::Decoded(set) => Ok(set),
            Self::Encoded(bytes) => SiblingSet::decode_shared(&bytes),
        }
    }

    /// Decodes an excerpt on which `commands` have the same effects and results at `now_ms` as on
    /// the full sibling set, except for the reported length.
    pub fn decode_for(
        self,
        commands: &[KeyCommand],
        now_ms: u64,
    ) -> Result<SiblingSet, CodecError> {
        if let Self::Encoded(bytes) = &self
            && let Some(set) = ElementFilter::from_commands(commands)
                .and_then(|filter| filter.excerpt(bytes, now_ms))
        {
            return Ok(set);
        }
        self.decode()
    }
}

/// A Bloom filter of the elements that commands name. A false positive only costs a decode.
struct ElementFilter {
    bits: [u64; 256],
    /// An upper bound on the bytes that the commands add to the key.
    growth: usize,
}

impl ElementFilter {
    /// Returns `None` if a command depends on elements that it does not name.
    fn from_commands(commands: &[KeyCommand]) -> Option<Self> {
        let mut filter = Self { bits: [0; 256], growth: 0 };
        let mut add = |name: &Bytes, value_bytes: usize| {
            let (word, bit) = Self::position(name);
            filter.bits[word] |= bit;
            filter.growth += name.len() + value_bytes + ELEMENT_OVERHEAD_BYTES;
        };
        for command in commands {
            match &command.op {
                KeyOp::SetFields(fields) => {
                    fields.iter().for_each(|(name, value)| add(name, value.len()))
                }
                KeyOp::SetFieldIfAbsent(name, value) => add(name, value.len()),
                KeyOp::IncrBy(Some(name), _) => add(name, 1),
                // A command with an empty list of names requests the length.
                KeyOp::AddMembers(elements)
                | KeyOp::RemoveElements(_, elements)
                | KeyOp::GetElements(_, Some(elements))
                    if !elements.is_empty() =>
                {
                    elements.iter().for_each(|name| add(name, 0))
                }
                KeyOp::SetExpiry(_) | KeyOp::Delete => {}
                _ => return None,
            }
        }
        Some(filter)
    }

    fn position(name: &[u8]) -> (usize, u64) {
        let hash = xxh3_64(name);
        (usize::from(hash as u8), 1 << (hash >> 58))
    }

    /// Decodes the excerpt. Returns `None` if the omitted elements matter: the key may reach its
    /// size limit, or a write would have to remove them because they expired or have another type.
    fn excerpt(&self, bytes: &Bytes, now_ms: u64) -> Option<SiblingSet> {
        // The minimum stored size of an element, apart from its name and value.
        const STORED_BYTES: usize = 12;
        let (mut elements, mut members, mut newest) = (0, 0, None::<(Timestamp, _, Reader<'_>)>);
        // The oldest element of plain and of atomic writes, since expiry dates the two differently.
        let mut oldest = [None::<(Timestamp, Dot)>; 2];
        let set = SiblingSet::read_omitting(Reader::shared(bytes), |entry, reader| {
            let position = *reader;
            let Some(element) = reader.skip_sibling().ok().filter(|sibling| sibling.is_element())
            else {
                return false;
            };
            (elements, members) = (elements + 1, members + usize::from(element.is_member()));
            let oldest = &mut oldest[usize::from(entry.dot.actor.is_atomic())];
            if oldest.is_none_or(|(timestamp, _)| element.timestamp < timestamp) {
                *oldest = Some((element.timestamp, entry.dot));
            }
            let (word, bit) = Self::position(element.name);
            let omit = self.bits[word] & bit == 0;
            if omit && newest.as_ref().is_none_or(|(timestamp, ..)| *timestamp <= element.timestamp)
            {
                newest = Some((element.timestamp, entry.dot, position));
            }
            // Keep the first element, because the decoder rejects layout version 3 as non-canonical
            // for contents that an older layout can hold.
            omit && elements > 1
        });
        let mut set = set.ok()?;
        let Some((_, dot, mut position)) = newest else { return Some(set) };
        set.insert(dot, position.sibling(TABLE_VERSION).ok()?);
        let resolved = set.resolve(now_ms);
        let size = bytes.len()
            + elements * (ELEMENT_OVERHEAD_BYTES - STORED_BYTES)
            + set.increments().runs().len() * ELEMENT_OVERHEAD_BYTES;
        let all_visible = !resolved.expiries.has_expired_setting()
            && !oldest
                .iter()
                .flatten()
                .any(|(timestamp, dot)| resolved.expiries.removes_element(*dot, *timestamp))
            && (members == 0 || members == elements)
            && !resolved.is_hidden(dot, &set.siblings()[&dot]);
        drop(resolved);
        (all_visible && size + self.growth <= COLLECTION_MAX_BYTES).then_some(set)
    }
}
