//! How a file holds its pairs: found out from its beginning, told before anything is stored, and asked for where the
//! file does not say it.

use std::collections::BTreeMap;
use std::fmt;

use clap::ValueEnum;
use serde::de::IgnoredAny;

use super::elements::{Around, Elements};
use super::line::FIELDS;
use super::table::{self, Table};

/// How much of a file is looked at.
pub const SAMPLE_BYTES: usize = 1 << 20;

/// Input format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Form {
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

impl Form {
    /// Its name in options, messages and state files.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ndjson => "ndjson",
            Self::Tsv => "tsv",
            Self::Csv => "csv",
            Self::Json => "json",
        }
    }
}

/// What the user says of the file.
#[derive(Debug, Clone, Default)]
pub struct Wishes {
    /// How it is written.
    pub form: Option<Form>,
    /// What stands between two cells.
    pub separator: Option<u8>,
    /// The columns, or fields, of key and value: names, or numbers from 1.
    pub columns: Option<[String; 2]>,
}

/// How the pairs of a file are found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Layout {
    /// Key, tab, value to the end of the line. So many lines stand before the first pair.
    Lines(u64),
    /// Cells.
    Table(Table),
    /// A JSON object a line.
    Objects(Option<[String; 2]>),
    /// Values of a JSON text that need no lines.
    Elements(Around, Option<[String; 2]>),
}

/// Something that the file does not say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unclear {
    /// What.
    pub what: String,
    /// How to say it.
    pub next: String,
}

impl Layout {
    /// Finds it from the beginning of a text; `whole` where that is all of it.
    ///
    /// # Errors
    /// See [`Unclear`].
    pub fn of(text: &[u8], whole: bool, wishes: &Wishes) -> Result<Self, Unclear> {
        let begins = text.trim_ascii_start();
        let second = begins.get(1..).unwrap_or_default().trim_ascii_start().first();
        let names = || wishes.columns.clone();
        match (wishes.form, begins.first()) {
            (Some(Form::Ndjson), _) => Ok(Self::Objects(names())),
            (Some(Form::Json), Some(b'[')) => Ok(Self::Elements(Around::Array, names())),
            (Some(Form::Json), _) => Ok(match objects(begins, whole, wishes) {
                Self::Objects(names) => Self::Elements(Around::Nothing, names),
                found => found,
            }),
            (None, Some(b'[')) if matches!(second, Some(b'{' | b']')) => {
                Ok(Self::Elements(Around::Array, names()))
            }
            // One with a flaw is an object all the same, so that the flaw is named and no piece of it becomes a key.
            (None, Some(b'{')) if matches!(second, Some(b'"' | b'\'' | b'}')) => {
                Ok(objects(begins, whole, wishes))
            }
            _ => table::find(text, whole, wishes)
                .map_err(|unclear| above_json(text).unwrap_or(unclear)),
        }
    }

    /// Its form.
    pub fn form(&self) -> Form {
        match self {
            Self::Lines(_) => Form::Tsv,
            Self::Table(_) => Form::Csv,
            Self::Objects(_) => Form::Ndjson,
            Self::Elements(..) => Form::Json,
        }
    }
}

/// A line of something else before JSON: a comment, or the fence around a piece of a web page or chat.
fn above_json(text: &[u8]) -> Option<Unclear> {
    let mut lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let first = lines.find(|line| !line.is_empty())?;
    let next = lines.find(|line| !line.is_empty())?;
    matches!(next, [b'{', b'"', ..] | [b'{' | b'[']).then(|| Unclear {
        what: format!(
            "its first line, {}, is not JSON, but the next one is",
            String::from_utf8_lossy(first)
        ),
        next: "remove that line and any matching line at the end".into(),
    })
}

/// Objects one a line, over several lines, or one that is a map of keys to values.
fn objects(text: &[u8], whole: bool, wishes: &Wishes) -> Layout {
    let names = wishes.columns.clone();
    let is_field = |name: &str| match &names {
        Some(names) => names.iter().any(|one| one == name),
        None => FIELDS.contains(&name),
    };
    let line_ends = text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len());
    let (first, rest) = text.split_at(line_ends);
    if let Ok(object) = serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(first) {
        let alone = whole && rest.trim_ascii().is_empty();
        return match alone && !object.keys().any(|name| is_field(name)) {
            true => Layout::Elements(Around::Object, None),
            false => Layout::Objects(names),
        };
    }
    let member = Elements::new(text, Around::Object, SAMPLE_BYTES).next().ok().flatten();
    let name = member.and_then(|member| serde_json::from_slice::<String>(&member.name?).ok());
    match name {
        None => Layout::Objects(names),
        Some(name) if !is_field(&name) => Layout::Elements(Around::Object, None),
        // Over several lines, if it ends; else the first line has a flaw, which is told when it is read.
        Some(_) => {
            let object = Elements::new(text, Around::Nothing, SAMPLE_BYTES).next().ok().flatten();
            let sound = object.is_some_and(|object| {
                serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(&object.text).is_ok()
            });
            if sound { Layout::Elements(Around::Nothing, names) } else { Layout::Objects(names) }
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
            Self::Elements(Around::Array, names) => write!(f, "JSON, an array{}", fields(names)),
            Self::Elements(Around::Object, _) => f.write_str("JSON, one object of keys and values"),
            Self::Elements(Around::Nothing, names) => write!(f, "JSON, objects{}", fields(names)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> Layout {
        Layout::of(text.as_bytes(), true, &Wishes::default()).unwrap()
    }

    #[test]
    fn the_kinds_of_json() {
        let array = Layout::Elements(Around::Array, None);
        let map = Layout::Elements(Around::Object, None);
        let pretty = Layout::Elements(Around::Nothing, None);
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
            assert_eq!(of(text), layout, "{text}");
        }
    }

    #[test]
    fn a_line_above_json_is_named() {
        for text in
            ["```json\n{\n  \"a\": 1\n}\n```\n", "\n// of today\n{\"key\":\"a\",\"value\":\"b\"}\n"]
        {
            let unclear = Layout::of(text.as_bytes(), true, &Wishes::default()).unwrap_err();
            assert!(unclear.what.contains("is not JSON, but the next one is"), "{unclear:?}");
        }
    }

    #[test]
    fn a_named_form_is_taken() {
        let of = |form, text: &str| {
            let wishes = Wishes { form: Some(form), ..Wishes::default() };
            Layout::of(text.as_bytes(), true, &wishes).unwrap()
        };
        assert_eq!(
            of(Form::Json, "{\"key\":1,\"value\":2}"),
            Layout::Elements(Around::Nothing, None)
        );
        assert_eq!(of(Form::Json, "[1]"), Layout::Elements(Around::Array, None));
        assert_eq!(of(Form::Ndjson, "a\tb"), Layout::Objects(None));
        assert_eq!(of(Form::Tsv, "{\"a\tb"), Layout::Lines(0));
    }
}
