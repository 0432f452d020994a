//! Tests the admin port against a fake backend, and docs/reference/metrics.md against the metrics
//! page.

mod access;
mod console;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use kvasir_admin_api::problem::code;
use kvasir_admin_api::routes::{ROUTES, RouteAccess};
use kvasir_admin_api::top::MemberReport;
use kvasir_admin_api::{
    Activity, ApiResult, DocumentPut, DocumentResponse, InitRequest, KeyOwners, OperationPlan,
    OperationRequest, OperationState, OperationStatus, PartitionHealth, PartitionName, Probe,
    ProbeCheck, Problem, ReclaimBlocker, ReclaimLoad, RecoverRequest, RecoveryPlan, RepairRequest,
    RepairStatus, ReplicaRead, Risk, RiskLevel, Status,
};
use kvasir_core::gossip;
use kvasir_core::hinted_handoff::ByteCap;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::{Document, Partition, fixtures};
use kvasir_core::usage::PartitionUsage;
use kvasir_storage::StoreStats;
use serde_json::{Value, json};

use super::metrics::MetricsPage;
use super::*;
use crate::background::RepairMetrics;
use crate::edge::access::Access;
use crate::edge::access::failures::Port;
use crate::edge::bounds::Bounds;
use crate::edge::http::gateway::Gateway;
use crate::edge::http::stats::HttpStats;
use crate::edge::stats::Operation;
use crate::peer::PeerStats;
use crate::remote::RemoteClient;
use crate::replica::{HintUsage, MoveMetrics};

const NODE: NodeId = NodeId::from_bytes([1; 16]);
const N1: &str = "01010101-0101-0101-0101-010101010101";

#[derive(Default)]
struct FakeBackend {
    ready: Cell<bool>,
    hang: Cell<bool>,
    clients_need_tls: Cell<bool>,
    gateway: Gateway,
    failure: RefCell<Option<Problem>>,
    /// The calls that reached the backend, in order.
    calls: RefCell<Vec<String>>,
}

impl FakeBackend {
    fn record_call(&self, call: impl Into<String>) -> ApiResult<()> {
        self.calls.borrow_mut().push(call.into());
        self.failure.borrow().clone().map_or(Ok(()), |problem| Err(Box::new(problem)))
    }

    fn document_response(&self) -> DocumentResponse {
        let document = json!({"clusterName": "prod", "tokenSecret": "s3cr3t"});
        DocumentResponse { epoch: 3, hash: "ab".to_owned(), document }
    }
}

fn operation_status(request: OperationRequest) -> OperationStatus {
    OperationStatus {
        request,
        state: OperationState::Done,
        posted_epoch: 2,
        ended_epoch: Some(2),
        moves_total: 0,
        moves_done: 0,
        moved_bytes: 0,
        cancelling: false,
        message: None,
        no_room: Default::default(),
        forced: false,
    }
}

impl AdminBackend for FakeBackend {
    fn livez(&self) -> Probe {
        Probe::from_checks(vec![ProbeCheck::new("loops", true)])
    }

    fn readyz(&self) -> Probe {
        Probe::from_checks(vec![
            ProbeCheck::new("ring", self.ready.get()).detail("no document yet"),
        ])
    }

    fn stay_ready(&self) {}

    fn startupz(&self) -> Probe {
        Probe::from_checks(vec![])
    }

    fn metrics(&self, _: &dyn Fn(&[u8]) -> bool) -> MetricsPage {
        metrics()
    }

