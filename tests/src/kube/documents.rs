//! Records the cluster documents that a node goes through, and checks the replica placement in
//! each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::ring::document::member::Member;
use kvasir_core::ring::{OperationRecord, PartitionEntry};
use serde::Deserialize;

use super::forward::PortForward;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A cluster document as the admin API returns it, without its secret.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Document {
    pub epoch: u64,
    pub members: BTreeMap<NodeId, Member>,
    /// The replication factor of each data center.
    pub replication: BTreeMap<String, u32>,
    /// Owners of each partition, by index.
    pub table: Vec<PartitionEntry>,
    /// Requested operations, by ID.
    pub operations: BTreeMap<String, OperationRecord>,
}

#[derive(Deserialize)]
struct DocumentResponse {
    document: Document,
}

impl Document {
    /// Fetches the document from the node in this pod, or panics.
    pub fn fetch(namespace: &str, pod: &str) -> Self {
        let admin = PortForward::to(namespace, &format!("pod/{pod}"), 9098);
        let output = admin.curl("/v1/cluster/document", &[]);
        let response: Result<DocumentResponse, _> = serde_json::from_str(&output.out);
        response.unwrap_or_else(|error| panic!("{pod}: {error}: {output:?}")).document
    }

    pub fn owners(&self) -> Vec<BTreeSet<NodeId>> {
        let owners = |entry: &PartitionEntry| {
            entry.slots.values().flatten().map(|slot| slot.owner).collect::<BTreeSet<_>>()
        };
        self.table.iter().map(owners).collect()
    }

    /// Returns the number of replicas that a node owns.
    pub fn owned(&self, node: NodeId) -> usize {
        self.owners().iter().filter(|owners| owners.contains(&node)).count()
    }

    /// Asserts that each data center has all replicas of each partition, on distinct machines, both
    /// now and once every move has finished.
    fn assert_placement(&self) {
        for (number, entry) in self.table.iter().enumerate() {
            let datacenters: Vec<&String> = entry.slots.keys().collect();
            assert_eq!(
                datacenters,
                self.replication.keys().collect::<Vec<_>>(),
                "epoch {}",
                self.epoch
            );
            for (datacenter, slots) in &entry.slots {
                let now = slots.iter().map(|slot| slot.owner).collect::<Vec<_>>();
                let after_moves = slots
                    .iter()
                    .map(|slot| slot.state.successor().map_or(slot.owner, |next| next.node))
                    .collect();
                for owners in [now, after_moves] {
                    let machines: BTreeSet<&str> =
                        owners.iter().map(|id| self.members[id].machine.as_str()).collect();
                    let context = format!("epoch {}, partition {number}, {datacenter}", self.epoch);
                    assert_eq!(
                        machines.len(),
                        self.replication[datacenter] as usize,
                        "{context}: {slots:?}"
                    );
                    assert_eq!(owners.len(), machines.len(), "{context}: {slots:?}");
                }
            }
        }
    }
}

/// Collects every document observed on a node, by epoch.
pub struct DocumentWatcher {
    seen: Arc<Mutex<BTreeMap<u64, Document>>>,
    stopped: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl DocumentWatcher {
    /// Starts polling the node in a pod. Nothing more is observed once that pod is gone.
    pub fn watch(namespace: &str, pod: &str) -> Self {
        let seen = Arc::new(Mutex::new(BTreeMap::new()));
        let stopped = Arc::new(AtomicBool::new(false));
        let admin = PortForward::to(namespace, &format!("pod/{pod}"), 9098);
        let (all, stop) = (Arc::clone(&seen), Arc::clone(&stopped));
        let thread = std::thread::spawn(move || {
            while !stop.load(Ordering::SeqCst) {
                let output = admin.curl("/v1/cluster/document", &[]);
                if let Ok(response) = serde_json::from_str::<DocumentResponse>(&output.out) {
                    let document = response.document;
                    all.lock().expect("no panic").insert(document.epoch, document);
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        });
        Self { seen, stopped, thread }
    }

    pub fn snapshot(&self) -> BTreeMap<u64, Document> {
        self.seen.lock().expect("no panic").clone()
    }

    /// Stops polling and checks the replica placement in every document. Panics on a violation, or
    /// if too few documents were observed.
    pub fn finish_and_check(self) -> BTreeMap<u64, Document> {
        self.stopped.store(true, Ordering::SeqCst);
        self.thread.join().expect("no panic");
        let seen = std::mem::take(&mut *self.seen.lock().expect("no panic"));
        seen.values().for_each(Document::assert_placement);
        println!("{} documents, each with every replica on its own machine", seen.len());
        assert!(seen.len() > 5, "{:?}", seen.keys());
        seen
    }
}
