//! The arguments that several stream commands share.

use std::ops::RangeInclusive;

use bytes::Bytes;
use kvasir_core::redis::number::parse_integer;
use kvasir_core::redis::stream::{NAME_MAX_BYTES, StreamId};

use crate::error::{CommandError, CommandResult};

pub(super) const INVALID_ID: CommandError =
    CommandError::new("ERR Invalid stream ID specified as stream command argument");

pub(super) fn id(text: &[u8]) -> CommandResult<StreamId> {
    StreamId::parse(text, 0).ok_or(INVALID_ID)
}

pub(super) fn ids(args: &[Bytes]) -> CommandResult<Vec<StreamId>> {
    args.iter().map(|text| id(text)).collect()
}

/// Also takes `-` and `+`. An ID without a sequence number gets this one.
pub(super) fn id_or_end(text: &[u8], sequence: u64) -> CommandResult<StreamId> {
    match text {
        b"-" => Ok(StreamId::ZERO),
        b"+" => Ok(StreamId::MAX),
        _ => StreamId::parse(text, sequence).ok_or(INVALID_ID),
    }
}

/// Returns the first ID of an interval.
pub(super) fn start(text: &[u8]) -> CommandResult<StreamId> {
    let Some(excluded) = text.strip_prefix(b"(") else { return id_or_end(text, 0) };
    id(excluded)?.next().ok_or(CommandError::new("ERR invalid start ID for the interval"))
}

pub(super) fn interval(first: &[u8], last: &[u8]) -> CommandResult<RangeInclusive<StreamId>> {
    let first = start(first)?;
    let Some(excluded) = last.strip_prefix(b"(") else {
        return Ok(first..=id_or_end(last, u64::MAX)?);
    };
    let last = StreamId::parse(excluded, u64::MAX).ok_or(INVALID_ID)?.previous();
    Ok(first..=last.ok_or(CommandError::new("ERR invalid end ID for the interval"))?)
}

/// Parses an integer, of which a negative one counts as zero.
pub(super) fn amount(text: &[u8]) -> CommandResult<usize> {
    Ok(crate::call::integer(text)?.max(0) as usize)
}

/// Parses an integer with an error that names the option and the command.
pub(super) fn named_integer(text: &[u8], what: &str, command: &str) -> CommandResult<i64> {
    let error = || CommandError::formatted(format!("ERR Invalid {what} argument for {command}"));
    parse_integer(text).ok_or_else(error)
}

/// Checks the name of a group or consumer that may be created.
pub(super) fn check_name(name: &[u8]) -> CommandResult {
    if name.len() <= NAME_MAX_BYTES {
        return Ok(());
    }
    Err(CommandError::formatted(format!(
        "ERR the name of a group or consumer is limited to {NAME_MAX_BYTES} bytes. try: a shorter one"
    )))
}
