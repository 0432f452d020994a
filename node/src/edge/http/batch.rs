//! Batches: several requests for single keys in one body, several results in one answer.
//!
//! The body is a JSON array of items or one item a line, and the answer has the form of the body. It is
//! bounded in bytes before it is read and in items while it is, and read whole before anything is done:
//! a body that is no JSON, or too much of it, does nothing. From then on each item answers for itself:
//! one that cannot be used, or fails, says so in its result and stops no other.

use std::cell::Cell;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::StreamExt;
use hyper::Response;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use kvasir_core::limits::{BUCKET_MAX_BYTES, CONTENT_TYPE_MAX_BYTES, KEY_MAX_BYTES};
use kvasir_core::ring::RestoreLock;
use kvasir_core::version::Life;
use serde::de::{Deserializer, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::content::{Answer, Content};
use super::get::{self, Listed};
use super::limits::HttpLimits;
use super::list::NDJSON;
use super::problem::{Code, Problem};
use super::query::{self, Query};
use super::time_slice::TimeSlice;
use super::value_limit::ValueLimit;
use super::{json, write};
use crate::coordinator::batch::side_by_side;
use crate::coordinator::{
    Acks, Caller, Conditions, Coordinator, DeleteRequest, GetOutcome, GetRequest, KeyOutcome,
    KeyRequest, PutRequest,
};

/// Most items of a batch.
pub const ITEMS_MAX: usize = 1_000;
/// Longest body of a batch.
pub const BODY_MAX_BYTES: usize = 8 << 20;
/// Bytes of results after which no further key is read or shown.
const RESULTS_MAX_BYTES: usize = 32 << 20;
/// Longest explanation of why an item cannot be used.
const DETAIL_MAX_CHARS: usize = 512;

/// How the items of a body are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// A JSON array.
    Array,
    /// A JSON object a line.
    Lines,
}

/// One item as it stands in the body, before anything but its JSON was checked: as a tree, a body of small numbers
/// would take sixteen times the memory that it is counted with.
#[derive(Debug, Clone, Copy)]
pub struct Written<'a>(&'a RawValue);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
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
}

/// What holds for all items of a batch.
#[derive(Debug, Clone)]
pub struct Terms {
    /// Levels, sloppiness, durability, and the expiry of puts that name none.
    pub query: Query,
    /// For the size of values.
    pub limits: HttpLimits,
    /// When the client stops waiting, for the whole batch.
    pub deadline: Instant,
    /// The same batch was sent before, so that its puts may be stored.
    pub repeats: bool,
    /// The restore lock that the batch holds.
    pub restore: Option<RestoreLock>,
}

/// The items of a body.
///
/// # Errors
/// [`Code::BadBatch`]: it is no JSON, or no list of items; [`Code::BatchTooLarge`]: too many items.
pub fn items(body: &[u8]) -> Result<(Form, Vec<Written<'_>>), Problem> {
    let first = body.iter().find(|byte| !byte.is_ascii_whitespace());
    let (form, items) = match first {
        Some(b'[') => (Form::Array, array(body)?),
        Some(b'{') => (Form::Lines, lines(body)?),
        _ => {
            return Err(bad("the body is neither a JSON array nor newline-delimited JSON objects"));
        }
    };
    match items.is_empty() {
        true => Err(bad("the batch is empty")),
        false => Ok((form, items)),
    }
}

fn bad(detail: impl Into<String>) -> Problem {
    Problem::new(Code::BadBatch, detail).with("may_be_stored", false)
}

/// A body longer than a batch may be, in the words of a batch.
pub fn too_long(problem: Problem) -> Problem {
    if problem.code() != Code::ValueTooLarge {
        return problem;
    }
    let detail = format!("the body exceeds {BODY_MAX_BYTES} bytes");
    let problem = Problem::new(Code::BatchTooLarge, detail);
    problem.with("limit_bytes", BODY_MAX_BYTES as u64).with("may_be_stored", false).close()
}

fn too_many() -> Problem {
    let detail = format!("the batch has more than {ITEMS_MAX} items");
    let problem = Problem::new(Code::BatchTooLarge, detail);
    problem.with("limit_items", ITEMS_MAX as u64).with("may_be_stored", false)
}

/// At most one item more than a batch may have, so that reading ends there.
struct Array<'a>(Vec<Written<'a>>);

