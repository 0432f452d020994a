//! Decides which commands of a pipeline or a transaction run concurrently.
//!
//! Clients rely on order across keys: they take a lock and read, or write and unlock, in one round
//! trip. Different keys have different owners, so keeping order means waiting for one command
//! before starting the next. That would make a bulk load many times slower.
//!
//! The commands are therefore split into *waves*. The keys of a wave run concurrently, and a wave
//! starts when the previous one is done. Consecutive commands share a wave only if they are on the
//! same key, or if they look like a bulk operation: the same kind of command on many keys.
//!
//! In a transaction, all commands on a key form one write. They count as one command, which takes
//! the position of the key's last change.

use std::collections::HashMap;

use bytes::Bytes;
use kvasir_core::redis::properties::Effect;
use kvasir_core::redis::{KeyCommand, KeyOp};
use smallvec::SmallVec;

/// Consecutive commands of one kind share a wave if they span at least this many keys.
const BULK_KEYS_MIN: usize = 4;
/// Maximum keys per wave. Each wave has its own deadline, so that a long transaction can finish.
const WAVE_KEYS_MAX: usize = 1_024;

/// How a group of commands was submitted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Submission {
    Pipeline,
    /// Between `MULTI` and `EXEC`.
    Transaction,
}

/// One operation of a command, on one of its keys.
pub(super) struct KeyStep {
    pub key: Bytes,
    pub step: KeyCommand,
    /// The index of the command, and of the step within it.
    pub origin: (usize, usize),
    /// The index of the command at whose position this step runs. See [`group_by_key`].
    pub position: usize,
}

/// The kinds of operation among some steps. Different kinds must stay ordered, because they take
/// different code paths or play different roles in a client's locking protocol.
#[derive(Clone, Copy, Default, PartialEq)]
struct StepKinds<'a> {
    /// A bit for each kind.
    bits: u8,
    /// Each script counts as its own kind, since one may write data and the next release a lock.
    script: Option<&'a Bytes>,
}

impl<'a> StepKinds<'a> {
    fn with(self, step: &'a KeyCommand) -> Self {
        let kind = match (&step.op, step.is_conditional()) {
            (KeyOp::Script(script), _) => return Self { script: Some(&script.source), ..self },
            _ if step.is_read_only() => 0,
            (KeyOp::Set(..), false) => 1,
            (KeyOp::Delete, false) => 2,
            (KeyOp::Delete, true) => 3,
            (_, false) => 4,
            (_, true) => 5,
        };
        Self { bits: self.bits | 1 << kind, ..self }
    }
}

/// Consecutive steps that need no ordering among themselves.
#[derive(Clone, Copy)]
struct StepGroup<'a> {
    steps: usize,
    kinds: StepKinds<'a>,
    /// The key, if all steps share one.
    key: Option<&'a Bytes>,
}

impl<'a> StepGroup<'a> {
    fn from_steps(steps: &'a [KeyStep]) -> Self {
        let kinds =
            steps.iter().fold(StepKinds::default(), |kinds, key_step| kinds.with(&key_step.step));
        let key = Some(&steps[0].key)
            .filter(|key| steps[1..].iter().all(|key_step| key_step.key == **key));
        Self { steps: steps.len(), kinds, key }
    }

    fn shares_key(&self, other: &Self) -> bool {
        self.key.is_some() && self.key == other.key
    }
}

/// Sorts the steps into execution order, and returns the number of steps in each wave.
pub(super) fn waves(steps: &mut [KeyStep], submission: Submission) -> SmallVec<usize, 2> {
    if steps.windows(2).all(|pair| pair[0].key == pair[1].key) {
        return Some(steps.len()).filter(|count| *count > 0).into_iter().collect();
    }
    if submission == Submission::Transaction {
        group_by_key(steps);
    }
    let commands =
        Vec::from_iter(steps.chunk_by(|a, b| a.position == b.position).map(StepGroup::from_steps));
    let mut waves = Vec::<StepGroup<'_>>::new();
    for run in commands.chunk_by(|a, b| a.kinds == b.kinds) {
        let key_changes = run.windows(2).filter(|pair| !pair[0].shares_key(&pair[1])).count();
        if key_changes + 1 >= BULK_KEYS_MIN {
            let steps = run.iter().map(|command| command.steps).sum();
            waves.push(StepGroup { steps, key: None, ..run[0] });
            continue;
        }
        for command in run {
            match waves.last_mut().filter(|wave| wave.shares_key(command)) {
                Some(wave) => wave.steps += command.steps,
                None => waves.push(*command),
            }
        }
    }
    let (mut rest, mut lengths) = (&steps[..], SmallVec::new());
    for wave in waves {
        let (wave, later) = rest.split_at(wave.steps);
        split_long(wave, &mut lengths);
        rest = later;
    }
    lengths
}

/// Appends the wave's length, split at [`WAVE_KEYS_MAX`] keys. Steps on one key stay together.
fn split_long(wave: &[KeyStep], lengths: &mut SmallVec<usize, 2>) {
    if wave.len() <= WAVE_KEYS_MAX {
        return lengths.push(wave.len());
    }
    let keys = Vec::from_iter(wave.chunk_by(|a, b| a.key == b.key).map(<[KeyStep]>::len));
    lengths.extend(keys.chunks(WAVE_KEYS_MAX).map(|part| part.iter().sum::<usize>()));
}