    fn status(&self, _: bool) -> LocalBoxFuture<'_, ApiResult<Status>> {
        let levels = (ConsistencyLevel::Quorum, ConsistencyLevel::Quorum);
        let partitions = PartitionHealth::default();
        let status = Status {
            safety: partitions.safety(levels),
            answered_by: NODE,
            server_version: "0.1.0".to_owned(),
            cluster: None,
            partitions,
            shared_machines: vec![],
            tls: None,
            access: None,
            feature_level: None,
            cut_off: false,
            journal: None,
            wrong_clocks: Default::default(),
            nodes: vec![],
            operations: vec![],
            datacenters: Vec::new(),
            losses: Default::default(),
            next: None,
            recovery: None,
        };
        async move {
            if self.hang.get() {
                std::future::pending::<()>().await;
            }
            self.record_call("status").map(|()| status)
        }
        .boxed_local()
    }

    fn repair_status(&self) -> RepairStatus {
        RepairStatus { comparisons_total: 7, ..RepairStatus::default() }
    }

    fn post_repair(&self, request: RepairRequest) -> ApiResult<RepairStatus> {
        request.validate(6).map_err(Box::new)?;
        self.record_call("repair").map(|()| self.repair_status())
    }

    fn document(&self) -> ApiResult<DocumentResponse> {
        self.record_call("document").map(|()| self.document_response())
    }

    fn put_document(&self, put: DocumentPut) -> LocalBoxFuture<'_, ApiResult<DocumentResponse>> {
        let result = self.record_call(format!("put {}", put.parent_hash));
        async move { result.map(|()| self.document_response()) }.boxed_local()
    }

    fn init(&self, request: InitRequest) -> LocalBoxFuture<'_, ApiResult<DocumentResponse>> {
        let result = self.record_call(format!("init {}", request.cluster_name));
        async move { result.map(|()| self.document_response()) }.boxed_local()
    }

    fn recover(
        &self,
        request: RecoverRequest,
        dry_run: bool,
    ) -> LocalBoxFuture<'_, ApiResult<RecoveryPlan>> {
        let result = self.record_call(format!("recover {} {dry_run}", request.lost.len()));
        let plan = RecoveryPlan::unneeded(&kvasir_core::ring::fixtures::cluster(1, 1));
        async move { result.map(|()| plan) }.boxed_local()
    }

    fn post_operation(
        &self,
        request: OperationRequest,
    ) -> LocalBoxFuture<'_, ApiResult<OperationStatus>> {
        let result = self.record_call(format!("post {}", request.id));
        async move { result.map(|()| operation_status(request)) }.boxed_local()
    }

    fn plan_operation(
        &self,
        request: OperationRequest,
    ) -> LocalBoxFuture<'_, ApiResult<OperationPlan>> {
        Box::pin(async move {
            self.record_call(format!("plan {}", request.id))?;
            let risk = Risk { level: RiskLevel::None, reasons: vec![], machines: None };
            let (moves, nodes) = (vec![], vec![]);
            Ok(OperationPlan {
                request,
                base_epoch: 3,
                moves,
                total_bytes: 0,
                nodes,
                risk,
                datacenters: Vec::new(),
                loss: None,
                removals: Vec::new(),
            })
        })
    }

    fn operation(&self, id: String) -> LocalBoxFuture<'_, ApiResult<OperationStatus>> {
        Box::pin(async move {
            self.record_call(format!("operation {id}"))?;
            Err(Box::new(Problem::new(code::UNKNOWN_OPERATION, "no such id")))
        })
    }

    fn cancel_operation(&self, id: String) -> LocalBoxFuture<'_, ApiResult<OperationStatus>> {
        let result = self.record_call(format!("cancel {id}"));
        let problem = Problem::new(code::NOT_CANCELLABLE, "it has ended");
        Box::pin(async move { result.and(Err(Box::new(problem))) })
    }

    fn replica_read(
        &self,
        bucket: Bytes,
        key: Bytes,
    ) -> LocalBoxFuture<'_, ApiResult<ReplicaRead>> {
        let result = self.record_call(format!("replica {bucket:?} {key:?}"));
        let read = ReplicaRead {
            node: NODE,
            partition: PartitionName { bits: 6, index: 9 },
            key_hash: "00".to_owned(),
            owner: true,
            found: false,
            digest: None,
            counting: None,
            context: vec![],
            cloud: vec![],
            increments: vec![],
            siblings: vec![],
        };
        async move { result.map(|()| read) }.boxed_local()
    }

    fn activity(&self, step_seconds: u32) -> LocalBoxFuture<'_, Activity> {
        Box::pin(async move { Activity::from_reports(step_seconds, vec![], &[]) })
    }

    fn top(&self) -> LocalBoxFuture<'_, ApiResult<Vec<MemberReport>>> {
        Box::pin(async { Ok(vec![console::member_report()]) })
    }

    fn owners(
        &self,
        (bucket, key): (Bytes, Bytes),
        with_replicas: bool,
    ) -> LocalBoxFuture<'_, ApiResult<KeyOwners>> {
        let result = self.record_call(format!("owners {bucket:?} {key:?} {with_replicas}"));
        let partition = PartitionName { bits: 6, index: 9 };
        let owners = KeyOwners { partition, key_hash: "00".to_owned(), owners: vec![] };
        async move { result.map(|()| owners) }.boxed_local()
    }

    fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    fn clients_need_tls(&self) -> bool {
        self.clients_need_tls.get()
    }
}

