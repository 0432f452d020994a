//! Handles one request of the client API.
//!
//! The steps are: authentication, path, query, headers, admission control, body, conditions,
//! coordinator. Errors in the head are thus reported before the body is read, and only valid
//! requests reach the coordinator.
//!
//! Admission control runs both before and after the body is read. The request holds no permit in
//! between, so slow clients cannot lock others out. A write's timeout starts once its body has
//! arrived; [`super::body`] limits how long that may take.
//!
//! The coordinator evaluates write conditions atomically. In a bucket without atomic operations, a
//! conditional write is instead a read followed by a write with that read's causal context, so a
//! write in between becomes a sibling.

mod keys;
mod slow_log;

use std::cell::OnceCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Request};
use kvasir_core::access::Rights;
use kvasir_core::ring::BucketName;
use kvasir_core::usage::UsageQuery;
use kvasir_core::version::Ttl;
use tokio::time::Instant;

use super::batch::{self, BatchOptions};
use super::body;
use super::buckets;
use super::clear;
use super::content::{HttpResponse, json, json_text};
use super::cors;
use super::headers;
use super::key_request::{KeyParams, key_operation, required_rights};
use super::limits::HttpLimits;
use super::list::{self, ListSlots, Listing};
use super::path::{self, KeyAction, Route};
use super::problem::{Code, Problem};
use super::query::{self, Query, RequestKind};
use super::restores;
use super::server::Handler;
use super::stats::HttpStats;
use super::watch::Watchers;
use super::write;
use crate::backpressure::Pressure;
use crate::coordinator::{Conditions, Coordinator, KeyRequest};
use crate::diagnosis::waits;
use crate::edge::access::{Access, AccessRequest, credentials};
use crate::edge::admission::{AdmissionGate, BATCH_WEIGHT, SINGLE_WEIGHT};
use crate::edge::buckets::Buckets;
use crate::edge::budget::Budget;
use crate::edge::http::batch::BatchMemory;
use crate::edge::stats::{GaugeGuard, Operation};
use crate::remote::RemoteClient;
use crate::suspension::{Overdue, Suspensions};

/// The client API over one coordinator; one per worker.
pub struct Api {
    coordinator: Rc<dyn Coordinator>,
    buckets: Rc<dyn Buckets>,
    access: Access,
    limits: HttpLimits,
    budget: Budget,
    lists: ListSlots,
    batch_memory: BatchMemory,
    watchers: Watchers,
    stats: Arc<HttpStats>,
    gate: AdmissionGate,
}

fn name() -> HttpResponse {
    json(&serde_json::json!({ "name": "kvasir", "version": env!("CARGO_PKG_VERSION") }))
}

const OPENAPI_SPEC: &[u8] = include_bytes!("openapi.json");

impl Api {
    pub fn new(
        coordinator: Rc<dyn Coordinator>,
        buckets: Rc<dyn Buckets>,
        access: Access,
        limits: HttpLimits,
        stats: Arc<HttpStats>,
        pressure: Rc<Pressure>,
    ) -> Self {
        let budget = Budget::new(limits.bodies_max_bytes, stats.body_bytes.clone());
        let gate = AdmissionGate::new(pressure, limits.answers_max_bytes);
        let (lists, watchers) = (ListSlots::default(), Watchers::new(&limits));
        let batch_memory = BatchMemory::new(gate.clone());
        Self {
            coordinator,
            buckets,
            access,
            limits,
            budget,
            lists,
            batch_memory,
            watchers,
            stats,
            gate,
        }
    }

    /// Returns the state that the worker's other ports share with this one.
    pub fn shared_parts(&self) -> (Rc<dyn Coordinator>, Rc<dyn Buckets>, AdmissionGate, Budget) {
        let (coordinator, buckets) = (self.coordinator.clone(), self.buckets.clone());
        (coordinator, buckets, self.gate.clone(), self.budget.clone())
    }

