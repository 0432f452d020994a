//! Runs a Lua script against one key. The coordinator calls this inside a Paxos round, possibly
//! several times.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_commands::Scripts;
use kvasir_core::redis::{KeyCommand, OpResult, Output, RedisType, Script};
use kvasir_script::{Engine, Reply};

use super::codec::RedisReply;
use super::command::CommandPlan;
use super::stats::RedisStats;
use super::table::{Run, find};
use super::{info, unsupported};
use crate::coordinator::{Interpreter, ScriptTime};

const SECOND_KEY: &str = "CROSSSLOT a script may use only one key, which it must declare in KEYS; \
     nothing was written. try: keep related data in one hash";

const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";

/// Returns the engine for the scripts of the mode `serial`. `cpu_clock` is that of its thread.
pub fn serial_scripts(
    stats: Arc<RedisStats>,
    cpu_clock: impl Fn() -> Duration + 'static,
) -> Scripts {
    Scripts::new(Engine::with_cpu_clock(cpu_clock), move |name| {
        let error =
            find(name).map_or_else(|| unsupported::error_message(name), |_| NOT_ALLOWED.into());
        // With `pcall`, the client may never see the error.
        stats.refusals.record(name, &error);
        // Libraries probe for a command by the text that Redis has here.
        error.replacen("unknown command", "Unknown Redis command called from script:", 1)
    })
}

pub struct LuaEngine {
    engine: Engine,
    value_max_bytes: usize,
    stats: Arc<RedisStats>,
}

/// The script's key, and the function that applies an operation to it.
type ScriptTarget<'a> = Option<(&'a [u8], &'a mut dyn FnMut(&KeyCommand) -> OpResult)>;

fn error(text: impl Into<String>) -> RedisReply {
    RedisReply::Error(text.into())
}

impl LuaEngine {
    pub fn new(value_max_bytes: usize, stats: Arc<RedisStats>) -> Self {
        Self { engine: Engine::default(), value_max_bytes, stats }
    }

    /// Adds the last guard against scripts that run too long.
    #[must_use]
    pub fn with_cpu_clock(self, clock: impl Fn() -> Duration + 'static) -> Self {
        Self { engine: Engine::with_cpu_clock(clock), ..self }
    }

    pub fn check(&self, source: &[u8]) -> Result<(), RedisReply> {
        self.engine.check(source).map_err(RedisReply::Error)
    }

    pub fn run_without_key(&self, script: &Script, now_us: u64) -> RedisReply {
        self.evaluate(script, (now_us / 1_000, &|| now_us), None)
            .unwrap_or_else(|aborted| aborted)
            .into()
    }

    /// Runs a script. An `Err` holds the reply of an aborted script.
    fn evaluate(
        &self,
        script: &Script,
        time: ScriptTime<'_>,
        mut target: ScriptTarget<'_>,
    ) -> Result<Reply, Reply> {
        let keys = target.as_ref().map_or_else(Vec::new, |(key, _)| {
            vec![Bytes::copy_from_slice(key); script.keys as usize]
        });
        let mut call = |args: Vec<Bytes>| {
            let redis_reply = self.call(script, &args, time, &mut target)?;
            // Count refused commands here, because with `pcall` the client may never see the error.
            if let (RedisReply::Error(reply), Some(name)) = (&redis_reply, args.first()) {
                self.stats.refusals.record(name, reply);
            }
            Ok(Reply::from(redis_reply))
        };
        let outcome = self.engine.run(&script.source, &keys, &script.args, script.seed, &mut call);
        outcome.map_err(|aborted| Reply::Error(aborted.to_string()))
    }

