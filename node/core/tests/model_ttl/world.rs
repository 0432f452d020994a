//! Runs a history with the product's commands, dots, merges and Paxos drafts.

use bytes::Bytes;
use kvasir_core::atomic::{Draft, Terms};
use kvasir_core::version::{
    Ballot, Key, Kind, Minter, Only, Record, SiblingSet, Stamp, Step as KeyStep, Summary, Until,
    Visible, What,
};

use crate::spec::{Event, Events, Limit, Spec, WINDOW_MS};

/// Steps are so far apart, so no deadline falls on one.
const STEP_MS: u64 = 10;
const START_MS: u64 = 1_000;

/// Step n writes the number 2^n, as a value, a field or an increment, so a read shows a set of steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    Set,
    /// With a TTL in milliseconds.
    SetEx(u64),
    Incr,
    Hset,
    Hincrby,
    AtomicHset,
    Expire(u64),
    Persist,
    Del,
    HdelAll,
    /// Takes all that another replica has.
    Merge(usize),
    Wait,
}

/// With its replica.
pub type Step = (usize, Command);

#[derive(Clone, Copy)]
pub struct Rules {
    pub is_timed: bool,
    /// Every write reaches all replicas at once.
    pub is_connected: bool,
    /// Of the timestamps of replica 1.
    pub ahead_ms: u64,
    pub limits: &'static [Limit],
}

impl Rules {
    pub const PRODUCT: Self =
        Self { is_timed: true, is_connected: false, ahead_ms: 0, limits: Limit::ALL };
}

struct Replica {
    record: Record,
    minter: Minter,
    knows: Events,
}

/// Reads each replica after each step, and their merge until all TTLs are over.
pub fn check(rules: Rules, history: &[Step]) -> Result<(), String> {
    let mut replicas = [1, 2, 3].map(|tag| Replica {
        record: Record::default(),
        minter: Minter::new(tag << 8),
        knows: 0,
    });
    let (mut spec, mut now_ms) = (Spec::new(rules.limits), START_MS);
    for (index, &(at, command)) in history.iter().enumerate() {
        now_ms += STEP_MS;
        let had = replicas[at].knows;
        let was_absent = Key::of(&replicas[at].record.set, now_ms).kind().is_none();
        let wrote = match command {
            Command::Merge(from) => merge(&mut replicas, at, from),
            _ => replicas[at].run((at, command), index, now_ms, rules),
        };
        let command = if wrote { command } else { Command::Wait };
        spec.push(Event {
            replica: at,
            command,
            at_ms: now_ms,
            past: had,
            creates: wrote && was_absent,
        });
        replicas[at].knows |= 1 << index;
        for to in (0..3).filter(|_| rules.is_connected) {
            merge(&mut replicas, to, at);
        }
        replicas.iter().try_for_each(|replica| replica.check(&spec, now_ms))?;
    }
    merge(&mut replicas, 0, 1);
    merge(&mut replicas, 0, 2);
    (0..5).try_for_each(|later| replicas[0].check(&spec, now_ms + later * STEP_MS))
}

/// Returns false, since it is no write.
fn merge(replicas: &mut [Replica], to: usize, from: usize) -> bool {
    let (set, knows) = (replicas[from].record.set.clone(), replicas[from].knows);
    replicas[to].record.set.merge_in(&set);
    replicas[to].knows |= knows;
    false
}

impl Replica {
    /// Returns whether the command wrote.
    fn run(&mut self, (at, command): Step, index: usize, now_ms: u64, rules: Rules) -> bool {
        let mut key = Key::of(&self.record.set, now_ms);
        let number = Bytes::from((1_u64 << index).to_string());
        let what = match command {
            Command::Set => What::Set(number, Until::Ever),
            Command::SetEx(ms) => What::Set(number, Until::Time(now_ms + ms)),
            Command::Incr => What::Add(None, 1 << index),
            Command::Hset | Command::AtomicHset => What::Fields(vec![(number.clone(), number)]),
            Command::Hincrby => What::Add(Some("sum".into()), 1 << index),
            Command::Expire(ms) => What::Live(Until::Time(now_ms + ms)),
            Command::Persist => What::Live(Until::Ever),
            Command::Del => What::Delete,
            Command::HdelAll => {
                What::Remove(Kind::Hash, key.parts().map(|(name, _)| name.clone()).collect())
            }
            Command::Merge(_) | Command::Wait => return false,
        };
        let only = if matches!(what, What::Live(_)) { Only::Present } else { Only::Always };
        let step = KeyStep { what, only, shows: false };
        if command == Command::AtomicHset {
            let ballot = Ballot { version: 1, round: index as u64 + 1, proposer: 1 };
            let (window_ms, timed) = (WINDOW_MS, rules.is_timed);
            let terms = Terms { incarnation: 0, keeps_siblings: false, now_ms, window_ms, timed };
            let mut draft = Draft::new(ballot, &[self.record.set.encode().into()], terms).unwrap();
            draft.update(|key| key.take(&step));
            return self.record.set.merge_in(&draft.propose().committed());
        }
        key.take(&step);
        let Some(change) = key.change(&self.record.set) else { return false };
        let own = Stamp::from_millis(now_ms + if at == 1 { rules.ahead_ms } else { 0 });
        let stamp = own.max(change.above.next());
        let siblings = change.leaves.into_iter().map(|leaf| leaf.sibling(stamp));
        let record = Some(std::mem::take(&mut self.record));
        let minted =
            self.minter.mint_exactly(record, (&change.covers, &[]), siblings, &change.counts);
        let minted = minted.unwrap();
        self.record =
            if rules.is_timed { minted.timed(change.timing, stamp) } else { minted }.record;
        true
    }

    fn check(&self, spec: &Spec, now_ms: u64) -> Result<(), String> {
        let stored = self.record.encode();
        let set: SiblingSet = Record::decode(&stored).unwrap().set;
        let key = Key::of(&set, now_ms);
        let numbers = key.parts().map(|(_, value)| value).chain(key.value());
        let shown =
            numbers.map(|text| std::str::from_utf8(&text).unwrap().parse::<Events>().unwrap());
        let is_counted =
            Summary::of(&stored).latest > Visible::Until { expires_ms: now_ms, ttl_ms: u64::MAX };
        assert_eq!(is_counted, key.kind().is_some(), "{set:?}");
        spec.judge(self.knows, now_ms, shown.sum()).map_err(|why| format!("{why}\n{set:?}"))
    }
}
