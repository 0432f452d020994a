//! Pages and samples of a hash, set or sorted set.
//!
//! A scan goes by the hash of the name, and its cursor is the next hash. It therefore needs no state
//! on any node, and returns each element that exists throughout exactly once.

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::index;

use super::elements::Elements;
use super::resolve::RedisType;
use super::result::Output;

/// As in Redis, a collection up to this length is returned in one page.
pub(super) const SINGLE_PAGE_MAX: u64 = 512;

pub(super) fn scan(all: &Elements, cursor: u64, count: u64) -> Output {
    if cursor == 0 && all.len() as u64 <= count.max(SINGLE_PAGE_MAX) {
        return Output::Page(0, in_order(all).into());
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

/// Returns all elements, by score or else by name.
fn in_order(all: &Elements) -> Output {
    let ranks = 0..all.len();
    match all.kind {
        RedisType::SortedSet => {
            output(all, all.by_score().slice(ranks).map(|((_, name), ())| name))
        }
        _ => output(all, ranks.filter_map(|rank| all.name_at(rank))),
    }
}

pub(super) fn sample(all: &Elements, count: u64, seed: u64) -> Output {
    output(all, random_names(all, count, seed))
}

/// Picks up to `count` distinct names, deterministically from `seed`.
pub(super) fn random_names(all: &Elements, count: u64, seed: u64) -> impl Iterator<Item = &Bytes> {
    let count = count.min(all.len() as u64) as usize;
    let ranks = index::sample(&mut SmallRng::seed_from_u64(seed), all.len(), count);
    ranks.into_iter().filter_map(|rank| all.name_at(rank))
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
