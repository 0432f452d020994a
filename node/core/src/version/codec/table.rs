//! Version 3 of the sibling set encoding, for keys with increments, fields or members. Only `redis`
//! buckets have these.
//!
//! A key may have thousands of entries, so each actor is stored once in a table and referenced by
//! index. A context may lack millions of increments, so the dots after a gap are stored as *runs*
//! of consecutive dots. `counts` holds the increments, also as runs.
//!
//! ```text
//! set      = version(1) rows siblings counts
//! rows     = count row*                              sorted by actor
//! row      = tag(8, big-endian) lane serial contiguous count (gap extra)*
//! siblings = count (index count sibling)*            sorted by dot; sibling as in version 2
//! counts   = count (index count extra flags(1) [length field] [folded])*     sorted by dot
//! flags      1 decrement, 2 field, 4 it is a score (version 6), 8 folded (version 7)
//! folded   = runs low high count (dot last)*         low, high: the halves of the zigzag-encoded sum
//! ```
//! A run skips `gap` dots after the last covered one, and has 1 + `extra` dots. Numbers are LEB128.

use crate::version::codec::{FOLDED_VERSION, put_sibling};
use crate::version::counter::{Counter, Folded, IncrementRun, Increments};
use crate::version::dot::{Actor, Dot};
use crate::version::reader::{CodecError, Reader, bounded_vec, put_dot, put_number};
use crate::version::set::SiblingSet;
use crate::version::sorted::MapBuilder;
use crate::version::timeline::{TIMELINE_VERSION, Timeline};
use crate::version::version_vector::Context;
use smallvec::SmallVec;

pub const TABLE_VERSION: u8 = 3;

const FLAG_DOWN: u8 = 1;
const FLAG_FIELD: u8 = 2;
const FLAG_SCORE: u8 = 4;
const FLAG_FOLDED: u8 = 8;

const ROW_MIN_BYTES: usize = 12;
const SIBLING_MIN_BYTES: usize = 11;
const RUN_MIN_BYTES: usize = 4;

pub(crate) type Actors = SmallVec<Actor, 6>;

/// Appends a context, and returns its actor table.
pub(crate) fn put_rows(out: &mut Vec<u8>, context: &Context) -> Actors {
    let mut actors: Actors = context.vector.keys().copied().collect();
    if !context.cloud.is_empty() {
        actors.extend(context.cloud.keys().map(|first| first.actor));
        actors.sort();
        actors.dedup();
    }
    put_number(out, actors.len() as u64);
    let (mut vector, mut cloud) = (context.vector.iter().peekable(), context.cloud.iter());
    for actor in &actors {
        let mut end = vector.next_if(|(other, _)| *other == actor).map_or(0, |(_, end)| *end);
        let runs = cloud.clone().take_while(|(first, _)| first.actor == *actor).count();
        out.extend_from_slice(&actor.tag.to_be_bytes());
        for number in [actor.lane().into(), actor.base().serial, end, runs as u64] {
            put_number(out, number);
        }
        for (first, &last) in cloud.by_ref().take(runs) {
            put_number(out, first.count - end - 1);
            put_number(out, last - first.count);
            end = last;
        }
    }
    actors
}

/// Appends the part of a sibling set that follows the version byte.
pub(crate) fn put_set(out: &mut Vec<u8>, set: &SiblingSet, version: u8) {
    let timeline = (version >= TIMELINE_VERSION).then_some(set.timeline());
    timeline.inspect(|timeline| timeline.put_head(out));
    let actors = put_rows(out, set.context());
    let mut index_of = actor_indexes(&actors);
    put_number(out, set.siblings().len() as u64);
    for (dot, sibling) in set.siblings() {
        put_number(out, index_of(dot));
        put_number(out, dot.count);
        put_sibling(out, sibling);
    }
    let mut index_of = actor_indexes(&actors);
    put_number(out, set.increments().runs().len() as u64);
    for IncrementRun { first, last, counter } in set.increments().runs() {
        put_number(out, index_of(&first));
        put_number(out, first.count);
        put_number(out, last - first.count);
        put_counter(out, counter);
    }
    timeline.inspect(|timeline| timeline.put_tail(out, &actors));
}

