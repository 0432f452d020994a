//! The command table: each command's code, name, arity, keys, access and function.

use bytes::Bytes;
use kvasir_core::access::Rights;
use smallvec::SmallVec;

use crate::access::{KeyAccess, KeyUse};
use crate::call::Call;
use crate::error::{CommandError, CommandResult};
use crate::{counters, introspection, keys, strings, ttl};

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
    /// Gets as many arguments as the arity allows.
    function: fn(&mut Call, &[Bytes]) -> CommandResult,
}

/// Where a command's keys are among its arguments.
#[derive(Clone, Copy, Debug)]
struct KeyPositions {
    first: usize,
    /// `None` if the keys go on to the end.
    last: Option<usize>,
    step: usize,
}

const ONE: KeyPositions = KeyPositions { first: 1, last: Some(1), step: 1 };
const TWO: KeyPositions = KeyPositions { first: 1, last: Some(2), step: 1 };
const SECOND: KeyPositions = KeyPositions { first: 2, last: Some(2), step: 1 };
const ALL: KeyPositions = KeyPositions { first: 1, last: None, step: 1 };
const PAIRS: KeyPositions = KeyPositions { first: 1, last: None, step: 2 };

/// Lower codes are for the parts of a request that are not commands.
pub(crate) const FIRST_CODE: usize = 8;

macro_rules! commands {
    (@optional) => { None };
    (@optional $exact:path) => { Some($exact) };
    ($($code:literal $name:literal $arity:literal $keys:ident $access:ident $function:path
        $(, $exact:path)?;)*) => {
        /// All commands, in the order of their codes.
        pub static COMMANDS: &[Command] = &[$(Command {
            code: $code,
            name: $name,
            arity: $arity,
            keys: $keys,
            access: KeyAccess::$access,
            exact_access: commands!(@optional $($exact)?),
            function: $function,
        },)*];
    };
}

// Nodes of different versions must agree on the codes, so add commands only at the end.
commands! {
    8 "get" 2 ONE READ strings::get;
    9 "set" -3 ONE READ_WRITE strings::set, strings::set_access;
    10 "setnx" 3 ONE READ_WRITE strings::msetnx;
    11 "setex" 4 ONE OVERWRITE strings::setex;
    12 "psetex" 4 ONE OVERWRITE strings::psetex;
    13 "getset" 3 ONE READ_WRITE strings::getset;
    14 "getdel" 2 ONE READ_WRITE strings::getdel;
    15 "getex" -2 ONE READ_WRITE strings::getex, strings::getex_access;
    16 "mget" -2 ALL READ strings::mget;
    17 "mset" -3 PAIRS OVERWRITE strings::mset;
    18 "msetnx" -3 PAIRS READ_WRITE strings::msetnx;
    19 "append" 3 ONE WRITE strings::append;
    20 "setrange" 4 ONE WRITE strings::setrange, strings::setrange_access;
    21 "getrange" 4 ONE READ strings::getrange;
    22 "substr" 4 ONE READ strings::getrange;
    23 "strlen" 2 ONE READ strings::strlen;

    24 "incr" 2 ONE READ_WRITE counters::incr;
    25 "decr" 2 ONE READ_WRITE counters::decr;
    26 "incrby" 3 ONE READ_WRITE counters::incrby;
    27 "decrby" 3 ONE READ_WRITE counters::decrby;
    28 "incrbyfloat" 3 ONE READ_WRITE counters::incrbyfloat;

    29 "del" -2 ALL WRITE keys::del;
    30 "unlink" -2 ALL WRITE keys::del;
    31 "exists" -2 ALL READ keys::exists;
    32 "touch" -2 ALL READ keys::exists;
    33 "type" 2 ONE READ keys::type_of;
    34 "rename" 3 TWO READ_WRITE keys::rename;
    35 "renamenx" 3 TWO READ_WRITE keys::renamenx;
    36 "copy" -3 TWO READ_WRITE keys::copy, keys::copy_access;

    37 "expire" -3 ONE READ_WRITE ttl::expire;
    38 "pexpire" -3 ONE READ_WRITE ttl::pexpire;
    39 "expireat" -3 ONE READ_WRITE ttl::expireat;
    40 "pexpireat" -3 ONE READ_WRITE ttl::pexpireat;
    41 "ttl" 2 ONE READ ttl::ttl;
    42 "pttl" 2 ONE READ ttl::pttl;
    43 "expiretime" 2 ONE READ ttl::expiretime;
    44 "pexpiretime" 2 ONE READ ttl::pexpiretime;
    45 "persist" 2 ONE READ_WRITE ttl::persist;

    46 "object" -2 SECOND READ introspection::object;
    47 "memory" -2 SECOND READ introspection::memory;
}

impl Command {
    pub fn may_write(&self) -> bool {
        self.access.may_write
    }

    /// `count` includes the name.
    pub fn accepts_arg_count(&self, count: usize) -> bool {
        let count = count as i64;
        if self.arity < 0 { count >= -self.arity } else { count == self.arity }
    }

    /// Returns the first key's position, the last (-1 for the end) and the step, as in `COMMAND`.
    pub fn key_positions(&self) -> (i64, i64, i64) {
        let KeyPositions { first, last, step } = self.keys;
        (first as i64, last.map_or(-1, |last| last as i64), step as i64)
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
        let KeyPositions { first, last, step } = self.keys;
        let count = if self.accepts_arg_count(args.len()) { args.len() } else { 0 };
        let end = last.map_or(count, |last| count.min(last + 1));
        (first..end).step_by(step).map(move |position| {
            (&args[position], self.exact_access.map_or(self.access, |exact| exact(args, position)))
        })
    }

    pub(crate) fn run(&self, call: &mut Call, args: &[Bytes]) -> CommandResult {
        if !self.accepts_arg_count(args.len()) {
            return Err(CommandError::wrong_arity(self.name));
        }
        call.name = self.name;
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
    COMMANDS.get(code.checked_sub(FIRST_CODE)?)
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
            pexpiretime persist object memory";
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
        let reading = "get k,getex k,setrange k 0 '',mget a b,touch k,ttl k,object help";
        let blind = "set k v,set k v ex 1,set k v keepttl,setex k 1 v,mset k v,del k,append k v,\
            setrange k 0 v";
        let revealing = "set k v get,set k v xx,setnx k v,msetnx k v,getset k v,getdel k,\
            getex k persist,expire k 1,persist k,incr k,incrbyfloat k 1,rename a b,copy a b,\
            copy a b db 3,set";
        let both = Rights::READ | Rights::WRITE;
        for (lines, needed) in [(reading, Rights::READ), (blind, Rights::WRITE), (revealing, both)]
        {
            for line in lines.split(',') {
                assert_eq!(rights(line), [(3, needed)], "{line}");
            }
        }
        assert_eq!(rights("copy a b db 1"), [(3, Rights::READ), (1, both)]);
    }
}
