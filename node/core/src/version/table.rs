//! Sets as bytes, version 3: those with increments, fields or members, which only buckets of the `redis` mode have.
//!
//! There may be thousands of entries, so each actor stands once in a table and is named by its place there; and a
//! context may miss millions of increments, so what lies beyond holes is written as runs.
//!
//! ```text
//! set      = version(1) rows siblings counts
//! rows     = count row*                              by rising actor
//! row      = tag(8, big-endian) lane serial contiguous count (gap more)*
//! siblings = count (place count sibling)*            by rising dot; the sibling as in version 2
//! counts   = count (place count more flags(1) [length field])*      by rising dot; flags: 1 down, 2 of a field
//! ```
//! A run begins `gap` dots after the end of what is covered before it, and has one dot and `more`. Numbers are LEB128.

use std::collections::BTreeMap;

use super::codec::{CodecError, Reader, put_number, put_sibling, room_for};
use super::counter::{Counter, Counts, Run};
use super::dot::{Actor, Dot};
use super::set::SiblingSet;
use super::timeline::{TIMELINE_VERSION, Timeline};
use super::version_vector::Context;

/// Version of the layout above.
pub const TABLE_VERSION: u8 = 3;

const FLAG_DOWN: u8 = 1;
const FLAG_FIELD: u8 = 2;

/// Fewest bytes of a row, of a sibling and of a run of increments.
const ROW_MIN_BYTES: usize = 12;
const SIBLING_MIN_BYTES: usize = 11;
const RUN_MIN_BYTES: usize = 4;

/// A sibling as a decoder comes to it.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub dot: Dot,
    /// From its first byte to the end of the set.
    pub bytes: &'a [u8],
}

/// Consecutive siblings of one actor, as they are stored.
pub(super) struct Stretch<'a> {
    pub first: Entry<'a>,
    pub siblings: u64,
    pub length: usize,
}

/// The fields and members that were left encoded when a record was read ([`super::excerpt`]).
#[derive(Default)]
pub struct Omitted<'a>(pub(super) Vec<Stretch<'a>>);

impl Stretch<'_> {
    fn put(&self, out: &mut Vec<u8>, place: u64) -> Result<(), CodecError> {
        let bytes = &self.first.bytes[..self.length];
        if Reader::new(bytes).number("an actor index")? == place {
            out.extend_from_slice(bytes);
            return Ok(());
        }
        // A new actor has entered the table before this one.
        let mut reader = Reader::new(bytes);
        for _ in 0..self.siblings {
            reader.number("an actor index")?;
            let rest = reader.rest();
            reader.number("a count")?;
            reader.outline()?;
            put_number(out, place);
            out.extend_from_slice(&rest[..rest.len() - reader.rest().len()]);
        }
        Ok(())
    }
}

/// Appends a context, and gives its actors in their places.
pub(super) fn put_rows(out: &mut Vec<u8>, context: &Context) -> Vec<Actor> {
    let mut rows: BTreeMap<Actor, Vec<(u64, u64)>> =
        context.vector().map(|(actor, _)| (actor, Vec::new())).collect();
    for (first, last) in context.runs() {
        rows.entry(first.actor).or_default().push((first.count, last));
    }
    put_number(out, rows.len() as u64);
    for (actor, runs) in &rows {
        let mut end = context.contiguous(actor);
        out.extend_from_slice(&actor.tag.to_be_bytes());
        for number in [actor.lane().into(), actor.base().serial, end, runs.len() as u64] {
            put_number(out, number);
        }
        for (first, last) in runs {
            put_number(out, first - end - 1);
            put_number(out, last - first);
            end = *last;
        }
    }
    rows.into_keys().collect()
}

/// Appends a set behind its version.
pub(super) fn put_set(out: &mut Vec<u8>, set: &SiblingSet, Omitted(stretches): &Omitted<'_>) {
    let timeline = Some(set.timeline()).filter(|timeline| !timeline.is_empty());
    timeline.inspect(|timeline| timeline.put_head(out));
    let actors = put_rows(out, set.context());
    let mut place = places(&actors);
    put_number(
        out,
        set.siblings().len() as u64 + stretches.iter().map(|stretch| stretch.siblings).sum::<u64>(),
    );
    let mut stretches = stretches.iter().peekable();
    for next in set.siblings().iter().map(Some).chain([None]) {
        while let Some(stretch) =
            stretches.next_if(|stretch| next.is_none_or(|(dot, _)| stretch.first.dot < *dot))
        {
            stretch.put(out, place(&stretch.first.dot)).expect("these bytes were read before");
        }
        let Some((dot, sibling)) = next else { break };
        put_number(out, place(dot));
        put_number(out, dot.count);
        put_sibling(out, sibling);
    }
    let mut place = places(&actors);
    put_number(out, set.counts().runs().len() as u64);
    for Run { first, last, of } in set.counts().runs() {
        put_number(out, place(&first));
        put_number(out, first.count);
        put_number(out, last - first.count);
        let field = if of.field.is_some() { FLAG_FIELD } else { 0 };
        out.push(if of.down { FLAG_DOWN } else { 0 } | field);
        if let Some(name) = &of.field {
            put_number(out, name.len() as u64);
            out.extend_from_slice(name);
        }
    }
    timeline.inspect(|timeline| timeline.put_tail(out, &actors));
}

