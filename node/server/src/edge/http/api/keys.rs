//! Handlers for authorized requests on a single key.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use hyper::HeaderMap;
use hyper::StatusCode;
use hyper::body::Body;
use hyper::header::{CONTENT_LENGTH, LAST_MODIFIED};
use kvasir_core::version::Ttl;

use super::Api;
use crate::coordinator::{
    Conditions, ConflictMode, DeleteRequest, GetOutcome, HeadOutcome, PutRequest, WatchOutcome,
    WatchRequest,
};
use crate::edge::admission::SINGLE_WEIGHT;
use crate::edge::http::conditions::check_by_read;
use crate::edge::http::content::HttpResponse;
use crate::edge::http::key_request::KeyParams;
use crate::edge::http::path::KeyAction;
use crate::edge::http::problem::Problem;
use crate::edge::http::value_limit::ValueLimit;
use crate::edge::http::{body, buckets, get, headers, restores, watch, write};
use crate::edge::stats::{GaugeGuard, Operation};
use crate::remote::RemoteClient;

impl Api {
    pub(super) async fn get(
        &self,
        request: KeyParams,
        headers: &HeaderMap,
    ) -> Result<HttpResponse, Problem> {
        let options = request.read_options(headers)?;
        self.gate.check_response_budget()?;
        let _permit = self.gate.enter(SINGLE_WEIGHT)?;
        let outcome = self.coordinator.get(request.to_get_request()).await;
        let outcome = outcome.map_err(|error| write::problem(&error, false))?;
        let respond = |outcome: &GetOutcome| {
            // Check again: other responses may have used up the budget during the read.
            self.gate.check_response_budget()?;
            let has_several = outcome.set.siblings().len() > 1;
            if outcome.conflict_mode == ConflictMode::Siblings
                && has_several
                && outcome.view().groups.len() > 1
            {
                self.stats.conflicts_returned.fetch_add(1, Relaxed);
            }
            self.read_response(&request, outcome, &options)
        };
        outcome.process(request.deadline, respond).await
    }

    /// Responds like [`Self::get`], without a body.
    pub(super) async fn head(
        &self,
        request: KeyParams,
        headers: &HeaderMap,
    ) -> Result<HttpResponse, Problem> {
        let options = request.read_options(headers)?;
        let _permit = self.gate.enter(SINGLE_WEIGHT)?;
        let outcome = self.coordinator.head(request.to_get_request()).await;
        let HeadOutcome { read, omitted_bytes } =
            outcome.map_err(|error| write::problem(&error, false))?;
        let respond = |read: &GetOutcome| self.read_response(&request, read, &options);
        let mut response = read.process(request.deadline, respond).await?;
        if response.status() == StatusCode::OK {
            let body = std::mem::take(response.body_mut());
            let bytes = omitted_bytes.unwrap_or(body.size_hint().lower());
            response.headers_mut().insert(CONTENT_LENGTH, bytes.into());
        }
        Ok(response)
    }

    fn read_response(
        &self,
        request: &KeyParams,
        outcome: &GetOutcome,
        options: &get::ReadOptions,
    ) -> Result<HttpResponse, Problem> {
        if options.vtag.is_some_and(|vtag| outcome.view().find(vtag).is_none()) {
            let confirmed =
                outcome.responders.confirm_absence(request.query.sloppy, outcome.replicas);
            confirmed.map_err(|error| write::problem(&error, false))?;
        }
        let mut response = get::response(outcome, options);
        // Increments and removals leave a key's timestamp as it is.
        if outcome.conflict_mode != ConflictMode::Siblings && self.buckets.is_redis(&request.bucket)
        {
            response.headers_mut().remove(LAST_MODIFIED);
        }
        let atomic = self.buckets.atomic(&request.bucket);
        Ok(get::with_settings(response, outcome.conflict_mode, atomic))
    }

    pub(super) async fn watch(
        &self,
        request: KeyParams,
        headers: &HeaderMap,
        remote: &RemoteClient,
    ) -> Result<HttpResponse, Problem> {
        let (mut options, token) = (request.read_options(headers)?, headers::token(headers)?);
        self.watchers.admit(remote)?;
        let _waiting = GaugeGuard::by_one(&self.stats.watchers);
        let (etags, wait) =
            (options.conditions.if_none_match.take(), request.query.wait.unwrap_or_default());
        let watch_request = WatchRequest { get: request.to_get_request(), token, etags, wait };
        let result = watch::wait(&*self.coordinator, watch_request, remote).await;
        // The client may have lost its rights during the wait.
        self.authorize_key((&request.bucket, KeyAction::Get, &request.query), headers, remote)?;
        match result.map_err(|error| write::problem(&error, false))? {
            WatchOutcome::Changed(outcome) => {
                let respond = |outcome: &GetOutcome| {
                    self.gate.check_response_budget()?;
                    self.read_response(&request, outcome, &options)
                };
                outcome.process(request.deadline, respond).await
            }
            WatchOutcome::Unchanged { responders, replicas } => {
                Ok(watch::not_modified(headers, responders.owners, replicas))
            }
        }
    }

