//! Read-modify-write commands of buckets in `redis` mode.
//!
//! A key has one value and one TTL ([`super::redis_value`]):
//!
//! - SET writes both the value and the TTL. So does a delete.
//! - EXPIRE and PERSIST write only the TTL. An EXPIRE concurrent with a SET cannot bring the old
//!   value back, and the later of the two sets the TTL.
//! - APPEND and SET with KEEPTTL write a value and rewrite the current TTL *with its old
//!   timestamp*: it may have been part of the replaced value, and a concurrent EXPIRE must win over
//!   it.
//! - INCR writes increments; HSET and SADD write one entry per name, replacing only the entries of
//!   those names. HDEL and SREM write nothing.
//!
//! A command runs on what a quorum holds ([`Key::of`]) and covers only what it has read. Commands of one transaction run
//! one after another on one such reading and leave one write ([`Key::change`]).
//!
//! Unless the commands are atomic ([`crate::atomic`]), two clients may do so at the same moment. Then the later write of a
//! value stays. Of increments none is lost, and what was added to a hash or a set beside a delete stays. Whoever reads
//! afterwards sees the same everywhere.

mod change;

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::index::sample;

use super::hybrid_clock::Stamp;
use super::number::{Fraction, integer};
use super::redis_value::{Kind, joined};
use super::set::SiblingSet;
use super::sibling::Payload;
use super::step::{Only, Step, Told, Until, What, Wrong};
use crate::limits::{PARTS_MAX_BYTES, VALUE_HARD_MAX_BYTES};
pub use change::{Change, Leaf};

/// What a part of a hash or a set takes beside its name and value, about.
pub const PART_BYTES: usize = 16;

/// A text with the increments beside it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Cell {
    text: Option<Bytes>,
    stamp: Stamp,
    /// All increments, if there are any.
    sum: Option<i128>,
    /// Those that steps added.
    added: i128,
    /// Whether a step added to it, even if the total is 0.
    counted: bool,
}

impl Cell {
    fn of(text: Bytes) -> Self {
        Self { text: Some(text), ..Self::default() }
    }

    fn shown(&self) -> Option<Bytes> {
        joined(self.text.as_ref(), self.sum)
    }

    /// Of what is shown.
    fn length(&self) -> usize {
        match self.sum {
            None => self.text.as_ref().map_or(0, Bytes::len),
            Some(_) => self.shown().map_or(0, |text| text.len()),
        }
    }

    fn add(&mut self, by: i64) {
        self.counted = true;
        self.sum = Some(self.sum.unwrap_or(0) + i128::from(by));
        self.added += i128::from(by);
    }

    /// How many increments are to be written, up or down. A total of 0 is written too: it may
    /// have created the number, and a `WATCH` must see it.
    fn increments(&self) -> impl Iterator<Item = (bool, u64)> {
        // The numbers before and after have 64 bits, and so has their distance.
        let (down, amount) = (self.added < 0, self.added.unsigned_abs() as u64);
        let nought = (self.counted && amount == 0).then_some([(false, 1), (true, 1)]);
        nought.into_iter().flatten().chain((amount > 0).then_some((down, amount)))
    }
}

/// How much of what was read steps have replaced as a whole.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Whole {
    #[default]
    Nothing,
    /// The value, and the life stays.
    Value,
    /// All of it: the last part of a hash or a set was taken away.
    Emptied,
    /// All of it.
    All,
}

/// What steps have written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Wrote {
    whole: Whole,
    life: bool,
    /// Something beside what stays, such as increments.
    beside: bool,
    /// Parts that were given a value or taken away.
    names: BTreeSet<Bytes>,
}

/// A key as it is read, and as steps change it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    now_ms: u64,
    kind: Option<Kind>,
    text: Cell,
    parts: BTreeMap<Bytes, Cell>,
    /// What the parts take, about.
    bytes: usize,
    ends_ms: Option<u64>,
    wrote: Wrote,
    /// Sums are written as values, not as increments.
    atomic: bool,
    /// Up to which length APPEND and SETRANGE may write.
    value_max_bytes: usize,
}