    /// Handles one request, records its metrics and adds CORS headers.
    pub async fn respond<B>(&self, request: Request<B>, remote: &Rc<RemoteClient>) -> HttpResponse
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let Some(origin) = cors::allowed_origin(&self.limits.origins, request.headers()) else {
            return waits::tracked(pin!(self.dispatch(request, remote))).await;
        };
        let mut response = match cors::preflight(request.method(), request.headers()) {
            Some(response) => {
                self.stats.record_response(
                    Operation::Other,
                    response.status().as_u16(),
                    Duration::ZERO,
                    0,
                );
                response
            }
            None => waits::tracked(pin!(self.dispatch(request, remote))).await,
        };
        cors::add_headers(&mut response, origin);
        response
    }

    async fn dispatch<B>(&self, request: Request<B>, remote: &Rc<RemoteClient>) -> HttpResponse
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let started = Instant::now();
        let _in_flight = GaugeGuard::by_one(&self.stats.in_flight);
        let only_reads = request.method().is_safe();
        let (head, body) = request.into_parts();
        let origins = &self.limits.origins;
        let cross_site_check =
            self.access.check_cross_site(&head.method, &head.headers, origins, remote);
        let route = cross_site_check.map_err(Problem::from);
        let route = route.and_then(|()| path::route(&head.method, head.uri.path()));
        // Rare routes are boxed so that their futures do not enlarge the future of every request.
        let (operation, response) = match route {
            Ok(Route::Key { bucket, key, action }) => {
                let query = query::parse(head.uri.query(), action, self.limits.timeout_max);
                let operation = key_operation(action, query.as_ref().ok());
                let response =
                    self.handle_key((&head, body), (bucket, key, query), action, remote).await;
                (operation, response)
            }
            Ok(Route::Root) => (Operation::Other, Ok(name())),
            Ok(Route::OpenApi) => (Operation::Other, Ok(json_text(OPENAPI_SPEC))),
            Ok(Route::List { bucket }) => {
                (Operation::List, Box::pin(self.list(&head, bucket, remote)).await)
            }
            Ok(Route::Batch) => (Operation::Batch, Box::pin(self.batch(&head, body, remote)).await),
            Ok(Route::Buckets) => {
                let is_visible = |bucket: &[u8]| {
                    self.access.can_read(credentials(&head.headers), remote, bucket)
                };
                (Operation::Bucket, buckets::list(&head, &*self.buckets, is_visible))
            }
            Ok(Route::Usage) => (Operation::Bucket, Box::pin(self.usage(&head, remote)).await),
            Ok(Route::Clear(bucket)) => {
                (Operation::Bucket, Box::pin(self.clear(&head, body, &bucket, remote)).await)
            }
            Ok(Route::Bucket { bucket, change: false }) => {
                (Operation::Bucket, self.get_settings(&head, bucket, remote))
            }
            Ok(Route::Bucket { bucket, change: true }) => (
                Operation::Bucket,
                Box::pin(self.put_settings(head.clone(), body, bucket, remote)).await,
            ),
            Ok(Route::Restore(id)) => (
                Operation::Bucket,
                Box::pin(self.change_restore_lock(&head, body, id, remote)).await,
            ),
            Err(problem) => (Operation::Other, Err(problem)),
        };
        // Early rejections count as `Other`, because they would skew the operation's latency.
        let was_started = response.as_ref().err().is_none_or(Problem::was_started);
        // Errors of data writes get `may_be_stored`. Settings changes report that in their own way.
        let is_write = !only_reads && operation != Operation::Bucket;
        let operation = if was_started { operation } else { Operation::Other };
        let response = response.unwrap_or_else(|problem| self.error_response(problem, is_write));
        if response.body().is_streamed() {
            // The producer of a streamed body records the metrics when the stream ends.
            return response;
        }
        let bytes = response.body().size_hint().exact().unwrap_or(0);
        let duration = started.elapsed();
        self.stats.record_response(operation, response.status().as_u16(), duration, bytes);
        self.log_if_slow(&head, remote, operation, started, duration);
        response
    }

    fn error_response(&self, problem: Problem, is_write: bool) -> HttpResponse {
        let problem = if is_write { problem.for_write() } else { problem };
        let is_not_formed = problem.code() == Code::NotFormed;
        match is_not_formed.then(|| self.buckets.admission_advice()).flatten() {
            Some(advice) => problem.hint(advice).to_response(),
            None => problem.to_response(),
        }
    }

    fn get_settings(
        &self,
        head: &Parts,
        bucket: BucketName,
        remote: &RemoteClient,
    ) -> Result<HttpResponse, Problem> {
        let access_request =
            AccessRequest { rights: Rights::READ, ..AccessRequest::settings(bucket.as_bytes()) };
        self.access.authorize(credentials(&head.headers), remote, access_request)?;
        buckets::get(head, bucket, &*self.buckets)
    }

    async fn usage(&self, head: &Parts, remote: &RemoteClient) -> Result<HttpResponse, Problem> {
        let deadline = Instant::now() + buckets::timeout(head, &self.limits)?;
        self.gate.check_response_budget()?;
        let _permit = self.gate.enter(BATCH_WEIGHT)?;
        let usage = self.coordinator.usage(UsageQuery::AllBuckets, deadline).await;
        let usage = usage.map_err(|error| write::problem(&error, false))?;
        Ok(buckets::usage(usage, |bucket| {
            self.access.can_read(credentials(&head.headers), remote, bucket)
        }))
    }

    async fn clear<B>(
        &self,
        head: &Parts,
        body: B,
        bucket: &BucketName,
        remote: &RemoteClient,
    ) -> Result<HttpResponse, Problem>
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let (route, rights) = ("/v1/buckets/{bucket}/clear", Rights::ADMIN | Rights::WRITE);
        let access_request = AccessRequest { route, bucket: bucket.as_bytes(), rights };
        let identity = self.access.authorize_settings(&head.headers, remote, access_request)?;
        headers::reject_conditions(&head.headers, "a clear")?;
        let limits = (&self.limits, self.limits.value_max_bytes);
        // Reject a body, since the client may expect it to select keys. Accept `{}` and `null`,
        // since some clients cannot send a POST without a body.
        let (body, _) = body::read(body, &head.headers, limits, &self.budget).await?;
        if !matches!(body.trim_ascii(), b"" | b"{}" | b"null") {
            let problem = Problem::new(Code::BadBody, "a clear takes no body; nothing was changed");
            return Err(problem.hint("Send no body to remove all keys, or delete some in a batch."));
        }
        self.buckets
            .check_restore_locks(access_request.bucket, None)
            .map_err(|error| buckets::problem(&error))?;
        let _permit = self.gate.enter(BATCH_WEIGHT)?;
        let limits = (&self.limits, |timeout| self.check_timely(remote, timeout));
        let response =
            clear::post(head, bucket, (&*self.coordinator, &*self.buckets), limits).await;
        let status =
            response.as_ref().map_or_else(|problem| problem.code().status(), HttpResponse::status);
        self.access.audit_change(&identity, remote, access_request, status.as_u16());
        response
    }

    async fn put_settings<B>(
        &self,
        head: Parts,
        body: B,
        bucket: BucketName,
        remote: &RemoteClient,
    ) -> Result<HttpResponse, Problem>
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let name = bucket.clone();
        let identity = self.access.authorize_settings(
            &head.headers,
            remote,
            AccessRequest::settings(name.as_bytes()),
        )?;
        headers::reject_conditions(&head.headers, "bucket settings")?;
        self.check_timely(
            remote,
            buckets::timeout(&head, &self.limits).unwrap_or(self.limits.timeout_default),
        )?;
        let bounds = (&self.limits, &self.budget);
        let response = buckets::put((head, body), bucket, &*self.buckets, bounds).await;
        let status =
            response.as_ref().map_or_else(|problem| problem.code().status(), HttpResponse::status);
        self.access.audit_change(
            &identity,
            remote,
            AccessRequest::settings(name.as_bytes()),
            status.as_u16(),
        );
        response
    }

    async fn change_restore_lock<B>(
        &self,
        head: &Parts,
        body: B,
        id: u64,
        remote: &RemoteClient,
    ) -> Result<HttpResponse, Problem>
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        headers::reject_conditions(&head.headers, "restore locks")?;
        let authorize = |bucket: &[u8]| self.authorize_restore(&head.headers, bucket, remote);
        restores::change((head, body), id, &*self.buckets, (&self.limits, &self.budget), authorize)
            .await
    }

    fn authorize_restore(
        &self,
        headers: &HeaderMap,
        bucket: &[u8],
        remote: &RemoteClient,
    ) -> Result<(), Problem> {
        let access_request =
            AccessRequest { route: "/v1/restores/{id}", bucket, rights: Rights::ADMIN };
        Ok(self.access.authorize(credentials(headers), remote, access_request)?)
    }

    /// Rejects a request for a bucket that a restore has locked, unless the request belongs to that
    /// restore. Returns the ID of the lock that the request holds.
    fn check_restore_lock(
        &self,
        headers: &HeaderMap,
        bucket: &[u8],
        remote: &RemoteClient,
    ) -> Result<Option<u64>, Problem> {
        let lock_id = headers::restore(headers)?;
        if lock_id.is_some() {
            self.authorize_restore(headers, bucket, remote)?;
        }
        self.buckets
            .check_restore_locks(bucket, lock_id)
            .map_err(|error| buckets::problem(&error))?;
        Ok(lock_id)
    }

    async fn handle_key<B>(
        &self,
        (head, body): (&Parts, B),
        (bucket, key, query): (Bytes, Bytes, Result<Query, Problem>),
        action: KeyAction,
        remote: &RemoteClient,
    ) -> Result<HttpResponse, Problem>
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let query = query?;
        let restore = self.authorize_key((&bucket, action, &query), &head.headers, remote)?;
        let deadline = self.deadline(&query);
        let request = KeyParams { bucket, key, query, deadline, restore };
        match action {
            KeyAction::Get if request.query.wait.is_some() => {
                Box::pin(self.watch(request, &head.headers, remote)).await
            }
            KeyAction::Get if head.method == Method::HEAD => {
                Box::pin(self.head(request, &head.headers)).await
            }
            KeyAction::Get => self.get(request, &head.headers).await,
            KeyAction::Put => self.put(request, (&head.headers, body), remote).await,
            KeyAction::Delete => self.delete(request, &head.headers, remote).await,
        }
    }

    /// Checks the client's rights for this request, then calls [`Self::check_restore_lock`].
    fn authorize_key(
        &self,
        (bucket, action, query): (&[u8], KeyAction, &Query),
        headers: &HeaderMap,
        remote: &RemoteClient,
    ) -> Result<Option<u64>, Problem> {
        if !self.access.is_open() {
            let access_request = AccessRequest {
                route: "/v1/kv/{bucket}/{key}",
                bucket,
                rights: required_rights(action, query, headers),
            };
            self.access.authorize(credentials(headers), remote, access_request)?;
        }
        self.check_restore_lock(headers, bucket, remote)
    }

    fn deadline(&self, query: &Query) -> Instant {
        Instant::now() + self.timeout(query)
    }

    fn timeout(&self, query: &Query) -> Duration {
        query.timeout.unwrap_or(self.limits.timeout_default)
    }

    /// Refuses a write that may have waited past its timeout. The caller fixes the deadline first,
    /// so that no suspension can fall between the two.
    fn check_timely(&self, remote: &RemoteClient, timeout: Duration) -> Result<(), Overdue> {
        let suspensions = &self.gate.pressure().suspensions;
        remote.arrived.get().map_or(Ok(()), |arrived| suspensions.check(arrived, timeout))
    }

    async fn list(
        &self,
        head: &Parts,
        bucket: Bytes,
        remote: &Rc<RemoteClient>,
    ) -> Result<HttpResponse, Problem> {
        let query = query::parse(head.uri.query(), RequestKind::List, self.limits.timeout_max)?;
        let timeout = self.timeout(&query);
        let is_ndjson = list::accepts_ndjson(&head.headers) && head.method != Method::HEAD;
        let authorize = self.list_authorizer(&head.headers, &bucket, remote);
        authorize.as_ref().map_or(Ok(()), |authorize| authorize())?;
        self.check_restore_lock(&head.headers, &bucket, remote)?;
        self.gate.check_response_budget()?;
        let _permit = self.gate.enter(SINGLE_WEIGHT)?;
        let coordinator = self.coordinator.clone();
        let conditions = headers::list_conditions(&head.headers, query.part.is_some())?;
        let is_first_page = query.cursor.is_none();
        if is_first_page && query.sloppy != Some(true) && !self.buckets.settle(&bucket).await {
            let detail = "the latest writes to a Redis database have not reached their owners";
            return Err(Problem::new(Code::OwnersUnreachable, detail).retry_after_ms(1_000));
        }
        let listing = Listing { coordinator, bucket, query, conditions, timeout, authorize };
        listing.respond(is_ndjson, &self.lists, &self.stats).await
    }

    /// Returns a check that the client may still list the bucket, because a streamed listing can
    /// outlive its token. `None` if access control is off.
    fn list_authorizer(
        &self,
        headers: &HeaderMap,
        bucket: &Bytes,
        remote: &Rc<RemoteClient>,
    ) -> Option<Box<dyn Fn() -> Result<(), Problem>>> {
        if self.access.is_open() {
            return None;
        }
        let (access, bucket, remote) = (self.access.clone(), bucket.clone(), remote.clone());
        let credential = credentials(headers).map(<[u8]>::to_vec);
        Some(Box::new(move || {
            let access_request =
                AccessRequest { route: "/v1/kv/{bucket}", bucket: &bucket, rights: Rights::READ };
            Ok(access.authorize(credential.as_deref(), &remote, access_request)?)
        }))
    }

    async fn batch<B>(
        &self,
        head: &Parts,
        body: B,
        remote: &RemoteClient,
    ) -> Result<HttpResponse, Problem>
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let query = query::parse(head.uri.query(), RequestKind::Batch, self.limits.timeout_max)?;
        headers::reject_conditions(&head.headers, "a batch")?;
        let is_retry = headers::is_retry(&head.headers)?;
        self.gate.check_response_budget()?;
        self.gate.check(BATCH_WEIGHT)?;
        let limits = &self.limits;
        let read =
            body::read(body, &head.headers, (limits, batch::BODY_MAX_BYTES), &self.budget).await;
        let (body, _reservation) = read.map_err(batch::map_too_large)?;
        let bytes = &self.stats.operation(Operation::Batch).request_bytes;
        bytes.fetch_add(body.len() as u64, Relaxed);
        let items = batch::items(&body)?;
        let _permit = self.gate.enter(BATCH_WEIGHT)?;
        let lock_id = headers::restore(&head.headers)?;
        let query = Query { ttl: lock_id.map(|_| Ttl::UNLIMITED), ..query };
        let (deadline, restore) =
            (self.deadline(&query), restores::find_lock(&*self.buckets, lock_id));
        let options = BatchOptions { deadline, query, limits: limits.clone(), is_retry, restore };
        // The outcome of a condition tells the client about the stored value.
        let write_rights = |conditions: &Conditions| match conditions.is_empty() {
            true => Rights::WRITE,
            false => Rights::READ | Rights::WRITE,
        };
        let timely = OnceCell::new();
        let authorize = |item: &KeyRequest| {
            let (bucket, rights) = match item {
                KeyRequest::Get(get) => (&get.bucket, Rights::READ),
                KeyRequest::Put(put) => (&put.bucket, write_rights(&put.conditions)),
                KeyRequest::Delete(delete) => (&delete.bucket, write_rights(&delete.conditions)),
                KeyRequest::Update(update) => (&update.bucket, Rights::READ | Rights::WRITE),
            };
            let access_request = AccessRequest { route: "/v1/batch", bucket, rights };
            self.access.authorize(credentials(&head.headers), remote, access_request)?;
            if item.is_write() {
                (*timely.get_or_init(|| self.check_timely(remote, self.timeout(&options.query))))?;
            }
            self.check_restore_lock(&head.headers, bucket, remote).map(drop)
        };
        let mut response = batch::execute(
            (&*self.coordinator, &*self.buckets),
            (items, &self.batch_memory),
            &options,
            authorize,
        )
        .await;
        if let Some(Err(_)) = timely.get() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }
}

impl From<Overdue> for Problem {
    fn from(overdue: Overdue) -> Self {
        let problem = Self::new(Code::NotServing, overdue.to_string());
        // More abandoned requests may follow on this connection.
        problem.hint("Send the request again if it still applies.").rejected_early().close()
    }
}

impl Handler for Api {
    async fn handle(
        self: Rc<Self>,
        request: Request<Incoming>,
        remote: Rc<RemoteClient>,
    ) -> HttpResponse {
        self.respond(request, &remote).await
    }

    fn unread_bytes(&self) -> Arc<AtomicU64> {
        self.gate.pressure().responses()
    }

    fn suspensions(&self) -> Rc<Suspensions> {
        self.gate.pressure().suspensions.clone()
    }

    fn watchers(&self) -> usize {
        self.watchers.connections()
    }
}