struct Harness {
    backend: Rc<FakeBackend>,
    admin: Admin<FakeBackend>,
}

impl Harness {
    fn new(access: Access) -> Self {
        let backend = Rc::new(FakeBackend::default());
        tokio::spawn(console::echo(backend.gateway.take_inbox().unwrap()));
        Self { backend: backend.clone(), admin: Admin::new(backend, access) }
    }

    fn loopback() -> Self {
        Self::new(Access::new(true, None, false).for_listener(Port::Admin, "127.0.0.1:9098"))
    }

    /// A non-loopback listener with an admin token.
    fn guarded() -> Self {
        let access = Access::new(true, None, false).for_listener(Port::Admin, "0.0.0.0:9098");
        access.authenticator().replace_admin_token("t0ken");
        Self::new(access)
    }

    async fn request(&self, method: &str, target: &str, token: &str, body: &str) -> Reply {
        let mut request = Request::builder().method(method).uri(target);
        if !token.is_empty() {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let request = request.body(Full::new(Bytes::from(body.to_owned()))).unwrap();
        let response = self.admin.respond(request, &RemoteClient::new("10.0.0.1:7")).await;
        let status = response.status().as_u16();
        let headers = response.headers().clone();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        Reply { status, headers, text: String::from_utf8(body.to_vec()).unwrap() }
    }

    async fn get(&self, target: &str) -> Reply {
        self.request("GET", target, "", "").await
    }

    fn calls(&self) -> Vec<String> {
        self.backend.calls.take()
    }
}

struct Reply {
    status: u16,
    headers: hyper::HeaderMap,
    text: String,
}

impl Reply {
    fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|e| panic!("{e}: {}", self.text))
    }

    fn problem(&self) -> (u16, String) {
        assert_eq!(self.headers["content-type"], "application/problem+json", "{}", self.text);
        let problem: Problem = serde_json::from_str(&self.text).unwrap();
        assert_eq!(problem.status, self.status);
        (problem.status, problem.code)
    }
}

/// Returns a request target that matches a route's pattern.
fn target(pattern: &str) -> String {
    pattern.replace("{id}", "op-1").replace("{bucket}", "b").replace("{key}", "a/k")
}

#[tokio::test]
async fn probes_support_plain_and_verbose_output() {
    let harness = Harness::loopback();
    let live = harness.get("/livez").await;
    assert_eq!((live.status, live.text.as_str()), (200, "ok\n"));
    let ready = harness.get("/readyz").await;
    assert_eq!((ready.status, ready.text.as_str()), (503, "ring: no document yet\n"));
    harness.backend.ready.set(true);
    assert_eq!(harness.get("/readyz?verbose").await.json()["status"], "ok");
    assert_eq!(harness.get("/readyz?verbose=false").await.text, "ok\nring: no document yet\n");
    assert_eq!(harness.request("HEAD", "/startupz", "", "").await.status, 200);
    assert_eq!(harness.get("/livez?verbose&verbose").await.problem(), (400, "bad_query".into()));
    assert_eq!(harness.get("/livez?v").await.problem(), (400, "bad_query".into()));
}

#[tokio::test]
async fn routes_enforce_their_access_rule() {
    for route in ROUTES {
        // Each route gets its own listener, because ten wrong tokens trigger the rate limit.
        let harness = Harness::guarded();
        let target = target(route.path);
        let none = harness.request(route.method, &target, "", "{}").await;
        let wrong = harness.request(route.method, &target, "t0ken2", "{}").await;
        let right = harness.request(route.method, &target, "t0ken", "{}").await;
        let name = format!("{} {target}", route.method);
        if route.access != RouteAccess::Open {
            assert_eq!(none.problem(), (401, "token_required".into()), "{name}");
            assert_eq!(none.headers["www-authenticate"], "Bearer");
            assert_eq!(wrong.problem(), (403, "token_refused".into()), "{name}");
        } else if route.path == "/v1/whoami" {
            assert_eq!((none.status, wrong.status), (200, 403), "{name}");
        } else {
            assert!(none.status != 401 && wrong.status != 403, "{name}");
        }
        assert!(right.status != 401 && right.status != 403, "{name}");
        let implemented = right.status != 501;
        assert_eq!(implemented, route.implemented, "{name}: {}", right.text);
        if !route.implemented {
            assert_eq!(right.problem().1, "unsupported_operation");
        }
    }
}

