//! An in-memory API server behind a [`kube::Client`], without sockets, processes or a wall clock.
//!
//! It implements the behavior that an operator depends on: one revision counter, optimistic
//! locking, UIDs and preconditions, server-side apply with field ownership, value normalization,
//! the status and scale subresources, evictions under disruption budgets, finalizers, and watches
//! that can lag. Requests run one at a time under one lock, so the audit log has the order of their
//! effects.

pub mod admission;
pub mod failure;
pub mod fields;
pub mod kinds;
pub mod normalize;
pub mod process;
pub mod selector;
pub mod store;
pub mod verbs;
pub mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::http;
use kube::client::Body;
use serde_json::{Value, json};
use tokio::sync::Notify;

use failure::{ApiError, ApiResult};
use kinds::{Kind, Target, by_plural};
use process::Process;
use store::{Key, Store};
use verbs::Request;

/// An entry of the audit log.
#[derive(Debug, Clone)]
pub struct Call {
    /// The name of the operator process that sent the request.
    pub process: String,
    /// The RBAC verb.
    pub verb: &'static str,
    pub target: Target,
    pub body: Value,
    /// The HTTP status, if the request was rejected.
    pub error_code: Option<u16>,
}

impl Call {
    /// Formats the call as `verb plural[/subresource] name`.
    pub fn describe(&self) -> String {
        let Target { kind, name, subresource, .. } = &self.target;
        let separator = if subresource.is_empty() { "" } else { "/" };
        let body_name = self.body["metadata"]["name"].as_str();
        let name = name.as_deref().or(body_name).unwrap_or("");
        let suffix = self.error_code.map_or(String::new(), |code| format!(" -> {code}"));
        format!("{} {}{separator}{subresource} {name}{suffix}", self.verb, kind.plural)
    }
}

fn is_counted_write(verb: &str, kind: Kind) -> bool {
    !["get", "list", "watch"].contains(&verb) && !["Event", "Lease"].contains(&kind.name)
}

/// Checks a request before it runs, and describes any violation.
pub type Guard = Box<dyn Fn(&Call, &Store) -> Option<String> + Send>;

/// An error to inject into matching requests.
pub struct Fault {
    /// The RBAC verb.
    pub verb: &'static str,
    /// Plural of the kind.
    pub plural: &'static str,
    /// The number of requests that will still fail.
    pub times: usize,
    pub failure: ApiError,
}

#[derive(Default)]
pub struct State {
    pub store: Store,
    /// Every request, in order.
    pub calls: Vec<Call>,
    pub faults: Vec<Fault>,
    /// Invariants that every request must satisfy.
    pub guards: Vec<Guard>,
    /// The violations that the guards found.
    pub violations: Vec<String>,
}

#[derive(Default)]
pub struct Api {
    state: Mutex<State>,
    /// Notified after every request that may have changed the store.
    pub changed: Notify,
}

impl Api {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no request panics")
    }

    /// Returns a client whose requests are attributed to `process`.
    pub fn client(self: &Arc<Self>, process: &Arc<Process>) -> kube::Client {
        let (api, process) = (Arc::clone(self), Arc::clone(process));
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let (api, process) = (Arc::clone(&api), Arc::clone(&process));
            async move { Ok::<_, Infallible>(serve(api, process, request).await) }
        });
        kube::Client::new(service, "default")
    }

    /// Changes the store directly, as a user or a Kubernetes controller would.
    pub fn with_store<R>(&self, change: impl FnOnce(&mut Store) -> R) -> R {
        let result = change(&mut self.state().store);
        self.changed.notify_waiters();
        result
    }

    /// Makes watchers and cached readers lag by `changes` changes.
    pub fn set_lag(&self, changes: usize) {
        self.with_store(|store| store.set_lag(changes));
    }

    /// Returns the RBAC permissions (group, resource, verb) that the requests so far have needed.
    pub fn permissions_used(&self) -> BTreeSet<(String, String, &'static str)> {
        let state = self.state();
        let permission = |call: &Call| {
            let Target { kind, subresource, .. } = &call.target;
            let resource = match subresource.as_str() {
                "" => kind.plural.to_owned(),
                subresource => format!("{}/{subresource}", kind.plural),
            };
            (kind.group.to_owned(), resource, call.verb)
        };
        state.calls.iter().map(permission).collect()
    }

    fn perform(&self, process: &Process, request: &Request) -> ApiResult<Value> {
        let mut state = self.state();
        let mut call = Call {
            process: process.name.clone(),
            verb: request.verb(),
            target: request.target.clone(),
            body: request.body.clone(),
            error_code: None,
        };
        let violations = state.guards.iter().filter_map(|guard| guard(&call, &state.store));
        let violations: Vec<String> = violations.collect();
        let fault = state.faults.iter_mut().find(|fault| {
            fault.times > 0 && fault.verb == call.verb && fault.plural == call.target.kind.plural
        });
        let result = match fault {
            Some(fault) => {
                fault.times -= 1;
                Err(fault.failure.clone())
            }
            None => verbs::perform(&mut state.store, request),
        };
        call.error_code = result.as_ref().err().map(|failure| failure.code);
        let description = format!("{}: {}", call.process, call.describe());
        state.violations.extend(violations.iter().map(|reason| format!("{description}: {reason}")));
        state.calls.push(call);
        drop(state);
        self.changed.notify_waiters();
        result
    }
}

