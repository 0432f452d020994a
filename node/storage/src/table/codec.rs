//! Block compression.
//!
//! Each block records its own codec, so a table may mix codecs and a store may change its setting.
//! LZ4 (block format) is used because it decodes a 4 KiB block in about a microsecond. A block that
//! shrinks by less than an eighth is stored uncompressed, since the saving would not justify
//! decoding it on every read. Layout: `docs/internals/storage-format.md`, "Blocks".

use super::writer::BLOCK_MAX_BYTES;
use lz4_flex::block::{
    CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size,
};

/// The maximum factor by which LZ4 data expands when decompressed.
const LZ4_MAX_GROWTH: usize = 255;
/// Size of the uncompressed length that precedes the LZ4 block.
const LENGTH_BYTES: usize = 4;

/// Upper bound on consecutive blocks stored without trying compression.
const SKIP_MAX: u32 = 15;

/// A larger value is compressed only if one of its samples shrinks.
const UNSAMPLED_MAX_BYTES: usize = 4 << 20;
/// Four times the distance over which LZ4 finds repetitions.
const SAMPLE_BYTES: usize = 256 << 10;
/// One in this many pieces of a value is a sample.
const SAMPLE_STEP: usize = 8;

/// How new data blocks are compressed. Reads support every codec, regardless of this setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// No compression.
    None,
    /// LZ4 where it saves at least an eighth.
    #[default]
    Lz4,
}

pub(crate) struct Compressor {
    /// `None` if compression is off.
    table: Option<CompressTable>,
    incompressible_streak: u32,
    /// Number of upcoming blocks to store without trying compression.
    skip: u32,
}

impl Compressor {
    pub(crate) fn new(compression: Compression) -> Self {
        let table = match compression {
            Compression::None => None,
            Compression::Lz4 => Some(CompressTable::small()),
        };
        Compressor { table, incompressible_streak: 0, skip: 0 }
    }

    /// Compresses a block, or returns `None` if that saves too little. After repeated failures,
    /// skips up to [`SKIP_MAX`] blocks, because incompressible values tend to cluster.
    pub(crate) fn compress(&mut self, content: &[u8]) -> Option<Vec<u8>> {
        if self.skip > 0 {
            self.skip -= 1;
            return None;
        }
        let compressed = self.try_compress(content);
        self.incompressible_streak =
            if compressed.is_some() { 0 } else { (self.incompressible_streak + 1).min(SKIP_MAX) };
        self.skip = self.incompressible_streak.saturating_sub(1);
        compressed
    }

    /// Tries samples of a very large value, since a failed attempt takes twice its memory again.
    pub(crate) fn may_shrink(&mut self, value: &[u8]) -> bool {
        let mut samples = value.chunks(SAMPLE_BYTES).step_by(SAMPLE_STEP);
        value.len() <= UNSAMPLED_MAX_BYTES
            || samples.any(|sample| self.try_compress(sample).is_some())
    }

    fn try_compress(&mut self, content: &[u8]) -> Option<Vec<u8>> {
        let table = self.table.as_mut()?;
        let length = u32::try_from(content.len()).ok()?;
        let mut out = vec![0; LENGTH_BYTES + get_maximum_output_size(content.len())];
        out[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        let written = compress_into_with_table(content, &mut out[LENGTH_BYTES..], table).ok()?;
        out.truncate(LENGTH_BYTES + written);
        (out.len() <= content.len() - content.len() / 8).then_some(out)
    }
}

/// Returns the uncompressed length that a block declares, or `None` if it is impossibly large.
pub(crate) fn decompressed_len(stored: &[u8]) -> Option<usize> {
    let (length, compressed) = stored.split_first_chunk()?;
    let length = u32::from_le_bytes(*length) as usize;
    let possible =
        compressed.len().saturating_mul(LZ4_MAX_GROWTH).min(BLOCK_MAX_BYTES as usize * 2);
    (length <= possible).then_some(length)
}

/// Returns `None` if `stored` is not a valid compressed block.
pub(crate) fn decompress(stored: &[u8]) -> Option<Vec<u8>> {
    let mut content = vec![0; decompressed_len(stored)?];
    decompress_to(stored, &mut content).then_some(content)
}

/// Decompresses into `content`. Returns false if `stored` is invalid or has another length.
pub(crate) fn decompress_to(stored: &[u8], content: &mut [u8]) -> bool {
    decompressed_len(stored) == Some(content.len())
        && decompress_into(&stored[LENGTH_BYTES..], content).is_ok_and(|n| n == content.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn compression_round_trips(
            pattern in prop::collection::vec(any::<u8>(), 1..40), times in 1usize..4000,
        ) {
            let content = pattern.repeat(times);
            let mut compressor = Compressor::new(Compression::Lz4);
            for _ in 0..2 {
                if let Some(compressed) = compressor.compress(&content) {
                    prop_assert!(compressed.len() <= content.len() - content.len() / 8);
                    prop_assert_eq!(decompressed_len(&compressed), Some(content.len()));
                    prop_assert_eq!(decompress(&compressed), Some(content.clone()));
                } else {
                    prop_assert!(times * pattern.len() < 100 || times < 3);
                }
            }
        }

        #[test]
        fn any_bytes_are_read_without_panic(stored in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = decompress(&stored);
        }
    }

    #[test]
    fn compression_skips_noise_and_rejects_wrong_length() {
        let mut word = 1u64;
        let noise: Vec<u8> = (0..4096)
            .map(|_| {
                word = word.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (word >> 56) as u8
            })
            .collect();
        let mut compressor = Compressor::new(Compression::Lz4);
        assert_eq!(compressor.compress(&noise), None);
        assert!(
            compressor.compress(&[0; 4096]).is_some(),
            "one incompressible block causes no skipping"
        );
        for _ in 0..200 {
            assert_eq!(compressor.compress(&noise), None);
        }
        let untried = (0..200).position(|_| compressor.compress(&[0; 4096]).is_some());
        assert!(untried.is_some_and(|blocks| blocks <= SKIP_MAX as usize), "{untried:?}");
        assert!(compressor.compress(&[0; 4096]).is_some(), "a success resets the skipping");
        assert_eq!(Compressor::new(Compression::None).compress(&[0; 4096]), None);
        let compressed = compressor.compress(&[0; 4096]).unwrap();
        for wrong in [0u32, 4095, 4097, u32::MAX] {
            let mut changed = compressed.clone();
            changed[..4].copy_from_slice(&wrong.to_le_bytes());
            assert_eq!(decompress(&changed), None, "{wrong}");
        }
    }
}
