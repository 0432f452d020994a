//! Commands on lists. Their elements have no keys, and are addressed by rank.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use kvasir_core::redis::IndexRange;
use kvasir_core::version::RedisType::List;
use kvasir_pages::Direction::{self, Backward, Forward};

use crate::call::{Call, at_least, check_key, integer, keyword};
use crate::collection::{Collection, take};
use crate::data::Data;
use crate::error::{CommandError, CommandResult};
use crate::named;
use crate::pops::pop_count;

const ELEMENTS: usize = 0;
/// An end is the direction in which its elements are taken.
pub(crate) const ENDS: &[(&str, Direction)] = &[("left", Forward), ("right", Backward)];

pub(crate) fn index_range(start: &[u8], stop: &[u8]) -> CommandResult<IndexRange> {
    Ok(IndexRange { start: integer(start)?, stop: integer(stop)? })
}

impl Collection {
    fn push(&mut self, data: &mut Data, end: Direction, values: &[Bytes]) -> CommandResult {
        match end {
            Forward => self.insert(data, Some(0), values.iter().rev()),
            Backward => self.insert(data, None, values.iter()),
        }
    }

    pub fn elements(
        &mut self,
        data: &mut Data,
        part: (Range<usize>, Direction),
    ) -> CommandResult<Vec<Bytes>> {
        let mut values = Vec::new();
        self.read(data, ELEMENTS, part, |element| {
            values.push(element.share(element.value));
            Ok(())
        })?;
        Ok(values)
    }

    pub fn pop(
        &mut self,
        data: &mut Data,
        end: Direction,
        count: usize,
    ) -> CommandResult<Vec<Bytes>> {
        let ranks = take(&mut (0..self.len()), count, end);
        if ranks.len() == 1 {
            return Ok(Vec::from_iter(self.replace(data, ranks.start, None)?));
        }
        let values = self.elements(data, (ranks.clone(), end))?;
        self.remove_range(data, ELEMENTS, ranks).map(|()| values)
    }

    fn replace(
        &mut self,
        data: &mut Data,
        rank: usize,
        value: Option<&[u8]>,
    ) -> CommandResult<Option<Bytes>> {
        data.has_added |= value.is_some();
        self.run(data, |tree, pages| tree.replace_at(pages, (ELEMENTS, rank as u64), value))
    }

