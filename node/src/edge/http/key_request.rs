//! What the head of a request for one key says.

use bytes::Bytes;
use hyper::HeaderMap;
use hyper::header::{IF_MATCH, IF_NONE_MATCH};
use kvasir_core::access::Rights;
use tokio::time::Instant;

use super::get::Wishes;
use super::headers;
use super::path::Action;
use super::problem::Problem;
use super::query::Query;
use crate::coordinator::{Caller, GetRequest};
use crate::edge::stats::Operation;

/// A key request after its head was read.
pub(super) struct Wanted {
    pub bucket: Bytes,
    pub key: Bytes,
    pub query: Query,
    pub deadline: Instant,
    /// The restore lock that it holds.
    pub restore: Option<u64>,
}

/// What a request for a key takes: one that tells what is there, or depends on it, reads as well.
pub(super) fn rights(action: Action, query: &Query, headers: &HeaderMap) -> Rights {
    let looks =
        query.returnbody || headers.contains_key(IF_MATCH) || headers.contains_key(IF_NONE_MATCH);
    match action {
        Action::Get => Rights::READ,
        Action::Put | Action::Delete if looks => Rights::READ | Rights::WRITE,
        Action::Put | Action::Delete => Rights::WRITE,
    }
}

/// Its label in metrics.
pub(super) fn key_operation(action: Action, query: Option<&Query>) -> Operation {
    match action {
        Action::Get if query.is_some_and(|query| query.wait.is_some()) => Operation::Watch,
        Action::Get => Operation::Get,
        Action::Put => Operation::Put,
        Action::Delete => Operation::Delete,
    }
}

impl Wanted {
    /// The read of its key.
    pub fn read(&self) -> GetRequest {
        GetRequest {
            caller: Caller::Nobody,
            bucket: self.bucket.clone(),
            key: self.key.clone(),
            r: self.query.r,
            sloppy: self.query.sloppy,
            deadline: self.deadline,
        }
    }

    /// How the result of that read is to be shown.
    pub fn wishes(&self, headers: &HeaderMap) -> Result<Wishes, Problem> {
        let (conditions, form) = (headers::conditions(headers)?, headers::sibling_form(headers));
        Ok(Wishes { vtag: self.query.vtag, conditions, form })
    }
}
