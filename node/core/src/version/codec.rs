//! The binary encoding of sibling sets (*sets* below) and causal contexts, versions 1, 2 and 4.
//! Version 3 is in [`table`], 5 to 7 in `timeline`, 8 in [`super::versioned`], and 9 in
//! [`super::batch`].
//!
//! Each value has exactly one encoding, because Merkle trees and digests compare hashes of the
//! bytes. The decoder rejects any bytes that the encoder would not have written. It checks every
//! length against the remaining input before allocating, so hostile input cannot use more memory
//! than its own size.
//!
//! ```text
//! set      = version(1) context count sibling*            siblings sorted by dot; lowest version that fits
//!          | 4 fields(1) [incarnation] [register] set     an envelope around any other version; fields: 1, 2, 4 large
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
//!            a large list adds 2, and has its positions where the content type would be
//! ```
//! Numbers without a stated width are LEB128 in their shortest form. A context's *cloud* holds the
//! dots that are not contiguous with its version vector.

mod sibling;
pub mod table;

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::batch::JOURNAL_LAYOUT;
use super::counter::Target;
use super::dot::Dot;
use super::reader::{CodecError, Reader, bounded_vec, put_dot, put_number};
use super::register::Ballot;
use super::set::{Form, Register, SiblingSet};
use super::sibling::{Payload, Sibling};
use super::timeline::TIMELINE_VERSION;
use super::version_vector::Context;
use super::versioned::{VERSIONED_LAYOUT, Versioned};
pub(crate) use sibling::{SiblingHeader, put_sibling};
use table::TABLE_VERSION;

/// The base layout. Sets use it whenever possible, so that every version of Kvasir can read them.
pub const SET_VERSION: u8 = 1;
/// The layout for Redis siblings that only change the key's TTL, or that leave it unchanged.
pub const TYPED_VERSION: u8 = 2;

/// The layout for sets in a bucket that has been cleared, or with Paxos state ([`Register`]).
pub const ENVELOPE_VERSION: u8 = 4;

/// The layout for sets with a list, or with members or increments of a sorted set.
pub const ORDERED_VERSION: u8 = 6;
/// The layout for sets with folded increments.
pub const FOLDED_VERSION: u8 = 7;

/// Each bit of an envelope's second byte announces a field.
const FIELD_INCARNATION: u8 = 1;
const FIELD_REGISTER: u8 = 2;
/// Marks a large collection, and has no further bytes.
const FIELD_LARGE: u8 = 4;

/// Minimum size of an actor and a count.
const ROW_MIN_BYTES: usize = 10;
/// Minimum size of a sibling, which is that of a tombstone.
const SIBLING_MIN_BYTES: usize = ROW_MIN_BYTES + 9;