#[tokio::test]
async fn cross_site_posts_are_rejected() {
    let harness = Harness::loopback();
    for (name, value) in [("origin", "https://a.example"), ("sec-fetch-site", "cross-site")] {
        let request = Request::post("/v1/repair").header("host", "127.0.0.1:9098");
        let request = request.header(name, value).body(Full::new(Bytes::from("{}"))).unwrap();
        let response = harness.admin.respond(request, &RemoteClient::new("127.0.0.1:7")).await;
        assert_eq!(response.status(), 403, "{name}");
    }
    assert!(harness.calls().is_empty());
}

#[tokio::test]
async fn unknown_routes_methods_and_parameters_are_rejected() {
    let harness = Harness::loopback();
    for path in ["/", "/livez/", "/v1", "/v1/operations/", "/v1/operations/a/b", "/v1/replica/b"] {
        assert_eq!(harness.get(path).await.problem(), (404, "unknown_route".into()), "{path}");
    }
    let refused = harness.request("POST", "/v1/cluster/document", "", "").await;
    assert_eq!(refused.problem(), (405, "method_not_allowed".into()));
    assert_eq!(refused.headers["allow"], "GET, PUT");
    assert_eq!(harness.get("/v1/status?x=1").await.problem(), (400, "bad_query".into()));
    assert!(harness.calls().is_empty());
}

#[tokio::test]
async fn document_secret_is_hidden_without_the_token() {
    let harness = Harness::guarded();
    let target = "/v1/cluster/document";
    assert_eq!(harness.get(target).await.json()["document"]["tokenSecret"], "");
    let with_token = harness.request("GET", target, "t0ken", "").await.json();
    assert_eq!(with_token["document"]["tokenSecret"], "s3cr3t");
    assert_eq!((&with_token["epoch"], &with_token["hash"]), (&json!(3), &json!("ab")));
    let local = Harness::loopback().get(target).await.json();
    assert_eq!(local["document"]["tokenSecret"], "s3cr3t");
}

