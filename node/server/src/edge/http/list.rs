//! Key listings: one page as JSON, or all pages streamed as NDJSON.
//!
//! In a stream, each page ends with a footer line whose `next` field is the cursor to resume from.
//! A complete listing ends with a footer whose `next` is null; a stream that ends with any other
//! line was truncated. An error after the response head has been sent is reported as the last line.
//!
//! Pages are bounded, and a stream holds only one page and the chunk being sent, so memory does not
//! grow with the bucket. The number of concurrent listings per listener is bounded too.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Response, StatusCode};
use kvasir_admin_api::text::text_or_base64;
use kvasir_core::merkle::{Subtree, step_pause_ms};
use kvasir_core::version::Group;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::content::{HttpResponse, ResponseBody, guarded};
use super::get::set_etag;
use super::headers::{REPLICAS, set_owners};
use super::problem::{Code, Problem};
use super::query::Query;
use super::stats::HttpStats;
use super::write;
use crate::coordinator::{
    ConditionResult, Conditions, Coordinator, GetOutcome, ListPage, ListRequest, ListedKey,
    PAGE_KEYS_MAX, Responders, SubtreeState,
};
use crate::edge::stats::Operation;
use kvasir_core::date::rfc3339;

/// Keys per page if the client sets no `limit`.
const LIMIT_DEFAULT: usize = 1_000;
const STREAM_PAGE_KEYS: usize = 1_000;
/// Timeout for computing the ETag of a part of the ring.
const PART_STATE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum concurrent listings per listener.
const LISTS_MAX: usize = 16;

pub const NDJSON: &str = "application/x-ndjson";

/// Counts the listings in progress.
#[derive(Clone, Default)]
pub struct ListSlots(Rc<Cell<usize>>);

/// A permit for one listing, released on drop.
pub struct ListSlot(ListSlots);

impl ListSlots {
    fn acquire(&self) -> Result<ListSlot, Problem> {
        if self.0.get() >= LISTS_MAX {
            let detail =
                format!("this listener is at its limit of {LISTS_MAX} concurrent listings");
            return Err(Problem::new(Code::Overloaded, detail).retry_after_ms(1_000));
        }
        self.0.set(self.0.get() + 1);
        Ok(ListSlot(self.clone()))
    }
}

impl Drop for ListSlot {
    fn drop(&mut self) {
        self.0.0.set(self.0.0.get() - 1);
    }
}

pub fn accepts_ndjson(headers: &HeaderMap) -> bool {
    super::headers::accepted(headers).any(|(media, quality)| media == NDJSON && quality > 0)
}

pub struct Listing {
    pub coordinator: Rc<dyn Coordinator>,
    /// Empty for all buckets.
    pub bucket: Bytes,
    pub query: Query,
    /// Conditions on the ETag of the listed part of the ring.
    pub conditions: Conditions,
    /// Timeout per page.
    pub timeout: Duration,
    /// Rechecks the caller's rights before each further page. `None` if access control is off.
    pub authorize: Option<Box<dyn Fn() -> Result<(), Problem>>>,
}

impl Listing {
    /// Responds with one page, or starts a stream.
    pub async fn respond(
        self,
        ndjson: bool,
        slots: &ListSlots,
        stats: &Arc<HttpStats>,
    ) -> Result<HttpResponse, Problem> {
        let requested_limit = self.query.limit;
        let slot = slots.acquire()?;
        let state = self.part_state().await;
        let etag = state.as_ref().map(|state| state.etag.as_str());
        match self.conditions.evaluate(etag) {
            ConditionResult::NoneMatchFailed => {
                let mut response = Response::new(ResponseBody::default());
                *response.status_mut() = StatusCode::NOT_MODIFIED;
                set_etag(response.headers_mut(), etag);
                if let Some(state) = &state {
                    set_owners(response.headers_mut(), state.owners, state.replicas);
                }
                return Ok(response);
            }
            ConditionResult::MatchFailed => {
                let detail = "If-Match does not match the current ETag of this part of the ring";
                return Err(Problem::new(Code::PreconditionFailed, detail));
            }
            ConditionResult::Satisfied => {}
        }
        let mut response = if ndjson {
            self.stream(requested_limit, slot, stats.clone()).await?
        } else {
            self.single_page(requested_limit, stats).await?
        };
        set_etag(response.headers_mut(), etag);
        Ok(response)
    }

