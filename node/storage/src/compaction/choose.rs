//! Picks the next compaction, as a pure function of the tables in each level.
//!
//! Compaction is leveled. Level 0 holds flushed memtables, which overlap. Every deeper level is
//! sorted, disjoint and `ratio` times as large as the one above it. As with RocksDB's dynamic level
//! sizes, the largest level sets the targets of the levels above it. Together they hold about
//! 1/(ratio - 1) of its size, which also bounds the space taken by superseded versions.
//!
//! Level 0 is merged into the *base*, the first deeper level that has a target. The merge waits
//! until level 0 has as many bytes as it overlaps in the base, within a minimum and a maximum
//! number of tables. Once the base reaches twice the minimum level size, a new base is added above
//! it. Otherwise each merge of a few level 0 tables would rewrite more and more overlapping data.
//!
//! Read amplification is bounded: while compaction keeps up, a read checks fewer than `level0_most`
//! tables in level 0, and one table in each of the few levels in use.
//!
//! Invariants of a [`Choice`]:
//!
//! - Its inputs are all of level 0, or one table of a deeper level plus neighbors that add no
//!   overlap, together with every table that they overlap in the output level.
//! - No input is being compacted.
//! - The levels between the input and the output level are empty.
//!
//! Every older version of an input key is therefore in the inputs or below the output level.

use crate::options::StoreOptions;
use crate::table::{TableId, TableMeta};
use std::collections::BTreeSet;

pub use crate::options::LEVELS;

const DEEPEST: usize = LEVELS - 1;
/// The base level may grow to this multiple of the minimum level size.
const BASE_MAX_GROWTH: u64 = 2;
/// Level 0 is merged once it has one erase marker per this many values in the store. This also
/// bounds the data rewritten per erase marker.
const VALUES_PER_ERASURE: u64 = 4;
/// Neighbors are added to a compaction until its inputs reach this multiple of the table size.
const ENLARGE_TABLES: u64 = 10;

/// The settings that shape the levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Minimum number of level 0 tables to merge. They must also have as many bytes as they overlap
    /// in the base level.
    pub level0_tables: usize,
    /// Number of level 0 tables that forces a merge, regardless of overlap.
    pub level0_most: usize,
    /// Smallest target of a level in bytes.
    pub base_bytes: u64,
    /// Growth from one level to the next, at least 2.
    pub ratio: u64,
    /// Target size of a table in bytes.
    pub table_bytes: u64,
}

impl From<&StoreOptions> for Limits {
    fn from(options: &StoreOptions) -> Self {
        Limits {
            level0_tables: options.level0_tables,
            level0_most: options.level0_max_tables(),
            base_bytes: options.level1_bytes,
            ratio: options.level_ratio,
            table_bytes: options.table_bytes,
        }
    }
}

/// Why tables were chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// Level 0 has too many tables for reads.
    Level0Count,
    /// A level is larger than its target.
    LevelSize,
    /// At least half of a table's entries are erase markers, or much of the store is erased or
    /// superseded. The space is reclaimed without waiting for more writes.
    Erasures,
    /// A table is rewritten within its level, because a range drop hides part of it or it lacks the
    /// bucket filter.
    Dropped,
}

/// A planned compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The input level.
    pub level: usize,
    /// The output level: deeper than `level`, except for [`Reason::Dropped`].
    pub output_level: usize,
    /// The input tables of `level`, followed by those of `output_level`.
    pub inputs: Vec<TableId>,
    /// Whether this is a trivial move: the inputs overlap nothing, so they change level without
    /// being rewritten.
    pub moves: bool,
    pub bytes: u64,
    pub reason: Reason,
}

/// The target size of each level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Targets {
    /// The level into which level 0 is merged.
    pub base: usize,
    /// Target of each level in bytes; 0 for levels that should be empty and for level 0.
    pub bytes: [u64; LEVELS],
}

fn size(level: &[TableMeta]) -> u64 {
    level.iter().map(|table| table.bytes).sum()
}

/// Computes the targets from the current level sizes.
pub fn targets(levels: &[Vec<TableMeta>], limits: &Limits) -> Targets {
    let sizes: Vec<u64> = levels.iter().map(|level| size(level)).collect();
    let largest = sizes.iter().skip(1).copied().max().unwrap_or(0);
    let ratio = limits.ratio.max(2);
    let mut bytes = [0; LEVELS];
    let mut base = DEEPEST;
    bytes[base] = largest.max(limits.base_bytes);
    while base > 1 && bytes[base] > limits.base_bytes.saturating_mul(BASE_MAX_GROWTH) {
        bytes[base - 1] = (bytes[base] / ratio).max(limits.base_bytes);
        base -= 1;
    }
    // The base may not lie below a nonempty level, or newer data would end up below older versions.
    let highest_used = sizes.iter().skip(1).position(|bytes| *bytes > 0).map_or(base, |at| at + 1);
    Targets { base: base.min(highest_used), bytes }
}

