//! The command table: each command's arity, key positions and handler.

use std::sync::LazyLock;

use bytes::Bytes;
use foldhash::HashMap;
use kvasir_commands::stream_key_positions;

use super::codec::RedisReply;
use super::command::{CommandPlan, integer};
use super::pop::{self, MultiPop};
use super::{counters, hash, introspection, keys, list, set, sorted_set, ttl};

/// How a command is run.
#[derive(Clone, Copy)]
pub enum Run {
    /// As operations on keys, planned from the arguments and the time in Unix milliseconds.
    Keys(fn(&[Bytes], u64) -> Result<CommandPlan, RedisReply>),
    /// As a pop from the first of several keys, which may wait.
    Pop(fn(&[Bytes]) -> Result<MultiPop, RedisReply>),
    /// As a Lua script.
    Script,
    /// Only in a database of mode `serial`.
    Serial,
    /// `PUBLISH`, of which a pipeline can have many in flight.
    Publish,
    /// By the session: commands about the connection, the server or all keys.
    Session,
}

/// Where a command's keys are among its arguments.
#[derive(Clone, Copy)]
pub enum KeyPositions {
    /// The first position, the last (negative counts from the end), and the step between keys.
    Fixed(i64, i64, i64),
    /// The keys follow their number, which is at this position.
    Counted(usize),
    /// A destination, and then counted keys.
    Stored,
    /// The first half of what follows `STREAMS`.
    Streams,
}

pub struct Command {
    /// In lower case.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative arity `-n` means at least `n`.
    pub arity: i64,
    /// `write`, `readonly`, `pubsub` or none.
    pub flag: &'static str,
    pub keys: KeyPositions,
    pub run: Run,
}

impl Command {
    pub fn accepts_arg_count(&self, count: usize) -> bool {
        let count = count as i64;
        if self.arity < 0 { count >= -self.arity } else { count == self.arity }
    }

    pub fn keys_of<'a>(&self, args: &'a [Bytes]) -> Vec<&'a Bytes> {
        let (first, last, step) = match self.keys {
            KeyPositions::Fixed(first, last, step) => (first, last, step),
            KeyPositions::Stored => {
                let sources = Self { keys: DECLARED, ..*self }.keys_of(args);
                return args.get(1).into_iter().chain(sources).collect();
            }
            KeyPositions::Streams => return args[stream_key_positions(args)].iter().collect(),
            KeyPositions::Counted(at) => {
                let count = args.get(at).and_then(|count| integer(count).ok()).unwrap_or(0);
                (at as i64 + 1, at as i64 + count.clamp(0, args.len() as i64), 1)
            }
        };
        let last = if last < 0 { args.len() as i64 + last } else { last };
        let positions = (first..=last).step_by(step.max(1) as usize);
        positions.filter(|_| first > 0).filter_map(|at| args.get(at as usize)).collect()
    }
}

const ONE: KeyPositions = KeyPositions::Fixed(1, 1, 1);
const ALL: KeyPositions = KeyPositions::Fixed(1, -1, 1);
const NONE: KeyPositions = KeyPositions::Fixed(0, 0, 0);

macro_rules! commands {
    ($($name:literal $arity:literal $flag:literal $keys:ident $run:expr;)*) => {
        pub static ALL_COMMANDS: &[Command] = &[
            $(Command { name: $name, arity: $arity, flag: $flag, keys: $keys, run: $run },)*
        ];
    };
}

const PAIRS: KeyPositions = KeyPositions::Fixed(1, -1, 2);
const ALL_BUT_LAST: KeyPositions = KeyPositions::Fixed(1, -2, 1);
const TWO: KeyPositions = KeyPositions::Fixed(1, 2, 1);
const ALL_BUT_FIRST: KeyPositions = KeyPositions::Fixed(2, -1, 1);
const SECOND: KeyPositions = KeyPositions::Fixed(2, 2, 1);
const COUNTED: KeyPositions = KeyPositions::Counted(1);
const DECLARED: KeyPositions = KeyPositions::Counted(2);
const STORED: KeyPositions = KeyPositions::Stored;
const STREAMS: KeyPositions = KeyPositions::Streams;

