//! The Bloom filter of an SSTable, which rules out absent keys without reading a data block.
//!
//! This is a split-block Bloom filter (Putze, Sanders, Singler 2007), laid out as in Apache
//! Parquet: an array of 32-byte blocks. The upper half of a key's 64-bit hash selects a block, and
//! the lower half selects one bit in each of its eight words. A lookup touches one cache line, and
//! the layout is simple enough to specify permanently in `docs/internals/storage-format.md`. The
//! hash is xxh3-64 with seed 0 over the encoded table key.
//!
//! On disk the array is split into pages with their own checksums. Invariant: a page is used only
//! after its checksum was verified, and an unreadable page matches every key. Corruption can
//! therefore cost a block read, but never hides a key.

use super::frame::BlockHandle;
use super::index::Reservation;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const BLOCK_BYTES: usize = 32;
pub(crate) const PAGE_BLOCKS: u64 = 128;
/// Content bytes of a full page.
pub(crate) const PAGE_BYTES: usize = BLOCK_BYTES * PAGE_BLOCKS as usize;
/// Identifies this filter type in the table properties.
pub(crate) const KIND_SPLIT_BLOCK: u8 = 1;
/// Gives about 0.13 % false positives, so a lookup that checks six tables reads none of them
/// needlessly in 99 % of cases.
pub const DEFAULT_BITS_PER_KEY: u32 = 16;

/// Odd multipliers, one for each word of a block; part of the format.
const SALTS: [u32; 8] = [
    0x47b6_137b,
    0x4497_4d91,
    0x8824_ad5b,
    0xa2b7_289d,
    0x7054_95c7,
    0x2df1_424b,
    0x9efc_4947,
    0x5c6b_fb31,
];

#[inline]
pub(crate) fn filter_hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

/// Returns the index of a hash's block in a filter of `blocks` blocks.
#[inline]
pub(crate) fn block_index(hash: u64, blocks: u64) -> u64 {
    ((hash >> 32) * blocks) >> 32
}

/// Returns the hash's bit mask for each word of its block.
#[inline]
pub(super) fn bit_masks(hash: u64) -> [u32; 8] {
    SALTS.map(|salt| 1 << ((hash as u32).wrapping_mul(salt) >> 27))
}

/// Whether the filter block that starts `block` may contain the hash. True if `block` is too short.
#[inline]
pub(crate) fn may_contain(block: &[u8], hash: u64) -> bool {
    block.first_chunk().is_none_or(|line| contains_all(line, hash))
}

/// Checks all eight words: an early exit would be mispredicted half the time and cost more.
#[inline]
fn contains_all(line: &[u8; BLOCK_BYTES], hash: u64) -> bool {
    let (words, _) = line.as_chunks::<4>();
    let words = words.iter().zip(bit_masks(hash));
    words.fold(0, |missing, (word, bit)| missing | (!u32::from_le_bytes(*word) & bit)) == 0
}

/// A filter block, aligned so that it lies in one cache line.
#[derive(Clone, Copy)]
#[repr(align(32))]
struct AlignedBlock([u8; BLOCK_BYTES]);

/// A table's whole filter in memory. Damaged pages have all bits set.
pub(crate) struct ResidentFilter {
    blocks: Vec<AlignedBlock>,
    _reservation: Reservation,
}

impl ResidentFilter {
    pub(crate) fn new(blocks: usize, reservation: Reservation) -> Self {
        ResidentFilter { blocks: Vec::with_capacity(blocks), _reservation: reservation }
    }

    /// Appends the page stored at `handle`. `page` is `None` if it was damaged.
    pub(crate) fn push(&mut self, page: Option<&[u8]>, handle: BlockHandle) {
        let blocks = (handle.len as usize).saturating_sub(super::frame::SEAL_BYTES) / BLOCK_BYTES;
        let (stored, _) = page.unwrap_or_default().as_chunks::<BLOCK_BYTES>();
        let line = |block| AlignedBlock(stored.get(block).copied().unwrap_or([0xff; BLOCK_BYTES]));
        self.blocks.extend((0..blocks).map(line));
    }

