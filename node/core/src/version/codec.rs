//! Sets and contexts as bytes, versions 1, 2 and 4; version 3 is in [`super::table`], and 5 in `timeline`. Canonical: one value, one encoding.
//!
//! Canonical bytes matter because trees and digests compare hashes of them, and because whatever
//! decodes must mean the same on every node. The decoder therefore refuses any byte string that the
//! encoder would not have written, and checks every length against what is left before it keeps
//! anything, so hostile input costs no more memory than it has bytes.
//!
//! ```text
//! set      = version(1) context count sibling*            siblings by rising dot; a later version if it must be
//!          | 4 fields(1) [incarnation] [register] set     an envelope around any other version; fields: 1, 2
//! context  = count (actor count)* count dot*              vector by rising actor, cloud by rising dot
//! actor    = tag(8, big-endian) serial
//! dot      = actor count
//! sibling  = dot stamp(8, big-endian) flags(1) [expires] [length type] [length value]
//! flags      1 value (else tombstone), 2 content type follows, 4 expiry follows;
//!            in version 2 also 8 a value that leaves the life of the key alone, 16 a life alone;
//!            in version 3 also 8 without a value, 32 with a value the field of a hash, whose name stands before the
//!            value, and 64 a member of a set, whose name follows
//! ```
//! Numbers not given a width are LEB128 in their shortest form.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::dot::{Actor, Dot};
use super::hybrid_clock::Stamp;
use super::register::{Ballot, Register};
use super::set::SiblingSet;
use super::sibling::{Payload, Sibling};
use super::table::{self, Omitted, TABLE_VERSION};
use super::timeline::TIMELINE_VERSION;
use super::version_vector::Context;

/// Versions of the set layout above. Sets that need nothing else are written in the first, so that every version of
/// Kvasir reads them.
pub const SET_VERSION: u8 = 1;
/// Of sets with lives in buckets of the `redis` mode ([`super::redis_commands`]).
pub const TYPED_VERSION: u8 = 2;

/// Of sets in a bucket that was cleared, and of those with a [`Register`].
pub const ENVELOPE_VERSION: u8 = 4;

/// Each bit of an envelope's second byte announces a field.
const FIELD_INCARNATION: u8 = 1;
const FIELD_REGISTER: u8 = 2;

const FLAG_VALUE: u8 = 1;
const FLAG_CONTENT_TYPE: u8 = 2;
const FLAG_EXPIRES: u8 = 4;
const FLAG_KEPT: u8 = 8;
const FLAG_LIFE: u8 = 16;
const FLAG_FIELD: u8 = 32;
const FLAG_MEMBER: u8 = 64;

/// Fewest bytes that an actor with a count can take.
const ROW_MIN_BYTES: usize = 10;
/// Fewest bytes that a sibling can take: a tombstone.
const SIBLING_MIN_BYTES: usize = ROW_MIN_BYTES + 9;