pub(crate) fn put_counter(out: &mut Vec<u8>, Counter { field, is_score, down, folded }: &Counter) {
    let flag = |is_set, bit| if is_set { bit } else { 0 };
    let target = flag(field.is_some(), FLAG_FIELD) | flag(*is_score, FLAG_SCORE);
    out.push(target | flag(*down, FLAG_DOWN) | flag(folded.is_some(), FLAG_FOLDED));
    if let Some(name) = field {
        put_number(out, name.len() as u64);
        out.extend_from_slice(name);
    }
    if let Some(&Folded { runs, sum, ref absorbed }) = folded.as_deref() {
        let zigzag = (sum << 1) ^ (sum >> 127);
        [runs, zigzag as u64, (zigzag >> 64) as u64]
            .into_iter()
            .for_each(|one| put_number(out, one));
        put_number(out, absorbed.len() as u64);
        for (first, last) in absorbed {
            put_dot(out, first);
            put_number(out, *last);
        }
    }
}

/// Returns a function that maps dots, which must be ascending, to the indexes of their actors.
fn actor_indexes(actors: &[Actor]) -> impl FnMut(&Dot) -> u64 + '_ {
    let mut actors = actors.iter().zip(0..).peekable();
    move |dot| {
        while actors.next_if(|(actor, _)| **actor != dot.actor).is_some() {}
        actors.peek().map_or(0, |(_, index)| *index)
    }
}

/// Reads the part of a sibling set that follows the version byte, up to the end of the input.
pub(crate) fn read_set(reader: &mut Reader<'_>, version: u8) -> Result<SiblingSet, CodecError> {
    let has_timeline = version >= TIMELINE_VERSION;
    let mut timeline =
        if has_timeline { Timeline::read_head(reader)? } else { Timeline::default() };
    let (context, actors) = read_rows(reader)?;
    let count = reader.count("siblings", SIBLING_MIN_BYTES)?;
    let mut siblings = MapBuilder::new(count);
    for _ in 0..count {
        let dot = dot(reader, &actors)?;
        if siblings.last_key() >= Some(&dot) {
            return Err(CodecError::NotCanonical("siblings are not in order"));
        }
        siblings.push(dot, reader.sibling(version)?);
    }
    let increments = read_increments(reader, &actors)?;
    let uncovered = CodecError::NotCanonical("a stored dot is not in the causal context");
    let set = SiblingSet::from_parts(context, siblings.finish())
        .and_then(|set| set.with_increments(increments));
    let set = set.ok_or(uncovered)?;
    if has_timeline {
        timeline.read_tail(reader, &actors)?;
    }
    if timeline.ttls.keys().any(|dot| set.is_superseded(dot)) {
        return Err(CodecError::NotCanonical("a timeline names a superseded TTL"));
    }
    Ok(set.with_timeline(timeline))
}

#[inline(always)]
pub(crate) fn dot(reader: &mut Reader<'_>, actors: &[Actor]) -> Result<Dot, CodecError> {
    let index = reader.number("an actor index")?;
    let actor = usize::try_from(index).ok().and_then(|index| actors.get(index));
    let unknown = CodecError::NotCanonical("an actor index is out of range");
    Ok(Dot { actor: *actor.ok_or(unknown)?, count: reader.number("a count")? })
}

/// Whether an encoded set has this layout or a later one, and at least `min` rows or siblings.
pub(crate) fn has_entries(mut reader: Reader<'_>, min: u64) -> Result<bool, CodecError> {
    match reader.set_header()? {
        (_, TIMELINE_VERSION..=FOLDED_VERSION) => drop(Timeline::read_head(&mut reader)?),
        (_, TABLE_VERSION) => {}
        _ => return Ok(false),
    }
    if { reader }.number("the table of actors")? >= min {
        return Ok(true);
    }
    read_rows(&mut reader)?;
    Ok(reader.number("siblings")? >= min)
}

