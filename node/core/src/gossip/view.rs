//! The outputs of gossip: member views, events and metrics.

use std::collections::BTreeMap;

use crate::gossip::message::{DocumentId, NotServingCause};
use crate::gossip::profile::{Addresses, HeartbeatVersion, Labels};
use crate::id::{ClusterId, NodeId};
use crate::reclaim::FallbackReport;

/// A member's status according to the local failure detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberStatus {
    Alive,
    /// Its heartbeats are late.
    Suspect,
    /// Its heartbeats stopped, or it announced a shutdown.
    Down,
}

impl MemberStatus {
    pub fn is_up(self) -> bool {
        self != Self::Down
    }

    pub const ALL: [Self; 3] = [Self::Alive, Self::Suspect, Self::Down];

    /// Returns the name used in metrics and API responses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct MemberView {
    pub id: NodeId,
    pub is_local: bool,
    /// Nil if the member has no cluster yet.
    pub cluster: ClusterId,
    pub addresses: Addresses,
    pub labels: Labels,
    pub version: String,
    pub heartbeat: HeartbeatVersion,
    /// Chosen randomly at its current boot.
    pub nonce: u64,
    pub status: MemberStatus,
    pub phi: f64,
    /// When `status` last changed, on the caller's clock.
    pub since_ms: u64,
    /// The member announced a graceful shutdown.
    pub leaving: bool,
    /// The rollback mark in its newest heartbeat.
    pub mark: u64,
    /// The highest mark seen from the member. Exceeds `mark` after a rollback.
    pub remembered_mark: u64,
    pub document: Option<DocumentId>,
    pub generation: u64,
    /// The last generation in which it held fallback replicas.
    pub fallback_report: FallbackReport,
    /// Its reported reason for serving no data.
    pub not_serving: Option<NotServingCause>,
    pub has_fallback_replicas: bool,
    /// Its disk is full, so it stores no new values.
    pub disk_full: bool,
}

impl MemberView {
    /// Whether the member's replicas count towards quorums.
    pub fn is_serving(&self) -> bool {
        self.status.is_up() && self.not_serving.is_none()
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum GossipEvent {
    Joined(NodeId),
    Changed {
        id: NodeId,
        from: MemberStatus,
        to: MemberStatus,
    },
    Restarted {
        id: NodeId,
        boot: u64,
    },
    /// A member was down for too long and is not in the cluster document.
    Forgotten(NodeId),
    /// Two processes claim one node ID, so a volume was cloned. Reported once per boot.
    Cloned {
        id: NodeId,
        /// Boot number and peer address of the process that the member list keeps.
        listed: (u64, String),
        /// Boot number and peer address of the other process.
        other: (u64, String),
    },
    /// Another process, at `address`, claims this node's ID with the same or a higher boot number.
    /// Either the volume was cloned, or it was rolled back and the cluster remembers a later boot.
    /// After a rollback, the caller raises its boot number above `boot` and calls
    /// [`crate::gossip::Gossip::adopt_boot`].
    OwnIdInUse {
        boot: u64,
        address: String,
    },
    /// The other process with this node's ID keeps sending heartbeats, so the volume was cloned.
    /// The cluster prefers the other process, and this one must stop serving. Reported once.
    DuplicateProcess {
        boot: u64,
        address: String,
    },
    /// A member sent a rollback mark below the remembered one, so its volume was restored to an
    /// older state. Reported once per boot of that member.
    MarkBehind {
        id: NodeId,
        /// The mark in its heartbeat.
        heard: u64,
        remembered: u64,
    },
    /// A peer considered this node suspect or down, and the refutation counter was raised.
    Refuted {
        accuser: NodeId,
        refutation: u32,
    },
    /// A node of another cluster contacted this one. Reported once per cluster.
    Foreign {
        cluster: ClusterId,
        address: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GossipRejection {
    /// It belongs to another cluster.
    Foreign,
    /// The sender in the message is not the connection's peer.
    SenderMismatch,
    /// A string is too long, or the rows cannot be decoded.
    Malformed,
    /// The message exceeds a size limit.
    Oversize,
    /// The member list is full.
    Full,
    /// The sender was superseded by another process with the same node ID.
    Superseded,
}

impl GossipRejection {
    pub const ALL: [Self; 6] = [
        Self::Foreign,
        Self::SenderMismatch,
        Self::Malformed,
        Self::Oversize,
        Self::Full,
        Self::Superseded,
    ];

    /// Returns the metric label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Foreign => "foreign",
            Self::SenderMismatch => "not_its_sender",
            Self::Malformed => "malformed",
            Self::Oversize => "oversize",
            Self::Full => "full",
            Self::Superseded => "superseded",
        }
    }
}

/// The kinds of [`GossipEvent`] that need an administrator's attention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Alarm {
    Foreign,
    Cloned,
    OwnIdInUse,
    DuplicateProcess,
    MarkBehind,
}

impl Alarm {
    pub const ALL: [Self; 5] =
        [Self::Foreign, Self::Cloned, Self::OwnIdInUse, Self::DuplicateProcess, Self::MarkBehind];

    /// Returns the metric label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Foreign => "foreign",
            Self::Cloned => "cloned",
            Self::OwnIdInUse => "own_id_in_use",
            Self::DuplicateProcess => "twin",
            Self::MarkBehind => "mark_behind",
        }
    }

    pub(super) fn from_event(event: &GossipEvent) -> Option<Self> {
        match event {
            GossipEvent::Foreign { .. } => Some(Self::Foreign),
            GossipEvent::Cloned { .. } => Some(Self::Cloned),
            GossipEvent::OwnIdInUse { .. } => Some(Self::OwnIdInUse),
            GossipEvent::DuplicateProcess { .. } => Some(Self::DuplicateProcess),
            GossipEvent::MarkBehind { .. } => Some(Self::MarkBehind),
            GossipEvent::Joined(_)
            | GossipEvent::Changed { .. }
            | GossipEvent::Restarted { .. }
            | GossipEvent::Forgotten(_)
            | GossipEvent::Refuted { .. } => None,
        }
    }
}

/// Counts since the start, for metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GossipCounters {
    /// Messages returned for sending.
    pub sent: u64,
    pub received: u64,
    pub refused: BTreeMap<GossipRejection, u64>,
    /// Pings of suspects, on behalf of this node or others.
    pub pings: u64,
    /// Indirect probes sent to helpers.
    pub probes: u64,
    /// Heartbeats relayed to the requesters of indirect probes.
    pub relayed: u64,
    /// Refuted suspicions of this node.
    pub refutations: u64,
    pub alarms: BTreeMap<Alarm, u64>,
    pub changes: BTreeMap<(MemberStatus, MemberStatus), u64>,
    /// Events dropped because the queue was full.
    pub events_dropped: u64,
}
