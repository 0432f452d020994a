//! What one record of an import file asks to store: key, value and what belongs to them.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The media type of values that are kept as their JSON text.
const JSON: &str = "application/json";

/// The end of the year 9999, which is the latest expiry time that the HTTP API takes.
pub const EXPIRES_MAX_MS: u64 = 253_402_300_799_999;

/// What one line asks to store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pair {
    /// The bucket that the line names; none for the one of the command.
    pub bucket: Option<Bytes>,
    pub key: Bytes,
    /// The value; several where they were concurrent when they were exported.
    pub values: Vec<One>,
}

/// One value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct One {
    pub bytes: Bytes,
    /// Its media type.
    pub content_type: Option<String>,
    /// When it ends, in Unix milliseconds.
    pub expires_ms: Option<u64>,
}

impl One {
    /// A value that is nothing but its bytes.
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
struct Object {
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

/// The names of its fields.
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

/// Keeps `null` apart from a field that is not there.
fn there<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(deserializer).map(Some)
}

/// A pair that names no bucket.
///
/// # Errors
/// As [`checked`].
pub fn pair(key: impl Into<Bytes>, value: One) -> Result<Pair, String> {
    checked(Pair { bucket: None, key: key.into(), values: vec![value] })
}

/// Refuses what no server takes.
///
/// # Errors
/// What is wrong, without the place.
fn checked(pair: Pair) -> Result<Pair, String> {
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

/// The pair in a JSON object as `kvasir export` writes it.
///
/// # Errors
/// What is wrong, without the place.
pub fn object(text: &[u8]) -> Result<Pair, String> {
    let object: Object = serde_json::from_slice(text).map_err(flaw)?;
    let key = match (&object.key, &object.key_b64) {
        (Some(key), None) => Bytes::from(key_text(key)?),
        (None, Some(text)) => decoded("key", text)?,
        _ => return Err("exactly one of key and key_b64 is required".into()),
    };
    let bucket = match (object.bucket, &object.bucket_b64) {
        (Some(_), Some(_)) => return Err("bucket and bucket_b64 cannot be used together".into()),
        (None, Some(text)) => Some(decoded("bucket", text)?),
        (text, None) => text.map(Bytes::from),
    };
    let values = match object.siblings {
        None => vec![Sibling {
            value: object.value,
            value_b64: object.value_b64,
            content_type: object.content_type,
            expires_ms: object.expires_ms.map(|at| at.min(EXPIRES_MAX_MS)),
        }],
        Some(values) => {
            let own = object.value.is_some() || object.value_b64.is_some();
            if own || object.content_type.is_some() || object.expires_ms.is_some() {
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
    let one = |sibling: Sibling| {
        let value = match (&sibling.value, &sibling.value_b64) {
            (Some(value), None) => json(value)?,
            (None, Some(text)) => One::plain(decoded("value", text)?),
            _ => return Err("exactly one of value and value_b64 is required".to_owned()),
        };
        let content_type = sibling.content_type.or(value.content_type);
        Ok(One {
            content_type,
            expires_ms: sibling.expires_ms.map(|at| at.min(EXPIRES_MAX_MS)),
            ..value
        })
    };
    let values = values.into_iter().map(one).collect::<Result<_, _>>()?;
    checked(Pair { bucket, key, values })
}

/// The pair in any JSON object, by the names of its key and its value.
///
/// # Errors
/// What is wrong, without the place.
pub fn fields(text: &[u8], [key, value]: &[String; 2]) -> Result<Pair, String> {
    let object: BTreeMap<String, Box<RawValue>> = serde_json::from_slice(text).map_err(flaw)?;
    let field =
        |name: &String| object.get(name).ok_or_else(|| format!("there is no field `{name}`"));
    pair(key_text(field(key)?)?, json(field(value)?)?)
}

/// The pair of a name and a value in a JSON object.
///
/// # Errors
/// What is wrong, without the place.
pub fn member(name: &[u8], value: &[u8]) -> Result<Pair, String> {
    let name: String = serde_json::from_slice(name).map_err(flaw)?;
    let value: &RawValue = serde_json::from_slice(value).map_err(flaw)?;
    pair(name, json(value)?)
}

/// A text as it is; anything else as its JSON text.
fn json(value: &RawValue) -> Result<One, String> {
    let text = value.get();
    if text.starts_with('"') {
        let text: String = serde_json::from_str(text).map_err(flaw)?;
        return Ok(One::plain(Bytes::from(text)));
    }
    let bytes = Bytes::copy_from_slice(text.as_bytes());
    Ok(One { bytes, content_type: Some(JSON.to_owned()), expires_ms: None })
}

/// The text of a key: a text, or a number as it was written.
fn key_text(key: &RawValue) -> Result<String, String> {
    match key.get().as_bytes() {
        [b'"', ..] => serde_json::from_str(key.get()).map_err(flaw),
        [b'-' | b'0'..=b'9', ..] => Ok(key.get().to_owned()),
        _ => Err(format!("the key must be a string or a number, found {}", key.get())),
    }
}

fn flaw(error: serde_json::Error) -> String {
    let text = error.to_string();
    // The parser counts lines inside the value that it was given; the caller names the real one.
    text.replace(" at line 1 column", ", column")
}

fn decoded(name: &str, base64: &str) -> Result<Bytes, String> {
    let bytes = BASE64_STANDARD.decode(base64);
    bytes.map(Bytes::from).map_err(|error| format!("{name}_b64: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn plain(bucket: Option<&str>, key: &str, value: &[u8]) -> Pair {
        let value = One::plain(Bytes::copy_from_slice(value));
        Pair {
            bucket: bucket.map(|name| Bytes::copy_from_slice(name.as_bytes())),
            key: Bytes::copy_from_slice(key.as_bytes()),
            values: vec![value],
        }
    }

    #[test]
    fn what_an_export_writes_is_read() {
        let read = |text: &str| object(text.as_bytes());
        let raw = One {
            bytes: Bytes::from_static(&[0, 255]),
            content_type: Some("a/b".into()),
            expires_ms: Some(5),
        };
        let text = r#"{"key_b64":"/w==","value_b64":"AP8=","content_type":"a/b","expires_ms":5}"#;
        let one = read(text).unwrap();
        assert_eq!((&one.key[..], &one.values), (&[255][..], &vec![raw.clone()]));
        let milk = r#"{"value":"milk"}"#;
        let both = r#"{"value_b64":"AP8=","content_type":"a/b","expires_ms":5}"#;
        let text = format!(r#"{{"key":"one","siblings":[{milk},{both}]}}"#);
        let milk = One::plain(Bytes::from_static(b"milk"));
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
        let far = object(br#"{"key":"k","value":"v","expires_ms":4611686018427387904}"#).unwrap();
        assert_eq!(far.values[0].expires_ms, Some(EXPIRES_MAX_MS));
    }

    #[test]
    fn what_is_no_text_is_kept_as_its_json() {
        for value in ["5", "1.50", "1e400", "true", "null", "[1, 2]", r#"{"b":"c"}"#] {
            let text = format!(r#"{{"key":"a","value":{value}}}"#);
            let whole = object(text.as_bytes()).unwrap();
            let named = fields(text.as_bytes(), &["key".into(), "value".into()]).unwrap();
            let of_map = member(br#""a""#, value.as_bytes()).unwrap();
            for pair in [whole, named, of_map] {
                assert_eq!((&pair.key[..], pair.values.len()), (&b"a"[..], 1));
                assert_eq!(pair.values[0].bytes, value.as_bytes());
                assert_eq!(pair.values[0].content_type.as_deref(), Some(JSON));
            }
        }
        let named = object(br#"{"key":7,"value":{"a":1},"content_type":"a/b"}"#).unwrap();
        assert_eq!(named.key, "7");
        assert_eq!(named.values[0].content_type.as_deref(), Some("a/b"));
    }

    #[test]
    fn what_is_wrong_is_said() {
        assert!(pair("", One::plain(Bytes::new())).unwrap_err().contains("empty"));
        assert!(
            pair("k".repeat(4097), One::plain(Bytes::new())).unwrap_err().contains("4097 bytes")
        );
        for (text, names) in [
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
            (r#"{"key":"a","value":"b","bucket":""}"#, "bucket"),
            (
                r#"{"key":"a","value":"b","bucket":"x","bucket_b64":"eA=="}"#,
                "cannot be used together",
            ),
            (r#"{"key":"a","value":5"#, ", column"),
            ("a\tb", "column"),
        ] {
            let said = object(text.as_bytes()).unwrap_err();
            assert!(said.contains(names), "{text}: {said}");
        }
        let said = fields(br#"{"id":1}"#, &["id".into(), "name".into()]).unwrap_err();
        assert_eq!(said, "there is no field `name`");
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(line in proptest::collection::vec(any::<u8>(), 0..64)) {
            object(&line).ok();
            fields(&line, &["a".into(), "b".into()]).ok();
            member(&line, &line).ok();
        }
    }
}
