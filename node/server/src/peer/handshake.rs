//! Peer handshake: each side's first frame (hello) and last frame (close reason).
//!
//! The connecting side sends its hello first. The other side validates it and responds with its
//! own, which is validated in turn. A side that refuses sends a close reason with a stable code and
//! closes. Nothing else is read before a valid hello.
//!
//! A peer is refused if it:
//! - belongs to another cluster (a node without a cluster may talk to any);
//! - does not support the cluster's feature level, or sends an invalid hello;
//! - has this node's id. That means a cloned volume, and both copies would assign dots and vote
//!   under one name. A node that dials itself through its seed list is refused without an alarm.
//!
//! If two other processes share an id, only the one that gossip lists may send data while it is
//! alive. Gossip and consensus have their own rules for this case.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::ring::FeatureLevel;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::body::{decode, encode};
use super::frame::{self, Class, Frame, FrameKind, Header};

/// The oldest peer protocol that this release speaks. A protocol has the number of its feature level.
pub const PROTOCOL_MIN: u8 = FeatureLevel::OLDEST.0;
/// The peer protocol of this release.
pub const PROTOCOL_MAX: u8 = FeatureLevel::LATEST.0;
/// Maximum accepted body size of a hello or close frame.
pub const HELLO_MAX_BYTES: usize = 1024;

/// The identity that a node sends when a connection opens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Follows the feature level of the node's cluster.
    pub protocol_min: u8,
    pub protocol_max: u8,
    /// Nil until the node joins a cluster.
    pub cluster: ClusterId,
    pub node: NodeId,
    /// Random per boot. Distinguishes a node that dialed itself from a cloned volume.
    pub boot_nonce: u64,
    /// The boot number, incremented and synced at every start.
    pub boot: u64,
    /// Epoch of the node's newest cluster document; 0 if it has none.
    pub epoch: u64,
    /// Hash of that document; zeroes when it has none.
    pub document_hash: [u8; 32],
    pub class: Class,
    /// Human-readable version of the build.
    pub version: String,
}

impl Hello {
    /// Returns the hello of a node that has not joined a cluster.
    pub fn blank(node: NodeId, boot_nonce: u64, boot: u64) -> Self {
        Self {
            protocol_min: PROTOCOL_MIN,
            protocol_max: PROTOCOL_MAX,
            cluster: ClusterId::nil(),
            node,
            boot_nonce,
            boot,
            epoch: 0,
            document_hash: [0; 32],
            class: Class::Data,
            version: env!("CARGO_PKG_VERSION").to_string(),
        }
    }

    /// Validates the peer's hello. Returns the protocol version to use, or the reason to close.
    pub fn negotiate(&self, other: &Self) -> Result<u8, CloseReason> {
        let (low, high) =
            (self.protocol_min.max(other.protocol_min), self.protocol_max.min(other.protocol_max));
        if other.node.is_nil() {
            return Err(CloseReason::InvalidHello);
        }
        // A clone with its own identity keeps the IDs of the nodes.
        if other.node == self.node && !self.is_of_other_cluster(other) {
            return Err(if other.boot_nonce == self.boot_nonce {
                CloseReason::SelfConnection
            } else {
                CloseReason::OwnId
            });
        }
        self.check_cluster(other)?;
        if low > high {
            return Err(CloseReason::Protocol { min: self.protocol_min, max: self.protocol_max });
        }
        Ok(high)
    }

    fn is_of_other_cluster(&self, other: &Self) -> bool {
        !self.cluster.is_nil() && !other.cluster.is_nil() && self.cluster != other.cluster
    }

    /// Checks what a new cluster document can change while a connection is open.
    fn check_cluster(&self, other: &Self) -> Result<(), CloseReason> {
        if self.is_of_other_cluster(other) {
            return Err(CloseReason::OtherCluster { cluster: self.cluster });
        }
        let (supported, required) =
            (FeatureLevel(other.protocol_max), FeatureLevel(self.protocol_min));
        if supported < required { Err(CloseReason::TooOld { supported, required }) } else { Ok(()) }
    }

    /// Encodes the hello as a frame for a connection of this class.
    pub fn frame(&self, class: Class) -> bytes::Bytes {
        let body = encode(&Self { class, ..self.clone() });
        frame::encode(&Header::plain(FrameKind::Hello, class), &body)
            .expect("a hello is far below the longest frame")
    }

