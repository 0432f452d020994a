//! Who coordinates a request: this node where it owns the key and has room, else another owner.

use std::rc::Rc;

use tokio::time::Instant;

use super::error::RequestError;
use super::forward::{self, Done};
use super::plan::Plan;
use super::request::{GetOutcome, GetRequest, KeyOutcome, KeyRequest};
use super::worker::Coordinate;
use super::{delete, get, put, update};

/// Reads one key.
///
/// # Errors
/// See [`RequestError`].
pub(super) async fn get(
    this: &Coordinate,
    request: GetRequest,
) -> Result<GetOutcome, RequestError> {
    match run(this, KeyRequest::Get(request)).await? {
        KeyOutcome::Get(outcome) => Ok(outcome),
        _ => Err(RequestError::mismatch(false)),
    }
}

/// Has a request coordinated.
///
/// # Errors
/// See [`RequestError`]; its `may_be_stored` tells unknown from not applied.
pub(super) async fn run(
    this: &Coordinate,
    request: KeyRequest,
) -> Result<KeyOutcome, RequestError> {
    let (bucket, key) = request.place();
    loop {
        let plan = Rc::new(Plan::for_client(this.views.load(), bucket, key)?);
        let own = if plan.owns() { Some(by(this, &plan, &request).await) } else { None };
        let done = match own {
            // Another owner may have the room that this one lacks.
            Some(done) if !matches!(done, Err(RequestError::DiskFull { may_be_stored: false })) => {
                done
            }
            // Larger than the other, which then need not be as large.
            _ => Box::pin(elsewhere(this, &plan, &request)).await,
        };
        match done {
            // Nothing was applied: whoever owns the key by now coordinates.
            Err(RequestError::Moved { .. }) if Instant::now() < request.deadline() => {}
            done => return done,
        }
    }
}

async fn elsewhere(
    this: &Coordinate,
    plan: &Rc<Plan>,
    request: &KeyRequest,
) -> Result<KeyOutcome, RequestError> {
    match forward::any(this, plan, request).await? {
        Done::There(answer) => answer.outcome(),
        Done::Here(plan) => by(this, &plan, request).await,
    }
}

/// Coordinates on this node, be it an owner or a stand-in.
async fn by(
    this: &Coordinate,
    plan: &Rc<Plan>,
    request: &KeyRequest,
) -> Result<KeyOutcome, RequestError> {
    match request {
        KeyRequest::Get(request) => get::get(this, plan, request).await.map(KeyOutcome::Get),
        KeyRequest::Put(request) => put::put(this, plan, request).await.map(KeyOutcome::Put),
        KeyRequest::Delete(request) => {
            Box::pin(delete::delete(this, plan, request)).await.map(KeyOutcome::Delete)
        }
        KeyRequest::Update(request) => {
            Box::pin(update::update(this, plan, request)).await.map(KeyOutcome::Update)
        }
    }
}

impl Coordinate {
    /// Coordinates on this node a request that another handed over, though it may own nothing of the key.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn here(&self, request: &KeyRequest) -> Result<KeyOutcome, RequestError> {
        let (bucket, key) = request.place();
        let plan = Rc::new(Plan::new(self.views.load(), bucket, key)?);
        by(self, &plan, request).await
    }
}
