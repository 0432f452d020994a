//! `SORT` and `SORT_RO`. Their patterns name further keys, which are loaded as the run meets them.

use bytes::Bytes;
use kvasir_core::redis::Score;
use kvasir_core::version::RedisType;
use kvasir_pages::Direction::{self, Backward, Forward};

use crate::access::KeyAccess;
use crate::call::{Call, integer};
use crate::collection::{Collection, take};
use crate::data::{BYTES_PER_WORK, ELEMENT_WORK};
use crate::error::{CommandError, CommandResult};

/// Searching a pattern, or sorting by a weight, takes a unit of work for this many of its bytes.
const SCANNED_BYTES_PER_WORK: usize = 32;

struct Options<'a> {
    direction: Direction,
    is_alphabetic: bool,
    offset: usize,
    count: usize,
    by: Option<&'a Bytes>,
    /// False after a `BY` pattern without a star.
    sorts: bool,
    patterns: Vec<&'a Bytes>,
    destination: Option<&'a Bytes>,
}

impl<'a> Options<'a> {
    fn parse(mut args: &'a [Bytes], may_store: bool) -> CommandResult<Self> {
        let (by, patterns, destination, is_alphabetic) = Default::default();
        let (direction, offset, count, sorts) = (Forward, 0, usize::MAX, true);
        let mut options =
            Self { direction, is_alphabetic, offset, count, by, sorts, patterns, destination };
        while let Some(word) = args.split_off_first() {
            let mut operand = || args.split_off_first().ok_or(CommandError::SYNTAX);
            match &word.to_ascii_lowercase()[..] {
                b"asc" => options.direction = Forward,
                b"desc" => options.direction = Backward,
                b"alpha" => options.is_alphabetic = true,
                b"limit" => {
                    let (offset, count) = (operand()?, operand()?);
                    options.offset = integer(offset)?.try_into().unwrap_or(0);
                    options.count = integer(count)?.try_into().unwrap_or(usize::MAX);
                }
                b"by" => options.sorts &= options.by.insert(operand()?).contains(&b'*'),
                b"get" => options.patterns.push(operand()?),
                b"store" if may_store => options.destination = Some(operand()?),
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok(options)
    }

    /// Returns the ranks within the limit.
    fn ranks(&self, length: usize, direction: Direction) -> std::ops::Range<usize> {
        let mut ranks = 0..length;
        take(&mut ranks, self.offset, direction);
        take(&mut ranks, self.count, direction)
    }
}

/// Returns the string or the field that a pattern names for an element.
fn look_up(call: &mut Call, pattern: &Bytes, element: &Bytes) -> CommandResult<Option<Bytes>> {
    call.data.charge(1 + pattern.len() / SCANNED_BYTES_PER_WORK)?;
    if pattern == "#" {
        return Ok(Some(element.clone()));
    }
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else { return Ok(None) };
    call.data.charge(element.len() / BYTES_PER_WORK)?;
    let rest = &pattern[star + 1..];
    let arrow = rest.windows(2).position(|pair| pair == b"->").filter(|at| at + 2 < rest.len());
    let key = [&pattern[..star], element, &rest[..arrow.unwrap_or(rest.len())]].concat().into();
    match (call.read(&key), arrow) {
        (Some(entry), None) if entry.kind == RedisType::String => Ok(Some(entry.value)),
        (Some(entry), Some(at)) if entry.kind == RedisType::Hash => {
            Collection::of(call, &key, entry)?.get(&mut call.data, &rest[at + 2..])
        }
        _ => Ok(None),
    }
}

fn number(text: &[u8]) -> CommandResult<Score> {
    let score = if text.is_empty() {
        Some(Score::default())
    } else {
        Score::parse(text.trim_ascii_start())
    };
    score.ok_or(CommandError::new("ERR One or more scores can't be converted into double"))
}

/// Returns the elements within the limit. Equal weights are ordered by their elements.
fn sorted(call: &mut Call, elements: Vec<Bytes>, options: &Options) -> CommandResult<Vec<Bytes>> {
    call.data.charge(2 * ELEMENT_WORK * elements.len())?;
    let mut weighted = Vec::with_capacity(elements.len());
    for element in elements {
        let weight =
            options.by.map_or(Ok(Some(element.clone())), |by| look_up(call, by, &element))?;
        call.data.charge(weight.as_ref().map_or(0, Bytes::len) / SCANNED_BYTES_PER_WORK)?;
        weighted.push(match weight {
            Some(text) if !options.is_alphabetic => (number(&text)?, None, element),
            weight => (Score::default(), weight, element),
        });
    }
    weighted.sort_unstable();
    if options.direction == Backward {
        weighted.reverse();
    }
    Ok(weighted
        .drain(options.ranks(weighted.len(), Forward))
        .map(|(.., element)| element)
        .collect())
}

fn selected(call: &mut Call, key: &Bytes, options: &mut Options) -> CommandResult<Vec<Bytes>> {
    let entry = call.read(key);
    let sortable = [RedisType::List, RedisType::Set, RedisType::SortedSet];
    if entry.as_ref().is_some_and(|one| !sortable.contains(&one.kind)) {
        return Err(CommandError::WRONG_TYPE);
    }
    let mut source = Collection::of_any(call, (key, RedisType::List), entry)?;
    // A set has no order of its own.
    if source.kind() == RedisType::Set && !options.sorts {
        (options.sorts, options.is_alphabetic, options.by) = (true, true, None);
    }
    let part = match options.sorts {
        true => (0..source.len(), Forward),
        false => (options.ranks(source.len(), options.direction), options.direction),
    };
    let names = |all: Vec<(Bytes, Bytes)>| all.into_iter().map(|(name, _)| name).collect();
    let elements = match source.kind() {
        RedisType::Set => names(source.all_named(&mut call.data)?),
        RedisType::SortedSet => names(source.members(&mut call.data, part)?),
        _ => source.elements(&mut call.data, part)?,
    };
    if options.sorts { sorted(call, elements, options) } else { Ok(elements) }
}

fn run(call: &mut Call, key: &Bytes, mut options: Options) -> CommandResult {
    let mut values = Vec::new();
    for element in selected(call, key, &mut options)? {
        for pattern in &options.patterns {
            values.push(look_up(call, pattern, &element)?);
        }
        values.extend(options.patterns.is_empty().then_some(Some(element)));
    }
    let Some(destination) = options.destination else {
        call.reply.array(values.len())?;
        return values.iter().try_for_each(|value| call.reply.bulk_or_null(value.as_deref()));
    };
    let values = Vec::from_iter(values.into_iter().map(Option::unwrap_or_default));
    let mut list = Collection::replacing(call, destination, RedisType::List);
    list.insert(&mut call.data, None, values.iter())?;
    list.save(call)?;
    call.reply.count(values.len())
}

pub(crate) fn sort_access(args: &[Bytes], _: usize) -> KeyAccess {
    match Options::parse(&args[2..], true) {
        Ok(Options { destination: Some(_), .. }) => KeyAccess::READ_WRITE,
        _ => KeyAccess::READ,
    }
}

pub(crate) fn sort(call: &mut Call, args: &[Bytes]) -> CommandResult {
    run(call, &args[1], Options::parse(&args[2..], true)?)
}

pub(crate) fn sort_ro(call: &mut Call, args: &[Bytes]) -> CommandResult {
    run(call, &args[1], Options::parse(&args[2..], false)?)
}