    /// Parses the peer's first frame. Fails with the close reason that the peer sent instead, or
    /// with [`CloseReason::InvalidHello`].
    pub fn parse(frame: &Frame) -> Result<Self, CloseReason> {
        if frame.body.len() > HELLO_MAX_BYTES {
            return Err(CloseReason::InvalidHello);
        }
        match frame.header.kind {
            FrameKind::Hello => match decode::<Self>(&frame.body) {
                Ok(hello) if hello.class == frame.header.class => Ok(hello),
                _ => Err(CloseReason::InvalidHello),
            },
            FrameKind::Close => Err(CloseReason::parse(frame)),
            FrameKind::Request | FrameKind::Reply | FrameKind::Notice => {
                Err(CloseReason::InvalidHello)
            }
        }
    }
}

/// The reason for closing a connection. It implies that nothing was applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CloseReason {
    /// The other side belongs to another cluster. Check seeds and addresses.
    #[error("the refusing node belongs to another cluster, {cluster}")]
    OtherCluster { cluster: ClusterId },
    /// No protocol version in common. Upgrade one side at a time, without skipping a version.
    #[error("no common protocol version: the refusing node supports {min} to {max}")]
    Protocol { min: u8, max: u8 },
    /// Two live nodes share an id because a volume was cloned. Stop one and empty its volume.
    #[error("both nodes have the same node id: a volume was cloned")]
    OwnId,
    /// The node dialed itself. Harmless.
    #[error("the node connected to itself")]
    SelfConnection,
    /// The first bytes were not a valid hello, or arrived too late.
    #[error("the connection did not begin with a handshake")]
    InvalidHello,
    /// An invalid frame arrived after the handshake.
    #[error("framing was lost")]
    FramingLost,
    /// Too many connections. Retry later.
    #[error("the refusing node has too many connections")]
    Busy,
    /// The node is shutting down. Use another node.
    #[error("the node that closed the connection is shutting down")]
    Draining,
    /// The node at this address is not the expected one.
    #[error("a different node is listening at this address")]
    OtherNode,
    /// A volume was cloned, and only the live process with the later boot may send data.
    #[error("another process with the same node id is running: a volume was cloned")]
    DuplicateProcess,
    /// Never sent as such, since the peer could not decode it.
    #[error(
        "the peer runs a version before 0.{required}, which this node cannot share a cluster with: \
         upgrade it to 0.{required}"
    )]
    TooOld { supported: FeatureLevel, required: FeatureLevel },
}

impl CloseReason {
    /// The stable codes, in the order of [`CloseReason::index`].
    pub const CODES: [&'static str; 10] = [
        "other_cluster",
        "protocol_version",
        "own_id",
        "self",
        "garbage",
        "framing_lost",
        "busy",
        "draining",
        "other_node",
        "twin",
    ];

    pub fn index(&self) -> usize {
        match self {
            Self::OtherCluster { .. } => 0,
            Self::Protocol { .. } | Self::TooOld { .. } => 1,
            Self::OwnId => 2,
            Self::SelfConnection => 3,
            Self::InvalidHello => 4,
            Self::FramingLost => 5,
            Self::Busy => 6,
            Self::Draining => 7,
            Self::OtherNode => 8,
            Self::DuplicateProcess => 9,
        }
    }

    pub fn code(&self) -> &'static str {
        Self::CODES[self.index()]
    }

    /// Whether the cause needs an administrator's attention.
    pub fn is_alarming(&self) -> bool {
        !matches!(self, Self::SelfConnection | Self::Busy | Self::Draining)
    }

    pub fn frame(&self, class: Class) -> bytes::Bytes {
        if let Self::TooOld { required, .. } = self {
            return Self::Protocol { min: required.0, max: PROTOCOL_MAX }.frame(class);
        }
        frame::encode(&Header::plain(FrameKind::Close, class), &encode(self))
            .expect("a close reason is far below the longest frame")
    }

    /// Returns what to send to a peer whose `hello` is refused for this reason.
    ///
    /// A member that is too old, and behind `own`, has missed a raise of the level. To it, a refused
    /// protocol looks like a network partition, in which it accepts writes that would be lost. It
    /// stops serving only when its seeds belong to another cluster, so that is what it is told.
    ///
    /// A version before the oldest level is not told so. It has missed a full stop, so its volume is
    /// current, and it would advise its user to empty that.
    fn addressed_to(self, hello: &Hello, own: &Hello) -> Self {
        match self {
            Self::TooOld { supported, .. }
                if supported >= FeatureLevel::OLDEST
                    && !hello.cluster.is_nil()
                    && hello.epoch < own.epoch =>
            {
                Self::OtherCluster { cluster: ClusterId::nil() }
            }
            other => other,
        }
    }

    /// Parses a close frame. One that does not decode yields [`CloseReason::InvalidHello`].
    pub fn parse(frame: &Frame) -> Self {
        decode(&frame.body).unwrap_or(Self::InvalidHello)
    }

    /// Restates a peer's refusal of `sent` if the cause is that the peer is too old.
    pub(super) fn in_response_to(self, sent: &Hello) -> Self {
        match self {
            Self::Protocol { max, .. } if max < sent.protocol_min => Self::TooOld {
                supported: FeatureLevel(max),
                required: FeatureLevel(sent.protocol_min),
            },
            other => other,
        }
    }
}