/// How much a step changes its key.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Impact {
    #[default]
    None,
    Ttl,
    Value,
}

impl Impact {
    pub fn of(step: &KeyCommand) -> Self {
        match step.properties().effect {
            Effect::Read => Self::None,
            Effect::Ttl => Self::Ttl,
            _ => Self::Value,
        }
    }
}

/// Moves all steps on a key to the position of its last change, so that a delete or a final value
/// takes effect no earlier than it was sent. A later read or TTL change does not move them, because
/// that would delay taking a lock.
fn group_by_key(steps: &mut [KeyStep]) {
    let mut last_change = HashMap::<Bytes, (Impact, usize, usize)>::new();
    for (index, KeyStep { key, step, position, .. }) in steps.iter().enumerate() {
        let last = last_change.entry(key.clone()).or_default();
        *last = (*last).max((Impact::of(step), *position, index));
    }
    // The sort is stable, so the steps on a key keep their order.
    steps.sort_by_cached_key(|key_step| last_change[&key_step.key].2);
    steps.iter_mut().for_each(|key_step| key_step.position = last_change[&key_step.key].1);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edge::redis::table::{Run, find};

    fn steps_of(command: &str) -> Vec<(Bytes, KeyCommand)> {
        let args = Vec::from_iter(command.split(' ').map(|word| Bytes::from(word.to_owned())));
        let Run::Keys(plan) = find(&args[0]).unwrap().run else {
            let (source, key) = (args[1].clone(), args[2].clone());
            let script = kvasir_core::redis::Script {
                source,
                keys: 1,
                args: Vec::new(),
                may_write: true,
                seed: 0,
            };
            let (op, condition) =
                (KeyOp::Script(script.into()), kvasir_core::redis::Condition::Always);
            return vec![(key, KeyCommand { op, condition, return_value: true })];
        };
        plan(&args, 0).unwrap_or_else(|error| panic!("{command}: {error:?}")).steps.into_vec()
    }

    /// Returns the key of each step, with a space between waves.
    fn keys_by_wave(commands: &str, submission: Submission) -> String {
        let mut steps = Vec::new();
        for (position, command) in commands.split("; ").enumerate() {
            let step = |(key, step)| KeyStep { key, step, origin: (position, 0), position };
            steps.extend(steps_of(command).into_iter().map(step));
        }
        let lengths = waves(&mut steps, submission);
        let mut keys = steps.iter().map(|key_step| String::from_utf8_lossy(&key_step.key[..1]));
        let wave = |length| keys.by_ref().take(length).collect::<String>();
        Vec::from_iter(lengths.into_iter().map(wave)).join(" ")
    }

    #[test]
    fn order_is_kept_except_in_long_runs_of_one_kind() {
        let four =
            |command: &str| ["a", "b", "c", "d"].map(|key| command.replace('#', key)).join("; ");
        for (commands, expected) in [
            ("SET l 1 NX; GET n".to_string(), "l n"),
            ("SET a 1; SET b 1; SET c 1".to_string(), "a b c"),
            ("GET a; SET a 1; EXPIRE a 9; GET b".to_string(), "aaa b"),
            ("MSET a 1 b 1; MGET c d".to_string(), "ab cd"),
            (four("SET # 1") + "; DEL l; GET n", "abcd l n"),
            (four("HSET # f 1; EXPIRE # 9") + "; DEL l", "aabbccdd l"),
            (four("SET # 1 NX") + "; GETDEL l", "abcd l"),
            (four("SET # 1 NX") + "; EVAL unlock l", "abcd l"),
            (four("EVAL write #") + "; EVAL unlock l", "abcd l"),
            (four("GET #") + "; INCR n; SET p 1", "abcd n p"),
            (four("DEL #") + "; SET p 1", "abcd p"),
        ] {
            for submission in [Submission::Pipeline, Submission::Transaction] {
                assert_eq!(keys_by_wave(&commands, submission), expected, "{commands}");
            }
        }
        let mixed = four("SET # 1; EXPIRE # 9");
        assert_eq!(keys_by_wave(&mixed, Submission::Pipeline), "aa bb cc dd");
        assert_eq!(keys_by_wave(&mixed, Submission::Transaction), "aabbccdd");
    }

    #[test]
    fn order_in_a_transaction_puts_a_key_at_its_last_change() {
        for (commands, expected) in [
            ("GET l; SET n 1; DEL l", "n ll"),
            ("SET l 1 NX; GET n; EXPIRE l 9; GET l", "lll n"),
            ("SET p 0; SET i 1 NX; SET p 1", "i pp"),
            ("SET i 1 NX; SET p 1; MGET p i", "ii pp"),
            ("MSET a 1 b 1; INCR a", "b aa"),
        ] {
            assert_eq!(keys_by_wave(commands, Submission::Transaction), expected, "{commands}");
        }
    }

    #[test]
    fn order_splits_a_long_transaction_only_between_keys() {
        let sets = (0..2_000).map(|key| format!("HSET {key} f 1"));
        let commands = Vec::from_iter(sets.chain((0..2_000).map(|key| format!("EXPIRE {key} 9"))));
        let waves = keys_by_wave(&commands.join("; "), Submission::Transaction);
        assert_eq!(Vec::from_iter(waves.split(' ').map(str::len)), [2_048, 1_952]);
    }
}
