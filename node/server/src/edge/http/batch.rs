//! Batches: several single-key requests in one body, and their results in one response.
//!
//! The body is a JSON array or newline-delimited JSON, and the response uses the same format. The
//! byte limit applies while reading and the item limit while parsing. The whole body is parsed
//! before any item runs, so a malformed or oversized batch has no effect. After that, items are
//! independent: an invalid or failed item reports its error in its own result.

mod memory;
mod run;

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::header::HeaderValue;
use kvasir_core::limits::{BUCKET_MAX_BYTES, CONTENT_TYPE_MAX_BYTES, KEY_MAX_BYTES};
use kvasir_core::ring::RestoreLock;
use kvasir_core::version::Ttl;
use serde::Deserialize;
use serde::de::{Deserializer, SeqAccess, Visitor};
use serde_json::value::RawValue;
use tokio::time::Instant;

pub use self::memory::BatchMemory;
pub use self::run::execute;
use super::headers;
use super::limits::HttpLimits;
use super::problem::{Code, Problem};
use super::query::{self, Query};
use super::value_limit::ValueLimit;
use crate::coordinator::{
    Conditions, DeleteRequest, EntityTags, GetRequest, KeyRequest, PutRequest,
};

pub const ITEMS_MAX: usize = 1_000;
pub const BODY_MAX_BYTES: usize = 8 << 20;
const DETAIL_MAX_CHARS: usize = 512;
const ETAG_DIGITS: usize = 16;
/// Bounds the memory of a parsed condition. It is enough for about fifty ETags.
const CONDITION_MAX_BYTES: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchFormat {
    Array,
    Lines,
}

/// An item as a slice of the body, checked only for JSON syntax. Parsed into a tree, a body of
/// small numbers would use sixteen times the memory that it is charged for.
#[derive(Debug, Clone, Copy)]
pub struct RawItem<'a>(&'a RawValue);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ItemFields {
    op: String,
    #[serde(default)]
    bucket: Option<String>,
    #[serde(default)]
    bucket_b64: Option<String>,
    #[serde(default)]
    key: Option<String>,
    #[serde(default)]
    key_b64: Option<String>,
    #[serde(default)]
    value: Option<String>,
    #[serde(default)]
    value_b64: Option<String>,
    #[serde(default)]
    content_type: Option<String>,
    #[serde(default)]
    context: Option<String>,
    #[serde(default)]
    ttl: Option<String>,
    #[serde(default)]
    expires_ms: Option<u64>,
    #[serde(default)]
    if_match: Option<String>,
    #[serde(default)]
    if_none_match: Option<String>,
}

/// Options that apply to all items of a batch.
#[derive(Debug, Clone)]
pub struct BatchOptions {
    /// Consistency levels, sloppy quorum, durability and the default TTL of puts.
    pub query: Query,
    pub limits: HttpLimits,
    pub deadline: Instant,
    /// Whether the batch was sent before, so that its puts may already be stored.
    pub is_retry: bool,
    pub restore: Option<RestoreLock>,
}

/// Splits a body into items. Fails with [`Code::BadBatch`] or [`Code::BatchTooLarge`].
pub fn items(body: &[u8]) -> Result<(BatchFormat, Vec<RawItem<'_>>), Problem> {
    let first = body.iter().find(|byte| !byte.is_ascii_whitespace());
    let (format, items) = match first {
        Some(b'[') => (BatchFormat::Array, array(body)?),
        Some(b'{') => (BatchFormat::Lines, lines(body)?),
        _ => {
            return Err(bad_batch(
                "the body is neither a JSON array nor newline-delimited JSON objects",
            ));
        }
    };
    match items.is_empty() {
        true => Err(bad_batch("the batch is empty")),
        false => Ok((format, items)),
    }
}

fn bad_batch(detail: impl Into<String>) -> Problem {
    Problem::new(Code::BadBatch, detail).with("may_be_stored", false)
}

