//! The command table: each command's code, name, arity, keys, access, remedy and function.

use bytes::Bytes;
use kvasir_core::access::Rights;
use kvasir_core::redis::number::parse_integer;
use smallvec::SmallVec;

use crate::access::{KeyAccess, KeyUse};
use crate::call::Call;
use crate::data::OPERATION_WORK;
use crate::error::{CommandError, CommandResult};
use crate::streams::reads::stream_key_positions;
use crate::streams::{claims, entries, groups, info, reads, whole};
use crate::{
    bit_fields, bitmaps, combining, counters, hashes, introspection, keys, lcs, listings, lists,
    pops, removal, scripts, sets, sort, sorted_sets, strings, ttl, whole_keys,
};

#[derive(Debug)]
pub struct Command {
    /// Identifies the command between nodes.
    pub(crate) code: usize,
    /// In lower case.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative arity `-n` means at least `n`.
    pub arity: i64,
    keys: KeyPositions,
    /// The most that the command does to a key.
    access: KeyAccess,
    /// Replaces `access` for the key at a position, if the arguments decide it.
    exact_access: Option<fn(&[Bytes], usize) -> KeyAccess>,
    /// What to do if the command exceeds a limit.
    pub(crate) remedy: &'static str,
    /// Gets as many arguments as the arity allows.
    function: fn(&mut Call, &[Bytes]) -> CommandResult,
}

/// Where a command's keys are among its arguments.
#[derive(Clone, Copy, Debug)]
struct KeyPositions {
    first: usize,
    last: LastKey,
    step: usize,
}

#[derive(Clone, Copy, Debug)]
enum LastKey {
    At(usize),
    /// This many arguments follow it.
    Before(usize),
    /// The argument at this position is no key, but the number of those that follow it.
    CountedAt(usize),
    /// The keys are the first half of what follows `STREAMS`.
    Streams,
}

const fn keys(first: usize, last: LastKey) -> KeyPositions {
    KeyPositions { first, last, step: 1 }
}

const NONE: KeyPositions = keys(1, LastKey::At(0));
const ONE: KeyPositions = keys(1, LastKey::At(1));
const TWO: KeyPositions = keys(1, LastKey::At(2));
const SECOND: KeyPositions = keys(2, LastKey::At(2));
const ALL: KeyPositions = keys(1, LastKey::Before(0));
const ALL_BUT_FIRST: KeyPositions = keys(2, LastKey::Before(0));
const ALL_BUT_LAST: KeyPositions = keys(1, LastKey::Before(1));
const PAIRS: KeyPositions = KeyPositions { step: 2, ..ALL };
const COUNTED: KeyPositions = keys(2, LastKey::CountedAt(1));
const DECLARED: KeyPositions = keys(3, LastKey::CountedAt(2));
const STORED: KeyPositions = keys(1, LastKey::CountedAt(2));
const STREAMS: KeyPositions = keys(0, LastKey::Streams);

pub(crate) const FEWER: &str = "fewer keys, elements or commands at a time";
const COUNT: &str = "a smaller count";
const HSCAN: &str = "HSCAN";
const SSCAN: &str = "SSCAN, with SMISMEMBER or SADD for each part";
const ZSCAN: &str = "ZSCAN, with ZMSCORE or ZADD for each part";
const ZRANGE: &str = "ZRANGE in parts, by rank or with LIMIT";
const ZREM: &str = "ZREMRANGEBYRANK in parts";
const LRANGE: &str = "LRANGE in parts";
const LMOVE: &str = "LRANGE in parts to find the element and LSET to mark it, or a sorted set";
const SCANS: &str = "copying it in parts, with HSCAN, SSCAN, ZSCAN, LRANGE or XRANGE";
const PENDING: &str = "XACK or XCLAIM in parts first";
const SORTED: &str = "ZRANGE on a sorted set";
const SCAN: &str = "SCAN in steps";
const GETRANGE: &str = "shorter strings, or GETRANGE in parts";
const SCRIPT: &str = "a script that does a part, such as one step of SCAN, HSCAN or LRANGE";

/// Lower codes are for the parts of a request that clients cannot name, as are those from 512 on.
pub(crate) const FIRST_CODE: usize = 8;

