//! The first reading of a file: every record is understood before the first one is stored.

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::{Duration, Instant};

use encoding_rs::UTF_8;

use super::duplicates::{Repeats, Search};
use super::input::{Input, Letters};
use super::layout::{Form, Layout, SAMPLE_BYTES, Wishes};
use super::source::{Reading, Source, SourceError};
use super::table::line_end;
use super::{Import, Siblings};
use crate::failure::Failure;
use crate::output;

/// How often a long check says how far it is.
const EVERY: Duration = Duration::from_secs(5);

/// A file that holds nothing but pairs.
pub struct Checked {
    /// Its records, from the beginning.
    pub source: Source,
    /// How it is written.
    pub form: Form,
    /// Keys that come more than once.
    pub repeats: Repeats,
    /// Bytes of its text.
    pub bytes: u64,
}

/// Finds out how a file is written, says so, and reads all of it.
///
/// # Errors
/// What cannot be understood, with its line, or what has to be said by an option.
pub fn check(arguments: &Import) -> Result<Checked, Failure> {
    let Import { file, format, separator, columns, encoding, .. } = arguments;
    let input = Input::open(file, *encoding)?;
    let unreadable = |error: std::io::Error| {
        let next = "check the file and its disk, then run the same command again";
        Failure::error(format!("{} cannot be read: {error}", file.display()), next)
    };
    let mut sample = Vec::new();
    let text = input.text().map_err(unreadable)?;
    std::io::Read::read_to_end(&mut std::io::Read::take(text, SAMPLE_BYTES as u64), &mut sample)
        .map_err(unreadable)?;
    let whole = sample.len() < SAMPLE_BYTES;
    let wishes = Wishes { form: *format, separator: *separator, columns: columns.clone() };
    let layout = Layout::of(&sample, whole, &wishes).map_err(|unclear| {
        Failure::error(format!("{}: {}", file.display(), unclear.what), unclear.next)
    })?;
    eprintln!("{}: {}{layout}", file.display(), input.kind());
    // Who names the form has said what the bytes after a tab are.
    let free = *format == Some(Form::Tsv) && encoding.is_none();
    let reading = Reading {
        end: line_end(&sample),
        letters: input.letters() == Letters::Encoded(UTF_8) && !free,
        quotes: format.is_none(),
    };
    let source =
        || input.text().map(|text| Source::new(text, &layout, reading)).map_err(unreadable);
    let mut search = Search::new(RandomState::new().hash_one(&sample));
    let (begun, mut told, mut bytes) = (Instant::now(), Duration::ZERO, 0);
    loop {
        let mut records = source()?;
        while let Some(line) = records.next().map_err(|error| flaw(file, &error, &layout))? {
            bytes = line.end;
            if let Some(pair) = &line.pair {
                if pair.values.len() > 1 && arguments.siblings == Siblings::Refuse {
                    let (file, line, count) = (file.display(), line.line, pair.values.len());
                    return Err(Failure::error(
                        format!("{file}, line {line}: the key has {count} concurrent values"),
                        "store all of them with --siblings keep, or edit the line to keep one",
                    ));
                }
                search.note(pair, arguments.bucket());
            }
            if line.number % 1_024 == 0 && begun.elapsed() >= told + EVERY {
                told = begun.elapsed();
                eprintln!("checked so far: {} lines", output::grouped(line.line));
            }
        }
        if !search.goes_on() {
            break;
        }
    }
    Ok(Checked { source: source()?, form: layout.form(), repeats: search.end(), bytes })
}

/// A record that was not understood, and what can be done about it.
fn flaw(file: &Path, error: &SourceError, layout: &Layout) -> Failure {
    let next = match error {
        SourceError::Letters { .. } => {
            "specify the encoding, such as --encoding windows-1252, or keep the raw bytes with \
             --encoding bytes"
        }
        SourceError::Quotes { .. } => {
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
    Failure::error(format!("{}, {error}", file.display()), next)
}
