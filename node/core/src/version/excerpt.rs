//! Working on a few fields or members of a large hash or set without decoding the others.
//!
//! An excerpt is an ordinary set that lacks parts which a command cannot affect, so commands, minting and merging run on it
//! unchanged. It keeps one such part, which stands for the others: the key exists, and has its type. It must never be sent to
//! another replica, which would take the missing parts for removed.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{CodecError, Reader};
use super::dot::Dot;
use super::hybrid_clock::Stamp;
use super::record::Record;
use super::redis_commands::PART_BYTES;
use super::set::SiblingSet;
use super::step::{Step, What};
use super::table::{Omitted, Stretch, TABLE_VERSION};
use super::version_vector::Context;
use crate::limits::PARTS_MAX_BYTES;

impl Record {
    /// Decodes a record for a write or merge with the context `touched`. [`Self::encode_with`] puts the rest back.
    ///
    /// # Errors
    /// As [`Self::decode`], but what is omitted is only checked for its length.
    pub fn excerpt<'a>(
        bytes: &'a [u8],
        touched: &Context,
    ) -> Result<(Self, Omitted<'a>), CodecError> {
        let (mut stretches, mut ranges) = (Vec::<Stretch<'a>>::new(), None);
        // Whether the last stretch reaches up to the current sibling, and no new one can come between.
        let (mut open, mut represented) = (false, false);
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
                open = false;
            }
            let omit = ranges.last().is_none_or(|(first, _)| entry.dot < *first)
                && reader.outline().is_ok_and(|sibling| sibling.is_part())
                && std::mem::replace(&mut represented, true);
            let length = entry.bytes.len() - reader.rest().len();
            match stretches.last_mut() {
                _ if !omit => {}
                Some(last) if open && last.first.dot.actor == entry.dot.actor => {
                    (last.siblings, last.length) = (last.siblings + 1, last.length + length);
                }
                _ => stretches.push(Stretch { first: entry, siblings: 1, length }),
            }
            open = omit;
            omit
        })?;
        Ok((record, Omitted(stretches)))
    }
}

/// A set that was read. A hash or a set stays encoded until it is known how much of it is needed.
#[derive(Debug)]
pub enum LazySet {
    Decoded(SiblingSet),
    Encoded(Bytes),
}

impl LazySet {
    /// # Errors
    /// As [`SiblingSet::decode`].
    pub fn of(bytes: &Bytes) -> Result<Self, CodecError> {
        Ok(match Reader::new(bytes).set_header()? {
            (_, TABLE_VERSION..) => Self::Encoded(bytes.clone()),
            _ => Self::Decoded(SiblingSet::decode_shared(bytes)?),
        })
    }

    /// # Errors
    /// As [`SiblingSet::decode`].
    pub fn whole(self) -> Result<SiblingSet, CodecError> {
        match self {
            Self::Decoded(set) => Ok(set),
            Self::Encoded(bytes) => SiblingSet::decode_shared(&bytes),
        }
    }

    /// A set on which these steps do and tell at `now_ms` what they would on the whole, except for its length.
    ///
    /// # Errors
    /// As [`SiblingSet::decode`].
    pub fn for_steps(self, steps: &[Step], now_ms: u64) -> Result<SiblingSet, CodecError> {
        if let Self::Encoded(bytes) = &self
            && let Some(set) = Names::of(steps).and_then(|names| names.excerpt(bytes, now_ms))
        {
            return Ok(set);
        }
        self.whole()
    }
}

/// The parts that steps name, as a Bloom filter: decoding a few others does no harm.
struct Names {
    bits: [u64; 256],
    /// The most that the steps add to the size of the key.
    growth: usize,
}

impl Names {
    /// None if a step depends on parts that it does not name.
    fn of(steps: &[Step]) -> Option<Self> {
        let mut names = Self { bits: [0; 256], growth: 0 };
        let mut add = |name: &Bytes, value_bytes: usize| {
            let (word, bit) = Self::position(name);
            names.bits[word] |= bit;
            names.growth += name.len() + value_bytes + PART_BYTES;
        };
        for step in steps {
            match &step.what {
                What::Fields(fields) => {
                    fields.iter().for_each(|(name, value)| add(name, value.len()))
                }
                What::NewField(name, value) => add(name, value.len()),
                What::Add(Some(name), _) => add(name, 1),
                // Without names, a step asks for the length.
                What::Members(all) | What::Remove(_, all) | What::Parts(_, Some(all))
                    if !all.is_empty() =>
                {
                    all.iter().for_each(|name| add(name, 0))
                }
                What::Live(_) | What::Delete => {}
                _ => return None,
            }
        }
        Some(names)
    }

    fn position(name: &[u8]) -> (usize, u64) {
        let hash = xxh3_64(name);
        (usize::from(hash as u8), 1 << (hash >> 58))
    }

    /// None if the other parts matter after all: the key may reach its size limit, or a write would have to remove them because
    /// they have expired or are of another type.
    fn excerpt(&self, bytes: &Bytes, now_ms: u64) -> Option<SiblingSet> {
        // A stored part takes at least this much beside its name and value.
        const STORED_BYTES: usize = 12;
        let (mut parts, mut members, mut newest) = (0, 0, None::<(Stamp, _, Reader<'_>)>);
        // Of plain and of atomic writes, whose times differ.
        let mut oldest = [None::<(Stamp, Dot)>; 2];
        let set = SiblingSet::read_without(Reader::shared(bytes), |entry, reader| {
            let at = *reader;
            let Some(part) = reader.outline().ok().filter(|sibling| sibling.is_part()) else {
                return false;
            };
            (parts, members) = (parts + 1, members + usize::from(part.is_member()));
            let oldest = &mut oldest[usize::from(entry.dot.actor.is_atomic())];
            if oldest.is_none_or(|(stamp, _)| part.stamp < stamp) {
                *oldest = Some((part.stamp, entry.dot));
            }
            let (word, bit) = Self::position(part.name);
            let omit = self.bits[word] & bit == 0;
            if omit && newest.as_ref().is_none_or(|(stamp, ..)| *stamp <= part.stamp) {
                newest = Some((part.stamp, entry.dot, at));
            }
            // A set of version 3 must have a reason to be one.
            omit && parts > 1
        });
        let mut set = set.ok()?;
        let Some((_, dot, mut at)) = newest else { return Some(set) };
        set.insert(dot, at.sibling(TABLE_VERSION).ok()?);
        let sight = set.sight(now_ms);
        let size = bytes.len()
            + parts * (PART_BYTES - STORED_BYTES)
            + set.counts().runs().len() * PART_BYTES;
        let all_shown = !sight.expiries.has_expired_setting()
            && !oldest
                .iter()
                .flatten()
                .any(|(stamp, dot)| sight.expiries.removes_part(*dot, *stamp))
            && (members == 0 || members == parts)
            && !sight.is_gone(dot, &set.siblings()[&dot]);
        drop(sight);
        (all_shown && size + self.growth <= PARTS_MAX_BYTES).then_some(set)
    }
}
