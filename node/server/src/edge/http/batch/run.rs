//! Runs the items of a batch, and encodes their results.

use futures_util::StreamExt;
use hyper::Response;
use hyper::header::{CONTENT_TYPE, ETAG, HeaderValue};
use serde::Serialize;

use super::memory::{BatchMemory, Collected};
use super::{BatchFormat, BatchOptions, RawItem};
use crate::coordinator::request::batch::run_concurrently;
use crate::coordinator::{
    Acks, Coordinator, DeleteRequest, GetOutcome, GetRequest, KeyOutcome, KeyRequest, PutRequest,
};
use crate::edge::buckets::Buckets;
use crate::edge::http::conditions::check_by_read;
use crate::edge::http::content::{HttpResponse, ResponseBody};
use crate::edge::http::get::{self, SiblingJson};
use crate::edge::http::headers::CONTEXT;
use crate::edge::http::list::NDJSON;
use crate::edge::http::problem::{Code, Problem};
use crate::edge::http::time_slice::TimeSlice;
use crate::edge::http::{json, write};

/// Once the results reach this size, the remaining reads fail.
const RESULTS_MAX_BYTES: usize = 32 << 20;

#[derive(Serialize)]
#[serde(untagged)]
enum ItemResult {
    Stored {
        status: u16,
        context: String,
        acks: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        etag: Option<String>,
    },
    Found {
        status: u16,
        context: Option<String>,
        replicas: String,
        owners: String,
        siblings: Vec<SiblingJson>,
        etag: Option<String>,
    },
    Problem(Box<kvasir_admin_api::Problem>),
    Absent {
        #[serde(flatten)]
        problem: Box<kvasir_admin_api::Problem>,
        context: Option<String>,
        replicas: String,
        owners: String,
    },
}

/// Runs the items that `authorize` allows, and responds with the results in item order.
pub async fn execute(
    (coordinator, buckets): (&dyn Coordinator, &dyn Buckets),
    ((format, items), memory): ((BatchFormat, Vec<RawItem<'_>>), &BatchMemory),
    options: &BatchOptions,
    authorize: impl Fn(&KeyRequest) -> Result<(), Problem>,
) -> HttpResponse {
    let (collected, slice) = (memory.begin(), TimeSlice::new());
    let (collected, authorize) = (&collected, &authorize);
    let results = run_concurrently(items, |raw_item| {
        slice.run_part(async move {
            let result =
                match raw_item.parse(options).and_then(|item| authorize(&item).map(|()| item)) {
                    Err(problem) => rejected(problem),
                    Ok(KeyRequest::Get(get)) => read(coordinator, get, collected).await,
                    Ok(item) => run_write((coordinator, buckets), item).await,
                };
            let text = json::to_vec(&result);
            collected.add(text.len());
            text
        })
    });
    let (open, separator, end) = match format {
        BatchFormat::Array => ("[", ",\n", "]\n"),
        BatchFormat::Lines => ("", "\n", "\n"),
    };
    let results: Vec<Vec<u8>> = slice.run(results.collect()).await;
    let mut body = Vec::with_capacity(collected.bytes() + results.len() * separator.len() + 3);
    for (number, text) in results.into_iter().enumerate() {
        body.extend_from_slice(if number > 0 { separator } else { open }.as_bytes());
        body.extend_from_slice(&text);
    }
    body.extend_from_slice(end.as_bytes());
    let mut response = Response::new(ResponseBody::from(body));
    let media = if format == BatchFormat::Array { "application/json" } else { NDJSON };
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media));
    response
}

fn rejected(problem: Problem) -> ItemResult {
    failed(problem.with("may_be_stored", false))
}

fn response_full() -> ItemResult {
    let detail = format!(
        "earlier results reached the limit of {RESULTS_MAX_BYTES} bytes; read this key separately"
    );
    rejected(Problem::new(Code::BatchTooLarge, detail))
}

