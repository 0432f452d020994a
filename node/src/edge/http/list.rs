//! Lists of keys: a page as JSON, or all pages as lines while the client reads.
//!
//! A line that begins with `next` closes a page: whatever came before it is complete, and its cursor goes
//! on there. The last line of a whole list is one whose `next` is null. A stream that ends with any other
//! line was cut off; an error that comes after the head was sent is a line of its own, the last one.
//!
//! A page holds what its own bounds allow, and a stream one page and the piece that the client is reading,
//! so memory does not grow with the bucket. How many lists a listener makes at once is bounded too.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Response, StatusCode};
use kvasir_core::merkle::{Node, rest_ms};
use kvasir_core::version::Group;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::content::{Answer, Content};
use super::get::put_tag;
use super::headers::{REPLICAS, put_owners};
use super::problem::{Code, Problem};
use super::query::Query;
use super::stats::HttpStats;
use super::write;
use crate::coordinator::{
    Caller, Conditions, Coordinator, GetOutcome, ListPage, ListRequest, ListedKey, PAGE_KEYS_MAX,
    PartState, Responders, Verdict,
};
use crate::edge::stats::Operation;
use kvasir_core::date::rfc3339;

/// Keys of a page where the client does not say.
const LIMIT_DEFAULT: usize = 1_000;
/// Keys of one page of a stream.
const STREAM_PAGE: usize = 1_000;
/// How long it may take to find out whether a part of the ring has changed.
const STATE_PATIENCE: Duration = Duration::from_secs(2);
/// Lists that one listener makes at once.
const LISTS_MAX: usize = 16;

/// The media type of lines of JSON.
pub const NDJSON: &str = "application/x-ndjson";

/// Places for lists under way.
#[derive(Clone, Default)]
pub struct Slots(Rc<Cell<usize>>);

/// A place that is taken; given back on drop.
pub struct Slot(Slots);

impl Slots {
    fn take(&self) -> Result<Slot, Problem> {
        if self.0.get() >= LISTS_MAX {
            let detail =
                format!("this listener is at its limit of {LISTS_MAX} concurrent listings");
            return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(1_000));
        }
        self.0.set(self.0.get() + 1);
        Ok(Slot(self.clone()))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.0.set(self.0.0.get() - 1);
    }
}

/// Whether the client wants lines instead of a page.
pub fn wants_lines(headers: &HeaderMap) -> bool {
    let ranges = headers.get_all(ACCEPT).into_iter().filter_map(|line| line.to_str().ok());
    ranges.flat_map(|line| line.split(',')).any(|range| {
        let mut parts = range.split(';').map(str::trim);
        let media = parts.next().unwrap_or_default();
        media.eq_ignore_ascii_case(NDJSON) && !parts.any(|part| part == "q=0")
    })
}

/// A list that was asked for.
pub struct Listing<C> {
    /// Who makes the pages.
    pub coordinator: Rc<C>,
    /// Empty for all buckets.
    pub bucket: Bytes,
    /// What the query says.
    pub query: Query,
    /// What the client knows of a part of the ring.
    pub conditions: Conditions,
    /// How long each page may take.
    pub timeout: Duration,
    /// Whether the caller still may, asked before each further page; none: everybody may.
    pub still: Option<Box<dyn Fn() -> Result<(), Problem>>>,
}

