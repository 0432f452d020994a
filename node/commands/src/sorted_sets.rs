//! Commands on sorted sets. `scores.rs` has their indexes, and `combining.rs` those on several.

use std::ops::Range;

use bytes::Bytes;
use kvasir_core::redis::Score;
use kvasir_core::version::RedisType::SortedSet;
use kvasir_pages::Direction::{self, Backward, Forward};

use crate::access::KeyAccess;
use crate::call::{Call, integer, keyword};
use crate::collection::{Collection, take};
use crate::error::{CommandError, CommandResult};
use crate::named::{self, reply_named};
use crate::pops::pop_count;
use crate::scores::{Bounds, RangeKind, SCORES, decode_score, encode_score};

const ADD_WORDS: &[(&str, usize)] =
    &[("nx", 0), ("xx", 1), ("gt", 2), ("lt", 3), ("ch", 4), ("incr", 5)];

/// The options of `ZADD`.
#[derive(Default)]
struct AddOptions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
    counts_changes: bool,
    increments: bool,
}

impl AddOptions {
    /// Also returns the pairs of a score and a member.
    fn parse(mut args: &[Bytes]) -> CommandResult<(Self, &[[Bytes; 2]])> {
        let mut chosen = [false; 6];
        while let Some(index) = args.first().and_then(|word| keyword(word, ADD_WORDS)) {
            (chosen[index], args) = (true, &args[1..]);
        }
        let [nx, xx, gt, lt, counts_changes, increments] = chosen;
        let (pairs @ [_, ..], []) = args.as_chunks() else { return Err(CommandError::SYNTAX) };
        let error = match () {
            () if nx && xx => "ERR XX and NX options at the same time are not compatible",
            () if u8::from(nx) + u8::from(gt) + u8::from(lt) > 1 => {
                "ERR GT, LT, and/or NX options at the same time are not compatible"
            }
            () if increments && pairs.len() > 1 => {
                "ERR INCR option supports a single increment-element pair"
            }
            () => return Ok((Self { nx, xx, gt, lt, counts_changes, increments }, pairs)),
        };
        Err(CommandError::new(error))
    }

    /// Returns a member's new score, or `None` if a condition does not hold.
    fn apply(&self, old: Option<Score>, given: Score) -> CommandResult<Option<Score>> {
        let Some(old) = old else { return Ok((!self.xx).then_some(given)) };
        if self.nx {
            return Ok(None);
        }
        let new = if self.increments { old.checked_add(given) } else { Some(given) };
        let new = new.ok_or(CommandError::new("ERR resulting score is not a number (NaN)"))?;
        Ok(((!self.gt || new > old) && (!self.lt || new < old)).then_some(new))
    }
}

/// Only with an option does the reply reveal more than whether members were present.
pub(crate) fn zadd_access(args: &[Bytes], _: usize) -> KeyAccess {
    if keyword(&args[2], ADD_WORDS).is_some() { KeyAccess::READ_WRITE } else { KeyAccess::WRITE }
}

pub(crate) fn zadd(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (options, pairs) = AddOptions::parse(&args[2..])?;
    add(call, &args[1], &options, pairs)
}

pub(crate) fn zincrby(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let options = AddOptions { increments: true, ..AddOptions::default() };
    add(call, &args[1], &options, args[2..].as_chunks().0)
}

fn add(call: &mut Call, key: &Bytes, options: &AddOptions, pairs: &[[Bytes; 2]]) -> CommandResult {
    let given = pairs.iter().map(|[score, _]| Score::parse(score)).collect::<Option<Vec<_>>>();
    let given = given.ok_or(CommandError::NOT_A_FLOAT)?;
    call.check_values(pairs.as_flattened())?;
    let (mut set, mut counted, mut last) = (Collection::open(call, key, SortedSet)?, 0, Ok(None));
    set.update_scores(&mut call.data, (pairs.len(), |at| &pairs[at][1]), |at, stored| {
        let old = stored.as_deref().map(decode_score);
        last = options.apply(old, given[at]);
        if let Ok(Some(new)) = last
            && old != Some(new)
        {
            counted += usize::from(old.is_none() || options.counts_changes);
            *stored = Some(encode_score(new));
        }
    })?;
    let last = last?;
    set.save(call)?;
    if options.increments { call.reply.score(last) } else { call.reply.count(counted) }
}

pub(crate) fn zrem(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (mut set, mut removed) = (Collection::open(call, &args[1], SortedSet)?, 0);
    set.update_scores(&mut call.data, (args.len() - 2, |at| &args[2 + at]), |_, score| {
        removed += usize::from(score.take().is_some());
    })?;
    set.save(call)?;
    call.reply.count(removed)
}

pub(crate) fn zcard(call: &mut Call, args: &[Bytes]) -> CommandResult {
    named::length(call, &args[1], SortedSet)
}

