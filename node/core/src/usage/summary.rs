//! Determines until when a stored record is visible to reads, for the usage counters. This runs
//! twice in every write, so it reads the bytes in place. A property test checks it against real
//! reads.

use smallvec::SmallVec;

use crate::redis::expiry::{Expiries, TtlSetting, TtlSettings};
use crate::version::codec::SiblingHeader;
use crate::version::codec::table::{self, Actors, TABLE_VERSION};
use crate::version::dot::{Actor, Dot};
use crate::version::hybrid_clock::Timestamp;
use crate::version::rank::Rank;
use crate::version::reader::{CodecError, Reader};
use crate::version::record::Record;
use crate::version::timeline::{TIMELINE_VERSION, Timeline};
use crate::version::versioned::VERSIONED_LAYOUT;
use crate::version::{SiblingSet, Trailer, Versioned};

/// How long a key stays visible to reads. A longer time compares greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Visibility {
    #[default]
    Never,
    /// Visible before `expires_ms`. The TTL was set `ttl_ms` before that time.
    Until {
        expires_ms: u64,
        ttl_ms: u64,
    },
    Always,
}

/// A record's visibility in both bucket modes, since the store does not know which one applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordSummary {
    pub incarnation: u64,
    /// Visibility in a bucket that keeps siblings.
    pub any: Visibility,
    /// Visibility in a last-write-wins bucket.
    pub latest: Visibility,
}

impl Visibility {
    fn from_deadline(timestamp: Timestamp, deadline_ms: Option<u64>) -> Self {
        let until = |expires_ms: u64| Self::Until {
            expires_ms,
            ttl_ms: expires_ms.saturating_sub(timestamp.millis()),
        };
        deadline_ms.map_or(Self::Always, until)
    }

    /// A TTL never exceeds its deadline, which leaves pairs for the other variants.
    fn encode(self) -> [u64; 2] {
        match self {
            Self::Never => [0, 1],
            Self::Always => [0, 2],
            Self::Until { expires_ms, ttl_ms } => [expires_ms, ttl_ms],
        }
    }

    fn decode(numbers: [u64; 2]) -> Self {
        match numbers {
            [0, 1] => Self::Never,
            [0, 2] => Self::Always,
            [expires_ms, ttl_ms] => Self::Until { expires_ms, ttl_ms },
        }
    }
}

impl RecordSummary {
    /// Summarizes an encoded record. An invalid record is never visible.
    pub fn from_record(record: &[u8]) -> Self {
        if let Some(Trailer { incarnation, visibility: [a, b, c, d], .. }) = Trailer::of(record) {
            let [any, latest] = [[a, b], [c, d]].map(Visibility::decode);
            return Self { incarnation, any, latest };
        }
        Record::set_bytes(record)
            .and_then(|set| Self::read(Reader::new(set)).ok())
            .unwrap_or_default()
    }

    /// Returns the visibility for the trailer of a large collection, without a pass over it.
    pub(crate) fn encode_visibility(set: &SiblingSet) -> [u64; 4] {
        let any = match set.siblings().summary().newest_named {
            None => {
                let values = set.siblings().values().filter(|sibling| sibling.has_value());
                values
                    .map(|one| Visibility::from_deadline(one.timestamp, one.expires_ms))
                    .max()
                    .unwrap_or_default()
            }
            Some(_) => Visibility::Always,
        };
        let latest = match set.expiries(0).current().filter(|ttl| ttl.deadline_ms.is_some()) {
            _ if set.kind(0).is_none() => Visibility::Never,
            Some(ttl) if set.kind(u64::MAX).is_none() => {
                Visibility::from_deadline(ttl.rank.timestamp, ttl.deadline_ms)
            }
            _ => Visibility::Always,
        };
        let [[a, b], [c, d]] = [any, latest].map(Visibility::encode);
        [a, b, c, d]
    }

    fn read_versioned(mut reader: Reader<'_>) -> Result<Self, CodecError> {
        let (head, has_value) = Versioned::read_head(&mut reader)?;
        let written = Timestamp::from_millis(head.written_ms);
        let any = has_value.then(|| Visibility::from_deadline(written, head.deadline_ms));
        let any = any.unwrap_or_default();
        Ok(Self { incarnation: head.incarnation, any, latest: any })
    }

