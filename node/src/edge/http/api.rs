//! One request of the client API from its head to its answer.
//!
//! The order is: who asks, path, query, headers, whether the worker takes on more, body, conditions, coordinator. So
//! whatever is wrong with a head is said before its body is read in, and nothing reaches the coordinator half
//! checked. A worker that has too much in work, or is behind, says so (`overloaded`) before it reads a body,
//! and once more after it: while a body comes in its request holds no place, so that slow clients keep nobody
//! out. The time of a write begins when its body is there; how long that may take is said by [`super::body`].
//!
//! Conditions on writes are atomic, and judged by the coordinator. In a bucket without atomic operations they are a read
//! followed by the write, which takes the token of that read: a write in between becomes a sibling.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Request};
use kvasir_core::access::Rights;
use kvasir_core::ring::BucketName;
use kvasir_core::usage::Selection;
use kvasir_core::version::Life;
use tokio::time::Instant;

use super::batch::{self, Terms};
use super::body::{self, Budget};
use super::buckets::{self, Buckets};
use super::clear;
use super::content::{Answer, json, json_text};
use super::cors;
use super::get;
use super::headers;
use super::key_request::{Wanted, key_operation, rights};
use super::limits::HttpLimits;
use super::list::{self, Listing, Slots};
use super::path::{self, Action, Route};
use super::problem::{Code, Problem};
use super::query::{self, Asked, Query};
use super::restores;
use super::server::Handler;
use super::stats::HttpStats;
use super::value_limit::ValueLimit;
use super::watch::{self, Watchers};
use super::write;
use crate::backpressure::Pressure;
use crate::coordinator::{
    Caller, Conditions, Coordinator, DeleteRequest, GetOutcome, KeyRequest, PutRequest,
    RequestError, Showing, WatchOutcome, WatchRequest,
};
use crate::edge::access::{Access, Wish, shown};
use crate::edge::admission::{BATCH, Gate, ONE};
use crate::edge::stats::{Operation, Raised};
use crate::remote::Remote;

/// The client API over one coordinator; one per worker.
pub struct Api<C> {
    coordinator: Rc<C>,
    buckets: Rc<dyn Buckets>,
    access: Access,
    limits: HttpLimits,
    budget: Budget,
    lists: Slots,
    watchers: Watchers,
    stats: Arc<HttpStats>,
    gate: Gate,
}

fn name() -> Answer {
    json(&serde_json::json!({ "name": "kvasir", "version": env!("CARGO_PKG_VERSION") }))
}

/// What this API takes and answers, for programs that make clients and tests.
const DESCRIPTION: &[u8] = include_bytes!("openapi.json");