#[tokio::test]
async fn bodies_are_checked_before_the_backend() {
    let harness = Harness::loopback();
    for (method, target, body) in [
        ("POST", "/v1/cluster/init", ""),
        ("POST", "/v1/cluster/init", "{"),
        ("POST", "/v1/cluster/init", "\u{feff}{}"),
        ("PUT", "/v1/cluster/document", r#"{"parentHash":"a","document":{},"x":1}"#),
        ("POST", "/v1/operations", r#"{"id":"a","id":"b","kind":"leave"}"#),
        ("POST", "/v1/operations", r#"{"id":"a","kind":"explode"}"#),
        ("POST", "/v1/repair", r#"{"action":"stop"}"#),
        ("POST", "/v1/repair", r#"{"node":"a"}"#),
        ("POST", "/v1/repair", r#"{"partitions":[3]}"#),
    ] {
        let reply = harness.request(method, target, "", body).await;
        assert_eq!(reply.problem(), (400, "malformed_body".into()), "{body}");
    }
    let deep =
        format!(r#"{{"parentHash":"a","document":{}1{}}}"#, "[".repeat(10_000), "]".repeat(10_000));
    let reply = harness.request("PUT", "/v1/cluster/document", "", &deep).await;
    assert_eq!(reply.problem(), (400, "malformed_body".into()));
    let big = " ".repeat((16 << 20) + 1);
    let reply = harness.request("POST", "/v1/cluster/init", "", &big).await;
    assert_eq!(reply.problem(), (413, "body_too_large".into()));
    assert!(harness.calls().is_empty(), "nothing changed");
}

#[tokio::test]
async fn changes_reach_the_backend() {
    let harness = Harness::loopback();
    let init = r#"{"clusterName":"prod","replication":{"dc1":3},"nodes":[]}"#;
    assert_eq!(harness.request("POST", "/v1/cluster/init", "", init).await.json()["epoch"], 3);
    let put = r#"{"parentHash":"ab","document":{}}"#;
    assert_eq!(harness.request("PUT", "/v1/cluster/document", "", put).await.status, 200);
    assert_eq!(harness.calls(), ["init prod", "put ab"]);
    let stale_parent =
        Problem::new(code::STALE_PARENT, "epoch 4 is newer").fact("newest", json!({}));
    harness.backend.failure.replace(Some(stale_parent));
    let reply = harness.request("PUT", "/v1/cluster/document", "", put).await;
    assert_eq!(reply.problem(), (409, "stale_parent".into()));
    assert_eq!(reply.json()["newest"], json!({}));
    harness.backend.failure.replace(Some(Problem::new(code::NO_MAJORITY, "1 of 3")));
    let reply = harness.request("POST", "/v1/cluster/init", "", init).await;
    assert_eq!(reply.problem(), (503, "no_majority".into()));
    assert_eq!(reply.headers["retry-after"], "1");
}

#[tokio::test]
async fn operations_are_submitted_planned_and_cancelled() {
    let harness = Harness::loopback();
    let join = format!(r#"{{"id":"op-1","kind":"join","node":"{N1}","rebalance":false}}"#);
    let done = harness.request("POST", "/v1/operations", "", &join).await.json();
    assert_eq!((&done["state"], &done["request"]["id"]), (&json!("done"), &json!("op-1")));
    let plan = harness.request("POST", "/v1/operations?dryRun=true", "", &join).await.json();
    assert_eq!(plan["risk"]["level"], "none");
    assert_eq!(
        harness.get("/v1/operations/op-1").await.problem(),
        (404, "unknown_operation".into())
    );
    assert_eq!(harness.calls(), ["post op-1", "plan op-1", "operation op-1"]);
    let relocate = format!(r#"{{"id":"op-2","kind":"relocate","node":"{N1}","machine":"w4"}}"#);
    assert_eq!(harness.request("POST", "/v1/operations", "", &relocate).await.status, 200);
    assert_eq!(harness.request("POST", "/v1/operations?dryRun", "", &relocate).await.status, 200);
    let repair = r#"{"id":"op-3","kind":"repair"}"#;
    assert_eq!(harness.request("POST", "/v1/operations", "", repair).await.status, 200);
    assert_eq!(harness.calls(), ["post op-2", "plan op-2", "post op-3"]);
    let wrong_field = relocate.replace("\"machine\"", "\"zone\"");
    let refused = harness.request("POST", "/v1/operations", "", &wrong_field).await;
    assert_eq!(refused.problem(), (400, "malformed_body".into()));
    let no_machine = relocate.replace(",\"machine\":\"w4\"", "");
    let refused = harness.request("POST", "/v1/operations", "", &no_machine).await;
    assert_eq!(refused.problem(), (400, "bad_request".into()));
    assert!(harness.calls().is_empty());
    let cancelled = harness.request("DELETE", "/v1/operations/op-1", "", "").await;
    assert_eq!(cancelled.problem(), (409, "not_cancellable".into()));
    assert_eq!(harness.calls(), ["cancel op-1"]);
    let moving = join.replace(",\"rebalance\":false", "");
    let rebuild = format!(r#"{{"id":"a","kind":"rebuild","node":"{N1}"}}"#);
    for target in ["/v1/operations", "/v1/operations?dryRun=true"] {
        assert_eq!(harness.request("POST", target, "", &rebuild).await.status, 200);
    }
    assert_eq!(harness.calls(), ["post a", "plan a"]);
    let no_node =
        harness.request("POST", "/v1/operations", "", r#"{"id":"a","kind":"rebuild"}"#).await;
    assert_eq!(no_node.problem(), (400, "bad_request".into()));
    let double = r#"{"id":"a","kind":"double"}"#;
    let reply = harness.request("POST", "/v1/operations?dryRun=true", "", double).await;
    assert_eq!(reply.problem(), (501, "unsupported_operation".into()));
    assert_eq!(
        harness.request("POST", "/v1/operations?dryRun=true", "", &moving).await.status,
        200
    );
    assert_eq!(harness.calls(), ["plan op-1"]);
    let reply =
        harness.request("POST", "/v1/operations", "", r#"{"id":"A","kind":"double"}"#).await;
    assert_eq!(reply.problem(), (400, "bad_request".into()));
    assert_eq!(harness.request("POST", "/v1/operations?dryrun", "", &join).await.problem().0, 400);
    assert!(harness.calls().is_empty());
}

#[tokio::test]
async fn replica_reads_take_any_bytes() {
    let harness = Harness::loopback();
    assert_eq!(harness.get("/v1/replica/b%2F1/a/k%00%FF").await.json()["node"], N1);
    assert_eq!(harness.calls(), [r#"replica b"b/1" b"a/k\0\xff""#]);
    let long = format!("/v1/replica/b/{}", "k".repeat(4_097));
    for target in ["/v1/replica/b/", "/v1/replica/b/%zz", long.as_str()] {
        assert_eq!(harness.get(target).await.problem(), (400, "bad_path".into()), "{target}");
    }
}

#[tokio::test(start_paused = true)]
async fn hanging_backend_times_out() {
    let harness = Harness::loopback();
    harness.backend.hang.set(true);
    let started = tokio::time::Instant::now();
    assert_eq!(harness.get("/v1/status").await.problem(), (503, "unavailable".into()));
    assert!(started.elapsed() <= Duration::from_secs(31));
    assert_eq!(harness.get("/livez").await.status, 200);
}

fn metrics() -> MetricsPage {
    use gossip::MemberStatus::{Alive, Down};
    let (http, redis, coordination) =
        (HttpStats::default(), Default::default(), Default::default());
    http.record_response(Operation::Get, 200, Duration::from_millis(3), 10);
    http.record_response(Operation::Get, 503, Duration::from_secs(30), 10);
    http.record_problem(crate::edge::http::problem::Code::QuorumNotReached);
    let mut page = MetricsPage::default();
    let config = crate::config::NodeConfig { rack: "r\"1".to_owned(), ..Default::default() };
    page.node(NODE, &config, Some("other_cluster"));
    page.cut_off(false);
    page.clock((0, 0));
    page.cluster_time(0, true);
    page.disk(Some(1 << 40), Some(1 << 41), true);
    page.disk_reserve(64 << 20);
    page.disk_failures(false, 3);
    page.members(&[Alive, Down, Alive]);
    let alarms = BTreeMap::from([(gossip::Alarm::DuplicateProcess, 1)]);
    page.gossip(&gossip::GossipCounters { pings: 5, alarms, ..Default::default() }, 2);
    page.clients(&http, &redis);
    page.access(&Access::new(true, None, false));
    let bounds = Bounds {
        connections: 8_192,
        body_bytes: 1 << 29,
        response_bytes: 1 << 29,
        reply_bytes: 1 << 28,
        call_bytes: 1 << 28,
        work: [2_048, 8_192, 1_024, 1_024, 1_024],
        descriptors: 65_536,
        memory: [("engine", 1 << 20); 10],
    };
    page.pressure(&Default::default(), &bounds);
    page.peers(&PeerStats::default());
    page.collections(Default::default(), &crate::replica::Collections::new(0, 0));
    page.journal(Default::default(), &Default::default());
    page.tls(Some(&crate::tls::Report::new(Default::default(), &Default::default())));
    let document = Document { epoch: 3, ..fixtures::cluster(3, 3) };
    page.ring(NODE, Some(&document), &PartitionHealth::default());
    let cap = ByteCap { max_bytes: 1 };
    page.handoff(&HintUsage::new(cap, cap, Arc::default()));
    let ages = BTreeMap::from([(Partition { k: 6, index: 3 }, 1_500)]);
    page.repair(&RepairMetrics { repaired: 4, ages, ..RepairMetrics::default() });
    page.moves(&MoveMetrics { received: (5, 1), ..MoveMetrics::default() });
    page.operations(&OperationMetrics { failed: 1, rebuilt: [3, 2, 1], ..Default::default() });
    let held_up_by = vec![ReclaimBlocker { node: NODE, why: "copies".to_owned() }];
    let reclaim = ReclaimLoad { generation: 7, held_up_by, ..ReclaimLoad::default() };
    page.reclaim(&reclaim, &Default::default());
    page.buckets(&PartitionUsage { unnamed: Some(Default::default()), ..Default::default() }, 0);
    page.coordination(&coordination);
    page.atomic(&coordination);
    page.memory_pools(&crate::coordinator::MemoryPools::new(0));
    page.notifications(&http, &redis, &coordination);
    page.store(&StoreStats { tables_by_level: vec![2, 1], flushes: 7, ..StoreStats::default() });
    page
}

#[tokio::test]
async fn metrics_page_reports_the_counters() {
    let reply = Harness::loopback().get("/metrics").await;
    assert_eq!(reply.headers["content-type"], "text/plain; version=0.0.4; charset=utf-8");
    for line in [
        r#"kvasir_requests_total{api="http",op="get",class="2xx"} 1"#,
        r#"kvasir_requests_total{api="http",op="get",class="5xx"} 1"#,
        r#"kvasir_request_duration_seconds_bucket{api="http",op="get",le="0.0025"} 0"#,
        r#"kvasir_request_duration_seconds_bucket{api="http",op="get",le="0.005"} 1"#,
        r#"kvasir_request_duration_seconds_bucket{api="http",op="get",le="+Inf"} 2"#,
        r#"kvasir_request_duration_seconds_count{api="http",op="get"} 2"#,
        r#"kvasir_request_duration_seconds_sum{api="http",op="get"} 30.003"#,
        r#"kvasir_problems_total{api="http",code="quorum_not_reached"} 1"#,
        r#"kvasir_gossip_members{state="down"} 1"#,
        "kvasir_gossip_pings_total 5",
        "kvasir_gossip_doubt 2",
        r#"kvasir_gossip_alarms_total{reason="twin"} 1"#,
        r#"kvasir_gossip_refused_total{reason="superseded"} 0"#,
        r#"kvasir_storage_tables{level="0"} 2"#,
        "kvasir_storage_flushes_total 7",
        "kvasir_ring_epoch 3",
        "kvasir_repair_keys_total 4",
        r#"kvasir_repair_comparisons_total{result="through"} 0"#,
        "kvasir_disk_free_bytes 1099511627776",
        "kvasir_disk_size_bytes 2199023255552",
        "kvasir_disk_full 1",
        "kvasir_storage_failures_total 3",
        r#"kvasir_node_unfit{reason="other_cluster"} 1"#,
        r#"kvasir_node_unfit{reason="put_back"} 0"#,
    ] {
        assert!(reply.text.lines().any(|l| l == line), "no `{line}` in:\n{}", reply.text);
    }
    assert!(reply.text.contains(r#"rack="r\"1""#), "labels are escaped");
}

/// Maps the name of each metric family on the page to its type and label names.
fn families(page: &str) -> BTreeMap<String, (String, String)> {
    let mut found = BTreeMap::new();
    let mut current = (String::new(), String::new());
    for line in page.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').unwrap();
            current = (name.to_owned(), kind.to_owned());
        } else if !line.starts_with('#') {
            let labels = line.split_once('{').and_then(|(_, rest)| rest.rsplit_once('}'));
            let labels = labels.map_or("", |(labels, _)| labels).split("\",");
            let names = labels.filter_map(|pair| pair.split_once('=')).map(|(name, _)| name);
            let names: Vec<&str> = names.filter(|name| *name != "le").collect();
            let row = (current.1.clone(), names.join(", "));
            found.insert(current.0.clone(), row);
        }
    }
    found.retain(|name, _| name.starts_with("kvasir_"));
    found
}

#[test]
fn metrics_page_renders_for_a_fresh_node() {
    let mut fresh = MetricsPage::default();
    fresh.store(&StoreStats::default());
    fresh.disk(None, None, false);
    let page = fresh.render().unwrap();
    assert!(page.contains("kvasir_storage_flushes_total 0"));
    assert!(page.contains("kvasir_storage_tables{level=\"0\"} 0"), "level 0 is always there");
}

#[test]
fn metrics_page_matches_the_reference_documentation() {
    let page = metrics().render().unwrap();
    let text = include_str!("../../../../../docs/reference/metrics.md");
    let listed: BTreeMap<String, (String, String)> = text
        .lines()
        .filter_map(|line| line.strip_prefix("| `kvasir_"))
        .map(|line| {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            let name = format!("kvasir_{}", cells[0].trim_end_matches('`'));
            assert!(!cells[3].is_empty(), "{name} has no meaning");
            (name, (cells[1].to_owned(), cells[2].replace('`', "")))
        })
        .collect();
    let on_page = families(&page);
    assert_eq!(listed, on_page, "left: docs/reference/metrics.md, right: the page");
    for (name, (kind, _)) in &on_page {
        assert_eq!(name.ends_with("_total"), kind == "counter", "{name}");
        assert!(!name.contains("_ms") && !name.ends_with("_count"), "{name}");
    }
}
