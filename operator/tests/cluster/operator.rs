//! Test harness: runs the operator against a simulated Kubernetes and simulated nodes (the
//! *world*), and performs user actions. A *pass* is one reconciliation of the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::header::AUTHORIZATION;
use hyper::{Method, Request, Response};
use k8s_openapi::ByteString;
use kvasir_admin_api::Problem;
use kvasir_admin_api::problem::code;
use kvasir_client::Tls;
use kvasir_core::ring::SealedDocument;
use kvasir_operator::apply::ApplyContext;
use kvasir_operator::crd::KVCluster;
use kvasir_operator::metrics::Metrics;
use kvasir_operator::node_admin::{NodeAdmin, ResponseFuture, Transport};
use kvasir_operator::reconcile::{Operator, ReconcileError};
use kvasir_operator::snapshot::{OperatorEnv, StepFailure};
use serde_json::{Value, json};

use crate::api::fields;
use crate::api::key;
use crate::api::kinds::by_plural;
use crate::api::process::{CrashPoint, Process};
use crate::api::store::Key;
use crate::checkpoint::Checkpoint;
use crate::guards;
use crate::world::garbage::CLAIM_IN_USE;
use crate::world::nodes::FakeNodes;
use crate::world::{World, text};

pub const NS: &str = "default";
pub const NAME: &str = "demo";
/// A cluster that still changes after this many passes fails the test.
const MAX_PASSES: usize = 150;

/// A simulated world in which operators run.
pub struct TestBench {
    pub world: Arc<World>,
    /// Whether the world takes only one step between passes, instead of finishing all its work.
    pub slow: bool,
    runs_started: AtomicU64,
}

/// One operator process, from its start until it stops or crashes.
pub struct OperatorRun {
    /// Counts the requests that the operator sends.
    pub process: Arc<Process>,
    pub operator: Operator,
    /// The failures of the last pass.
    pub last_failures: Vec<StepFailure>,
    /// A checkpoint for each pass, if [enabled](Self::with_checkpoints).
    pub checkpoints: Option<Vec<Checkpoint>>,
    /// The error messages of all failed passes.
    pub failures: Vec<String>,
}

/// Carries the operator's admin requests to the fake nodes.
struct FakeNodeTransport {
    world: Arc<World>,
    process: Arc<Process>,
}

impl Transport for FakeNodeTransport {
    fn exchange<'a>(
        &'a self,
        address: &'a str,
        tls: Option<&'a Tls>,
        request: Request<Full<Bytes>>,
    ) -> ResponseFuture<'a> {
        Box::pin(async move {
            if tls.is_some() && self.world.faults().handshakes_fail {
                return Err("certificate expired".to_owned());
            }
            let (head, body) = request.into_parts();
            let Ok(collected) = body.collect().await;
            let bytes = collected.to_bytes();
            let body: Value = serde_json::from_slice(&bytes).unwrap_or(Value::Null);
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            let writes = head.method != Method::GET;
            let token = head.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
            let pending = self.process.send(writes, || {
                let is_probe = head.uri.path() == "/readyz";
                let guarded = writes || (!is_probe && self.world.nodes().hides_state(host));
                if guarded && !self.world.accepts_admin_token(token.unwrap_or_default()) {
                    let problem = Problem::new(code::TOKEN_REFUSED, "not this node's token");
                    return Some((problem.status, json!(problem)));
                }
                if token.is_some() && tls.is_none() && self.world.nodes().has_certificates(host) {
                    self.world.api.state().violations.push("a token in the clear".to_owned());
                }
                let path = head.uri.path();
                self.world.nodes().call(host, head.method.as_str(), path, &body)
            });
            let (status, response) = pending.await.ok_or("connection refused")?;
            // Probes respond in plain text.
            let response =
                Bytes::from(response.as_str().map_or_else(|| response.to_string(), str::to_owned));
            Ok(Response::builder().status(status).body(response).expect("a plain response"))
        })
    }
}

impl World {
    /// Whether the header carries the admin token that the nodes mount.
    fn accepts_admin_token(&self, header: &str) -> bool {
        let state = self.api.state();
        let Some(secret) = state.store.get(&key("secrets", NS, "demo-admin")) else { return false };
        let given = header.strip_prefix("Bearer ").unwrap_or_default();
        secret["data"]["token"] == json!(ByteString(given.as_bytes().to_vec()))
    }
}

