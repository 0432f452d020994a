//! The commit log's record format, which distinguishes a torn tail from corruption.
//!
//! Layout (little endian): `crc32c u32 | body length u32 | kind u8 | synced u32 | sequence u64 |
//! key length u16 | key | value`. The checksum covers the rest of the record, the segment id and
//! the record's offset.
//!
//! `synced` is the durable length of the segment when the record was written. If a valid record's
//! `synced` is past an invalid record, the invalid one was once durable and is therefore corrupt.
//! Without such proof, it is the torn tail of an unacknowledged write.

use crate::envelope::{positional_crc, u32_at, u64_at};
use crate::key::TableKey;
use bytes::Bytes;

/// Bytes before the body.
pub(crate) const HEADER_BYTES: usize = 21;

const PUT: u8 = 1;
const ERASE: u8 = 2;
const DROP: u8 = 3;
const PATCH: u8 = 4;
const FRAGMENT: u8 = 5;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) sequence: u64,
    pub(crate) key: TableKey,
    pub(crate) change: LoggedChange,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LoggedChange {
    Put(Bytes),
    /// Applies this [patch](super::patch) to the key's previous value.
    Patch(Bytes),
    /// An [encoded fragment](crate::version::encode_fragment).
    Fragment(Bytes),
    Erase,
    /// Erases the range from the record's key up to, but excluding, this key. `None` is unbounded.
    Drop(Option<TableKey>),
}

