//! Runs a Lua script on the steps of one key. The coordinator calls this inside a round of Paxos, possibly several times.

use std::sync::Arc;

use bytes::Bytes;
use kvasir_core::version::{Script, Step, Told};
use kvasir_script::{Engine, Reply};

use super::codec::Answer;
use super::command::Planned;
use super::stats::RedisStats;
use super::table::{Run, find};
use super::{info, unsupported};
use crate::coordinator::Interpreter;

/// The Lua engine of one worker.
pub struct Lua {
    engine: Engine,
    value_max_bytes: usize,
    stats: Arc<RedisStats>,
}

/// The key of a script, and how its steps are taken.
type Target<'a> = Option<(&'a [u8], &'a mut dyn FnMut(&Step) -> Told)>;

fn error(text: impl Into<String>) -> Answer {
    Answer::Error(text.into())
}

impl Lua {
    pub fn new(value_max_bytes: usize, stats: Arc<RedisStats>) -> Self {
        Self { engine: Engine::default(), value_max_bytes, stats }
    }

    /// # Errors
    /// The source does not compile.
    pub fn check(&self, source: &[u8]) -> Result<(), Answer> {
        self.engine.check(source).map_err(Answer::Error)
    }

    /// Runs a script that declares no key.
    pub fn run_alone(&self, script: &Script, now_ms: u64) -> Answer {
        self.evaluate(script, now_ms, None).unwrap_or_else(|aborted| aborted).into()
    }

    /// The error is the reply of a script that was aborted.
    fn evaluate(
        &self,
        script: &Script,
        now_ms: u64,
        mut target: Target<'_>,
    ) -> Result<Reply, Reply> {
        let keys = target.as_ref().map_or_else(Vec::new, |(key, _)| {
            vec![Bytes::copy_from_slice(key); script.keys as usize]
        });
        let mut call = |args: Vec<Bytes>| {
            let answer = self.call(script, &args, now_ms, &mut target)?;
            // With `pcall`, the script may hide a refusal from its client.
            if let (Answer::Error(reply), Some(name)) = (&answer, args.first()) {
                self.stats.refusals.record(name, reply);
            }
            Ok(Reply::from(answer))
        };
        let ran = self.engine.run(&script.source, &keys, &script.args, script.seed, &mut call);
        ran.map_err(|aborted| Reply::Error(aborted.to_string()))
    }

    /// One `redis.call`. An `Err` aborts the script.
    fn call(
        &self,
        script: &Script,
        args: &[Bytes],
        now_ms: u64,
        target: &mut Target<'_>,
    ) -> Result<Answer, String> {
        let Planned { steps, answer } = match plan(args, now_ms) {
            Ok(planned) => planned,
            Err(answer) => return Ok(answer),
        };
        let own = target.as_mut().filter(|(own, _)| steps.iter().all(|(key, _)| key == own));
        let Some((_, take)) = own else {
            return Err("CROSSSLOT a script may use only one key, which it must declare in KEYS; nothing was written. try: \
                        keep related data in one hash"
                .to_string());
        };
        if !script.may_write && steps.iter().any(|(_, step)| !step.what.looks()) {
            return Ok(error(
                "NOPERM this script may not write: the user lacks the permission, or it was run read-only",
            ));
        }
        let planned = Planned { steps, answer };
        if let Some(refused) = planned.exceeds(self.value_max_bytes) {
            return Ok(refused);
        }
        Ok((planned.answer)(planned.steps.iter().map(|(_, step)| take(step)).collect()))
    }
}

