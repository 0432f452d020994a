//! The validation pass: parses every record of a file before the first one is stored.

use std::hash::{BuildHasher, RandomState};
use std::io::Read;
use std::path::Path;
use std::time::{Duration, Instant};

use encoding_rs::UTF_8;

use super::duplicates::{DuplicateKeys, DuplicateSearch};
use super::input::{Input, TextEncoding};
use super::layout::{InputFormat, Layout, ReadOptions, SAMPLE_BYTES};
use super::source::RecordReader;
use super::text::{ParseOptions, SourceError, line_end};
use super::{Import, Siblings, unsupported};
use crate::failure::Failure;
use crate::output;

/// Interval between progress lines during a long validation.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A file in which every record is valid.
pub struct CheckedInput {
    /// A reader positioned at the first record.
    pub source: RecordReader,
    pub format: InputFormat,
    pub duplicates: DuplicateKeys,
    /// Size of the decoded text in bytes.
    pub bytes: u64,
}

/// Detects and prints the file's format, and validates all records.
pub fn check(arguments: &Import) -> Result<CheckedInput, Failure> {
    let Import { file, format, separator, columns, encoding, .. } = arguments;
    let input = Input::open(file, *encoding)?;
    let mut sample = Vec::new();
    input.text().take(SAMPLE_BYTES as u64).read_to_end(&mut sample).map_err(|error| {
        let hint = "check the file and its disk, then run the same command again";
        Failure::error(format!("{} cannot be read: {error}", file.display()), hint)
    })?;
    let is_literal = *format == Some(InputFormat::Tsv);
    let encoding = match input.text_encoding() {
        // With `--format tsv` and no `--encoding`, the bytes need not be UTF-8.
        TextEncoding::Encoded(found) if found == UTF_8 && is_literal && encoding.is_none() => {
            TextEncoding::Bytes
        }
        found => found,
    };
    // Zero bytes are valid UTF-8, so UTF-16 without a byte order mark would pass as such.
    let mut start = sample.iter().take(unsupported::START_BYTES as usize);
    if encoding != TextEncoding::Bytes && start.any(|byte| *byte == 0) {
        return Err(unsupported::refusal(file));
    }
    let is_complete = sample.len() < SAMPLE_BYTES;
    let options = ReadOptions { format: *format, separator: *separator, columns: columns.clone() };
    let layout = Layout::detect(&sample, is_complete, &options).map_err(|error| {
        Failure::error(format!("{}: {}", file.display(), error.message), error.hint)
    })?;
    eprintln!("{}: {}{layout}", file.display(), input.describe());
    let is_raw = is_literal || encoding == TextEncoding::Bytes;
    let parse_options = ParseOptions {
        line_end: line_end(&sample),
        encoding,
        is_literal,
        has_columns: columns.is_some(),
        keeps_carriage_returns: is_raw && matches!(layout, Layout::Lines(_)),
    };
    let source = || RecordReader::new(input.text(), &layout, parse_options);
    let mut search = DuplicateSearch::new(RandomState::new().hash_one(&sample));
    let (started, mut last_report, mut bytes) = (Instant::now(), Duration::ZERO, 0);
    loop {
        let mut records = source();
        while let Some(line) = records.next().map_err(|error| to_failure(file, &error, &layout))? {
            bytes = line.end;
            if let Some(pair) = &line.pair {
                if pair.values.len() > 1 && arguments.siblings == Siblings::Refuse {
                    let (file, line, count) = (file.display(), line.line, pair.values.len());
                    return Err(Failure::error(
                        format!("{file}, line {line}: the key has {count} concurrent values"),
                        "store all of them with --siblings keep, or edit the line to keep one",
                    ));
                }
                search.record(pair, arguments.bucket());
            }
            if line.number % 1_024 == 0 && started.elapsed() >= last_report + PROGRESS_INTERVAL {
                last_report = started.elapsed();
                eprintln!("checked so far: {} lines", output::grouped(line.line));
            }
        }
        if !search.next_pass() {
            break;
        }
    }
    Ok(CheckedInput {
        source: source(),
        format: layout.format(),
        duplicates: search.finish(),
        bytes,
    })
}

fn to_failure(file: &Path, error: &SourceError, layout: &Layout) -> Failure {
    let hint = match error {
        SourceError::InvalidText { .. } => {
            "specify the encoding, such as --encoding windows-1252, save the file as UTF-8, or \
             keep the raw bytes with --encoding bytes"
        }
        SourceError::AmbiguousQuotes { .. } => {
            "use --format csv to remove the quotes, or --format tsv to keep them"
        }
        SourceError::Unreadable { .. } => {
            "check the file and its disk, then run the same command again"
        }
        SourceError::Malformed { .. } => match layout {
            Layout::Objects(None) | Layout::Elements(_, None) => {
                "correct the line, or select the key and value fields, as in --columns id,name. \
                 Nothing was stored"
            }
            _ => {
                "correct the line, or describe the file with --format, --separator, --columns. \
                 Nothing was stored"
            }
        },
    };
    Failure::error(format!("{}, {error}", file.display()), hint)
}
