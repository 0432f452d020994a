//! The parsed head of a single-key request.

use bytes::Bytes;
use hyper::HeaderMap;
use hyper::header::{IF_MATCH, IF_NONE_MATCH};
use kvasir_core::access::Rights;
use tokio::time::Instant;

use super::get::ReadOptions;
use super::headers;
use super::path::KeyAction;
use super::problem::Problem;
use super::query::Query;
use crate::coordinator::GetRequest;
use crate::edge::stats::Operation;

pub(super) struct KeyParams {
    pub bucket: Bytes,
    pub key: Bytes,
    pub query: Query,
    pub deadline: Instant,
    /// The ID of the restore lock that the request holds.
    pub restore: Option<u64>,
}

/// Returns the rights that a request needs. A write that returns or depends on the stored value
/// also needs the read right.
pub(super) fn required_rights(action: KeyAction, query: &Query, headers: &HeaderMap) -> Rights {
    let reads_value =
        query.returnbody || headers.contains_key(IF_MATCH) || headers.contains_key(IF_NONE_MATCH);
    match action {
        KeyAction::Get => Rights::READ,
        KeyAction::Put | KeyAction::Delete if reads_value => Rights::READ | Rights::WRITE,
        KeyAction::Put | KeyAction::Delete => Rights::WRITE,
    }
}

/// Returns the request's label in metrics.
pub(super) fn key_operation(action: KeyAction, query: Option<&Query>) -> Operation {
    match action {
        KeyAction::Get if query.is_some_and(|query| query.wait.is_some()) => Operation::Watch,
        KeyAction::Get => Operation::Get,
        KeyAction::Put => Operation::Put,
        KeyAction::Delete => Operation::Delete,
    }
}

impl KeyParams {
    pub fn to_get_request(&self) -> GetRequest {
        GetRequest {
            bucket: self.bucket.clone(),
            key: self.key.clone(),
            r: self.query.r,
            sloppy: self.query.sloppy,
            deadline: self.deadline,
        }
    }

    pub fn read_options(&self, headers: &HeaderMap) -> Result<ReadOptions, Problem> {
        let (conditions, format) =
            (headers::conditions(headers)?, headers::sibling_format(headers));
        Ok(ReadOptions { vtag: self.query.vtag, conditions, format })
    }
}
