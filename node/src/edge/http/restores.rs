//! `PUT` and `DELETE /v1/restores/{id}`: the locks of [`kvasir_core::ring::restore`], as `kvasir backup` takes them.

use bytes::Bytes;
use hyper::body::Body;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use kvasir_core::ring::check::MAX_BUCKETS;
use kvasir_core::ring::{RestoreLock, RestoreRefused};

use super::body::{self, Budget};
use super::buckets::{self, Buckets, SettingsError, problem};
use super::content::{Answer, Content};
use super::limits::HttpLimits;
use super::problem::{Code, Problem};

/// Longest lock. It becomes a part of the cluster document.
const BODY_MAX_BYTES: usize = 64 * 1024;

/// Takes, advances or releases a lock. `may` checks the caller's right on one bucket.
pub(super) async fn change<B>(
    (head, body): (&Parts, B),
    id: u64,
    buckets: &dyn Buckets,
    (limits, budget): (&HttpLimits, &Budget),
    may: impl FnMut(&[u8]) -> Result<(), Problem>,
) -> Result<Answer, Problem>
where
    B: Body<Data = Bytes>,
    B::Error: std::fmt::Display,
{
    let timeout = buckets::timeout(head, limits)?;
    let lock = if head.method == Method::DELETE {
        let known = buckets.list().map_err(|error| problem(&error))?;
        match known.restores.0.get(&id) {
            Some(held) => held.scope().try_for_each(may)?,
            None if id > known.epoch => return Err(problem(&RestoreRefused::Behind.into())),
            None => return Ok(no_content()),
        }
        None
    } else {
        let (text, _taken) =
            body::read(body, &head.headers, (limits, BODY_MAX_BYTES), budget).await?;
        let lock = parse(&text)?;
        lock.scope().try_for_each(may)?;
        Some(lock)
    };
    let outcome = tokio::time::timeout(timeout, buckets.lock(id, lock)).await;
    match outcome.unwrap_or(Err(SettingsError::NoMajority { may_be_chosen: true })) {
        Ok(()) => Ok(no_content()),
        Err(error @ SettingsError::Illegal { .. }) => {
            Err(problem(&error).next("Finish the upgrade first."))
        }
        Err(error) => Err(problem(&error)),
    }
}

/// The lock with the id that a request names, if there is one.
pub(super) fn held(buckets: &dyn Buckets, id: Option<u64>) -> Option<RestoreLock> {
    let id = id?;
    buckets.list().ok()?.restores.0.remove(&id)
}

fn parse(text: &[u8]) -> Result<RestoreLock, Problem> {
    let bad =
        |detail: String| Problem::new(Code::BadBody, detail).next("Use `kvasir backup restore`.");
    let lock: RestoreLock = serde_json::from_slice(text).map_err(|error| bad(error.to_string()))?;
    // Every request is compared with each of these names.
    if lock.buckets.len() > MAX_BUCKETS {
        return Err(bad(format!("a restore can select at most {MAX_BUCKETS} buckets")));
    }
    if lock.source.is_some() { Ok(lock) } else { Err(bad("the lock has no `source`".to_owned())) }
}

fn no_content() -> Answer {
    let mut answer = Answer::new(Content::default());
    *answer.status_mut() = StatusCode::NO_CONTENT;
    answer
}