/// The places of the actors of dots that rise, as their places do.
fn places(actors: &[Actor]) -> impl FnMut(&Dot) -> u64 + '_ {
    let mut actors = actors.iter().zip(0..).peekable();
    move |dot| {
        while actors.next_if(|(actor, _)| **actor != dot.actor).is_some() {}
        actors.peek().map_or(0, |(_, place)| *place)
    }
}

/// Reads what stands behind the version of a set, which ends where the reader ends.
pub(super) fn read_set<'a>(
    reader: &mut Reader<'a>,
    version: u8,
    mut omit: impl FnMut(Entry<'a>, &mut Reader<'a>) -> bool,
) -> Result<SiblingSet, CodecError> {
    let has_timeline = version == TIMELINE_VERSION;
    let mut timeline =
        if has_timeline { Timeline::read_head(reader)? } else { Timeline::default() };
    let (context, actors) = rows(reader)?;
    let count = reader.count("siblings", SIBLING_MIN_BYTES)?;
    let mut siblings = room_for(count);
    for _ in 0..count {
        let (bytes, dot) = (reader.rest(), dot(reader, &actors)?);
        let mut past = *reader;
        if omit(Entry { dot, bytes }, &mut past) {
            *reader = past;
            continue;
        }
        if siblings.last().is_some_and(|(last, _)| *last >= dot) {
            return Err(CodecError::NotCanonical("siblings are not in order"));
        }
        siblings.push((dot, reader.sibling(TABLE_VERSION)?));
    }
    let (mut counts, mut before) = (Counts::new(), None::<Dot>);
    let number = reader.count("increments", RUN_MIN_BYTES)?;
    for _ in 0..number {
        let first = dot(reader, &actors)?;
        let last = first.count.checked_add(reader.number("the length of a run")?);
        let last = last.ok_or(CodecError::NotCanonical("a run length overflows"))?;
        if first.count == 0 || before.is_some_and(|end| end >= first) {
            return Err(CodecError::NotCanonical("increments are not in order"));
        }
        before = Some(first.actor.dot(last));
        counts.add(Run { first, last, of: &counter(reader)? });
    }
    if counts.runs().len() != number {
        return Err(CodecError::NotCanonical("a run of increments is fragmented"));
    }
    let uncovered = CodecError::NotCanonical("a stored dot is not in the causal context");
    let set =
        SiblingSet::from_parts(context, siblings.into()).and_then(|set| set.with_counts(counts));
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
pub(super) fn dot(reader: &mut Reader<'_>, actors: &[Actor]) -> Result<Dot, CodecError> {
    let place = reader.number("an actor index")?;
    let actor = usize::try_from(place).ok().and_then(|place| actors.get(place));
    let unknown = CodecError::NotCanonical("an actor index is out of range");
    Ok(Dot { actor: *actor.ok_or(unknown)?, count: reader.number("a count")? })
}

/// Reads a context, and gives its actors in their places.
pub(super) fn rows(reader: &mut Reader<'_>) -> Result<(Context, Vec<Actor>), CodecError> {
    let (mut vector, mut cloud, mut actors) = (Vec::new(), BTreeMap::new(), Vec::new());
    for _ in 0..reader.count("the table of actors", ROW_MIN_BYTES)? {
        let tag = reader.fixed("an actor")?;
        let lane = u16::try_from(reader.number("a lane")?).ok();
        let own = Actor { tag, serial: reader.number("an actor's serial")? };
        let actor = lane.filter(|_| own.lane() == 0).map(|lane| own.on_lane(lane));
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
            let (gap, more) = (reader.number("a gap")?, reader.number("the length of a run")?);
            let first = end.checked_add(gap).and_then(|end| end.checked_add(1));
            let run = first.and_then(|first| Some((first, first.checked_add(more)?)));
            let (first, last) = run.ok_or(CodecError::NotCanonical("a run length overflows"))?;
            cloud.insert(actor.dot(first), last);
            end = last;
        }
        actors.push(actor);
    }
    let unfolded = CodecError::NotCanonical("there is no gap between two runs");
    Ok((Context::from_canonical(vector.into(), cloud).ok_or(unfolded)?, actors))
}

/// Passes over a run of increments, and returns its last dot.
pub(super) fn skip_run(reader: &mut Reader<'_>, actors: &[Actor]) -> Result<Dot, CodecError> {
    let first = dot(reader, actors)?;
    let last = first.count.saturating_add(reader.number("the length of a run")?);
    if reader.byte("the target of increments")? & FLAG_FIELD != 0 {
        let length = reader.count("the name of a field", 1)?;
        reader.take(length, "the name of a field")?;
    }
    Ok(first.actor.dot(last))
}

fn counter(reader: &mut Reader<'_>) -> Result<Counter, CodecError> {
    let flags = reader.byte("the target of increments")?;
    let field = match flags & !FLAG_DOWN {
        0 => None,
        FLAG_FIELD => Some(reader.value("the name of a field")?),
        _ => return Err(CodecError::NotCanonical("increments have unknown flags")),
    };
    Ok(Counter { field, down: flags & FLAG_DOWN != 0 })
}