    /// Handles one `redis.call`. An `Err` aborts the script.
    fn call(
        &self,
        script: &Script,
        args: &[Bytes],
        time: ScriptTime<'_>,
        target: &mut ScriptTarget<'_>,
    ) -> Result<RedisReply, String> {
        let CommandPlan { steps, build_reply: reply } = match plan(args, time) {
            Ok(command_plan) => command_plan,
            Err(reply) if unsupported::is_for_several_keys(&reply) => {
                return Err(SECOND_KEY.to_string());
            }
            Err(reply) => return Ok(reply),
        };
        let declared =
            target.as_mut().filter(|(declared, _)| steps.iter().all(|(key, _)| key == declared));
        let Some((_, apply)) = declared else {
            return Err(SECOND_KEY.to_string());
        };
        if !script.may_write && steps.iter().any(|(_, step)| !step.is_read_only()) {
            return Ok(error(
                "NOPERM this script may not write: the user lacks the permission, or it was run read-only",
            ));
        }
        let command_plan = CommandPlan { steps, build_reply: reply };
        if let Some(size_error) = command_plan.size_error(self.value_max_bytes) {
            return Ok(size_error);
        }
        let results = command_plan.steps.iter().map(|(_, step)| {
            let result = apply(step);
            self.engine.charge_work(work(&result));
            result
        });
        Ok((command_plan.build_reply)(results.collect()))
    }
}

/// Returns the work of an operation on the elements that it has visited, in the units of
/// [`Engine::charge_work`]. The rest is paid for by its arguments and reply.
fn work(result: &OpResult) -> u64 {
    let per_element = match result.kind {
        // Some commands, such as `ZSCAN`, reply with few of the members that they get.
        _ if !result.scanned => return 128 * result.output.elements() as u64,
        Some(RedisType::List) => 8,
        _ if result.output.elements() as u64 == result.length => 128,
        _ => 64,
    };
    result.length.saturating_mul(per_element)
}

/// Plans a command on keys. Any other command is answered at once, with its reply in `Err`.
fn plan(args: &[Bytes], (now_ms, read_us): ScriptTime<'_>) -> Result<CommandPlan, RedisReply> {
    let name = args
        .first()
        .ok_or_else(|| error("ERR Please specify at least one argument for this redis lib call"))?;
    let command = find(name).ok_or_else(|| error(unsupported::error_message(name)))?;
    match (command.run, command.name, args) {
        _ if !command.accepts_arg_count(args.len()) => {
            Err(error("ERR Wrong number of args calling Redis command from script"))
        }
        (Run::Serial, ..) => Err(error(unsupported::error_message(name))),
        (Run::Keys(plan), ..) => plan(args, now_ms),
        (Run::Pop(parse), ..) => Ok(parse(args)?.plan()),
        (_, "copy" | "rename" | "renamenx", _) => Err(error(unsupported::several_keys(name))),
        (_, "time", _) => Err(info::time(read_us())),
        (_, "ping", [_]) => Err(RedisReply::Simple("PONG")),
        (_, "ping" | "echo", [_, text]) => Err(RedisReply::Bytes(text.clone())),
        _ => Err(error(NOT_ALLOWED)),
    }
}

impl Interpreter for LuaEngine {
    fn run(
        &self,
        script: &Script,
        key: &[u8],
        time: ScriptTime<'_>,
        apply: &mut dyn FnMut(&KeyCommand) -> OpResult,
    ) -> Result<Bytes, Bytes> {
        self.evaluate(script, time, Some((key, apply))).map(encode).map_err(encode)
    }
}

/// Encodes a script's reply for the node that the client is connected to.
fn encode(reply: Reply) -> Bytes {
    postcard::to_vec(&reply).expect("plain data encodes into a vector").into()
}

/// Decodes a script's reply from the result of its operation. A node of 0.9 puts the RESP2 form
/// before a reply that has RESP3 types.
pub fn decode_reply(result: OpResult) -> RedisReply {
    let Output::ScriptReply(encoded) = result.output else { return result.output.into() };
    let reply = postcard::take_from_bytes::<Reply>(&encoded).and_then(|(resp2, rest)| {
        if rest.is_empty() { Ok(resp2) } else { postcard::from_bytes(rest) }
    });
    reply.map_or_else(
        |_| error("UNKNOWN the reply of the script cannot be decoded"),
        RedisReply::from,
    )
}

