//! The record that a replica stores under a key: the sibling set, and the replica's current actor.
//!
//! The current actor is the one that this replica may reuse for its next write to the key. It is
//! local state: only a local write sets it, and it disappears with the record.
//!
//! ```text
//! record = version(1) flags(1) [actor] set        flags: 1 an actor follows
//! ```
//! A large collection wraps this in [pieces](super::pieces). A [journal](super::batch) is its own
//! record.

use bytes::Bytes;

use super::batch::{JOURNAL_LAYOUT, position_bytes};
use super::codec::Digest;
use super::dot::Actor;
use super::pieces::{BASE, FRAGMENT, Trailer, trailer_bytes};
use super::reader::{CodecError, Reader, put_actor};
use super::register::Ballot;
use super::set::{Form, SiblingSet};
use super::versioned::{Version, Versioned};

pub const RECORD_VERSION: u8 = 1;

const FLAG_CURRENT_ACTOR: u8 = 1;
/// The size of an empty sibling set: the version and three zero counts.
const EMPTY_SET_BYTES: usize = 4;
/// The usual size of a versioned record without its value.
const VERSIONED_HEADER_BYTES: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Record {
    /// The replicated state of the key.
    pub set: SiblingSet,
    /// The actor of this replica's last local write to the key. Only [`super::dot_allocator`] uses
    /// it, after checking that it is from this boot.
    pub current_actor: Option<Actor>,
}

impl Record {
    /// Creates a record with no current actor, as on a replica that has only merged.
    pub fn from_set(set: SiblingSet) -> Self {
        Self { set, current_actor: None }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.set.size_estimate());
        match self.set.form() {
            Form::Merging => {
                out.push(RECORD_VERSION);
                self.put_current_actor(&mut out);
            }
            Form::Versioned => out.extend([RECORD_VERSION, 0]),
            Form::Journal => {}
        }
        self.set.encode_into(&mut out);
        out
    }

    pub(crate) fn put_current_actor(&self, out: &mut Vec<u8>) {
        out.push(self.current_actor.map_or(0, |_| FLAG_CURRENT_ACTOR));
        self.current_actor.iter().for_each(|actor| put_actor(out, actor));
    }

    /// Decodes a record, copying the values. Fails unless the bytes are exactly an output of
    /// [`Self::encode`], or pieces. An unreadable record is an error, and must never count as absent.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        Self::read(Reader::new(bytes))
    }

    /// Like [`Self::decode`], but the values share the memory of `bytes`.
    pub fn decode_shared(bytes: &Bytes) -> Result<Self, CodecError> {
        Self::read(Reader::shared(bytes))
    }

    /// Returns the bytes that replicas hash to compare their records: the sibling set, the digest
    /// of a large collection, or the position of a journal. The last piece of those suffices.
    pub fn compared_bytes(record: &[u8]) -> Option<&[u8]> {
        Self::set_bytes(record)
            .or_else(|| Some(&trailer_bytes(record)?[..size_of::<Digest>()]))
            .or_else(|| position_bytes(record))
    }

    /// Returns the size of a stored record, given at least its last piece.
    pub fn stored_bytes(record: &[u8]) -> usize {
        Trailer::of(record).map_or(record.len(), |trailer| trailer.stored_bytes as usize)
    }

    /// Returns the sibling set's bytes, or `None` if the record is in pieces or invalid.
    pub fn set_bytes(record: &[u8]) -> Option<&[u8]> {
        let (head, rest) = record.split_first_chunk()?;
        match head {
            [RECORD_VERSION, 0] => Some(rest),
            [RECORD_VERSION, FLAG_CURRENT_ACTOR] => {
                let (_tag, serial) = rest.split_first_chunk::<8>()?;
                let end = serial.iter().position(|byte| byte & 0x80 == 0)?;
                serial.get(end + 1..)
            }
            _ => None,
        }
    }

    /// Reads the incarnation of a stored record. Returns `None` if the header is invalid.
    pub fn incarnation(record: &[u8]) -> Option<u64> {
        if let Some(trailer) = Trailer::of(record) {
            return Some(trailer.incarnation);
        }
        Some(Reader::new(Self::set_bytes(record)?).set_header().ok()?.0)
    }

    /// Reads the highest accepted ballot of a stored record. Fails if the header is invalid.
    pub fn accepted_ballot(record: &[u8]) -> Result<Option<Ballot>, CodecError> {
        let set = Self::set_bytes(record).ok_or(CodecError::Truncated("a record's header"))?;
        Reader::new(set).accepted_ballot()
    }

    pub fn is_empty_set(set: &[u8]) -> bool {
        set.len() <= EMPTY_SET_BYTES
    }

    fn read(mut reader: Reader<'_>) -> Result<Self, CodecError> {
        if let [JOURNAL_LAYOUT, ..] = reader.rest() {
            return SiblingSet::read(reader).map(Self::from_set);
        }
        let Some(trailer) = Trailer::of(reader.rest()) else { return Self::read_whole(reader) };
        let mut record = Self::read_whole(reader.piece(BASE)?)?;
        while !reader.rest().is_empty() {
            let mut fragment = reader.piece(FRAGMENT)?;
            record.current_actor = read_current_actor(&mut fragment)?;
            record.set = record.set.patched(fragment.rest())?;
        }
        record.set.check_digest(&trailer.digest.0)?;
        record.checked()
    }

    fn read_whole(mut reader: Reader<'_>) -> Result<Self, CodecError> {
        reader.version("stored record", RECORD_VERSION)?;
        let current_actor = read_current_actor(&mut reader)?;
        Self { set: SiblingSet::read(reader)?, current_actor }.checked()
    }

    #[inline(always)]
    fn checked(self) -> Result<Self, CodecError> {
        let Self { set, current_actor } = &self;
        if current_actor.is_some_and(|actor| !set.context().has_contiguous_dots(actor)) {
            return Err(CodecError::NotCanonical("a record has no dot of its current actor"));
        }
        Ok(self)
    }
}

