//! Responses to writes, and the mapping of coordinator errors to problems.

use std::fmt::Write as _;

use hyper::header::HeaderValue;
use hyper::{HeaderMap, Response, StatusCode};

use super::content::{HttpResponse, ResponseBody};
use super::get::{self, ReadOptions};
use super::headers::{ACKS, CONTEXT, FENCE, OWNERS, SiblingFormat};
use super::problem::{Code, Problem};
use crate::coordinator::{Acks, Conditions, DeleteOutcome, Durability, PutOutcome, RequestError};

/// Responds to a put with 204, or with the stored value if the client requested it. Siblings are
/// then always returned, as JSON if the client accepts neither format, because a 409 would suggest
/// that the write failed.
pub fn put_response(outcome: &PutOutcome, format: SiblingFormat) -> HttpResponse {
    let live_result =
        outcome.returned.as_ref().filter(|returned| !returned.view().groups.is_empty());
    let mut response = match live_result {
        Some(returned) => {
            let format = if format == SiblingFormat::Refuse { SiblingFormat::Json } else { format };
            let options = ReadOptions { vtag: None, conditions: Conditions::default(), format };
            get::response(returned, &options)
        }
        None => {
            let mut response = no_content(&outcome.token);
            get::set_etag(response.headers_mut(), outcome.etag.as_deref());
            response
        }
    };
    if let Some(fence) = outcome.fence {
        response.headers_mut().insert(FENCE, fence.into());
    }
    set_acks(response.headers_mut(), &outcome.acks);
    response
}

/// Responds to a delete with 204, whether or not the key existed.
pub fn delete_response(outcome: &DeleteOutcome) -> HttpResponse {
    let mut response = no_content(&outcome.token);
    set_acks(response.headers_mut(), &outcome.acks);
    response
}

fn no_content(token: &str) -> HttpResponse {
    let mut response = Response::new(ResponseBody::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    if let Ok(value) = HeaderValue::from_str(token) {
        response.headers_mut().insert(CONTEXT, value);
    }
    response
}

fn set_acks(headers: &mut HeaderMap, acks: &Acks) {
    if let Ok(value) = HeaderValue::try_from(acks_text(acks)) {
        headers.insert(ACKS, value);
    }
}

/// Formats acknowledgements as `owners=ID,ID; standins=ID; durability=group`.
pub fn acks_text(acks: &Acks) -> String {
    let durability = match acks.durability {
        Durability::Memory => "memory",
        Durability::Periodic => "periodic",
        Durability::Group => "group",
        Durability::Each => "each",
    };
    // Runs for every write, so allocate only once.
    let mut text = String::with_capacity(160);
    for (name, ids) in [("owners=", &acks.owners), ("; standins=", &acks.fallbacks)] {
        text.push_str(name);
        for (index, id) in ids.iter().enumerate() {
            text.push_str(if index > 0 { "," } else { "" });
            let _ = write!(text, "{id}");
        }
    }
    text.push_str("; durability=");
    text.push_str(durability);
    text
}

/// Converts a coordinator error into a problem. For a write, always includes `may_be_stored`.
pub fn problem(error: &RequestError, is_write: bool) -> Problem {
    let code = match error {
        RequestError::QuorumNotReached { .. }
        | RequestError::Interrupted { .. }
        | RequestError::NoMajority { .. } => Code::QuorumNotReached,
        RequestError::OwnersUnreachable { .. } => Code::OwnersUnreachable,
        RequestError::ConditionFailed { .. } => Code::PreconditionFailed,
        RequestError::Deadline { .. } => Code::Deadline,
        RequestError::Overloaded { .. } | RequestError::NoRoomForResults { .. } => Code::Overloaded,
        RequestError::BadToken { .. } => Code::BadContext,
        RequestError::BadCursor { .. } => Code::BadCursor,
        RequestError::ContextRejected { .. } => Code::ContextRefused,
        RequestError::Level(_) => Code::BadLevel,
        RequestError::TooManySiblings { .. } => Code::TooManySiblings,
        RequestError::BadValue { .. } => Code::BadValue,
        RequestError::HintStoreFull => Code::StandInsFull,
        RequestError::DiskFull { .. } => Code::DiskFull,
        RequestError::DiskFailed { .. } => Code::DiskFailed,
        RequestError::NotFormed => Code::NotFormed,
        RequestError::NotServing { .. }
        | RequestError::Moved { .. }
        | RequestError::HoldsElements { .. } => Code::NotServing,
    };
    let mut problem = Problem::new(code, error.to_string());
    if is_write {
        problem = problem.with("may_be_stored", error.may_be_stored());
    }
    match error {
        RequestError::QuorumNotReached { acks, required, shortages, .. }
        | RequestError::Deadline { acks, required, shortages, .. } => {
            let problem = problem.with("acks", *acks).with("required", *required);
            let names: Vec<String> =
                shortages.iter().map(|shortage| shortage.datacenter.clone()).collect();
            if names.is_empty() { problem } else { problem.with("data_centers", names) }
        }
        RequestError::Interrupted { required, .. } => {
            let hint = "Read the key to see the outcome, or repeat the write if that is safe.";
            problem.with("acks", 0_u32).with("required", *required).hint(hint)
        }
        RequestError::NoMajority { acks, required, .. } => {
            let hint = "Try again when a majority of the key's owners is back.";
            problem.with("acks", *acks).with("required", *required).hint(hint)
        }
        RequestError::OwnersUnreachable { owners, replicas } => {
            let owners = format!("{owners}/{replicas}");
            problem.header(OWNERS, &owners).with("owners", owners)
        }
        RequestError::ConditionFailed { token, etag, .. } => {
            let problem =
                token.iter().fold(problem, |problem, token| problem.header(CONTEXT, token));
            get::with_etag(problem, etag.as_deref())
        }
        RequestError::Overloaded { retry_after_ms } => problem.retry_after_ms(*retry_after_ms),
        RequestError::NotFormed | RequestError::NotServing { .. } | RequestError::Moved { .. } => {
            problem.retry_after_ms(1_000)
        }
        RequestError::TooManySiblings { siblings, limit } => {
            problem.with("siblings", *siblings as u64).with("limit", *limit as u64)
        }
        _ => problem,
    }
}
