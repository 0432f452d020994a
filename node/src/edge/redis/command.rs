//! A parsed command: its steps on keys, and how their results become a reply.

use bytes::Bytes;
use kvasir_core::limits::KEY_MAX_BYTES;
use kvasir_core::ring::DATABASES;
use kvasir_core::version::{
    Key, Only, SiblingSet, Step, Told, What, Wrong, number::integer as whole,
};

use super::codec::Answer;
use crate::coordinator::Few;

/// A command that was understood.
pub struct Planned {
    /// What it does, in order: a key each time.
    pub steps: Few<(Bytes, Step)>,
    /// The answer, of as many as there are steps.
    pub answer: Box<dyn FnOnce(Few<Told>) -> Answer>,
}

impl Planned {
    /// The refusal of a command whose key or value is too long.
    pub(super) fn exceeds(&self, value_max_bytes: usize) -> Option<Answer> {
        let too_long = |value: &Bytes| value.len() > value_max_bytes;
        self.steps.iter().find_map(|(key, step)| {
            if !is_key(key) {
                return Some(bad_key());
            }
            let exceeds = match &step.what {
                What::Set(value, _) | What::Write(_, value) | What::NewField(_, value) => {
                    too_long(value)
                }
                What::Fields(fields) => fields.iter().any(|(_, value)| too_long(value)),
                _ => false,
            };
            exceeds.then(|| value_too_long(value_max_bytes))
        })
    }

    /// Takes the steps on keys that cannot exist as on missing keys, unless they would create one.
    pub(super) fn settle_invalid_keys(&mut self) {
        if self.steps.iter().all(|(key, _)| is_key(key)) {
            return;
        }
        let mut settled = Vec::new();
        self.steps.retain(|(key, step)| {
            let mut missing = Key::of(&SiblingSet::new(), 0);
            let told = (!is_key(key) && !step.what.is_only_atomic()).then(|| missing.take(step));
            settled.push(told.filter(|_| missing.kind().is_none()));
            settled.last().is_some_and(Option::is_none)
        });
        let answer = std::mem::replace(&mut self.answer, Box::new(|_| Answer::Nothing));
        self.answer = Box::new(move |told| {
            let mut told = told.into_iter();
            answer(settled.into_iter().filter_map(|one| one.or_else(|| told.next())).collect())
        });
    }
}

pub(super) fn is_key(key: &[u8]) -> bool {
    (1..=KEY_MAX_BYTES).contains(&key.len())
}

pub(super) fn bad_key() -> Answer {
    Answer::Error(format!("ERR a key must be 1 to {KEY_MAX_BYTES} bytes"))
}

pub(super) fn value_too_long(max_bytes: usize) -> Answer {
    Answer::Error(format!(
        "ERR value exceeds the limit of {max_bytes} bytes (redis.value_max_bytes, at most 16 MiB). try: split it across \
         several keys"
    ))
}

pub(super) type Understood = Result<Planned, Answer>;

pub(super) fn error<T>(text: &str) -> Result<T, Answer> {
    Err(Answer::Error(text.to_string()))
}

pub(super) fn syntax<T>() -> Result<T, Answer> {
    error("ERR syntax error")
}

/// A whole number, as Redis writes them.
pub fn integer(text: &[u8]) -> Result<i64, Answer> {
    whole(text).map_or_else(|| error("ERR value is not an integer or out of range"), Ok)
}

/// The number of a database.
pub(super) fn database(text: &[u8]) -> Result<u8, Answer> {
    let number = u8::try_from(integer(text)?).ok();
    let number = number.filter(|number| usize::from(*number) < DATABASES.len());
    number.map_or_else(|| error("ERR DB index is out of range"), Ok)
}

pub(super) fn planned(
    steps: Few<(Bytes, Step)>,
    answer: impl FnOnce(Few<Told>) -> Answer + 'static,
) -> Understood {
    Ok(Planned { steps, answer: Box::new(answer) })
}

pub(super) fn one(
    key: &Bytes,
    (what, only, shows): (What, Only, bool),
    answer: impl FnOnce(Told) -> Answer + 'static,
) -> Understood {
    let steps = Few::from([(key.clone(), Step { what, only, shows })]);
    planned(steps, |told| told.into_iter().next().map_or(Answer::Nothing, answer))
}

/// What a client is told of a key that does not allow the command.
pub(super) fn refused(wrong: Wrong) -> Answer {
    Answer::Error(
        match wrong {
            Wrong::Type => "WRONGTYPE Operation against a key holding the wrong kind of value",
            Wrong::Number => "ERR value is not an integer or out of range",
            Wrong::Fraction => "ERR value is not a valid float",
            Wrong::Overflow => "ERR increment or decrement would overflow",
            Wrong::Endless => "ERR increment would produce NaN or Infinity",
            Wrong::Length => "ERR string exceeds maximum allowed size (redis.value_max_bytes)",
            Wrong::Size => {
                "ERR a hash or set is limited to 1 MiB. try: split it across several keys"
            }
        }
        .to_string(),
    )
}

pub(super) fn look(shows: bool) -> (What, Only, bool) {
    (What::Look, Only::Always, shows)
}

pub(super) fn number(number: impl Into<i64>) -> Answer {
    Answer::Number(number.into())
}
