//! Divides a transaction into stages that run in turn, so that each key is used in only one.
//!
//! A key forms a *unit* with the keys that `RENAME`, `COPY` or a pop link it to. All commands of a
//! unit run together, at the position of its last change. Only a flush separates the commands on a
//! key, since it ends the key's life.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use bytes::Bytes;
use kvasir_core::ring::DATABASES;

use super::codec::RedisReply;
use super::order::{Impact, KeyStep};
use super::rename::{KeyLocation, Transfer};

const FLUSH_BETWEEN: &str = "EXECABORT Transaction discarded because it flushes a database between \
     commands on keys that COPY links; nothing was written. try: flush in a separate command";

/// Something that a transaction does to keys. Its position is the index of its command.
pub(super) enum Action {
    Step(u8, KeyStep),
    /// The step on one key of a pop from the first of several.
    Alternative(u8, KeyStep),
    Transfer(usize, Transfer),
    /// A command that reads whole databases, such as `DBSIZE`.
    Survey(usize),
    /// A flush of one database, or of all.
    Flush(usize, Option<u8>),
}

pub(super) enum Stage {
    /// Steps on independent keys of a database, which [`super::order`] arranges.
    Keys(u8, Vec<KeyStep>),
    /// The steps and transfers of one unit.
    Linked(Vec<Action>),
    /// The survey or flush at this position.
    Command(usize),
}

/// A key whose earlier changes some surveys miss, because its unit runs after them.
pub(super) struct DeferredKey {
    pub key: KeyLocation,
    /// The positions of those surveys.
    pub surveys: Range<usize>,
    /// The probes that tell whether the key existed before its unit, and at the surveys.
    pub probes: [usize; 2],
}

#[derive(Default)]
pub(super) struct Schedule {
    pub stages: Vec<Stage>,
    pub deferred: Vec<DeferredKey>,
}

/// A key between two flushes, as a node of a union-find forest.
struct Member {
    key: KeyLocation,
    parent: usize,
    /// At the root: the strongest effect in the unit, and its last position.
    last_change: (Impact, usize),
    is_linked: bool,
    first_use: usize,
    /// The first probe and the last position so far, once a survey has to be corrected.
    probed: Option<(usize, usize)>,
}

#[derive(Default)]
struct Units {
    members: Vec<Member>,
    /// By database: the members since its last flush, and the positions of its flushes.
    databases: [(HashMap<Bytes, usize>, Vec<usize>); DATABASES.len()],
    surveys: Vec<usize>,
    /// The position and key of the last [`Action::Alternative`].
    last_alternative: Option<(usize, usize)>,
}

impl Action {
    /// Returns the command that gets the result. For a probe, it differs from the position.
    pub fn command(&self) -> usize {
        if let Self::Step(_, step) = self { step.origin.0 } else { self.position() }
    }

    pub fn position(&self) -> usize {
        match self {
            Self::Step(_, KeyStep { position, .. })
            | Self::Alternative(_, KeyStep { position, .. })
            | Self::Transfer(position, _)
            | Self::Survey(position)
            | Self::Flush(position, _) => *position,
        }
    }
}

/// Whether one of the sorted `positions` is in `range`.
fn any_within(positions: &[usize], range: &Range<usize>) -> bool {
    let next = positions.get(positions.partition_point(|position| *position < range.start));
    next.is_some_and(|position| range.contains(position))
}

impl Units {
    /// Takes the next action, and returns its keys.
    fn add(&mut self, action: &Action) -> [Option<usize>; 2] {
        match action {
            Action::Step(database, KeyStep { key, step, position, .. }) => {
                return [Some(self.touch(*database, key, (Impact::of(step), *position))), None];
            }
            Action::Alternative(database, KeyStep { key, position, .. }) => {
                let member = self.touch(*database, key, (Impact::Value, *position));
                let last = self.last_alternative.replace((*position, member));
                let other =
                    last.filter(|(at, _)| at == position).map_or(member, |(_, other)| other);
                self.link([other, member]);
                return [Some(member), None];
            }
            Action::Transfer(position, Transfer { from, to, .. }) => {
                let keys = [from, to]
                    .map(|(database, key)| self.touch(*database, key, (Impact::Value, *position)));
                self.link(keys);
                return keys.map(Some);
            }
            Action::Survey(position) => self.surveys.push(*position),
            Action::Flush(position, only) => {
                for (database, (members, flushes)) in (0..).zip(&mut self.databases) {
                    if only.is_none_or(|only| only == database) {
                        *members = HashMap::new();
                        flushes.push(*position);
                    }
                }
            }
        }
        [None; 2]
    }

    fn link(&mut self, members: [usize; 2]) {
        let [root, other] = members.map(|member| self.root(member));
        (self.members[other].parent, self.members[root].is_linked) = (root, true);
    }