impl Versioned {
    /// Returns the bytes that a replica stores.
    pub fn encode_record(&self) -> Bytes {
        let value_bytes = self.value.as_ref().map_or(0, Bytes::len);
        let mut out = Vec::with_capacity(VERSIONED_HEADER_BYTES + value_bytes);
        out.extend([RECORD_VERSION, 0]);
        self.encode_into(&mut out);
        out.into()
    }

    /// Decodes the result of [`Self::encode_record`]. The value shares its memory.
    pub fn decode_record(record: &Bytes) -> Result<Self, CodecError> {
        let mut reader = Reader::shared(record);
        reader.version("stored record", RECORD_VERSION)?;
        reader.version("a versioned record's flags", 0)?;
        Self::read(reader)
    }

    /// Returns the value in a stored record, if that is versioned and has one.
    pub fn value_of(record: &[u8]) -> Option<&[u8]> {
        let mut reader = Reader::new(Record::set_bytes(record)?);
        Self::read_head(&mut reader).ok()?.1.then(|| &record[record.len() - reader.rest().len()..])
    }

    /// Returns what decides a merge, or `None` if the stored record is not versioned.
    pub fn rank(record: &[u8]) -> Option<(u64, Version)> {
        let head = Self::read_head(&mut Reader::new(Record::set_bytes(record)?)).ok()?.0;
        Some((head.incarnation, head.version))
    }
}

fn read_current_actor(reader: &mut Reader<'_>) -> Result<Option<Actor>, CodecError> {
    match reader.byte("a record's flags")? {
        0 => Ok(None),
        FLAG_CURRENT_ACTOR => reader.actor().map(Some),
        _ => Err(CodecError::NotCanonical("a record has unknown flags")),
    }
}