pub fn map_too_large(problem: Problem) -> Problem {
    if problem.code() != Code::ValueTooLarge {
        return problem;
    }
    let detail = format!("the body exceeds {BODY_MAX_BYTES} bytes");
    let problem = Problem::new(Code::BatchTooLarge, detail);
    problem.with("limit_bytes", BODY_MAX_BYTES as u64).with("may_be_stored", false).close()
}

fn too_many_items() -> Problem {
    let detail = format!("the batch has more than {ITEMS_MAX} items");
    let problem = Problem::new(Code::BatchTooLarge, detail);
    problem.with("limit_items", ITEMS_MAX as u64).with("may_be_stored", false)
}

/// A JSON array of items. Deserialization stops as soon as it exceeds the item limit.
struct Array<'a>(Vec<RawItem<'a>>);

impl<'de> Deserialize<'de> for Array<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ItemsVisitor;
        impl<'de> Visitor<'de> for ItemsVisitor {
            type Value = Array<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an array of items")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Array<'de>, A::Error> {
                let mut items = Vec::new();
                while let Some(item) = seq.next_element::<&'de RawValue>()? {
                    items.push(RawItem(item));
                    if items.len() > ITEMS_MAX {
                        return Err(serde::de::Error::custom(TOO_MANY));
                    }
                }
                Ok(Array(items))
            }
        }
        deserializer.deserialize_seq(ItemsVisitor)
    }
}

/// The serde error message that signals that the item limit was exceeded.
const TOO_MANY: &str = "too many items in the batch";

fn array(body: &[u8]) -> Result<Vec<RawItem<'_>>, Problem> {
    match serde_json::from_slice::<Array>(body) {
        Ok(Array(items)) => Ok(items),
        Err(error) if error.to_string().starts_with(TOO_MANY) => Err(too_many_items()),
        Err(error) => Err(bad_batch(format!("the body is not a valid JSON array: {error}"))),
    }
}

fn lines(body: &[u8]) -> Result<Vec<RawItem<'_>>, Problem> {
    let mut items = Vec::new();
    for (number, line) in body.split(|byte| *byte == b'\n').enumerate() {
        if line.iter().all(u8::is_ascii_whitespace) {
            continue;
        }
        if items.len() == ITEMS_MAX {
            return Err(too_many_items());
        }
        let item = serde_json::from_slice(line);
        let item =
            item.map_err(|e| bad_batch(format!("line {} is not valid JSON: {e}", number + 1)))?;
        items.push(RawItem(item));
    }
    Ok(items)
}

