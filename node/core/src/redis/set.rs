//! Sets. An add survives a concurrent remove.

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::index::sample;

use super::elements::Elements;
use super::execution::Execution;
use super::result::{CommandError, Output};

pub(super) fn get(set: &Elements, names: Option<&[Bytes]>) -> Output {
    match names {
        Some(names) => {
            Output::Membership(names.iter().map(|name| set.get(name).is_some()).collect())
        }
        None => Output::Members(set.iter().map(|(name, _)| name.clone()).collect()),
    }
}

pub(super) fn add(
    set: &mut Elements,
    names: &[Bytes],
    run: &Execution,
) -> Result<Output, CommandError> {
    let empty = Bytes::new();
    set.put(names.iter().map(|name| (name, &empty)), run).map(Output::Count)
}

/// Removes up to `count` members, picked deterministically from `seed`.
pub(super) fn pop(set: &mut Elements, count: u64, seed: u64) -> Output {
    let count = set.len().min(usize::try_from(count).unwrap_or(usize::MAX));
    let ranks = sample(&mut SmallRng::seed_from_u64(seed), set.len(), count);
    let names = Vec::from_iter(ranks.into_iter().filter_map(|rank| set.name_at(rank).cloned()));
    set.remove(&names);
    Output::Members(names)
}
