//! Hashes. Each field merges by itself, like a string.

use bytes::Bytes;

use super::cell::{self, Cell};
use super::elements::Elements;
use super::execution::Execution;
use super::result::{CommandError, Output};

pub(super) fn get(hash: &Elements, names: Option<&[Bytes]>) -> Output {
    match names {
        Some(names) => {
            Output::Values(names.iter().map(|name| hash.get(name).map(Cell::value)).collect())
        }
        None => {
            Output::Fields(hash.iter().map(|(name, cell)| (name.clone(), cell.value())).collect())
        }
    }
}

pub(super) fn set(
    hash: &mut Elements,
    fields: &[(Bytes, Bytes)],
    run: &Execution,
) -> Result<Output, CommandError> {
    hash.put(fields.iter().map(|(name, value)| (name, value)), run).map(Output::Count)
}

pub(super) fn set_if_absent(
    hash: &mut Elements,
    name: &Bytes,
    value: &Bytes,
    run: &Execution,
) -> Result<Output, CommandError> {
    let new = hash.get(name).is_none().then_some((name, value));
    hash.put(new.into_iter(), run).map(Output::Count)
}

pub(super) fn add_integer(
    hash: &mut Elements,
    name: &Bytes,
    by: i64,
    run: &Execution,
) -> Result<Output, CommandError> {
    let (sum, update) = cell::add_integer(hash.get(name), by, run.is_atomic)?;
    hash.update(name, update, run)?;
    Ok(Output::Integer(sum))
}

pub(super) fn add_float(
    hash: &mut Elements,
    name: &Bytes,
    by: &Bytes,
    run: &Execution,
) -> Result<Output, CommandError> {
    let sum = cell::add_float(hash.get(name), by)?;
    hash.update(name, cell::Update::Rewrite(Cell::new(sum.clone())), run)?;
    Ok(Output::Decimal(sum))
}
