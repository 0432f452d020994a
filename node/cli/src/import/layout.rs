//! Format detection. The layout is inferred from the start of the file and reported before anything
//! is stored. If it is ambiguous, the user must specify it with options.

use std::collections::BTreeMap;
use std::fmt;

use clap::ValueEnum;
use serde::de::IgnoredAny;

use super::detect::detect_layout;
use super::elements::{JsonContainer, JsonSplitter};
use super::line::FIELDS;
use super::table::TableLayout;

/// How much of a file is sampled for detection.
pub const SAMPLE_BYTES: usize = 1 << 20;

/// Input format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum InputFormat {
    /// One JSON object per line, with "key" and "value" (or "key_b64", "value_b64") and an optional
    /// "bucket"
    Ndjson,
    /// key<TAB>value lines of raw bytes; the value extends to the end of the line
    Tsv,
    /// Optionally quoted cells separated by commas, semicolons, | or tabs
    Csv,
    /// An array of objects, objects over several lines, or one object of keys and values
    Json,
}

impl InputFormat {
    /// Returns the name used in options, messages and state files.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ndjson => "ndjson",
            Self::Tsv => "tsv",
            Self::Csv => "csv",
            Self::Json => "json",
        }
    }
}

/// The options that override detection.
#[derive(Debug, Clone, Default)]
pub struct ReadOptions {
    pub format: Option<InputFormat>,
    pub separator: Option<u8>,
    /// The columns or fields of the key and the value: names, or 1-based numbers.
    pub columns: Option<[String; 2]>,
}

