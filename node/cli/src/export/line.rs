//! Encodes a key as an export line, the format that `import/line.rs` parses.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Serialize;

use crate::failure::Failure;
use crate::pages::{ListedKey, ListedValue};

#[derive(Serialize)]
struct ExportLine {
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    #[serde(flatten)]
    contents: LineValues,
}

#[derive(Serialize)]
#[serde(untagged)]
enum LineValues {
    Single(ExportValue),
    Siblings { siblings: Vec<ExportValue> },
}

#[derive(Serialize)]
struct ExportValue {
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

/// Encodes a key as one line, including the newline. Fails if the listing contains invalid data.
pub fn encode(listed: &ListedKey) -> Result<Vec<u8>, Failure> {
    let (key, key_b64) = compact_text(listed.key()?);
    let (bucket, bucket_b64) = (listed.bucket.clone(), listed.bucket_b64.clone());
    let mut values = listed.values.iter().map(export_value).collect::<Result<Vec<_>, _>>()?;
    let contents = match (values.len(), values.pop()) {
        (1, Some(value)) => LineValues::Single(value),
        (_, last) => {
            values.extend(last);
            LineValues::Siblings { siblings: values }
        }
    };
    let line = serde_json::to_vec(&ExportLine { bucket, bucket_b64, key, key_b64, contents });
    let mut line = line.map_err(|error| {
        Failure::error(
            format!("a key cannot be encoded as JSON: {error}"),
            "report this as a bug, with the key's name",
        )
    })?;
    line.push(b'\n');
    Ok(line)
}

fn export_value(value: &ListedValue) -> Result<ExportValue, Failure> {
    let (text, base64) = compact_text(value.bytes()?);
    let (content_type, expires_ms) = (value.content_type.clone(), value.expires_ms);
    Ok(ExportValue { value: text, value_b64: base64, content_type, expires_ms })
}

/// Returns the bytes as text, or as base64 if they are not UTF-8 or JSON escaping would more than
/// double them. Escaping takes up to six bytes per control character, which could make the line too
/// long to import.
fn compact_text(bytes: Vec<u8>) -> (Option<String>, Option<String>) {
    let escaped = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0c => 2,
        0..=0x1f => 6,
        _ => 1,
    };
    let escaped: usize = bytes.iter().map(escaped).sum();
    match String::from_utf8(bytes) {
        Ok(text) if escaped <= 2 * text.len() => (Some(text), None),
        Ok(text) => (None, Some(BASE64_STANDARD.encode(text))),
        Err(bytes) => (None, Some(BASE64_STANDARD.encode(bytes.as_bytes()))),
    }
}
