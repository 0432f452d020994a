//! Pages of a hash, set or sorted set.
//!
//! A scan goes by the hash of the name, and its cursor is the next hash. It therefore needs no state
//! on any node, and returns each element that exists throughout exactly once.

use bytes::Bytes;

use super::elements::Elements;
use super::index_range::IndexRange;
use super::resolve::RedisType;
use super::result::Output;

/// As in Redis, a collection up to this length is returned in one page.
pub(super) const SINGLE_PAGE_MAX: u64 = 512;

pub(super) fn scan(all: &Elements, cursor: u64, count: u64) -> Output {
    if cursor == 0 && all.len() as u64 <= count.max(SINGLE_PAGE_MAX) {
        return Output::Page(0, by_rank(all, IndexRange::ALL).into());
    }
    let order = all.by_hash();
    let start = order.partition_point(|(hash, _)| *hash < cursor);
    let last = order.at_rank(start + count.clamp(1, all.len() as u64 + 1) as usize - 1);
    // Names with equal hashes share a page.
    let end =
        last.map_or(order.len(), |((last, _), ())| order.partition_point(|(hash, _)| hash <= last));
    let next = order.at_rank(end).map_or(0, |((hash, _), ())| *hash);
    Output::Page(next, output(all, order.slice(start..end).map(|((_, name), ())| name)).into())
}

/// Returns the elements at these ranks, by score or else by name.
pub(super) fn by_rank(all: &Elements, ranks: IndexRange) -> Output {
    let ranks = ranks.within(all.len());
    match all.kind {
        RedisType::SortedSet => {
            output(all, all.by_score().slice(ranks).map(|((_, name), ())| name))
        }
        _ => output(all, ranks.filter_map(|rank| all.name_at(rank))),
    }
}

fn output<'a>(all: &Elements, names: impl Iterator<Item = &'a Bytes>) -> Output {
    let cells = names.filter_map(|name| Some((name.clone(), all.get(name)?)));
    match all.kind {
        RedisType::Set => Output::Members(cells.map(|(name, _)| name).collect()),
        RedisType::SortedSet => {
            Output::Scored(cells.map(|(name, cell)| (name, cell.score())).collect())
        }
        _ => Output::Fields(cells.map(|(name, cell)| (name, cell.value())).collect()),
    }
}