commands! {
    "acl" -2 "" NONE Run::Session;
    "append" 3 "write" ONE Run::Keys(keys::append);
    "auth" -2 "" NONE Run::Session;
    "bitcount" -2 "readonly" ONE Run::Serial;
    "bitfield" -2 "write" ONE Run::Serial;
    "bitfield_ro" -2 "readonly" ONE Run::Serial;
    "bitop" -4 "write" ALL_BUT_FIRST Run::Serial;
    "bitpos" -3 "readonly" ONE Run::Serial;
    "blmove" 6 "write" TWO Run::Serial;
    "blmpop" -5 "write" DECLARED Run::Pop(pop::blmpop);
    "blpop" -3 "write" ALL_BUT_LAST Run::Pop(pop::blpop);
    "brpop" -3 "write" ALL_BUT_LAST Run::Pop(pop::brpop);
    "brpoplpush" 4 "write" TWO Run::Serial;
    "bzmpop" -5 "write" DECLARED Run::Pop(pop::bzmpop);
    "bzpopmax" -3 "write" ALL_BUT_LAST Run::Pop(pop::bzpopmax);
    "bzpopmin" -3 "write" ALL_BUT_LAST Run::Pop(pop::bzpopmin);
    "client" -2 "" NONE Run::Session;
    "cluster" -2 "" NONE Run::Session;
    "command" -1 "" NONE Run::Session;
    "config" -2 "" NONE Run::Session;
    "copy" -3 "write" TWO Run::Session;
    "dbsize" 1 "readonly" NONE Run::Session;
    "decr" 2 "write" ONE Run::Keys(counters::decr);
    "decrby" 3 "write" ONE Run::Keys(counters::decrby);
    "del" -2 "write" ALL Run::Keys(keys::del);
    "discard" 1 "" NONE Run::Session;
    "echo" 2 "" NONE Run::Session;
    "eval" -3 "" DECLARED Run::Script;
    "eval_ro" -3 "readonly" DECLARED Run::Script;
    "evalsha" -3 "" DECLARED Run::Script;
    "evalsha_ro" -3 "readonly" DECLARED Run::Script;
    "exec" 1 "" NONE Run::Session;
    "exists" -2 "readonly" ALL Run::Keys(keys::exists);
    "expire" -3 "write" ONE Run::Keys(ttl::expire);
    "expireat" -3 "write" ONE Run::Keys(ttl::expireat);
    "expiretime" 2 "readonly" ONE Run::Keys(ttl::expiretime);
    "flushall" -1 "write" NONE Run::Session;
    "flushdb" -1 "write" NONE Run::Session;
    "function" -2 "" NONE Run::Session;
    "get" 2 "readonly" ONE Run::Keys(keys::get);
    "getbit" 3 "readonly" ONE Run::Serial;
    "getdel" 2 "write" ONE Run::Keys(keys::getdel);
    "getex" -2 "write" ONE Run::Keys(keys::getex);
    "getrange" 4 "readonly" ONE Run::Keys(keys::getrange);
    "getset" 3 "write" ONE Run::Keys(keys::getset);
    "hdel" -3 "write" ONE Run::Keys(hash::hdel);
    "hello" -1 "" NONE Run::Session;
    "hexists" 3 "readonly" ONE Run::Keys(hash::hexists);
    "hget" 3 "readonly" ONE Run::Keys(hash::hget);
    "hgetall" 2 "readonly" ONE Run::Keys(hash::hgetall);
    "hincrby" 4 "write" ONE Run::Keys(counters::hincrby);
    "hincrbyfloat" 4 "write" ONE Run::Keys(counters::hincrbyfloat);
    "hkeys" 2 "readonly" ONE Run::Keys(hash::hkeys);
    "hlen" 2 "readonly" ONE Run::Keys(hash::hlen);
    "hmget" -3 "readonly" ONE Run::Keys(hash::hmget);
    "hmset" -4 "write" ONE Run::Keys(hash::hset);
    "hrandfield" -2 "readonly" ONE Run::Keys(hash::hrandfield);
    "hscan" -3 "readonly" ONE Run::Keys(hash::hscan);
    "hset" -4 "write" ONE Run::Keys(hash::hset);
    "hsetnx" 4 "write" ONE Run::Keys(hash::hsetnx);
    "hstrlen" 3 "readonly" ONE Run::Keys(hash::hstrlen);
    "hvals" 2 "readonly" ONE Run::Keys(hash::hvals);
    "incr" 2 "write" ONE Run::Keys(counters::incr);
    "incrby" 3 "write" ONE Run::Keys(counters::incrby);
    "incrbyfloat" 3 "write" ONE Run::Keys(counters::incrbyfloat);
    "info" -1 "" NONE Run::Session;
    "keys" 2 "readonly" NONE Run::Session;
    "latency" -2 "" NONE Run::Session;
    "lcs" -3 "readonly" TWO Run::Serial;
    "lindex" 3 "readonly" ONE Run::Keys(list::lindex);
    "linsert" 5 "write" ONE Run::Keys(list::linsert);
    "llen" 2 "readonly" ONE Run::Keys(list::llen);
    "lmove" 5 "write" TWO Run::Keys(list::lmove);
    "lmpop" -4 "write" COUNTED Run::Pop(pop::lmpop);
    "lpop" -2 "write" ONE Run::Keys(list::lpop);
    "lpos" -3 "readonly" ONE Run::Keys(list::lpos);
    "lpush" -3 "write" ONE Run::Keys(list::lpush);
    "lpushx" -3 "write" ONE Run::Keys(list::lpushx);
    "lrange" 4 "readonly" ONE Run::Keys(list::lrange);
    "lrem" 4 "write" ONE Run::Keys(list::lrem);
    "lset" 4 "write" ONE Run::Keys(list::lset);
    "ltrim" 4 "write" ONE Run::Keys(list::ltrim);
    "memory" -2 "readonly" SECOND Run::Keys(introspection::memory);
    "mget" -2 "readonly" ALL Run::Keys(keys::mget);
    "module" -2 "" NONE Run::Session;
    "move" 3 "write" ONE Run::Serial;
    "mset" -3 "write" PAIRS Run::Keys(keys::mset);
    "msetnx" -3 "write" PAIRS Run::Keys(keys::msetnx);
    "multi" 1 "" NONE Run::Session;
    "object" -2 "readonly" SECOND Run::Keys(introspection::object);
    "persist" 2 "write" ONE Run::Keys(ttl::persist);
    "pexpire" -3 "write" ONE Run::Keys(ttl::pexpire);
    "pexpireat" -3 "write" ONE Run::Keys(ttl::pexpireat);
    "pexpiretime" 2 "readonly" ONE Run::Keys(ttl::pexpiretime);
    "ping" -1 "" NONE Run::Session;
    "psetex" 4 "write" ONE Run::Keys(keys::psetex);
    "psubscribe" -2 "pubsub" NONE Run::Session;
    "pttl" 2 "readonly" ONE Run::Keys(ttl::pttl);
    "publish" 3 "pubsub" NONE Run::Publish;
    "pubsub" -2 "pubsub" NONE Run::Session;
    "punsubscribe" -1 "pubsub" NONE Run::Session;
    "quit" -1 "" NONE Run::Session;
    "randomkey" 1 "readonly" NONE Run::Session;
    "readonly" 1 "" NONE Run::Session;
    "readwrite" 1 "" NONE Run::Session;
    "rename" 3 "write" TWO Run::Session;
    "renamenx" 3 "write" TWO Run::Session;
    "reset" 1 "" NONE Run::Session;
    "role" 1 "" NONE Run::Session;
    "rpop" -2 "write" ONE Run::Keys(list::rpop);
    "rpoplpush" 3 "write" TWO Run::Keys(list::rpoplpush);
    "rpush" -3 "write" ONE Run::Keys(list::rpush);
    "rpushx" -3 "write" ONE Run::Keys(list::rpushx);
    "sadd" -3 "write" ONE Run::Keys(set::sadd);
    "scan" -2 "readonly" NONE Run::Session;
    "scard" 2 "readonly" ONE Run::Keys(set::scard);
    "script" -2 "" NONE Run::Session;
    "sdiff" -2 "readonly" ALL Run::Keys(set::sdiff);
    "sdiffstore" -3 "write" ALL Run::Serial;
    "select" 2 "" NONE Run::Session;
    "set" -3 "write" ONE Run::Keys(keys::set);
    "setbit" 4 "write" ONE Run::Serial;
    "setex" 4 "write" ONE Run::Keys(keys::setex);
    "setnx" 3 "write" ONE Run::Keys(keys::setnx);
    "setrange" 4 "write" ONE Run::Keys(keys::setrange);
    "sinter" -2 "readonly" ALL Run::Keys(set::sinter);
    "sintercard" -3 "readonly" COUNTED Run::Keys(set::sintercard);
    "sinterstore" -3 "write" ALL Run::Serial;
    "sismember" 3 "readonly" ONE Run::Keys(set::sismember);
    "slowlog" -2 "" NONE Run::Session;
    "smembers" 2 "readonly" ONE Run::Keys(set::smembers);
    "smismember" -3 "readonly" ONE Run::Keys(set::smismember);
    "smove" 4 "write" TWO Run::Serial;
    "sort" -2 "write" ONE Run::Serial;
    "sort_ro" -2 "readonly" ONE Run::Serial;
    "spop" -2 "write" ONE Run::Keys(set::spop);
    "srandmember" -2 "readonly" ONE Run::Keys(set::srandmember);
    "srem" -3 "write" ONE Run::Keys(set::srem);
    "sscan" -3 "readonly" ONE Run::Keys(set::sscan);
    "strlen" 2 "readonly" ONE Run::Keys(keys::strlen);
    "subscribe" -2 "pubsub" NONE Run::Session;
    "substr" 4 "readonly" ONE Run::Keys(keys::getrange);
    "sunion" -2 "readonly" ALL Run::Keys(set::sunion);
    "sunionstore" -3 "write" ALL Run::Serial;
    "time" 1 "" NONE Run::Session;
    "touch" -2 "readonly" ALL Run::Keys(keys::exists);
    "ttl" 2 "readonly" ONE Run::Keys(ttl::ttl);
    "type" 2 "readonly" ONE Run::Keys(keys::kind);
    "unlink" -2 "write" ALL Run::Keys(keys::del);
    "unsubscribe" -1 "pubsub" NONE Run::Session;
    "unwatch" 1 "" NONE Run::Session;
    "wait" 3 "" NONE Run::Session;
    "watch" -2 "" ALL Run::Session;
    "xack" -4 "write" ONE Run::Serial;
    "xadd" -5 "write" ONE Run::Serial;
    "xautoclaim" -6 "write" ONE Run::Serial;
    "xclaim" -6 "write" ONE Run::Serial;
    "xdel" -3 "write" ONE Run::Serial;
    "xgroup" -2 "write" SECOND Run::Serial;
    "xinfo" -2 "readonly" SECOND Run::Serial;
    "xlen" 2 "readonly" ONE Run::Serial;
    "xpending" -3 "readonly" ONE Run::Serial;
    "xrange" -4 "readonly" ONE Run::Serial;
    "xread" -4 "readonly" STREAMS Run::Serial;
    "xreadgroup" -7 "write" STREAMS Run::Serial;
    "xrevrange" -4 "readonly" ONE Run::Serial;
    "xsetid" -3 "write" ONE Run::Serial;
    "xtrim" -4 "write" ONE Run::Serial;
    "zadd" -4 "write" ONE Run::Keys(sorted_set::zadd);
    "zcard" 2 "readonly" ONE Run::Keys(sorted_set::zcard);
    "zcount" 4 "readonly" ONE Run::Keys(sorted_set::zcount);
    "zdiff" -3 "readonly" COUNTED Run::Keys(sorted_set::zdiff);
    "zdiffstore" -4 "write" STORED Run::Serial;
    "zincrby" 4 "write" ONE Run::Keys(sorted_set::zincrby);
    "zinter" -3 "readonly" COUNTED Run::Keys(sorted_set::zinter);
    "zintercard" -3 "readonly" COUNTED Run::Keys(sorted_set::zintercard);
    "zinterstore" -4 "write" STORED Run::Serial;
    "zlexcount" 4 "readonly" ONE Run::Keys(sorted_set::zlexcount);
    "zmpop" -4 "write" COUNTED Run::Pop(pop::zmpop);
    "zmscore" -3 "readonly" ONE Run::Keys(sorted_set::zmscore);
    "zpopmax" -2 "write" ONE Run::Keys(sorted_set::zpopmax);
    "zpopmin" -2 "write" ONE Run::Keys(sorted_set::zpopmin);
    "zrandmember" -2 "readonly" ONE Run::Keys(sorted_set::zrandmember);
    "zrange" -4 "readonly" ONE Run::Keys(sorted_set::zrange);
    "zrangebylex" -4 "readonly" ONE Run::Keys(sorted_set::zrangebylex);
    "zrangebyscore" -4 "readonly" ONE Run::Keys(sorted_set::zrangebyscore);
    "zrangestore" -5 "write" TWO Run::Serial;
    "zrank" -3 "readonly" ONE Run::Keys(sorted_set::zrank);
    "zrem" -3 "write" ONE Run::Keys(sorted_set::zrem);
    "zremrangebylex" 4 "write" ONE Run::Keys(sorted_set::zremrangebylex);
    "zremrangebyrank" 4 "write" ONE Run::Keys(sorted_set::zremrangebyrank);
    "zremrangebyscore" 4 "write" ONE Run::Keys(sorted_set::zremrangebyscore);
    "zrevrange" -4 "readonly" ONE Run::Keys(sorted_set::zrevrange);
    "zrevrangebylex" -4 "readonly" ONE Run::Keys(sorted_set::zrevrangebylex);
    "zrevrangebyscore" -4 "readonly" ONE Run::Keys(sorted_set::zrevrangebyscore);
    "zrevrank" -3 "readonly" ONE Run::Keys(sorted_set::zrevrank);
    "zscan" -3 "readonly" ONE Run::Keys(sorted_set::zscan);
    "zscore" 3 "readonly" ONE Run::Keys(sorted_set::zscore);
    "zunion" -3 "readonly" COUNTED Run::Keys(sorted_set::zunion);
    "zunionstore" -4 "write" STORED Run::Serial;
}

