//! The commands that add, remove and list the entries of a stream.

use bytes::Bytes;
use kvasir_core::redis::stream::StreamId;
use kvasir_core::version::RedisType;
use kvasir_pages::Direction::{self, Backward, Forward};

use super::arguments::{INVALID_ID, amount, id, ids, interval};
use super::{ENTRIES, Stream, encode, id_of, id_probe};
use crate::call::{Call, check_key, integer, keyword};
use crate::collection::take;
use crate::data::Data;
use crate::error::{CommandError, CommandResult};
use crate::named;

/// Trimming with `~` removes blocks of up to this many entries and about this size, as Redis does.
/// Most additions to a capped stream then leave its first page alone.
pub(super) const BLOCK_ENTRIES: usize = 100;
const BLOCK_BYTES: usize = 4_096;

#[derive(Clone, Copy)]
enum Threshold {
    Length(usize),
    Id(StreamId),
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct Options {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// The most entries to remove, where 0 means all.
    limit: Option<usize>,
    needs_key: bool,
}

fn not_negative(text: &[u8], error: &'static str) -> CommandResult<usize> {
    usize::try_from(integer(text)?).or(Err(CommandError::new(error)))
}

impl Options {
    /// Takes options from the start of `args`, for as long as there are any.
    fn take(args: &mut &[Bytes], adds: bool) -> CommandResult<Self> {
        let mut options = Self::default();
        while let [word, rest @ ..] = *args {
            let is_length = keyword(word, &[("maxlen", true), ("minid", false)]);
            *args = match (is_length, rest) {
                (Some(_), [_, ..]) if options.threshold.is_some() => {
                    return Err(CommandError::new(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not \
                         compatible",
                    ));
                }
                (Some(is_length), [sign, ..]) => {
                    let has_sign = rest.len() > 1 && (sign == "~" || sign == "=");
                    let rest = &rest[usize::from(has_sign)..];
                    options.is_approximate = has_sign && sign == "~";
                    options.threshold = Some(match is_length {
                        true => Threshold::Length(not_negative(
                            &rest[0],
                            "ERR The MAXLEN argument must be >= 0.",
                        )?),
                        false => Threshold::Id(id(&rest[0])?),
                    });
                    &rest[1..]
                }
                (None, [limit, rest @ ..]) if word.eq_ignore_ascii_case(b"limit") => {
                    let error = "ERR The LIMIT argument must be >= 0.";
                    options.limit = Some(not_negative(limit, error)?);
                    rest
                }
                _ if adds && word.eq_ignore_ascii_case(b"nomkstream") => {
                    options.needs_key = true;
                    rest
                }
                _ => break,
            };
        }
        Ok(options)
    }

