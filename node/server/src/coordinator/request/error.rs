//! The error type of client requests, shared by all protocols and sent between nodes.
//!
//! A write has three outcomes: applied (`Ok`), not applied, and unknown.
//! [`RequestError::may_be_stored`] distinguishes the last two. Between nodes, errors use the
//! encoding in [`crate::coordinator::route::wire`], so that messages can be reworded without
//! breaking compatibility.

use kvasir_core::quorum::{DatacenterShortfall, LevelError, QuorumProgress, QuorumTally};
use kvasir_core::version::CodecError;
use kvasir_storage::{ReadError, WriteError};

use crate::peer::Refusal;
use crate::replica::LocalError;
use crate::suspension::Overdue;

/// Why a request failed. Nothing was applied or left behind unless the variant states otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Too few replicas responded, and no more can. Retry once nodes are back.
    #[error("too few replicas are available, {required} required{}{}", format_shortages(.shortages), format_unreachable(.unreachable))]
    QuorumNotReached {
        /// A request ends as soon as it cannot succeed, so more replicas than these may be up.
        acks: u32,
        required: u32,
        /// The data centers that had too few responses, if the level counts them separately.
        shortages: Vec<DatacenterShortfall>,
        /// Other data centers without which a local level would succeed. Not sent between nodes.
        unreachable: Vec<String>,
        /// Whether the write may be stored somewhere and show up later. False for reads.
        may_be_stored: bool,
    },
    /// The deadline passed first; fields as in [`Self::QuorumNotReached`]. More time may help.
    #[error("the deadline passed with {acks} of {required} required replicas{}", format_shortages(.shortages))]
    Deadline { acks: u32, required: u32, shortages: Vec<DatacenterShortfall>, may_be_stored: bool },
    /// A request was stopped after its first write, by an error that otherwise precedes all writes.
    #[error("the request was interrupted: {reason}")]
    Interrupted {
        /// Reported to HTTP clients, for which this is [`Self::QuorumNotReached`].
        required: u32,
        reason: String,
        /// False for an atomic read, whose proposal changes no value.
        may_be_stored: bool,
    },
    /// An atomic operation got no majority. A retry helps once nodes are back.
    #[error(
        "an atomic operation needs {required} of the key's owners, but fewer are available. try: kvasir status"
    )]
    NoMajority {
        acks: u32,
        required: u32,
        /// Whether the operation was proposed, and so may still take effect.
        may_be_stored: bool,
    },
    /// A read found no value, or a list would lack keys, because it had to count fallback replicas.
    #[error(
        "too few owners responded ({owners} of {replicas}), and fallback replicas cannot tell whether a key exists"
    )]
    OwnersUnreachable { owners: u32, replicas: u32 },
    /// `If-Match` or `If-None-Match` of an atomic write does not hold.
    #[error("{reason}")]
    ConditionFailed {
        reason: String,
        /// A context token that covers the key's current versions.
        token: Option<String>,
        /// The key's current ETag, if it has a value.
        etag: Option<String>,
    },
    /// Rejected early because too many requests are in flight. Retry after the given delay.
    #[error("too many requests in flight")]
    Overloaded { retry_after_ms: u64 },
    /// The results of a write would take `bytes`, which is more than its request allows.
    #[error("the memory limit for responses that clients have not read is reached")]
    NoRoomForResults { bytes: usize },
    /// The token does not decode, or belongs to another cluster or key. A retry does not help.
    #[error("{reason}")]
    BadToken { reason: String },
    /// The cursor does not decode, or belongs to another cluster or list. A retry does not help.
    #[error("{reason}")]
    BadCursor { reason: String },
    /// The token contains a dot that this node never assigned. A new read returns a valid token.
    #[error("{reason}")]
    ContextRejected { reason: String },
    /// The level cannot be met by the replicas that the key has. A retry does not help.
    #[error(transparent)]
    Level(#[from] LevelError),
    /// The key has reached its sibling limit. The client must resolve the siblings.
    #[error("the key holds {siblings} siblings; the limit is {limit}")]
    TooManySiblings { siblings: usize, limit: usize },
    /// The value cannot be stored under this key as it is. A retry does not help.
    #[error("{reason}")]
    BadValue { reason: String },
    /// A plain value would replace a number, a hash or a set, which requires a quorum read first.
    /// The coordinator handles this error by doing that read.
    #[error("the key holds a number, a hash or a set")]
    HoldsElements {
        /// Whether the value was stored alongside the existing data.
        may_be_stored: bool,
    },
    /// Too many replicas have a full disk. Retry once space is free.
    #[error("the disk is full")]
    DiskFull {
        /// Whether the write may be stored on replicas that had free space.
        may_be_stored: bool,
    },
    /// Too few owners are up, and the fallback nodes' hint stores are full. Retry once an owner is
    /// back or a hint store has room.
    #[error("a fallback node has reached handoff.standins_max_bytes")]
    HintStoreFull,
    /// This node's disk failed. Another node can serve the request.
    #[error("the disk failed: {reason}")]
    DiskFailed { reason: String, may_be_stored: bool },
    /// The cluster was not formed yet. A retry helps afterwards.
    #[error("the cluster is not formed yet")]
    NotFormed,
    /// The request's plan was outdated before it ran. Nothing was applied.
    #[error("the bucket was cleared or the key's owners changed in epoch {epoch}")]
    Moved { epoch: u64 },
    /// This node cannot serve: draining, retired, or behind the newest document. Another can.
    #[error("this node is not serving data: {reason}")]
    NotServing { reason: String },
}

