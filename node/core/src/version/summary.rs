//! Until when a stored record counts as a key. This runs twice in every write, so it reads the bytes in place; a property test
//! holds it to what reads show.

use smallvec::SmallVec;

use super::codec::{CodecError, Outline, Reader};
use super::dot::{Actor, Dot};
use super::expiry::{Expiries, TtlSetting, TtlSettings};
use super::hybrid_clock::Stamp;
use super::record::Record;
use super::table::{self, TABLE_VERSION};
use super::timeline::{TIMELINE_VERSION, Timeline};

/// For how long reads show a key. Longer is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Visible {
    #[default]
    Never,
    /// Before `expires_ms`, which was set `ttl_ms` earlier.
    Until {
        expires_ms: u64,
        ttl_ms: u64,
    },
    Always,
}

/// What counting needs to know of a record. The store does not know the modes of buckets, so it has both answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub incarnation: u64,
    /// In a bucket that keeps siblings.
    pub any: Visible,
    /// In one where the last write wins.
    pub latest: Visible,
}

impl Visible {
    fn by(stamp: Stamp, deadline_ms: Option<u64>) -> Self {
        let until = |expires_ms: u64| Self::Until {
            expires_ms,
            ttl_ms: expires_ms.saturating_sub(stamp.millis()),
        };
        deadline_ms.map_or(Self::Always, until)
    }
}

impl Summary {
    /// Bytes that are no record are never visible.
    pub fn of(record: &[u8]) -> Self {
        Record::set_bytes(record)
            .and_then(|set| Self::read(Reader::new(set)).ok())
            .unwrap_or_default()
    }

    fn read(mut reader: Reader<'_>) -> Result<Self, CodecError> {
        let (incarnation, version) = reader.set_header()?;
        let mut timeline = match version {
            TIMELINE_VERSION => Timeline::read_head(&mut reader)?,
            _ => Timeline::default(),
        };
        let mut actors = Actors::new();
        let is_table = version >= TABLE_VERSION;
        skip_context(&mut reader, is_table.then_some(&mut actors))?;
        let mut entries = Entries {
            siblings: reader,
            actors: is_table.then_some(&actors[..]),
            text: None,
            part: None,
            increments: SmallVec::new(),
        };
        let (mut any, mut settings) = (Visible::Never, TtlSettings::new());
        for_each_sibling(&mut reader, entries.actors, |dot, sibling| {
            let Outline { stamp, expires_ms: deadline_ms, .. } = sibling;
            if sibling.is_part() {
                if entries.part.is_none_or(|(_, newest)| newest <= stamp) {
                    entries.part = Some((dot, stamp));
                }
                return;
            }
            // Dots rise, so of equal stamps the last one counts.
            if sibling.is_text() && entries.text.is_none_or(|(_, text)| text.stamp <= stamp) {
                entries.text = Some((dot, sibling));
            }
            if sibling.tells_life() {
                let is_change = sibling.is_ttl_change();
                settings.push(TtlSetting { stamp, dot, deadline_ms, is_change });
            }
            if sibling.has_value() {
                any = any.max(Visible::by(stamp, deadline_ms));
            }
        })?;
        let any = entries.part.map_or(any, |_| Visible::Always);
        let runs = if is_table { reader.number("increments")? } else { 0 };
        if timeline.last_expiry.is_none() && settings.iter().all(|ttl| ttl.deadline_ms.is_none()) {
            let has_text = entries.text.is_some_and(|(_, text)| text.has_value());
            let has_entries = has_text || entries.part.is_some() || runs > 0;
            let latest = if has_entries { Visible::Always } else { Visible::Never };
            return Ok(Self { incarnation, any, latest });
        }
        for _ in 0..runs {
            entries.increments.push(table::skip_run(&mut reader, &actors)?);
        }
        if version == TIMELINE_VERSION {
            timeline.read_tail(&mut reader, &actors)?;
        }
        let at_first = Expiries::new(TtlSettings::from_slice(&settings), &timeline, 0);
        let latest = match at_first.current().filter(|ttl| ttl.deadline_ms.is_some()) {
            _ if !entries.survive(&at_first, &timeline)? => Visible::Never,
            Some(ttl)
                if !entries
                    .survive(&Expiries::new(settings, &timeline, u64::MAX), &timeline)? =>
            {
                Visible::by(ttl.stamp, ttl.deadline_ms)
            }
            _ => Visible::Always,
        };
        Ok(Self { incarnation, any, latest })
    }
}

type Actors = SmallVec<[Actor; 8]>;

/// The entries of a stored set that can keep its key visible.
struct Entries<'a> {
    /// At the first sibling, with the actors of a table.
    siblings: Reader<'a>,
    actors: Option<&'a [Actor]>,
    /// The newest of each.
    text: Option<(Dot, Outline<'a>)>,
    part: Option<(Dot, Stamp)>,
    /// The last dot of each run.
    increments: SmallVec<[Dot; 4]>,
}

impl Entries<'_> {
    /// Whether these expiries leave any.
    fn survive(&self, expiries: &Expiries<'_>, timeline: &Timeline) -> Result<bool, CodecError> {
        let is_text_left = self.text.is_some_and(|(dot, text)| match text.tells_life() {
            true => text.has_value() && !expiries.removes_setting(dot, text.stamp),
            false => text.has_value() && !expiries.removes_kept(dot, text.stamp),
        });
        let mut survives = is_text_left
            || self.part.is_some_and(|(dot, stamp)| !expiries.removes_part(dot, stamp))
            || self.increments.iter().any(|last| last.count > expiries.removed_count(last.actor));
        let latest_ms = self.part.map(|(_, stamp)| stamp.millis().max(timeline.atomic_from_ms));
        if !survives && latest_ms.is_some_and(|latest_ms| !expiries.removes_until(latest_ms)) {
            // Timestamps do not decide, so an older part may outlive the newest.
            for_each_sibling(&mut { self.siblings }, self.actors, |dot, sibling| {
                survives |= sibling.is_part() && !expiries.removes_part(dot, sibling.stamp);
            })?;
        }
        Ok(survives)
    }
}

#[inline(always)]
fn for_each_sibling<'a>(
    reader: &mut Reader<'a>,
    actors: Option<&[Actor]>,
    mut each: impl FnMut(Dot, Outline<'a>),
) -> Result<(), CodecError> {
    for _ in 0..reader.number("siblings")? {
        let dot = match actors {
            Some(actors) => table::dot(reader, actors)?,
            None => reader.dot()?,
        };
        each(dot, reader.outline()?);
    }
    Ok(())
}

/// Collects the actors if the set is a table.
fn skip_context(reader: &mut Reader<'_>, actors: Option<&mut Actors>) -> Result<(), CodecError> {
    let Some(actors) = actors else {
        for what in ["a context", "the dot cloud"] {
            (0..reader.number(what)?).try_for_each(|_| reader.dot().map(drop))?;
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
