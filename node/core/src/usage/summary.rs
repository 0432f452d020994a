//! Determines until when a stored record is visible to reads, for the usage counters. This runs
//! twice in every write, so it reads the bytes in place. A property test checks it against real
//! reads.

use smallvec::SmallVec;

use crate::redis::expiry::{Expiries, TtlSetting, TtlSettings};
use crate::version::codec::SiblingHeader;
use crate::version::codec::table::{self, TABLE_VERSION};
use crate::version::dot::{Actor, Dot};
use crate::version::hybrid_clock::Timestamp;
use crate::version::rank::Rank;
use crate::version::reader::{CodecError, Reader};
use crate::version::record::Record;
use crate::version::timeline::{TIMELINE_VERSION, Timeline};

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
}

impl RecordSummary {
    /// Summarizes an encoded record. An invalid record is never visible.
    pub fn from_record(record: &[u8]) -> Self {
        Record::set_bytes(record)
            .and_then(|set| Self::read(Reader::new(set)).ok())
            .unwrap_or_default()
    }

    fn read(mut reader: Reader<'_>) -> Result<Self, CodecError> {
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
        let initial = Expiries::new(TtlSettings::from_slice(&settings), &timeline, 0);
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

type Actors = SmallVec<[Actor; 8]>;

/// The entries of a stored record that can keep its key visible.
struct Entries<'a> {
    /// A reader at the first sibling. `actors` is the actor table, if the layout has one.
    siblings: Reader<'a>,
    actors: Option<&'a [Actor]>,
    /// The newest string entry; `element` is the newest field or member.
    text: Option<(Rank, SiblingHeader<'a>)>,
    element: Option<Rank>,
    /// The last dot of each range of increments.
    increments: SmallVec<[Dot; 4]>,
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
fn for_each_sibling<'a>(
    reader: &mut Reader<'a>,
    actors: Option<&[Actor]>,
    mut visit: impl FnMut(Dot, SiblingHeader<'a>),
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
        reader.number("a count")?;
        let runs = reader.number("runs")?;
        skip_numbers(reader, runs.saturating_mul(2))?;
    }
    Ok(())
}

#[inline(always)]
fn skip_numbers(reader: &mut Reader<'_>, count: u64) -> Result<(), CodecError> {
    for _ in 0..count {
        reader.number("a number")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
