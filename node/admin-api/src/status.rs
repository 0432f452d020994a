//! `GET /v1/status`: the cluster as one node sees it.
//!
//! The response begins with whether the data is safe ([`Safety`]). The rest gives the details: the
//! cluster document, the partitions, and one row per node in the document or in gossip.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{
    DatacenterStatus, FeatureLevelStatus, JournalStatus, Loss, OperationStatus, PartitionHealth,
    RecoverRequest, Safety, SharedMachine, Verdict,
};
use kvasir_core::gossip;
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::{BucketSettings, Durability, MemberState, Mode, RestoreLocks};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    pub safety: Safety,
    /// The responding node.
    pub answered_by: NodeId,
    /// The responding node's software version.
    pub server_version: String,
    /// The cluster; none before it is formed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterStatus>,
    pub partitions: PartitionHealth,
    /// Replicas that share a machine. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_machines: Vec<SharedMachine>,
    /// Every node in the cluster document or in gossip, ordered by ID.
    pub nodes: Vec<NodeStatus>,
    /// Unfinished operations.
    #[serde(default)]
    pub operations: Vec<OperationStatus>,
    /// TLS on the responding node. `None` if all its connections are plaintext.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsStatus>,
    /// Access control on the responding node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessStatus>,
    /// `None` before the cluster is formed. Nodes before 0.9 do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<FeatureLevelStatus>,
    /// Present if a Redis database has the mode `serial`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub journal: Option<JournalStatus>,
    /// Whether the responding node is not ready because it has lost its peers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cut_off: bool,
    /// How many milliseconds each wrong clock is ahead of the cluster time, or behind if negative.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub wrong_clocks: BTreeMap<NodeId, i64>,
    /// Empty unless the members are in several data centers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub datacenters: Vec<DatacenterStatus>,
    /// The members whose missing replicas have too few sources to be recreated without loss.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub losses: BTreeMap<NodeId, Loss>,
    /// Set if the cluster can go on only when members return, or with this request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoverRequest>,
    /// The most urgent thing to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Advice>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advice {
    pub text: String,
    /// The command that the text leads up to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

/// The access rules in effect on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AccessStatus {
    /// Fingerprint of the loaded access file. Absent if the node runs without access control.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// Whether clients without credentials can reach any data.
    pub anonymous: bool,
    /// Whether the file on disk is invalid, so that an older one is in effect.
    pub reload_failed: bool,
}

impl AccessStatus {
    pub fn fingerprint(text: &str) -> String {
        TlsStatus::fingerprint(text)
    }
}

/// The TLS levels and certificates of the responding node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TlsStatus {
    /// The TLS level of each port: `off`, `prefer` or `require`.
    pub levels: BTreeMap<String, String>,
    /// The issuer of the node's certificate.
    pub issuer: String,
    /// When the node's certificate expires, in Unix seconds.
    pub expires: u64,
    /// The earliest expiry of a trusted CA, in Unix seconds.
    pub authority_expires: u64,
    /// Fingerprint of the node's certificate.
    pub certificate: String,
    /// Fingerprint of the trusted CAs.
    pub authorities: String,
    /// Peer connections that are plaintext or unauthenticated.
    pub plain_peers: u64,
    /// Whether the files on disk are invalid, so that older ones are in effect.
    pub reload_failed: bool,
}

impl TlsStatus {
    /// Returns the first eight bytes of the text's SHA-256, in hexadecimal.
    pub fn fingerprint(certificates: &str) -> String {
        hex::encode(&Sha256::digest(certificates)[..8])
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterStatus {
    /// Never changes.
    pub cluster_id: ClusterId,
    pub cluster_name: String,
    /// Epoch of the document that the responding node uses.
    pub epoch: u64,
    /// The hash of that cluster document, in hexadecimal.
    pub document_hash: String,
    /// Whether every member that is up uses the same cluster document as the responding node.
    pub settled: bool,
    pub members: u32,
    /// Members that are up (alive or suspect).
    pub members_up: u32,
    /// The replication factor of each data center.
    pub replication: BTreeMap<String, u32>,
    /// log2 of the number of partitions.
    pub partition_bits: u8,
    pub defaults: DefaultsStatus,
    /// Unfinished restores.
    #[serde(default, skip_serializing_if = "RestoreLocks::is_empty")]
    pub restores: RestoreLocks,
}

/// Settings of undeclared buckets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DefaultsStatus {
    pub r: ConsistencyLevel,
    pub w: ConsistencyLevel,
    /// Whether fallback replicas count.
    pub sloppy: bool,
    pub durability: Durability,
    pub mode: Mode,
}

impl From<&BucketSettings> for DefaultsStatus {
    fn from(settings: &BucketSettings) -> Self {
        Self {
            r: settings.r,
            w: settings.w,
            sloppy: settings.sloppy,
            durability: settings.durability,
            mode: settings.mode,
        }
    }
}

/// A node's state according to the failure detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Liveness {
    /// Heartbeats arrive on time.
    Alive,
    /// Heartbeats are late, but the node still counts as up.
    Suspect,
    /// Heartbeats have stopped, or the node announced its shutdown.
    Down,
    /// The node is in the cluster document but has never appeared in gossip.
    Unheard,
}