impl<'de> Deserialize<'de> for Array<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Items;
        impl<'de> Visitor<'de> for Items {
            type Value = Array<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an array of items")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Array<'de>, A::Error> {
                let mut items = Vec::new();
                while let Some(item) = seq.next_element::<&'de RawValue>()? {
                    items.push(Written(item));
                    if items.len() > ITEMS_MAX {
                        return Err(serde::de::Error::custom(TOO_MANY));
                    }
                }
                Ok(Array(items))
            }
        }
        deserializer.deserialize_seq(Items)
    }
}

/// How the reader of an array says that it stopped at the bound.
const TOO_MANY: &str = "too many items in the batch";

fn array(body: &[u8]) -> Result<Vec<Written<'_>>, Problem> {
    match serde_json::from_slice::<Array>(body) {
        Ok(Array(items)) => Ok(items),
        Err(error) if error.to_string().starts_with(TOO_MANY) => Err(too_many()),
        Err(error) => Err(bad(format!("the body is not a valid JSON array: {error}"))),
    }
}

fn lines(body: &[u8]) -> Result<Vec<Written<'_>>, Problem> {
    let mut items = Vec::new();
    for (number, line) in body.split(|byte| *byte == b'\n').enumerate() {
        if line.iter().all(u8::is_ascii_whitespace) {
            continue;
        }
        if items.len() == ITEMS_MAX {
            return Err(too_many());
        }
        let item = serde_json::from_slice(line);
        let item = item.map_err(|e| bad(format!("line {} is not valid JSON: {e}", number + 1)))?;
        items.push(Written(item));
    }
    Ok(items)
}

impl Written<'_> {
    /// The request that an item stands for.
    ///
    /// # Errors
    /// Why it cannot be used; the code is the one that a request of its own would get, or
    /// [`Code::BadItem`].
    pub fn read(self, terms: &Terms) -> Result<KeyRequest, Problem> {
        let fields: Fields =
            serde_json::from_str(self.0.get()).map_err(|error| unusable(error.to_string()))?;
        let bucket = bucket(either("bucket", fields.bucket, fields.bucket_b64)?)?;
        let key = key(either("key", fields.key, fields.key_b64)?)?;
        let value = either("value", fields.value, fields.value_b64)?;
        let life = life(fields.ttl.as_deref(), fields.expires_ms)?;
        let token = fields.context.map(token).transpose()?;
        let content_type = fields.content_type;
        let only_puts = value.is_some() || life.is_some() || content_type.is_some();
        if fields.op != "put" && only_puts {
            let what = "`value`, `ttl`, `expires_ms` and `content_type` require `put`";
            return Err(unusable(what.into()));
        }
        let Terms { query, deadline, repeats, .. } = terms;
        let (caller, deadline) = (Caller::Nobody, *deadline);
        let (sloppy, durability) = (query.sloppy, query.durability);
        match fields.op.as_str() {
            "get" if token.is_some() => Err(unusable("`context` is not allowed with `get`".into())),
            "get" => {
                let r = query.r;
                Ok(KeyRequest::Get(GetRequest { caller, bucket, key, r, sloppy, deadline }))
            }
            "delete" => {
                let w = query.w;
                let delete = DeleteRequest {
                    caller,
                    bucket,
                    key,
                    token,
                    w,
                    sloppy,
                    durability,
                    conditions: Conditions::default(),
                    deadline,
                };
                Ok(KeyRequest::Delete(delete))
            }
            "put" => {
                let value = value.ok_or_else(|| {
                    unusable("`put` needs exactly one of `value` and `value_b64`".into())
                })?;
                ValueLimit::new(&terms.limits, &bucket, terms.restore.as_ref())
                    .check(&value, content_type.as_deref())?;
                check_content_type(content_type.as_deref())?;
                Ok(KeyRequest::Put(PutRequest {
                    conditions: Conditions::default(),
                    caller,
                    bucket,
                    key,
                    value,
                    content_type,
                    token,
                    w: query.w,
                    life: life.or(query.life),
                    sloppy,
                    durability,
                    return_set: false,
                    repeats: *repeats,
                    deadline,
                }))
            }
            other => {
                let other: String = other.chars().take(32).collect();
                Err(unusable(format!("`op` is `{other}`; expected get, put or delete")))
            }
        }
    }
}

/// The parser quotes what it did not expect, however long that is.
fn unusable(detail: String) -> Problem {
    Problem::new(Code::BadItem, String::from_iter(detail.chars().take(DETAIL_MAX_CHARS)))
}

