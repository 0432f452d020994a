//! `PUT` and `DELETE /v1/restores/{id}`, with which `kvasir backup` takes and releases restore
//! locks ([`kvasir_core::ring::document::restore`]).

use bytes::Bytes;
use hyper::body::Body;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use kvasir_core::cluster_time::fence_clock::FLOOR_MAX_US;
use kvasir_core::ring::document::check::MAX_BUCKETS;
use kvasir_core::ring::{RestoreLock, RestoreRefused};
use tokio::time::Instant;

use super::body;
use super::buckets::{self, problem};
use super::content::{HttpResponse, ResponseBody};
use super::limits::HttpLimits;
use super::problem::{Code, Problem};
use crate::edge::buckets::{Buckets, SettingsError};
use crate::edge::budget::Budget;

/// Maximum size of a lock, which becomes part of the cluster document.
const BODY_MAX_BYTES: usize = 64 * 1024;

/// Takes, updates or releases a lock. `authorize` checks the caller's rights on one bucket.
pub(super) async fn change<B>(
    (head, body): (&Parts, B),
    id: u64,
    buckets: &dyn Buckets,
    (limits, budget): (&HttpLimits, &Budget),
    authorize: impl FnMut(&[u8]) -> Result<(), Problem>,
) -> Result<HttpResponse, Problem>
where
    B: Body<Data = Bytes>,
    B::Error: std::fmt::Display,
{
    let timeout = buckets::timeout(head, limits)?;
    let (deadline, is_release) = (Instant::now() + timeout, head.method == Method::DELETE);
    // The client goes on to use the buckets through any node.
    let released = async || {
        buckets.spread_changes(deadline - timeout / 4).await;
        no_content()
    };
    let lock = if is_release {
        let current = buckets.list().map_err(|error| problem(&error))?;
        match current.restores.0.get(&id) {
            Some(existing) => existing.scope().try_for_each(authorize)?,
            None if id > current.epoch => return Err(problem(&RestoreRefused::Behind.into())),
            None => return Ok(released().await),
        }
        None
    } else {
        let (text, _reservation) =
            body::read(body, &head.headers, (limits, BODY_MAX_BYTES), budget).await?;
        let lock = parse(&text)?;
        lock.scope().try_for_each(authorize)?;
        Some(lock)
    };
    let outcome = tokio::time::timeout(timeout, buckets.lock(id, lock)).await;
    match outcome.unwrap_or(Err(SettingsError::NoMajority { may_be_chosen: true })) {
        Ok(()) if is_release => Ok(released().await),
        Ok(()) => Ok(no_content()),
        Err(error @ SettingsError::Illegal { .. }) => {
            Err(problem(&error).hint("Finish the upgrade first."))
        }
        Err(error) => Err(problem(&error)),
    }
}

pub(super) fn find_lock(buckets: &dyn Buckets, id: Option<u64>) -> Option<RestoreLock> {
    let id = id?;
    buckets.list().ok()?.restores.0.remove(&id)
}

fn parse(text: &[u8]) -> Result<RestoreLock, Problem> {
    let bad_body =
        |detail: String| Problem::new(Code::BadBody, detail).hint("Use `kvasir backup restore`.");
    let lock: RestoreLock =
        serde_json::from_slice(text).map_err(|error| bad_body(error.to_string()))?;
    // Bound the list, because every client request is checked against each name in it.
    if lock.buckets.len() > MAX_BUCKETS {
        return Err(bad_body(format!("a restore can select at most {MAX_BUCKETS} buckets")));
    }
    if lock.fence_floor_us > Some(FLOOR_MAX_US) {
        return Err(bad_body(format!("`fenceFloorUs` must be at most {FLOOR_MAX_US}")));
    }
    if lock.source.is_some() {
        Ok(lock)
    } else {
        Err(bad_body("the lock has no `source`".to_owned()))
    }
}

fn no_content() -> HttpResponse {
    let mut response = HttpResponse::new(ResponseBody::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}
