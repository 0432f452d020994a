//! Commands on all keys of a database, as scripts and transactions need them. Elsewhere the sender
//! lists the owners itself.

use bytes::Bytes;
use kvasir_core::glob::Matcher;
use kvasir_core::redis::number::parse_integer;
use kvasir_core::version::RedisType;

use crate::call::Call;
use crate::data::{Data, ELEMENT_WORK, OPERATION_WORK};
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Listed;

/// A cursor is the hash of the next key without this many low bits, because JavaScript clients keep
/// it in a float.
pub const CURSOR_SHIFT: u32 = 11;
/// Is above all cursors.
pub const CURSOR_END: u64 = 1 << (u64::BITS - CURSOR_SHIFT);
/// One step of a whole listing.
const STEP_KEYS: usize = 10_000;
const MATCH_STEPS_PER_WORK: usize = 32;
const ANY: Bytes = Bytes::from_static(b"*");

/// The arguments of `SCAN`.
pub struct ScanStep {
    pub cursor: u64,
    pub pattern: Bytes,
    pub count: usize,
    kind: Option<Bytes>,
}

impl ScanStep {
    /// `args` begin with the name, and include the cursor. Fails with an error line.
    pub fn parse(args: &[Bytes]) -> Result<Self, &'static str> {
        const SYNTAX: &str = "ERR syntax error";
        let cursor = std::str::from_utf8(&args[1]).ok().and_then(|text| text.parse().ok());
        let cursor = cursor.filter(|cursor| *cursor < CURSOR_END).ok_or("ERR invalid cursor")?;
        let mut step = Self { cursor, pattern: ANY, count: 10, kind: None };
        for option in args[2..].chunks(2) {
            let [word, value] = option else { return Err(SYNTAX) };
            match &word.to_ascii_lowercase()[..] {
                b"match" => step.pattern = value.clone(),
                b"count" => match parse_integer(value) {
                    None => return Err("ERR value is not an integer or out of range"),
                    Some(..=0) => return Err(SYNTAX),
                    Some(count) => step.count = count as usize,
                },
                b"type" => step.kind = Some(value.clone()),
                _ => return Err(SYNTAX),
            }
        }
        Ok(step)
    }

    pub fn accepts(&self, kind: RedisType) -> bool {
        self.kind.as_ref().is_none_or(|name| name.eq_ignore_ascii_case(kind.name().as_bytes()))
    }
}

/// Keeps the items whose names match.
pub(crate) fn retain_matches<T>(
    data: &mut Data,
    items: &mut Vec<(Bytes, T)>,
    pattern: &[u8],
) -> CommandResult {
    let mut matcher = Matcher::default();
    items.retain(|(name, _)| matcher.is_match(pattern, name));
    data.charge(matcher.spent() / MATCH_STEPS_PER_WORK)?;
    matcher.finish().map_err(|error| CommandError::formatted(format!("ERR {error}")))
}

fn step(call: &mut Call, pattern: &Bytes, cursor: u64, count: usize) -> CommandResult<Listed> {
    let mut listed = call.data.keyspace.list(call.database, pattern, cursor, count.min(STEP_KEYS));
    call.data.charge(OPERATION_WORK + ELEMENT_WORK * listed.keys.len())?;
    retain_matches(&mut call.data, &mut listed.keys, pattern).map(|()| listed)
}

fn all(call: &mut Call, pattern: &Bytes) -> CommandResult<Vec<(Bytes, RedisType)>> {
    let (mut keys, mut next) = (Vec::new(), Some(0));
    while let Some(cursor) = next {
        let mut listed = step(call, pattern, cursor, STEP_KEYS)?;
        keys.append(&mut listed.keys);
        next = listed.next;
    }
    Ok(keys)
}

fn reply_names(call: &mut Call, keys: &[(Bytes, RedisType)]) -> CommandResult {
    call.reply.array(keys.len())?;
    keys.iter().try_for_each(|(name, _)| call.reply.bulk(name))
}

pub(crate) fn scan(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let options = ScanStep::parse(args).map_err(CommandError::new)?;
    let Listed { mut keys, next } = step(call, &options.pattern, options.cursor, options.count)?;
    keys.retain(|(_, kind)| options.accepts(*kind));
    call.reply.array(2)?;
    call.reply.bulk(next.unwrap_or(0).to_string().as_bytes())?;
    reply_names(call, &keys)
}

pub(crate) fn keys(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let keys = all(call, &args[1])?;
    reply_names(call, &keys)
}

pub(crate) fn dbsize(call: &mut Call, _: &[Bytes]) -> CommandResult {
    let count = all(call, &ANY)?.len();
    call.reply.count(count)
}

/// Returns the first key after a random cursor, or else the first of all.
pub(crate) fn randomkey(call: &mut Call, _: &[Bytes]) -> CommandResult {
    for start in [call.next_seed() >> CURSOR_SHIFT, 0] {
        let mut next = Some(start);
        while let Some(cursor) = next {
            let listed = step(call, &ANY, cursor, 1)?;
            if let Some((name, _)) = listed.keys.first() {
                return call.reply.bulk(name);
            }
            next = listed.next;
        }
    }
    call.reply.null()
}