fn format_shortages(shortages: &[DatacenterShortfall]) -> String {
    let format_one = |DatacenterShortfall { datacenter, acks, required }: &DatacenterShortfall| {
        format!("; data center {datacenter}: {acks} of {required}")
    };
    shortages.iter().map(format_one).collect()
}

fn format_unreachable(datacenters: &[String]) -> String {
    let subject = match datacenters {
        [] => return String::new(),
        [name] => format!("data center {name} is"),
        names => format!("data centers {} are", names.join(", ")),
    };
    format!("; {subject} unreachable. try: local_quorum for plain reads and writes")
}

impl RequestError {
    pub fn quorum_not_reached(tally: &QuorumTally, may_be_stored: bool) -> Self {
        Self::QuorumNotReached {
            acks: tally.effective_acks(),
            required: tally.required(),
            shortages: tally.shortfalls(),
            unreachable: Vec::new(),
            may_be_stored,
        }
    }

    pub fn deadline_exceeded(tally: &QuorumTally, may_be_stored: bool) -> Self {
        Self::Deadline {
            acks: tally.effective_acks(),
            required: tally.required(),
            shortages: tally.shortfalls(),
            may_be_stored,
        }
    }

    /// A peer's reply did not match the request. The peer is faulty, so the outcome is unknown.
    pub fn unexpected_reply(may_be_stored: bool) -> Self {
        Self::QuorumNotReached {
            acks: 0,
            required: 1,
            shortages: Vec::new(),
            unreachable: Vec::new(),
            may_be_stored,
        }
    }

    /// Whether the failed write may be stored and become visible later.
    pub fn may_be_stored(&self) -> bool {
        match self {
            Self::QuorumNotReached { may_be_stored, .. }
            | Self::Deadline { may_be_stored, .. }
            | Self::Interrupted { may_be_stored, .. }
            | Self::NoMajority { may_be_stored, .. }
            | Self::DiskFull { may_be_stored }
            | Self::HoldsElements { may_be_stored }
            | Self::DiskFailed { may_be_stored, .. } => *may_be_stored,
            _ => false,
        }
    }

    /// Whether nothing was applied here and another owner may succeed.
    pub fn is_retryable_elsewhere(&self) -> bool {
        matches!(
            self,
            Self::Overloaded { .. }
                | Self::DiskFull { may_be_stored: false }
                | Self::DiskFailed { may_be_stored: false, .. }
                | Self::NotFormed
                | Self::NotServing { .. }
                | Self::HintStoreFull
                | Self::Moved { .. }
        )
    }

