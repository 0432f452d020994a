//! `LCS`: the longest common subsequence of two strings.

use std::ops::Range;

use bytes::Bytes;
use kvasir_core::version::RedisType;

use crate::call::{Call, integer};
use crate::error::{CommandError, CommandResult};
use crate::strings::value_of;

/// Comparing this many pairs of bytes takes a unit of work.
const PAIRS_PER_WORK: usize = 32;

/// Returns the runs of the subsequence in both strings, the last one first.
fn common_runs(first: &[u8], second: &[u8]) -> Vec<[Range<usize>; 2]> {
    // For each pair of prefixes, a bit says whether the first loses less with its last byte.
    let mut shortens_first = vec![0_u8; (first.len() * second.len()).div_ceil(8)];
    let mut lengths = vec![0_u32; if first.is_empty() { 0 } else { second.len() }];
    for (row, byte) in first.iter().enumerate() {
        let (mut diagonal, mut left) = (0, 0);
        for (at, (other, above)) in (row * second.len()..).zip(second.iter().zip(&mut lengths)) {
            shortens_first[at / 8] |= u8::from(*above > left) << (at % 8);
            left = if byte == other { diagonal + 1 } else { left.max(*above) };
            diagonal = std::mem::replace(above, left);
        }
    }
    let (mut runs, mut ends) = (Vec::<[Range<usize>; 2]>::new(), (first.len(), second.len()));
    while let (Some(row), Some(column)) = (ends.0.checked_sub(1), ends.1.checked_sub(1)) {
        let at = row * second.len() + column;
        if first[row] != second[column] {
            let is_first = shortens_first[at / 8] >> (at % 8) & 1 == 1;
            ends = if is_first { (row, ends.1) } else { (ends.0, column) };
            continue;
        }
        match runs.last_mut().filter(|[one, other]| (one.start, other.start) == ends) {
            Some([one, other]) => (one.start, other.start) = (row, column),
            None => runs.push([row..ends.0, column..ends.1]),
        }
        ends = (row, column);
    }
    runs
}

#[derive(Default)]
struct Options {
    only_length: bool,
    with_ranges: bool,
    with_lengths: bool,
    run_min: usize,
}

impl Options {
    fn parse(mut args: &[Bytes]) -> CommandResult<Self> {
        let mut options = Self::default();
        while let Some(word) = args.split_off_first() {
            match &word.to_ascii_lowercase()[..] {
                b"len" => options.only_length = true,
                b"idx" => options.with_ranges = true,
                b"withmatchlen" => options.with_lengths = true,
                b"minmatchlen" => {
                    let length = integer(args.split_off_first().ok_or(CommandError::SYNTAX)?)?;
                    options.run_min = length.try_into().unwrap_or(0);
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        if options.only_length && options.with_ranges {
            let text = "ERR If you want both the length and indexes, please just use IDX.";
            return Err(CommandError::new(text));
        }
        Ok(options)
    }
}

pub(crate) fn lcs(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let [Ok(first), Ok(second)] = [1, 2].map(|at| call.read_as(&args[at], RedisType::String))
    else {
        return Err(CommandError::new("ERR The specified keys must contain string values"));
    };
    let options = Options::parse(&args[3..])?;
    let (first, second) = (value_of(first.as_ref()), value_of(second.as_ref()));
    call.data.charge((first.len() + 1) * (second.len() + 1) / PAIRS_PER_WORK)?;
    let mut runs = common_runs(first, second);
    let common =
        Vec::from_iter(runs.iter().rev().flat_map(|[run, _]| &first[run.clone()]).copied());
    let reply = &mut call.reply;
    if !options.with_ranges {
        return if options.only_length { reply.count(common.len()) } else { reply.bulk(&common) };
    }
    runs.retain(|[run, _]| run.len() >= options.run_min);
    reply.map(2)?;
    reply.bulk(b"matches")?;
    reply.array(runs.len())?;
    for pair in runs {
        reply.array(2 + usize::from(options.with_lengths))?;
        for run in &pair {
            reply.array(2)?;
            [run.start, run.end - 1].into_iter().try_for_each(|at| reply.count(at))?;
        }
        if options.with_lengths {
            reply.count(pair[0].len())?;
        }
    }
    reply.bulk(b"len")?;
    reply.count(common.len())
}

#[cfg(test)]
mod tests {
    use crate::tests::MemoryKeyspace;

    #[test]
    fn common_subsequence_is_found_with_its_runs() {
        MemoryKeyspace::new().expect(&[("mset a kitchen b sitting", "+OK")]).expect_unchanged(&[
            ("lcs a b; lcs a b len; lcs a none", "$3 itn :3 $0 "),
            (
                "lcs a b idx minmatchlen 2 withmatchlen",
                "*4 $7 matches *1 *3 *2 :1 :2 *2 :1 :2 :2 $3 len :3",
            ),
        ]);
    }
}
