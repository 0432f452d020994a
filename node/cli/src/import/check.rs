//! The validation pass: parses every record of a file before the first one is stored.

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::{Duration, Instant};

use encoding_rs::UTF_8;

use super::duplicates::{DuplicateKeys, DuplicateSearch};
use super::input::{Input, TextEncoding};
use super::layout::{InputFormat, Layout, ReadOptions, SAMPLE_BYTES};
use super::source::{ParseOptions, RecordReader, SourceError};
use super::table::line_end;
use super::{Import, Siblings};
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
    let unreadable = |error: std::io::Error| {
        let hint = "check the file and its disk, then run the same command again";
        Failure::error(format!("{} cannot be read: {error}", file.display()), hint)
    };
    let mut sample = Vec::new();
    let text = input.text().map_err(unreadable)?;
    std::io::Read::read_to_end(&mut std::io::Read::take(text, SAMPLE_BYTES as u64), &mut sample)
        .map_err(unreadable)?;
    let is_complete = sample.len() < SAMPLE_BYTES;
    let options = ReadOptions { format: *format, separator: *separator, columns: columns.clone() };
    let layout = Layout::detect(&sample, is_complete, &options).map_err(|error| {
        Failure::error(format!("{}: {}", file.display(), error.message), error.hint)
    })?;
    eprintln!("{}: {}{layout}", file.display(), input.describe());
    // With an explicit `--format tsv` and no `--encoding`, the bytes need not be UTF-8.
    let allow_raw_bytes = *format == Some(InputFormat::Tsv) && encoding.is_none();
    let parse_options = ParseOptions {
        line_end: line_end(&sample),
        require_utf8: input.text_encoding() == TextEncoding::Encoded(UTF_8) && !allow_raw_bytes,
        reject_quoted: format.is_none(),
    };
    let source = || {
        input.text().map(|text| RecordReader::new(text, &layout, parse_options)).map_err(unreadable)
    };
    let mut search = DuplicateSearch::new(RandomState::new().hash_one(&sample));
    let (started, mut last_report, mut bytes) = (Instant::now(), Duration::ZERO, 0);
    loop {
        let mut records = source()?;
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
        source: source()?,
        format: layout.format(),
        duplicates: search.finish(),
        bytes,
    })
}

fn to_failure(file: &Path, error: &SourceError, layout: &Layout) -> Failure {
    let hint = match error {
        SourceError::InvalidUtf8 { .. } => {
            "specify the encoding, such as --encoding windows-1252, or keep the raw bytes with \
             --encoding bytes"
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