pub fn key(plural: &str, namespace: &str, name: &str) -> Key {
    Key { kind: by_plural(plural), namespace: namespace.to_owned(), name: name.to_owned() }
}

/// A complete response body or a watch stream.
type ResponseBody = UnsyncBoxBody<Bytes, Infallible>;

async fn serve(
    api: Arc<Api>,
    process: Arc<Process>,
    request: http::Request<Body>,
) -> http::Response<ResponseBody> {
    let (parts, body) = request.into_parts();
    let Some(target) = kinds::parse_target(parts.uri.path()) else {
        return error_response(&ApiError::new(
            404,
            "NotFound",
            format!("no path {}", parts.uri.path()),
        ));
    };
    let header = |name: http::HeaderName| {
        let value = parts.headers.get(name).and_then(|value| value.to_str().ok());
        value.unwrap_or_default().to_owned()
    };
    let bytes = body.collect().await.expect("bodies are complete").to_bytes();
    let body = if bytes.is_empty() {
        Value::Null
    } else {
        serde_json::from_slice(&bytes).expect("the operator sends JSON")
    };
    let request = Request {
        method: parts.method.to_string(),
        target,
        query: query(parts.uri.query().unwrap_or_default()),
        content_type: header(http::header::CONTENT_TYPE),
        body,
    };
    let metadata_only = header(http::header::ACCEPT).contains("as=PartialObjectMetadata");
    if request.is_watch() {
        let recorder = Arc::clone(&api);
        process.send(false, || recorder.state().calls.push(watch_call(&process, &request))).await;
        let body = watch::body(api, request, metadata_only);
        return http::Response::new(body.boxed_unsync());
    }
    let writes = is_counted_write(request.verb(), request.target.kind);
    match process.send(writes, || api.perform(&process, &request)).await {
        Ok(object) => {
            let created = request.method == "POST";
            let body = project(object, metadata_only);
            let code = if created { 201 } else { 200 };
            reply(code, &body)
        }
        Err(failure) => error_response(&failure),
    }
}

fn watch_call(process: &Process, request: &Request) -> Call {
    Call {
        process: process.name.clone(),
        verb: "watch",
        target: request.target.clone(),
        body: Value::Null,
        error_code: None,
    }
}

/// Returns the object, or only its metadata if the client requested that.
pub fn project(object: Value, metadata_only: bool) -> Value {
    if !metadata_only || object["kind"] == "Status" {
        return object;
    }
    if let Some(items) = object["items"].as_array() {
        let items: Vec<Value> = items.iter().map(|item| project(item.clone(), true)).collect();
        return json!({
            "kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1",
            "metadata": object["metadata"], "items": items,
        });
    }
    json!({
        "kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1",
        "metadata": object["metadata"],
    })
}

fn error_response(failure: &ApiError) -> http::Response<ResponseBody> {
    reply(failure.code, &failure.body())
}

fn reply(code: u16, body: &Value) -> http::Response<ResponseBody> {
    http::Response::builder()
        .status(code)
        .header(http::header::CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(body.to_string())).boxed_unsync())
        .expect("a plain response")
}

fn query(text: &str) -> BTreeMap<String, String> {
    text.split('&')
        .filter_map(|pair| pair.split_once('='))
        .map(|(name, value)| (name.to_owned(), percent_decode(value)))
        .collect()
}

/// Percent-decoding, with `+` for a space.
fn percent_decode(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let hex = (bytes[at] == b'%')
            .then(|| text.get(at + 1..at + 3))
            .flatten()
            .and_then(|digits| u8::from_str_radix(digits, 16).ok());
        match (hex, bytes[at]) {
            (Some(byte), _) => {
                out.push(byte);
                at += 2;
            }
            (None, b'+') => out.push(b' '),
            (None, byte) => out.push(byte),
        }
        at += 1;
    }
    String::from_utf8_lossy(&out).into_owned()
}
