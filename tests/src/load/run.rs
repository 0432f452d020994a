//! Runs sessions against servers and records the history.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::Method;
use kvasir_client::SendError;

use super::http::{HttpClient, HttpRequest, HttpResponse, LocalFuture};
use super::plan::{Plan, Session, Step};
use crate::check::history::{body, value_id};
use crate::check::{History, OpKind, Operation, Outcome};

/// The history's clock, in milliseconds. It uses tokio's time, which is virtual in a simulation.
#[derive(Clone, Copy, Debug)]
pub struct Clock(tokio::time::Instant);

impl Clock {
    pub fn start() -> Self {
        Self(tokio::time::Instant::now())
    }

    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.0.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// The history under construction, shared by all sessions of a thread.
#[derive(Clone)]
pub struct Recorder {
    clock: Clock,
    next_id: Rc<Cell<u64>>,
    retried: Rc<Cell<u64>>,
    history: Rc<RefCell<History>>,
}

impl Recorder {
    pub fn new(clock: Clock) -> Self {
        Self {
            clock,
            next_id: Rc::new(Cell::new(1)),
            retried: Rc::default(),
            history: Rc::default(),
        }
    }

    /// Returns a recorder with an empty history that shares this one's clock and operation IDs.
    pub fn fork(&self) -> Self {
        Self { next_id: self.next_id.clone(), ..Self::new(self.clock) }
    }

    /// Returns the number of operations that have ended.
    pub fn ended(&self) -> usize {
        self.history.borrow().operations.len()
    }

    /// Returns the number of operations that did not succeed.
    pub fn failed(&self) -> usize {
        let history = self.history.borrow();
        history.operations.iter().filter(|operation| operation.outcome != Outcome::Ok).count()
    }

    /// Returns the number of failed attempts that were retried, and so are not in the history.
    pub fn retried(&self) -> u64 {
        self.retried.get()
    }

    pub fn count_retry(&self) {
        self.retried.set(self.retried.get() + 1);
    }

    /// Describes the latest operations that failed in less than `deadline_ms`, one line each.
    pub fn failed_within(&self, deadline_ms: u64) -> Vec<String> {
        let history = self.history.borrow();
        let early = history.operations.iter().rev().filter(|operation| {
            operation.outcome != Outcome::Ok && operation.end_ms - operation.start_ms < deadline_ms
        });
        early.take(20).map(Operation::describe_failure).collect()
    }

    /// Returns a latency quantile of the operations that ended in the last `window_ms`, or 0 if
    /// none did.
    pub fn recent_latency_ms(&self, window_ms: u64, permille: usize) -> u64 {
        let history = self.history.borrow();
        let since = self.now_ms().saturating_sub(window_ms);
        let recent = history.operations.iter().rev().take_while(|o| o.end_ms >= since);
        let mut latencies: Vec<u64> = recent.map(|o| o.end_ms - o.start_ms).collect();
        latencies.sort_unstable();
        let index = (latencies.len() * permille).div_ceil(1_000).saturating_sub(1);
        latencies.get(index).copied().unwrap_or_default()
    }

    pub fn history(&self) -> History {
        self.history.borrow().clone()
    }

    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    pub fn allocate_id(&self) -> u64 {
        self.next_id.replace(self.next_id.get() + 1)
    }

    pub fn add(&self, operations: Vec<Operation>) {
        self.history.borrow_mut().operations.extend(operations);
    }
}

/// The session, server and settings with which a step runs.
#[derive(Clone, Copy)]
pub struct StepContext<'a> {
    /// The client session.
    pub client: u32,
    pub server: &'a str,
    pub target: &'a LoadTarget,
    /// Bytes added to a value.
    pub padding: usize,
    /// The ID of an earlier attempt that may have been stored, if this is a retry of it.
    pub retry_of: Option<u64>,
}

