//! Answers to writes: the new token, who acknowledged, and what an error left behind.

use std::fmt::Write as _;

use hyper::header::{ETAG, HeaderValue};
use hyper::{HeaderMap, Response, StatusCode};

use super::content::{Answer, Content};
use super::get::{self, Wishes};
use super::headers::{ACKS, CONTEXT, SiblingForm};
use super::problem::{Code, Problem};
use crate::coordinator::{Acks, Conditions, DeleteOutcome, Durability, PutOutcome, RequestError};

/// The answer to a put: 204, or what is stored now where the client asked for it. Several siblings
/// are always shown then, as JSON where the client takes neither form: the write was applied, and
/// a 409 would say otherwise.
pub fn put_answer(outcome: &PutOutcome, form: SiblingForm) -> Answer {
    let shown = outcome.returned.as_ref().filter(|returned| !returned.view().groups.is_empty());
    let mut answer = match shown {
        Some(returned) => {
            let form = if form == SiblingForm::Refuse { SiblingForm::Json } else { form };
            let wishes = Wishes { vtag: None, conditions: Conditions::default(), form };
            get::answer(returned, &wishes)
        }
        None => {
            let mut answer = no_content(&outcome.token);
            let etag = outcome
                .etag
                .as_ref()
                .and_then(|etag| HeaderValue::try_from(format!("\"{etag}\"")).ok());
            answer.headers_mut().extend(etag.map(|etag| (ETAG, etag)));
            answer
        }
    };
    put_acks(answer.headers_mut(), &outcome.acks);
    answer
}

/// The answer to a delete: 204, whether or not something was there.
pub fn delete_answer(outcome: &DeleteOutcome) -> Answer {
    let mut answer = no_content(&outcome.token);
    put_acks(answer.headers_mut(), &outcome.acks);
    answer
}

fn no_content(token: &str) -> Answer {
    let mut answer = Response::new(Content::default());
    *answer.status_mut() = StatusCode::NO_CONTENT;
    if let Ok(value) = HeaderValue::from_str(token) {
        answer.headers_mut().insert(CONTEXT, value);
    }
    answer
}

fn put_acks(headers: &mut HeaderMap, acks: &Acks) {
    if let Ok(value) = HeaderValue::try_from(acks_text(acks)) {
        headers.insert(ACKS, value);
    }
}

/// `owners=ID,ID; standins=ID; durability=group`.
pub fn acks_text(acks: &Acks) -> String {
    let durability = match acks.durability {
        Durability::Memory => "memory",
        Durability::Periodic => "periodic",
        Durability::Group => "group",
        Durability::Each => "each",
    };
    // Every answer to a write has it: one piece of memory is enough.
    let mut text = String::with_capacity(160);
    for (name, ids) in [("owners=", &acks.owners), ("; standins=", &acks.standins)] {
        text.push_str(name);
        for (place, id) in ids.iter().enumerate() {
            text.push_str(if place > 0 { "," } else { "" });
            // Writing into a text does not fail.
            let _ = write!(text, "{id}");
        }
    }
    text.push_str("; durability=");
    text.push_str(durability);
    text
}

/// The problem that says an error of the coordinator. Errors of writes always say whether the
/// write may be stored.
pub fn problem(error: &RequestError, is_write: bool) -> Problem {
    let code = match error {
        RequestError::QuorumNotReached { .. } | RequestError::NoMajority { .. } => {
            Code::QuorumNotReached
        }
        RequestError::ConditionFailed { .. } => Code::PreconditionFailed,
        RequestError::Deadline { .. } => Code::Deadline,
        RequestError::Overloaded { .. } => Code::Overloaded,
        RequestError::BadToken { .. } => Code::BadContext,
        RequestError::BadCursor { .. } => Code::BadCursor,
        RequestError::ContextRefused { .. } => Code::ContextRefused,
        RequestError::Level(_) => Code::BadLevel,
        RequestError::TooManySiblings { .. } => Code::TooManySiblings,
        RequestError::BadValue { .. } => Code::BadValue,
        RequestError::StandInsFull => Code::StandInsFull,
        RequestError::DiskFull { .. } => Code::DiskFull,
        RequestError::DiskFailed { .. } => Code::DiskFailed,
        RequestError::NotFormed => Code::NotFormed,
        RequestError::NotServing { .. }
        | RequestError::Moved { .. }
        | RequestError::HoldsParts { .. } => Code::NotServing,
    };
    let mut problem = Problem::new(code, error.to_string());
    if is_write {
        problem = problem.with("may_be_stored", error.may_be_stored());
    }
    match error {
        RequestError::QuorumNotReached { acks, required, short, .. }
        | RequestError::Deadline { acks, required, short, .. } => {
            let problem = problem.with("acks", *acks).with("required", *required);
            let names: Vec<String> = short.iter().map(|one| one.datacenter.clone()).collect();
            if names.is_empty() { problem } else { problem.with("data_centers", names) }
        }
        RequestError::NoMajority { acks, required, .. } => {
            problem.with("acks", *acks).with("required", *required)
        }
        RequestError::ConditionFailed { token: Some(token), .. } => problem.header(CONTEXT, token),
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