    pub(super) async fn put<B>(
        &self,
        request: KeyParams,
        (headers, body): (&HeaderMap, B),
        remote: &RemoteClient,
    ) -> Result<HttpResponse, Problem>
    where
        B: Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        headers::reject_unsupported(headers)?;
        // Beside an explicit TTL, the header is only an echo of a read's response.
        if request.query.ttl.is_none() {
            headers::reject_ttl(headers)?;
        }
        let token = headers::token(headers)?;
        let is_retry = headers::is_retry(headers)?;
        let content_type = headers::content_type(headers)?;
        let conditions = headers::conditions(headers)?;
        let format = headers::sibling_format(headers);
        if request.query.returnbody {
            self.gate.check_response_budget()?;
        }
        self.gate.check(SINGLE_WEIGHT)?;
        let limit = ValueLimit::new(
            &self.limits,
            &request.bucket,
            restores::find_lock(&*self.buckets, request.restore).as_ref(),
        );
        let limits = (&self.limits, limit.body_max_bytes(content_type.as_deref()));
        let (value, _reservation) = body::read(body, headers, limits, &self.budget).await?;
        limit.check(&value, content_type.as_deref())?;
        // A restore may have locked or released the bucket while the body was arriving.
        self.buckets
            .check_restore_locks(&request.bucket, request.restore)
            .map_err(|error| buckets::problem(&error))?;
        let request = KeyParams { deadline: self.deadline(&request.query), ..request };
        self.check_timely(remote, self.timeout(&request.query))?;
        let _permit = self.gate.enter(SINGLE_WEIGHT)?;
        self.stats.operation(Operation::Put).request_bytes.fetch_add(value.len() as u64, Relaxed);
        let (token, conditions) = self.resolve_conditions(&request, conditions, token).await?;
        let KeyParams { bucket, key, query, deadline, restore } = request;
        let put = PutRequest {
            bucket,
            key,
            value,
            content_type,
            token,
            w: query.w,
            ttl: query.ttl.or(restore.map(|_| Ttl::UNLIMITED)),
            sloppy: query.sloppy,
            durability: query.durability,
            return_set: query.returnbody,
            is_retry,
            conditions,
            deadline,
        };
        match self.coordinator.put(put).await {
            Ok(mut outcome) => {
                let bytes = |returned: &GetOutcome| returned.set.stored_bytes() as u64;
                outcome.returned.take_if(|returned| self.gate.must_omit_record(bytes(returned)));
                Ok(write::put_response(&outcome, format))
            }
            Err(error) => Err(write::problem(&error, true)),
        }
    }

    pub(super) async fn delete(
        &self,
        request: KeyParams,
        headers: &HeaderMap,
        remote: &RemoteClient,
    ) -> Result<HttpResponse, Problem> {
        self.check_timely(remote, self.timeout(&request.query))?;
        headers::reject_unsupported(headers)?;
        let token = headers::token(headers)?;
        let conditions = headers::conditions(headers)?;
        let _permit = self.gate.enter(SINGLE_WEIGHT)?;
        let (token, conditions) = self.resolve_conditions(&request, conditions, token).await?;
        let KeyParams { bucket, key, query, deadline, .. } = request;
        let delete = DeleteRequest {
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
            Ok(outcome) => Ok(write::delete_response(&outcome)),
            Err(error) => Err(write::problem(&error, true)),
        }
    }

    /// Returns the causal context and conditions to write with. In a bucket without atomic
    /// operations, evaluates the conditions here with a read.
    async fn resolve_conditions(
        &self,
        request: &KeyParams,
        conditions: Conditions,
        token: Option<String>,
    ) -> Result<(Option<String>, Conditions), Problem> {
        if conditions.is_empty() || !self.buckets.atomic(&request.bucket).is_off() {
            return Ok((token, conditions));
        }
        let check = check_by_read(&*self.coordinator, request.to_get_request(), &conditions);
        let seen = Box::pin(check).await?;
        Ok((token.or(seen), Conditions::default()))
    }
}
