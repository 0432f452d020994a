//! The times that [expiry](crate::redis::expiry) needs and siblings do not carry: when increments
//! were written, which writes the writer of a TTL had seen, and when the key last expired.
//!
//! A *TTL write* is any write that sets or clears the key's TTL. A *TTL change* is one that does
//! nothing else, such as `EXPIRE` or `PERSIST`.
//!
//! A timeline belongs to a sibling set of a `redis` bucket. Every field merges by maximum, so the
//! whole is still a CRDT. It is stored in layout 5, which wraps [layout 3](super::codec::table):
//!
//! ```text
//! set     = version(1) expired [timestamp(8, big-endian)] atomic-from  rows siblings counts  lanes ttls
//! lanes   = count (actor written expired)*               sorted by actor
//! ttls    = count (actor count since seen)*              sorted by dot; since: 0 if unknown, else 1 + the time
//! seen    = count (actor count)*                         sorted by actor
//! actor   = index [tag(8, big-endian) serial]            in full if the index is the number of rows
//! ```
//! If the key never expired, `expired` is 0 and has no timestamp. Times are Unix milliseconds.
//!
//! Layout 6 is the same, but allows sorted sets and lists, and its timeline may be empty. Layout 7
//! also allows folded increments.

use super::dot::{Actor, Dot};
use super::hybrid_clock::Timestamp;
use super::rank::{Rank, WriteTime};
use super::reader::{CodecError, Reader, bounded_vec, put_actor, put_number};
use super::sorted::{SortedMap, Summary};

pub const TIMELINE_VERSION: u8 = 5;

/// The highest count of each actor.
pub(crate) type VersionVector = SortedMap<Actor, u64>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Timeline {
    /// The last expiry that a write has seen. The write replaced the TTL, but older entries may
    /// still arrive from the other side of a network partition.
    pub(crate) last_expiry: Option<PastExpiry>,
    /// The last expiry that an atomic operation has seen. The key's atomic writes came after it,
    /// even if their timestamps lag.
    pub(crate) atomic_from_ms: u64,
    pub(crate) lanes: SortedMap<Actor, LaneTimes, LastWritten>,
    /// Details of each TTL write by its dot, kept until that write is superseded.
    pub(crate) ttls: SortedMap<Dot, TtlDetails>,
}

/// An expiry whose TTL write has been replaced. A merge keeps the one with the later timestamp,
/// which either cancelled the other or removes more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct PastExpiry {
    /// Only a TTL write after this timestamp can cancel the expiry.
    pub timestamp: Timestamp,
    /// The deadline. Never 0, which encodes "no expiry".
    pub at_ms: u64,
}

/// Expiry metadata for one actor's increments of one counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct LaneTimes {
    /// The time of the latest increment, or 0 if all were written without a timeline.
    pub written_ms: u64,
    /// Increments up to this count have expired. Every later increment repeats this number;
    /// otherwise it would revive them on a replica that missed their removal.
    pub expired_count: u64,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) struct TtlDetails {
    /// The time from which the write cancels earlier deadlines. A TTL change inherits it from the
    /// changes that it replaced. For a tombstone with an older timestamp, it is the real time.
    pub since_ms: Option<u64>,
    /// The writes that expire with this TTL regardless of their timestamps: those that its writer
    /// had seen, and those that were made under it but got a timestamp past its deadline.
    pub seen: VersionVector,
}

/// The time of the latest increment on some lanes.
#[derive(Clone, Copy, Default)]
pub(crate) struct LastWritten(pub u64);

impl Summary<Actor, LaneTimes> for LastWritten {
    fn of(_: &Actor, lane: &LaneTimes) -> Self {
        Self(lane.written_ms)
    }

    fn join(self, other: Self) -> Self {
        Self(self.0.max(other.0))
    }
}

impl LaneTimes {
    pub fn join(&mut self, other: &Self) {
        self.written_ms = self.written_ms.max(other.written_ms);
        self.expired_count = self.expired_count.max(other.expired_count);
    }
}

impl TtlDetails {
    fn join(&mut self, other: &Self) {
        self.since_ms = self.since_ms.max(other.since_ms);
        self.seen.join(&other.seen, |local, other| *local = *other.max(local));
    }
}

