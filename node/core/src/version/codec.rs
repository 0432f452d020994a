//! The binary encoding of sibling sets (*sets* below) and causal contexts, versions 1, 2 and 4.
//! Version 3 is in [`super::table`], and versions 5 and 6 in `timeline`.
//!
//! Each value has exactly one encoding, because Merkle trees and digests compare hashes of the
//! bytes. The decoder rejects any bytes that the encoder would not have written. It checks every
//! length against the remaining input before allocating, so hostile input cannot use more memory
//! than its own size.
//!
//! ```text
//! set      = version(1) context count sibling*            siblings sorted by dot; lowest version that fits
//!          | 4 fields(1) [incarnation] [register] set     an envelope around any other version; fields: 1, 2
//! context  = count (actor count)* count dot*              vector sorted by actor, cloud sorted by dot
//! actor    = tag(8, big-endian) serial
//! dot      = actor count
//! sibling  = dot timestamp(8, big-endian) flags(1) [expires] [length type] [length value]
//! flags      1 value (else tombstone), 2 content type follows, 4 expiry follows;
//!            version 2 adds: 8 a value that keeps the key's TTL, 16 only a TTL;
//!            version 3 adds: 8 without a value, 32 a hash field (its name precedes the value),
//!            64 a set member (its name follows);
//!            version 6 adds: 1 + 32 + 64 a member of a sorted set (its name precedes the score),
//!            128 the value is a list (with 1, and 4 or 8)
//! ```
//! Numbers without a stated width are LEB128 in their shortest form. A context's *cloud* holds the
//! dots that are not contiguous with its version vector.

mod sibling;

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::dot::{Actor, Dot};
use super::register::{Ballot, Register};
use super::set::SiblingSet;
use super::sibling::{Payload, Sibling};
use super::table::{self, OmittedElements, TABLE_VERSION};
use super::timeline::TIMELINE_VERSION;
use super::version_vector::Context;
pub(super) use sibling::{SiblingHeader, put_sibling};

/// The base layout. Sets use it whenever possible, so that every version of Kvasir can read them.
pub const SET_VERSION: u8 = 1;
/// The layout for Redis siblings that only change the key's TTL, or that leave it unchanged.
pub const TYPED_VERSION: u8 = 2;

/// The layout for sets in a bucket that has been cleared, or with Paxos state ([`Register`]).
pub const ENVELOPE_VERSION: u8 = 4;

/// The layout for sets with a list, or with members or increments of a sorted set.
pub const ORDERED_VERSION: u8 = 6;

/// Each bit of an envelope's second byte announces a field.
const FIELD_INCARNATION: u8 = 1;
const FIELD_REGISTER: u8 = 2;

/// Minimum size of an actor and a count.
const ROW_MIN_BYTES: usize = 10;
/// Minimum size of a sibling, which is that of a tombstone.
const SIBLING_MIN_BYTES: usize = ROW_MIN_BYTES + 9;