impl StepContext<'_> {
    /// Creates an operation with these times and an unknown outcome.
    pub fn operation(
        &self,
        id: u64,
        op: OpKind,
        key: &str,
        (start_ms, end_ms): (u64, u64),
    ) -> Operation {
        Operation {
            id,
            client: self.client,
            op,
            key: key.to_string(),
            token_sent: None,
            token_returned: None,
            values: Vec::new(),
            foreign: Vec::new(),
            acks: Vec::new(),
            by_owners: false,
            consistency: self.target.level.clone(),
            server: self.server.to_string(),
            start_ms,
            end_ms,
            outcome: Outcome::Unknown,
            problem: None,
            settled: false,
        }
    }
}

/// Executes the steps of a load over one protocol.
pub trait Client {
    /// Executes a step, and returns the resulting operations.
    fn execute<'a>(
        &'a self,
        step: &'a Step,
        context: StepContext<'a>,
        recorder: &'a Recorder,
    ) -> LocalFuture<'a, Vec<Operation>>;
}

impl<C: Client> Client for Rc<C> {
    fn execute<'a>(
        &'a self,
        step: &'a Step,
        context: StepContext<'a>,
        recorder: &'a Recorder,
    ) -> LocalFuture<'a, Vec<Operation>> {
        (**self).execute(step, context, recorder)
    }
}

/// Where and how operations are sent.
#[derive(Clone, Debug)]
pub struct LoadTarget {
    /// `host:port` of each server's client port.
    pub servers: Vec<String>,
    /// The consistency level of reads (`r`) and writes (`w`).
    pub level: String,
    /// More query parameters, such as `sloppy=false`.
    pub query: String,
    /// Longest pause between two operations of a session, in milliseconds.
    pub think_ms: u64,
}

/// Writes this client's share of the keys once each. All clients together write every key.
pub async fn fill(
    plan: &Plan,
    client: u32,
    target: &LoadTarget,
    store_client: &dyn Client,
    recorder: &Recorder,
) {
    for key in (client..plan.keys).step_by(plan.clients.max(1) as usize) {
        let server = &target.servers[key as usize % target.servers.len()];
        let step = Step::Put(format!("key-{key}"), None);
        let context = StepContext { client, server, target, padding: plan.padding, retry_of: None };
        recorder.add(store_client.execute(&step, context, recorder).await);
    }
}

/// Runs one client session until it has executed all operations of the plan.
pub async fn drive(
    plan: &Plan,
    client: u32,
    target: &LoadTarget,
    store_client: &dyn Client,
    recorder: &Recorder,
) {
    drive_while(plan, client, target, store_client, recorder, &|| true).await;
}

/// Like [`drive`], but stops as soon as `keep_running` returns false.
pub async fn drive_while(
    plan: &Plan,
    client: u32,
    target: &LoadTarget,
    store_client: &dyn Client,
    recorder: &Recorder,
    keep_running: &dyn Fn() -> bool,
) {
    let mut session = Session::new(plan, client);
    while keep_running() {
        let Some(step) = session.next_step() else { break };
        let server = session.below(target.servers.len() as u64) as usize;
        session_step(&mut session, &step, client, (plan, target, server), store_client, recorder)
            .await;
    }
}

/// Like [`drive_while`], but sticks to one server, starting with the first, and moves to the next
/// when an operation fails. It never retries, so that the checker sees every failed write.
pub async fn drive_sticky(
    plan: &Plan,
    client: u32,
    target: &LoadTarget,
    store_client: &dyn Client,
    recorder: &Recorder,
    keep_running: &dyn Fn() -> bool,
) {
    let mut session = Session::new(plan, client);
    let mut server = 0;
    while keep_running() {
        let Some(step) = session.next_step() else { break };
        let outcome = session_step(
            &mut session,
            &step,
            client,
            (plan, target, server),
            store_client,
            recorder,
        )
        .await;
        if outcome != Outcome::Ok {
            server = (server + 1) % target.servers.len();
        }
    }
}