impl RawItem<'_> {
    /// Converts the item into a request. An invalid item fails with the code that it would get
    /// outside a batch, or else with [`Code::BadItem`].
    pub fn parse(self, options: &BatchOptions) -> Result<KeyRequest, Problem> {
        let fields: ItemFields =
            serde_json::from_str(self.0.get()).map_err(|error| bad_item(error.to_string()))?;
        let bucket = bucket(field_bytes("bucket", fields.bucket, fields.bucket_b64)?)?;
        let key = key(field_bytes("key", fields.key, fields.key_b64)?)?;
        let value = field_bytes("value", fields.value, fields.value_b64)?;
        let item_ttl = parse_ttl(fields.ttl.as_deref(), fields.expires_ms)?;
        let token = fields.context.map(token).transpose()?;
        let conditions = conditions(fields.if_match, fields.if_none_match)?;
        let content_type = fields.content_type;
        let has_put_fields = value.is_some() || item_ttl.is_some() || content_type.is_some();
        if fields.op != "put" && has_put_fields {
            let detail = "`value`, `ttl`, `expires_ms` and `content_type` require `put`";
            return Err(bad_item(detail.into()));
        }
        let BatchOptions { query, deadline, is_retry, .. } = options;
        let deadline = *deadline;
        let (sloppy, durability) = (query.sloppy, query.durability);
        match fields.op.as_str() {
            "get" if token.is_some() || !conditions.is_empty() => {
                Err(bad_item("`context` and conditions are not allowed with `get`".into()))
            }
            "get" => {
                let r = query.r;
                Ok(KeyRequest::Get(GetRequest { bucket, key, r, sloppy, deadline }))
            }
            "delete" => {
                let w = query.w;
                let delete = DeleteRequest {
                    bucket,
                    key,
                    token,
                    w,
                    sloppy,
                    durability,
                    conditions,
                    deadline,
                };
                Ok(KeyRequest::Delete(delete))
            }
            "put" => {
                let value = value.ok_or_else(|| {
                    bad_item("`put` needs exactly one of `value` and `value_b64`".into())
                })?;
                ValueLimit::new(&options.limits, &bucket, options.restore.as_ref())
                    .check(&value, content_type.as_deref())?;
                check_content_type(content_type.as_deref())?;
                Ok(KeyRequest::Put(PutRequest {
                    conditions,
                    bucket,
                    key,
                    value,
                    content_type,
                    token,
                    w: query.w,
                    ttl: item_ttl.or(query.ttl),
                    sloppy,
                    durability,
                    return_set: false,
                    is_retry: *is_retry,
                    deadline,
                }))
            }
            other => {
                let other: String = other.chars().take(32).collect();
                Err(bad_item(format!("`op` is `{other}`; expected get, put or delete")))
            }
        }
    }
}

/// Truncates `detail`, because serde quotes unexpected input of any length.
fn bad_item(detail: String) -> Problem {
    Problem::new(Code::BadItem, String::from_iter(detail.chars().take(DETAIL_MAX_CHARS)))
}

fn bucket(field: Option<Bytes>) -> Result<Bytes, Problem> {
    let bucket = field.ok_or_else(|| Problem::new(Code::BadItem, "`bucket` is missing"))?;
    if bucket.is_empty() || bucket.len() > BUCKET_MAX_BYTES {
        let detail = format!("the bucket name has {} bytes; 1 to 255 are allowed", bucket.len());
        return Err(Problem::new(Code::BadBucket, detail));
    }
    Ok(bucket)
}

fn key(field: Option<Bytes>) -> Result<Bytes, Problem> {
    let key = field.ok_or_else(|| Problem::new(Code::BadItem, "`key` or `key_b64` is missing"))?;
    if key.is_empty() || key.len() > KEY_MAX_BYTES {
        let code = if key.is_empty() { Code::EmptyKey } else { Code::KeyTooLong };
        let detail = format!("the key has {} bytes; 1 to {KEY_MAX_BYTES} are allowed", key.len());
        return Err(Problem::new(code, detail));
    }
    Ok(key)
}

fn parse_ttl(ttl: Option<&str>, expires_ms: Option<u64>) -> Result<Option<Ttl>, Problem> {
    match (ttl, expires_ms) {
        (Some(_), Some(_)) => {
            let detail = "`ttl` and `expires_ms` are mutually exclusive";
            Err(Problem::new(Code::BadItem, detail))
        }
        (Some(ttl), None) => Ok(Some(Ttl::Relative(query::ttl(ttl)?))),
        (None, Some(at)) => {
            Ok(Some(Ttl::Absolute(query::unix_millis("expires_ms", &at.to_string())?)))
        }
        (None, None) => Ok(None),
    }
}

fn check_content_type(content_type: Option<&str>) -> Result<(), Problem> {
    let text = content_type.unwrap_or("a/b");
    let is_printable = HeaderValue::from_str(text).is_ok();
    if !is_printable || text.is_empty() || text.len() > CONTENT_TYPE_MAX_BYTES {
        let detail =
            format!("`content_type` must be 1 to {CONTENT_TYPE_MAX_BYTES} printable bytes");
        return Err(Problem::new(Code::BadItem, detail));
    }
    Ok(())
}

