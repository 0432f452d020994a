//! Scenarios in which nodes join and leave, or the replication factors change, during other faults.

use std::time::Duration;

use hyper::Method;
use kvasir_core::id::NodeId;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::cluster::Sim;
use super::network_faults::NetworkConditions;
use super::scenario::Scenario;
use super::script::{Fault, FaultScript, TimedFault, UnsyncedData};
use crate::load::HttpClient;
use crate::load::http::HttpRequest;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Scenario {
    /// A cluster of three nodes grows to five and shrinks back, doubling its partitions on the way
    /// and reclaiming tombstones as early as possible. A join may be cancelled first. Nodes crash,
    /// pause and are partitioned, but no volume is lost.
    pub fn moving(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x303e);
        let chaos_ms = 100_000;
        let mut script = FaultScript::random(&mut rng, 5, chaos_ms - 20_000);
        script
            .0
            .retain(|timed| !timed.fault.loses_volume() && !matches!(timed.fault, Fault::Swap(..)));
        let conditions = NetworkConditions {
            loss_permille: rng.random_range(0..10),
            duplicate_permille: rng.random_range(0..50),
            delay_ms: rng.random_range(0..10),
            late_permille: rng.random_range(0..10),
            late_ms: 30_000,
        };
        Self {
            soak_flag: "--moves ",
            members: 3,
            moves: true,
            chaos_ms,
            script,
            conditions,
            clients: 5,
            think_ms: 1_000,
            keys: 24,
            delete_percent: 15,
            settings: &["reclaim.generation=2s", "reclaim.min_age=1s", "reclaim.pause=2s"],
            ..Self::random(seed)
        }
    }

    /// One node grows to three replicas, five, three and 3+3, and ends in the second data center
    /// alone. Each change may be cancelled first. The faults repeat until all are done.
    pub fn reshaping(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x5a9e);
        let mut script = FaultScript::random(&mut rng, 9, 80_000);
        script.0.extend((1..7).map(|turn| TimedFault {
            at: turn * 11_000,
            lasts: rng.random_range(500..5_000),
            fault: Fault::Crash(rng.random_range(0..9), UnsyncedData::Dropped),
        }));
        script.0.sort_by_key(|timed| timed.at);
        script.0.retain(|timed| {
            !timed.fault.loses_volume()
                && !matches!(timed.fault, Fault::Swap(..) | Fault::Full(_) | Fault::Clock(..))
        });
        let (hosts, members, datacenters, replication_factor) = (9, 1, 2, 1);
        Self {
            soak_flag: "--shapes ",
            hosts,
            members,
            datacenters,
            replication_factor,
            script,
            ..Self::moving(seed)
        }
    }

    pub(super) fn reshapes(&self) -> bool {
        self.moves && self.datacenters > 1
    }
}

/// Submits cluster operations one at a time to any node that responds, like an external operator.
pub(super) struct Operator {
    http: HttpClient,
}

impl Operator {
    /// Spawns a task that makes the scenario's changes.
    pub(super) fn start(sim: &Sim, scenario: &Scenario) -> JoinHandle<()> {
        let (seed, reshapes) = (scenario.seed, scenario.reshapes());
        let operator = Self { http: sim.client(Duration::from_secs(5)) };
        tokio::task::spawn_local(async move {
            let mut rng = SmallRng::seed_from_u64(seed ^ 0x09e7);
            if reshapes {
                return operator.reshape(rng).await;
            }
            let nodes = [operator.node_id(3).await, operator.node_id(4).await];
            if rng.random() {
                let wait = Duration::from_millis(rng.random_range(0..3_000));
                operator.start_and_cancel(&join_request("back", nodes[0]), wait).await;
            }
            operator.run_operation(&join_request("join-3", nodes[0])).await;
            operator.run_operation(&json!({ "id": "double", "kind": "double" })).await;
            operator.run_operation(&join_request("join-4", nodes[1])).await;
            // With `also`, the first leave moves the second node's data too.
            let also = if rng.random() { &nodes[1..] } else { &[] };
            for (id, node, also) in [("leave-3", nodes[0], also), ("leave-4", nodes[1], &[])] {
                let leave = json!({ "id": id, "kind": "leave", "node": node, "also": also });
                operator.run_operation(&leave).await;
            }
        })
    }

    async fn reshape(&self, mut rng: SmallRng) {
        let steps: [(&[usize], _, _); 5] =
            [(&[2, 4], 3, 0), (&[6, 8], 5, 0), (&[], 3, 0), (&[1, 3, 5, 7], 3, 3), (&[], 0, 3)];
        for (step, (joining, first, second)) in steps.into_iter().enumerate() {
            for host in joining {
                self.run_operation(&join_request(
                    &format!("join-{host}"),
                    self.node_id(*host).await,
                ))
                .await;
            }
            let change = |name| json!({ "id": format!("{name}-{step}"), "kind": "replicas", "replication": { "dc1": first, "dc2": second } });
            if rng.random() {
                self.start_and_cancel(
                    &change("back"),
                    Duration::from_millis(rng.random_range(0..2_000)),
                )
                .await;
            }
            self.run_operation(&change("shape")).await;
        }
    }

    /// Polls a host until it reports its node ID.
    async fn node_id(&self, host: usize) -> NodeId {
        loop {
            if let Some(status) = self.request_to(host, Method::GET, "/v1/status", None).await
                && let Some(node) = status["answeredBy"].as_str()
            {
                return node.parse().expect("a node id");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Submits an operation until it is accepted, and waits for it to finish.
    async fn run_operation(&self, operation: &Value) {
        let path = format!("/v1/operations/{}", operation["id"].as_str().expect("an id"));
        loop {
            match self.request(Method::GET, &path, None).await {
                Some(status) if status["state"] == "running" => {}
                Some(status) if status["state"].is_string() => return,
                // The operation does not exist or has not reached this node. Resubmitting is safe.
                _ => drop(
                    self.request(Method::POST, "/v1/operations", Some(operation.clone())).await,
                ),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Submits an operation, cancels it after a delay and waits for it to finish.
    async fn start_and_cancel(&self, operation: &Value, delay: Duration) {
        let path = format!("/v1/operations/{}", operation["id"].as_str().expect("an id"));
        while self
            .request(Method::GET, &path, None)
            .await
            .is_none_or(|response| response["state"].is_null())
        {
            self.request(Method::POST, "/v1/operations", Some(operation.clone())).await;
            sleep(POLL_INTERVAL).await;
        }
        sleep(delay).await;
        loop {
            match self.request(Method::GET, &path, None).await {
                Some(status) if status["state"] == "running" => {
                    self.request(Method::DELETE, &path, None).await;
                }
                Some(status) if status["state"].is_string() => return,
                _ => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Tries the three permanent members in order and returns the first response.
    async fn request(&self, method: Method, path: &str, body: Option<Value>) -> Option<Value> {
        for host in 0..3 {
            let response = self.request_to(host, method.clone(), path, body.clone()).await;
            if response.is_some() {
                return response;
            }
        }
        None
    }

    async fn request_to(
        &self,
        host: usize,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Option<Value> {
        let mut request = HttpRequest::new(method, path);
        if let Some(body) = body {
            request.headers.push(("content-type", "application/json".to_string()));
            request.body = body.to_string().into();
        }
        let response = self.http.send(&format!("n{host}:9098"), request).await.ok()?;
        serde_json::from_slice(&response.body).ok()
    }
}

fn join_request(id: &str, node: NodeId) -> Value {
    json!({ "id": id, "kind": "join", "node": node.to_string() })
}