/// The bytes are not a valid encoding for this version of Kvasir.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// Written by another version of Kvasir, or not by Kvasir at all. Upgrading this node may help.
    #[error("{item} has version {found}, but this node supports only version {known}")]
    UnknownVersion {
        /// The structure that was being decoded.
        item: &'static str,
        found: u8,
        known: u8,
    },
    #[error("unexpected end of data while reading {0}")]
    Truncated(&'static str),
    #[error("not in canonical form: {0}")]
    NotCanonical(&'static str),
}

/// Hash of a set's canonical bytes: the first 16 bytes of SHA-256. Equal digests mean equal sets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Digest(pub [u8; 16]);

impl Digest {
    pub fn from_encoded(set: &[u8]) -> Self {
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
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.size_estimate());
        self.encode_into(&mut out);
        out
    }

    /// Estimates the encoded size in bytes, including a record header.
    pub fn size_estimate(&self) -> usize {
        let values: usize = self.siblings().values().map(Sibling::size_estimate).sum();
        16 * (1 + self.context().vector().len())
            + values
            + self.register().map_or(0, Register::size_estimate)
    }

    pub fn encode_into(&self, out: &mut Vec<u8>) {
        self.encode_with(&OmittedElements::default(), out);
    }

    /// Appends the canonical bytes of a partly decoded set, reinserting its `omitted` elements.
    pub(super) fn encode_with(&self, omitted: &OmittedElements<'_>, out: &mut Vec<u8>) {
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
            return table::put_set(out, self, version, omitted);
        }
        put_context(out, self.context());
        put_number(out, self.siblings().len() as u64);
        for (dot, sibling) in self.siblings() {
            put_dot(out, dot);
            put_sibling(out, sibling);
        }
    }

    /// Returns the lowest layout version that can represent this set.
    fn version(&self) -> u8 {
        let min_version = |sibling: &Sibling| match sibling.payload {
            Payload::Tombstone | Payload::Value { .. } => SET_VERSION,
            Payload::KeepTtl(_) | Payload::Ttl => TYPED_VERSION,
            Payload::KeepTtlTombstone | Payload::Field { .. } | Payload::Member(_) => TABLE_VERSION,
            Payload::Scored { .. } | Payload::List { .. } => ORDERED_VERSION,
        };
        match self.increments().is_empty() && !self.context().has_increment_gaps() {
            _ if self.has_ordered_type() => ORDERED_VERSION,
            _ if !self.timeline().is_empty() => TIMELINE_VERSION,
            true => self.siblings().values().map(min_version).max().unwrap_or(SET_VERSION),
            false => TABLE_VERSION,
        }
    }

    /// Decodes a set, copying the values. Accepts only bytes that [`Self::encode`] can produce.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        Self::read(Reader::new(bytes))
    }

    /// Like [`Self::decode`], but the values share the memory of `bytes`.
    pub fn decode_shared(bytes: &Bytes) -> Result<Self, CodecError> {
        Self::read(Reader::shared(bytes))
    }

    pub fn digest(&self) -> Digest {
        Digest::from_encoded(&self.encode())
    }

    /// Reads a set that takes up the rest of the input.
    pub(super) fn read(reader: Reader<'_>) -> Result<Self, CodecError> {
        Self::read_omitting(reader, |_, _| false)
    }

    /// Like [`Self::read`], but leaves out the version 3 siblings for which `omit` returns true.
    /// `omit` gets a reader at the sibling, and may advance it past the sibling.
    pub(super) fn read_omitting<'a>(
        mut reader: Reader<'a>,
        omit: impl FnMut(table::EncodedSibling<'a>, &mut Reader<'a>) -> bool,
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
    fn size_estimate(&self) -> usize {
        let prefix = match &self.payload {
            Payload::Field { name, .. } | Payload::Scored { name, .. } => name.len(),
            payload => payload.content_type().map_or(0, str::len),
        };
        self.payload.value().map_or(32, |bytes| 32 + bytes.len() + prefix)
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

pub(super) fn put_actor(out: &mut Vec<u8>, actor: &Actor) {
    out.extend_from_slice(&actor.tag.to_be_bytes());
    put_number(out, actor.serial);
}

pub(super) fn put_dot(out: &mut Vec<u8>, dot: &Dot) {
    put_actor(out, &dot.actor);
    put_number(out, dot.count);
}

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

/// Allocates a vector for `count` items. The count is untrusted, so the initial capacity is capped.
pub(super) fn bounded_vec<T>(count: usize) -> Vec<T> {
    Vec::with_capacity(count.min(1_024))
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

    pub(super) fn take(
        &mut self,
        length: usize,
        item: &'static str,
    ) -> Result<&'a [u8], CodecError> {
        let (taken, rest) =
            self.rest.split_at_checked(length).ok_or(CodecError::Truncated(item))?;
        self.rest = rest;
        Ok(taken)
    }

    pub(super) fn byte(&mut self, item: &'static str) -> Result<u8, CodecError> {
        Ok(self.take(1, item)?[0])
    }

    pub(super) fn version(&mut self, item: &'static str, known: u8) -> Result<(), CodecError> {
        match self.byte(item)? {
            found if found == known => Ok(()),
            found => Err(CodecError::UnknownVersion { item, found, known }),
        }
    }

    /// Reads a set's envelope, if any. Returns the incarnation and the inner layout's version.
    pub(super) fn set_header(&mut self) -> Result<(u64, u8), CodecError> {
        self.envelope(Register::skip).map(|(incarnation, _, version)| (incarnation, version))
    }

    /// Reads the ballot of a set's register, if it has one.
    pub(super) fn accepted_ballot(&mut self) -> Result<Option<Ballot>, CodecError> {
        self.envelope(Register::skip).map(|(_, ballot, _)| ballot)
    }

    /// Like [`Self::set_header`], but also reads the set's register, if any, with `register`.
    #[inline]
    fn envelope<T>(
        &mut self,
        register: impl FnOnce(&mut Self) -> Result<T, CodecError>,
    ) -> Result<(u64, Option<T>, u8), CodecError> {
        let invalid = CodecError::NotCanonical("an envelope is invalid");
        let fields = match self.byte("set")? {
            version @ (SET_VERSION..=TABLE_VERSION | TIMELINE_VERSION..=ORDERED_VERSION) => {
                return Ok((0, None, version));
            }
            ENVELOPE_VERSION => self.byte("an envelope")?,
            found => {
                return Err(CodecError::UnknownVersion {
                    item: "set",
                    found,
                    known: ORDERED_VERSION,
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
            version @ (SET_VERSION..=TABLE_VERSION | TIMELINE_VERSION..=ORDERED_VERSION)
                if incarnation != Some(0) =>
            {
                Ok((incarnation.unwrap_or(0), register, version))
            }
            _ => Err(invalid),
        }
    }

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

    pub(super) fn fixed(&mut self, item: &'static str) -> Result<u64, CodecError> {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(self.take(8, item)?);
        Ok(u64::from_be_bytes(bytes))
    }

    #[inline(always)]
    pub(super) fn number(&mut self, item: &'static str) -> Result<u64, CodecError> {
        let mut number = 0;
        for position in 0..10 {
            let byte = self.byte(item)?;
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

    /// Reads an item count, and checks that the remaining input can hold that many items.
    pub(super) fn count(
        &mut self,
        item: &'static str,
        min_item_bytes: usize,
    ) -> Result<usize, CodecError> {
        let count = self.number(item)?;
        let max_count = (self.rest.len() / min_item_bytes) as u64;
        if count > max_count {
            return Err(CodecError::Truncated(item));
        }
        Ok(count as usize)
    }

    pub(super) fn actor(&mut self) -> Result<Actor, CodecError> {
        Ok(Actor { tag: self.fixed("an actor")?, serial: self.number("an actor's serial")? })
    }

    pub(super) fn dot(&mut self) -> Result<Dot, CodecError> {
        Ok(Dot { actor: self.actor()?, count: self.number("a count")? })
    }

    /// Reads ascending dots. Returns each consecutive range as its first dot and its last count.
    fn dots(&mut self, item: &'static str) -> Result<BTreeMap<Dot, u64>, CodecError> {
        let mut runs: BTreeMap<Dot, u64> = BTreeMap::new();
        for _ in 0..self.count(item, ROW_MIN_BYTES)? {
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
        let mut siblings = bounded_vec(count);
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
        let mut vector = bounded_vec(count);
        for _ in 0..count {
            let Dot { actor, count } = self.dot()?;
            if vector.last().is_some_and(|(last, _)| *last >= actor) {
                return Err(CodecError::NotCanonical("the version vector is not in order"));
            }
            vector.push((actor, count));
        }
        let cloud = self.dots("the dot cloud")?;
        let not_canonical =
            CodecError::NotCanonical("the dot cloud holds dots that belong in the version vector");
        Context::from_canonical(vector.into(), cloud).ok_or(not_canonical)
    }

    pub(super) fn value(&mut self, item: &'static str) -> Result<Bytes, CodecError> {
        let length = self.count(item, 1)?;
        let bytes = self.take(length, item)?;
        Ok(match self.shared {
            Some(shared) => shared.slice_ref(bytes),
            None => Bytes::copy_from_slice(bytes),
        })
    }
}