fn token(text: String) -> Result<String, Problem> {
    match text.is_empty() || text.len() > kvasir_core::limits::TOKEN_HEADER_MAX_BYTES {
        true => Err(Problem::new(
            Code::BadContext,
            "`context` is empty or too long to be a causal context",
        )),
        false => Ok(text),
    }
}

fn conditions(if_match: Option<String>, if_none: Option<String>) -> Result<Conditions, Problem> {
    let if_match = condition("if_match", if_match)?;
    Ok(Conditions { if_match, if_none_match: condition("if_none_match", if_none)? })
}

/// Parses a condition in the syntax of its header. A single ETag needs no quotes.
fn condition(name: &str, text: Option<String>) -> Result<Option<EntityTags>, Problem> {
    let Some(text) = text else { return Ok(None) };
    let hash = text.split('-').next().unwrap_or_default();
    let is_bare = hash.len() == ETAG_DIGITS && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    let tags = match text.len() {
        1..=CONDITION_MAX_BYTES if is_bare => Some(EntityTags::Listed(vec![(text, false)])),
        1..=CONDITION_MAX_BYTES => headers::entity_tags(&[&text]),
        _ => None,
    };
    let detail = || format!("`{name}` must be * or ETags, in at most {CONDITION_MAX_BYTES} bytes");
    tags.map(Some).ok_or_else(|| bad_item(detail()))
}

