//! Simulates the effect of a crash on unsynced data.

use super::tree::{File, Tree};

/// What a crash does to data and names that were not synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// Only the process dies. Unsynced data stays readable, and stays unsynced.
    Process,
    /// All unsynced changes are lost.
    DropAll,
    /// All unsynced changes are kept.
    KeepAll,
    /// Each sector of the given size (512, 4096) and each directory change is kept or lost
    /// independently. Lost sectors within a file read as zeros or garbage.
    Subset(usize),
    /// A random prefix of the directory changes is kept. Each file keeps its unsynced data up to a
    /// sector boundary within its last append, for the given sector size.
    Torn(usize),
}

/// A small seeded generator (SplitMix64), which keeps crashes reproducible.
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number below `bound`; 0 if `bound` is 0.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        (self.next() % (bound.max(1) as u64)) as usize
    }

    fn coin(&mut self) -> bool {
        self.next() & 1 == 1
    }
}

impl Tree {
    pub(super) fn after_crash(&self, crash: Crash, seed: u64) -> Tree {
        let (mut tree, mut rng) = (self.clone(), Rng::new(seed));
        if crash == Crash::Process {
            tree.forget_handles();
            return tree;
        }
        for (_, changes) in std::mem::take(&mut tree.unsynced) {
            let kept_changes = rng.below(changes.len() + 1);
            for (number, change) in changes.into_iter().enumerate() {
                let kept = match crash {
                    Crash::KeepAll | Crash::Process => true,
                    Crash::DropAll => false,
                    Crash::Subset(_) => rng.coin(),
                    Crash::Torn(_) => number < kept_changes,
                };
                if kept {
                    tree.make_durable(change);
                }
            }
        }
        for file in tree.files.values_mut() {
            match crash {
                Crash::KeepAll | Crash::Process => {}
                Crash::DropAll => {
                    undo_overwrites(file, 0);
                    file.bytes.truncate(file.durable);
                }
                Crash::Subset(sector) => lose_sectors(file, sector, &mut rng),
                Crash::Torn(sector) => tear(file, sector, &mut rng),
            }
            for (at, old) in std::mem::take(&mut file.lost_by_failed_sync).into_iter().rev() {
                let end = file.bytes.len().min(at + old.len());
                let at = at.min(end);
                file.bytes[at..end].copy_from_slice(&old[..end - at]);
            }
        }
        tree.into_durable()
    }
}

/// Undoes unsynced overwrites at or after offset `from`.
fn undo_overwrites(file: &mut File, from: usize) {
    for (at, old) in std::mem::take(&mut file.overwritten).into_iter().rev() {
        let skipped = from.saturating_sub(at).min(old.len());
        let at = at + skipped;
        file.bytes[at..at + old.len() - skipped].copy_from_slice(&old[skipped..]);
    }
}

/// Leaves each overwritten sector with new data, old data or garbage. Bytes outside the overwritten
/// range are unchanged.
fn lose_overwritten_sectors(file: &mut File, sector: usize, rng: &mut Rng) {
    for (at, old) in std::mem::take(&mut file.overwritten).into_iter().rev() {
        let mut start = at;
        while start < at + old.len() {
            let end = (start / sector * sector + sector).min(at + old.len());
            if rng.coin() {
                let garbage = rng.coin();
                for offset in start..end {
                    file.bytes[offset] = if garbage { rng.next() as u8 } else { old[offset - at] };
                }
            }
            start = end;
        }
    }
}

fn lose_sectors(file: &mut File, sector: usize, rng: &mut Rng) {
    lose_overwritten_sectors(file, sector, rng);
    if file.bytes.len() == file.durable {
        return;
    }
    // The file length may or may not have been persisted, independently of the data.
    if rng.coin() {
        let kept = file.durable + rng.below(file.bytes.len() - file.durable + 1);
        file.bytes.truncate(kept);
    }
    let mut start = file.durable;
    while start < file.bytes.len() {
        let end = (start / sector * sector + sector).min(file.bytes.len());
        if rng.coin() {
            let garbage = rng.coin();
            for byte in &mut file.bytes[start..end] {
                *byte = if garbage { rng.next() as u8 } else { 0 };
            }
        }
        start = end;
    }
}

fn tear(file: &mut File, sector: usize, rng: &mut Rng) {
    let from = match file.overwritten.is_empty() {
        true => file.last_append.max(file.durable),
        false => file.last_append,
    };
    let sectors = (file.bytes.len() - from).div_ceil(sector) + 1;
    let cut = (from / sector + rng.below(sectors)) * sector;
    undo_overwrites(file, cut);
    file.bytes.truncate(cut.max(file.durable));
}