/// Executes and records one step of a session, then waits for the think time.
async fn session_step(
    session: &mut Session,
    step: &Step,
    client: u32,
    (plan, target, server): (&Plan, &LoadTarget, usize),
    store_client: &dyn Client,
    recorder: &Recorder,
) -> Outcome {
    let server = &target.servers[server];
    let context = StepContext { client, server, target, padding: plan.padding, retry_of: None };
    let operations = store_client.execute(step, context, recorder).await;
    operations.iter().for_each(|operation| {
        session.remember_token(&operation.key, operation.token_returned.as_deref())
    });
    let failed = operations
        .iter()
        .map(|operation| operation.outcome)
        .find(|outcome| *outcome != Outcome::Ok);
    recorder.add(operations);
    if target.think_ms > 0 {
        tokio::time::sleep(Duration::from_millis(session.below(target.think_ms))).await;
    }
    failed.unwrap_or(Outcome::Ok)
}

/// Reads every key once and writes it with that read's causal context, rotating through the
/// servers.
pub async fn read_and_write_all(
    plan: &Plan,
    target: &LoadTarget,
    store_client: &dyn Client,
    recorder: &Recorder,
) {
    for key in 0..plan.keys {
        let server = &target.servers[key as usize % target.servers.len().max(1)];
        let name = format!("key-{key}");
        let context =
            StepContext { client: u32::MAX, server, target, padding: plan.padding, retry_of: None };
        let read = store_client.execute(&Step::Get(name.clone()), context, recorder).await;
        let write = Step::Put(name, read.first().and_then(|read| read.token_returned.clone()));
        recorder.add(read);
        recorder.add(store_client.execute(&write, context, recorder).await);
    }
}

/// Reads every key once from each server, after faults were healed and repairs finished. The reads
/// are marked [`Operation::settled`], so the checker treats them as the final state.
pub async fn read_final_state(
    plan: &Plan,
    target: &LoadTarget,
    store_client: &dyn Client,
    recorder: &Recorder,
) {
    for key in 0..plan.keys {
        for server in &target.servers {
            read_final_value(key, server, target, store_client, recorder).await;
        }
    }
}

