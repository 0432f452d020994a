//! Working on a few fields or members of a large collection without decoding the others.
//!
//! An *excerpt* is an ordinary [`SiblingSet`] without the elements that a command cannot affect, so
//! commands, dot assignment and merging work on it unchanged. It keeps one unaffected element as a
//! representative, so that the key still exists and has its type. An excerpt must never be sent to
//! another replica, which would treat the missing elements as removed.

mod ranges;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::command::{KeyCommand, KeyOp};
use crate::version::codec::ORDERED_VERSION;
use crate::version::hybrid_clock::Timestamp;
use crate::version::rank::Rank;
use crate::version::reader::{CodecError, Reader};

use super::execution::ELEMENT_OVERHEAD_BYTES;
use super::sorted_set::SortedSetOp;
use super::{IndexRange, Score};
use crate::version::codec::table::TABLE_VERSION;
use crate::version::set::SiblingSet;

use ranges::Ranges;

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
        collection_max_bytes: usize,
    ) -> Result<SiblingSet, CodecError> {
        if let Self::Encoded(bytes) = &self
            && let Some(set) = ElementFilter::from_commands(commands)
                .and_then(|filter| filter.excerpt(bytes, now_ms, collection_max_bytes))
        {
            return Ok(set);
        }
        self.decode()
    }
}

/// The elements that commands need.
struct ElementFilter<'a> {
    /// A Bloom filter of their names. A false positive only costs a decode.
    bits: [u64; 256],
    /// An upper bound on the bytes that the commands add to the key.
    growth: usize,
    /// The number of names that the commands have.
    names: usize,
    ranges: Ranges<'a>,
    removes_ranges: bool,
}

impl<'a> ElementFilter<'a> {
    /// Returns `None` if a command depends on all elements.
    fn from_commands(commands: &'a [KeyCommand]) -> Option<Self> {
        let ranges = Ranges::default();
        let mut filter =
            Self { bits: [0; 256], growth: 0, names: 0, ranges, removes_ranges: false };
        for command in commands {
            match &command.op {
                KeyOp::SetFields(fields) => {
                    fields.iter().for_each(|(name, value)| filter.add_written(name, value.len()))
                }
                KeyOp::SetFieldIfAbsent(name, value) => filter.add_written(name, value.len()),
                KeyOp::IncrBy(Some(name), _) => filter.add_written(name, Score::BYTES),
                KeyOp::AddMembers(names) => {
                    names.iter().for_each(|name| filter.add_written(name, 0))
                }
                // A command with an empty list of names requests the length.
                KeyOp::RemoveElements(_, names) | KeyOp::GetElements(_, Some(names))
                    if !names.is_empty() =>
                {
                    names.iter().for_each(|name| filter.add(name))
                }
                KeyOp::SortedSet(op) => filter.add_sorted_set_op(op)?,
                KeyOp::SetExpiry(_) | KeyOp::Delete => {}
                _ => return None,
            }
        }
        filter.ranges.deepen(filter.names);
        // Such a removal can bring any member to an end of the sorted set.
        (!(filter.removes_ranges && filter.ranges.has_ranks())).then_some(filter)
    }

    fn add_sorted_set_op(&mut self, op: &'a SortedSetOp) -> Option<()> {
        match op {
            SortedSetOp::Add { members, .. } => {
                members.iter().for_each(|(name, _)| self.add_written(name, Score::BYTES))
            }
            SortedSetOp::IncrBy { member, .. } => self.add_written(member, Score::BYTES),
            SortedSetOp::Range(selection) => self.ranges.add(selection)?,
            SortedSetOp::Count(filter) => self.ranges.add_filter(filter)?,
            SortedSetOp::Remove(selection) if selection.ranks == IndexRange::ALL => {
                self.ranges.add(selection)?;
                self.removes_ranges = true;
            }
            SortedSetOp::Remove(_) | SortedSetOp::Pop(_) | SortedSetOp::Rank { .. } => return None,
        }
        Some(())
    }

    fn add(&mut self, name: &[u8]) {
        let (word, bit) = Self::position(name);
        self.bits[word] |= bit;
        self.names += 1;
    }

    fn add_written(&mut self, name: &[u8], value_bytes: usize) {
        self.add(name);
        self.growth += name.len() + value_bytes + ELEMENT_OVERHEAD_BYTES;
    }

    fn position(name: &[u8]) -> (usize, u64) {
        let hash = xxh3_64(name);
        (usize::from(hash as u8), 1 << (hash >> 58))
    }

    /// Decodes the excerpt. Returns `None` if the omitted elements matter: the key may reach its
    /// size limit, or a write would have to remove them because they expired or have another type.
    fn excerpt(mut self, bytes: &Bytes, now_ms: u64, max_bytes: usize) -> Option<SiblingSet> {
        let ranges = std::mem::take(&mut self.ranges);
        let cutoffs = ranges.find_candidates(bytes, |name| self.add(name))?;
        // The minimum stored size of an element, apart from its name and value.
        const STORED_BYTES: usize = 12;
        let (mut elements, mut types, mut newest) = (0, 0_u8, None::<(Timestamp, _, Reader<'_>)>);
        // The oldest element of plain and of atomic writes, since expiry dates the two differently.
        let mut oldest = [None::<Rank>; 2];
        let set = SiblingSet::read_omitting(Reader::shared(bytes), |entry, reader| {
            let position = *reader;
            let Some(element) = reader.skip_sibling().ok().filter(|sibling| sibling.is_element())
            else {
                return false;
            };
            (elements, types) = (elements + 1, types | element.element_type_bit());
            let oldest = &mut oldest[usize::from(entry.dot.actor.is_atomic())];
            if oldest.is_none_or(|oldest| element.timestamp < oldest.timestamp) {
                *oldest = Some(Rank { timestamp: element.timestamp, dot: entry.dot });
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
        set.insert(dot, position.sibling(ORDERED_VERSION).ok()?);
        let resolved = set.resolve(now_ms);
        let size = bytes.len()
            + elements * (ELEMENT_OVERHEAD_BYTES - STORED_BYTES)
            + set.increments().runs().len() * ELEMENT_OVERHEAD_BYTES;
        let all_visible = !resolved.expiries.has_expired_setting()
            && !oldest.iter().flatten().any(|rank| resolved.expiries.removes_element(*rank))
            && types.is_power_of_two()
            && !resolved.is_hidden(dot, &set.siblings()[&dot]);
        drop(resolved);
        let fits = self.growth == 0 || size + self.growth <= max_bytes;
        (all_visible && fits && ranges.are_filled(&set, cutoffs, now_ms)).then_some(set)
    }
}
