//! Decides which commands of a pipeline or a transaction run concurrently.
//!
//! Clients rely on order across keys: they take a lock and read, or write and unlock, in one round
//! trip. Different keys have different owners, so order means waiting for one command before
//! starting the next, which would make a bulk load many times slower. The commands are therefore
//! split into *waves*. The keys of a wave run concurrently, and a wave starts when the previous one
//! is done. Consecutive commands share a wave only if they are on the same key, or form a long run of
//! one kind.
//!
//! In a transaction, all commands on a key form one write. They count as one command, which takes the
//! position of the key's last change.

use std::collections::HashMap;

use bytes::Bytes;
use kvasir_core::version::{Step, What};
use smallvec::SmallVec;

/// A run of one kind is long if it moves on to another key so often, the first included.
const LONG_RUN: usize = 4;
/// Most keys of a wave. Each wave has its own deadline, so that a long transaction can finish.
const WAVE_KEYS_MAX: usize = 1_024;

/// How commands came that are run together.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Sent {
    /// Each for itself.
    Pipeline,
    /// Between `MULTI` and `EXEC`.
    Transaction,
}

/// A step of a command on one of its keys.
pub(super) struct KeyStep {
    pub key: Bytes,
    pub step: Step,
    /// The index of the command, and that of the step in it.
    pub origin: (usize, usize),
    /// The index of the command with which it runs.
    pub position: usize,
}

/// Steps of different kinds take different paths, or play different roles under a lock.
#[derive(Clone, Copy, Default, PartialEq)]
struct Kinds<'a> {
    /// A bit for each kind.
    bits: u8,
    /// Each script is a kind of its own: one may write the data, and the next release the lock.
    script: Option<&'a Bytes>,
}

impl<'a> Kinds<'a> {
    fn with(self, step: &'a Step) -> Self {
        let kind = match (&step.what, step.is_conditional()) {
            (What::Script(script), _) => return Self { script: Some(&script.source), ..self },
            (What::Look | What::Parts(..), _) => 0,
            (What::Set(..), false) => 1,
            (What::Delete, false) => 2,
            (What::Delete, true) => 3,
            (_, false) => 4,
            (_, true) => 5,
        };
        Self { bits: self.bits | 1 << kind, ..self }
    }
}

/// Consecutive steps that are not ordered among each other.
#[derive(Clone, Copy)]
struct Group<'a> {
    steps: usize,
    kinds: Kinds<'a>,
    /// If all are on one key.
    key: Option<&'a Bytes>,
}

impl<'a> Group<'a> {
    fn of(steps: &'a [KeyStep]) -> Self {
        let kinds = steps.iter().fold(Kinds::default(), |kinds, one| kinds.with(&one.step));
        let key = Some(&steps[0].key).filter(|key| steps[1..].iter().all(|one| one.key == **key));
        Self { steps: steps.len(), kinds, key }
    }

    fn shares_key(&self, other: &Self) -> bool {
        self.key.is_some() && self.key == other.key
    }
}

/// Puts the steps in the order in which they run, and returns how many of them each wave has.
pub(super) fn waves(steps: &mut [KeyStep], sent: Sent) -> SmallVec<[usize; 2]> {
    if steps.windows(2).all(|pair| pair[0].key == pair[1].key) {
        return Some(steps.len()).filter(|count| *count > 0).into_iter().collect();
    }
    if sent == Sent::Transaction {
        gather_by_key(steps);
    }
    let commands = Vec::from_iter(steps.chunk_by(|a, b| a.position == b.position).map(Group::of));
    let mut waves = Vec::<Group<'_>>::new();
    for run in commands.chunk_by(|a, b| a.kinds == b.kinds) {
        let key_changes = run.windows(2).filter(|pair| !pair[0].shares_key(&pair[1])).count();
        if key_changes + 1 >= LONG_RUN {
            let steps = run.iter().map(|command| command.steps).sum();
            waves.push(Group { steps, key: None, ..run[0] });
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

/// Adds the lengths of the parts of a wave, without separating consecutive steps on a key.
fn split_long(wave: &[KeyStep], lengths: &mut SmallVec<[usize; 2]>) {
    if wave.len() <= WAVE_KEYS_MAX {
        return lengths.push(wave.len());
    }
    let keys = Vec::from_iter(wave.chunk_by(|a, b| a.key == b.key).map(<[KeyStep]>::len));
    lengths.extend(keys.chunks(WAVE_KEYS_MAX).map(|part| part.iter().sum::<usize>()));
}

/// Moves the steps on each key to its last change, so that a delete or a final value appears no
/// earlier than it was sent. A later read or TTL does not count: it must not delay taking a lock.
fn gather_by_key(steps: &mut [KeyStep]) {
    let mut deciding = HashMap::<Bytes, (u8, usize, usize)>::new();
    for (index, KeyStep { key, step, position, .. }) in steps.iter().enumerate() {
        let weight = match step.what {
            What::Look | What::Parts(..) => 0,
            What::Live(_) => 1,
            _ => 2,
        };
        let last = deciding.entry(key.clone()).or_default();
        *last = (*last).max((weight, *position, index));
    }
    // The sort is stable, so the steps on a key keep their order.
    steps.sort_by_cached_key(|one| deciding[&one.key].2);
    steps.iter_mut().for_each(|one| one.position = deciding[&one.key].1);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edge::redis::table::{Run, find};

    fn steps_of(command: &str) -> Vec<(Bytes, Step)> {
        let args = Vec::from_iter(command.split(' ').map(|word| Bytes::from(word.to_owned())));
        let Run::Keys(plan) = find(&args[0]).unwrap().run else {
            let (source, key) = (args[1].clone(), args[2].clone());
            let script = kvasir_core::version::Script {
                source,
                keys: 1,
                args: Vec::new(),
                may_write: true,
                seed: 0,
            };
            let (what, only) = (What::Script(script.into()), kvasir_core::version::Only::Always);
            return vec![(key, Step { what, only, shows: true })];
        };
        plan(&args, 0).unwrap_or_else(|why| panic!("{command}: {why:?}")).steps.into_vec()
    }

    /// The key of each step, with a space between waves.
    fn keys_by_wave(commands: &str, sent: Sent) -> String {
        let mut steps = Vec::new();
        for (position, command) in commands.split("; ").enumerate() {
            let step = |(key, step)| KeyStep { key, step, origin: (position, 0), position };
            steps.extend(steps_of(command).into_iter().map(step));
        }
        let lengths = waves(&mut steps, sent);
        let mut keys = steps.iter().map(|one| String::from_utf8_lossy(&one.key[..1]));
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
            for sent in [Sent::Pipeline, Sent::Transaction] {
                assert_eq!(keys_by_wave(&commands, sent), expected, "{commands}");
            }
        }
        let mixed = four("SET # 1; EXPIRE # 9");
        assert_eq!(keys_by_wave(&mixed, Sent::Pipeline), "aa bb cc dd");
        assert_eq!(keys_by_wave(&mixed, Sent::Transaction), "aabbccdd");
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
            assert_eq!(keys_by_wave(commands, Sent::Transaction), expected, "{commands}");
        }
    }

    #[test]
    fn order_splits_a_long_transaction_only_between_keys() {
        let sets = (0..2_000).map(|key| format!("HSET {key} f 1"));
        let commands = Vec::from_iter(sets.chain((0..2_000).map(|key| format!("EXPIRE {key} 9"))));
        let waves = keys_by_wave(&commands.join("; "), Sent::Transaction);
        assert_eq!(Vec::from_iter(waves.split(' ').map(str::len)), [2_048, 1_952]);
    }
}