fn level0_is_due(levels: &[Vec<TableMeta>], base: usize, limits: &Limits) -> bool {
    let upper = tables(levels, 0);
    let overlap_bytes = || size(overlapped(tables(levels, base), &Vec::from_iter(upper)));
    upper.len() >= limits.level0_tables
        && (upper.len() >= limits.level0_most || size(upper) >= overlap_bytes())
}

/// Whether level 0 has enough erase markers to be merged without waiting for more writes.
fn level0_has_many_erasures(levels: &[Vec<TableMeta>]) -> bool {
    let erasures: u64 = tables(levels, 0).iter().map(|table| table.erasures).sum();
    let values: u64 =
        levels.iter().flatten().map(|table| table.entries.saturating_sub(table.erasures)).sum();
    erasures > 0 && erasures.saturating_mul(VALUES_PER_ERASURE) >= values
}

/// Returns the compaction backlog: the total bytes by which levels exceed their targets. Level 0
/// counts once its merge is due.
pub fn debt(levels: &[Vec<TableMeta>], limits: &Limits) -> u64 {
    let targets = targets(levels, limits);
    let over = |(level, tables): (usize, &Vec<TableMeta>)| match level {
        0 if !level0_is_due(levels, targets.base, limits) => 0,
        0 => size(tables),
        _ => size(tables).saturating_sub(targets.bytes[level.min(DEEPEST)]),
    };
    levels.iter().take(DEEPEST).enumerate().map(over).sum()
}

/// Returns the next compaction, or `None` if every level is within its target or the tables to
/// merge are busy.
///
/// `levels[0]` may be in any order; deeper levels are sorted by key. `busy` holds the inputs of
/// running compactions.
pub fn choose(
    levels: &[Vec<TableMeta>],
    limits: &Limits,
    busy: &BTreeSet<TableId>,
) -> Option<Choice> {
    let targets = targets(levels, limits);
    let mut candidates: Vec<(u128, usize)> = Vec::new();
    for (level, tables) in levels.iter().enumerate().take(DEEPEST) {
        let idle: u64 = tables.iter().filter(|t| !busy.contains(&t.id)).map(|t| t.bytes).sum();
        let (over, permille) = match (level, targets.bytes[level]) {
            (0, _) => {
                let limit = limits.level0_tables.max(1);
                (
                    level0_is_due(levels, targets.base, limits),
                    tables.len() as u128 * 1000 / limit as u128,
                )
            }
            // A level without a target must be emptied. The lowest score lets level 0 go first.
            (_, 0) => (idle > 0, 1000),
            (_, target) => (idle > target, u128::from(idle) * 1000 / u128::from(target)),
        };
        if over {
            candidates.push((permille, level));
        }
    }
    candidates.sort_by_key(|(permille, level)| (std::cmp::Reverse(*permille), *level));
    candidates
        .iter()
        .find_map(|(_, level)| match level {
            0 => choose_level0(levels, targets.base, busy, Reason::Level0Count),
            _ => choose_deeper(levels, *level, limits, busy, Reason::LevelSize),
        })
        .or_else(|| {
            (1..DEEPEST)
                .find_map(|level| choose_deeper(levels, level, limits, busy, Reason::Erasures))
        })
        .or_else(|| {
            level0_has_many_erasures(levels)
                .then(|| choose_level0(levels, targets.base, busy, Reason::Erasures))?
        })
}

/// Returns the next step of a full compaction, which leaves one level and no superseded versions.
pub(crate) fn push_down(
    levels: &[Vec<TableMeta>],
    limits: &Limits,
    busy: &BTreeSet<TableId>,
) -> Option<Choice> {
    let from_deeper_level = || {
        (1..DEEPEST).find_map(|level| choose_deeper(levels, level, limits, busy, Reason::LevelSize))
    };
    let choice = choose_level0(levels, targets(levels, limits).base, busy, Reason::Erasures)
        .or_else(from_deeper_level)?;
    Some(Choice { reason: Reason::Erasures, ..choice })
}

fn tables(levels: &[Vec<TableMeta>], level: usize) -> &[TableMeta] {
    levels.get(level).map_or(&[], Vec::as_slice)
}