impl Key {
    /// The key at a time, in Unix milliseconds.
    pub fn of(set: &SiblingSet, now_ms: u64) -> Self {
        let sight = set.sight(now_ms);
        let (text, parts, wrote) = (Cell::default(), BTreeMap::new(), Wrote::default());
        let (kind, ends_ms) = (sight.kind, sight.ends_ms);
        let (atomic, value_max_bytes) = (false, VALUE_HARD_MAX_BYTES);
        let mut key =
            Self { now_ms, kind, text, parts, bytes: 0, ends_ms, wrote, atomic, value_max_bytes };
        key.text.text = sight.text.and_then(|(_, sibling)| sibling.payload.value().cloned());
        if kind.is_none_or(|kind| kind == Kind::Text) && set.counts().is_empty() {
            return key;
        }
        for (_, sibling) in set.siblings().iter().filter(|(dot, one)| !sight.is_gone(**dot, one)) {
            let Some(name) = sibling.payload.part() else { continue };
            let cell = key.parts.entry(name.clone()).or_default();
            // Dots rise: of equal stamps the last one counts.
            if cell.text.is_none() || sibling.stamp >= cell.stamp {
                let value = match &sibling.payload {
                    Payload::Field { value, .. } => value.clone(),
                    _ => Bytes::new(),
                };
                (cell.text, cell.stamp) = (Some(value), sibling.stamp);
            }
        }
        for run in set.counts().runs().filter_map(|run| sight.counted(run)) {
            let cell = match &run.of.field {
                None => &mut key.text,
                Some(name) => key.parts.entry(name.clone()).or_default(),
            };
            cell.sum = Some(cell.sum.unwrap_or(0) + run.amount());
        }
        key.bytes = key.parts.iter().map(|(name, cell)| size(name, cell)).sum();
        key
    }

    /// The same for commands that no other atomic command runs beside.
    pub(crate) fn atomic(set: &SiblingSet, now_ms: u64) -> Self {
        Self { atomic: true, ..Self::of(set, now_ms) }
    }

    /// Lowers the length to which steps may extend a string.
    #[must_use]
    pub fn with_value_limit(self, max_bytes: usize) -> Self {
        Self { value_max_bytes: self.value_max_bytes.min(max_bytes), ..self }
    }

    /// The approximate size of its value, hash or set.
    pub fn bytes(&self) -> usize {
        self.bytes + self.text.text.as_ref().map_or(0, Bytes::len)
    }

    /// What removes the entries that have expired by `now_ms`; none if there are none.
    pub(crate) fn expiry(set: &SiblingSet, now_ms: u64) -> Option<Change> {
        let expiries = set.expiries(now_ms);
        expiries.last()?;
        let has_expired = set.siblings().iter().any(|(dot, one)| expiries.removes(*dot, one))
            || set
                .counts()
                .runs()
                .any(|run| run.first.count <= expiries.removed_count(run.first.actor));
        if !has_expired {
            return None;
        }
        let mut key = Self::of(set, now_ms);
        match key.kind {
            None => key.delete(Whole::All),
            Some(_) if expiries.newest_past().is_some() => key.live(Until::Ever),
            Some(_) => key.wrote.beside = true,
        }
        key.change(set)
    }

    /// What it is; none where it is not there.
    pub fn kind(&self) -> Option<Kind> {
        self.kind
    }

    /// The value of a string.
    pub fn value(&self) -> Option<Bytes> {
        self.text.shown().filter(|_| self.kind == Some(Kind::Text))
    }