/// Hash of a set: the first 16 bytes of the SHA-256 of its encoding, or for a large collection a
/// hash over its entries. Equal digests mean equal sets.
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
        let siblings = self.siblings().summary();
        let values = 32 * self.siblings().len() + siblings.prefix_bytes + siblings.value_bytes;
        24 + 16 * (self.context().range_count() + self.timeline().ttls.len())
            + 20 * self.timeline().lanes.len()
            + values
            + self.register().map_or(0, |register| 64 + 16 * register.receipts.len())
            + self.proposal().filter(|_| !self.is_large()).map_or(0, Self::size_estimate)
    }

    /// Returns about the encoded size of a Redis key, from the usual length of each kind of entry.
    pub fn stored_bytes(&self) -> usize {
        let (siblings, increments, timeline) =
            (self.siblings().summary(), self.increments(), self.timeline());
        let seen: usize = timeline.ttls.values().map(|ttl| ttl.seen.len()).sum();
        13 * self.context().vector().len()
            + 14 * self.siblings().len()
            + 6 * increments.runs().len()
            + 9 * timeline.lanes.len()
            + 3 * seen
            + 18 * increments.summary().absorbed
            + siblings.prefix_bytes
            + siblings.value_bytes
            + increments.summary().name_bytes
    }

    pub fn encode_into(&self, out: &mut Vec<u8>) {
        match self.form() {
            Form::Merging => {}
            Form::Versioned => return self.versioned().iter().for_each(|one| one.encode_into(out)),
            Form::Journal => return out.extend_from_slice(self.journal().map_or(&[], |all| all)),
        }
        let (cleared, register) = (self.incarnation() > 0, self.register());
        let bit = |is_present, field| if is_present { field } else { 0 };
        let fields = bit(cleared, FIELD_INCARNATION)
            | bit(register.is_some(), FIELD_REGISTER)
            | bit(self.is_large(), FIELD_LARGE);
        if fields != 0 {
            out.extend([ENVELOPE_VERSION, fields]);
            if cleared {
                put_number(out, self.incarnation());
            }
            register.into_iter().for_each(|one| one.encode_into(out, self.encode_proposal()));
        }
        let version = self.version();
        out.push(version);
        if version >= TABLE_VERSION {
            return table::put_set(out, self, version);
        }
        put_context(out, self.context());
        put_number(out, self.siblings().len() as u64);
        for (dot, sibling) in self.siblings() {
            put_dot(out, dot);
            put_sibling(out, sibling);
        }
    }

    fn encode_proposal(&self) -> Option<Vec<u8>> {
        let proposal = self.proposal()?;
        match self.is_large() {
            true => Some(
                [&proposal.entry_digest().0[..], &self.patch_to(proposal, usize::MAX)?].concat(),
            ),
            false => Some(proposal.encode()),
        }
    }

    fn read_proposal(&self, mut reader: Reader<'_>) -> Result<Self, CodecError> {
        let nested = CodecError::NotCanonical("a proposal has a register of its own");
        if !self.is_large() {
            return { reader }
                .accepted_ballot()?
                .map_or_else(|| Self::read(reader), |_| Err(nested));
        }
        let digest = reader.take(size_of::<Digest>(), "a proposal")?;
        let proposal = self.clone().patched(reader.rest())?;
        proposal.check_digest(digest)?;
        if proposal.register().is_none() { Ok(proposal) } else { Err(nested) }
    }

    /// Returns the lowest layout version that can represent this set.
    fn version(&self) -> u8 {
        let min_version = |sibling: &Sibling| match sibling.payload {
            Payload::Tombstone | Payload::Value { .. } => SET_VERSION,
            Payload::KeepTtl(_) | Payload::Ttl => TYPED_VERSION,
            Payload::KeepTtlTombstone | Payload::Field { .. } | Payload::Member(_) => TABLE_VERSION,
            Payload::Scored { .. } | Payload::List { .. } => ORDERED_VERSION,
        };
        let increments = self.increments().summary();
        let rest = match self.increments().is_empty() && !self.context().has_increment_gaps() {
            _ if increments.has_folded => FOLDED_VERSION,
            _ if increments.has(Target::Score) => ORDERED_VERSION,
            _ if !self.timeline().is_empty() => TIMELINE_VERSION,
            true => SET_VERSION,
            false => TABLE_VERSION,
        };
        self.siblings().values().map(min_version).fold(rest, u8::max)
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
        if self.is_large() { self.entry_digest() } else { Digest::from_encoded(&self.encode()) }
    }

    /// Reads a set that takes up the rest of the input.
    pub(crate) fn read(mut reader: Reader<'_>) -> Result<Self, CodecError> {
        match reader.rest() {
            [VERSIONED_LAYOUT, ..] => return Versioned::read(reader).map(Self::from),
            [JOURNAL_LAYOUT, ..] => return Self::from_journal(reader.take_rest()),
            _ => {}
        }
        let is_large = Self::is_encoded_large(reader.rest());
        let (incarnation, register, version) = reader.envelope(Register::read)?;
        let set = match version {
            TABLE_VERSION.. => table::read_set(&mut reader, version)?,
            _ => reader.set(version)?,
        };
        reader.end()?;
        if set.version() != version {
            return Err(CodecError::NotCanonical(
                "a record uses a newer format version than it needs",
            ));
        }
        let set = set.in_incarnation(incarnation).marked_large(is_large);
        let Some((register, open)) = register else { return Ok(set) };
        let open = open.map(|open| set.read_proposal(open)).transpose()?.map(Into::into);
        Ok(set.with_register(Some(Register { open, ..register })))
    }

    /// Reads [`Self::is_large`] from an encoded set.
    pub fn is_encoded_large(bytes: &[u8]) -> bool {
        matches!(bytes, [ENVELOPE_VERSION, fields, ..] if fields & FIELD_LARGE != 0)
    }
}