impl<C: Coordinator + 'static> Listing<C> {
    /// A page, or the beginning of a stream of them.
    ///
    /// # Errors
    /// The first page failed.
    pub async fn answer(
        self,
        lines: bool,
        slots: &Slots,
        stats: &Arc<HttpStats>,
    ) -> Result<Answer, Problem> {
        let asked = self.query.limit;
        let slot = slots.take()?;
        let state = self.state().await;
        let etag = state.as_ref().map(|state| state.etag.as_str());
        match self.conditions.judge(etag) {
            Verdict::NoneMatchFailed => {
                let mut answer = Response::new(Content::default());
                *answer.status_mut() = StatusCode::NOT_MODIFIED;
                put_tag(answer.headers_mut(), etag);
                if let Some(state) = &state {
                    put_owners(answer.headers_mut(), state.owners, state.replicas);
                }
                return Ok(answer);
            }
            Verdict::MatchFailed => {
                let detail = "If-Match does not match the current ETag of this part of the ring";
                return Err(Problem::new(Code::PreconditionFailed, detail));
            }
            Verdict::Hold => {}
        }
        let mut answer = if lines {
            self.stream(asked, slot, stats.clone()).await?
        } else {
            self.one(asked, stats).await?
        };
        put_tag(answer.headers_mut(), etag);
        Ok(answer)
    }

    /// That of the part of the ring, before its first page is read: later writes may be in the pages, earlier ones are.
    async fn state(&self) -> Option<PartState> {
        let part = self.query.part.filter(|_| self.query.cursor.is_none())?;
        self.coordinator.state(part, Instant::now() + self.timeout.min(STATE_PATIENCE)).await
    }

    async fn one(&self, asked: Option<u64>, stats: &HttpStats) -> Result<Answer, Problem> {
        let limit = match asked {
            None => LIMIT_DEFAULT,
            Some(limit) if limit <= PAGE_KEYS_MAX as u64 => limit as usize,
            Some(_) => {
                let detail = format!(
                    "`limit`: a page has at most {PAGE_KEYS_MAX} keys; `Accept: {NDJSON}` has no limit"
                );
                return Err(Problem::new(Code::BadQueryValue, detail));
            }
        };
        let (begun, served) = (Instant::now(), stats.waited().0);
        let page = self.page(self.query.cursor.clone(), limit).await?;
        let rest_ms = rest_ms(begun.elapsed().as_millis() as u64, stats.waited().0 - served);
        let mut body = serde_json::to_vec(&whole(&page, rest_ms)).unwrap_or_default();
        body.push(b'\n');
        let mut answer = Response::new(Content::from(body));
        dress(answer.headers_mut(), "application/json", &page);
        Ok(answer)
    }

    async fn page(&self, cursor: Option<String>, limit: usize) -> Result<ListPage, Problem> {
        let request = ListRequest {
            page_time: None,
            caller: Caller::Nobody,
            bucket: self.bucket.clone(),
            part: self.query.part.unwrap_or(Node::RING),
            prefix: self.query.prefix.clone(),
            cursor,
            from_hash: 0,
            limit,
            values: self.query.values,
            r: self.query.r,
            sloppy: self.query.sloppy,
            deadline: Instant::now() + self.timeout,
        };
        self.coordinator.list(request).await.map_err(|error| write::problem(&error, false))
    }

    async fn stream(
        self,
        asked: Option<u64>,
        slot: Slot,
        stats: Arc<HttpStats>,
    ) -> Result<Answer, Problem> {
        let started = Instant::now();
        let mut left = asked.unwrap_or(u64::MAX);
        let page = self.page(self.query.cursor.clone(), page_of(left)).await?;
        let (pieces, content) = Content::pieces();
        let mut answer = Response::new(content);
        dress(answer.headers_mut(), NDJSON, &page);
        tokio::task::spawn_local(async move {
            let mut sent = 0;
            let mut page = Some(page);
            while let Some(one) = page.take() {
                left = left.saturating_sub(one.keys.len() as u64);
                if !put(&pieces, lines(&one), &mut sent).await {
                    break;
                }
                let Some(next) = one.next.filter(|_| left > 0) else { break };
                let still = self.still.as_ref().map_or(Ok(()), |still| still());
                let further = match still {
                    Ok(()) => self.page(Some(next), page_of(left)).await,
                    Err(refused) => Err(refused),
                };
                page = match further {
                    Ok(page) => Some(page),
                    Err(problem) => {
                        stats.problem(problem.code());
                        let broken = line(&Broken { error: problem.body() });
                        put(&pieces, broken, &mut sent).await;
                        None
                    }
                };
            }
            stats.answered(Operation::ListStream, 200, started.elapsed(), sent);
            drop(slot);
        });
        Ok(answer)
    }
}