    /// Returns the ETag of the hash range that `part=` selects, unless the listing is resumed. It
    /// is read before the first page, so the pages include every write that it reflects.
    async fn part_state(&self) -> Option<SubtreeState> {
        let part = self.query.part.filter(|_| self.query.cursor.is_none())?;
        self.coordinator
            .subtree_state(part, Instant::now() + self.timeout.min(PART_STATE_TIMEOUT))
            .await
    }

    async fn single_page(
        &self,
        requested_limit: Option<u64>,
        stats: &HttpStats,
    ) -> Result<HttpResponse, Problem> {
        let limit = match requested_limit {
            None => LIMIT_DEFAULT,
            Some(limit) if limit <= PAGE_KEYS_MAX as u64 => limit as usize,
            Some(_) => {
                let detail = format!(
                    "`limit`: a page has at most {PAGE_KEYS_MAX} keys; `Accept: {NDJSON}` has no limit"
                );
                return Err(Problem::new(Code::BadQueryValue, detail));
            }
        };
        let (started, requests_before) = (Instant::now(), stats.key_latency_totals().0);
        let page = self.fetch_page(self.query.cursor.clone(), limit).await?;
        let rest_ms = step_pause_ms(
            started.elapsed().as_millis() as u64,
            stats.key_latency_totals().0 - requests_before,
        );
        let mut body = serde_json::to_vec(&page_json(&page, rest_ms)).unwrap_or_default();
        body.push(b'\n');
        let mut response = Response::new(ResponseBody::from(guarded(body, page.memory.clone())));
        add_page_headers(response.headers_mut(), "application/json", &page);
        Ok(response)
    }

    async fn fetch_page(&self, cursor: Option<String>, limit: usize) -> Result<ListPage, Problem> {
        let request = ListRequest {
            page_time: None,
            is_sparse: false,
            bucket: self.bucket.clone(),
            subtree: self.query.part.unwrap_or(Subtree::RING),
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
        requested_limit: Option<u64>,
        slot: ListSlot,
        stats: Arc<HttpStats>,
    ) -> Result<HttpResponse, Problem> {
        let started = Instant::now();
        let mut remaining = requested_limit.unwrap_or(u64::MAX);
        let page = self.fetch_page(self.query.cursor.clone(), page_limit(remaining)).await?;
        let (chunks, content) = ResponseBody::channel();
        let mut response = Response::new(content);
        add_page_headers(response.headers_mut(), NDJSON, &page);
        tokio::task::spawn_local(async move {
            let mut sent = 0;
            let mut page = Some(page);
            while let Some(current) = page.take() {
                remaining = remaining.saturating_sub(current.keys.len() as u64);
                let next = current.next.clone();
                if !send_page(&chunks, current, &mut sent).await {
                    break;
                }
                let Some(next) = next.filter(|_| remaining > 0) else { break };
                let authorized = self.authorize.as_ref().map_or(Ok(()), |authorized| authorized());
                let next_page = match authorized {
                    Ok(()) => self.fetch_page(Some(next), page_limit(remaining)).await,
                    Err(problem) => Err(problem),
                };
                page = match next_page {
                    Ok(page) => Some(page),
                    Err(problem) => {
                        stats.record_problem(problem.code());
                        let error_line = line(&ErrorLine { error: problem.body() });
                        send_chunk(&chunks, error_line.into(), &mut sent).await;
                        None
                    }
                };
            }
            stats.record_response(Operation::ListStream, 200, started.elapsed(), sent);
            drop(slot);
        });
        Ok(response)
    }
}

fn page_limit(remaining: u64) -> usize {
    remaining.min(STREAM_PAGE_KEYS as u64) as usize
}

/// Like [`send_chunk`]. A page with large values keeps their memory until it is written, and the next
/// page may need that, so this waits as long. The connection's write timeout bounds the wait.
async fn send_page(chunks: &mpsc::Sender<Bytes>, page: ListPage, sent: &mut u64) -> bool {
    let (text, memory) = (lines(&page), page.memory.clone());
    drop(page);
    if memory.bytes() == 0 {
        return send_chunk(chunks, text.into(), sent).await;
    }
    let (guard, written) = oneshot::channel::<()>();
    let is_connected = send_chunk(chunks, guarded(text, (memory, guard)), sent).await;
    _ = written.await;
    is_connected
}

/// Sends a chunk to the client. Returns false if the client has disconnected.
async fn send_chunk(chunks: &mpsc::Sender<Bytes>, chunk: Bytes, sent: &mut u64) -> bool {
    *sent += chunk.len() as u64;
    chunks.send(chunk).await.is_ok()
}

fn add_page_headers(headers: &mut HeaderMap, content_type: &'static str, page: &ListPage) {
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    if let Ok(value) = HeaderValue::try_from(format!("{}/{}", page.agreed, page.replicas)) {
        headers.insert(REPLICAS, value);
    }
    set_owners(headers, page.owners, page.replicas);
}

#[derive(Serialize)]
struct KeyJson<'a> {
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
    values: Option<Vec<ValueJson>>,
}