/// How records are laid out in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Layout {
    /// Lines of key, tab and value, after this many header lines.
    Lines(u64),
    /// CSV cells.
    Table(TableLayout),
    /// One JSON object per line, with the key and value fields from `--columns` if given.
    Objects(Option<[String; 2]>),
    /// JSON values that may span lines, with the key and value fields from `--columns` if given.
    Elements(JsonContainer, Option<[String; 2]>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DetectionError {
    pub message: String,
    pub hint: String,
}

pub fn refuse<T>(message: String, hint: &str) -> Result<T, DetectionError> {
    Err(DetectionError { message, hint: hint.into() })
}

/// Parses column numbers, which start at 1, into indexes.
pub fn column_numbers(columns: &[String; 2]) -> Option<(usize, usize)> {
    let index = |text: &String| text.parse::<usize>().ok()?.checked_sub(1);
    Some((index(&columns[0])?, index(&columns[1])?))
}

impl Layout {
    /// Detects the layout from a sample. `is_complete` means that `text` is the whole input.
    pub fn detect(
        text: &[u8],
        is_complete: bool,
        options: &ReadOptions,
    ) -> Result<Self, DetectionError> {
        let trimmed = text.trim_ascii_start();
        let second = trimmed.get(1..).unwrap_or_default().trim_ascii_start().first();
        let names = || options.columns.clone();
        match (options.format, trimmed.first()) {
            (Some(InputFormat::Ndjson), _) => Ok(Self::Objects(names())),
            (Some(InputFormat::Json), Some(b'[')) => {
                Ok(Self::Elements(JsonContainer::Array, names()))
            }
            (Some(InputFormat::Json), _) => {
                Ok(match detect_objects(trimmed, is_complete, options) {
                    Self::Objects(names) => Self::Elements(JsonContainer::Stream, names),
                    found => found,
                })
            }
            (None, Some(b'[')) if matches!(second, Some(b'{' | b']')) => {
                Ok(Self::Elements(JsonContainer::Array, names()))
            }
            // Treat a malformed object as JSON too, so that it is rejected and not read as CSV.
            (None, Some(b'{')) if matches!(second, Some(b'"' | b'\'' | b'}')) => {
                Ok(detect_objects(trimmed, is_complete, options))
            }
            _ => detect_layout(text, is_complete, options),
        }
    }

    pub fn format(&self) -> InputFormat {
        match self {
            Self::Lines(_) => InputFormat::Tsv,
            Self::Table(_) => InputFormat::Csv,
            Self::Objects(_) => InputFormat::Ndjson,
            Self::Elements(..) => InputFormat::Json,
        }
    }
}

/// Distinguishes NDJSON, multi-line objects, and a single object that maps keys to values.
fn detect_objects(text: &[u8], is_complete: bool, options: &ReadOptions) -> Layout {
    let names = options.columns.clone();
    let is_field = |name: &str| match &names {
        Some(names) => names.iter().any(|field| field == name),
        None => FIELDS.contains(&name),
    };
    let line_end = text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len());
    let (first, rest) = text.split_at(line_end);
    if let Ok(object) = serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(first) {
        let is_only_line = is_complete && rest.trim_ascii().is_empty();
        return match is_only_line && !object.keys().any(|name| is_field(name)) {
            true => Layout::Elements(JsonContainer::Object, None),
            false => Layout::Objects(names),
        };
    }
    let member = JsonSplitter::new(text, JsonContainer::Object, SAMPLE_BYTES).next().ok().flatten();
    let name = member.and_then(|member| serde_json::from_slice::<String>(&member.name?).ok());
    match name {
        None => Layout::Objects(names),
        Some(name) if !is_field(&name) => Layout::Elements(JsonContainer::Object, None),
        // The first line is not a whole object. Either the object spans several lines, or this is
        // NDJSON with a malformed first line, which validation then reports.
        Some(_) => {
            let object =
                JsonSplitter::new(text, JsonContainer::Stream, SAMPLE_BYTES).next().ok().flatten();
            let is_valid = object.is_some_and(|object| {
                serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(&object.text).is_ok()
            });
            if is_valid {
                Layout::Elements(JsonContainer::Stream, names)
            } else {
                Layout::Objects(names)
            }
        }
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = |names: &Option<[String; 2]>| match names {
            Some([key, value]) => format!(", key in `{key}`, value in `{value}`"),
            None => String::new(),
        };
        match self {
            Self::Lines(0) => f.write_str("TSV, no header"),
            Self::Lines(_) => f.write_str("TSV, header: key, value"),
            Self::Table(table) => table.fmt(f),
            Self::Objects(names) => write!(f, "NDJSON{}", fields(names)),
            Self::Elements(JsonContainer::Array, names) => {
                write!(f, "JSON, an array{}", fields(names))
            }
            Self::Elements(JsonContainer::Object, _) => {
                f.write_str("JSON, one object of keys and values")
            }
            Self::Elements(JsonContainer::Stream, names) => {
                write!(f, "JSON, objects{}", fields(names))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detect(text: &str) -> Layout {
        Layout::detect(text.as_bytes(), true, &ReadOptions::default()).unwrap()
    }

    #[test]
    fn layout_detects_each_kind_of_json() {
        let array = Layout::Elements(JsonContainer::Array, None);
        let map = Layout::Elements(JsonContainer::Object, None);
        let pretty = Layout::Elements(JsonContainer::Stream, None);
        for (text, layout) in [
            (" {\"key\":\"a\",\"value\":\"b\"}\n", Layout::Objects(None)),
            ("{\"key\":\"a\",\"value\":\"left\tright\"}", Layout::Objects(None)),
            ("{'key':'a'\t}", Layout::Objects(None)),
            (
                "{\"key\":\"a\",\"value\":\"b\"\n{\"key\":\"c\",\"value\":\"d\"}",
                Layout::Objects(None),
            ),
            ("{\"id\":1}\n{\"id\":2}\n", Layout::Objects(None)),
            ("{\"apple\":\"1\",\"pear\":2}\n", map.clone()),
            ("{}", map.clone()),
            ("{\n  \"apple\": \"1\",\n  \"pear\": 2\n}\n", map),
            ("{\n  \"key\": \"a\",\n  \"value\": 2\n}\n{", pretty),
            ("[\n  {\"key\": \"a\"}]", array.clone()),
            ("[]", array),
            ("{\tbrace", Layout::Lines(0)),
            ("{id}\tbraces", Layout::Lines(0)),
            ("[x]\tbrackets", Layout::Lines(0)),
        ] {
            assert_eq!(detect(text), layout, "{text}");
        }
    }

    #[test]
    fn layout_error_names_a_line_before_json() {
        for text in
            ["```json\n{\n  \"a\": 1\n}\n```\n", "\n// of today\n{\"key\":\"a\",\"value\":\"b\"}\n"]
        {
            let error = Layout::detect(text.as_bytes(), true, &ReadOptions::default()).unwrap_err();
            assert!(error.message.contains(text.trim().lines().next().unwrap()), "{error:?}");
            assert!(error.message.contains("is not JSON"), "{error:?}");
        }
    }

    #[test]
    fn layout_honors_an_explicit_format() {
        let detect = |format, text: &str| {
            let options = ReadOptions { format: Some(format), ..ReadOptions::default() };
            Layout::detect(text.as_bytes(), true, &options).unwrap()
        };
        assert_eq!(
            detect(InputFormat::Json, "{\"key\":1,\"value\":2}"),
            Layout::Elements(JsonContainer::Stream, None)
        );
        assert_eq!(detect(InputFormat::Json, "[1]"), Layout::Elements(JsonContainer::Array, None));
        assert_eq!(detect(InputFormat::Ndjson, "a\tb"), Layout::Objects(None));
        assert_eq!(detect(InputFormat::Tsv, "{\"a\tb"), Layout::Lines(0));
    }
}