/// The bytes are not what this version of Kvasir writes. Nothing was changed; the same bytes fail
/// again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// Written by another version of Kvasir, or not by Kvasir at all. Upgrading this node may help.
    #[error("{what} has version {found}, but this node supports only version {known}")]
    UnknownVersion {
        /// Which layout.
        what: &'static str,
        /// The version byte found.
        found: u8,
        /// The version that can be read.
        known: u8,
    },
    /// The bytes end in the middle of something.
    #[error("unexpected end of data while reading {0}")]
    Truncated(&'static str),
    /// The bytes could be read, but are not the one form in which this value is written.
    #[error("not in canonical form: {0}")]
    NotCanonical(&'static str),
}

/// Hash of a set's canonical bytes: the first 16 bytes of SHA-256. Equal digests mean equal sets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Digest(pub [u8; 16]);

impl Digest {
    /// That of a set with these canonical bytes.
    pub fn of(set: &[u8]) -> Self {
        let mut digest = [0; 16];
        digest.copy_from_slice(&Sha256::digest(set)[..16]);
        Self(digest)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl SiblingSet {
    /// The canonical bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.weight());
        self.encode_into(&mut out);
        out
    }

    /// Roughly the bytes it takes when encoded, with the head of a record.
    pub(super) fn weight(&self) -> usize {
        let values: usize = self.siblings().values().map(Sibling::weight).sum();
        16 * (1 + self.context().vector().len())
            + values
            + self.register().map_or(0, Register::weight)
    }

    /// Appends the canonical bytes.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        self.encode_with(&Omitted::default(), out);
    }

    /// The same for an excerpt, with the parts that it lacks.
    pub(super) fn encode_with(&self, omitted: &Omitted<'_>, out: &mut Vec<u8>) {
        let (cleared, register) = (self.incarnation() > 0, self.register());
        if cleared || register.is_some() {
            let fields = if cleared { FIELD_INCARNATION } else { 0 };
            out.extend([ENVELOPE_VERSION, fields | register.map_or(0, |_| FIELD_REGISTER)]);
            if cleared {
                put_number(out, self.incarnation());
            }
            register.into_iter().for_each(|register| register.encode_into(out));
        }
        let version = self.version();
        out.push(version);
        if version >= TABLE_VERSION {
            return table::put_set(out, self, omitted);
        }
        put_context(out, self.context());
        put_number(out, self.siblings().len() as u64);
        for (dot, sibling) in self.siblings() {
            put_dot(out, dot);
            put_sibling(out, sibling);
        }
    }

    /// The first version that has all that is in it.
    fn version(&self) -> u8 {
        let of = |sibling: &Sibling| match sibling.payload {
            Payload::Tombstone | Payload::Value { .. } => SET_VERSION,
            Payload::Kept(_) | Payload::Life => TYPED_VERSION,
            Payload::Void | Payload::Field { .. } | Payload::Member(_) => TABLE_VERSION,
        };
        match self.counts().is_empty() && !self.context().misses_counts() {
            _ if !self.timeline().is_empty() => TIMELINE_VERSION,
            true => self.siblings().values().map(of).max().unwrap_or(SET_VERSION),
            false => TABLE_VERSION,
        }
    }

    /// Reads canonical bytes, copying the values.
    ///
    /// # Errors
    /// [`CodecError`] if the bytes are not exactly what [`Self::encode`] writes for some set.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        Self::read(Reader::new(bytes))
    }

    /// Reads canonical bytes; the values share the memory of `bytes`.
    ///
    /// # Errors
    /// As [`Self::decode`].
    pub fn decode_shared(bytes: &Bytes) -> Result<Self, CodecError> {
        Self::read(Reader::shared(bytes))
    }

    /// Hash of the canonical bytes.
    pub fn digest(&self) -> Digest {
        Digest::of(&self.encode())
    }

    /// Reads a set that ends where the reader ends.
    pub(super) fn read(reader: Reader<'_>) -> Result<Self, CodecError> {
        Self::read_without(reader, |_, _| false)
    }

    /// The same without some siblings of version 3. `omit` gets a reader at the sibling, which it may move past it.
    pub(super) fn read_without<'a>(
        mut reader: Reader<'a>,
        omit: impl FnMut(table::Entry<'a>, &mut Reader<'a>) -> bool,
    ) -> Result<Self, CodecError> {
        let (incarnation, register, version) = reader.envelope(Register::read)?;
        let set = match version {
            TABLE_VERSION.. => table::read_set(&mut reader, version, omit)?,
            _ => reader.set(version)?,
        };
        reader.end()?;
        match set.version() == version {
            true => Ok(set.in_incarnation(incarnation).with_register(register)),
            false => {
                Err(CodecError::NotCanonical("a record uses a newer format version than it needs"))
            }
        }
    }
}

impl Sibling {
    /// Roughly the bytes it takes when encoded.
    fn weight(&self) -> usize {
        let before = match &self.payload {
            Payload::Field { name, .. } => name.len(),
            payload => payload.content_type().map_or(0, str::len),
        };
        self.payload.value().map_or(32, |bytes| 32 + bytes.len() + before)
    }
}

/// Appends a number in LEB128.
pub(super) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends an actor.
pub(super) fn put_actor(out: &mut Vec<u8>, actor: &Actor) {
    out.extend_from_slice(&actor.tag.to_be_bytes());
    put_number(out, actor.serial);
}

/// Appends a dot.
pub(super) fn put_dot(out: &mut Vec<u8>, dot: &Dot) {
    put_actor(out, &dot.actor);
    put_number(out, dot.count);
}

/// Appends a context.
pub(super) fn put_context(out: &mut Vec<u8>, context: &Context) {
    put_number(out, context.vector().len() as u64);
    for (actor, count) in context.vector() {
        put_dot(out, &actor.dot(count));
    }
    put_number(out, context.cloud().count() as u64);
    for dot in context.cloud() {
        put_dot(out, &dot);
    }
}