impl From<Reply> for RedisReply {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Nil => Self::Null,
            Reply::Integer(number) => Self::Number(number),
            Reply::Bulk(bytes) => Self::Bytes(bytes),
            Reply::Status(text) => Self::Status(text),
            Reply::Error(text) => Self::Error(text),
            Reply::Array(items) => Self::List(items.into_iter().map(Self::from).collect()),
            Reply::Set(items) => Self::Set(items.into_iter().map(Self::from).collect()),
            Reply::Map(pairs) => Self::Map(
                pairs.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
            ),
            Reply::Double(text) => Self::Double(text),
        }
    }
}

/// Converts by the rules of RESP2.
impl From<RedisReply> for Reply {
    fn from(reply: RedisReply) -> Self {
        match reply {
            RedisReply::Null | RedisReply::NullArray => Self::Nil,
            RedisReply::Number(number) => Self::Integer(number),
            RedisReply::Bytes(bytes) | RedisReply::Encoded(bytes) => Self::Bulk(bytes),
            RedisReply::Double(text) => Self::Bulk(text.into()),
            RedisReply::Simple(word) => Self::Status(word.to_string()),
            RedisReply::Status(text) => Self::Status(text),
            RedisReply::Error(text) => Self::Error(text),
            RedisReply::List(items)
            | RedisReply::Set(items)
            | RedisReply::Push(items)
            | RedisReply::Multiple(items) => {
                Self::Array(items.into_iter().map(Self::from).collect())
            }
            RedisReply::Map(pairs) | RedisReply::Pairs(pairs) => Self::Array(
                pairs.into_iter().flat_map(|(name, value)| [name.into(), value.into()]).collect(),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use kvasir_core::redis::RedisKey;
    use kvasir_core::version::SiblingSet;

    use super::*;

    #[test]
    fn commands_are_charged_for_the_collection_that_they_pass_over() {
        let lua = LuaEngine::new(1_000, Arc::default());
        let mut key = RedisKey::from_set(&SiblingSet::new(), 0);
        let mut passes = |calls: u32, command: &str| {
            let source = format!("for i = 1, {calls} do redis.call({command}) end").into();
            let script = Script { source, keys: 1, args: Vec::new(), seed: 0, may_write: true };
            lua.run(&script, b"k", (0, &|| 0), &mut |command| key.apply(command)).is_ok()
        };
        for part in 0..30 {
            assert!(passes(1_000, &format!("'ZADD', 'k', i, '{part}:' .. i")));
        }
        assert!(passes(3_000, "'ZRANGE', 'k', 0, 0") && passes(3_000, "'ZREVRANK', 'k', '7:7'"));
        assert!(passes(1, "'ZRANGE', 'k', 0, -1, 'WITHSCORES'"));
        // With differing scores, no index finds a range of names.
        assert!(passes(208, "'ZLEXCOUNT', 'k', '[1', '[2'"));
        assert!(!passes(209, "'ZLEXCOUNT', 'k', '[1', '[2'"));
        assert!(passes(3_000, "'ZPOPMIN', 'k'"));
    }

    #[test]
    fn script_reply_keeps_resp3_types_also_after_the_resp2_form_of_0_9() {
        let reply = Reply::Map(vec![(Reply::Set(Vec::new()), Reply::Double("1.5".into()))]);
        let doubled = postcard::to_vec(&(reply.to_resp2(), &reply)).unwrap();
        for encoded in [encode(reply), doubled.into()] {
            for (resp3, expected) in
                [(true, "%1\r\n~0\r\n,1.5\r\n"), (false, "*2\r\n*0\r\n$3\r\n1.5\r\n")]
            {
                let mut out = BytesMut::new();
                decode_reply(Output::ScriptReply(encoded.clone()).into()).write(&mut out, resp3);
                assert_eq!(out, expected);
            }
        }
    }
}