/// Reads a context, and returns it with its actor table.
pub(crate) fn read_rows(reader: &mut Reader<'_>) -> Result<(Context, Actors), CodecError> {
    let count = reader.count("the table of actors", ROW_MIN_BYTES)?;
    // A merge often adds a row.
    let (mut vector, mut cloud, mut actors) = (bounded_vec(count + 1), Vec::new(), Actors::new());
    for _ in 0..count {
        let tag = reader.fixed("an actor")?;
        let lane = u16::try_from(reader.number("a lane")?).ok();
        let base = Actor { tag, serial: reader.number("an actor's serial")? };
        let actor = lane.filter(|_| base.lane() == 0).map(|lane| base.on_lane(lane));
        let actor = actor.ok_or(CodecError::NotCanonical("a lane or a serial is too high"))?;
        if actors.last().is_some_and(|last| *last >= actor) {
            return Err(CodecError::NotCanonical("the table of actors is not in order"));
        }
        let mut end = reader.number("a count")?;
        let runs = reader.count("runs after a gap", 2)?;
        if end == 0 && runs == 0 {
            return Err(CodecError::NotCanonical("an actor has no dot"));
        }
        if end > 0 {
            vector.push((actor, end));
        }
        for _ in 0..runs {
            let (gap, extra) = (reader.number("a gap")?, reader.number("the length of a run")?);
            let first = end.checked_add(gap).and_then(|end| end.checked_add(1));
            let run = first.and_then(|first| Some((first, first.checked_add(extra)?)));
            let (first, last) = run.ok_or(CodecError::NotCanonical("a run length overflows"))?;
            cloud.push((actor.dot(first), last));
            end = last;
        }
        actors.push(actor);
    }
    let not_canonical = CodecError::NotCanonical("there is no gap between two runs");
    Ok((Context::from_canonical(vector.into(), cloud.into()).ok_or(not_canonical)?, actors))
}

fn read_increments(reader: &mut Reader<'_>, actors: &[Actor]) -> Result<Increments, CodecError> {
    let count = reader.count("increments", RUN_MIN_BYTES)?;
    let mut runs: Vec<(Dot, (u64, Counter))> = bounded_vec(count);
    for _ in 0..count {
        let first = dot(reader, actors)?;
        let last = first.count.checked_add(reader.number("the length of a run")?);
        let last = last.ok_or(CodecError::NotCanonical("a run length overflows"))?;
        let previous = runs.last().map(|(dot, (end, counter))| (dot.actor.dot(*end), counter));
        if first.count == 0 || previous.is_some_and(|(end, _)| end >= first) {
            return Err(CodecError::NotCanonical("increments are not in order"));
        }
        let counter = read_counter(reader)?;
        if previous == Some((first.actor.dot(first.count - 1), &counter)) {
            return Err(CodecError::NotCanonical("a run of increments is fragmented"));
        }
        runs.push((first, (last, counter)));
    }
    Ok(Increments::from_canonical(runs))
}

/// Skips a run of increments, and returns its last dot.
pub(crate) fn skip_run(reader: &mut Reader<'_>, actors: &[Actor]) -> Result<Dot, CodecError> {
    let first = dot(reader, actors)?;
    let last = first.count.saturating_add(reader.number("the length of a run")?);
    let flags = reader.byte("the target of increments")?;
    if flags & FLAG_FIELD != 0 {
        let length = reader.count("the name of a field", 1)?;
        reader.take(length, "the name of a field")?;
    }
    read_folded(reader, flags)?;
    Ok(first.actor.dot(last))
}

pub(crate) fn read_counter(reader: &mut Reader<'_>) -> Result<Counter, CodecError> {
    let flags = reader.byte("the target of increments")?;
    let field = match flags & !(FLAG_DOWN | FLAG_FOLDED) {
        0 => None,
        target if target & !FLAG_SCORE == FLAG_FIELD => Some(reader.value("the name of a field")?),
        _ => return Err(CodecError::NotCanonical("increments have unknown flags")),
    };
    let folded = read_folded(reader, flags)?.map(Box::new);
    Ok(Counter { field, is_score: flags & FLAG_SCORE != 0, down: flags & FLAG_DOWN != 0, folded })
}

fn read_folded(reader: &mut Reader<'_>, flags: u8) -> Result<Option<Folded>, CodecError> {
    if flags & FLAG_FOLDED == 0 {
        return Ok(None);
    }
    let mut number = || reader.number("folded increments");
    let (runs, zigzag) = (number()?, u128::from(number()?) | u128::from(number()?) << 64);
    let sum = (zigzag >> 1) as i128 ^ -((zigzag & 1) as i128);
    let absorbed = (0..reader.count("absorbed runs", RUN_MIN_BYTES)?)
        .map(|_| Ok((reader.dot()?, reader.number("a count")?)));
    Ok(Some(Folded { runs, sum, absorbed: absorbed.collect::<Result<_, _>>()? }))
}