    fn read(mut reader: Reader<'_>) -> Result<Self, CodecError> {
        if let [VERSIONED_LAYOUT, ..] = reader.rest() {
            return Self::read_versioned(reader);
        }
        let (incarnation, version) = reader.set_header()?;
        let mut timeline = match version {
            TIMELINE_VERSION.. => Timeline::read_head(&mut reader)?,
            _ => Timeline::default(),
        };
        let mut actors = Actors::new();
        let is_table = version >= TABLE_VERSION;
        skip_context(&mut reader, is_table.then_some(&mut actors))?;
        let mut entries = Entries {
            siblings: reader,
            actors: is_table.then_some(&actors[..]),
            text: None,
            element: None,
            increments: SmallVec::new(),
        };
        let (mut any, mut settings) = (Visibility::Never, TtlSettings::new());
        for_each_sibling(&mut reader, entries.actors, |dot, sibling| {
            let SiblingHeader { timestamp, expires_ms: deadline_ms, .. } = sibling;
            let rank = Rank { timestamp, dot };
            if sibling.is_element() {
                entries.element = entries.element.max(Some(rank));
                return;
            }
            if sibling.is_string_entry() && entries.text.is_none_or(|(newest, _)| newest < rank) {
                entries.text = Some((rank, sibling));
            }
            if sibling.is_ttl_setting() {
                let is_change = sibling.is_ttl_change();
                settings.push(TtlSetting { rank, deadline_ms, is_change });
            }
            if sibling.has_value() {
                any = any.max(Visibility::from_deadline(timestamp, deadline_ms));
            }
        })?;
        let any = entries.element.map_or(any, |_| Visibility::Always);
        let runs = if is_table { reader.number("increments")? } else { 0 };
        if timeline.last_expiry.is_none() && settings.iter().all(|ttl| ttl.deadline_ms.is_none()) {
            let has_text = entries.text.is_some_and(|(_, text)| text.has_value());
            let has_entries = has_text || entries.element.is_some() || runs > 0;
            let latest = if has_entries { Visibility::Always } else { Visibility::Never };
            return Ok(Self { incarnation, any, latest });
        }
        for _ in 0..runs {
            entries.increments.push(table::skip_run(&mut reader, &actors)?);
        }
        if version >= TIMELINE_VERSION {
            timeline.read_tail(&mut reader, &actors)?;
        }
        let initial = Expiries::new(TtlSettings::from(&settings[..]), &timeline, 0);
        let latest = match initial.current().filter(|ttl| ttl.deadline_ms.is_some()) {
            _ if !entries.any_survives(&initial, &timeline)? => Visibility::Never,
            Some(ttl)
                if !entries
                    .any_survives(&Expiries::new(settings, &timeline, u64::MAX), &timeline)? =>
            {
                Visibility::from_deadline(ttl.rank.timestamp, ttl.deadline_ms)
            }
            _ => Visibility::Always,
        };
        Ok(Self { incarnation, any, latest })
    }
}

/// The entries of a stored record that can keep its key visible.
struct Entries<'a> {
    /// A reader at the first sibling. `actors` is the actor table, if the layout has one.
    siblings: Reader<'a>,
    actors: Option<&'a [Actor]>,
    /// The newest string entry; `element` is the newest field or member.
    text: Option<(Rank, SiblingHeader)>,
    element: Option<Rank>,
    /// The last dot of each range of increments.
    increments: SmallVec<Dot, 4>,
}

impl Entries<'_> {
    fn any_survives(
        &self,
        expiries: &Expiries<'_>,
        timeline: &Timeline,
    ) -> Result<bool, CodecError> {
        let text_survives = self.text.is_some_and(|(rank, text)| match text.is_ttl_setting() {
            true => text.has_value() && !expiries.removes_setting(rank),
            false => text.has_value() && !expiries.removes_keep_ttl(rank),
        });
        let mut survives = text_survives
            || self.element.is_some_and(|rank| !expiries.removes_element(rank))
            || self.increments.iter().any(|last| last.count > expiries.removed_count(last.actor));
        let latest = self.element.map(|rank| timeline.latest_time(rank.timestamp));
        if !survives && latest.is_some_and(|latest| !expiries.removes_until(latest)) {
            // An older element may outlive the newest, since expiry depends on dots as well.
            for_each_sibling(&mut { self.siblings }, self.actors, |dot, sibling| {
                survives |= sibling.is_element()
                    && !expiries.removes_element(Rank { timestamp: sibling.timestamp, dot });
            })?;
        }
        Ok(survives)
    }
}

#[inline(always)]
fn for_each_sibling(
    reader: &mut Reader<'_>,
    actors: Option<&[Actor]>,
    mut visit: impl FnMut(Dot, SiblingHeader),
) -> Result<(), CodecError> {
    for _ in 0..reader.number("siblings")? {
        let dot = match actors {
            Some(actors) => table::dot(reader, actors)?,
            None => reader.dot()?,
        };
        visit(dot, reader.skip_sibling()?);
    }
    Ok(())
}

/// Skips the context, collecting its actors if the layout has an actor table.
fn skip_context(reader: &mut Reader<'_>, actors: Option<&mut Actors>) -> Result<(), CodecError> {
    let Some(actors) = actors else {
        for item in ["a context", "the dot cloud"] {
            (0..reader.number(item)?).try_for_each(|_| reader.dot().map(drop))?;
        }
        return Ok(());
    };
    for _ in 0..reader.number("a context")? {
        let (tag, lane) = (reader.fixed("an actor")?, reader.number("a lane")?);
        actors.push(Actor { tag, serial: reader.number("a serial")? }.on_lane(lane as u16));
        reader.skip_number("a count")?;
        let runs = reader.number("runs")?;
        skip_numbers(reader, runs.saturating_mul(2))?;
    }
    Ok(())
}

#[inline(always)]
fn skip_numbers(reader: &mut Reader<'_>, count: u64) -> Result<(), CodecError> {
    for _ in 0..count {
        reader.skip_number("a number")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