fn bucket(given: Option<Bytes>) -> Result<Bytes, Problem> {
    let bucket = given.ok_or_else(|| Problem::new(Code::BadItem, "`bucket` is missing"))?;
    if bucket.is_empty() || bucket.len() > BUCKET_MAX_BYTES {
        let detail = format!("the bucket name has {} bytes; 1 to 255 are allowed", bucket.len());
        return Err(Problem::new(Code::BadBucket, detail));
    }
    Ok(bucket)
}

fn key(given: Option<Bytes>) -> Result<Bytes, Problem> {
    let key = given.ok_or_else(|| Problem::new(Code::BadItem, "`key` or `key_b64` is missing"))?;
    if key.is_empty() || key.len() > KEY_MAX_BYTES {
        let code = if key.is_empty() { Code::EmptyKey } else { Code::KeyTooLong };
        let detail = format!("the key has {} bytes; 1 to {KEY_MAX_BYTES} are allowed", key.len());
        return Err(Problem::new(code, detail));
    }
    Ok(key)
}

fn life(ttl: Option<&str>, expires_ms: Option<u64>) -> Result<Option<Life>, Problem> {
    match (ttl, expires_ms) {
        (Some(_), Some(_)) => {
            let detail = "`ttl` and `expires_ms` are mutually exclusive";
            Err(Problem::new(Code::BadItem, detail))
        }
        (Some(ttl), None) => Ok(Some(Life::Lasts(query::ttl(ttl)?))),
        (None, Some(at)) => Ok(Some(Life::Ends(query::moment("expires_ms", &at.to_string())?))),
        (None, None) => Ok(None),
    }
}

fn check_content_type(content_type: Option<&str>) -> Result<(), Problem> {
    let text = content_type.unwrap_or("a/b");
    let plain = HeaderValue::from_str(text).is_ok() && text.is_ascii();
    if !plain || text.is_empty() || text.len() > CONTENT_TYPE_MAX_BYTES {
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

/// The bytes of a field that is text or, under another name, base64.
fn either(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, Problem> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(unusable(format!("both `{name}` and `{name}_b64` are given"))),
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(base64)) => match STANDARD.decode(base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(unusable(format!("`{name}_b64`: {error}"))),
        },
        (None, None) => Ok(None),
    }
}

/// The result of one item.
#[derive(Serialize)]
#[serde(untagged)]
enum Told {
    Stored {
        status: u16,
        context: String,
        acks: String,
    },
    Found {
        status: u16,
        context: Option<String>,
        replicas: String,
        owners: String,
        siblings: Vec<Listed>,
    },
    Problem(Box<kvasir_core::admin_api::Problem>),
    Absent {
        #[serde(flatten)]
        problem: Box<kvasir_core::admin_api::Problem>,
        context: Option<String>,
        replicas: String,
        owners: String,
    },
}

/// Does the items of a batch that the caller may do, and answers with their results in the order of the items.
pub async fn answer(
    coordinator: &impl Coordinator,
    (form, items): (Form, Vec<Written<'_>>),
    terms: &Terms,
    may: impl Fn(&KeyRequest) -> Result<(), Problem>,
) -> Answer {
    let (used, slice) = (Cell::new(0), TimeSlice::new());
    let (used, may) = (&used, &may);
    let results = side_by_side(items, |written| {
        slice.part(async move {
            let told = match written.read(terms).and_then(|item| may(&item).map(|()| item)) {
                Err(problem) => refused(problem),
                Ok(item) => one(coordinator, item, || used.get() > RESULTS_MAX_BYTES).await,
            };
            let text = json::to_vec(&told);
            used.set(used.get() + text.len());
            text
        })
    });
    let (open, between, end) = match form {
        Form::Array => ("[", ",\n", "]\n"),
        Form::Lines => ("", "\n", "\n"),
    };
    let results: Vec<Vec<u8>> = slice.run(results.collect()).await;
    let mut body = Vec::with_capacity(used.get() + results.len() * between.len() + 3);
    for (number, text) in results.into_iter().enumerate() {
        body.extend_from_slice(if number > 0 { between } else { open }.as_bytes());
        body.extend_from_slice(&text);
    }
    body.extend_from_slice(end.as_bytes());
    let mut answer = Response::new(Content::from(body));
    let media = if form == Form::Array { "application/json" } else { NDJSON };
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media));
    answer
}