pub(crate) fn zscore(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let score = Collection::view(call, &args[1], SortedSet)?.get(&mut call.data, &args[2])?;
    call.reply.score(score.as_deref().map(decode_score))
}

pub(crate) fn zmscore(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let scores =
        Collection::view(call, &args[1], SortedSet)?.get_all(&mut call.data, &args[2..])?;
    call.reply.array(scores.len())?;
    scores.iter().try_for_each(|score| call.reply.score(score.as_deref().map(decode_score)))
}

pub(crate) fn zrandmember(call: &mut Call, args: &[Bytes]) -> CommandResult {
    named::random(call, args, SortedSet)
}

pub(crate) fn zscan(call: &mut Call, args: &[Bytes]) -> CommandResult {
    named::scan(call, args, SortedSet)
}

fn rank(call: &mut Call, args: &[Bytes], direction: Direction) -> CommandResult {
    let with_score = match &args[3..] {
        [] => false,
        [word] if word.eq_ignore_ascii_case(b"withscore") => true,
        _ => return Err(CommandError::SYNTAX),
    };
    let mut set = Collection::view(call, &args[1], SortedSet)?;
    let Some(score) = set.get(&mut call.data, &args[2])? else {
        return if with_score { call.reply.null_array() } else { call.reply.null() };
    };
    let below = set.rank(&mut call.data, SCORES, &[&score[..], &args[2]].concat())?;
    let rank = if direction == Forward { below } else { set.len() - 1 - below };
    if !with_score {
        return call.reply.count(rank);
    }
    call.reply.array(2)?;
    call.reply.count(rank)?;
    call.reply.score(Some(decode_score(&score)))
}

pub(crate) fn zrank(call: &mut Call, args: &[Bytes]) -> CommandResult {
    rank(call, args, Forward)
}

pub(crate) fn zrevrank(call: &mut Call, args: &[Bytes]) -> CommandResult {
    rank(call, args, Backward)
}

/// The arguments of `ZRANGE` after its key.
struct Selection {
    bounds: Bounds,
    direction: Direction,
    /// An offset and a count.
    limit: (i64, i64),
    with_scores: bool,
}

impl Selection {
    /// `fixed` is the kind and the direction, unless options say them.
    fn parse(
        args: &[Bytes],
        fixed: Option<(RangeKind, Direction)>,
        stores: bool,
    ) -> CommandResult<Self> {
        let ((mut kind, mut direction), mut options) = (fixed.unzip(), &args[2..]);
        let (mut with_scores, mut limit) = (false, (0, -1));
        while let Some(word) = options.split_off_first() {
            match (&word.to_ascii_lowercase()[..], options) {
                (b"withscores", _) if !stores => with_scores = true,
                (b"limit", [offset, count, rest @ ..]) => {
                    (limit, options) = ((integer(offset)?, integer(count)?), rest);
                }
                (b"rev", _) if direction.is_none() => direction = Some(Backward),
                (b"byscore", _) if kind.is_none() => kind = Some(RangeKind::Score),
                (b"bylex", _) if kind.is_none() => kind = Some(RangeKind::Name),
                _ => return Err(CommandError::SYNTAX),
            }
        }
        let (kind, direction) = (kind.unwrap_or(RangeKind::Rank), direction.unwrap_or(Forward));
        let bounds = match kind {
            RangeKind::Rank if limit.1 != -1 => Err(CommandError::new(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            )),
            RangeKind::Name if with_scores => Err(CommandError::new(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            )),
            RangeKind::Score | RangeKind::Name if direction == Backward => {
                Bounds::parse(kind, &args[1], &args[0])
            }
            _ => Bounds::parse(kind, &args[0], &args[1]),
        }?;
        let limit = if kind == RangeKind::Rank { (0, -1) } else { limit };
        Ok(Self { bounds, direction, limit, with_scores })
    }

    /// A negative offset selects nothing, and a negative count all.
    fn ranks(
        &self,
        call: &mut Call,
        set: &mut Collection,
    ) -> CommandResult<(Range<usize>, Direction)> {
        let mut ranks = set.ranks(&mut call.data, &self.bounds, self.direction)?;
        let [offset, count] =
            [self.limit.0, self.limit.1].map(|one| one.try_into().unwrap_or(usize::MAX));
        take(&mut ranks, offset, self.direction);
        // Wrong ranks would have pages loaded that are not needed.
        Ok((
            take(&mut ranks, if set.is_complete() { count } else { 0 }, self.direction),
            self.direction,
        ))
    }
}

fn range(call: &mut Call, args: &[Bytes], fixed: Option<(RangeKind, Direction)>) -> CommandResult {
    let selection = Selection::parse(&args[2..], fixed, false)?;
    let mut set = Collection::view(call, &args[1], SortedSet)?;
    let part = selection.ranks(call, &mut set)?;
    call.reply.names(part.0.len(), selection.with_scores)?;
    set.read(&mut call.data, SCORES, part, |element| {
        let (score, member) = element.key.split_at(Score::BYTES);
        reply_named(&mut call.reply, SortedSet, member, selection.with_scores.then_some(score))
    })
}

