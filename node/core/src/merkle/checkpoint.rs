//! Serializes a tree for the sidecar that the storage engine writes with each flush. Version 1,
//! little-endian.
//!
//! ```text
//! tree  = version(1) bits(1) tree key fingerprint(8) unverified(4) number(4)* chunks(4) chunk*
//! chunk = number(4) filled(2) then, up to 226 filled: (leaf(1) sum(8))*, else sum(8) * 256
//! ```
//! The engine checks its integrity. An unusable checkpoint restores as entirely unverified, which
//! costs a rebuild but never causes a wrong comparison.

use super::position::Subtree;
use super::tree::{CHUNK_LEAVES, MerkleTree};

const VERSION: u8 = 1;
/// With more non-zero leaves than this, the dense encoding is smaller than the sparse one.
const SPARSE_MAX: usize = 226;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreOutcome {
    /// There was no checkpoint because nothing was ever stored, so the empty tree is correct.
    Blank,
    Complete,
    /// The checkpoint is unusable. The whole tree is unverified until it is rebuilt from the data.
    Unknown,
}

impl MerkleTree {
    /// Appends the tree's state to `out`. `fingerprint` identifies the secret key of the digests.
    /// Writers wait while this runs.
    pub fn encode(&self, fingerprint: u64, out: &mut Vec<u8>) {
        // Holding this lock keeps leaves from being repaired while they are encoded.
        let unverified = self.unverified();
        let chunks = self.chunks.iter().enumerate();
        let chunks: Vec<_> = chunks.filter_map(|(at, chunk)| Some((at, chunk.get()?))).collect();
        out.reserve(18 + 4 * unverified.chunks.len() + chunks.len() * (6 + 8 * CHUNK_LEAVES));
        out.extend_from_slice(&[VERSION, self.bits()]);
        out.extend_from_slice(&fingerprint.to_le_bytes());
        out.extend_from_slice(&(unverified.chunks.len() as u32).to_le_bytes());
        unverified.chunks.iter().for_each(|chunk| out.extend_from_slice(&chunk.to_le_bytes()));
        out.extend_from_slice(&(chunks.len() as u32).to_le_bytes());
        for (chunk_index, chunk) in chunks {
            let leaves = chunk.leaves();
            let filled = leaves.iter().filter(|sum| **sum != 0).count();
            out.extend_from_slice(&(chunk_index as u32).to_le_bytes());
            out.extend_from_slice(&(filled as u16).to_le_bytes());
            match filled > SPARSE_MAX {
                true => out.extend_from_slice(leaves.map(u64::to_le_bytes).as_flattened()),
                false => write_sparse_leaves(&leaves, out),
            }
        }
    }

    /// Loads a checkpoint into this tree, which must be new. A deeper checkpoint is folded by
    /// XORing adjacent leaves. A shallower one, or one with another fingerprint, is unusable.
    pub fn restore(&self, stored: Option<&[u8]>, fingerprint: u64) -> RestoreOutcome {
        let Some(bytes) = stored else { return RestoreOutcome::Blank };
        if self.read(&mut ByteReader(bytes), fingerprint).is_some() {
            return RestoreOutcome::Complete;
        }
        // This also covers the leaves that were loaded before the error.
        self.mark_unverified(Subtree { depth: 0, index: 0 });
        RestoreOutcome::Unknown
    }

    fn read(&self, reader: &mut ByteReader<'_>, fingerprint: u64) -> Option<()> {
        let [version, bits] = reader.take()?;
        let extra_bits = bits.checked_sub(self.bits())?;
        if version != VERSION
            || extra_bits > 10
            || u64::from_le_bytes(reader.take()?) != fingerprint
        {
            return None;
        }
        let chunks = u64::from(self.chunk_count()) << extra_bits;
        for _ in 0..reader.read_u32()? {
            let chunk = u64::from(reader.read_u32()?);
            (chunk < chunks).then_some(())?;
            self.unverified().chunks.insert((chunk >> extra_bits) as u32);
        }
        for _ in 0..reader.read_u32()? {
            let chunk = u64::from(reader.read_u32()?);
            let filled = usize::from(u16::from_le_bytes(reader.take()?));
            (chunk < chunks && filled <= CHUNK_LEAVES).then_some(())?;
            let (count, dense) = match filled > SPARSE_MAX {
                true => (CHUNK_LEAVES, true),
                false => (filled, false),
            };
            for at in 0..count {
                let leaf = if dense { at } else { usize::from(reader.take::<1>()?[0]) };
                let sum = u64::from_le_bytes(reader.take()?);
                let leaf = ((chunk as usize * CHUNK_LEAVES) + leaf) >> extra_bits;
                self.toggle_leaf(leaf, sum);
            }
        }
        reader.0.is_empty().then_some(())
    }
}

/// Writes the non-zero leaves, at most [`SPARSE_MAX`], with their indexes. A branch on zero would
/// be unpredictable, so every leaf is written and a zero leaf is overwritten by the next.
fn write_sparse_leaves(leaves: &[u64; CHUNK_LEAVES], out: &mut Vec<u8>) {
    let (mut entries, mut filled) = ([[0; 9]; SPARSE_MAX + 1], 0);
    for (leaf, sum) in leaves.iter().enumerate() {
        entries[filled][0] = leaf as u8;
        entries[filled][1..].copy_from_slice(&sum.to_le_bytes());
        filled += usize::from(*sum != 0);
    }
    out.extend_from_slice(entries[..filled].as_flattened());
}

struct ByteReader<'a>(&'a [u8]);

impl ByteReader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, tail) = self.0.split_first_chunk()?;
        self.0 = tail;
        Some(*taken)
    }

    fn read_u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }
}