pub(super) fn put_sibling(out: &mut Vec<u8>, sibling: &Sibling) {
    out.extend_from_slice(&sibling.stamp.0.to_be_bytes());
    let mut flags = 0;
    if sibling.expires_ms.is_some() {
        flags |= FLAG_EXPIRES;
    }
    let content_type = sibling.payload.content_type();
    flags |= match &sibling.payload {
        Payload::Tombstone => 0,
        Payload::Value { .. } if content_type.is_some() => FLAG_VALUE | FLAG_CONTENT_TYPE,
        Payload::Value { .. } => FLAG_VALUE,
        Payload::Kept(_) => FLAG_VALUE | FLAG_KEPT,
        Payload::Life => FLAG_LIFE,
        Payload::Void => FLAG_KEPT,
        Payload::Field { .. } => FLAG_VALUE | FLAG_FIELD,
        Payload::Member(_) => FLAG_MEMBER,
    };
    out.push(flags);
    if let Some(at) = sibling.expires_ms {
        put_number(out, at);
    }
    let before = match &sibling.payload {
        Payload::Field { name, .. } => Some(&name[..]),
        _ => content_type.map(str::as_bytes),
    };
    let value = sibling.payload.value().map(|bytes| &bytes[..]);
    for text in [before, value].into_iter().flatten() {
        put_number(out, text.len() as u64);
        out.extend_from_slice(text);
    }
}

/// A list for so many items. They are only claimed so far: beyond a few it grows with what is there.
pub(super) fn room_for<T>(count: usize) -> Vec<T> {
    Vec::with_capacity(count.min(1_024))
}

/// A sibling without its value. The methods are those of [`Payload`].
#[derive(Clone, Copy)]
pub(super) struct Outline<'a> {
    /// Of a field or member.
    pub name: &'a [u8],
    pub stamp: Stamp,
    pub expires_ms: Option<u64>,
    flags: u8,
}

impl Outline<'_> {
    pub fn has_value(self) -> bool {
        self.flags & (FLAG_VALUE | FLAG_MEMBER) != 0
    }

    pub fn is_part(self) -> bool {
        self.flags & (FLAG_FIELD | FLAG_MEMBER) != 0
    }

    pub fn is_member(self) -> bool {
        self.flags & FLAG_MEMBER != 0
    }

    pub fn is_text(self) -> bool {
        !self.is_part() && self.flags & FLAG_LIFE == 0
    }

    pub fn is_ttl_change(self) -> bool {
        self.flags & FLAG_LIFE != 0
    }

    pub fn tells_life(self) -> bool {
        !self.is_part() && self.flags & FLAG_KEPT == 0
    }
}

/// Reads canonical forms from the front of a slice.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    rest: &'a [u8],
    shared: Option<&'a Bytes>,
}