/// Returns the bytes of a field given either as text in `name` or as base64 in `name_b64`.
fn field_bytes(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, Problem> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(bad_item(format!("both `{name}` and `{name}_b64` are given"))),
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(base64)) => match STANDARD.decode(base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(bad_item(format!("`{name}_b64`: {error}"))),
        },
        (None, None) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::time::Duration;

    fn options() -> BatchOptions {
        let deadline = Instant::now() + Duration::from_secs(5);
        let limits = HttpLimits { value_max_bytes: 10, ..HttpLimits::default() };
        BatchOptions { query: Query::default(), limits, deadline, is_retry: false, restore: None }
    }

    fn read(body: &str) -> Result<Vec<Result<KeyRequest, Code>>, Code> {
        let (_, items) = items(body.as_bytes()).map_err(|problem| problem.code())?;
        let read = |item: RawItem<'_>| item.parse(&options()).map_err(|problem| problem.code());
        Ok(items.into_iter().map(read).collect())
    }

    #[tokio::test]
    async fn array_and_ndjson_parse_to_the_same_items() {
        let get = r#"{"op":"get","bucket":"b","key":"k"}"#;
        let put = r#"{"op":"put","bucket":"b","key_b64":"AP8=","value_b64":"AAE=","ttl":"60s"}"#;
        let array = read(&format!(" [{get},\n{put}]")).unwrap();
        let lines = read(&format!("{get}\n\n{put}\r\n")).unwrap();
        for items in [array, lines] {
            assert!(matches!(&items[0], Ok(KeyRequest::Get(get)) if get.key == "k"));
            let Ok(KeyRequest::Put(put)) = &items[1] else { panic!("{items:?}") };
            assert_eq!((&put.key[..], &put.value[..]), (&[0, 255][..], &[0, 1][..]));
            assert_eq!(put.ttl, Some(Ttl::Relative(60_000)));
        }
    }

    #[tokio::test]
    async fn malformed_batch_is_rejected_entirely() {
        let item = r#"{"op":"get","bucket":"b","key":"k"}"#;
        let cut = format!("[{item},");
        let broken = format!("{item}\nno json\n");
        for body in ["", " ", "[]", "[", "7", "\"a\"", &cut, &broken, &format!("[{item}] x")] {
            assert_eq!(read(body).unwrap_err(), Code::BadBatch, "{body}");
        }
        let many = vec![item; ITEMS_MAX + 1];
        assert_eq!(read(&format!("[{}]", many.join(","))).unwrap_err(), Code::BatchTooLarge);
        assert_eq!(read(&many.join("\n")).unwrap_err(), Code::BatchTooLarge);
        assert_eq!(read(&many[1..].join("\n")).unwrap().len(), ITEMS_MAX);
    }

    #[test]
    fn raw_items_borrow_from_the_body() {
        let body = format!("[[{}],\n{{\"op\":1}}]", ["0"; 100_000].join(","));
        let (_, read) = items(body.as_bytes()).unwrap();
        let within =
            |item: &RawItem<'_>| body.as_bytes().as_ptr_range().contains(&item.0.get().as_ptr());
        assert!(read.len() == 2 && read.iter().all(within));
    }

    #[tokio::test]
    async fn invalid_item_fails_without_affecting_others() {
        let long = "k".repeat(KEY_MAX_BYTES + 1);
        let long_key = format!(r#"{{"op":"get","bucket":"b","key":"{long}"}}"#);
        let long_bucket = format!(r#"{{"op":"get","bucket":"{}","key":"k"}}"#, "b".repeat(256));
        for (item, code) in [
            (r#"{"op":"incr","bucket":"b","key":"k"}"#, Code::BadItem),
            (r#"{"bucket":"b","key":"k"}"#, Code::BadItem),
            (r#"{"op":"get","bucket":"b"}"#, Code::BadItem),
            (r#"{"op":"get","key":"k"}"#, Code::BadItem),
            (r#"{"op":"get","bucket":"b","key":"k","n":3}"#, Code::BadItem),
            (r#"{"op":"get","bucket":"b","key":7}"#, Code::BadItem),
            (r#"{"op":"get","bucket":"b","key":"k","key_b64":"aw=="}"#, Code::BadItem),
            (r#"{"op":"get","bucket":"b","key":"k","value":"v"}"#, Code::BadItem),
            (r#"{"op":"get","bucket":"b","key":"k","context":"t"}"#, Code::BadItem),
            (r#"{"op":"put","bucket":"b","key":"k"}"#, Code::BadItem),
            (r#"{"op":"put","bucket":"b","key":"k","value_b64":"%"}"#, Code::BadItem),
            (r#"{"op":"put","bucket":"b","key":"k","value":"v","content_type":""}"#, Code::BadItem),
            (r#"{"op":"put","bucket":"b","key":"k","value":"12345678901"}"#, Code::ValueTooLarge),
            (r#"{"op":"put","bucket":"b","key":"k","value":"v","ttl":"0s"}"#, Code::BadQueryValue),
            (r#"{"op":"put","bucket":"b","key":"k","value":"v","context":""}"#, Code::BadContext),
            (r#"{"op":"get","bucket":"b","key":""}"#, Code::EmptyKey),
            (r#"{"op":"get","bucket":"","key":"k"}"#, Code::BadBucket),
            (r#"{"op":"get","bucket":"b","key":"k","if_match":"*"}"#, Code::BadItem),
            (r#"{"op":"delete","bucket":"b","key":"k","if_match":""}"#, Code::BadItem),
            (r#"{"op":"delete","bucket":"b","key":"k","if_none_match":"\"a"}"#, Code::BadItem),
            (r#"{"op":"delete","bucket":"b","key":"k","if_none_match":"true"}"#, Code::BadItem),
            ("7", Code::BadItem),
            (&long_key, Code::KeyTooLong),
            (&long_bucket, Code::BadBucket),
        ] {
            let good = r#"{"op":"delete","bucket":"b","key":"k"}"#;
            let items = read(&format!("[{item},{good}]")).unwrap();
            assert_eq!(items[0].as_ref().unwrap_err(), &code, "{item}");
            assert!(matches!(items[1], Ok(KeyRequest::Delete(_))), "{item}");
        }
    }

    proptest! {
        #[test]
        fn batch_parser_never_panics(body in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = items(&body);
            let _ = items(&[b"[", &body[..]].concat());
            let _ = items(&[b"{", &body[..]].concat());
        }
    }
}