/// The steps of a command on keys; the `Err` is the answer of any other.
fn plan(args: &[Bytes], now_ms: u64) -> Result<Planned, Answer> {
    let name = args
        .first()
        .ok_or_else(|| error("ERR Please specify at least one argument for this redis lib call"))?;
    let command = find(name).ok_or_else(|| error(unsupported::why(name)))?;
    match (command.run, command.name, args) {
        _ if !command.takes(args.len()) => {
            Err(error("ERR Wrong number of args calling Redis command from script"))
        }
        (Run::Keys(plan), ..) => plan(args, now_ms),
        (_, "time", _) => Err(info::time(now_ms)),
        (_, "ping", [_]) => Err(Answer::Word("PONG")),
        (_, "ping" | "echo", [_, text]) => Err(Answer::Bytes(text.clone())),
        _ => Err(error("ERR This Redis command is not allowed from script")),
    }
}

impl Interpreter for Lua {
    fn run(
        &self,
        script: &Script,
        key: &[u8],
        now_ms: u64,
        take: &mut dyn FnMut(&Step) -> Told,
    ) -> Result<Bytes, Bytes> {
        self.evaluate(script, now_ms, Some((key, take))).map(encode).map_err(encode)
    }
}

/// A reply with types of RESP3 is written twice, first in RESP2. The client may be connected to a
/// node of 0.7, which reads only that and ignores the rest.
fn encode(reply: Reply) -> Bytes {
    let encoded = match reply.is_resp2() {
        true => postcard::to_allocvec(&reply),
        false => postcard::to_allocvec(&(reply.to_resp2(), &reply)),
    };
    encoded.expect("plain data encodes into a vector").into()
}

/// The answer in what the step of a script tells.
pub fn answer(told: Told) -> Answer {
    let encoded = told.value.unwrap_or_default();
    let reply = postcard::take_from_bytes::<Reply>(&encoded).and_then(|(resp2, rest)| {
        if rest.is_empty() { Ok(resp2) } else { postcard::from_bytes(rest) }
    });
    reply.map_or_else(|_| error("UNKNOWN the reply of the script cannot be decoded"), Answer::from)
}

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Nil => Self::Nothing,
            Reply::Integer(number) => Self::Number(number),
            Reply::Bulk(bytes) => Self::Bytes(bytes),
            Reply::Status(text) => Self::Status(text),
            Reply::Error(text) => Self::Error(text),
            Reply::Array(all) => Self::List(all.into_iter().map(Self::from).collect()),
            Reply::Set(all) => Self::Set(all.into_iter().map(Self::from).collect()),
            Reply::Map(pairs) => Self::Map(
                pairs.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
            ),
            Reply::Double(text) => Self::Double(text),
        }
    }
}

/// As in RESP2.
impl From<Answer> for Reply {
    fn from(answer: Answer) -> Self {
        match answer {
            Answer::Nothing | Answer::NoList => Self::Nil,
            Answer::Number(number) => Self::Integer(number),
            Answer::Bytes(bytes) => Self::Bulk(bytes),
            Answer::Double(text) => Self::Bulk(text.into()),
            Answer::Word(word) => Self::Status(word.to_string()),
            Answer::Status(text) => Self::Status(text),
            Answer::Error(text) => Self::Error(text),
            Answer::List(all) | Answer::Set(all) | Answer::Push(all) | Answer::Several(all) => {
                Self::Array(all.into_iter().map(Self::from).collect())
            }
            Answer::Map(pairs) | Answer::Pairs(pairs) => Self::Array(
                pairs.into_iter().flat_map(|(name, value)| [name.into(), value.into()]).collect(),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;

    #[test]
    fn a_script_reply_has_its_resp3_types_and_an_older_node_reads_its_resp2_form() {
        let reply = Reply::Map(vec![(Reply::Set(Vec::new()), Reply::Double("1.5".into()))]);
        let encoded = encode(reply.clone());
        assert_eq!(postcard::from_bytes::<Reply>(&encoded), Ok(reply.to_resp2()));
        for (resp3, expected) in
            [(true, "%1\r\n~0\r\n,1.5\r\n"), (false, "*2\r\n*0\r\n$3\r\n1.5\r\n")]
        {
            let mut out = BytesMut::new();
            answer(Told { value: Some(encoded.clone()), ..Told::default() }).write(&mut out, resp3);
            assert_eq!(out, expected);
        }
    }
}