/// Like [`read_final_state`], but with one server and several tries per key, for clusters whose
/// nodes are still restarting.
pub async fn read_final_state_with_retries(
    plan: &Plan,
    target: &LoadTarget,
    store_client: &dyn Client,
    recorder: &Recorder,
    tries: u32,
) {
    for key in 0..plan.keys {
        for _ in 0..tries {
            let server = &target.servers[key as usize % target.servers.len()];
            if read_final_value(key, server, target, store_client, recorder).await {
                break;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
}

/// Records a read of a key's final state, and returns whether it succeeded.
async fn read_final_value(
    key: u32,
    server: &str,
    target: &LoadTarget,
    store_client: &dyn Client,
    recorder: &Recorder,
) -> bool {
    let context = StepContext { client: u32::MAX, server, target, padding: 0, retry_of: None };
    let mut read = store_client.execute(&Step::Get(format!("key-{key}")), context, recorder).await;
    read.iter_mut().for_each(|operation| operation.settled = true);
    let is_ok = read.iter().all(|operation| operation.outcome == Outcome::Ok);
    recorder.add(read);
    is_ok
}

impl Client for HttpClient {
    fn execute<'a>(
        &'a self,
        step: &'a Step,
        context: StepContext<'a>,
        recorder: &'a Recorder,
    ) -> LocalFuture<'a, Vec<Operation>> {
        Box::pin(async move {
            let (id, start_ms) =
                (context.retry_of.unwrap_or_else(|| recorder.allocate_id()), recorder.now_ms());
            let (op, key, token_sent) = match step {
                Step::Get(key) => (OpKind::Get, key, None),
                Step::Put(key, token) => (OpKind::Put, key, token.clone()),
                Step::Delete(key, token) => (OpKind::Delete, key, token.clone()),
            };
            let mut request = build_request(step, id, context.target, context.padding);
            if op == OpKind::Put && context.retry_of.is_some() {
                request.headers.push(("x-kvasir-repeats", "true".to_string()));
            }
            let response = self.send(context.server, request).await;
            let blank = context.operation(id, op, key, (start_ms, recorder.now_ms()));
            let mut operation = Operation { token_sent, ..blank };
            match response {
                Ok(response) => parse_response(&mut operation, &response),
                Err(SendError::Sent(error)) => {
                    operation.problem = Some(format!("no answer: {error}"))
                }
                Err(error) => {
                    operation.outcome = Outcome::Fail;
                    operation.problem = Some(format!("not sent: {error}"));
                }
            }
            vec![operation]
        })
    }
}

fn build_request(step: &Step, id: u64, target: &LoadTarget, padding: usize) -> HttpRequest {
    let (method, level, key, token) = match step {
        Step::Get(key) => (Method::GET, "r", key, &None),
        Step::Put(key, token) => (Method::PUT, "w", key, token),
        Step::Delete(key, token) => (Method::DELETE, "w", key, token),
    };
    let separator = if target.query.is_empty() { "" } else { "&" };
    let path = format!("/v1/kv/check/{key}?{level}={}{separator}{}", target.level, target.query);
    let mut request = HttpRequest::new(method, path);
    if let Some(token) = token {
        request.headers.push(("x-kvasir-context", token.to_string()));
    }
    if let Step::Put(..) = step {
        request.body = Bytes::from(body(id, key, padding));
    }
    request
}

fn parse_response(operation: &mut Operation, response: &HttpResponse) {
    operation.token_returned = response.header("x-kvasir-context").map(str::to_string);
    operation.acks = response.header("x-kvasir-acks").map(parse_acks).unwrap_or_default();
    operation.by_owners =
        response.header("x-kvasir-acks").is_some_and(|acks| acks.contains("standins=;"));
    operation.problem = problem(response);
    operation.outcome = match (operation.op, response.status) {
        (OpKind::Get, 200 | 300 | 404) | (OpKind::Put | OpKind::Delete, 204) => Outcome::Ok,
        (OpKind::Get, _) | (_, 400..=499) => Outcome::Fail,
        _ if response.text().contains("\"may_be_stored\":false") => Outcome::Fail,
        _ => Outcome::Unknown,
    };
    if operation.op == OpKind::Get && operation.outcome == Outcome::Ok {
        for value in bodies(response) {
            match value_id(&operation.key, &value) {
                Some(id) => operation.values.push(id),
                None => operation.foreign.push(String::from_utf8_lossy(&value).into_owned()),
            }
        }
    }
}

/// Formats the status, code and detail of an error response. A 404 is not an error.
fn problem(response: &HttpResponse) -> Option<String> {
    if matches!(response.status, 200..=399 | 404) {
        return None;
    }
    let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let field =
        |name: &str, default: &'static str| body[name].as_str().unwrap_or(default).to_string();
    let (code, detail) = (field("code", "without a code"), field("detail", "without a detail"));
    Some(format!("{} {code}: {detail}", response.status))
}

/// Returns the node IDs in a header such as `owners=ID,ID; standins=ID; durability=group`.
fn parse_acks(acks: &str) -> Vec<String> {
    let lists = acks.split(';').filter_map(|entry| entry.trim().split_once('='));
    let nodes = lists.filter(|(name, _)| matches!(*name, "owners" | "standins"));
    let ids = nodes.flat_map(|(_, ids)| ids.split(','));
    ids.filter(|id| !id.is_empty()).map(str::to_string).collect()
}

/// Returns the values in a response: the body itself, or each sibling of a 300 list.
fn bodies(response: &HttpResponse) -> Vec<Vec<u8>> {
    match response.status {
        200 => vec![response.body.to_vec()],
        300 => {
            let list: Vec<serde_json::Value> =
                serde_json::from_slice(&response.body).unwrap_or_default();
            list.iter()
                .filter(|s| s["tombstone"] != serde_json::Value::Bool(true))
                .map(|s| {
                    STANDARD.decode(s["value_b64"].as_str().unwrap_or_default()).unwrap_or_default()
                })
                .collect()
        }
        _ => Vec::new(),
    }
}