    /// Fails if results of `bytes` exceed a request's limit.
    pub(crate) fn check_results(bytes: usize, max_bytes: Option<usize>) -> Result<(), Self> {
        match max_bytes.is_some_and(|max| bytes > max) {
            true => Err(Self::NoRoomForResults { bytes }),
            false => Ok(()),
        }
    }

    /// Whether the request ran out of time or of replicas. Another coordinator may do better.
    pub fn is_quorum_failure(&self) -> bool {
        matches!(
            self,
            Self::QuorumNotReached { .. } | Self::Deadline { .. } | Self::OwnersUnreachable { .. }
        )
    }

    /// Converts the error of a write's repeated attempt, after an earlier one reached `stored`
    /// replicas. The result always reports that the write may be stored.
    #[must_use]
    pub fn after_stored_round(self, stored: u32) -> Self {
        match self {
            Self::Deadline { acks, required, shortages, .. } => {
                Self::Deadline { acks, required, shortages, may_be_stored: true }
            }
            Self::DiskFull { .. } => Self::DiskFull { may_be_stored: true },
            Self::HoldsElements { .. } => Self::HoldsElements { may_be_stored: true },
            Self::DiskFailed { reason, .. } => Self::DiskFailed { reason, may_be_stored: true },
            Self::QuorumNotReached { acks, required, shortages, unreachable, .. } => {
                Self::QuorumNotReached {
                    acks,
                    required,
                    shortages,
                    unreachable,
                    may_be_stored: true,
                }
            }
            Self::Interrupted { required, reason, .. } => {
                Self::Interrupted { required, reason, may_be_stored: true }
            }
            other => Self::Interrupted {
                required: stored,
                reason: other.to_string(),
                may_be_stored: true,
            },
        }
    }

    /// Converts a failure of an atomic operation, which may be stored only if it was `proposed`.
    #[must_use]
    pub(crate) fn into_atomic_error(self, proposed: bool) -> Self {
        let may_be_stored = proposed;
        match self {
            Self::QuorumNotReached { acks, required, .. } => {
                Self::NoMajority { acks, required, may_be_stored }
            }
            Self::Deadline { acks, required, shortages, .. } => {
                Self::Deadline { acks, required, shortages, may_be_stored }
            }
            Self::DiskFull { .. } => Self::DiskFull { may_be_stored },
            Self::Interrupted { required, reason, .. } => {
                Self::Interrupted { required, reason, may_be_stored }
            }
            other if proposed => other.after_stored_round(1),
            other => other,
        }
    }

    /// Converts the error for a read-only atomic operation, which stores nothing.
    #[must_use]
    pub(crate) fn into_atomic_read_error(self) -> Self {
        match self {
            Self::NoMajority { acks, required, .. } => {
                Self::NoMajority { acks, required, may_be_stored: false }
            }
            Self::DiskFailed { reason, .. } => Self::DiskFailed { reason, may_be_stored: false },
            other => other.into_atomic_error(false),
        }
    }

    /// Returns the cause that all failed owners share, if it is more useful to a client than a
    /// count of missing acknowledgements. `Overloaded` promises that nothing was applied, so it is
    /// never returned if `may_be_stored`.
    pub fn common_cause(failures: &[Refusal], may_be_stored: bool) -> Option<Self> {
        let pause = |failure: &Refusal| match failure {
            Refusal::Overloaded { retry_after_ms } => Some(*retry_after_ms),
            _ => None,
        };
        if failures.is_empty() {
            return None;
        }
        if failures.iter().all(|failure| *failure == Refusal::DiskFull) {
            return Some(Self::DiskFull { may_be_stored });
        }
        if !may_be_stored && failures.iter().all(|failure| *failure == Refusal::HintStoreFull) {
            return Some(Self::HintStoreFull);
        }
        let pauses: Option<Vec<u64>> = failures.iter().map(pause).collect();
        let retry_after_ms = pauses?.into_iter().max().filter(|_| !may_be_stored)?;
        Some(Self::Overloaded { retry_after_ms })
    }
}