fn refused(problem: Problem) -> Told {
    Told::Problem(Box::new(problem.with("may_be_stored", false).body().clone()))
}

fn full() -> Told {
    let detail = format!(
        "earlier results reached the limit of {RESULTS_MAX_BYTES} bytes; read this key separately"
    );
    refused(Problem::new(Code::BatchTooLarge, detail))
}

/// `is_full` tells whether earlier results have used up the response.
async fn one(coordinator: &impl Coordinator, item: KeyRequest, is_full: impl Fn() -> bool) -> Told {
    let is_write = !matches!(item, KeyRequest::Get(_));
    if !is_write && is_full() {
        return full();
    }
    match item.run(coordinator).await {
        // The reads that ran beside this one may have been large.
        Ok(KeyOutcome::Get(_)) if is_full() => full(),
        Ok(KeyOutcome::Get(outcome)) => found(&outcome),
        Ok(KeyOutcome::Put(outcome)) => stored(outcome.token, &outcome.acks),
        Ok(KeyOutcome::Delete(outcome)) => stored(outcome.token, &outcome.acks),
        Ok(KeyOutcome::Update(_)) => {
            refused(Problem::new(Code::Internal, "no item of a batch has steps"))
        }
        Err(error) => Told::Problem(Box::new(write::problem(&error, is_write).body().clone())),
    }
}

fn stored(context: String, acks: &Acks) -> Told {
    Told::Stored { status: 204, context, acks: write::acks_text(acks) }
}

fn found(outcome: &GetOutcome) -> Told {
    let siblings = get::listed(&outcome.view().groups);
    let context = outcome.token.clone();
    let replicas = format!("{}/{}", outcome.agreed, outcome.replicas);
    let owners = format!("{}/{}", outcome.responders.owners, outcome.replicas);
    match siblings.len() {
        0 => {
            let problem = Box::new(get::not_found(outcome).body().clone());
            Told::Absent { problem, context, replicas, owners }
        }
        1 => Told::Found { status: 200, context, replicas, owners, siblings },
        _ => Told::Found { status: 300, context, replicas, owners, siblings },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::time::Duration;

    fn terms() -> Terms {
        let deadline = Instant::now() + Duration::from_secs(5);
        let limits = HttpLimits { value_max_bytes: 10, ..HttpLimits::default() };
        Terms { query: Query::default(), limits, deadline, repeats: false, restore: None }
    }

    fn read(body: &str) -> Result<Vec<Result<KeyRequest, Code>>, Code> {
        let (_, items) = items(body.as_bytes()).map_err(|problem| problem.code())?;
        let read = |item: Written<'_>| item.read(&terms()).map_err(|problem| problem.code());
        Ok(items.into_iter().map(read).collect())
    }

    #[tokio::test]
    async fn both_forms_hold_the_same_items() {
        let get = r#"{"op":"get","bucket":"b","key":"k"}"#;
        let put = r#"{"op":"put","bucket":"b","key_b64":"AP8=","value_b64":"AAE=","ttl":"60s"}"#;
        let array = read(&format!(" [{get},\n{put}]")).unwrap();
        let lines = read(&format!("{get}\n\n{put}\r\n")).unwrap();
        for items in [array, lines] {
            assert!(matches!(&items[0], Ok(KeyRequest::Get(get)) if get.key == "k"));
            let Ok(KeyRequest::Put(put)) = &items[1] else { panic!("{items:?}") };
            assert_eq!((&put.key[..], &put.value[..]), (&[0, 255][..], &[0, 1][..]));
            assert_eq!(put.life, Some(Life::Lasts(60_000)));
        }
    }

    #[tokio::test]
    async fn a_body_that_is_no_batch_is_refused_whole() {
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
    fn items_take_no_memory_beside_the_body() {
        let body = format!("[[{}],\n{{\"op\":1}}]", ["0"; 100_000].join(","));
        let (_, read) = items(body.as_bytes()).unwrap();
        let within =
            |item: &Written<'_>| body.as_bytes().as_ptr_range().contains(&item.0.get().as_ptr());
        assert!(read.len() == 2 && read.iter().all(within));
    }

    #[tokio::test]
    async fn an_item_that_cannot_be_used_says_why_and_stops_no_other() {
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
        fn any_bytes_are_a_batch_or_refused(body in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = items(&body);
            let _ = items(&[b"[", &body[..]].concat());
            let _ = items(&[b"{", &body[..]].concat());
        }
    }
}