/// Builds a three-node `KVCluster`, with `change` applied to its spec. It is open, unless that sets
/// `access` or `unauthenticated`.
pub fn resource(change: impl FnOnce(&mut Value)) -> Value {
    let mut spec = json!({
        "nodes": 3, "clusterName": NAME, "image": "kvasir:1.0.0", "storage": {"size": "1Gi"},
        "updateStrategy": {"minReadySeconds": 10}, "ring": {"initialPartitions": 16},
    });
    change(&mut spec);
    if spec["access"].is_null() && spec["unauthenticated"].is_null() {
        spec["unauthenticated"] = json!(true);
    }
    // Round-trip through the CRD type to fill in defaults, as a real API server does.
    let object = json!({"apiVersion": "kvasir.dev/v1alpha1", "kind": "KVCluster",
        "metadata": {"name": NAME, "namespace": NS}, "spec": spec});
    let cluster: KVCluster = serde_json::from_value(object).expect("a plain resource");
    serde_json::to_value(cluster).expect("it was JSON before")
}

impl TestBench {
    /// Creates an empty world with five Kubernetes nodes.
    pub fn new() -> Self {
        Self::with_kube_nodes(5)
    }

    pub fn with_kube_nodes(count: usize) -> Self {
        let world = World::new(count);
        guards::install(&world);
        Self { world, slow: false, runs_started: AtomicU64::new(0) }
    }

    /// Creates a world with a formed, converged cluster.
    pub async fn formed(change: impl FnOnce(&mut Value)) -> Self {
        let bench = Self::new();
        bench.create(change);
        bench.converge(&mut bench.new_run(None)).await;
        assert_eq!(bench.condition("Ready"), ("True".to_owned(), "AllNodesServe".to_owned()));
        bench
    }

    /// Creates a formed cluster on `workers` Kubernetes nodes, with volumes that cannot move.
    pub async fn on_local_disks(workers: usize, change: impl FnOnce(&mut Value)) -> Self {
        let bench = Self::with_kube_nodes(workers);
        bench.world.faults().local_volumes = true;
        bench.create(change);
        bench.converge(&mut bench.new_run(None)).await;
        assert_eq!(bench.condition("Ready").0, "True", "{:#}", bench.status());
        bench
    }

    /// Returns an independent copy of the current world.
    pub fn fork(&self) -> Self {
        let world = self.world.fork();
        guards::install(&world);
        Self { world, slow: false, runs_started: AtomicU64::new(0) }
    }