    /// The parts of a hash or a set in the order of their names; members have an empty value.
    pub fn parts(&self) -> impl Iterator<Item = (&Bytes, Bytes)> + '_ {
        self.parts.iter().map(|(name, cell)| (name, cell.shown().unwrap_or_default()))
    }

    /// When it ends, in Unix milliseconds.
    pub fn ends_ms(&self) -> Option<u64> {
        self.ends_ms
    }

    /// The same key later.
    #[cfg(test)]
    pub(super) fn later(mut self, now_ms: u64) -> Self {
        self.now_ms = now_ms;
        if self.ends_ms.is_some_and(|at| at <= now_ms) {
            self.delete(Whole::All);
        }
        self
    }

    /// Takes one step.
    pub fn take(&mut self, step: &Step) -> Told {
        let mut told = Told {
            present: self.kind.is_some(),
            value: if step.shows { self.value() } else { None },
            ends_ms: self.ends_ms,
            kind: self.kind,
            ..Told::default()
        };
        let replaces = matches!(step.what, What::Set(..) | What::Delete | What::Live(_));
        let outcome = match self.fits(Kind::Text) {
            // What is to be shown is no string.
            Err(wrong) if step.shows && replaces => Err(wrong),
            _ if !self.may(step) => Ok(false),
            _ => self.does(&step.what, &mut told).map(|()| true),
        };
        told.done = outcome.unwrap_or(false);
        told.wrong = outcome.err();
        told.length = match self.kind {
            Some(Kind::Hash | Kind::Set) => self.parts.len() as u64,
            Some(Kind::Text) => self.text.length() as u64,
            None => 0,
        };
        told
    }

    fn may(&self, step: &Step) -> bool {
        let next = match step.what {
            What::Live(Until::Time(at_ms)) => Some(at_ms),
            _ => None,
        };
        let present = self.kind.is_some();
        match (step.only, self.ends_ms) {
            (Only::Always, _) => true,
            (Only::Absent, _) => !present,
            (Only::Present, _) => present,
            (Only::Endless, ends) => present && ends.is_none(),
            (Only::Ending, ends) => present && ends.is_some(),
            (Only::Later, ends) => present && ends.is_some_and(|ends| next > Some(ends)),
            (Only::EndingEarlier, ends) => present && ends.is_some_and(|ends| next < Some(ends)),
            (Only::Earlier, ends) => present && ends.is_none_or(|ends| next < Some(ends)),
        }
    }

    fn fits(&self, kind: Kind) -> Result<(), Wrong> {
        self.kind.is_none_or(|own| own == kind).then_some(()).ok_or(Wrong::Type)
    }

    /// Does it, or leaves the key as it is.
    fn does(&mut self, what: &What, told: &mut Told) -> Result<(), Wrong> {
        match what {
            What::Look | What::Watch | What::Unchanged(_) | What::Script(_) => {}
            What::Set(value, until) => {
                self.replace(value.clone(), *until == Until::Kept);
                self.live(*until);
            }
            What::Delete => self.delete(Whole::All),
            What::Write(place, bytes) => self.write(*place, bytes)?,
            What::Live(until) => self.live(*until),
            What::Add(field, by) => told.value = Some(self.add(field.as_ref(), *by)?),
            What::AddFraction(field, by) => {
                told.value = Some(self.add_fraction(field.as_ref(), by)?);
            }
            What::Parts(kind, names) => {
                self.fits(*kind)?;
                told.parts = match names {
                    None => self.parts().map(|(name, value)| (name.clone(), Some(value))).collect(),
                    Some(names) => names.iter().map(|name| self.part(name)).collect(),
                };
            }
            What::Fields(fields) => {
                told.changed =
                    self.put(Kind::Hash, fields.iter().map(|(name, value)| (name, value)))?;
            }
            What::NewField(name, value) => {
                self.fits(Kind::Hash)?;
                if !self.parts.contains_key(name) {
                    told.changed = self.put(Kind::Hash, [(name, value)].into_iter())?;
                }
            }
            What::Members(names) => {
                let empty = Bytes::new();
                told.changed = self.put(Kind::Set, names.iter().map(|name| (name, &empty)))?;
            }
            What::Remove(kind, names) => {
                self.fits(*kind)?;
                told.changed = self.remove(names);
            }
            What::Pop(count, seed) => {
                self.fits(Kind::Set)?;
                let names = chosen(self.parts.keys(), *count, *seed);
                self.remove(&names);
                told.parts = names.into_iter().map(|name| (name, Some(Bytes::new()))).collect();
            }
        }
        Ok(())
    }

    /// Gives the key a value in the place of all that it holds.
    fn replace(&mut self, value: Bytes, keeps_life: bool) {
        let keeps = keeps_life && self.kind.is_some();
        let whole = match self.wrote.whole {
            Whole::Nothing | Whole::Value if keeps => Whole::Value,
            _ => Whole::All,
        };
        self.clear(whole);
        (self.kind, self.text) = (Some(Kind::Text), Cell::of(value));
    }

    fn delete(&mut self, whole: Whole) {
        self.clear(whole);
        (self.kind, self.ends_ms) = (None, None);
    }

    fn clear(&mut self, whole: Whole) {
        (self.text, self.bytes, self.wrote.whole) = (Cell::default(), 0, whole);
        self.parts.clear();
        self.wrote.names.clear();
    }

    fn write(&mut self, place: Option<u64>, bytes: &Bytes) -> Result<(), Wrong> {
        self.fits(Kind::Text)?;
        let old = self.value().unwrap_or_default();
        let place = place.unwrap_or(old.len() as u64);
        let end = place.saturating_add(bytes.len() as u64);
        if end > self.value_max_bytes as u64 {
            return Err(Wrong::Length);
        }
        let (place, end) = (place as usize, end as usize);
        // Without this reference, a value that an earlier step wrote is changed in place, so a run
        // of APPENDs copies it once.
        self.text.text = None;
        let mut value = old.try_into_mut().unwrap_or_else(|shared| {
            let mut copy = BytesMut::with_capacity(shared.len().max(end));
            copy.extend_from_slice(&shared);
            copy
        });
        value.resize(value.len().max(end), 0);
        value[place..end].copy_from_slice(bytes);
        self.replace(value.freeze(), true);
        Ok(())
    }

    fn live(&mut self, until: Until) {
        self.ends_ms = match until {
            Until::Kept => return,
            Until::Ever => None,
            Until::Time(at_ms) => Some(at_ms),
        };
        self.wrote.life = true;
        if self.ends_ms.is_some_and(|at| at <= self.now_ms) {
            self.delete(Whole::All);
        }
    }

    /// The number that is to be changed, as a text.
    fn number(&self, field: Option<&Bytes>) -> Result<Option<Bytes>, Wrong> {
        match field {
            None => self.fits(Kind::Text).map(|()| self.value()),
            Some(name) => {
                self.fits(Kind::Hash).map(|()| self.parts.get(name).and_then(Cell::shown))
            }
        }
    }

    fn add(&mut self, field: Option<&Bytes>, by: i64) -> Result<Bytes, Wrong> {
        let old = self.number(field)?;
        let number = old.as_ref().map_or(Some(0), |text| integer(text)).ok_or(Wrong::Number)?;
        let sum = Bytes::from(number.checked_add(by).ok_or(Wrong::Overflow)?.to_string());
        match (by, old) {
            // Nothing that could be counted would be left.
            (0, None) => self.rewrite(field, sum.clone())?,
            _ if self.atomic => self.add_to_text(field, by, &sum)?,
            _ => self.counter(field)?.add(by),
        }
        Ok(sum)
    }

    /// Leaves plain increments beside the new text. As a part of it they would be lost to a concurrent SET or DEL that came
    /// before them, or outlive one that has read them.
    fn add_to_text(&mut self, field: Option<&Bytes>, by: i64, sum: &Bytes) -> Result<(), Wrong> {
        let cell = field.map_or(Some(&self.text), |name| self.parts.get(name));
        let apart = cell.and_then(|cell| {
            let text = cell.text.as_ref().map_or(Some(0), |text| integer(text))?;
            Some((cell.sum?, text.checked_add(by)?))
        });
        let Some((increments, text)) = apart else { return self.rewrite(field, sum.clone()) };
        self.rewrite(field, text.to_string().into())?;
        let cell = match field {
            None => &mut self.text,
            Some(name) => self.parts.entry(name.clone()).or_default(),
        };
        cell.sum = Some(increments);
        Ok(())
    }

    fn add_fraction(&mut self, field: Option<&Bytes>, by: &Bytes) -> Result<Bytes, Wrong> {
        let old = self.number(field)?.unwrap_or_else(|| Bytes::from_static(b"0"));
        let number = Fraction::read(&old).ok_or(Wrong::Fraction)?;
        let sum =
            number.plus(Fraction::read(by).ok_or(Wrong::Fraction)?).ok_or(Wrong::Endless)?.text();
        self.rewrite(field, sum.clone())?;
        Ok(sum)
    }

    fn rewrite(&mut self, field: Option<&Bytes>, text: Bytes) -> Result<(), Wrong> {
        match field {
            None => self.replace(text, true),
            Some(name) => drop(self.put(Kind::Hash, [(name, &text)].into_iter())?),
        }
        Ok(())
    }

    /// The number of the key, or of a field that may be new.
    fn counter(&mut self, field: Option<&Bytes>) -> Result<&mut Cell, Wrong> {
        self.wrote.beside = true;
        let Some(name) = field else {
            self.kind = Some(Kind::Text);
            return Ok(&mut self.text);
        };
        if !self.parts.contains_key(name) {
            let more = size(name, &Cell::default());
            self.has_room(more)?;
            self.bytes += more;
        }
        self.kind = Some(Kind::Hash);
        Ok(self.parts.entry(name.clone()).or_default())
    }

    fn part(&self, name: &Bytes) -> (Bytes, Option<Bytes>) {
        (name.clone(), self.parts.get(name).map(|cell| cell.shown().unwrap_or_default()))
    }

    fn has_room(&self, more: usize) -> Result<(), Wrong> {
        let fits = more == 0 || self.bytes + more <= PARTS_MAX_BYTES;
        fits.then_some(()).ok_or(Wrong::Size)
    }

    /// Gives parts their values; says how many of them are new.
    fn put<'a>(
        &mut self,
        kind: Kind,
        parts: impl Iterator<Item = (&'a Bytes, &'a Bytes)> + Clone,
    ) -> Result<u64, Wrong> {
        self.fits(kind)?;
        let more = |(name, value): (&Bytes, &Bytes)| {
            let before = self.parts.get(name).map_or(0, |cell| size(name, cell));
            (name.len() + value.len() + PART_BYTES).saturating_sub(before)
        };
        self.has_room(parts.clone().map(more).sum())?;
        let before = self.parts.len();
        for (name, value) in parts {
            let cell = Cell::of(value.clone());
            self.bytes += size(name, &cell);
            if let Some(old) = self.parts.insert(name.clone(), cell) {
                self.bytes -= size(name, &old);
            }
            self.wrote.names.insert(name.clone());
        }
        self.kind = Some(kind);
        Ok((self.parts.len() - before) as u64)
    }

    /// Takes parts away; says how many were there. A key without any is none.
    fn remove(&mut self, names: &[Bytes]) -> u64 {
        let mut gone = 0;
        for name in names {
            if let Some(cell) = self.parts.remove(name) {
                self.bytes -= size(name, &cell);
                self.wrote.names.insert(name.clone());
                gone += 1;
            }
        }
        if gone > 0 && self.parts.is_empty() {
            let whole = self.wrote.whole;
            self.delete(if whole == Whole::Nothing { Whole::Emptied } else { whole });
        }
        gone
    }
}

fn size(name: &Bytes, cell: &Cell) -> usize {
    name.len() + cell.text.as_ref().map_or(0, Bytes::len) + PART_BYTES
}

/// So many different names, by a number that was drawn for it.
fn chosen<'a>(names: impl Iterator<Item = &'a Bytes>, count: u64, seed: u64) -> Vec<Bytes> {
    let names: Vec<&Bytes> = names.collect();
    let count = names.len().min(usize::try_from(count).unwrap_or(usize::MAX));
    let places = sample(&mut SmallRng::seed_from_u64(seed), names.len(), count);
    places.into_iter().map(|place| names[place].clone()).collect()
}

impl SiblingSet {
    /// Whether a read at `now_ms` shows nothing of it, whatever the mode of its bucket.
    pub fn shows_nothing(&self, now_ms: u64) -> bool {
        match self.is_typed() {
            true => self.sight(now_ms).kind.is_none(),
            false => self.live(now_ms).next().is_none(),
        }
    }
}
