//! Commit log resynchronisation: finds valid records after a corrupted offset, in time linear in
//! the segment size.
//!
//! A record may start at any offset, and values can contain what look like headers of long,
//! overlapping records. Checksumming each in full would take days per segment. CRC is linear, so a
//! long candidate's checksum is derived from prefix checksums kept every few bytes. Only candidates
//! that pass are read as records.

use super::record::{self, decode};
use super::segment::FIRST_RECORD_OFFSET;
use crate::envelope::u32_at;
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, checksum};
use std::cell::OnceCell;

/// Candidates up to this length are decoded directly.
const SHORT_BYTES: usize = 256;
/// The interval between stored prefix checksums.
const PREFIX_STEP_BYTES: usize = 64;
/// The polynomial of CRC-32C, bits reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// The initial CRC register. The checksum is the final register, inverted.
const CRC_INIT: u32 = u32::MAX;

pub(super) struct RecordSearch<'a> {
    segment: &'a Bytes,
    id: u64,
    crcs: OnceCell<PrefixCrcs>,
}

impl<'a> RecordSearch<'a> {
    pub(super) fn new(segment: &'a Bytes, id: u64) -> Self {
        Self { segment, id, crcs: OnceCell::new() }
    }

    pub(super) fn is_valid_record(&self, at: usize) -> bool {
        let Some(length) = record::framed_length(self.segment, at) else { return false };
        let possible = length <= SHORT_BYTES || {
            let crcs = self.crcs.get_or_init(|| PrefixCrcs::new(self.segment));
            let body = crcs.range(self.segment, at + 4, at + length);
            let position = [self.id.to_le_bytes(), (at as u64).to_le_bytes()].concat();
            !crcs.extend(body, &position) == u32_at(self.segment, at)
        };
        possible && decode(self.segment, self.id, at).is_some()
    }

    /// Whether a valid record after `bad` proves that the bytes at `bad` were once durable.
    pub(super) fn proves_damage(&self, bad: usize) -> bool {
        let last = self.segment.len().saturating_sub(record::HEADER_BYTES);
        (bad + 1..last.max(bad + 1)).any(|at| {
            // Do the cheap test first, since most offsets hold no plausible header.
            let synced = u32_at(self.segment, at + 9) as usize;
            synced > bad && synced <= at && self.is_valid_record(at)
        })
    }

    /// Whether the segment header was once durable. It is synced before the first record is
    /// written, so any valid record proves it.
    pub(super) fn proves_header_durable(&self) -> bool {
        self.next_valid_record(FIRST_RECORD_OFFSET).is_some()
    }

    pub(super) fn next_valid_record(&self, from: usize) -> Option<usize> {
        (from..self.segment.len()).find(|at| self.is_valid_record(*at))
    }
}

/// Advances a CRC register over zero bytes. Holds one table for each power-of-two count of zeros,
/// indexed by register bit.
struct ZeroTables([[u32; 32]; 32]);

impl ZeroTables {
    fn new() -> Self {
        let times = |table: &[u32; 32], register: u32| {
            (0..32).filter(|bit| register >> bit & 1 == 1).fold(0, |sum, bit| sum ^ table[bit])
        };
        let one_bit =
            |register: u32| (register >> 1) ^ if register & 1 == 1 { POLYNOMIAL } else { 0 };
        let mut powers = [[0; 32]; 32];
        powers[0] =
            std::array::from_fn(|bit| (0..8).fold(1 << bit, |register, _| one_bit(register)));
        for power in 1..32 {
            let half = powers[power - 1];
            powers[power] = std::array::from_fn(|bit| times(&half, half[bit]));
        }
        Self(powers)
    }

    fn advance(&self, register: u32, zeros: usize) -> u32 {
        let powers = self.0.iter().enumerate().filter(|(power, _)| zeros >> power & 1 == 1);
        powers.fold(register, |register, (_, table)| {
            (0..32).filter(|bit| register >> bit & 1 == 1).fold(0, |sum, bit| sum ^ table[bit])
        })
    }
}

/// The CRC register at every multiple of [`PREFIX_STEP_BYTES`] in a segment.
struct PrefixCrcs {
    zeros: ZeroTables,
    at_steps: Vec<u32>,
}

impl PrefixCrcs {
    fn new(segment: &[u8]) -> Self {
        let mut crcs = Self { zeros: ZeroTables::new(), at_steps: vec![CRC_INIT] };
        let mut register = CRC_INIT;
        for step in segment.chunks(PREFIX_STEP_BYTES) {
            register = crcs.extend(register, step);
            crcs.at_steps.push(register);
        }
        crcs
    }