#[derive(Serialize)]
struct ValueJson {
    vtag: String,
    content_type: Option<String>,
    value_b64: String,
    modified: String,
    expires: Option<String>,
    expires_ms: Option<u64>,
}

#[derive(Serialize)]
struct PageFooter<'a> {
    next: Option<&'a str>,
    progress: f64,
    agreed: u32,
    replicas: u32,
    standins: u32,
    owners: u32,
}

#[derive(Serialize)]
struct PageJson<'a> {
    keys: Vec<KeyJson<'a>>,
    #[serde(flatten)]
    footer: PageFooter<'a>,
    rest_ms: u64,
}

#[derive(Serialize)]
struct ErrorLine<'a> {
    error: &'a kvasir_admin_api::Problem,
}

fn key<'a>(page: &ListPage, listed: &'a ListedKey) -> KeyJson<'a> {
    let (siblings, bytes) = listed.counts(page.now_ms);
    let values = listed.set.as_ref().map(|set| {
        let outcome = GetOutcome {
            set: set.clone(),
            conflict_mode: listed.conflict_mode,
            token: None,
            responders: Responders::default(),
            agreed: page.agreed,
            replicas: page.replicas,
            now_ms: page.now_ms,
            memory: Default::default(),
        };
        outcome.view().groups.iter().map(value).collect()
    });
    let (bucket, bucket_b64) =
        if page.has_multiple_buckets { text_or_base64(&listed.bucket) } else { (None, None) };
    let (key, key_b64) = text_or_base64(&listed.key);
    KeyJson { bucket, bucket_b64, key, key_b64, siblings, bytes, values }
}

fn value(group: &Group<'_>) -> ValueJson {
    let payload = &group.sibling.payload;
    let bytes = payload.value().cloned().unwrap_or_default();
    let content_type = payload.content_type().map(str::to_owned);
    let expires_ms = group.expires_ms;
    ValueJson {
        vtag: group.vtag().to_string(),
        content_type,
        value_b64: STANDARD.encode(bytes),
        modified: rfc3339(group.timestamp.millis()),
        expires: expires_ms.map(rfc3339),
        expires_ms,
    }
}

fn page_footer(page: &ListPage) -> PageFooter<'_> {
    PageFooter {
        next: page.next.as_deref(),
        progress: (page.progress * 1e4).floor() / 1e4,
        agreed: page.agreed,
        replicas: page.replicas,
        standins: page.fallbacks,
        owners: page.owners,
    }
}

fn page_json(page: &ListPage, rest_ms: u64) -> PageJson<'_> {
    let keys = page.keys.iter().map(|listed| key(page, listed)).collect();
    PageJson { keys, footer: page_footer(page), rest_ms }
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
    out.extend_from_slice(&line(&page_footer(page)));
    out
}