/// This node's current hello, and what it has seen of its peers' hellos. All workers share it.
#[derive(Clone)]
pub struct LocalHello {
    /// Replaced when the node joins a cluster or receives a newer document.
    current: Arc<ArcSwap<Hello>>,
    /// How many hellos each peer has sent.
    counts: Arc<Mutex<BTreeMap<NodeId, u64>>>,
    /// When nodes of a cluster were last refused as too old.
    too_old: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
}

/// Maximum number of peers whose hellos are counted. Beyond it, all counts are reset.
const TRACKED_PEERS_MAX: usize = 4_096;
/// A refused node gossips with random members, so it may connect to this one only rarely.
const REFUSAL_MEMORY: Duration = Duration::from_secs(600);

impl LocalHello {
    pub fn new(hello: Hello) -> Self {
        let current = Arc::new(ArcSwap::from_pointee(hello));
        Self { current, counts: Arc::default(), too_old: Arc::default() }
    }

    pub fn hello(&self) -> Arc<Hello> {
        self.current.load_full()
    }

    pub fn node(&self) -> NodeId {
        self.current.load().node
    }

    /// Sets the cluster and cluster document that later hellos announce. Existing connections stay
    /// open, unless their peer turns out to belong to another cluster.
    pub fn set_document(&self, cluster: ClusterId, epoch: u64, document_hash: [u8; 32]) {
        self.current.rcu(|old| Hello { cluster, epoch, document_hash, ..(**old).clone() });
    }

    /// Refuses peers that do not support `level`, also on connections that are open.
    pub fn require_level(&self, level: FeatureLevel) {
        let protocol_min = level.0.max(PROTOCOL_MIN);
        self.current.rcu(|old| Hello { protocol_min, ..(**old).clone() });
    }

    /// Returns what to send to a peer that has connected with `hello`, and is refused for `reason`.
    pub(super) fn refuse(&self, hello: &Hello, reason: CloseReason) -> CloseReason {
        let mut too_old = self.too_old.lock().unwrap_or_else(PoisonError::into_inner);
        too_old.retain(|_, at| at.elapsed() < REFUSAL_MEMORY);
        let is_too_old = matches!(reason, CloseReason::TooOld { .. }) && !hello.cluster.is_nil();
        if is_too_old && too_old.len() < TRACKED_PEERS_MAX {
            too_old.insert(hello.node, Instant::now());
        }
        reason.addressed_to(hello, &self.hello())
    }

    /// Returns the nodes of any cluster whose last hello was too old, and came lately.
    pub fn refused_as_too_old(&self) -> Vec<NodeId> {
        let too_old = self.too_old.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = too_old.iter().filter(|(_, at)| at.elapsed() < REFUSAL_MEMORY);
        recent.map(|(node, _)| *node).collect()
    }

    /// Records that `node` connected to this node, which shows that it is up.
    pub(super) fn record_hello(&self, node: NodeId) {
        self.too_old.lock().unwrap_or_else(PoisonError::into_inner).remove(&node);
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        if counts.len() >= TRACKED_PEERS_MAX && !counts.contains_key(&node) {
            counts.clear();
        }
        *counts.entry(node).or_default() += 1;
    }

    /// Returns how often `node` has connected to this node.
    pub(super) fn hello_count(&self, node: NodeId) -> u64 {
        let counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        counts.get(&node).copied().unwrap_or(0)
    }