/// A borrowed [`LoggedChange`], so that encoding copies the value only once.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ChangeRef<'a> {
    Put(&'a [u8]),
    Patch(&'a [u8]),
    Fragment(&'a [u8]),
    Erase,
    Drop(Option<&'a TableKey>),
}

impl<'a> ChangeRef<'a> {
    pub(crate) fn from_value(value: Option<&'a Bytes>) -> Self {
        value.map_or(Self::Erase, |value| Self::Put(value))
    }

    fn kind(self) -> u8 {
        match self {
            Self::Put(_) => PUT,
            Self::Patch(_) => PATCH,
            Self::Fragment(_) => FRAGMENT,
            Self::Erase => ERASE,
            Self::Drop(_) => DROP,
        }
    }

    fn body(self) -> &'a [u8] {
        match self {
            Self::Put(bytes) | Self::Patch(bytes) | Self::Fragment(bytes) => bytes,
            Self::Erase => &[],
            // No key is empty, so an empty bound can mean unbounded.
            Self::Drop(to) => to.map_or(&[], TableKey::as_bytes),
        }
    }
}

/// Appends an encoded record to `out`. It is valid only if written to `segment` at `offset`.
pub(crate) fn encode(
    out: &mut Vec<u8>,
    (sequence, key, change): (u64, &TableKey, ChangeRef<'_>),
    (segment, offset): (u64, u64),
    synced: u32,
) {
    let start = out.len();
    let (key, bytes) = (key.as_bytes(), change.body());
    let mut header = [0; HEADER_BYTES + 2];
    header[4..8].copy_from_slice(&((2 + key.len() + bytes.len()) as u32).to_le_bytes());
    header[8] = change.kind();
    header[9..13].copy_from_slice(&synced.to_le_bytes());
    header[13..21].copy_from_slice(&sequence.to_le_bytes());
    header[21..].copy_from_slice(&(key.len() as u16).to_le_bytes());
    out.reserve(header.len() + key.len() + bytes.len());
    out.extend_from_slice(&header);
    out.extend_from_slice(key);
    out.extend_from_slice(bytes);
    let crc = positional_crc(&[&out[start + 4..]], segment, offset);
    out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
}

/// Returns the encoded size of a put, or of an erase for `None`.
pub(crate) fn stored_bytes(key: &TableKey, value: Option<&Bytes>) -> usize {
    framed_bytes(key, ChangeRef::from_value(value))
}

pub(crate) fn framed_bytes(key: &TableKey, change: ChangeRef<'_>) -> usize {
    HEADER_BYTES + 2 + key.as_bytes().len() + change.body().len()
}

pub(crate) struct DecodedRecord {
    pub(crate) record: Record,
    pub(crate) length: usize,
    /// The durable length of the segment when the record was written.
    pub(crate) synced: u64,
}

/// Returns the length that the unverified header at `offset` declares. Returns `None` if the header
/// is implausible or the record would extend past the segment.
pub(crate) fn framed_length(segment: &[u8], offset: usize) -> Option<usize> {
    let header = segment.get(offset..offset.checked_add(HEADER_BYTES)?)?;
    let (body_bytes, kind) = (u32_at(header, 4) as usize, header[8]);
    let length = HEADER_BYTES.checked_add(body_bytes)?;
    let in_bounds = offset.checked_add(length)? <= segment.len();
    (matches!(kind, PUT | ERASE | DROP | PATCH | FRAGMENT) && body_bytes >= 2 && in_bounds)
        .then_some(length)
}

pub(crate) fn decode(segment: &Bytes, id: u64, offset: usize) -> Option<DecodedRecord> {
    let length = framed_length(segment, offset)?;
    let frame = segment.get(offset..offset + length)?;
    let (header, kind, synced) = (&frame[..HEADER_BYTES], frame[8], u32_at(frame, 9));
    if positional_crc(&[&frame[4..]], id, offset as u64) != u32_at(header, 0) {
        return None;
    }
    let body = segment.slice(offset + HEADER_BYTES..offset + length);
    let key_bytes = usize::from(u16::from_le_bytes([body[0], body[1]]));
    if body.len() < 2 + key_bytes {
        return None;
    }
    let key = TableKey::from_encoded(body.slice(2..2 + key_bytes)).ok()?;
    let rest = body.slice(2 + key_bytes..);
    let change = match kind {
        PUT => LoggedChange::Put(rest),
        PATCH => LoggedChange::Patch(rest),
        FRAGMENT => LoggedChange::Fragment(rest),
        ERASE => LoggedChange::Erase,
        _ if rest.is_empty() => LoggedChange::Drop(None),
        _ => LoggedChange::Drop(Some(TableKey::from_encoded(rest).ok()?)),
    };
    let record = Record { sequence: u64_at(header, 13), key, change };
    Some(DecodedRecord { record, length, synced: u64::from(synced) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::resync::RecordSearch;
    use proptest::prelude::*;

    impl Record {
        fn change_ref(&self) -> ChangeRef<'_> {
            match &self.change {
                LoggedChange::Put(value) => ChangeRef::Put(value),
                LoggedChange::Erase => ChangeRef::Erase,
                LoggedChange::Patch(patch) => ChangeRef::Patch(patch),
                LoggedChange::Fragment(bytes) => ChangeRef::Fragment(bytes),
                LoggedChange::Drop(to) => ChangeRef::Drop(to.as_ref()),
            }
        }

        fn stored_bytes(&self) -> usize {
            framed_bytes(&self.key, self.change_ref())
        }

        fn encode(&self, out: &mut Vec<u8>, segment: u64, offset: u64, synced: u32) {
            let record = (self.sequence, &self.key, self.change_ref());
            encode(out, record, (segment, offset), synced);
        }
    }

    fn record(sequence: u64, value: Option<&[u8]>) -> Record {
        let key = TableKey::new(sequence, b"bucket", b"key");
        Record {
            sequence,
            key,
            change: value
                .map(Bytes::copy_from_slice)
                .map_or(LoggedChange::Erase, LoggedChange::Put),
        }
    }

    proptest! {
        #[test]
        fn record_decodes_only_at_its_own_position(
            value in prop::option::of(prop::collection::vec(any::<u8>(), 0..40)), synced in 0..100u32,
            drop in prop::option::of(prop::option::of(any::<u64>())),
        ) {
            let (mut record, mut out) = (record(7, value.as_deref()), vec![9; 100]);
            if let Some(to) = drop {
                record.change = LoggedChange::Drop(to.map(TableKey::first_of));
            }
            record.encode(&mut out, 3, 100, synced);
            let segment = Bytes::from(out);
            let found = decode(&segment, 3, 100).unwrap();
            prop_assert_eq!(&found.record, &record);
            prop_assert_eq!((found.length, found.synced), (record.stored_bytes(), u64::from(synced)));
            prop_assert_eq!(segment.len(), 100 + record.stored_bytes());
            prop_assert!(decode(&segment, 4, 100).is_none(), "another segment");
            prop_assert!(decode(&segment.slice(1..), 3, 99).is_none(), "another offset");
        }

        #[test]
        fn decode_never_panics_on_garbage(bytes in prop::collection::vec(any::<u8>(), 0..200), at in 0..220usize) {
            let segment = Bytes::from(bytes);
            decode(&segment, 1, at);
            RecordSearch::new(&segment, 1).proves_damage(at);
        }
    }

    #[test]
    fn decode_detects_every_bit_flip() {
        let mut out = Vec::new();
        record(1, Some(b"value")).encode(&mut out, 1, 0, 0);
        for bit in 0..out.len() * 8 {
            let mut flipped = out.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&Bytes::from(flipped), 1, 0).is_none(), "bit {bit}");
        }
    }

    #[test]
    fn corruption_is_proven_only_by_record_written_after_sync() {
        let first = record(1, Some(b"one"));
        let end = first.stored_bytes();
        for (synced, proof) in [(0, false), (end as u32, true)] {
            let mut out = Vec::new();
            first.encode(&mut out, 1, 0, 0);
            record(2, Some(b"two")).encode(&mut out, 1, end as u64, synced);
            out[HEADER_BYTES] ^= 1;
            let segment = Bytes::from(out);
            assert!(decode(&segment, 1, 0).is_none());
            assert_eq!(RecordSearch::new(&segment, 1).proves_damage(0), proof);
        }
    }
}
