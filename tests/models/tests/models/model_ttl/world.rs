//! Runs a history of Redis commands on one key across three replicas, and checks every read against
//! [`Spec`]. Commands, merges and atomic writes use the production code.

use bytes::Bytes;
use kvasir_core::atomic::{Draft, RoundParams};
use kvasir_core::redis::Score;
use kvasir_core::redis::sorted_set::{AddCondition, SortedSetOp};
use kvasir_core::redis::{Condition, Expiry, KeyCommand, KeyOp, RedisKey, RedisType};
use kvasir_core::usage::{RecordSummary, Visibility};
use kvasir_core::version::{Ballot, DotAllocator, Record, SiblingSet, Timestamp};

use super::spec::{Event, Events, Limit, Spec, WINDOW_MS};

/// The time between steps, chosen so that no deadline falls on a step.
const STEP_MS: u64 = 10;
const START_MS: u64 = 1_000;

/// A step of a history. Step n writes the number 2^n as a value, a field or an increment, so a read
/// shows which steps' writes are visible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    Set,
    /// With a TTL in milliseconds.
    SetEx(u64),
    /// `SET ... KEEPTTL`, which also stands for `APPEND`, since both keep the TTL. If it runs just
    /// before the key's deadline, it gets a timestamp after the deadline, to model a slow write.
    KeepTtl,
    Incr,
    Hset,
    Hincrby,
    AtomicHset,
    Expire(u64),
    Persist,
    Del,
    HdelAll,
    /// Merges the record of the replica with this index.
    Merge(usize),
    Wait,
}

/// A command and the replica that runs it.
pub type Step = (usize, Command);

#[derive(Clone, Copy)]
pub struct Rules {
    pub has_timeline: bool,
    /// The commands on hashes are replaced by their counterparts on sorted sets.
    pub uses_sorted_set: bool,
    /// Every write reaches all replicas at once.
    pub is_connected: bool,
    /// How far the timestamps of replica 1 run ahead.
    pub ahead_ms: u64,
    pub limits: &'static [Limit],
}

impl Rules {
    pub const PRODUCTION: Self = Self {
        has_timeline: true,
        uses_sorted_set: false,
        is_connected: false,
        ahead_ms: 0,
        limits: Limit::ALL,
    };
}

struct Replica {
    record: Record,
    allocator: DotAllocator,
    seen: Events,
}

/// Checks each replica after each step, and then the merge of all replicas until every TTL has
/// expired.
pub fn check(rules: Rules, history: &[Step]) -> Result<(), String> {
    let mut replicas = [1, 2, 3].map(|tag| Replica {
        record: Record::default(),
        allocator: DotAllocator::new(tag << 8),
        seen: 0,
    });
    let (mut spec, mut now_ms) = (Spec::new(rules.limits), START_MS);
    for (index, &(at, command)) in history.iter().enumerate() {
        now_ms += STEP_MS;
        let past = replicas[at].seen;
        let was_absent = RedisKey::from_set(&replicas[at].record.set, now_ms).kind().is_none();
        let wrote = match command {
            Command::Merge(from) => merge(&mut replicas, at, from),
            _ => replicas[at].run((at, command), index, now_ms, rules),
        };
        let command = if wrote { command } else { Command::Wait };
        spec.push(Event {
            replica: at,
            command,
            at_ms: now_ms,
            past,
            creates: wrote && was_absent,
        });
        replicas[at].seen |= 1 << index;
        for to in (0..3).filter(|_| rules.is_connected) {
            merge(&mut replicas, to, at);
        }
        replicas.iter().try_for_each(|replica| replica.check(&spec, now_ms))?;
    }
    merge(&mut replicas, 0, 1);
    merge(&mut replicas, 0, 2);
    (0..5).try_for_each(|later| replicas[0].check(&spec, now_ms + later * STEP_MS))
}

/// Merges one replica into another. Returns false, meaning that the step wrote nothing.
fn merge(replicas: &mut [Replica], to: usize, from: usize) -> bool {
    let (set, seen) = (replicas[from].record.set.clone(), replicas[from].seen);
    replicas[to].record.set.merge_in(&set);
    replicas[to].seen |= seen;
    false
}