impl From<gossip::MemberStatus> for Liveness {
    fn from(status: gossip::MemberStatus) -> Self {
        match status {
            gossip::MemberStatus::Alive => Self::Alive,
            gossip::MemberStatus::Suspect => Self::Suspect,
            gossip::MemberStatus::Down => Self::Down,
        }
    }
}

impl Liveness {
    /// Whether the node receives requests and its replicas count as reachable.
    pub fn is_up(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeStatus {
    pub id: NodeId,
    pub liveness: Liveness,
    /// Milliseconds since `liveness` changed; none for `unheard`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
    /// The membership state. `None` if the node is not in the cluster document.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberState>,
    /// Address of the HTTP API. This, `peer` and `admin` are `host:port`, or empty if unknown.
    pub http: String,
    pub peer: String,
    pub admin: String,
    pub machine: String,
    pub rack: String,
    pub zone: String,
    pub datacenter: String,
    /// The node's intended share of the data, relative to the other nodes' weights.
    pub weight: u32,
    /// The member's configured location and weight, where they differ from the fields above.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub configured: BTreeMap<String, String>,
    /// Whether a recovery has given the node up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub given_up: bool,
    /// The number of partition replicas that the node owns.
    pub partitions: u32,
    /// `partitions` as a fraction of all partition replicas, from 0 to 1.
    pub owned: f64,
    /// Epoch of the document that the node last reported using.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<u64>,
    /// The rollback mark that the node last reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<u64>,
    /// The generation that the node last reported. It is 0 until a new member serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// The failure detector's suspicion level: -log10 of the probability that the node is alive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phi: Option<f64>,
    /// The software version; empty when unknown.
    pub version: String,
    /// The reported reason why a running node serves no data. Its replicas count as missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_serving: Option<gossip::NotServingCause>,
    /// How many replicas the node reported as lost, if it was asked and responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_replicas: Option<u32>,
    /// The node holds fallback replicas, and must not be removed until they are delivered.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_copies: bool,
    /// The node's disk is full. It accepts deletes, but stores no new values.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
    /// Storage and load metrics. Set only for the responding node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<NodeLoad>,
    /// Key count and disk space, if they were requested and the node responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<kvasir_core::usage::NodeUsage>,
}

impl NodeStatus {
    pub fn is_rolled_back(&self) -> bool {
        self.liveness.is_up() && self.not_serving == Some(gossip::NotServingCause::NeedsRebuild)
    }
}

/// Storage and load metrics of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeLoad {
    /// Bytes of SSTables and commit logs on disk.
    pub disk_bytes: u64,
    /// Bytes of writes in memtables, not yet flushed.
    pub memory_bytes: u64,
    /// Free bytes on its volume, once known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_bytes: Option<u64>,
    /// Size of the volume, once known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_bytes: Option<u64>,
    /// Why writes are refused, if they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// Corruption found on the disk, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<DiskDamage>,
    /// Data held for owners that are or were down. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handoff: Option<HandoffLoad>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reclaim: Option<ReclaimLoad>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pressure: Option<PressureLoad>,
}

/// A node's client load and its limits, summed over all workers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PressureLoad {
    pub connections: u64,
    pub connections_max: u64,
    /// Client requests in flight. A batch counts as 16.
    pub requests: u64,
    pub requests_max: u64,
    /// Client requests rejected without being run, since startup.
    pub requests_refused: u64,
    /// Bytes of buffered request bodies.
    pub body_bytes: u64,
    pub body_max_bytes: u64,
    /// Bytes of responses that clients have not read yet.
    #[serde(default)]
    pub answer_bytes: u64,
    /// Requests are rejected while `answer_bytes` exceeds this limit.
    #[serde(default)]
    pub answer_max_bytes: u64,
    /// Bytes of replies that peers have not read yet.
    #[serde(default)]
    pub reply_bytes: u64,
    #[serde(default)]
    pub reply_max_bytes: u64,
    /// Bytes of requests to peers that await a reply.
    #[serde(default)]
    pub call_bytes: u64,
    /// The limit of `call_bytes`, for the currently known members.
    #[serde(default)]
    pub call_max_bytes: u64,
    /// Workers that are lagging, and reject most new requests until they catch up.
    pub workers_behind: u64,
    /// The largest lag of any worker.
    pub late_ms: u64,
    /// The process's file descriptor limit, which includes connections.
    pub descriptors_max: u64,
    /// The combined memory limit of queues, buffers and caches.
    pub memory_max_bytes: u64,
}

