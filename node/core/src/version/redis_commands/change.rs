//! What commands on a key leave to be written, and which of the entries that they read it replaces.

use super::{Key, Whole, Wrote};
use crate::version::{Context, Counter, Kind, Payload, Sibling, SiblingSet, Stamp, Timing};

/// What steps leave to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// What it takes the place of.
    pub covers: Context,
    /// What was written.
    pub leaves: Vec<Leaf>,
    /// How many increments of each counter.
    pub counts: Vec<(Counter, u64)>,
    /// The highest stamp that was read: this write comes after it.
    pub above: Stamp,
    pub timing: Timing,
}

/// One thing that is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaf {
    pub payload: Payload,
    /// When it ends, in Unix milliseconds.
    pub ends_ms: Option<u64>,
    /// The stamp that it is to have, where it is not that of the write.
    pub stamp: Option<Stamp>,
}

impl Leaf {
    fn of(payload: Payload) -> Self {
        Self { payload, ends_ms: None, stamp: None }
    }

    /// As the write with this stamp leaves it.
    pub fn sibling(self, stamp: Stamp) -> Sibling {
        let Self { payload, ends_ms: expires_ms, .. } = self;
        Sibling { stamp: self.stamp.unwrap_or(stamp), expires_ms, payload }
    }
}

impl Key {
    /// What is to be written after the steps that were taken on `read`; none where they changed nothing.
    pub fn change(self, read: &SiblingSet) -> Option<Change> {
        let Wrote { whole, life, beside, names } = &self.wrote;
        let above = read.top().map_or(Stamp::default(), |(_, sibling)| sibling.stamp);
        let (covers, leaves) = match whole {
            Whole::Nothing if !life && !beside && names.is_empty() => return None,
            Whole::Nothing => self.in_parts(read),
            _ => (self.all_of(read), self.as_a_whole(read, above)),
        };
        let parts = self.parts.iter().map(|(name, cell)| (Some(name), cell));
        let counts = [(None, &self.text)].into_iter().chain(parts).flat_map(|(field, cell)| {
            let counter = move |down| Counter { field: field.cloned(), down };
            cell.increments().map(move |(down, amount)| (counter(down), amount))
        });
        let timing = match leaves.iter().find(|leaf| leaf.payload == Payload::Life) {
            Some(ttl) => Timing::of_ttl_change(read, self.now_ms, ttl.ends_ms.is_some()),
            None => Timing::of(read, self.now_ms),
        };
        let timing = if *whole == Whole::Emptied { timing.emptying(self.now_ms) } else { timing };
        let above = above.max(timing.floor());
        Some(Change { covers, counts: counts.collect(), leaves, above, timing })
    }

    /// Whether the increments that were read stay beside a new text ([`Self::add_to_text`]).
    fn keeps(&self, of: &Counter) -> bool {
        let cell = of.field.as_ref().map_or(Some(&self.text), |name| self.parts.get(name));
        self.atomic && cell.is_some_and(|cell| cell.sum.is_some())
    }

    /// What a write of the whole key replaces.
    fn all_of(&self, read: &SiblingSet) -> Context {
        if !read.counts().runs().any(|run| self.keeps(run.of)) {
            return read.context().clone();
        }
        let mut covers: Context = read.siblings().keys().copied().collect();
        let replaced = read.counts().runs().filter(|run| !self.keeps(run.of));
        replaced.for_each(|run| covers.insert_run(run.first, run.last));
        covers
    }

    /// What is written over all that was read.
    fn as_a_whole(&self, read: &SiblingSet, above: Stamp) -> Vec<Leaf> {
        let life = Leaf { ends_ms: self.ends_ms, ..Leaf::of(Payload::Life) };
        if let Some(text) = &self.text.text {
            let bytes = text.clone();
            // Where the key was not there, an old life would end it.
            let was_there = || read.sight(self.now_ms).kind.is_some();
            if self.wrote.whole == Whole::Value && !self.wrote.life && was_there() {
                let kept = Leaf::of(Payload::Kept(bytes));
                return [kept].into_iter().chain(read.life()).collect();
            }
            let payload = Payload::Value { bytes, content_type: None };
            return vec![Leaf { payload, ..life }];
        }
        // Of a hash that was emptied no more is gone than what was read: a value that somebody gave the key meanwhile is
        // newer than this.
        let stamp = (self.wrote.whole == Whole::Emptied).then_some(above);
        let gone = Leaf { stamp, ..Leaf::of(Payload::Tombstone) };
        let lives = self.ends_ms.is_some().then_some(life);
        [gone].into_iter().chain(lives).chain(self.written_parts()).collect()
    }

    /// The parts that were given a value.
    fn written_parts(&self) -> impl Iterator<Item = Leaf> + '_ {
        let written = self.parts.iter().filter(|(name, _)| self.wrote.names.contains(*name));
        written.filter_map(|(name, cell)| {
            let (name, value) = (name.clone(), cell.text.clone()?);
            Some(Leaf::of(match self.kind {
                Some(Kind::Set) => Payload::Member(name),
                _ => Payload::Field { name, value },
            }))
        })
    }

    /// What is written beside what stays, and what it takes the place of: what was there under the same names, and what
    /// is over or of another type.
    fn in_parts(&self, read: &SiblingSet) -> (Context, Vec<Leaf>) {
        let (sight, names) = (read.sight(self.now_ms), &self.wrote.names);
        // Whoever makes a key takes over no old life.
        let lives = self.wrote.life || sight.kind.is_none();
        let (mut covers, mut newest) = (Context::new(), None::<(Stamp, bool)>);
        for (dot, sibling) in read.siblings() {
            let replaced = match &sibling.payload {
                Payload::Life => lives,
                payload => payload.part().is_some_and(|name| names.contains(name)),
            };
            if !replaced && !sight.is_gone(*dot, sibling) {
                continue;
            }
            covers.insert(*dot);
            let is_expired_ttl =
                sibling.payload == Payload::Life && sight.expiries.removes(*dot, sibling);
            if sibling.payload.is_text() || is_expired_ttl {
                let keeps_life =
                    !sibling.payload.tells_life() && sight.expiries.newest_past().is_none();
                newest = newest.max(Some((sibling.stamp, keeps_life)));
            }
        }
        for run in read.counts().runs() {
            let replaced = run.of.field.as_ref().is_some_and(|name| names.contains(name));
            let stays = sight.counted(run).filter(|_| !replaced || self.keeps(run.of));
            let last = stays.map_or(run.last, |stays| stays.first.count - 1);
            if last >= run.first.count {
                covers.insert_run(run.first, last);
            }
        }
        // An older text that nobody had read must not come back.
        let gone = newest.map(|(stamp, keeps_life)| {
            let payload = if keeps_life { Payload::Void } else { Payload::Tombstone };
            Leaf { stamp: Some(stamp), ..Leaf::of(payload) }
        });
        let life =
            self.wrote.life.then(|| Leaf { ends_ms: self.ends_ms, ..Leaf::of(Payload::Life) });
        (covers, self.written_parts().chain(life).chain(gone).collect())
    }
}

impl SiblingSet {
    /// The newest word on how long the key lives, as one that says nothing else.
    fn life(&self) -> Option<Leaf> {
        let told = self.siblings().iter().filter(|(_, one)| one.payload.tells_life());
        let (_, newest) = told.max_by_key(|(dot, sibling)| (sibling.stamp, **dot))?;
        let (ends_ms, stamp) = (newest.expires_ms, Some(newest.stamp));
        Some(Leaf { payload: Payload::Life, ends_ms, stamp })
    }
}