impl Replica {
    /// Returns whether the command wrote.
    fn run(&mut self, (at, command): Step, index: usize, now_ms: u64, rules: Rules) -> bool {
        let mut key = RedisKey::from_set(&self.record.set, now_ms);
        let number = Bytes::from((1_u64 << index).to_string());
        let (score, condition) = (Score::parse(&number).unwrap(), AddCondition::default());
        let op = match command {
            Command::Hset | Command::AtomicHset if rules.uses_sorted_set => {
                let members = vec![(number, score)];
                KeyOp::SortedSet(
                    SortedSetOp::Add { members, condition, counts_updates: false }.into(),
                )
            }
            Command::Hincrby if rules.uses_sorted_set => KeyOp::SortedSet(
                SortedSetOp::IncrBy { member: "sum".into(), by: score, condition }.into(),
            ),
            Command::Set => KeyOp::Set(number, Expiry::Never),
            Command::SetEx(ms) => KeyOp::Set(number, Expiry::At(now_ms + ms)),
            Command::KeepTtl => KeyOp::Set(number, Expiry::Keep),
            Command::Incr => KeyOp::IncrBy(None, 1 << index),
            Command::Hset | Command::AtomicHset => KeyOp::SetFields(vec![(number.clone(), number)]),
            Command::Hincrby => KeyOp::IncrBy(Some("sum".into()), 1 << index),
            Command::Expire(ms) => KeyOp::SetExpiry(Expiry::At(now_ms + ms)),
            Command::Persist => KeyOp::SetExpiry(Expiry::Never),
            Command::Del => KeyOp::Delete,
            Command::HdelAll => KeyOp::RemoveElements(
                key.kind().unwrap_or(RedisType::Hash),
                key.elements().map(|(name, _)| name.clone()).collect(),
            ),
            Command::Merge(_) | Command::Wait => return false,
        };
        let condition =
            if matches!(op, KeyOp::SetExpiry(_)) { Condition::Present } else { Condition::Always };
        let step = KeyCommand { op, condition, return_value: false };
        if command == Command::AtomicHset {
            let ballot = Ballot { version: 1, round: index as u64 + 1, proposer: 1 };
            let (window_ms, allows_timeline) = (WINDOW_MS, rules.has_timeline);
            let params = RoundParams {
                incarnation: 0,
                keeps_siblings: false,
                now_ms,
                window_ms,
                allows_timeline,
                large_bytes: None,
            };
            let mut draft = Draft::new(
                ballot,
                std::slice::from_ref(&self.record.set),
                Default::default(),
                params,
            );
            draft.update(|key| key.apply(&step));
            return self.record.set.merge_in(&draft.propose().committed());
        }
        key.apply(&step);
        let is_late = command == Command::KeepTtl
            && key.expires_ms().is_some_and(|at_ms| at_ms < now_ms + STEP_MS);
        let now_ms = now_ms + if is_late { STEP_MS + 1 } else { 0 };
        let Some(change) = key.into_change(&self.record.set) else { return false };
        let clock = Timestamp::from_millis(now_ms + if at == 1 { rules.ahead_ms } else { 0 });
        let timestamp = clock.max(change.timestamp_floor.next());
        let siblings = change.entries.into_iter().map(|entry| entry.into_sibling(timestamp));
        let record = Some(std::mem::take(&mut self.record));
        let local_write =
            self.allocator.write_exact(record, (&change.covers, &[]), siblings, &change.increments);
        let local_write = local_write.unwrap();
        self.record = if rules.has_timeline {
            local_write.with_timeline(change.timing, timestamp)
        } else {
            local_write
        }
        .record;
        true
    }

    fn check(&self, spec: &Spec, now_ms: u64) -> Result<(), String> {
        let stored = self.record.encode();
        let set: SiblingSet = Record::decode(&stored).unwrap().set;
        let key = RedisKey::from_set(&set, now_ms);
        let text = |value: Bytes| match key.kind() {
            Some(RedisType::SortedSet) => {
                f64::from(Score::decode(&value).unwrap()).to_string().into()
            }
            _ => value,
        };
        let numbers = key.elements().map(|(_, value)| text(value)).chain(key.value());
        let visible =
            numbers.map(|text| std::str::from_utf8(&text).unwrap().parse::<Events>().unwrap());
        let is_counted = RecordSummary::from_record(&stored).latest
            > Visibility::Until { expires_ms: now_ms, ttl_ms: u64::MAX };
        assert_eq!(is_counted, key.kind().is_some(), "{set:?}");
        spec.check_read(self.seen, now_ms, visible.sum())
            .map_err(|violation| format!("{violation}\n{set:?}"))
    }
}