fn page_of(left: u64) -> usize {
    left.min(STREAM_PAGE as u64) as usize
}

/// Hands a piece to the client; false if it is gone.
async fn put(pieces: &mpsc::Sender<Bytes>, piece: Vec<u8>, sent: &mut u64) -> bool {
    *sent += piece.len() as u64;
    pieces.send(piece.into()).await.is_ok()
}

fn dress(headers: &mut HeaderMap, content_type: &'static str, page: &ListPage) {
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    if let Ok(value) = HeaderValue::try_from(format!("{}/{}", page.agreed, page.replicas)) {
        headers.insert(REPLICAS, value);
    }
    put_owners(headers, page.owners, page.replicas);
}

#[derive(Serialize)]
struct Key<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bucket_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    siblings: usize,
    bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    values: Option<Vec<Value>>,
}

#[derive(Serialize)]
struct Value {
    vtag: String,
    content_type: Option<String>,
    value_b64: String,
    modified: String,
    expires: Option<String>,
    expires_ms: Option<u64>,
}

/// What closes a page.
#[derive(Serialize)]
struct Close<'a> {
    next: Option<&'a str>,
    progress: f64,
    agreed: u32,
    replicas: u32,
    standins: u32,
    owners: u32,
}

#[derive(Serialize)]
struct Whole<'a> {
    keys: Vec<Key<'a>>,
    #[serde(flatten)]
    close: Close<'a>,
    rest_ms: u64,
}

#[derive(Serialize)]
struct Broken<'a> {
    error: &'a kvasir_core::admin_api::Problem,
}

/// A name as text, or in base64 where it is none.
fn named(name: &Bytes) -> (Option<&str>, Option<String>) {
    let text = std::str::from_utf8(name).ok();
    (text, text.is_none().then(|| STANDARD.encode(name)))
}

fn key<'a>(page: &ListPage, listed: &'a ListedKey) -> Key<'a> {
    let (siblings, bytes) = listed.counts(page.now_ms);
    let values = listed.set.as_ref().map(|set| {
        let outcome = GetOutcome {
            set: set.clone(),
            showing: listed.showing,
            token: None,
            responders: Responders::default(),
            agreed: page.agreed,
            replicas: page.replicas,
            now_ms: page.now_ms,
        };
        outcome.view().groups.iter().map(value).collect()
    });
    let (bucket, bucket_b64) =
        if page.names_buckets { named(&listed.bucket) } else { (None, None) };
    let (key, key_b64) = named(&listed.key);
    Key { bucket, bucket_b64, key, key_b64, siblings, bytes, values }
}

fn value(group: &Group<'_>) -> Value {
    let payload = &group.sibling.payload;
    let bytes = payload.value().cloned().unwrap_or_default();
    let content_type = payload.content_type().map(str::to_owned);
    let expires_ms = group.expires_ms;
    Value {
        vtag: group.vtag().to_string(),
        content_type,
        value_b64: STANDARD.encode(bytes),
        modified: rfc3339(group.stamp.millis()),
        expires: expires_ms.map(rfc3339),
        expires_ms,
    }
}

fn close(page: &ListPage) -> Close<'_> {
    Close {
        next: page.next.as_deref(),
        // Four digits say enough about how far it is.
        progress: (page.progress * 1e4).floor() / 1e4,
        agreed: page.agreed,
        replicas: page.replicas,
        standins: page.standins,
        owners: page.owners,
    }
}

fn whole(page: &ListPage, rest_ms: u64) -> Whole<'_> {
    let keys = page.keys.iter().map(|listed| key(page, listed)).collect();
    Whole { keys, close: close(page), rest_ms }
}

fn line(value: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(value).unwrap_or_default();
    line.push(b'\n');
    line
}

fn lines(page: &ListPage) -> Vec<u8> {
    let mut out = Vec::new();
    for listed in &page.keys {
        out.extend_from_slice(&line(&key(page, listed)));
    }
    out.extend_from_slice(&line(&close(page)));
    out
}