    fn check(&self, adds: bool) -> CommandResult {
        Err(CommandError::new(match (self.threshold, self.limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if !adds => "ERR syntax error, XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        }))
    }
}

impl Stream {
    /// Returns the number of removed entries.
    fn trim(&mut self, data: &mut Data, options: &Options) -> CommandResult<usize> {
        let mut count = match options.threshold {
            None => 0,
            Some(Threshold::Length(length)) => self.len().saturating_sub(length),
            Some(Threshold::Id(id)) => self.ranks(data, (ENTRIES, b""), id..=StreamId::MAX)?.start,
        };
        count = count.min(options.limit.filter(|limit| *limit > 0).unwrap_or(count));
        if options.is_approximate && (1..self.len()).contains(&count) {
            let bytes = self.first_entry(data)?.map_or(1, |(_, fields)| fields.len());
            let block = (BLOCK_BYTES / bytes).clamp(1, BLOCK_ENTRIES) as u64;
            let first_kept = self.state.entries_added.saturating_sub((self.len() - count) as u64);
            count = count.saturating_sub((first_kept % block) as usize);
        }
        self.tree.remove_range(data, ENTRIES, 0..count).map(|()| count)
    }
}

/// What `XADD` was told about its entry's ID.
#[derive(Clone, Copy, PartialEq)]
enum NewId {
    Any,
    InMs(u64),
    Exact(StreamId),
}

impl NewId {
    fn parse(text: &[u8]) -> CommandResult<Self> {
        match text.strip_suffix(b"-*") {
            _ if text == b"*" => Ok(Self::Any),
            Some(ms) if ms.contains(&b'-') => Err(INVALID_ID),
            Some(ms) => Ok(Self::InMs(id(ms)?.ms)),
            None => id(text).map(Self::Exact),
        }
    }

    fn after(self, last_id: StreamId, now_ms: u64) -> CommandResult<StreamId> {
        let next = last_id.next().ok_or(CommandError::new(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ))?;
        let not_before = |ms| next.max(StreamId { ms, sequence: 0 });
        match self {
            Self::Any => Ok(not_before(now_ms)),
            Self::InMs(ms) if ms >= next.ms => Ok(not_before(ms)),
            Self::Exact(id) if id >= next => Ok(id),
            _ => Err(CommandError::new(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            )),
        }
    }
}

pub(crate) fn xadd(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let mut fields = &args[2..];
    let options = Options::take(&mut fields, true)?;
    let new_id = fields.split_off_first().map_or(Ok(NewId::Any), |text| NewId::parse(text))?;
    options.check(true)?;
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(CommandError::wrong_arity(call.name));
    } else if new_id == NewId::Exact(StreamId::ZERO) {
        return Err(CommandError::new("ERR The ID specified in XADD must be greater than 0-0"));
    }
    call.check_values(fields)?;
    let mut stream = Stream::open(call, &args[1])?;
    if options.needs_key && !stream.exists() {
        return call.reply.null();
    }
    check_key(&args[1])?;
    let id = new_id.after(stream.state.last_id, call.context.now_ms)?;
    let data = &mut call.data;
    data.copy(fields.iter().map(Bytes::len).sum())?;
    stream.set(data, (ENTRIES, id_probe(0, b"", id)), Some(encode(fields)))?;
    stream.state.last_id = id;
    stream.state.entries_added = stream.state.entries_added.saturating_add(1);
    data.has_added = true;
    stream.trim(data, &options)?;
    stream.save(call)?;
    call.reply.id(id)
}

pub(crate) fn xtrim(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let mut rest = &args[2..];
    let options = Options::take(&mut rest, false)?;
    if !rest.is_empty() {
        return Err(CommandError::SYNTAX);
    }
    options.check(false)?;
    let mut stream = Stream::open(call, &args[1])?;
    let removed = stream.trim(&mut call.data, &options)?;
    if removed > 0 {
        stream.save_quietly(call)?;
    }
    call.reply.count(removed)
}

pub(crate) fn xdel(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let mut stream = Stream::open(call, &args[1])?;
    if !stream.exists() {
        return call.reply.count(0);
    }
    let (ids, mut removed, mut highest) = (ids(&args[2..])?, 0, stream.state.max_deleted_id);
    let probes = ids.iter().enumerate().map(|(at, id)| id_probe(at, b"", *id));
    stream.update(&mut call.data, (ENTRIES, probes), |at, fields| {
        if fields.take().is_some() {
            (removed, highest) = (removed + 1, highest.max(ids[at]));
        }
    })?;
    stream.state.max_deleted_id = highest;
    stream.save_quietly(call)?;
    call.reply.count(removed)
}

pub(crate) fn xsetid(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let smaller = |what: &str, bound: &str| {
        let text = format!("ERR The {what} specified in XSETID is smaller than the {bound}");
        Err(CommandError::formatted(text))
    };
    let (last_id, mut added, mut deleted) = (id(&args[2])?, None, StreamId::ZERO);
    for option in args[3..].chunks(2) {
        match option {
            [word, count] if word.eq_ignore_ascii_case(b"entriesadded") => {
                added = Some(not_negative(count, "ERR entries_added must be positive")?);
            }
            [word, text] if word.eq_ignore_ascii_case(b"maxdeletedid") => deleted = id(text)?,
            _ => return Err(CommandError::SYNTAX),
        }
        if last_id < deleted {
            return smaller("ID", "provided max_deleted_entry_id");
        }
    }
    let mut stream = Stream::open(call, &args[1])?;
    if !stream.exists() {
        return Err(CommandError::NO_SUCH_KEY);
    } else if !stream.ranks_after(&mut call.data, (ENTRIES, b""), last_id)?.is_empty() {
        return smaller("ID", "target stream top item");
    } else if added.is_some_and(|added| added < stream.len()) {
        return smaller("entries_added", "target stream length");
    }
    let state = &mut stream.state;
    state.last_id = last_id;
    state.entries_added = added.map_or(state.entries_added, |added| added as u64);
    if deleted != StreamId::ZERO {
        state.max_deleted_id = deleted;
    }
    stream.save_quietly(call)?;
    call.reply.ok()
}

pub(crate) fn xlen(call: &mut Call, args: &[Bytes]) -> CommandResult {
    named::length(call, &args[1], RedisType::Stream)
}

fn range(call: &mut Call, args: &[Bytes], direction: Direction) -> CommandResult {
    let (first, last) = if direction == Forward { (2, 3) } else { (3, 2) };
    let (ids, mut count) = (interval(&args[first], &args[last])?, usize::MAX);
    for option in args[4..].chunks(2) {
        match option {
            [word, text] if word.eq_ignore_ascii_case(b"count") => count = amount(text)?,
            _ => return Err(CommandError::SYNTAX),
        }
    }
    let mut stream = Stream::view(call, &args[1])?;
    if count == 0 && stream.exists() {
        return call.reply.null_array();
    }
    let ranks = take(&mut stream.ranks(&mut call.data, (ENTRIES, b""), ids)?, count, direction);
    call.reply.array(ranks.len())?;
    stream.tree.read(&mut call.data, ENTRIES, (ranks, direction), |entry| {
        call.reply.entry(id_of(entry), entry.value)
    })
}

pub(crate) fn xrange(call: &mut Call, args: &[Bytes]) -> CommandResult {
    range(call, args, Forward)
}

pub(crate) fn xrevrange(call: &mut Call, args: &[Bytes]) -> CommandResult {
    range(call, args, Backward)
}