    /// Returns the register after also processing `bytes`.
    fn extend(&self, register: u32, bytes: &[u8]) -> u32 {
        let from_start = !(checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32);
        from_start ^ self.zeros.advance(register ^ CRC_INIT, bytes.len())
    }

    /// Returns the register for `segment[..offset]`.
    fn up_to(&self, segment: &[u8], offset: usize) -> u32 {
        let step = offset / PREFIX_STEP_BYTES;
        self.extend(self.at_steps[step], &segment[step * PREFIX_STEP_BYTES..offset])
    }

    /// Returns the register for `segment[from..to]` alone.
    fn range(&self, segment: &[u8], from: usize, to: usize) -> u32 {
        let before = self.up_to(segment, from) ^ CRC_INIT;
        self.up_to(segment, to) ^ self.zeros.advance(before, to - from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::TableKey;
    use crate::log::record::{ChangeRef, encode};
    use proptest::prelude::*;

    fn segment(values: &[usize], garbage: usize) -> (Bytes, Vec<usize>) {
        let (mut bytes, mut starts) = (vec![7; garbage], Vec::new());
        for (sequence, length) in values.iter().enumerate() {
            starts.push(bytes.len());
            let value: Vec<u8> = (0..*length).map(|at| (at * 31 + sequence) as u8).collect();
            let key = TableKey::new(sequence as u64, b"bucket", b"key");
            let position = (9, bytes.len() as u64);
            let record = (sequence as u64 + 1, &key, ChangeRef::Put(&value));
            encode(&mut bytes, record, position, position.1 as u32);
        }
        (bytes.into(), starts)
    }

    proptest! {
        #[test]
        fn search_agrees_with_decoding_at_every_offset(
            values in prop::collection::vec(0..1_500usize, 1..6), garbage in 0..200usize,
            flips in prop::collection::vec(any::<prop::sample::Index>(), 0..3),
        ) {
            let (intact, _) = segment(&values, garbage);
            let mut bytes = intact.to_vec();
            for flip in flips {
                let at = flip.index(bytes.len());
                bytes[at] ^= 4;
            }
            let bytes = Bytes::from(bytes);
            let search = RecordSearch::new(&bytes, 9);
            for at in 0..bytes.len() {
                prop_assert_eq!(search.is_valid_record(at), decode(&bytes, 9, at).is_some(), "{}", at);
            }
        }
    }

    #[test]
    fn search_finds_long_records_only_at_their_position() {
        let (bytes, starts) = segment(&[100_000, 3, 70_000], 50);
        let search = RecordSearch::new(&bytes, 9);
        assert_eq!(search.next_valid_record(0), Some(50));
        assert_eq!(search.next_valid_record(51), Some(starts[1]));
        assert!(starts.iter().all(|at| search.is_valid_record(*at)));
        assert!(search.proves_damage(0) && !search.proves_damage(starts[2]));
        let other = RecordSearch::new(&bytes, 8);
        assert_eq!(other.next_valid_record(0), None);
    }

    #[test]
    fn search_ignores_overlapping_fake_headers() {
        // A header every 64 bytes, each claiming the rest of the segment.
        let mut bytes = vec![0; 1 << 20];
        let headers = || (0..(1 << 20) / 64 - 1).map(|head| head * 64);
        for at in headers() {
            let length = (bytes.len() - at - record::HEADER_BYTES) as u32;
            bytes[at + 4..at + 8].copy_from_slice(&length.to_le_bytes());
            bytes[at + 8] = 1;
            bytes[at + 9..at + 13].copy_from_slice(&1u32.to_le_bytes());
        }
        let segment = Bytes::from(bytes.clone());
        assert!(headers().all(|at| record::framed_length(&segment, at).is_some()));
        assert!(!RecordSearch::new(&segment, 1).proves_damage(0));
        let at = 64 * 5_000;
        let crc = crate::envelope::positional_crc(&[&bytes[at + 4..]], 1, at as u64);
        bytes[at..at + 4].copy_from_slice(&crc.to_le_bytes());
        // The key is empty, which is invalid: a matching checksum alone does not make a record.
        let segment = Bytes::from(bytes.clone());
        assert!(!RecordSearch::new(&segment, 1).proves_damage(0));
        bytes[at + 21] = 9;
        let crc = crate::envelope::positional_crc(&[&bytes[at + 4..]], 1, at as u64);
        bytes[at..at + 4].copy_from_slice(&crc.to_le_bytes());
        let segment = Bytes::from(bytes);
        let search = RecordSearch::new(&segment, 1);
        assert!(search.proves_damage(0) && search.next_valid_record(0) == Some(at));
    }
}