impl Timeline {
    pub(crate) const EMPTY: &'static Self = &Self {
        last_expiry: None,
        atomic_from_ms: 0,
        lanes: SortedMap::new(),
        ttls: SortedMap::new(),
    };

    pub fn is_empty(&self) -> bool {
        let Self { last_expiry, atomic_from_ms, lanes, ttls } = self;
        last_expiry.is_none() && *atomic_from_ms == 0 && lanes.is_empty() && ttls.is_empty()
    }

    /// The time of a sibling for the purposes of expiry.
    pub(crate) fn time(&self, Rank { timestamp, dot }: Rank) -> WriteTime {
        match dot.actor.is_atomic() {
            true => self.latest_time(timestamp),
            false => WriteTime(timestamp.millis()),
        }
    }

    /// Returns the latest time that a sibling with this timestamp can have.
    pub(crate) fn latest_time(&self, timestamp: Timestamp) -> WriteTime {
        WriteTime(timestamp.millis().max(self.atomic_from_ms))
    }

    /// Returns the latest expiry or increment time, or 0 if there is none.
    pub fn latest_ms(&self) -> u64 {
        let expired_ms = self.last_expiry.map_or(0, |expiry| expiry.at_ms);
        expired_ms.max(self.lanes.summary().0)
    }

    pub(crate) fn lane(&self, actor: Actor) -> LaneTimes {
        self.lanes.get(&actor).copied().unwrap_or_default()
    }

    /// Merges all but the details of superseded TTL writes. Returns whether anything changed.
    pub(crate) fn join(&mut self, other: &Self, is_superseded: impl Fn(&Dot) -> bool) -> bool {
        let before = (self.last_expiry, self.atomic_from_ms, self.ttls.len());
        self.last_expiry = self.last_expiry.max(other.last_expiry);
        self.atomic_from_ms = self.atomic_from_ms.max(other.atomic_from_ms);
        self.ttls.retain(|dot| !is_superseded(dot));
        let changed = before != (self.last_expiry, self.atomic_from_ms, self.ttls.len());
        let changed = changed | self.lanes.join(&other.lanes, LaneTimes::join);
        if other.ttls.is_empty() {
            return changed;
        }
        let mut ttls = other.ttls.clone();
        ttls.retain(|dot| !is_superseded(dot));
        changed | self.ttls.join(&ttls, TtlDetails::join)
    }

    /// Drops the entries of an actor whose writes were all superseded.
    pub(crate) fn forget(&mut self, actor: Actor) {
        self.lanes.remove(&actor);
        for dot in Vec::from_iter(self.ttls.keys().copied()) {
            if let Some(mut ttl) = self.ttls.remove(&dot) {
                ttl.seen.remove(&actor);
                self.ttls.insert(dot, ttl);
            }
        }
    }

    /// Appends the fields that precede the layout 3 data.
    pub(crate) fn put_head(&self, out: &mut Vec<u8>) {
        put_number(out, self.last_expiry.map_or(0, |expiry| expiry.at_ms));
        if let Some(expiry) = self.last_expiry {
            out.extend_from_slice(&expiry.timestamp.0.to_be_bytes());
        }
        put_number(out, self.atomic_from_ms);
    }

    /// Appends the fields that follow the layout 3 data, whose actor table is `actors`.
    pub(crate) fn put_tail(&self, out: &mut Vec<u8>, actors: &[Actor]) {
        let put_entry = |out: &mut Vec<u8>, actor: &Actor, number: u64| {
            let index = actors.binary_search(actor).ok();
            put_number(out, index.unwrap_or(actors.len()) as u64);
            if index.is_none() {
                put_actor(out, actor);
            }
            put_number(out, number);
        };
        put_number(out, self.lanes.len() as u64);
        for (actor, lane) in &self.lanes {
            put_entry(out, actor, lane.written_ms);
            put_number(out, lane.expired_count);
        }
        put_number(out, self.ttls.len() as u64);
        for (dot, ttl) in &self.ttls {
            put_entry(out, &dot.actor, dot.count);
            put_number(out, ttl.since_ms.map_or(0, |ms| ms + 1));
            put_number(out, ttl.seen.len() as u64);
            ttl.seen.iter().for_each(|(actor, count)| put_entry(out, actor, *count));
        }
    }

    pub(crate) fn read_head(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let last_expiry = match reader.number("an expiry")? {
            0 => None,
            at_ms => Some(PastExpiry { at_ms, timestamp: Timestamp(reader.fixed("a stamp")?) }),
        };
        Ok(Self { last_expiry, atomic_from_ms: reader.number("an expiry")?, ..Self::default() })
    }

    pub(crate) fn read_tail(
        &mut self,
        reader: &mut Reader<'_>,
        actors: &[Actor],
    ) -> Result<(), CodecError> {
        self.lanes = read_map(reader, |reader| {
            let (actor, written_ms) = read_entry(reader, actors)?;
            Ok((actor, LaneTimes { written_ms, expired_count: reader.number("a count")? }))
        })?;
        self.ttls = read_map(reader, |reader| {
            let (actor, count) = read_entry(reader, actors)?;
            let since_ms = reader.number("a time")?.checked_sub(1);
            let seen = read_map(reader, |reader| read_entry(reader, actors))?;
            Ok((actor.dot(count), TtlDetails { since_ms, seen }))
        })?;
        Ok(())
    }
}

fn read_map<K: Ord + Clone, V: Clone, S: Clone>(
    reader: &mut Reader<'_>,
    entry: impl Fn(&mut Reader<'_>) -> Result<(K, V), CodecError>,
) -> Result<SortedMap<K, V, S>, CodecError> {
    let count = reader.count("a timeline", 2)?;
    let mut entries = bounded_vec(count);
    for _ in 0..count {
        entries.push(entry(reader)?);
    }
    match entries.is_sorted_by(|a, b| a.0 < b.0) {
        true => Ok(entries.into()),
        false => Err(CodecError::NotCanonical("a timeline is not in order")),
    }
}

fn read_entry(reader: &mut Reader<'_>, actors: &[Actor]) -> Result<(Actor, u64), CodecError> {
    let index = usize::try_from(reader.number("an actor index")?).unwrap_or(usize::MAX);
    let actor = match index == actors.len() {
        true => Some(reader.actor()?).filter(|actor| actors.binary_search(actor).is_err()),
        false => actors.get(index).copied(),
    };
    let actor = actor.ok_or(CodecError::NotCanonical("an actor of a timeline is invalid"))?;
    Ok((actor, reader.number("a timeline")?))
}