static BY_NAME: LazyLock<HashMap<u128, &'static Command>> = LazyLock::new(|| {
    let name = |command: &Command| packed(command.name.as_bytes()).expect("no name is that long");
    ALL_COMMANDS.iter().map(|command| (name(command), command)).collect()
});

/// Returns a lower-cased name as one integer, for fast comparison. Leading zero bytes are lost.
fn packed(name: &[u8]) -> Option<u128> {
    let append = |bits: u128, letter: &u8| bits << 8 | u128::from(letter.to_ascii_lowercase());
    (name.len() <= 16).then(|| name.iter().fold(0, append))
}

/// Looks up a command by name, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Command> {
    BY_NAME.get(&packed(name)?).copied().filter(|command| command.name.len() == name.len())
}

/// Whether a command of this name may wait for an item.
pub(super) fn is_blocking(name: &[u8]) -> bool {
    let is_read = name.get(..5).is_some_and(|start| start.eq_ignore_ascii_case(b"xread"));
    (is_read || matches!(name, [b'b' | b'B', second, ..] if !matches!(second, b'i' | b'I')))
        && find(name).is_some_and(|command| matches!(command.run, Run::Pop(_) | Run::Serial))
}

/// Like [`is_blocking`], for one call. A stream is mostly read without `BLOCK`.
pub(super) fn may_block(args: &[Bytes]) -> bool {
    let has_option = || args.iter().any(|arg| arg.eq_ignore_ascii_case(b"block"));
    args.first().is_some_and(|name| is_blocking(name) && (name[0] | 0x20 == b'b' || has_option()))
}

