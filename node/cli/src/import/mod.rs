//! `kvasir import`: every line of a file becomes a key, whatever happens to single nodes meanwhile.
//!
//! The whole file is read once before anything is stored: what cannot be understood is refused by its line, and what the
//! file does not say is asked for. Lines are then sent concurrently, each to one server after another until one acknowledges it or its
//! time is over. The state file beside the input holds the acknowledged prefix, so that an import
//! that was killed goes on there. Memory is bounded by the window of lines that may be sent ahead
//! of the first one that is not acknowledged, and by their bytes.

mod acks;
mod check;
mod csv;
mod duplicates;
mod elements;
mod input;
mod layout;
pub(crate) mod line;
mod prefix;
mod report;
pub(crate) mod run;
mod source;
mod state;
mod table;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, ValueEnum};

use super::failure::{Exit, Failure};
use super::output::{self, Format};
use super::{Target, duration};
use input::Letters;
use layout::Form;
use prefix::Place;
use state::State;

/// Arguments of `kvasir import`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir import words.tsv
  kvasir import orders.ndjson --bucket orders -w all --concurrency 64
  gunzip -c orders.gz | kvasir import - --bucket orders
  awk '{print $0 \"\\t\" NR}' /usr/share/dict/words > words.tsv && kvasir import words.tsv

The file is one of these, and the first line on standard error says which was found:
  - lines of key<TAB>value;
  - CSV with , or ; or | or tabs between its cells, as spreadsheets save it;
  - JSON: an object a line, an array of objects, or one object of keys and values.
Objects have \"key\" and \"value\", or \"key_b64\" and \"value_b64\" for bytes that are no text, and \"bucket\" where it
differs. \"content_type\" is kept with the value; \"expires_ms\" (Unix milliseconds) ends its life, and a value whose life
is over is skipped. That is what `kvasir export` writes. A value that is a number, true, false, null, a list or an object
is stored as its JSON text, with the type application/json. A key that was exported with several values is refused, or
kept with all of them by --siblings keep.

A first line that calls two columns key and value names them; --columns names others. Blank lines are skipped. Text is
UTF-8, or UTF-16 with its mark, else --encoding names it; a file may be packed by gzip. Every line is checked before the
first one is stored. Where a key comes twice, the later line wins.

An import that was stopped or killed goes on where it was when it is started again: FILE.kvasir-import
holds the acknowledged prefix and is removed when all is stored. Some lines are then sent twice, which
leaves no siblings, since equal values are shown as one.

Writes are blind: a key that already holds another value then holds both. --overwrite reads each key
first and replaces what it sees.

--acks FILE notes for each stored line its number, bucket, key and the X-Kvasir-Acks of its answer, as
{\"line\":1,\"bucket\":\"b\",\"key\":\"k\",\"acks\":\"owners=...\"} with \"key_b64\" for keys that are no text.

Exit code 0: every line is acknowledged. Otherwise the first line that is not is named.")]
pub struct Import {
    /// The file to read; - is standard input
    #[arg(value_parser = PathBufValueParser::new().map(file))]
    pub file: PathBuf,
    /// Bucket of the lines that name none
    #[arg(long, default_value = "default")]
    pub bucket: String,
    /// How the file is written; without it, as it looks
    #[arg(long, value_enum)]
    pub format: Option<Form>,
    /// What stands between two cells of a CSV: one character, or tab
    #[arg(long, value_name = "CHARACTER", value_parser = separator)]
    pub separator: Option<u8>,
    /// The columns of a table, or the fields of JSON objects, that hold key and value: two names, or numbers from 1
    #[arg(long, value_name = "KEY,VALUE", value_parser = columns)]
    pub columns: Option<[String; 2]>,
    /// How the bytes of the file stand for text, as browsers call it: windows-1252, utf-16le, shift_jis; or bytes, to
    /// keep them as they are
    #[arg(long, value_name = "NAME", value_parser = letters)]
    pub encoding: Option<Letters>,
    /// Writes under way at once
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub concurrency: u32,
    /// Copies that must acknowledge: one, quorum, all, local_one, local_quorum, each_quorum or a
    /// number
    #[arg(short, value_name = "LEVEL")]
    pub w: Option<String>,
    /// Whether stand-ins count for owners that are down; without it, as the bucket says
    #[arg(long, value_name = "true|false")]
    pub sloppy: Option<bool>,
    /// How safe a copy is before it counts: memory, periodic, group or each
    #[arg(long, value_name = "MODE", value_parser = ["memory", "periodic", "group", "each"])]
    pub durability: Option<String>,
    /// Read each key first and replace what is there
    #[arg(long)]
    pub overwrite: bool,
    /// What to do with a line that holds several values: stop there, or store them all beside each other
    #[arg(long, value_enum, default_value_t = Siblings::Refuse)]
    pub siblings: Siblings,
    /// The state file; without it FILE.kvasir-import
    #[arg(long, value_name = "FILE")]
    pub state: Option<PathBuf>,
    /// Note in this file which nodes acknowledged each key: one JSON object a line, added at its end
    #[arg(long, value_name = "FILE")]
    pub acks: Option<PathBuf>,
    /// Forget how far an earlier import came
    #[arg(long)]
    pub restart: bool,
    /// How long one line is tried for before the import gives up
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub timeout: Duration,
    /// Servers and form of the result
    #[command(flatten)]
    pub target: Target,
}

/// Where standard input is a file.
const STDIN: &str = "/dev/stdin";

fn file(named: PathBuf) -> PathBuf {
    if named.as_os_str() == "-" { STDIN.into() } else { named }
}

fn separator(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        [byte] if byte.is_ascii() && !byte.is_ascii_alphanumeric() && *byte != b'"' => Ok(*byte),
        b"tab" | b"\\t" => Ok(b'\t'),
        _ => {
            Err("it must be one character that is no letter, digit or quote, or the word tab"
                .into())
        }
    }
}