pub(crate) fn zrange(call: &mut Call, args: &[Bytes]) -> CommandResult {
    range(call, args, None)
}

pub(crate) fn zrevrange(call: &mut Call, args: &[Bytes]) -> CommandResult {
    range(call, args, Some((RangeKind::Rank, Backward)))
}

pub(crate) fn zrangebyscore(call: &mut Call, args: &[Bytes]) -> CommandResult {
    range(call, args, Some((RangeKind::Score, Forward)))
}

pub(crate) fn zrevrangebyscore(call: &mut Call, args: &[Bytes]) -> CommandResult {
    range(call, args, Some((RangeKind::Score, Backward)))
}

pub(crate) fn zrangebylex(call: &mut Call, args: &[Bytes]) -> CommandResult {
    range(call, args, Some((RangeKind::Name, Forward)))
}

pub(crate) fn zrevrangebylex(call: &mut Call, args: &[Bytes]) -> CommandResult {
    range(call, args, Some((RangeKind::Name, Backward)))
}

pub(crate) fn zrangestore(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let selection = Selection::parse(&args[3..], None, true)?;
    let mut from = Collection::view(call, &args[2], SortedSet)?;
    let part = selection.ranks(call, &mut from)?;
    let members = from.members(&mut call.data, part)?;
    let mut to = Collection::replacing(call, &args[1], SortedSet);
    to.update_scores(&mut call.data, (members.len(), |at| &members[at].0), |at, score| {
        *score = Some(members[at].1.clone());
    })?;
    to.save(call)?;
    call.reply.count(members.len())
}

fn count(call: &mut Call, args: &[Bytes], kind: RangeKind) -> CommandResult {
    let bounds = Bounds::parse(kind, &args[2], &args[3])?;
    let ranks =
        Collection::view(call, &args[1], SortedSet)?.ranks(&mut call.data, &bounds, Forward)?;
    call.reply.count(ranks.len())
}

pub(crate) fn zcount(call: &mut Call, args: &[Bytes]) -> CommandResult {
    count(call, args, RangeKind::Score)
}

pub(crate) fn zlexcount(call: &mut Call, args: &[Bytes]) -> CommandResult {
    count(call, args, RangeKind::Name)
}

fn remove_range(call: &mut Call, args: &[Bytes], kind: RangeKind) -> CommandResult {
    let bounds = Bounds::parse(kind, &args[2], &args[3])?;
    let mut set = Collection::open(call, &args[1], SortedSet)?;
    let ranks = set.ranks(&mut call.data, &bounds, Forward)?;
    if ranks.len() == set.len() {
        set.clear(&call.data);
    } else if !ranks.is_empty() && set.is_complete() {
        set.take_members(&mut call.data, (ranks.clone(), Forward))?;
    }
    set.save(call)?;
    call.reply.count(ranks.len())
}

pub(crate) fn zremrangebyrank(call: &mut Call, args: &[Bytes]) -> CommandResult {
    remove_range(call, args, RangeKind::Rank)
}

pub(crate) fn zremrangebyscore(call: &mut Call, args: &[Bytes]) -> CommandResult {
    remove_range(call, args, RangeKind::Score)
}

pub(crate) fn zremrangebylex(call: &mut Call, args: &[Bytes]) -> CommandResult {
    remove_range(call, args, RangeKind::Name)
}

fn pop(call: &mut Call, args: &[Bytes], end: Direction) -> CommandResult {
    let count = pop_count(args, || CommandError::SYNTAX)?;
    let mut set = Collection::open(call, &args[1], SortedSet)?;
    let ranks = take(&mut (0..set.len()), count.unwrap_or(1), end);
    let members = set.take_members(&mut call.data, (ranks, end))?;
    set.save(call)?;
    // Without a count, the reply is flat in RESP3 too.
    let is_nested = count.is_some() && call.reply.resp3;
    call.reply.array(if is_nested { members.len() } else { 2 * members.len() })?;
    members.iter().try_for_each(|member| reply_popped(call, member, is_nested))
}

pub(crate) fn reply_popped(
    call: &mut Call,
    (member, score): &named::Named,
    is_nested: bool,
) -> CommandResult {
    if is_nested {
        call.reply.array(2)?;
    }
    call.reply.bulk(member)?;
    call.reply.score(Some(decode_score(score)))
}

pub(crate) fn zpopmin(call: &mut Call, args: &[Bytes]) -> CommandResult {
    pop(call, args, Forward)
}

pub(crate) fn zpopmax(call: &mut Call, args: &[Bytes]) -> CommandResult {
    pop(call, args, Backward)
}