pub(crate) fn put_context(out: &mut Vec<u8>, context: &Context) {
    put_number(out, context.vector().len() as u64);
    for (actor, count) in context.vector() {
        put_dot(out, &actor.dot(count));
    }
    put_number(out, context.runs().map(|(first, last)| last - first.count + 1).sum());
    for (first, last) in context.runs() {
        (first.count..=last).for_each(|count| put_dot(out, &first.actor.dot(count)));
    }
}

impl Reader<'_> {
    /// Reads a set's envelope, if any. Returns the incarnation and the inner layout's version.
    pub(crate) fn set_header(&mut self) -> Result<(u64, u8), CodecError> {
        self.envelope(Register::skip).map(|(incarnation, _, version)| (incarnation, version))
    }

    /// Reads the ballot of a set's register, if it has one.
    pub(crate) fn accepted_ballot(&mut self) -> Result<Option<Ballot>, CodecError> {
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
            version @ (SET_VERSION..=TABLE_VERSION | TIMELINE_VERSION..=FOLDED_VERSION) => {
                return Ok((0, None, version));
            }
            VERSIONED_LAYOUT => {
                return Ok((self.number("an incarnation")?, None, VERSIONED_LAYOUT));
            }
            ENVELOPE_VERSION => self.byte("an envelope")?,
            found => {
                return Err(CodecError::UnknownVersion {
                    item: "set",
                    found,
                    known: JOURNAL_LAYOUT,
                });
            }
        };
        if !(1..=FIELD_INCARNATION | FIELD_REGISTER | FIELD_LARGE).contains(&fields) {
            return Err(invalid);
        }
        let incarnation =
            (fields & FIELD_INCARNATION != 0).then(|| self.number("an incarnation")).transpose()?;
        let register = (fields & FIELD_REGISTER != 0).then(|| register(self)).transpose()?;
        match self.byte("set")? {
            version @ (SET_VERSION..=TABLE_VERSION | TIMELINE_VERSION..=FOLDED_VERSION)
                if incarnation != Some(0) =>
            {
                Ok((incarnation.unwrap_or(0), register, version))
            }
            _ => Err(invalid),
        }
    }

    /// Reads ascending dots. Returns each consecutive range as its first dot and its last count.
    fn dots(&mut self, item: &'static str) -> Result<Vec<(Dot, u64)>, CodecError> {
        let mut runs = Vec::<(Dot, u64)>::new();
        for _ in 0..self.count(item, ROW_MIN_BYTES)? {
            let dot = self.dot()?;
            match runs.last_mut() {
                Some((first, last)) if first.actor.dot(*last) >= dot => {
                    return Err(CodecError::NotCanonical("dots are not in order"));
                }
                Some((first, last)) if first.actor == dot.actor && dot.count - 1 == *last => {
                    *last = dot.count
                }
                _ => runs.push((dot, dot.count)),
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

    pub(crate) fn context(&mut self) -> Result<Context, CodecError> {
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
        Context::from_canonical(vector.into(), cloud.into()).ok_or(not_canonical)
    }
}