impl<C: Coordinator + 'static> Api<C> {
    /// The API with its own body budget. `access` is the rule of its listener, `pressure` that of its worker.
    pub fn new(
        coordinator: Rc<C>,
        buckets: Rc<dyn Buckets>,
        access: Access,
        limits: HttpLimits,
        stats: Arc<HttpStats>,
        pressure: Rc<Pressure>,
    ) -> Self {
        let budget = Budget::new(limits.bodies_max_bytes, stats.clone());
        let gate = Gate::new(pressure, limits.answers_max_bytes);
        let (lists, watchers) = (Slots::default(), Watchers::new(&limits));
        Self { coordinator, buckets, access, limits, budget, lists, watchers, stats, gate }
    }

    /// What another port of the same worker shares with this one.
    pub fn parts(&self) -> (Rc<C>, Rc<dyn Buckets>, Gate, Budget) {
        let (coordinator, buckets) = (self.coordinator.clone(), self.buckets.clone());
        (coordinator, buckets, self.gate.clone(), self.budget.clone())
    }

    /// Answers one request, and counts it. A browser is told whether its page may see the answer.
    pub async fn answer<B>(&self, request: Request<B>, remote: &Rc<Remote>) -> Answer
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let Some(origin) = cors::allowed(&self.limits.origins, request.headers()) else {
            return self.counted(request, remote).await;
        };
        let mut answer = match cors::preflight(request.method(), request.headers()) {
            Some(answer) => {
                self.stats.answered(Operation::Other, answer.status().as_u16(), Duration::ZERO, 0);
                answer
            }
            None => self.counted(request, remote).await,
        };
        cors::name(&mut answer, origin);
        answer
    }

    async fn counted<B>(&self, request: Request<B>, remote: &Rc<Remote>) -> Answer
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let started = Instant::now();
        let _in_flight = Raised::by_one(&self.stats.in_flight);
        let only_reads = request.method().is_safe();
        let (head, body) = request.into_parts();
        let origins = &self.limits.origins;
        let page = self.access.check_page(&head.method, &head.headers, origins, remote);
        let route = page.map_err(Problem::from);
        let route = route.and_then(|()| path::route(&head.method, head.uri.path()));
        // What is seldom asked for is boxed: its future would make that of every request as large.
        let (operation, answer) = match route {
            Ok(Route::Key { bucket, key, action }) => {
                let query = query::parse(head.uri.query(), action, self.limits.timeout_max);
                let operation = key_operation(action, query.as_ref().ok());
                (operation, self.key((&head, body), (bucket, key, query), action, remote).await)
            }
            Ok(Route::Name) => (Operation::Other, Ok(name())),
            Ok(Route::Description) => (Operation::Other, Ok(json_text(DESCRIPTION))),
            Ok(Route::List { bucket }) => {
                (Operation::List, Box::pin(self.list(&head, bucket, remote)).await)
            }
            Ok(Route::Batch) => (Operation::Batch, Box::pin(self.batch(&head, body, remote)).await),
            Ok(Route::Buckets) => {
                let shows = |bucket: &[u8]| self.access.shows(shown(&head.headers), remote, bucket);
                (Operation::Bucket, buckets::list(&head, &*self.buckets, shows))
            }
            Ok(Route::Usage) => (Operation::Bucket, Box::pin(self.usage(&head, remote)).await),
            Ok(Route::Clear(bucket)) => {
                (Operation::Bucket, Box::pin(self.clear(&head, body, &bucket, remote)).await)
            }
            Ok(Route::Bucket { bucket, change: false }) => {
                (Operation::Bucket, self.settings(&head, bucket, remote))
            }
            Ok(Route::Bucket { bucket, change: true }) => {
                (Operation::Bucket, Box::pin(self.set(head, body, bucket, remote)).await)
            }
            Ok(Route::Restore(id)) => {
                (Operation::Bucket, Box::pin(self.lock(&head, body, id, remote)).await)
            }
            Err(problem) => (Operation::Other, Err(problem)),
        };
        // What was refused early says nothing of how long requests take.
        let begun = answer.as_ref().err().is_none_or(Problem::was_begun);
        // Settings are no data: their changes say by themselves what may be in force.
        let stores = !only_reads && operation != Operation::Bucket;
        let operation = if begun { operation } else { Operation::Other };
        let answer = answer.unwrap_or_else(|problem| {
            let problem = if stores { problem.of_write() } else { problem };
            let is_outside = problem.code() == Code::NotFormed;
            match is_outside.then(|| self.buckets.admission_advice()).flatten() {
                Some(advice) => problem.next(advice).answer(),
                None => problem.answer(),
            }
        });
        if answer.body().is_in_pieces() {
            // Counted at its end, by whoever makes the pieces.
            return answer;
        }
        let bytes = answer.body().size_hint().exact().unwrap_or(0);
        self.stats.answered(operation, answer.status().as_u16(), started.elapsed(), bytes);
        answer
    }

    fn settings(
        &self,
        head: &Parts,
        bucket: BucketName,
        remote: &Remote,
    ) -> Result<Answer, Problem> {
        let wish = Wish { rights: Rights::READ, ..Wish::settings(bucket.as_bytes()) };
        self.access.may(shown(&head.headers), remote, wish)?;
        buckets::get(head, bucket, &*self.buckets)
    }

    async fn usage(&self, head: &Parts, remote: &Remote) -> Result<Answer, Problem> {
        let deadline = Instant::now() + buckets::timeout(head, &self.limits)?;
        self.gate.may_tell()?;
        let _permit = self.gate.enter(BATCH)?;
        let usage = self.coordinator.usage(Selection::AllBuckets, deadline).await;
        let usage = usage.map_err(|error| write::problem(&error, false))?;
        Ok(buckets::usage(usage, |bucket| self.access.shows(shown(&head.headers), remote, bucket)))
    }

    async fn clear<B>(
        &self,
        head: &Parts,
        body: B,
        bucket: &BucketName,
        remote: &Remote,
    ) -> Result<Answer, Problem>
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let (route, rights) = ("/v1/buckets/{bucket}/clear", Rights::ADMIN | Rights::WRITE);
        let wish = Wish { route, bucket: bucket.as_bytes(), rights };
        let known = self.access.may_set(&head.headers, remote, wish)?;
        headers::unconditional(&head.headers, "a clear")?;
        let limits = (&self.limits, self.limits.value_max_bytes);
        // A body may have been meant to select keys. Some clients cannot send a POST without one.
        let (body, _) = body::read(body, &head.headers, limits, &self.budget).await?;
        if !matches!(body.trim_ascii(), b"" | b"{}" | b"null") {
            let problem = Problem::new(Code::BadBody, "a clear takes no body; nothing was changed");
            return Err(problem.next("Send no body to remove all keys, or delete some in a batch."));
        }
        self.buckets.admit(wish.bucket, None).map_err(|error| buckets::problem(&error))?;
        let _permit = self.gate.enter(BATCH)?;
        let answer =
            clear::post(head, bucket, (&*self.coordinator, &*self.buckets), &self.limits).await;
        let status = answer.as_ref().map_or_else(|refused| refused.code().status(), Answer::status);
        self.access.changed(&known, remote, wish, status.as_u16());
        answer
    }

    async fn set<B>(
        &self,
        head: Parts,
        body: B,
        bucket: BucketName,
        remote: &Remote,
    ) -> Result<Answer, Problem>
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let name = bucket.clone();
        let known = self.access.may_set(&head.headers, remote, Wish::settings(name.as_bytes()))?;
        headers::unconditional(&head.headers, "bucket settings")?;
        let bounds = (&self.limits, &self.budget);
        let answer = buckets::put((head, body), bucket, &*self.buckets, bounds).await;
        let status = answer.as_ref().map_or_else(|refused| refused.code().status(), Answer::status);
        self.access.changed(&known, remote, Wish::settings(name.as_bytes()), status.as_u16());
        answer
    }

    async fn lock<B>(
        &self,
        head: &Parts,
        body: B,
        id: u64,
        remote: &Remote,
    ) -> Result<Answer, Problem>
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        headers::unconditional(&head.headers, "restore locks")?;
        let may = |bucket: &[u8]| self.may_restore(&head.headers, bucket, remote);
        restores::change((head, body), id, &*self.buckets, (&self.limits, &self.budget), may).await
    }

    fn may_restore(
        &self,
        headers: &HeaderMap,
        bucket: &[u8],
        remote: &Remote,
    ) -> Result<(), Problem> {
        let wish = Wish { route: "/v1/restores/{id}", bucket, rights: Rights::ADMIN };
        Ok(self.access.may(shown(headers), remote, wish)?)
    }

    /// Refuses a request for a bucket that somebody else has locked. Returns the restore lock that the request holds.
    fn admit(
        &self,
        headers: &HeaderMap,
        bucket: &[u8],
        remote: &Remote,
    ) -> Result<Option<u64>, Problem> {
        let holder = headers::restore(headers)?;
        if holder.is_some() {
            self.may_restore(headers, bucket, remote)?;
        }
        self.buckets.admit(bucket, holder).map_err(|error| buckets::problem(&error))?;
        Ok(holder)
    }

    async fn key<B>(
        &self,
        (head, body): (&Parts, B),
        (bucket, key, query): (Bytes, Bytes, Result<Query, Problem>),
        action: Action,
        remote: &Remote,
    ) -> Result<Answer, Problem>
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let query = query?;
        let restore = self.admit_key((&bucket, action, &query), &head.headers, remote)?;
        let deadline = self.deadline(&query);
        let request = Wanted { bucket, key, query, deadline, restore };
        match action {
            Action::Get if request.query.wait.is_some() => {
                Box::pin(self.watch(request, &head.headers, remote)).await
            }
            Action::Get => self.get(request, &head.headers).await,
            Action::Put => self.put(request, &head.headers, body).await,
            Action::Delete => self.delete(request, &head.headers).await,
        }
    }

    /// [`Self::admit`], if the client has the rights for this request.
    fn admit_key(
        &self,
        (bucket, action, query): (&[u8], Action, &Query),
        headers: &HeaderMap,
        remote: &Remote,
    ) -> Result<Option<u64>, Problem> {
        if !self.access.is_open() {
            let wish = Wish {
                route: "/v1/kv/{bucket}/{key}",
                bucket,
                rights: rights(action, query, headers),
            };
            self.access.may(shown(headers), remote, wish)?;
        }
        self.admit(headers, bucket, remote)
    }

    /// When a request that begins now must be answered.
    fn deadline(&self, query: &Query) -> Instant {
        Instant::now() + query.timeout.unwrap_or(self.limits.timeout_default)
    }

    async fn list(
        &self,
        head: &Parts,
        bucket: Bytes,
        remote: &Rc<Remote>,
    ) -> Result<Answer, Problem> {
        let query = query::parse(head.uri.query(), Asked::List, self.limits.timeout_max)?;
        let timeout = query.timeout.unwrap_or(self.limits.timeout_default);
        let lines = list::wants_lines(&head.headers) && head.method != Method::HEAD;
        let still = self.may_list(&head.headers, &bucket, remote);
        still.as_ref().map_or(Ok(()), |still| still())?;
        self.admit(&head.headers, &bucket, remote)?;
        self.gate.may_tell()?;
        let _permit = self.gate.enter(ONE)?;
        let coordinator = self.coordinator.clone();
        let conditions = headers::list_conditions(&head.headers, query.part.is_some())?;
        let listing = Listing { coordinator, bucket, query, conditions, timeout, still };
        listing.answer(lines, &self.lists, &self.stats).await
    }

    /// Whether a list may go on; none where everybody may. One in lines can outlive the token that it began with.
    fn may_list(
        &self,
        headers: &HeaderMap,
        bucket: &Bytes,
        remote: &Rc<Remote>,
    ) -> Option<Box<dyn Fn() -> Result<(), Problem>>> {
        if self.access.is_open() {
            return None;
        }
        let (access, bucket, remote) = (self.access.clone(), bucket.clone(), remote.clone());
        let shown = shown(headers).map(<[u8]>::to_vec);
        Some(Box::new(move || {
            let wish = Wish { route: "/v1/kv/{bucket}", bucket: &bucket, rights: Rights::READ };
            Ok(access.may(shown.as_deref(), &remote, wish)?)
        }))
    }

    async fn batch<B>(&self, head: &Parts, body: B, remote: &Remote) -> Result<Answer, Problem>
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let query = query::parse(head.uri.query(), Asked::Batch, self.limits.timeout_max)?;
        headers::unconditional(&head.headers, "a batch")?;
        let repeats = headers::repeats(&head.headers)?;
        self.gate.may_tell()?;
        self.gate.judge(BATCH)?;
        let limits = &self.limits;
        let read =
            body::read(body, &head.headers, (limits, batch::BODY_MAX_BYTES), &self.budget).await;
        let (body, _taken) = read.map_err(batch::too_long)?;
        let bytes = &self.stats.of(Operation::Batch).request_bytes;
        bytes.fetch_add(body.len() as u64, Relaxed);
        let items = batch::items(&body)?;
        let _permit = self.gate.enter(BATCH)?;
        let holder = headers::restore(&head.headers)?;
        let query = Query { life: holder.map(|_| Life::UNLIMITED), ..query };
        let (deadline, restore) = (self.deadline(&query), restores::held(&*self.buckets, holder));
        let terms = Terms { deadline, query, limits: limits.clone(), repeats, restore };
        let may = |item: &KeyRequest| {
            let (bucket, rights) = match item {
                KeyRequest::Get(get) => (&get.bucket, Rights::READ),
                KeyRequest::Put(put) => (&put.bucket, Rights::WRITE),
                KeyRequest::Delete(delete) => (&delete.bucket, Rights::WRITE),
                KeyRequest::Update(update) => (&update.bucket, Rights::READ | Rights::WRITE),
            };
            let wish = Wish { route: "/v1/batch", bucket, rights };
            self.access.may(shown(&head.headers), remote, wish)?;
            self.admit(&head.headers, bucket, remote).map(drop)
        };
        Ok(batch::answer(&*self.coordinator, items, &terms, may).await)
    }

    async fn get(&self, request: Wanted, headers: &HeaderMap) -> Result<Answer, Problem> {
        let wishes = request.wishes(headers)?;
        self.gate.may_tell()?;
        let _permit = self.gate.enter(ONE)?;
        let outcome = self.look(&request, false).await?;
        let answer = |outcome: &GetOutcome| {
            // Other responses may have used up the memory during the read.
            self.gate.may_tell()?;
            let has_several = outcome.set.siblings().len() > 1;
            if outcome.showing == Showing::Siblings
                && has_several
                && outcome.view().groups.len() > 1
            {
                self.stats.conflicts_shown.fetch_add(1, Relaxed);
            }
            Ok(get::answer(outcome, &wishes))
        };
        outcome.process(request.deadline, answer).await
    }

    async fn watch(
        &self,
        request: Wanted,
        headers: &HeaderMap,
        remote: &Remote,
    ) -> Result<Answer, Problem> {
        let (mut wishes, token) = (request.wishes(headers)?, headers::token(headers)?);
        self.watchers.admit(remote)?;
        let _waiting = Raised::by_one(&self.stats.watchers);
        let (etags, wait) =
            (wishes.conditions.if_none_match.take(), request.query.wait.unwrap_or_default());
        let watched = WatchRequest { get: request.read(), token, etags, wait };
        let news = watch::wait(&*self.coordinator, watched, remote).await;
        // The client may have lost its rights meanwhile.
        self.admit_key((&request.bucket, Action::Get, &request.query), headers, remote)?;
        match news.map_err(|error| write::problem(&error, false))? {
            WatchOutcome::Changed(outcome) => {
                let answer = |outcome: &GetOutcome| {
                    self.gate.may_tell()?;
                    Ok(get::answer(outcome, &wishes))
                };
                outcome.process(request.deadline, answer).await
            }
            WatchOutcome::Unchanged { responders, replicas } => {
                Ok(watch::not_modified(headers, responders.owners, replicas))
            }
        }
    }

    async fn put<B>(&self, request: Wanted, headers: &HeaderMap, body: B) -> Result<Answer, Problem>
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        headers::means_what_is_done(headers)?;
        let token = headers::token(headers)?;
        let repeats = headers::repeats(headers)?;
        let content_type = headers::content_type(headers)?;
        let conditions = headers::conditions(headers)?;
        let form = headers::sibling_form(headers);
        if request.query.returnbody {
            self.gate.may_tell()?;
        }
        self.gate.judge(ONE)?;
        let limit = ValueLimit::new(
            &self.limits,
            &request.bucket,
            restores::held(&*self.buckets, request.restore).as_ref(),
        );
        let limits = (&self.limits, limit.body_max_bytes(content_type.as_deref()));
        let (value, _taken) = body::read(body, headers, limits, &self.budget).await?;
        limit.check(&value, content_type.as_deref())?;
        // The locks may have changed while the body came in.
        self.buckets
            .admit(&request.bucket, request.restore)
            .map_err(|error| buckets::problem(&error))?;
        let request = Wanted { deadline: self.deadline(&request.query), ..request };
        let _permit = self.gate.enter(ONE)?;
        self.stats.of(Operation::Put).request_bytes.fetch_add(value.len() as u64, Relaxed);
        let (token, conditions) = self.judged(&request, conditions, token).await?;
        let Wanted { bucket, key, query, deadline, restore } = request;
        let put = PutRequest {
            caller: Caller::Nobody,
            bucket,
            key,
            value,
            content_type,
            token,
            w: query.w,
            life: query.life.or(restore.map(|_| Life::UNLIMITED)),
            sloppy: query.sloppy,
            durability: query.durability,
            return_set: query.returnbody,
            repeats,
            conditions,
            deadline,
        };
        match self.coordinator.put(put).await {
            Ok(outcome) => Ok(write::put_answer(&outcome, form)),
            Err(error) => Err(write::problem(&error, true)),
        }
    }

    async fn delete(&self, request: Wanted, headers: &HeaderMap) -> Result<Answer, Problem> {
        headers::means_what_is_done(headers)?;
        let token = headers::token(headers)?;
        let conditions = headers::conditions(headers)?;
        let _permit = self.gate.enter(ONE)?;
        let (token, conditions) = self.judged(&request, conditions, token).await?;
        let Wanted { bucket, key, query, deadline, .. } = request;
        let delete = DeleteRequest {
            caller: Caller::Nobody,
            bucket,
            key,
            token,
            w: query.w,
            sloppy: query.sloppy,
            durability: query.durability,
            conditions,
            deadline,
        };
        match self.coordinator.delete(delete).await {
            Ok(outcome) => Ok(write::delete_answer(&outcome)),
            Err(error) => Err(write::problem(&error, true)),
        }
    }

    /// The token and the conditions to write with. Those that cannot be atomic are judged here.
    async fn judged(
        &self,
        request: &Wanted,
        conditions: Conditions,
        token: Option<String>,
    ) -> Result<(Option<String>, Conditions), Problem> {
        if conditions.is_empty() || !self.buckets.atomic(&request.bucket).is_off() {
            return Ok((token, conditions));
        }
        let outcome = Box::pin(self.look(request, true)).await?;
        let tag = outcome.view().etag().map(|etag| etag.to_string());
        let Some(reason) = conditions.failure(tag.as_deref()) else {
            return Ok((token.or(outcome.token), Conditions::default()));
        };
        if outcome.responders.owners == 0 && tag.is_none() {
            let detail = "no owner of the key responded, so If-Match cannot be checked";
            return Err(Problem::new(Code::QuorumNotReached, detail)
                .next("Try again when an owner is back."));
        }
        let failed =
            RequestError::ConditionFailed { reason: reason.to_string(), token: outcome.token };
        Err(write::problem(&failed, true))
    }

    async fn look(&self, request: &Wanted, for_write: bool) -> Result<GetOutcome, Problem> {
        self.coordinator
            .get(request.read())
            .await
            .map_err(|error| write::problem(&error, for_write))
    }
}

impl<C: Coordinator + 'static> Handler for Api<C> {
    async fn handle(self: Rc<Self>, request: Request<Incoming>, remote: Rc<Remote>) -> Answer {
        self.answer(request, &remote).await
    }

    fn unread(&self) -> Arc<AtomicU64> {
        self.gate.pressure().answers()
    }

    fn watchers(&self) -> usize {
        self.watchers.connections()
    }
}