#[cfg(test)]
mod tests {
    use kvasir_core::access::Rights;

    use super::*;

    #[test]
    fn command_lookup_finds_arity_and_keys() {
        let words = |text: &str| -> Vec<Bytes> {
            text.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
        };
        for (line, keys) in [
            ("GET a", "a"),
            ("mset a 1 b 2", "a b"),
            ("Del a b c", "a b c"),
            ("object encoding a", "a"),
            ("eval source 1 a b", "a"),
            ("ping", ""),
        ] {
            let args = words(line);
            let command = find(&args[0]).unwrap();
            assert!(command.accepts_arg_count(args.len()), "{line}");
            let found: Vec<&[u8]> =
                command.keys_of(&args).into_iter().map(|key| &key[..]).collect();
            let keys: Vec<&[u8]> =
                keys.split(' ').filter(|k| !k.is_empty()).map(str::as_bytes).collect();
            assert_eq!(found, keys, "{line}");
        }
        assert!(find(b"\0get").is_none() && find(b"\x03get").is_none() && find(b"").is_none());
        assert!(find(b"pfadd").is_none() && find(&[b'a'; 40]).is_none());
        assert!(
            !find(b"get").unwrap().accepts_arg_count(3)
                && !find(b"del").unwrap().accepts_arg_count(1)
        );
    }