/// Returns the tables of the sorted level `lower` that overlap the key range spanned by `upper`.
fn overlapped<'a>(lower: &'a [TableMeta], upper: &[&TableMeta]) -> &'a [TableMeta] {
    let (Some(first), Some(last)) =
        (upper.iter().map(|t| &t.first).min(), upper.iter().map(|t| &t.last).max())
    else {
        return &[];
    };
    let from = lower.partition_point(|table| table.last < *first);
    let to = lower.partition_point(|table| table.first <= *last);
    &lower[from..to.max(from)]
}

fn build(
    (level, output_level): (usize, usize),
    upper: &[&TableMeta],
    lower: &[TableMeta],
    reason: Reason,
) -> Choice {
    let all = upper.iter().copied().chain(lower);
    let (inputs, bytes) = (all.clone().map(|t| t.id).collect(), all.map(|t| t.bytes).sum());
    // Level 0 tables overlap each other, so only a single one can be moved without a rewrite.
    let moves = lower.is_empty() && (level > 0 || upper.len() == 1);
    Choice { level, output_level, inputs, moves, bytes, reason }
}

fn choose_level0(
    levels: &[Vec<TableMeta>],
    base: usize,
    busy: &BTreeSet<TableId>,
    reason: Reason,
) -> Option<Choice> {
    let upper: Vec<&TableMeta> = tables(levels, 0).iter().collect();
    let lower = overlapped(tables(levels, base), &upper);
    let free = upper.iter().copied().chain(lower).all(|table| !busy.contains(&table.id));
    (free && !upper.is_empty()).then(|| build((0, base), &upper, lower, reason))
}

/// Picks the table of `level` with the least overlap in the next level, relative to its own size.
fn choose_deeper(
    levels: &[Vec<TableMeta>],
    level: usize,
    limits: &Limits,
    busy: &BTreeSet<TableId>,
    reason: Reason,
) -> Option<Choice> {
    let (upper, lower) = (tables(levels, level), tables(levels, level + 1));
    let idle = |table: &TableMeta| !busy.contains(&table.id);
    let candidates = upper.iter().filter(|table| {
        idle(table) && (reason != Reason::Erasures || table.erasures * 2 >= table.entries)
    });
    let (_, _, seed) = candidates
        .filter_map(|table| {
            let below = overlapped(lower, &[table]);
            let cost = u128::from(size(below)) * 1000 / u128::from(table.bytes.max(1));
            below.iter().all(idle).then_some((cost, table.id, table))
        })
        .min_by_key(|(cost, id, _)| (*cost, *id))?;
    let below = overlapped(lower, &[seed]);
    let chosen = enlarge(upper, seed, below, limits, busy);
    Some(build((level, level + 1), &chosen, below, reason))
}

/// Returns `seed` and its neighbors that lie entirely within the key range of `below`. Including
/// them rewrites no extra table of the next level.
fn enlarge<'a>(
    upper: &'a [TableMeta],
    seed: &'a TableMeta,
    below: &[TableMeta],
    limits: &Limits,
    busy: &BTreeSet<TableId>,
) -> Vec<&'a TableMeta> {
    let (Some(low), Some(high)) = (below.first(), below.last()) else { return vec![seed] };
    let mut budget =
        limits.table_bytes.saturating_mul(ENLARGE_TABLES).saturating_sub(seed.bytes + size(below));
    upper
        .iter()
        .filter(|table| {
            if table.id == seed.id {
                return true;
            }
            let inside = table.first >= low.first && table.last <= high.last;
            let include = inside && !busy.contains(&table.id) && table.bytes <= budget;
            if include {
                budget -= table.bytes;
            }
            include
        })
        .collect()
}

/// The key ranges below a compaction's output level, which may hold older versions. They decide
/// whether an erase marker can be dropped. Built once per compaction.
#[derive(Clone, Debug, Default)]
pub struct Below {
    levels: Vec<Vec<(bytes::Bytes, bytes::Bytes)>>,
}

impl Below {
    /// Collects the key ranges below the output level of `choice`.
    pub fn new(levels: &[Vec<TableMeta>], choice: &Choice) -> Self {
        let range = |table: &TableMeta| (table.first.clone(), table.last.clone());
        let deeper_levels = levels.iter().skip(choice.output_level + 1);
        Below { levels: deeper_levels.map(|level| level.iter().map(range).collect()).collect() }
    }

    /// Whether a deeper level may hold an older version of the encoded key.
    pub fn may_hold(&self, key: &[u8]) -> bool {
        self.levels.iter().any(|level| {
            let at = level.partition_point(|(_, last)| last.as_ref() < key);
            level.get(at).is_some_and(|(first, _)| first.as_ref() <= key)
        })
    }
}

#[cfg(test)]
mod tests;
