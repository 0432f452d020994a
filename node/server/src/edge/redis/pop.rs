//! The commands that pop from the first of several lists or sorted sets, with or without waiting.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::redis::Output;
use kvasir_core::redis::RedisType::{self, List, SortedSet};
use kvasir_core::redis::list::ListEnd::{self, Head, Tail};
use kvasir_core::redis::pop::Pop;

use super::codec::RedisReply;
use super::command::{CommandPlan, error, non_negative, syntax_error};

const KEYS_MAX: usize = 1_024;
/// A longer timeout counts as none, since a timer could not hold it.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

type ParsedPop = Result<MultiPop, RedisReply>;

pub struct MultiPop {
    /// Without repetitions.
    pub(super) keys: Vec<Bytes>,
    pub(super) pop: Pop,
    /// How long a blocking command waits. As in Redis, zero means forever.
    pub(super) timeout: Option<Duration>,
    /// Whether the reply has an array of items, as that of `LMPOP` does.
    pub(super) is_nested: bool,
}

impl MultiPop {
    fn new(keys: &[Bytes], pop: Pop, is_nested: bool) -> ParsedPop {
        let mut seen = HashSet::new();
        let keys = Vec::from_iter(keys.iter().filter(|key| seen.insert(*key)).cloned());
        if keys.len() > KEYS_MAX {
            return error(&format!(
                "ERR a pop is limited to {KEYS_MAX} keys. try: several connections"
            ));
        }
        Ok(Self { keys, pop, timeout: None, is_nested })
    }

    fn with_timeout(self, text: &[u8]) -> ParsedPop {
        let seconds = std::str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
        let timeout = match seconds.map_or(f64::NAN, |seconds| (seconds * 1_000.0).ceil()) {
            ms if ms.is_nan() => return error("ERR timeout is not a float or out of range"),
            ms if ms < 0.0 => return error("ERR timeout is negative"),
            ms if ms >= i64::MAX as f64 => return error("ERR timeout is out of range"),
            ms => Duration::from_millis(ms as u64),
        };
        Ok(Self {
            timeout: Some(if timeout > TIMEOUT_MAX { Duration::ZERO } else { timeout }),
            ..self
        })
    }

    /// Plans the pop without a wait. The caller must skip the steps after the first existing key.
    pub(super) fn plan(&self) -> CommandPlan {
        self.plan_on(self.keys.clone())
    }

    pub(super) fn plan_on(&self, keys: Vec<Bytes>) -> CommandPlan {
        let is_nested = self.is_nested;
        CommandPlan {
            steps: keys.iter().map(|key| (key.clone(), self.pop.op().into())).collect(),
            build_reply: Box::new(move |results| {
                let found = keys.into_iter().zip(results).find(|(_, result)| result.was_present());
                found.map_or(RedisReply::NullArray, |(key, result)| {
                    reply(key, result.output, is_nested)
                })
            }),
        }
    }
}

/// Replies with a key and the items that were popped from it.
pub(super) fn reply(key: Bytes, popped: Output, is_nested: bool) -> RedisReply {
    let pair = |(name, score)| vec![name, score];
    let items = match popped.into() {
        RedisReply::List(items) => items,
        RedisReply::Pairs(members) if is_nested => {
            members.into_iter().map(pair).map(RedisReply::List).collect()
        }
        RedisReply::Pairs(members) => members.into_iter().flat_map(pair).collect(),
        other => return other,
    };
    let items = if is_nested { vec![RedisReply::List(items)] } else { items };
    RedisReply::List(std::iter::once(RedisReply::Bytes(key)).chain(items).collect())
}

/// Parses `NAME key... timeout`.
fn parse_single(args: &[Bytes], kind: RedisType, end: ListEnd) -> ParsedPop {
    let [_, keys @ .., timeout] = args else { return syntax_error() };
    MultiPop::new(keys, Pop { kind, end, count: 1 }, false)?.with_timeout(timeout)
}

/// Parses `numkeys key... end [COUNT count]`.
fn parse_counted(args: &[Bytes], kind: RedisType) -> ParsedPop {
    let positive = |text, message| match non_negative(text, message)? {
        0 => error(message),
        count => Ok(count),
    };
    let key_count = positive(&args[0], "ERR numkeys should be greater than 0")?;
    let Some((keys, [end, options @ ..])) = args[1..].split_at_checked(key_count as usize) else {
        return syntax_error();
    };
    let end = match (kind, &end.to_ascii_uppercase()[..]) {
        (List, b"LEFT") | (SortedSet, b"MIN") => Head,
        (List, b"RIGHT") | (SortedSet, b"MAX") => Tail,
        _ => return syntax_error(),
    };
    let count = match options {
        [] => 1,
        [word, count, rest @ ..] if word.eq_ignore_ascii_case(b"count") => {
            let count = positive(count, "ERR count should be greater than 0")?;
            if rest.is_empty() { count } else { return syntax_error() }
        }
        _ => return syntax_error(),
    };
    MultiPop::new(keys, Pop { kind, end, count }, true)
}

pub fn lmpop(args: &[Bytes]) -> ParsedPop {
    parse_counted(&args[1..], List)
}

pub fn zmpop(args: &[Bytes]) -> ParsedPop {
    parse_counted(&args[1..], SortedSet)
}

pub fn blmpop(args: &[Bytes]) -> ParsedPop {
    parse_counted(&args[2..], List)?.with_timeout(&args[1])
}

pub fn bzmpop(args: &[Bytes]) -> ParsedPop {
    parse_counted(&args[2..], SortedSet)?.with_timeout(&args[1])
}

pub fn blpop(args: &[Bytes]) -> ParsedPop {
    parse_single(args, List, Head)
}

pub fn brpop(args: &[Bytes]) -> ParsedPop {
    parse_single(args, List, Tail)
}

pub fn bzpopmin(args: &[Bytes]) -> ParsedPop {
    parse_single(args, SortedSet, Head)
}

pub fn bzpopmax(args: &[Bytes]) -> ParsedPop {
    parse_single(args, SortedSet, Tail)
}