    /// Returns the namespaced kinds that have at least one object.
    pub fn kinds(&self) -> Vec<&'static str> {
        let state = self.world.api.state();
        let namespaced = state.store.all().filter(|(key, _)| key.kind.namespaced);
        let mut kinds: Vec<&str> = namespaced.map(|(key, _)| key.kind.name).collect();
        kinds.dedup();
        kinds
    }

    pub fn new_run(&self, crash_point: Option<CrashPoint>) -> OperatorRun {
        let number = self.runs_started.fetch_add(1, Ordering::SeqCst);
        let process = Process::new(format!("operator {number}"), crash_point);
        let transport =
            FakeNodeTransport { world: Arc::clone(&self.world), process: Arc::clone(&process) };
        let apply_context = ApplyContext {
            client: self.world.api.client(&process),
            nodes: NodeAdmin::new(Arc::new(transport), 9098),
            generate_token: Arc::new(|| Ok("a token drawn for a test".to_owned())),
        };
        let operator = Operator {
            apply_context,
            env: OperatorEnv::default(),
            clock: Arc::new(|| "2026-01-01T01:00:00Z".parse().expect("a time")),
            may_write: Arc::new(|| true),
            recorder: None,
            metrics: Arc::new(Metrics::new().expect("fresh metrics")),
        };
        OperatorRun {
            process,
            operator,
            last_failures: Vec::new(),
            checkpoints: None,
            failures: Vec::new(),
        }
    }

    pub fn create(&self, change: impl FnOnce(&mut Value)) {
        let object = resource(change);
        let create = |store: &mut crate::api::store::Store| {
            store.create(key("kvclusters", NS, NAME), object)
        };
        self.world.api.with_store(create).expect("it was not there");
    }

    pub fn edit(&self, change: impl FnOnce(&mut Value)) {
        self.change("kvclusters", NAME, |object| change(&mut object["spec"]));
    }

    /// Edits an object as another field manager.
    pub fn change(&self, plural: &str, name: &str, change: impl FnOnce(&mut Value)) {
        self.world.api.with_store(|store| {
            let key = key(plural, NS, name);
            let live = store.get(&key).cloned().expect("it is there");
            let mut object = live.clone();
            change(&mut object);
            fields::record_update(&live, &mut object, "somebody", "");
            store.replace(&key, object).expect("no concurrent writer");
        });
    }

    /// Deletes an object as a user would.
    pub fn delete(&self, plural: &str, name: &str) {
        let key = key(plural, NS, name);
        let delete = |store: &mut crate::api::store::Store| {
            crate::api::verbs::delete(store, &key, &Value::Null)
        };
        self.world.api.with_store(delete).expect("it is there");
    }

    /// Evicts a pod as a drain would. Returns whether the disruption budget allowed it.
    pub fn evict(&self, pod: &str) -> bool {
        let key = key("pods", NS, pod);
        self.world
            .api
            .with_store(|store| crate::api::verbs::evict(store, &key, &Value::Null))
            .is_ok()
    }

    /// Gives up a pod's volume by deleting its claim and the pod.
    pub fn lose_volume(&self, pod: &str) {
        self.delete("persistentvolumeclaims", &format!("data-{pod}"));
        self.delete("pods", pod);
    }

    /// Deletes only a pod's claim, which then lasts as long as the pod.
    pub fn delete_claim(&self, pod: &str) {
        let claim = format!("data-{pod}");
        self.change("persistentvolumeclaims", &claim, |claim| {
            claim["metadata"]["finalizers"] = json!([CLAIM_IN_USE]);
        });
        self.delete("persistentvolumeclaims", &claim);
    }

    /// Whether the claims that still exist hold every acknowledged write.
    pub fn has_all_data(&self) -> bool {
        let claims = self.world.api.state().store.list(by_plural("persistentvolumeclaims"), NS);
        let uids = Vec::from_iter(claims.iter().map(|(_, claim)| text(claim, "/metadata/uid")));
        self.world.nodes().has_all_data(&uids)
    }

    /// Deletes the resource, and creates it again from `change`.
    pub fn reinstall(&self, change: impl FnOnce(&mut Value)) {
        self.delete("kvclusters", NAME);
        self.world.settle();
        self.create(change);
    }

    /// Returns the `NAME=VALUE` of a `kubectl annotate` that a condition prints.
    pub fn printed_annotation(&self, kind: &str) -> Option<String> {
        Some(self.message(kind).split_once(" -n default kvc/demo --overwrite ")?.1.to_owned())
    }

    pub fn annotate(&self, annotation: &str) {
        let (name, value) = annotation.split_once('=').expect("NAME=VALUE");
        self.change("kvclusters", NAME, |cluster| {
            cluster["metadata"]["annotations"][name] = json!(value);
        });
    }

    pub fn status(&self) -> Value {
        self.object("kvclusters", NAME).expect("the resource is there")["status"].clone()
    }

    pub fn object(&self, plural: &str, name: &str) -> Option<Value> {
        self.world.api.state().store.get(&key(plural, NS, name)).cloned()
    }

    pub fn names(&self, plural: &str) -> Vec<String> {
        let all = self.world.api.state().store.list(by_plural(plural), NS);
        all.into_iter().map(|(key, _)| key.name).collect()
    }

    pub fn pod_uids(&self) -> Vec<Value> {
        self.names("pods")
            .iter()
            .map(|pod| self.object("pods", pod).expect("listed")["metadata"]["uid"].clone())
            .collect()
    }

    /// Returns the status and reason of a condition.
    pub fn condition(&self, kind: &str) -> (String, String) {
        let cluster = self.object("kvclusters", NAME).expect("the resource is there");
        let conditions = cluster["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let found = conditions.iter().find(|condition| condition["type"] == kind);
        let text = |field: &str| {
            found.and_then(|found| found[field].as_str()).unwrap_or_default().to_owned()
        };
        (text("status"), text("reason"))
    }

    pub fn message(&self, kind: &str) -> String {
        let status = self.status();
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let found = conditions.find(|condition| condition["type"] == kind);
        found.and_then(|found| found["message"].as_str()).unwrap_or_default().to_owned()
    }

    /// Runs one reconcile pass, as the controller does. Returns whether it succeeded.
    pub async fn pass(&self, run: &mut OperatorRun) -> bool {
        if let Some(mut checkpoints) = run.checkpoints.take() {
            checkpoints.push(Checkpoint::capture(self, run));
            run.checkpoints = Some(checkpoints);
        }
        let failed = std::mem::take(&mut run.last_failures);
        // Unoptimized, each caller up to the test would hold copies of this large future on the stack.
        let Err(error) = Box::pin(run.operator.reconcile_cluster(NS, NAME, failed)).await else {
            return true;
        };
        run.failures.push(error.to_string());
        if let ReconcileError::Steps(failures) = error {
            run.last_failures = failures;
        }
        false
    }

    /// Runs passes until nothing changes or the operator crashes.
    pub async fn converge(&self, run: &mut OperatorRun) -> RunOutcome {
        self.converge_or_until(run, |_| false).await
    }

    /// Like [`Self::converge`], but also stops once `is_known_state` returns true.
    pub async fn converge_or_until(
        &self,
        run: &mut OperatorRun,
        is_known_state: impl Fn(&OperatorRun) -> bool,
    ) -> RunOutcome {
        let process = Arc::clone(&run.process);
        for _ in 0..MAX_PASSES {
            // This is a pass's complete input, so if it stays the same, the cluster has converged.
            let before = (self.current_state(), run.last_failures.clone());
            let succeeded = tokio::select! {
                biased;
                () = process.died() => return RunOutcome::Died,
                done = self.pass(run) => done,
            };
            if self.slow {
                self.world.turn();
            } else {
                self.world.settle();
            }
            if succeeded && before == (self.current_state(), run.last_failures.clone()) {
                return RunOutcome::Converged;
            }
            if is_known_state(run) {
                return RunOutcome::KnownState;
            }
        }
        panic!(
            "did not converge: {:#?}\n{:#?}",
            self.object("kvclusters", NAME).map(|cluster| cluster["status"].clone()),
            run.failures.iter().rev().take(5).collect::<Vec<_>>()
        );
    }

    /// Returns a value that differs whenever the world has changed.
    pub fn current_state(&self) -> (u64, FakeNodes) {
        (self.world.api.state().store.revision(), self.world.nodes().clone())
    }

    /// Counts the accepted requests with this verb for a kind.
    pub fn count_requests(&self, verb: &str, plural: &str) -> usize {
        let state = self.world.api.state();
        let matching = state.calls.iter().filter(|call| {
            call.verb == verb && call.target.kind.plural == plural && call.error_code.is_none()
        });
        matching.count()
    }

    /// Returns the requests that violated an invariant.
    pub fn violations(&self) -> Vec<String> {
        self.world.api.state().violations.clone()
    }

    /// Returns the violations, except for requests that a precondition safely rejected.
    pub fn unrejected_violations(&self) -> Vec<String> {
        self.violations().into_iter().filter(|violation| !violation.contains(" -> 409: ")).collect()
    }

    /// Returns all objects without the fields that vary between runs, for comparing final states.
    pub fn normalized_state(&self) -> Value {
        let state = self.world.api.state();
        let objects = state.store.all().filter(|(key, _)| key.kind.namespaced);
        // Skip the CA ConfigMap, because each test generates a different CA.
        let objects = objects.filter(|(key, _)| key.name != "demo-ca");
        let mut all: serde_json::Map<String, Value> =
            objects.map(|(key, object)| (object_label(key), normalize(object))).collect();
        let nodes = self.world.nodes();
        let document = nodes.document();
        all.insert("members".to_owned(), json!(document.map(|document| document.members.len())));
        all.insert("formed".to_owned(), json!(nodes.formed));
        let idle = |document: &SealedDocument| {
            document.members.keys().filter(|id| !document.owns_anything(**id)).count()
        };
        all.insert("idle".to_owned(), json!(document.map(idle)));
        let running = |document: &SealedDocument| {
            document.operations.values().filter(|record| record.is_running()).count()
        };
        all.insert("running".to_owned(), json!(document.map(running)));
        Value::Object(all)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunOutcome {
    Converged,
    /// The operator crashed.
    Died,
    /// The run reached a state whose outcome is already known.
    KnownState,
}

fn object_label(key: &Key) -> String {
    format!("{} {}", key.kind.name, key.name)
}

/// Removes the fields that vary between runs: UIDs, versions, addresses, placement and times, and
/// also node IDs and epochs, which depend on the number of attempts.
fn normalize(value: &Value) -> Value {
    const VOLATILE_FIELDS: &[&str] = &[
        "uid",
        "resourceVersion",
        "managedFields",
        "generation",
        "observedGeneration",
        "creationTimestamp",
        "lastTransitionTime",
        "podUID",
        "volumeUID",
        "nodeID",
        "nodeName",
        "podIP",
        "podIPs",
        "worker",
        "machine",
        "epoch",
        "hash",
        "balanced",
        "layout",
        "clusterID",
        "kvasir.dev/cluster-id",
        "kvasir.dev/node-id",
        "kvasir.dev/issued-by",
        "ca.crt",
        "ca.key",
        "tls.crt",
        "tls.key",
    ];
    match value {
        Value::Object(fields) => {
            let kept = fields.iter().filter(|(name, _)| !VOLATILE_FIELDS.contains(&name.as_str()));
            Value::Object(kept.map(|(name, value)| (name.clone(), normalize(value))).collect())
        }
        Value::Array(items) => {
            let mut items: Vec<Value> = items.iter().map(normalize).collect();
            items.sort_by_key(Value::to_string);
            Value::Array(items)
        }
        other => other.clone(),
    }
}