/// Returns a command that only Kvasir itself sends. Its function says what it takes.
const fn hidden(
    (code, name, arity): (usize, &'static str, i64),
    (keys, access): (KeyPositions, KeyAccess),
    function: fn(&mut Call, &[Bytes]) -> CommandResult,
) -> Command {
    Command { code, name, arity, keys, access, exact_access: None, remedy: FEWER, function }
}

pub(crate) static REMOVE_PAGES: Command =
    hidden((2, "remove pages", 3), (NONE, KeyAccess::WRITE), removal::remove_pages);
pub(crate) static READ_KEY: Command = Command {
    remedy: "reading it in parts on the Redis port, with HSCAN, SSCAN, ZSCAN, LRANGE or XRANGE",
    ..hidden((3, "read key", 3), (ONE, KeyAccess::READ), whole_keys::read_key)
};
pub(crate) static UNLESS_FLUSHED: Command = hidden(
    (4, "unless flushed", -5),
    (keys(4, LastKey::At(4)), KeyAccess::READ_WRITE),
    pops::unless_flushed,
);
pub(crate) static PUT_STREAM: Command =
    hidden((7, "put stream", 3), (ONE, KeyAccess::WRITE), whole::put_stream);
pub(crate) static PIN_IDS: Command =
    hidden((512, "pin ids", -4), (STREAMS, KeyAccess::READ), reads::pin_ids);

macro_rules! commands {
    (@optional) => { None };
    (@optional $exact:path) => { Some($exact) };
    ($($code:literal $name:literal $arity:literal $keys:ident $access:ident $remedy:ident
        $function:path $(, $exact:path)?;)*) => {
        /// All commands, in the order of their codes.
        pub static COMMANDS: &[Command] = &[$(Command {
            code: $code,
            name: $name,
            arity: $arity,
            keys: $keys,
            access: KeyAccess::$access,
            exact_access: commands!(@optional $($exact)?),
            remedy: $remedy,
            function: $function,
        },)*];
    };
}

// Nodes of different versions must agree on the codes, so add commands only at the end.
commands! {
    8 "get" 2 ONE READ FEWER strings::get;
    9 "set" -3 ONE READ_WRITE FEWER strings::set, strings::set_access;
    10 "setnx" 3 ONE READ_WRITE FEWER strings::msetnx;
    11 "setex" 4 ONE OVERWRITE FEWER strings::setex;
    12 "psetex" 4 ONE OVERWRITE FEWER strings::psetex;
    13 "getset" 3 ONE READ_WRITE FEWER strings::getset;
    14 "getdel" 2 ONE READ_WRITE FEWER strings::getdel;
    15 "getex" -2 ONE READ_WRITE FEWER strings::getex, strings::getex_access;
    16 "mget" -2 ALL READ FEWER strings::mget;
    17 "mset" -3 PAIRS OVERWRITE FEWER strings::mset;
    18 "msetnx" -3 PAIRS READ_WRITE FEWER strings::msetnx;
    19 "append" 3 ONE WRITE FEWER strings::append;
    20 "setrange" 4 ONE WRITE FEWER strings::setrange, strings::setrange_access;
    21 "getrange" 4 ONE READ FEWER strings::getrange;
    22 "substr" 4 ONE READ FEWER strings::getrange;
    23 "strlen" 2 ONE READ FEWER strings::strlen;

    24 "incr" 2 ONE READ_WRITE FEWER counters::incr;
    25 "decr" 2 ONE READ_WRITE FEWER counters::decr;
    26 "incrby" 3 ONE READ_WRITE FEWER counters::incrby;
    27 "decrby" 3 ONE READ_WRITE FEWER counters::decrby;
    28 "incrbyfloat" 3 ONE READ_WRITE FEWER counters::incrbyfloat;

    29 "del" -2 ALL WRITE FEWER keys::del;
    30 "unlink" -2 ALL WRITE FEWER keys::del;
    31 "exists" -2 ALL READ FEWER keys::exists;
    32 "touch" -2 ALL READ FEWER keys::exists;
    33 "type" 2 ONE READ FEWER keys::type_of;
    34 "rename" 3 TWO READ_WRITE FEWER keys::rename;
    35 "renamenx" 3 TWO READ_WRITE FEWER keys::renamenx;
    36 "copy" -3 TWO READ_WRITE SCANS keys::copy, keys::copy_access;

    37 "expire" -3 ONE READ_WRITE FEWER ttl::expire;
    38 "pexpire" -3 ONE READ_WRITE FEWER ttl::pexpire;
    39 "expireat" -3 ONE READ_WRITE FEWER ttl::expireat;
    40 "pexpireat" -3 ONE READ_WRITE FEWER ttl::pexpireat;
    41 "ttl" 2 ONE READ FEWER ttl::ttl;
    42 "pttl" 2 ONE READ FEWER ttl::pttl;
    43 "expiretime" 2 ONE READ FEWER ttl::expiretime;
    44 "pexpiretime" 2 ONE READ FEWER ttl::pexpiretime;
    45 "persist" 2 ONE READ_WRITE FEWER ttl::persist;

    46 "object" -2 SECOND READ FEWER introspection::object;
    47 "memory" -2 SECOND READ FEWER introspection::memory;

    48 "hset" -4 ONE WRITE FEWER hashes::hset;
    49 "hmset" -4 ONE WRITE FEWER hashes::hmset;
    50 "hsetnx" 4 ONE READ_WRITE FEWER hashes::hsetnx;
    51 "hget" 3 ONE READ FEWER hashes::hget;
    52 "hmget" -3 ONE READ FEWER hashes::hmget;
    53 "hexists" 3 ONE READ FEWER hashes::hexists;
    54 "hstrlen" 3 ONE READ FEWER hashes::hstrlen;
    55 "hgetall" 2 ONE READ HSCAN hashes::hgetall;
    56 "hkeys" 2 ONE READ HSCAN hashes::hkeys;
    57 "hvals" 2 ONE READ HSCAN hashes::hvals;
    58 "hlen" 2 ONE READ FEWER hashes::hlen;
    59 "hdel" -3 ONE WRITE FEWER hashes::hdel;
    60 "hrandfield" -2 ONE READ HSCAN hashes::hrandfield;
    61 "hscan" -3 ONE READ COUNT hashes::hscan;
    62 "hincrby" 4 ONE READ_WRITE FEWER hashes::hincrby;
    63 "hincrbyfloat" 4 ONE READ_WRITE FEWER hashes::hincrbyfloat;

    64 "sadd" -3 ONE WRITE FEWER sets::sadd;
    65 "srem" -3 ONE WRITE FEWER sets::srem;
    66 "scard" 2 ONE READ FEWER sets::scard;
    67 "sismember" 3 ONE READ FEWER sets::sismember;
    68 "smismember" -3 ONE READ FEWER sets::smismember;
    69 "smembers" 2 ONE READ SSCAN sets::smembers;
    70 "srandmember" -2 ONE READ SSCAN sets::srandmember;
    71 "sscan" -3 ONE READ COUNT sets::sscan;
    72 "spop" -2 ONE READ_WRITE COUNT sets::spop;
    73 "smove" 4 TWO READ_WRITE FEWER sets::smove;

    74 "lpush" -3 ONE WRITE FEWER lists::lpush;
    75 "rpush" -3 ONE WRITE FEWER lists::rpush;
    76 "lpushx" -3 ONE READ_WRITE FEWER lists::lpushx;
    77 "rpushx" -3 ONE READ_WRITE FEWER lists::rpushx;
    78 "lpop" -2 ONE READ_WRITE COUNT lists::lpop;
    79 "rpop" -2 ONE READ_WRITE COUNT lists::rpop;
    80 "lmove" 5 TWO READ_WRITE FEWER lists::lmove;
    81 "rpoplpush" 3 TWO READ_WRITE FEWER lists::rpoplpush;
    82 "llen" 2 ONE READ FEWER lists::llen;
    83 "lrange" 4 ONE READ LRANGE lists::lrange;
    84 "lindex" 3 ONE READ FEWER lists::lindex;
    85 "lset" 4 ONE WRITE FEWER lists::lset;
    86 "linsert" 5 ONE READ_WRITE LMOVE lists::linsert;
    87 "lrem" 4 ONE READ_WRITE LMOVE lists::lrem;
    88 "ltrim" 4 ONE WRITE FEWER lists::ltrim;
    89 "lpos" -3 ONE READ LRANGE lists::lpos;

    90 "zadd" -4 ONE READ_WRITE FEWER sorted_sets::zadd, sorted_sets::zadd_access;
    91 "zincrby" 4 ONE READ_WRITE FEWER sorted_sets::zincrby;
    92 "zrem" -3 ONE WRITE FEWER sorted_sets::zrem;
    93 "zcard" 2 ONE READ FEWER sorted_sets::zcard;
    94 "zscore" 3 ONE READ FEWER sorted_sets::zscore;
    95 "zmscore" -3 ONE READ FEWER sorted_sets::zmscore;
    96 "zrandmember" -2 ONE READ ZSCAN sorted_sets::zrandmember;
    97 "zscan" -3 ONE READ COUNT sorted_sets::zscan;
    98 "zrank" -3 ONE READ FEWER sorted_sets::zrank;
    99 "zrevrank" -3 ONE READ FEWER sorted_sets::zrevrank;
    100 "zrange" -4 ONE READ ZRANGE sorted_sets::zrange;
    101 "zrevrange" -4 ONE READ ZRANGE sorted_sets::zrevrange;
    102 "zrangebyscore" -4 ONE READ ZRANGE sorted_sets::zrangebyscore;
    103 "zrevrangebyscore" -4 ONE READ ZRANGE sorted_sets::zrevrangebyscore;
    104 "zrangebylex" -4 ONE READ ZRANGE sorted_sets::zrangebylex;
    105 "zrevrangebylex" -4 ONE READ ZRANGE sorted_sets::zrevrangebylex;
    106 "zrangestore" -5 TWO READ_WRITE ZRANGE sorted_sets::zrangestore;
    107 "zcount" 4 ONE READ FEWER sorted_sets::zcount;
    108 "zlexcount" 4 ONE READ ZSCAN sorted_sets::zlexcount;
    109 "zremrangebyrank" 4 ONE READ_WRITE ZREM sorted_sets::zremrangebyrank;
    110 "zremrangebyscore" 4 ONE READ_WRITE ZREM sorted_sets::zremrangebyscore;
    111 "zremrangebylex" 4 ONE READ_WRITE ZREM sorted_sets::zremrangebylex;
    112 "zpopmin" -2 ONE READ_WRITE COUNT sorted_sets::zpopmin;
    113 "zpopmax" -2 ONE READ_WRITE COUNT sorted_sets::zpopmax;

    114 "lmpop" -4 COUNTED READ_WRITE COUNT pops::lmpop;
    115 "zmpop" -4 COUNTED READ_WRITE COUNT pops::zmpop;
    116 "blmpop" -5 DECLARED READ_WRITE COUNT pops::blmpop;
    117 "bzmpop" -5 DECLARED READ_WRITE COUNT pops::bzmpop;
    118 "blpop" -3 ALL_BUT_LAST READ_WRITE FEWER pops::blpop;
    119 "brpop" -3 ALL_BUT_LAST READ_WRITE FEWER pops::brpop;
    120 "bzpopmin" -3 ALL_BUT_LAST READ_WRITE FEWER pops::bzpopmin;
    121 "bzpopmax" -3 ALL_BUT_LAST READ_WRITE FEWER pops::bzpopmax;

    122 "sunion" -2 ALL READ SSCAN combining::sunion;
    123 "sinter" -2 ALL READ SSCAN combining::sinter;
    124 "sdiff" -2 ALL READ SSCAN combining::sdiff;
    125 "sunionstore" -3 ALL READ_WRITE SSCAN combining::sunionstore;
    126 "sinterstore" -3 ALL READ_WRITE SSCAN combining::sinterstore;
    127 "sdiffstore" -3 ALL READ_WRITE SSCAN combining::sdiffstore;
    128 "sintercard" -3 COUNTED READ SSCAN combining::sintercard;
    129 "zunion" -3 COUNTED READ ZSCAN combining::zunion;
    130 "zinter" -3 COUNTED READ ZSCAN combining::zinter;
    131 "zdiff" -3 COUNTED READ ZSCAN combining::zdiff;
    132 "zunionstore" -4 STORED READ_WRITE ZSCAN combining::zunionstore;
    133 "zinterstore" -4 STORED READ_WRITE ZSCAN combining::zinterstore;
    134 "zdiffstore" -4 STORED READ_WRITE ZSCAN combining::zdiffstore;
    135 "zintercard" -3 COUNTED READ ZSCAN combining::zintercard;

    136 "move" 3 TWO READ_WRITE SCANS keys::move_key, keys::move_access;
    137 "sort" -2 ONE READ_WRITE SORTED sort::sort, sort::sort_access;
    138 "sort_ro" -2 ONE READ SORTED sort::sort_ro;

    139 "eval" -3 DECLARED READ_WRITE SCRIPT scripts::eval;
    140 "eval_ro" -3 DECLARED READ SCRIPT scripts::eval;
    141 "evalsha" -3 DECLARED READ_WRITE SCRIPT scripts::evalsha;
    142 "evalsha_ro" -3 DECLARED READ SCRIPT scripts::evalsha;

    143 "blmove" 6 TWO READ_WRITE FEWER pops::blmove;
    144 "brpoplpush" 4 TWO READ_WRITE FEWER pops::brpoplpush;

    145 "publish" 3 NONE WRITE FEWER scripts::publish;
    146 "scan" -2 NONE READ COUNT listings::scan;
    147 "keys" 2 NONE READ SCAN listings::keys;
    148 "dbsize" 1 NONE READ SCAN listings::dbsize;
    149 "randomkey" 1 NONE READ SCAN listings::randomkey;

    150 "getbit" 3 ONE READ FEWER bitmaps::getbit;
    151 "setbit" 4 ONE READ_WRITE FEWER bitmaps::setbit;
    152 "bitcount" -2 ONE READ FEWER bitmaps::bitcount;
    153 "bitpos" -3 ONE READ FEWER bitmaps::bitpos;
    154 "bitop" -4 ALL_BUT_FIRST READ_WRITE FEWER bitmaps::bitop;
    155 "bitfield" -2 ONE READ_WRITE FEWER bit_fields::bitfield;
    156 "bitfield_ro" -2 ONE READ FEWER bit_fields::bitfield;
    157 "lcs" -3 TWO READ GETRANGE lcs::lcs;

    158 "xadd" -5 ONE WRITE FEWER entries::xadd;
    159 "xtrim" -4 ONE WRITE FEWER entries::xtrim;
    160 "xdel" -3 ONE WRITE FEWER entries::xdel;
    161 "xsetid" -3 ONE WRITE FEWER entries::xsetid;
    162 "xlen" 2 ONE READ FEWER entries::xlen;
    163 "xrange" -4 ONE READ COUNT entries::xrange;
    164 "xrevrange" -4 ONE READ COUNT entries::xrevrange;
    165 "xread" -4 STREAMS READ COUNT reads::xread;
    166 "xreadgroup" -7 STREAMS READ_WRITE COUNT reads::xreadgroup;
    167 "xgroup" -2 SECOND WRITE PENDING groups::xgroup;
    168 "xack" -4 ONE WRITE FEWER claims::xack;
    169 "xpending" -3 ONE READ COUNT claims::xpending;
    170 "xclaim" -6 ONE READ_WRITE FEWER claims::xclaim;
    171 "xautoclaim" -6 ONE READ_WRITE COUNT claims::xautoclaim;
    172 "xinfo" -2 SECOND READ COUNT info::xinfo;
}

pub(crate) fn fits_arity(arity: i64, count: usize) -> bool {
    if arity < 0 { count as i64 >= -arity } else { count as i64 == arity }
}

impl Command {
    pub fn may_write(&self) -> bool {
        self.access.may_write
    }

    /// `count` includes the name.
    pub fn accepts_arg_count(&self, count: usize) -> bool {
        fits_arity(self.arity, count)
    }

    /// Like [`Self::may_write`] for one call. `args` begin with the name.
    pub(crate) fn may_write_with(&self, args: &[Bytes]) -> bool {
        let has_writes = || self.accesses(args).any(|(_, access)| access.may_write);
        self.may_write() && (self.exact_access.is_none() || has_writes())
    }

    pub fn is_script(&self) -> bool {
        self.name.starts_with("eval")
    }

    /// Whether it names no key. A sender runs such a command itself if it can.
    pub fn is_keyless(&self) -> bool {
        matches!(self.keys.last, LastKey::At(0))
    }

    /// Returns the rights that a call needs, once for each database. `args` begin with the name.
    pub fn rights(
        &self,
        database: u8,
        args: &[Bytes],
    ) -> impl Iterator<Item = (u8, Rights)> + use<> {
        let mut needed = SmallVec::<(u8, Rights), 2>::new();
        if self.exact_access.is_some() {
            for (_, access) in self.accesses(args) {
                let database = access.database.unwrap_or(database);
                match needed.iter_mut().find(|(known, _)| *known == database) {
                    Some((_, rights)) => *rights = *rights | access.rights(),
                    None => needed.push((database, access.rights())),
                }
            }
        }
        if needed.is_empty() {
            needed.push((database, self.access.rights()));
        }
        needed.into_iter()
    }

    /// Includes invalid keys.
    pub(crate) fn key_uses(&self, database: u8, args: &[Bytes]) -> impl Iterator<Item = KeyUse> {
        self.accesses(args).map(move |(key, access)| KeyUse {
            database: access.database.unwrap_or(database),
            key: key.clone(),
            needs_load: access.needs_load,
            may_write: access.may_write,
        })
    }

    /// A call with the wrong number of arguments has no keys.
    fn accesses<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = (&'a Bytes, KeyAccess)> {
        let KeyPositions { mut first, last, step } = self.keys;
        let count = if self.accepts_arg_count(args.len()) { args.len() } else { 0 };
        let (end, counter) = match last {
            LastKey::At(last) => (last + 1, None),
            LastKey::Before(others) => (count.saturating_sub(others), None),
            LastKey::CountedAt(at) => {
                let keys = args.get(at).and_then(|keys| usize::try_from(parse_integer(keys)?).ok());
                (at + 1 + keys.unwrap_or(0), Some(at))
            }
            LastKey::Streams => {
                let positions = stream_key_positions(args);
                first = positions.start;
                (positions.end, None)
            }
        };
        let positions =
            (first..end.min(count)).step_by(step).filter(move |at| Some(*at) != counter);
        positions.map(move |position| {
            let access = self.exact_access.map_or(self.access, |exact| exact(args, position));
            (&args[access.position.unwrap_or(position)], access)
        })
    }

    pub(crate) fn run(&self, call: &mut Call, args: &[Bytes]) -> CommandResult {
        if !self.accepts_arg_count(args.len()) {
            return Err(CommandError::wrong_arity(self.name));
        }
        call.name = self.name;
        call.data.charge(OPERATION_WORK)?;
        (self.function)(call, args)
    }
}

const NAME_MAX_BYTES: usize = 32;
const SLOTS: usize = 512;

/// A hash table with linear probing, which the compiler fills.
static BY_NAME: [Option<&Command>; SLOTS] = {
    assert!(COMMANDS.len() <= SLOTS / 2);
    let mut slots = [None; SLOTS];
    let mut index = 0;
    while index < COMMANDS.len() {
        let command = &COMMANDS[index];
        assert!(command.code == FIRST_CODE + index, "codes must be consecutive");
        assert!(command.name.len() <= NAME_MAX_BYTES);
        let mut slot = first_slot(command.name.as_bytes());
        while slots[slot].is_some() {
            slot = (slot + 1) % SLOTS;
        }
        slots[slot] = Some(command);
        index += 1;
    }
    slots
};

/// Hashes a name without the bit in which upper and lower case differ.
const fn first_slot(mut name: &[u8]) -> usize {
    let mut hash = 0_usize;
    while let [letter, rest @ ..] = name {
        hash = hash.wrapping_mul(31).wrapping_add((*letter | 0x20) as usize);
        name = rest;
    }
    hash % SLOTS
}

/// Looks up a command by name, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Command> {
    if name.len() > NAME_MAX_BYTES {
        return None;
    }
    let mut candidates = (first_slot(name)..).map_while(|slot| BY_NAME[slot % SLOTS]);
    candidates.find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
}