/// Progress of tombstone reclaim in the partitions for which one node runs it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReclaimLoad {
    /// The node's generation: a cluster-wide counter that shows when no older write is in flight.
    pub generation: u64,
    /// Tombstones found by the node's last scan of these partitions.
    pub tombstones: u64,
    /// Keys whose tombstones or causal context entries all owners have confirmed as erasable. They
    /// are erased once the generation has advanced far enough.
    pub waiting: u64,
    /// Deleted and expired keys that are not erased yet.
    #[serde(default)]
    pub backlog: u64,
    /// The size of the backlog, estimated from the last scan.
    #[serde(default)]
    pub backlog_bytes: u64,
    /// The delay added to each write through this node because reclaim is falling behind.
    #[serde(default)]
    pub write_delay_ms: u64,
    /// Tombstones erased since startup.
    pub erased: u64,
    /// Causal context entries of long-retired actors that were dropped since startup.
    #[serde(default)]
    pub folded_rows: u64,
    /// Members that block further erasing. Empty while reclaim makes progress.
    pub held_up_by: Vec<ReclaimBlocker>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReclaimBlocker {
    pub node: NodeId,
    /// One of `unheard` (no heartbeat since this node started), `generation` (its generation lags),
    /// `copies` (it holds fallback replicas) or `document` (it uses another cluster document).
    pub why: String,
}

/// Corrupted files that a node has found. Other replicas serve reads of a lost range.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DiskDamage {
    /// SSTables quarantined since startup. Their reports are in the `quarantine` directory.
    pub quarantined_tables: u64,
    /// Corrupted SSTables that are still in use because they could not be quarantined yet.
    pub damaged_tables: u64,
    /// Key ranges in which this node may be missing writes. They persist across restarts.
    pub lost_ranges: u64,
}

/// Fallback replicas and hints that a node holds for other nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HandoffLoad {
    /// Writes that counted towards a sloppy quorum and have not reached all their owners yet.
    #[serde(rename = "standInCopies")]
    pub fallback_replicas: u64,
    #[serde(rename = "standInBytes")]
    pub fallback_bytes: u64,
    /// Hints, each of which notes that an owner missed a write that other owners have.
    pub hints: u64,
    pub hint_bytes: u64,
    /// The error, if counting the fallback replicas left by an earlier boot failed. Until the count
    /// succeeds, this node neither accepts nor delivers fallback replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

impl Status {
    pub(crate) fn members(&self) -> impl Iterator<Item = &NodeStatus> {
        self.nodes.iter().filter(|node| node.member.is_some())
    }

    /// Whether every member of a new cluster has begun to serve. The verdict alone does not say
    /// so, since it counts the replicas of a member that is still starting.
    pub fn has_started(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.settled)
            && self.safety.verdict == Verdict::Safe
            && self.members().all(|member| member.generation != Some(0))
    }

    /// Whether a new member is up and about to serve.
    pub fn has_starting_member(&self) -> bool {
        self.members().any(|member| {
            member.liveness.is_up() && member.generation == Some(0) && !member.is_rolled_back()
        })
    }

    /// The first line of `kvasir status`: name, verdict and sentence.
    pub fn headline(&self) -> String {
        let label = self.safety.verdict.label();
        match &self.cluster {
            Some(cluster) => format!("{}  {label}  {}", cluster.cluster_name, self.safety.sentence),
            None => format!("{label}  {}", self.safety.sentence),
        }
    }

    /// The second line of `kvasir status`, or `None` before the cluster is formed.
    pub fn summary(&self) -> Option<String> {
        let cluster = self.cluster.as_ref()?;
        let replicas = match cluster.replication.len() {
            1 => cluster.replication.values().sum::<u32>().to_string(),
            _ => cluster
                .replication
                .iter()
                .map(|(name, replicas)| format!("{name}:{replicas}"))
                .collect::<Vec<_>>()
                .join("+"),
        };
        let settled = if cluster.settled { "settled" } else { "spreading" };
        Some(format!(
            "nodes {} ({} up)   n/r/w {replicas}/{}/{}   ring epoch {} {settled}   partitions {} \
             ({} under-replicated, {} without quorum, {} moving)",
            cluster.members,
            cluster.members_up,
            cluster.defaults.r,
            cluster.defaults.w,
            cluster.epoch,
            self.partitions.total,
            self.partitions.under_replicated,
            self.partitions.no_quorum,
            self.partitions.moving,
        ))
    }
}
