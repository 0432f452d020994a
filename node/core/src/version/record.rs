//! The record that a replica stores under a key: the sibling set, and the replica's current actor.
//!
//! The current actor is the one that this replica may reuse for its next write to the key. It is
//! local state: only a local write sets it, and it disappears with the record.
//!
//! ```text
//! record = version(1) flags(1) [actor] set        flags: 1 an actor follows
//! ```

use bytes::Bytes;

use super::codec::table::{EncodedSibling, OmittedElements};
use super::dot::Actor;
use super::reader::{CodecError, Reader, put_actor};
use super::register::Ballot;
use super::set::SiblingSet;

pub const RECORD_VERSION: u8 = 1;

const FLAG_CURRENT_ACTOR: u8 = 1;
/// The size of an empty sibling set: the version and three zero counts.
const EMPTY_SET_BYTES: usize = 4;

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
        self.encode_with(&OmittedElements::default())
    }

    /// Encodes a modified [excerpt](Self::excerpt), reinserting the `omitted` elements.
    pub fn encode_with(&self, omitted: &OmittedElements<'_>) -> Vec<u8> {
        let mut out = Vec::with_capacity(
            self.set.size_estimate() + omitted.0.iter().map(|span| span.length).sum::<usize>(),
        );
        out.extend([RECORD_VERSION, 0]);
        if let Some(actor) = &self.current_actor {
            out[1] = FLAG_CURRENT_ACTOR;
            put_actor(&mut out, actor);
        }
        self.set.encode_with(omitted, &mut out);
        out
    }

    /// Decodes a record, copying the values. Fails unless the bytes are exactly an output of
    /// [`Self::encode`]. The caller must treat an unreadable record as an error, never as absent.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        Self::read(Reader::new(bytes), |_, _| false)
    }

    /// Like [`Self::decode`], but the values share the memory of `bytes`.
    pub fn decode_shared(bytes: &Bytes) -> Result<Self, CodecError> {
        Self::read(Reader::shared(bytes), |_, _| false)
    }

    /// Returns the sibling set's bytes, which digests cover, or `None` if the header is invalid.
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

    pub(super) fn read<'a>(
        mut reader: Reader<'a>,
        omit: impl FnMut(EncodedSibling<'a>, &mut Reader<'a>) -> bool,
    ) -> Result<Self, CodecError> {
        reader.version("stored record", RECORD_VERSION)?;
        let current_actor = match reader.byte("a record's flags")? {
            0 => None,
            FLAG_CURRENT_ACTOR => Some(reader.actor()?),
            _ => return Err(CodecError::NotCanonical("a record has unknown flags")),
        };
        let set = SiblingSet::read_omitting(reader, omit)?;
        if current_actor.is_some_and(|actor| !set.context().has_contiguous_dots(actor)) {
            return Err(CodecError::NotCanonical("a record has no dot of its current actor"));
        }
        Ok(Self { set, current_actor })
    }
}
