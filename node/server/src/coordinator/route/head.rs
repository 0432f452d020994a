//! Reads that need only the metadata of a value, such as HTTP `HEAD`. A node that does not own a
//! large value has an owner read it, and gets a stub in its place ([`kvasir_core::version::Shape`]).
//!
//! The size of a list of siblings, or of a collection as JSON, depends on the values. Those are
//! fetched.

use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::version::Payload;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::query::ask_owners;
use super::wire::{ForwardedRequest, ForwardedResponse};
use crate::coordinator::read::attempt;
use crate::coordinator::read::quorum_read::{Prior, Unfinished};
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{
    GetOutcome, GetRequest, HeadOutcome, KeyOutcome, KeyRequest, Responders,
};
use crate::coordinator::route;
use crate::coordinator::worker::Worker;
use crate::peer::{Operation, Refusal, Reply, encode};

/// The reply to [`Operation::Describe`] is an `Option` of this, which is `None` if stubs do not do.
#[derive(Serialize, Deserialize)]
struct Description {
    /// The outcome of the read, with stubs as values.
    read: ForwardedResponse,
    /// See [`Responders`].
    owners: u32,
    fallbacks: u32,
    value_bytes: Option<u64>,
}

pub(crate) async fn head(worker: &Worker, get: GetRequest) -> Result<HeadOutcome, RequestError> {
    let plan = &Rc::new(worker.plan(&get.bucket, &get.key)?);
    let whole = |read| HeadOutcome { read, omitted_bytes: None };
    if !plan.owns() && !plan.has_leader() && plan.formed.ring.document().feature_level.has_10() {
        let options = &plan.read_options(get.r, get.sloppy, get.deadline);
        let prior = Prior { needs_no_value: Some(&|_| true), ..Prior::default() };
        let is_large = match attempt(worker, plan, options, prior).await {
            Ok(read) => return Ok(whole(route::get_outcome(worker, plan, read))),
            Err(unfinished) => matches!(unfinished, Unfinished::NeedsMemory(_)),
        };
        if is_large {
            let request = encode(&ForwardedRequest::from(&KeyRequest::Get(get.clone())));
            let query = (Operation::Describe as fn(_) -> _, request.into());
            if let Some(Some(outcome)) = ask_owners(worker, plan, query, options, decode).await? {
                return outcome;
            }
        }
    }
    route::get(worker, get).await.map(whole)
}

/// Returns `None` if another owner should be asked, and `Some(None)` if the values are needed.
fn decode(response: &[u8]) -> Option<Option<Result<HeadOutcome, RequestError>>> {
    let Some(Description { read, owners, fallbacks, value_bytes }) =
        postcard::from_bytes(response).ok()?
    else {
        return Some(None);
    };
    match read.into_outcome(&[]) {
        Ok(KeyOutcome::Get(read)) => {
            let read = GetOutcome { responders: Responders { owners, fallbacks }, ..read };
            Some(Some(Ok(HeadOutcome { read, omitted_bytes: value_bytes })))
        }
        Err(error @ RequestError::Overloaded { .. }) => Some(Some(Err(error))),
        _ => None,
    }
}

fn describe(read: &GetOutcome) -> Option<Description> {
    let is_plain = |payload: &Payload| {
        matches!(payload, Payload::Value { .. } | Payload::KeepTtl(_)) || !payload.has_value()
    };
    let all_plain = read.set.siblings().values().all(|sibling| is_plain(&sibling.payload));
    if !all_plain || read.set.increments().runs().len() > 0 {
        return None;
    }
    let value_bytes = match &read.view().groups[..] {
        [] => None,
        [group] => Some(group.sibling.payload.value()?.len() as u64),
        _ => return None,
    };
    let Responders { owners, fallbacks } = read.responders;
    let stubs = GetOutcome { set: read.set.shape().as_set().clone(), ..read.clone() };
    Some(Description { read: Ok(KeyOutcome::Get(stubs)).into(), owners, fallbacks, value_bytes })
}

impl Worker {
    /// Serves [`Operation::Describe`].
    pub async fn serve_describe(
        &self,
        request: Bytes,
        deadline: Instant,
    ) -> Result<Reply, Refusal> {
        let request = postcard::from_bytes::<ForwardedRequest>(&request).ok();
        let Some(Ok(KeyRequest::Get(get))) = request.map(|request| request.into_request(deadline))
        else {
            return Err(Refusal::Malformed("the request to describe is not a read".to_string()));
        };
        let description = match route::get(self, get).await {
            Ok(read) => read.process(deadline, describe).await,
            Err(error) => Some(Description {
                read: Err(error).into(),
                owners: 0,
                fallbacks: 0,
                value_bytes: None,
            }),
        };
        Ok(Reply::Coordinated(encode(&description).into()))
    }
}