    /// Returns the ranks of up to `limit` elements that equal `value`, after skipping some.
    fn find(
        &mut self,
        data: &mut Data,
        (value, part): (&[u8], (Range<usize>, Direction)),
        (mut skipped, limit): (usize, usize),
    ) -> CommandResult<Vec<usize>> {
        let mut ranks = Vec::new();
        self.search(data, ELEMENTS, part, |rank, element| {
            match skipped {
                _ if element.value != value => {}
                0 => ranks.push(rank),
                _ => skipped -= 1,
            }
            if ranks.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(ranks)
    }
}

fn push(call: &mut Call, args: &[Bytes], end: Direction, creates: bool) -> CommandResult {
    call.check_values(&args[2..])?;
    let mut list = Collection::open(call, &args[1], List)?;
    if creates || !list.is_empty() {
        list.push(&mut call.data, end, &args[2..])?;
    }
    let length = list.len();
    list.save(call)?;
    call.reply.count(length)
}

pub(crate) fn lpush(call: &mut Call, args: &[Bytes]) -> CommandResult {
    push(call, args, Forward, true)
}

pub(crate) fn rpush(call: &mut Call, args: &[Bytes]) -> CommandResult {
    push(call, args, Backward, true)
}

pub(crate) fn lpushx(call: &mut Call, args: &[Bytes]) -> CommandResult {
    push(call, args, Forward, false)
}

pub(crate) fn rpushx(call: &mut Call, args: &[Bytes]) -> CommandResult {
    push(call, args, Backward, false)
}

fn pop(call: &mut Call, args: &[Bytes], end: Direction) -> CommandResult {
    let count = pop_count(args, || CommandError::wrong_arity(call.name))?;
    let mut list = Collection::open(call, &args[1], List)?;
    if list.is_empty() && count.is_some() {
        return call.reply.null_array();
    }
    let values = list.pop(&mut call.data, end, count.unwrap_or(1))?;
    list.save(call)?;
    if count.is_none() {
        return call.reply.bulk_or_null(values.first().map(|value| &value[..]));
    }
    call.reply.array(values.len())?;
    values.iter().try_for_each(|value| call.reply.bulk(value))
}

pub(crate) fn lpop(call: &mut Call, args: &[Bytes]) -> CommandResult {
    pop(call, args, Forward)
}

pub(crate) fn rpop(call: &mut Call, args: &[Bytes]) -> CommandResult {
    pop(call, args, Backward)
}

fn move_element(call: &mut Call, args: &[Bytes], ends: [Direction; 2]) -> CommandResult {
    let mut from = Collection::open(call, &args[1], List)?;
    if from.is_empty() {
        return call.reply.null();
    }
    check_key(&args[2])?;
    let mut to =
        (args[1] != args[2]).then(|| Collection::open(call, &args[2], List)).transpose()?;
    let values = from.pop(&mut call.data, ends[0], 1)?;
    to.as_mut().unwrap_or(&mut from).push(&mut call.data, ends[1], &values)?;
    to.into_iter().chain([from]).try_for_each(|list| list.save(call))?;
    call.reply.bulk_or_null(values.first().map(|value| &value[..]))
}

/// Parses those of `LMOVE`.
pub(crate) fn ends(args: &[Bytes]) -> CommandResult<[Direction; 2]> {
    Ok(keyword(&args[3], ENDS).zip(keyword(&args[4], ENDS)).ok_or(CommandError::SYNTAX)?.into())
}

pub(crate) fn lmove(call: &mut Call, args: &[Bytes]) -> CommandResult {
    move_element(call, args, ends(args)?)
}

pub(crate) fn rpoplpush(call: &mut Call, args: &[Bytes]) -> CommandResult {
    move_element(call, args, [Backward, Forward])
}

pub(crate) fn llen(call: &mut Call, args: &[Bytes]) -> CommandResult {
    named::length(call, &args[1], List)
}

pub(crate) fn lrange(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let range = index_range(&args[2], &args[3])?;
    let mut list = Collection::view(call, &args[1], List)?;
    let ranks = range.within(list.len());
    call.reply.array(ranks.len())?;
    list.read(&mut call.data, ELEMENTS, (ranks, Forward), |element| call.reply.bulk(element.value))
}

pub(crate) fn lindex(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let mut list = Collection::view(call, &args[1], List)?;
    // As in Redis, an absent key takes precedence over an invalid index.
    if list.is_empty() {
        return call.reply.null();
    }
    let ranks = index_range(&args[2], &args[2])?.within(list.len());
    let values = list.elements(&mut call.data, (ranks, Forward))?;
    call.reply.bulk_or_null(values.first().map(|value| &value[..]))
}

pub(crate) fn lset(call: &mut Call, args: &[Bytes]) -> CommandResult {
    call.check_value(&args[3])?;
    let mut list = Collection::open(call, &args[1], List)?;
    if list.is_empty() {
        return Err(CommandError::NO_SUCH_KEY);
    }
    let rank = index_range(&args[2], &args[2])?.within(list.len()).next();
    let rank = rank.ok_or(CommandError::new("ERR index out of range"))?;
    list.replace(&mut call.data, rank, Some(&args[3]))?;
    list.save(call)?;
    call.reply.ok()
}

pub(crate) fn linsert(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let offset = keyword(&args[2], &[("before", 0), ("after", 1)]).ok_or(CommandError::SYNTAX)?;
    call.check_value(&args[4])?;
    let mut list = Collection::open(call, &args[1], List)?;
    let length = list.len();
    let Some(rank) = list.find(&mut call.data, (&args[3], (0..length, Forward)), (0, 1))?.pop()
    else {
        return call.reply.integer(if length == 0 { 0 } else { -1 });
    };
    list.insert(&mut call.data, Some(rank + offset), args[4..].iter())?;
    list.save(call)?;
    call.reply.count(length + 1)
}

/// Returns the limit for a count in which 0 means all.
fn limit(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

pub(crate) fn lrem(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let count = integer(&args[2])?;
    let mut list = Collection::open(call, &args[1], List)?;
    let part = (0..list.len(), if count < 0 { Backward } else { Forward });
    let mut ranks =
        list.find(&mut call.data, (&args[3], part), (0, limit(count.unsigned_abs() as usize)))?;
    ranks.sort_unstable();
    for run in ranks.chunk_by(|rank, next| rank + 1 == *next).rev() {
        match run {
            [rank] => _ = list.replace(&mut call.data, *rank, None)?,
            _ => list.remove_range(&mut call.data, ELEMENTS, run[0]..run[0] + run.len())?,
        }
    }
    list.save(call)?;
    call.reply.count(ranks.len())
}

pub(crate) fn ltrim(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let range = index_range(&args[2], &args[3])?;
    let mut list = Collection::open(call, &args[1], List)?;
    let (length, kept) = (list.len(), range.within(list.len()));
    if kept.is_empty() {
        list.clear(&call.data);
    } else {
        list.remove_range(&mut call.data, ELEMENTS, kept.end..length)?;
        list.remove_range(&mut call.data, ELEMENTS, 0..kept.start)?;
    }
    list.save(call)?;
    call.reply.ok()
}

pub(crate) fn lpos(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (mut rank, mut count, mut depth) = (1, None, 0);
    for option in args[3..].chunks(2) {
        let [word, value] = option else { return Err(CommandError::SYNTAX) };
        match &word.to_ascii_lowercase()[..] {
            b"rank" if integer(value)? == 0 => {
                return Err(CommandError::new(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the \
                     second ... or use negative to start from the end of the list",
                ));
            }
            b"rank" => rank = integer(value)?,
            b"count" => count = Some(at_least(0, value, "ERR COUNT can't be negative")?),
            b"maxlen" => depth = at_least(0, value, "ERR MAXLEN can't be negative")?,
            _ => return Err(CommandError::SYNTAX),
        }
    }
    let mut list = Collection::view(call, &args[1], List)?;
    let direction = if rank < 0 { Backward } else { Forward };
    let part = (take(&mut (0..list.len()), limit(depth), direction), direction);
    let wanted = (rank.unsigned_abs() as usize - 1, count.map_or(1, limit));
    let ranks = list.find(&mut call.data, (&args[2], part), wanted)?;
    match count {
        None if ranks.is_empty() => call.reply.null()?,
        None => {}
        Some(_) => call.reply.array(ranks.len())?,
    }
    ranks.into_iter().try_for_each(|rank| call.reply.count(rank))
}