fn columns(text: &str) -> Result<[String; 2], String> {
    match text.split(',').map(str::trim).collect::<Vec<_>>()[..] {
        [key, value] if !key.is_empty() && !value.is_empty() && key != value => {
            Ok([key.into(), value.into()])
        }
        _ => Err("it must be the column of the key, a comma, and the column of the value".into()),
    }
}

fn letters(text: &str) -> Result<Letters, String> {
    if text == "bytes" {
        return Ok(Letters::Bytes);
    }
    let encoding = encoding_rs::Encoding::for_label(text.as_bytes());
    encoding.map(Letters::Encoded).ok_or_else(|| {
        "no encoding has this name; utf-8, utf-16le and windows-1252 are some".into()
    })
}

/// What becomes of a line that holds several values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Siblings {
    /// The import ends there.
    Refuse,
    /// All of them are stored, each beside the others.
    Keep,
}

/// Imports a file.
pub async fn import(arguments: &Import) -> Result<Exit, Failure> {
    let state_path =
        arguments.state.clone().unwrap_or_else(|| state::default_path(&arguments.file));
    let metadata =
        std::fs::metadata(&arguments.file).and_then(|metadata| match metadata.is_dir() {
            true => Err(std::io::Error::other("it is a folder")),
            false => Ok(metadata),
        });
    let metadata = metadata.map_err(|error| input::unreadable(&arguments.file, &error))?;
    // Only a regular file with a name can be resumed: a pipe cannot be read again.
    let named = metadata.is_file() && arguments.file.as_os_str() != STDIN;
    let state_path = named.then_some(state_path);
    if let Some(path) = arguments.state.as_ref().filter(|_| named && arguments.restart) {
        crate::state_file::check_discardable::<State>(path)?;
    }
    let earlier = match &state_path {
        Some(path) if !arguments.restart => State::load(path)?,
        _ => None,
    };
    if let (Some(state), Some(path)) = (&earlier, &state_path) {
        state.check(path, &arguments.file, &arguments.bucket)?;
    }
    let place = earlier.as_ref().map_or(Place::default(), |state| state.place);
    if place.lines > 0 {
        let lines = output::grouped(place.lines);
        eprintln!("going on after line {lines}, where the import before this one was");
    }
    let checked = check::check(arguments)?;
    if let (Some(state), Some(path)) = (&earlier, &state_path) {
        state.check_form(path, checked.form)?;
    }
    let run = run::Run::new(arguments, checked, state_path, place)?;
    let (report, failure) = run.finish().await;
    match arguments.target.output {
        Format::Table => output::say(&report.sentence())?,
        Format::Json => output::say_json(&report)?,
    }
    failure.map_or(Ok(Exit::Ok), Err)
}

#[cfg(test)]
mod tests;