/// Returns whether the consistency level is reached, or an error if it has become unreachable.
pub(crate) fn check_quorum(tally: &QuorumTally, may_be_stored: bool) -> Result<bool, RequestError> {
    match tally.progress() {
        QuorumProgress::Done => Ok(true),
        QuorumProgress::NeedMore => Ok(false),
        QuorumProgress::Failed => Err(RequestError::quorum_not_reached(tally, may_be_stored)),
    }
}

/// A local failure before anything was applied.
impl From<Overdue> for RequestError {
    fn from(overdue: Overdue) -> Self {
        Self::NotServing { reason: overdue.to_string() }
    }
}

impl From<CodecError> for RequestError {
    fn from(error: CodecError) -> Self {
        LocalError::Record(error).into()
    }
}

impl From<LocalError> for RequestError {
    fn from(error: LocalError) -> Self {
        match error {
            LocalError::Read(ReadError::Overloaded) | LocalError::Write(WriteError::Overloaded) => {
                Self::Overloaded { retry_after_ms: 100 }
            }
            LocalError::Write(WriteError::Full(_))
            | LocalError::LowDiskSpace
            | LocalError::NoRoomToRewrite { .. } => Self::DiskFull { may_be_stored: false },
            LocalError::Context(refused) => Self::ContextRejected { reason: refused.to_string() },
            LocalError::HoldsElements => Self::HoldsElements { may_be_stored: false },
            LocalError::TooManySiblings { siblings, limit } => {
                Self::TooManySiblings { siblings, limit }
            }
            LocalError::Cleared { epoch } => Self::Moved { epoch },
            LocalError::HintStoreFull => Self::HintStoreFull,
            LocalError::HintStoreLoading | LocalError::OldGeneration { .. } => {
                Self::NotServing { reason: error.to_string() }
            }
            LocalError::Write(error @ WriteError::Abandoned) => {
                Self::DiskFailed { reason: error.to_string(), may_be_stored: true }
            }
            other => Self::DiskFailed { reason: other.to_string(), may_be_stored: false },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_cause_requires_all_failures_to_share_it() {
        let busy = |retry_after_ms| Refusal::Overloaded { retry_after_ms };
        let both = [busy(100), busy(300)];
        let pause = RequestError::Overloaded { retry_after_ms: 300 };
        assert_eq!(RequestError::common_cause(&both, false), Some(pause));
        assert_eq!(RequestError::common_cause(&both, true), None, "the write may be stored");
        assert_eq!(RequestError::common_cause(&[busy(100), Refusal::DiskFull], false), None);
        let full = RequestError::DiskFull { may_be_stored: true };
        let disks = [Refusal::DiskFull, Refusal::DiskFull];
        assert_eq!(RequestError::common_cause(&disks, true), Some(full));
        let cap = [Refusal::HintStoreFull];
        assert_eq!(RequestError::common_cause(&cap, false), Some(RequestError::HintStoreFull));
        assert_eq!(RequestError::common_cause(&cap, true), None, "the write may be stored");
        assert_eq!(RequestError::common_cause(&[], false), None);
    }

    #[test]
    fn failure_after_a_stored_round_may_be_stored() {
        for error in [
            RequestError::Overloaded { retry_after_ms: 1 },
            RequestError::HintStoreFull,
            RequestError::ContextRejected { reason: String::new() },
            RequestError::NotServing { reason: String::new() },
            RequestError::DiskFull { may_be_stored: false },
            RequestError::DiskFailed { reason: String::new(), may_be_stored: false },
            RequestError::Deadline {
                acks: 0,
                required: 1,
                shortages: Vec::new(),
                may_be_stored: false,
            },
        ] {
            let after = error.clone().after_stored_round(2);
            assert!(after.may_be_stored(), "{error}");
            let of_read = after.clone().into_atomic_read_error();
            assert!(!of_read.may_be_stored(), "{error}");
            for converted in [after, of_read] {
                assert!(converted.to_string().ends_with(&error.to_string()), "{converted}");
            }
        }
    }
}