    /// Checks that a connected peer is still of this cluster and its feature level.
    pub fn check_cluster(&self, other: &Hello) -> Result<(), CloseReason> {
        self.current.load().check_cluster(other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(node: u8, boot_nonce: u64, cluster: u8) -> Hello {
        let cluster = ClusterId::from_bytes([cluster; 16]);
        Hello { cluster, ..Hello::blank(NodeId::from_bytes([node; 16]), boot_nonce, 1) }
    }

    #[test]
    fn handshake_checks_cluster_version_and_node_id() {
        let me = hello(1, 7, 9);
        assert_eq!(me.negotiate(&hello(2, 8, 9)), Ok(PROTOCOL_MAX));
        assert_eq!(me.negotiate(&hello(2, 8, 0)), Ok(PROTOCOL_MAX), "blank may join");
        assert_eq!(hello(1, 7, 0).negotiate(&hello(2, 8, 9)), Ok(PROTOCOL_MAX));
        assert_eq!(
            me.negotiate(&hello(2, 8, 8)),
            Err(CloseReason::OtherCluster { cluster: me.cluster })
        );
        assert_eq!(me.negotiate(&hello(1, 7, 9)), Err(CloseReason::SelfConnection));
        assert_eq!(me.negotiate(&hello(1, 8, 9)), Err(CloseReason::OwnId));
        assert_eq!(me.negotiate(&hello(0, 8, 9)), Err(CloseReason::InvalidHello));
        for (min, max) in [(PROTOCOL_MAX + 1, PROTOCOL_MAX + 1), (0, 0)] {
            let other = Hello { protocol_min: min, protocol_max: max, ..hello(2, 8, 9) };
            assert_eq!(me.negotiate(&other).unwrap_err().code(), "protocol_version");
        }
        let newer = Hello { protocol_max: PROTOCOL_MAX + 3, ..hello(2, 8, 9) };
        assert_eq!(me.negotiate(&newer), Ok(PROTOCOL_MAX));
    }

    #[test]
    fn handshake_frames_round_trip_and_codes_are_distinct() {
        let me = hello(1, 7, 9);
        let mut bytes = bytes::BytesMut::from(&me.frame(Class::Control)[..]);
        let frame = frame::take(&mut bytes).unwrap().unwrap();
        assert_eq!(Hello::parse(&frame), Ok(Hello { class: Class::Control, ..me }));
        let mut bytes = bytes::BytesMut::from(&CloseReason::OwnId.frame(Class::Data)[..]);
        let frame = frame::take(&mut bytes).unwrap().unwrap();
        assert_eq!(Hello::parse(&frame), Err(CloseReason::OwnId));
        let distinct: std::collections::BTreeSet<_> = CloseReason::CODES.into_iter().collect();
        assert_eq!(distinct.len(), CloseReason::CODES.len());
    }

    #[tokio::test(start_paused = true)]
    async fn refused_node_is_remembered_until_it_connects_with_a_newer_version() {
        let me = LocalHello::new(hello(1, 7, 9));
        let old = Hello { protocol_min: 2, protocol_max: 2, ..hello(2, 8, 9) };
        me.refuse(&old, me.hello().negotiate(&old).unwrap_err());
        tokio::time::advance(Duration::from_secs(120)).await;
        assert_eq!(me.refused_as_too_old(), [old.node]);
        me.record_hello(old.node);
        assert_eq!(me.refused_as_too_old(), []);
        me.refuse(&old, me.hello().negotiate(&old).unwrap_err());
        tokio::time::advance(REFUSAL_MEMORY).await;
        assert_eq!(me.refused_as_too_old(), [], "it may be lost for good");
    }

    #[test]
    fn only_a_member_that_has_missed_the_raise_is_told_of_another_cluster() {
        let me = Hello { protocol_min: 10, protocol_max: 10, epoch: 5, ..hello(1, 7, 9) };
        let sent = |cluster, epoch| {
            let old = Hello { protocol_max: 9, epoch, ..hello(2, 8, cluster) };
            me.negotiate(&old).unwrap_err().addressed_to(&old, &me).code()
        };
        assert_eq!(sent(9, 4), "other_cluster");
        assert_eq!([sent(9, 5), sent(0, 0)], ["protocol_version"; 2]);
        let late = Hello { protocol_min: 2, protocol_max: 2, epoch: 4, ..hello(2, 8, 9) };
        let sent = me.negotiate(&late).unwrap_err().addressed_to(&late, &me);
        assert_eq!(sent.code(), "protocol_version");
    }

    #[test]
    fn hello_reflects_a_new_document_immediately() {
        let me = LocalHello::new(Hello::blank(NodeId::from_bytes([1; 16]), 1, 1));
        assert!(me.check_cluster(&hello(2, 2, 4)).is_ok());
        me.set_document(ClusterId::from_bytes([3; 16]), 5, [6; 32]);
        assert_eq!((me.hello().epoch, me.hello().document_hash), (5, [6; 32]));
        assert!(me.check_cluster(&hello(2, 2, 4)).is_err());
    }
}
