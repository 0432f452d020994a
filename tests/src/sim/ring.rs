//! Submits, awaits and cancels cluster operations in a simulation, and inspects their effect on the
//! nodes' documents, stores and counters.

use std::time::Duration;

use hyper::Method;
use kvasir::replica::MoveMetrics;
use kvasir_core::id::NodeId;
use kvasir_core::merkle::Subtree;
use kvasir_core::ring::{Document, Partition, SealedDocument};
use kvasir_core::version::Record;
use kvasir_storage::TableKey;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::cluster::Sim;

/// The longest wait for an operation, in virtual time.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The maximum entries and bytes per scan chunk.
const SCAN_LIMITS: (usize, usize) = (4_096, 1 << 22);

/// A summary of one partition in one store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionStats {
    pub keys: u64,
    /// The encoded size of the keys and their version sets.
    pub bytes: u64,
    /// The partition's sum in the Merkle tree.
    pub merkle_sum: u64,
}

impl Sim {
    /// Starts all hosts and forms a cluster of the first `members`, with replication factor 3.
    /// `partition_bits` optionally sets log2 of the partition count.
    pub async fn formed_with_spares(
        seed: u64,
        (hosts, members): (usize, usize),
        partition_bits: Option<u8>,
        settings: &[&str],
    ) -> Self {
        let mut sim = Self::new(seed, hosts, settings);
        sim.form_with_spares(members, partition_bits).await;
        sim
    }

    /// Like [`Self::formed_with_spares`], for existing hosts that are not running yet.
    pub async fn form_with_spares(&mut self, members: usize, partition_bits: Option<u8>) {
        for host in 0..self.servers().len() {
            self.start(host);
        }
        let nodes: Vec<String> = (0..members).map(|host| format!("n{host}:8099")).collect();
        let mut body = json!({ "clusterName": "sim", "replication": { "dc1": 3 }, "nodes": nodes });
        if let Some(partition_bits) = partition_bits {
            body["partitionBits"] = json!(partition_bits);
        }
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let path = "/v1/cluster/init";
            match self.admin(0, Method::POST, path, Some(body.clone())).await {
                Some(response) if response.status < 300 => break,
                other => assert!(Instant::now() < deadline, "init: {other:?}"),
            }
            sleep(Duration::from_millis(200)).await;
        }
        for host in 0..members {
            self.wait_until_ready(host).await;
        }
        // Wait for gossip to discover the nodes that may join.
        sleep(Duration::from_secs(5)).await;
    }

    /// Submits an operation and returns the response's status and body.
    pub async fn submit_operation(&self, host: usize, body: Value) -> (u16, Value) {
        let response = self.admin(host, Method::POST, "/v1/operations", Some(body)).await;
        let response = response.expect("a response");
        (response.status, serde_json::from_str(&response.text()).expect("JSON"))
    }

    /// Cancels an operation and returns the response's status and body.
    pub async fn cancel_operation(&self, host: usize, id: &str) -> (u16, Value) {
        let path = format!("/v1/operations/{id}");
        let response = self.admin(host, Method::DELETE, &path, None).await.expect("a response");
        (response.status, serde_json::from_str(&response.text()).expect("JSON"))
    }

    pub async fn operation_status(&self, host: usize, id: &str) -> Value {
        let path = format!("/v1/operations/{id}");
        let response = self.admin(host, Method::GET, &path, None).await.expect("a response");
        serde_json::from_str(&response.text()).expect("JSON")
    }

    /// Waits until an operation has finished and returns its final status.
    pub async fn wait_for_operation(&self, host: usize, id: &str) -> Value {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let status = self.operation_status(host, id).await;
            if status["state"] != "running" {
                return status;
            }
            assert!(Instant::now() < deadline, "{id} does not end: {status}");
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Submits an operation and waits for it to finish. Panics if it is rejected or fails.
    pub async fn run_operation(&self, host: usize, body: Value) -> Value {
        let id = body["id"].as_str().expect("an id").to_string();
        let (status, response) = self.submit_operation(host, body).await;
        assert_eq!(status, 200, "{response}");
        let final_status = self.wait_for_operation(host, &id).await;
        assert_eq!(final_status["state"], "done", "{final_status}");
        final_status
    }

    pub fn document(&self, host: usize) -> Option<SealedDocument> {
        let shared = self.hosts[host].shared.borrow().upgrade()?;
        Some(shared.views.load().formed.as_ref()?.ring.sealed().clone())
    }

    /// Returns whether a host's own cluster document lists its node. A node that is stopped or has
    /// no document counts as a member, because it is expected to be one.
    pub fn is_member(&self, host: usize) -> bool {
        let Some(shared) = self.hosts[host].shared.borrow().upgrade() else { return true };
        let document = self.document(host);
        document.is_none_or(|document| document.members.contains_key(&shared.identity.node))
    }

    /// Waits until all `hosts` use the same cluster document, and returns it.
    pub async fn wait_for_same_document(&self, hosts: &[usize]) -> SealedDocument {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let documents: Vec<Option<SealedDocument>> =
                hosts.iter().map(|host| self.document(*host)).collect();
            if let Some(Some(first)) = documents.first()
                && documents.iter().all(|document| document.as_ref() == Some(first))
            {
                return first.clone();
            }
            assert!(Instant::now() < deadline, "the hosts do not converge on one document");
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Returns a node's move metrics since its start, or `None` if it is not running.
    pub fn move_metrics(&self, host: usize) -> Option<MoveMetrics> {
        let shared = self.hosts[host].shared.borrow().upgrade()?;
        let document = self.document(host)?;
        Some(shared.moves.stats.metrics(Some(&document), shared.identity.node))
    }

    /// Returns the total size of a host's SSTables.
    pub fn table_bytes(&self, host: usize) -> u64 {
        let shared = self.hosts[host].shared.borrow().upgrade().expect("the host runs");
        shared.replica.store().stats().table_bytes
    }

    /// Summarizes a partition in a host's store, whether or not the host owns it.
    pub async fn partition_stats(&self, host: usize, partition: Partition) -> PartitionStats {
        let shared = self.hosts[host].shared.borrow().upgrade().expect("the host runs");
        let (store, mut stats) = (shared.replica.store(), PartitionStats::default());
        stats.merkle_sum = shared.replica.merkle().tree().sum(Subtree::from_partition(partition));
        let snapshot = store.snapshot();
        let (first, end) = kvasir::replica::moving::key_range(partition);
        let mut from: Option<TableKey> = Some(first);
        while let Some(start) = from {
            let chunk =
                store.scan(&snapshot, &start, end.as_ref(), SCAN_LIMITS.0, SCAN_LIMITS.1).await;
            let chunk = chunk.expect("a healthy disk");
            for (key, record) in &chunk.entries {
                let set = Record::decode_shared(record).expect("a record").set.encode();
                stats.keys += 1;
                stats.bytes += (key.encoded().len() + set.len()) as u64;
            }
            from = chunk.next;
        }
        stats
    }
}

/// Returns the number of slots that `node` owns, and whether any slot in the cluster is moving.
pub fn owned_slots(document: &Document, node: NodeId) -> (usize, bool) {
    let slots = || document.table.iter().flat_map(|entry| entry.slots.values().flatten());
    let count = slots().filter(|slot| slot.owner == node).count();
    (count, slots().any(|slot| slot.state.is_moving()))
}