/// Reads a key, and again after a wait if there was no memory for its values.
async fn read(
    coordinator: &dyn Coordinator,
    get: GetRequest,
    collected: &Collected<'_>,
) -> ItemResult {
    let is_full = || collected.bytes() > RESULTS_MAX_BYTES;
    while !is_full() {
        match coordinator.get(get.clone()).await {
            // Concurrent reads may have filled the response meanwhile.
            Ok(_) if is_full() => break,
            Ok(outcome) if collected.has_room(outcome.set.siblings().summary().value_bytes) => {
                return found(&outcome);
            }
            Ok(_) => {}
            Err(error) => return failed(write::problem(&error, false)),
        }
        if let Err(refusal) = Box::pin(collected.wait_for_turn(get.deadline)).await {
            return rejected(refusal.into());
        }
    }
    response_full()
}

async fn run_write(
    (coordinator, buckets): (&dyn Coordinator, &dyn Buckets),
    mut item: KeyRequest,
) -> ItemResult {
    if let Err(problem) = resolve_conditions(coordinator, buckets, &mut item).await {
        return failed(problem);
    }
    match item.run(coordinator).await {
        Ok(KeyOutcome::Put(outcome)) => stored(outcome.token, &outcome.acks, outcome.etag),
        Ok(KeyOutcome::Delete(outcome)) => stored(outcome.token, &outcome.acks, None),
        Ok(KeyOutcome::Get(_) | KeyOutcome::Update(_)) => {
            rejected(Problem::new(Code::Internal, "a write of a batch is a put or a delete"))
        }
        Err(error) => failed(write::problem(&error, true)),
    }
}

/// Evaluates a write's conditions here, if its bucket has no atomic operations.
async fn resolve_conditions(
    coordinator: &dyn Coordinator,
    buckets: &dyn Buckets,
    item: &mut KeyRequest,
) -> Result<(), Problem> {
    let (KeyRequest::Put(PutRequest { bucket, key, token, conditions, sloppy, deadline, .. })
    | KeyRequest::Delete(DeleteRequest {
        bucket,
        key,
        token,
        conditions,
        sloppy,
        deadline,
        ..
    })) = item
    else {
        return Ok(());
    };
    if conditions.is_empty() || !buckets.atomic(bucket).is_off() {
        return Ok(());
    }
    let (bucket, key) = (bucket.clone(), key.clone());
    let read = GetRequest { bucket, key, r: None, sloppy: *sloppy, deadline: *deadline };
    let seen = Box::pin(check_by_read(coordinator, read, &std::mem::take(conditions))).await?;
    *token = token.take().or(seen);
    Ok(())
}

/// An item has no headers, so those of a failed condition become fields.
fn failed(problem: Problem) -> ItemResult {
    let mut body = problem.body().clone();
    for (field, header) in [("context", CONTEXT), ("etag", ETAG)] {
        let value = problem.header_value(&header);
        body.facts.extend(value.map(|value| (field.to_owned(), value.into())));
    }
    ItemResult::Problem(Box::new(body))
}

fn stored(context: String, acks: &Acks, etag: Option<String>) -> ItemResult {
    let etag = etag.as_deref().map(get::quote_etag);
    ItemResult::Stored { status: 204, context, acks: write::acks_text(acks), etag }
}

fn found(outcome: &GetOutcome) -> ItemResult {
    let view = outcome.view();
    let siblings = get::siblings_json(&view.groups);
    let etag = view.etag().map(|etag| get::quote_etag(&etag.to_string()));
    let context = outcome.token.clone();
    let replicas = format!("{}/{}", outcome.agreed, outcome.replicas);
    let owners = format!("{}/{}", outcome.responders.owners, outcome.replicas);
    match siblings.len() {
        0 => {
            let problem = Box::new(get::not_found(outcome).body().clone());
            ItemResult::Absent { problem, context, replicas, owners }
        }
        1 => ItemResult::Found { status: 200, context, replicas, owners, siblings, etag },
        _ => ItemResult::Found { status: 300, context, replicas, owners, siblings, etag },
    }
}
