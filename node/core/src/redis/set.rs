//! Sets. An add survives a concurrent remove.

use bytes::Bytes;

use super::elements::Elements;
use super::execution::Execution;
use super::result::{CommandError, Output};
use super::scan::random_names;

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
    let names = Vec::from_iter(random_names(set, count, seed).cloned());
    set.remove(&names);
    Output::Members(names)
}
