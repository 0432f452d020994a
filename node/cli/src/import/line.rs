//! Parses one record of an import file into a key, its values and their metadata.
//!
//! Error messages omit the line number, which the caller adds.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The content type of non-string values, which are stored as JSON text.
const JSON_CONTENT_TYPE: &str = "application/json";

/// The end of the year 9999, the latest expiry time that the HTTP API accepts.
pub const EXPIRES_MAX_MS: u64 = 253_402_300_799_999;

/// One record to import: a key and its values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pair {
    /// The record's own bucket, or `None` to use the command's.
    pub bucket: Option<Bytes>,
    pub key: Bytes,
    /// Usually one value. Several if the key had siblings when it was exported.
    pub values: Vec<ImportValue>,
}

/// A value with its metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportValue {
    pub bytes: Bytes,
    pub content_type: Option<String>,
    /// Expiry time in Unix milliseconds.
    pub expires_ms: Option<u64>,
}

impl ImportValue {
    pub fn plain(bytes: Bytes) -> Self {
        Self { bytes, content_type: None, expires_ms: None }
    }
}

impl Pair {
    pub fn value_bytes(&self) -> usize {
        self.values.iter().map(|value| value.bytes.len()).sum()
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExportObject {
    #[serde(default, deserialize_with = "there")]
    key: Option<Box<RawValue>>,
    #[serde(default)]
    key_b64: Option<String>,
    #[serde(default, deserialize_with = "there")]
    value: Option<Box<RawValue>>,
    #[serde(default)]
    value_b64: Option<String>,
    #[serde(default)]
    content_type: Option<String>,
    #[serde(default)]
    expires_ms: Option<u64>,
    #[serde(default)]
    siblings: Option<Vec<Sibling>>,
    #[serde(default)]
    bucket: Option<String>,
    #[serde(default)]
    bucket_b64: Option<String>,
}

/// The field names of `ExportObject`.
pub const FIELDS: [&str; 9] = [
    "key",
    "key_b64",
    "value",
    "value_b64",
    "content_type",
    "expires_ms",
    "siblings",
    "bucket",
    "bucket_b64",
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Sibling {
    #[serde(default, deserialize_with = "there")]
    value: Option<Box<RawValue>>,
    #[serde(default)]
    value_b64: Option<String>,
    #[serde(default)]
    content_type: Option<String>,
    #[serde(default)]
    expires_ms: Option<u64>,
}

/// Deserializes `null` as `Some`, to distinguish it from a missing field.
fn there<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(deserializer).map(Some)
}

/// Creates and validates a pair without a bucket.
pub fn pair(key: impl Into<Bytes>, value: ImportValue) -> Result<Pair, String> {
    validate(Pair { bucket: None, key: key.into(), values: vec![value] })
}

/// Rejects a key or bucket name that is empty or exceeds the server's limit.
fn validate(pair: Pair) -> Result<Pair, String> {
    if pair.key.is_empty() {
        return Err("the key is empty".into());
    }
    if pair.key.len() > KEY_MAX_BYTES {
        return Err(format!("the key has {} bytes; the limit is {KEY_MAX_BYTES}", pair.key.len()));
    }
    match &pair.bucket {
        Some(bucket) if bucket.is_empty() || bucket.len() > BUCKET_MAX_BYTES => {
            Err(format!("the bucket must have 1 to {BUCKET_MAX_BYTES} bytes"))
        }
        _ => Ok(pair),
    }
}

/// Parses a JSON object in the format of `kvasir export`.
pub fn parse_object(text: &[u8]) -> Result<Pair, String> {
    let parsed: ExportObject = serde_json::from_slice(text).map_err(describe_error)?;
    let key = match (&parsed.key, &parsed.key_b64) {
        (Some(key), None) => Bytes::from(key_text(key)?),
        (None, Some(text)) => decode_base64("key", text)?,
        _ => return Err("exactly one of key and key_b64 is required".into()),
    };
    let bucket = match (parsed.bucket, &parsed.bucket_b64) {
        (Some(_), Some(_)) => return Err("bucket and bucket_b64 cannot be used together".into()),
        (None, Some(text)) => Some(decode_base64("bucket", text)?),
        (text, None) => text.map(Bytes::from),
    };
    let values = match parsed.siblings {
        None => vec![Sibling {
            value: parsed.value,
            value_b64: parsed.value_b64,
            content_type: parsed.content_type,
            expires_ms: parsed.expires_ms.map(|at| at.min(EXPIRES_MAX_MS)),
        }],
        Some(values) => {
            let has_value = parsed.value.is_some() || parsed.value_b64.is_some();
            if has_value || parsed.content_type.is_some() || parsed.expires_ms.is_some() {
                return Err("siblings cannot be combined with a top-level value, content_type or \
                     expires_ms"
                    .into());
            }
            values
        }
    };
    if values.is_empty() {
        return Err("siblings is an empty list".into());
    }
    let convert = |sibling: Sibling| {
        let value = match (&sibling.value, &sibling.value_b64) {
            (Some(value), None) => json_value(value)?,
            (None, Some(text)) => ImportValue::plain(decode_base64("value", text)?),
            _ => return Err("exactly one of value and value_b64 is required".to_owned()),
        };
        let content_type = sibling.content_type.as_deref().map(crate::media_type).transpose()?;
        let content_type = content_type.or(value.content_type);
        Ok(ImportValue {
            content_type,
            expires_ms: sibling.expires_ms.map(|at| at.min(EXPIRES_MAX_MS)),
            ..value
        })
    };
    let values = values.into_iter().map(convert).collect::<Result<_, _>>()?;
    validate(Pair { bucket, key, values })
}

/// Parses an arbitrary JSON object, taking the key and value from the named fields.
pub fn parse_fields(text: &[u8], [key, value]: &[String; 2]) -> Result<Pair, String> {
    let parsed: BTreeMap<String, Box<RawValue>> =
        serde_json::from_slice(text).map_err(describe_error)?;
    let field =
        |name: &String| parsed.get(name).ok_or_else(|| format!("there is no field `{name}`"));
    pair(key_text(field(key)?)?, json_value(field(value)?)?)
}

/// Parses one member of a JSON object: its name is the key.
pub fn parse_member(name: &[u8], value: &[u8]) -> Result<Pair, String> {
    let name: String = serde_json::from_slice(name).map_err(describe_error)?;
    let value: &RawValue = serde_json::from_slice(value).map_err(describe_error)?;
    pair(name, json_value(value)?)
}

/// Converts a JSON string to its contents, and any other value to its JSON text.
fn json_value(value: &RawValue) -> Result<ImportValue, String> {
    let text = value.get();
    if text.starts_with('"') {
        let text: String = serde_json::from_str(text).map_err(describe_error)?;
        return Ok(ImportValue::plain(Bytes::from(text)));
    }
    let bytes = Bytes::copy_from_slice(text.as_bytes());
    Ok(ImportValue { bytes, content_type: Some(JSON_CONTENT_TYPE.to_owned()), expires_ms: None })
}

/// Converts a JSON string, or a number as written, to a key.
fn key_text(key: &RawValue) -> Result<String, String> {
    match key.get().as_bytes() {
        [b'"', ..] => serde_json::from_str(key.get()).map_err(describe_error),
        [b'-' | b'0'..=b'9', ..] => Ok(key.get().to_owned()),
        _ => Err(format!("the key must be a string or a number, found {}", key.get())),
    }
}

fn describe_error(error: serde_json::Error) -> String {
    let text = error.to_string();
    // The parser's line number is relative to this value. The caller reports the line in the file.
    text.replace(" at line 1 column", ", column")
}

fn decode_base64(name: &str, base64: &str) -> Result<Bytes, String> {
    let bytes = BASE64_STANDARD.decode(base64);
    bytes.map(Bytes::from).map_err(|error| format!("{name}_b64: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn plain(bucket: Option<&str>, key: &str, value: &[u8]) -> Pair {
        let value = ImportValue::plain(Bytes::copy_from_slice(value));
        Pair {
            bucket: bucket.map(|name| Bytes::copy_from_slice(name.as_bytes())),
            key: Bytes::copy_from_slice(key.as_bytes()),
            values: vec![value],
        }
    }

    #[test]
    fn export_lines_are_parsed() {
        let read = |text: &str| parse_object(text.as_bytes());
        let raw = ImportValue {
            bytes: Bytes::from_static(&[0, 255]),
            content_type: Some("a/b".into()),
            expires_ms: Some(5),
        };
        let text = r#"{"key_b64":"/w==","value_b64":"AP8=","content_type":"a/b","expires_ms":5}"#;
        let parsed = read(text).unwrap();
        assert_eq!((&parsed.key[..], &parsed.values), (&[255][..], &vec![raw.clone()]));
        let milk = r#"{"value":"milk"}"#;
        let both = r#"{"value_b64":"AP8=","content_type":"a/b","expires_ms":5}"#;
        let text = format!(r#"{{"key":"one","siblings":[{milk},{both}]}}"#);
        let milk = ImportValue::plain(Bytes::from_static(b"milk"));
        assert_eq!(read(&text).unwrap().values, [milk, raw]);
        assert_eq!(read(r#"{"key":"a","value":"b"}"#).unwrap(), plain(None, "a", b"b"));
        assert_eq!(
            read(r#"{"key":"a/b","value_b64":"AAE=","bucket":"x"}"#).unwrap(),
            plain(Some("x"), "a/b", &[0, 1])
        );
        assert_eq!(
            read(r#"{"key":"a","value":"b","bucket_b64":"eA=="}"#).unwrap(),
            plain(Some("x"), "a", b"b")
        );
    }

    #[test]
    fn expiry_beyond_the_http_api_is_moved_to_its_limit() {
        let far =
            parse_object(br#"{"key":"k","value":"v","expires_ms":4611686018427387904}"#).unwrap();
        assert_eq!(far.values[0].expires_ms, Some(EXPIRES_MAX_MS));
    }

    #[test]
    fn non_string_values_are_stored_as_json_text() {
        for value in ["5", "1.50", "1e400", "true", "null", "[1, 2]", r#"{"b":"c"}"#] {
            let text = format!(r#"{{"key":"a","value":{value}}}"#);
            let from_object = parse_object(text.as_bytes()).unwrap();
            let named = parse_fields(text.as_bytes(), &["key".into(), "value".into()]).unwrap();
            let from_member = parse_member(br#""a""#, value.as_bytes()).unwrap();
            for pair in [from_object, named, from_member] {
                assert_eq!((&pair.key[..], pair.values.len()), (&b"a"[..], 1));
                assert_eq!(pair.values[0].bytes, value.as_bytes());
                assert_eq!(pair.values[0].content_type.as_deref(), Some(JSON_CONTENT_TYPE));
            }
        }
        let named = parse_object(br#"{"key":7,"value":{"a":1},"content_type":"a/b"}"#).unwrap();
        assert_eq!(named.key, "7");
        assert_eq!(named.values[0].content_type.as_deref(), Some("a/b"));
    }

    #[test]
    fn invalid_records_have_specific_errors() {
        assert!(pair("", ImportValue::plain(Bytes::new())).unwrap_err().contains("empty"));
        assert!(
            pair("k".repeat(4097), ImportValue::plain(Bytes::new()))
                .unwrap_err()
                .contains("4097 bytes")
        );
        for (text, expected) in [
            (r#"{"key":"a"}"#, "exactly one"),
            (r#"{"value":"a"}"#, "exactly one of key"),
            (r#"{"key":"a","key_b64":"YQ==","value":"b"}"#, "exactly one of key"),
            (r#"{"key":[],"value":"b"}"#, "must be a string or a number"),
            (r#"{"key_b64":"%","value":"b"}"#, "key_b64"),
            (r#"{"key":"a","siblings":[]}"#, "empty list"),
            (r#"{"key":"a","siblings":[{}]}"#, "exactly one of value"),
            (r#"{"key":"a","value":"b","siblings":[{"value":"c"}]}"#, "cannot be combined"),
            (r#"{"key":"a","value":"b","value_b64":"Yg=="}"#, "exactly one"),
            (r#"{"key":"a","value_b64":"%"}"#, "value_b64"),
            (r#"{"key":"a","value":"b","ttl":1}"#, "ttl"),
            (r#"{"key":"","value":"b"}"#, "empty"),
            (r#"{"key":"a","value":"b","content_type":"a/b; n=é"}"#, "ASCII"),
            (r#"{"key":"a","value":"b","bucket":""}"#, "bucket"),
            (
                r#"{"key":"a","value":"b","bucket":"x","bucket_b64":"eA=="}"#,
                "cannot be used together",
            ),
            (r#"{"key":"a","value":5"#, ", column"),
            ("a\tb", "column"),
        ] {
            let error = parse_object(text.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
        let error = parse_fields(br#"{"id":1}"#, &["id".into(), "name".into()]).unwrap_err();
        assert_eq!(error, "there is no field `name`");
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(line in proptest::collection::vec(any::<u8>(), 0..64)) {
            parse_object(&line).ok();
            parse_fields(&line, &["a".into(), "b".into()]).ok();
            parse_member(&line, &line).ok();
        }
    }
}