impl<'a> Reader<'a> {
    /// Values will be copied out of `bytes`.
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, shared: None }
    }

    /// Values will share the memory of `bytes`.
    pub(super) fn shared(bytes: &'a Bytes) -> Self {
        Self { rest: bytes, shared: Some(bytes) }
    }

    /// Takes `length` bytes, which are there or an error says so.
    pub(super) fn take(
        &mut self,
        length: usize,
        what: &'static str,
    ) -> Result<&'a [u8], CodecError> {
        let (taken, rest) =
            self.rest.split_at_checked(length).ok_or(CodecError::Truncated(what))?;
        self.rest = rest;
        Ok(taken)
    }

    /// Takes one byte.
    pub(super) fn byte(&mut self, what: &'static str) -> Result<u8, CodecError> {
        Ok(self.take(1, what)?[0])
    }

    /// Takes the version byte, which must be `known`.
    pub(super) fn version(&mut self, what: &'static str, known: u8) -> Result<(), CodecError> {
        match self.byte(what)? {
            found if found == known => Ok(()),
            found => Err(CodecError::UnknownVersion { what, found, known }),
        }
    }

    /// The incarnation of a set, and the version of what follows, which is no envelope.
    pub(super) fn set_header(&mut self) -> Result<(u64, u8), CodecError> {
        self.envelope(Register::skip).map(|(incarnation, _, version)| (incarnation, version))
    }

    /// The ballot of a set's register, if it has one.
    pub(super) fn accepted(&mut self) -> Result<Option<Ballot>, CodecError> {
        self.envelope(Register::skip).map(|(_, ballot, _)| ballot)
    }

    /// As [`Self::set_header`], with what `register` makes of the register between the two.
    #[inline]
    fn envelope<T>(
        &mut self,
        register: impl FnOnce(&mut Self) -> Result<T, CodecError>,
    ) -> Result<(u64, Option<T>, u8), CodecError> {
        let invalid = CodecError::NotCanonical("an envelope is invalid");
        let fields = match self.byte("set")? {
            version @ (SET_VERSION..=TABLE_VERSION | TIMELINE_VERSION) => {
                return Ok((0, None, version));
            }
            ENVELOPE_VERSION => self.byte("an envelope")?,
            found => {
                return Err(CodecError::UnknownVersion {
                    what: "set",
                    found,
                    known: TIMELINE_VERSION,
                });
            }
        };
        if !(1..=FIELD_INCARNATION | FIELD_REGISTER).contains(&fields) {
            return Err(invalid);
        }
        let incarnation =
            (fields & FIELD_INCARNATION != 0).then(|| self.number("an incarnation")).transpose()?;
        let register = (fields & FIELD_REGISTER != 0).then(|| register(self)).transpose()?;
        match self.byte("set")? {
            version @ (SET_VERSION..=TABLE_VERSION | TIMELINE_VERSION)
                if incarnation != Some(0) =>
            {
                Ok((incarnation.unwrap_or(0), register, version))
            }
            _ => Err(invalid),
        }
    }

    /// Passes over a sibling without copying or checking it.
    #[inline(always)]
    pub(super) fn outline(&mut self) -> Result<Outline<'a>, CodecError> {
        let (stamp, flags) = (Stamp(self.fixed("a stamp")?), self.byte("a sibling's flags")?);
        let expires_ms =
            (flags & FLAG_EXPIRES != 0).then(|| self.number("an expiry")).transpose()?;
        let mut texts = [&[][..]; 2];
        for (text, flag) in
            texts.iter_mut().zip([FLAG_CONTENT_TYPE | FLAG_FIELD | FLAG_MEMBER, FLAG_VALUE])
        {
            if flags & flag != 0 {
                let length = self.number("a value")?;
                *text = self.take(usize::try_from(length).unwrap_or(usize::MAX), "a value")?;
            }
        }
        Ok(Outline { name: texts[0], stamp, expires_ms, flags })
    }

    /// What is still to be read.
    pub(super) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Fails unless everything was read.
    pub(super) fn end(&self) -> Result<(), CodecError> {
        match self.rest {
            [] => Ok(()),
            _ => Err(CodecError::NotCanonical("trailing bytes")),
        }
    }

    pub(super) fn fixed(&mut self, what: &'static str) -> Result<u64, CodecError> {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(self.take(8, what)?);
        Ok(u64::from_be_bytes(bytes))
    }

    #[inline(always)]
    pub(super) fn number(&mut self, what: &'static str) -> Result<u64, CodecError> {
        let mut number = 0;
        for position in 0..10 {
            let byte = self.byte(what)?;
            if position == 9 && byte > 1 {
                break;
            }
            number |= u64::from(byte & 0x7f) << (7 * position);
            if byte & 0x80 == 0 {
                if byte == 0 && position > 0 {
                    return Err(CodecError::NotCanonical("a number is longer than it needs to be"));
                }
                return Ok(number);
            }
        }
        Err(CodecError::NotCanonical("a number exceeds 64 bits"))
    }

    /// A number of items of at least `least` bytes each, which must fit into what is left.
    pub(super) fn count(&mut self, what: &'static str, least: usize) -> Result<usize, CodecError> {
        let count = self.number(what)?;
        let most = (self.rest.len() / least) as u64;
        if count > most {
            return Err(CodecError::Truncated(what));
        }
        Ok(count as usize)
    }

    pub(super) fn actor(&mut self) -> Result<Actor, CodecError> {
        Ok(Actor { tag: self.fixed("an actor")?, serial: self.number("an actor's serial")? })
    }

    pub(super) fn dot(&mut self) -> Result<Dot, CodecError> {
        Ok(Dot { actor: self.actor()?, count: self.number("a count")? })
    }

    /// Dots in rising order, as runs.
    fn dots(&mut self, what: &'static str) -> Result<BTreeMap<Dot, u64>, CodecError> {
        let mut runs: BTreeMap<Dot, u64> = BTreeMap::new();
        for _ in 0..self.count(what, ROW_MIN_BYTES)? {
            let dot = self.dot()?;
            match runs.last_entry() {
                Some(last) if last.key().actor.dot(*last.get()) >= dot => {
                    return Err(CodecError::NotCanonical("dots are not in order"));
                }
                Some(mut last) if last.key().actor == dot.actor && dot.count - 1 == *last.get() => {
                    *last.get_mut() = dot.count;
                }
                _ => drop(runs.insert(dot, dot.count)),
            }
        }
        Ok(runs)
    }

    fn set(&mut self, version: u8) -> Result<SiblingSet, CodecError> {
        let context = self.context()?;
        let count = self.count("siblings", SIBLING_MIN_BYTES)?;
        let mut siblings = room_for(count);
        for _ in 0..count {
            let dot = self.dot()?;
            if siblings.last().is_some_and(|(last, _)| *last >= dot) {
                return Err(CodecError::NotCanonical("siblings are not in order"));
            }
            siblings.push((dot, self.sibling(version)?));
        }
        let uncovered = CodecError::NotCanonical("a sibling's dot is not in the context");
        SiblingSet::from_parts(context, siblings.into()).ok_or(uncovered)
    }

    pub(super) fn context(&mut self) -> Result<Context, CodecError> {
        let count = self.count("the version vector", ROW_MIN_BYTES)?;
        let mut vector = room_for(count);
        for _ in 0..count {
            let Dot { actor, count } = self.dot()?;
            if vector.last().is_some_and(|(last, _)| *last >= actor) {
                return Err(CodecError::NotCanonical("the version vector is not in order"));
            }
            vector.push((actor, count));
        }
        let cloud = self.dots("the dot cloud")?;
        let unfolded =
            CodecError::NotCanonical("the dot cloud holds dots that belong in the version vector");
        Context::from_canonical(vector.into(), cloud).ok_or(unfolded)
    }

    pub(super) fn sibling(&mut self, version: u8) -> Result<Sibling, CodecError> {
        let stamp = Stamp(self.fixed("a stamp")?);
        let flags = self.byte("a sibling's flags")?;
        let (typed, parts) = (version >= TYPED_VERSION, version >= TABLE_VERSION);
        let known = match flags & !FLAG_EXPIRES {
            0 | FLAG_VALUE => true,
            written if written == FLAG_VALUE | FLAG_CONTENT_TYPE => true,
            FLAG_LIFE => typed,
            // These leave the life alone, and so have none.
            _ if flags & FLAG_EXPIRES != 0 => false,
            FLAG_KEPT | FLAG_MEMBER => parts,
            written if written == FLAG_VALUE | FLAG_FIELD => parts,
            written => typed && written == FLAG_VALUE | FLAG_KEPT,
        };
        if !known {
            return Err(CodecError::NotCanonical("a sibling has unknown flags"));
        }
        let expires_ms = match flags & FLAG_EXPIRES {
            0 => None,
            _ => Some(self.number("an expiry")?),
        };
        let content_type = match flags & FLAG_CONTENT_TYPE {
            0 => None,
            _ => Some(self.text("a content type")?),
        };
        let payload = match flags {
            FLAG_MEMBER => Payload::Member(self.value("a member")?),
            FLAG_KEPT => Payload::Void,
            _ if flags & FLAG_LIFE != 0 => Payload::Life,
            _ if flags & FLAG_VALUE == 0 => Payload::Tombstone,
            _ if flags & FLAG_KEPT != 0 => Payload::Kept(self.value("a value")?),
            _ if flags & FLAG_FIELD != 0 => {
                Payload::Field { name: self.value("a field")?, value: self.value("a value")? }
            }
            _ => Payload::Value { bytes: self.value("a value")?, content_type },
        };
        Ok(Sibling { stamp, expires_ms, payload })
    }

    fn text(&mut self, what: &'static str) -> Result<String, CodecError> {
        let length = self.count(what, 1)?;
        let bytes = self.take(length, what)?;
        let text = std::str::from_utf8(bytes);
        Ok(text.map_err(|_| CodecError::NotCanonical("a content type is not UTF-8"))?.to_owned())
    }

    pub(super) fn value(&mut self, what: &'static str) -> Result<Bytes, CodecError> {
        let length = self.count(what, 1)?;
        let bytes = self.take(length, what)?;
        Ok(match self.shared {
            Some(shared) => shared.slice_ref(bytes),
            None => Bytes::copy_from_slice(bytes),
        })
    }
}