pub(crate) fn by_code(code: usize) -> Option<&'static Command> {
    let hidden = [&REMOVE_PAGES, &READ_KEY, &UNLESS_FLUSHED, &PUT_STREAM, &PIN_IDS];
    let named = code.checked_sub(FIRST_CODE).and_then(|index| COMMANDS.get(index));
    named.or_else(|| hidden.into_iter().find(|one| one.code == code))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::words;

    #[test]
    fn commands_are_found_in_any_case() {
        for command in COMMANDS {
            assert_eq!(command.name, command.name.to_ascii_lowercase());
            for name in [command.name, &command.name.to_ascii_uppercase()] {
                assert_eq!(find(name.as_bytes()).unwrap().code, command.code);
            }
        }
        for name in ["", "ge", "gett", "\0get", "get\0", "ping", &"a".repeat(40)] {
            assert!(find(name.as_bytes()).is_none(), "{name}");
        }
    }

    #[test]
    fn codes_never_change() {
        let released = "get set setnx setex psetex getset getdel getex mget mset msetnx append \
            setrange getrange substr strlen incr decr incrby decrby incrbyfloat del unlink exists \
            touch type rename renamenx copy expire pexpire expireat pexpireat ttl pttl expiretime \
            pexpiretime persist object memory hset hmset hsetnx hget hmget hexists hstrlen \
            hgetall hkeys hvals hlen hdel hrandfield hscan hincrby hincrbyfloat sadd srem scard \
            sismember smismember smembers srandmember sscan spop smove lpush rpush lpushx rpushx \
            lpop rpop lmove rpoplpush llen lrange lindex lset linsert lrem ltrim lpos zadd \
            zincrby zrem zcard zscore zmscore zrandmember zscan zrank zrevrank zrange zrevrange \
            zrangebyscore zrevrangebyscore zrangebylex zrevrangebylex zrangestore zcount \
            zlexcount zremrangebyrank zremrangebyscore zremrangebylex zpopmin zpopmax lmpop \
            zmpop blmpop bzmpop blpop brpop bzpopmin bzpopmax sunion sinter sdiff sunionstore \
            sinterstore sdiffstore sintercard zunion zinter zdiff zunionstore zinterstore \
            zdiffstore zintercard move sort sort_ro eval eval_ro evalsha evalsha_ro \
            blmove brpoplpush publish scan keys dbsize randomkey getbit setbit bitcount bitpos \
            bitop bitfield bitfield_ro lcs xadd xtrim xdel xsetid xlen xrange xrevrange xread \
            xreadgroup xgroup xack xpending xclaim xautoclaim xinfo";
        for (code, name) in (8..).zip(released.split(' ')) {
            assert_eq!(by_code(code).unwrap().name, name);
        }
    }

    fn rights(line: &str) -> Vec<(u8, Rights)> {
        let args = words(line);
        find(&args[0]).unwrap().rights(3, &args).collect()
    }

    #[test]
    fn writes_that_reveal_data_need_the_right_to_read() {
        let reading = "get k,getex k,setrange k 0 '',mget a b,touch k,ttl k,object help,sort k,eval_ro s 0,\
            xread streams k 0,xinfo stream k";
        let blind = "set k v,set k v ex 1,set k v keepttl,setex k 1 v,mset k v,del k,append k v,\
            setrange k 0 v,hset k f v,hdel k f,sadd k m,srem k m,zadd k 1 m,zrem k m,lpush k v,\
            lset k 0 v,ltrim k 0 1,xadd k * f v,xack k g 1";
        let revealing = "set k v get,set k v xx,setnx k v,msetnx k v,getset k v,getdel k,\
            getex k persist,expire k 1,persist k,incr k,incrbyfloat k 1,rename a b,copy a b,\
            copy a b db 3,set,spop k,hsetnx k f v,hincrby k f 1,zadd k ch 1 m,zpopmin k,\
            lpushx k v,lpop k,lrem k 0 v,smove a b m,sunionstore a b,sort k store l,eval s 0,\
            xreadgroup group g c streams k >,xclaim k g c 0 1";
        let both = Rights::READ | Rights::WRITE;
        for (lines, needed) in [(reading, Rights::READ), (blind, Rights::WRITE), (revealing, both)]
        {
            for line in lines.split(',') {
                assert_eq!(rights(line), [(3, needed)], "{line}");
            }
        }
        assert_eq!(rights("copy a b db 1"), [(3, Rights::READ), (1, both)]);
        assert_eq!(rights("move a 1"), [(3, both), (1, both)]);
    }
}