    #[test]
    fn commands_of_the_mode_serial_are_listed_with_their_arity() {
        for serial in kvasir_commands::COMMANDS {
            assert_eq!(
                find(serial.name.as_bytes()).unwrap().arity,
                serial.arity,
                "{}",
                serial.name
            );
        }
    }

    #[test]
    fn commands_are_documented() {
        let page = include_str!("../../../../../docs/reference/redis.md");
        for command in ALL_COMMANDS {
            let name = command.name.to_ascii_uppercase();
            assert!(page.contains(&format!("`{name}`")), "docs/reference/redis.md lacks {name}");
        }
    }

    fn words(line: &'static str) -> Vec<Bytes> {
        line.split(' ').map(Bytes::from).collect()
    }

    #[test]
    fn keys_are_found_after_their_count() {
        for line in [
            "zunion 2 a b withscores",
            "lmpop 2 a b left",
            "blpop a b 0",
            "bzmpop 0 2 a b min",
            "eval s 2 a b c",
            "mset a 1 b 2",
            "xreadgroup group streams c count 1 streams a b > >",
            "zunionstore a 1 b weights 1",
        ] {
            let args = words(line);
            assert_eq!(find(&args[0]).unwrap().keys_of(&args), ["a", "b"], "{line}");
        }
        for command in ALL_COMMANDS.iter().filter(|command| matches!(command.run, Run::Keys(_))) {
            assert!(!command.keys_of(&words("name 1 a")).is_empty(), "{}", command.name);
        }
    }

    #[test]
    fn writes_that_reveal_data_need_the_right_to_read() {
        let blind = "set k v,set k v keepttl,del k,append k v,hset k f v,hdel k f,sadd k m,srem k m,\
        zadd k 1 m,zrem k m,lpush k v,lset k 0 v,ltrim k 0 1";
        let revealing = "set k v get,setnx k v,getdel k,expire k 1,incr k,incrbyfloat k 1,spop k,\
        hsetnx k f v,hincrby k f 1,zadd k ch 1 m,zadd k nx 1 m,zincrby k 1 m,zpopmin k,\
        zremrangebyscore k 0 1,lpushx k v,lpop k,rpoplpush k k,linsert k after a b,lrem k 0 v";
        for (lines, rights) in [(blind, Rights::WRITE), (revealing, Rights::READ | Rights::WRITE)] {
            for args in lines.split(',').map(words) {
                let Run::Keys(plan) = find(&args[0]).unwrap().run else { panic!("{args:?}") };
                assert_eq!(
                    plan(&args, 1).unwrap().steps[0].1.properties().rights,
                    rights,
                    "{args:?}"
                );
            }
        }
    }
}