    /// Prefetches the block that [`may_contain`](Self::may_contain) will check, by reading a byte.
    #[inline]
    pub(crate) fn prefetch(&self, hash: u64) -> u8 {
        self.blocks
            .get(block_index(hash, self.blocks.len() as u64) as usize)
            .map_or(0, |line| line.0[0])
    }

    #[inline]
    pub(crate) fn may_contain(&self, hash: u64) -> bool {
        let line = self.blocks.get(block_index(hash, self.blocks.len() as u64) as usize);
        line.is_none_or(|line| contains_all(&line.0, hash))
    }
}

/// Collects hashes while a table is written; the size is known only at the end.
pub(crate) struct FilterBuilder {
    hashes: Vec<u64>,
    bits_per_key: u32,
}

impl FilterBuilder {
    /// A filter with about `bits_per_key` bits for each key (at least 1).
    pub(crate) fn new(bits_per_key: u32) -> Self {
        FilterBuilder { hashes: Vec::new(), bits_per_key: bits_per_key.max(1) }
    }

    /// Adds a key. Duplicates are harmless.
    pub(crate) fn add(&mut self, key: &[u8]) {
        self.hashes.push(filter_hash(key));
    }

    /// Adds a hash that is not a key's, such as an entry of the bucket filter.
    pub(crate) fn add_hash(&mut self, hash: u64) {
        self.hashes.push(hash);
    }

    /// Returns the encoded filter, which has at least one block.
    pub(crate) fn finish(&self) -> Vec<u8> {
        let bits = self.hashes.len() as u64 * u64::from(self.bits_per_key);
        // The upper half of the hash must be able to address every block.
        let blocks = bits.div_ceil(8 * BLOCK_BYTES as u64).clamp(1, u64::from(u32::MAX));
        let mut filter = vec![0; blocks as usize * BLOCK_BYTES];
        for hash in &self.hashes {
            let start = block_index(*hash, blocks) as usize * BLOCK_BYTES;
            for (salt, word) in
                SALTS.iter().zip(filter[start..start + BLOCK_BYTES].as_chunks_mut::<4>().0)
            {
                let bit = (*hash as u32).wrapping_mul(*salt) >> 27;
                word[(bit / 8) as usize] |= 1 << (bit % 8);
            }
        }
        filter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contains_all(filter: &[u8], key: &[u8]) -> bool {
        let hash = filter_hash(key);
        let start = block_index(hash, (filter.len() / BLOCK_BYTES) as u64) as usize * BLOCK_BYTES;
        may_contain(&filter[start..], hash)
    }

    #[test]
    fn bloom_filter_layout_is_stable() {
        // These values may never change: stored filters depend on them.
        let mut builder = FilterBuilder::new(12);
        for key in [&b"alpha"[..], b"beta", b"gamma"] {
            builder.add(key);
        }
        assert_eq!(filter_hash(b"alpha"), 0xbe69_03b5_f625_ab5a);
        let filter = builder.finish();
        assert_eq!(filter.len(), BLOCK_BYTES);
        assert_eq!(crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &filter), 0xa1c0_0a8c);
    }

    #[test]
    fn bloom_filter_has_no_false_negatives_and_few_false_positives() {
        for (bits, max_rate) in [(10, 0.016), (12, 0.0075), (16, 0.0022), (20, 0.0008)] {
            let mut worst = 0.0f64;
            for keys in [1u64, 10, 1000, 50_000] {
                let mut builder = FilterBuilder::new(bits);
                for key in 0..keys {
                    builder.add(&key.to_be_bytes());
                }
                let filter = builder.finish();
                assert!((0..keys).all(|key| contains_all(&filter, &key.to_be_bytes())));
                let absent_keys = 200_000u64;
                let passed = (keys..keys + absent_keys)
                    .filter(|key| contains_all(&filter, &key.to_be_bytes()))
                    .count();
                worst = worst.max(passed as f64 / absent_keys as f64);
            }
            println!("false positives at {bits} bits a key: {:.3} %", worst * 100.0);
            assert!(worst <= max_rate, "{bits} bits: {worst}");
        }
    }
}