    fn touch(&mut self, database: u8, key: &Bytes, change: (Impact, usize)) -> usize {
        let new = self.members.len();
        let member = *self.databases[usize::from(database)].0.entry(key.clone()).or_insert(new);
        if member == new {
            let key = (database, key.clone());
            self.members.push(Member {
                key,
                parent: new,
                last_change: change,
                is_linked: false,
                first_use: change.1,
                probed: None,
            });
        }
        let root = self.root(member);
        self.members[root].last_change = change.max(self.members[root].last_change);
        member
    }

    fn root(&mut self, mut member: usize) -> usize {
        while self.members[member].parent != member {
            self.members[member].parent = self.members[self.members[member].parent].parent;
            member = self.members[member].parent;
        }
        member
    }

    /// Returns the position at which a key's unit runs, and the unit's root if it is linked.
    fn place(&mut self, member: usize) -> (usize, Option<usize>) {
        let root = self.root(member);
        (self.members[root].last_change.1, self.members[root].is_linked.then_some(root))
    }
}

/// Collects the actions by the place at which they run.
struct Scheduler<P> {
    units: Units,
    places: BTreeMap<(usize, Option<usize>), Vec<Action>>,
    deferred: Vec<DeferredKey>,
    new_probe: P,
}

impl<P: FnMut(&Bytes) -> KeyStep> Scheduler<P> {
    /// Adds the probes that must precede a use of a key at `position`.
    fn probe(&mut self, member: usize, position: usize) {
        let place = self.units.place(member);
        let Member { key, probed, .. } = &mut self.units.members[member];
        let surveys =
            probed.map_or(position..place.0, |(_, last_use)| last_use..position.min(place.0));
        if any_within(&self.units.surveys, &surveys) {
            let step = KeyStep { position: position.min(place.0), ..(self.new_probe)(&key.1) };
            match *probed {
                Some((first, _)) => self.deferred.push(DeferredKey {
                    key: key.clone(),
                    surveys,
                    probes: [first, step.origin.0],
                }),
                None => *probed = Some((step.origin.0, position)),
            }
            self.places.entry(place).or_default().push(Action::Step(key.0, step));
        }
        probed.iter_mut().for_each(|(_, last_use)| *last_use = position);
    }

    fn finish(mut self) -> Result<Schedule, RedisReply> {
        for member in 0..self.units.members.len() {
            self.probe(member, usize::MAX);
            let Member { key: (database, _), first_use, .. } = self.units.members[member];
            let span = first_use..self.units.place(member).0;
            if any_within(&self.units.databases[usize::from(database)].1, &span) {
                return Err(RedisReply::Error(FLUSH_BETWEEN.to_string()));
            }
        }
        let mut schedule = Schedule { stages: Vec::new(), deferred: self.deferred };
        for ((_, linked), actions) in self.places {
            match linked {
                Some(_) => schedule.stages.push(Stage::Linked(actions)),
                None => schedule.append(actions),
            }
        }
        Ok(schedule)
    }
}

impl Schedule {
    /// `actions` are sorted by position. `new_probe` adds a command that tests if a key exists.
    pub fn new(
        actions: Vec<Action>,
        new_probe: impl FnMut(&Bytes) -> KeyStep,
    ) -> Result<Self, RedisReply> {
        let is_one_stage = matches!(actions.first(), Some(Action::Step(first, _))
            if actions.iter().all(|action| matches!(action, Action::Step(other, _) if other == first)));
        if is_one_stage {
            let mut schedule = Self::default();
            schedule.append(actions);
            return Ok(schedule);
        }
        let mut units = Units::default();
        let keys = Vec::from_iter(actions.iter().map(|action| units.add(action)));
        let mut scheduler =
            Scheduler { units, places: BTreeMap::new(), deferred: Vec::new(), new_probe };
        for (action, keys) in actions.into_iter().zip(keys) {
            keys.into_iter()
                .flatten()
                .for_each(|member| scheduler.probe(member, action.position()));
            let place =
                keys[0].map_or((action.position(), None), |member| scheduler.units.place(member));
            scheduler.places.entry(place).or_default().push(action);
        }
        scheduler.finish()
    }

    /// Appends actions that are not linked.
    fn append(&mut self, actions: Vec<Action>) {
        for action in actions {
            match (action, self.stages.last_mut()) {
                (Action::Step(database, step), Some(Stage::Keys(last, steps)))
                    if database == *last =>
                {
                    steps.push(step)
                }
                (Action::Step(database, step), _) => {
                    self.stages.push(Stage::Keys(database, vec![step]))
                }
                (other, _) => self.stages.push(Stage::Command(other.position())),
            }
        }
    }
}
