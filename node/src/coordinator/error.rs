//! Why the request of a client failed: one error from the replicas to every protocol, and between nodes.
//!
//! Three outcomes exist for a write: applied (`Ok`), not applied, and unknown. Every error says which of the last two
//! it is through [`RequestError::may_be_stored`]. It travels in the form that [`super::wire`] gives it, so that a
//! node may word it anew and is still understood by others.

use kvasir_core::quorum::{LevelError, Progress, Shortage, Tally};
use kvasir_core::version::CodecError;
use kvasir_storage::{ReadError, WriteError};

use crate::peer::Refusal;
use crate::replica::LocalError;

/// Why a request was not answered as asked. Nothing is applied and nothing left behind unless the
/// variant says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Too few replicas answered and no more can. A retry helps once nodes are back.
    #[error("{acks} of {required} required replicas responded{}", missing(.short))]
    QuorumNotReached {
        /// Replicas that did.
        acks: u32,
        /// Replicas that were needed.
        required: u32,
        /// Data centers that the level counts by themselves, where too few did.
        short: Vec<Shortage>,
        /// Whether the write may be stored somewhere and show up later. False for reads.
        may_be_stored: bool,
    },
    /// The deadline passed first. A retry with more time may help.
    #[error("the deadline passed with {acks} of {required} required replicas{}", missing(.short))]
    Deadline {
        /// Replicas that answered in time.
        acks: u32,
        /// Replicas that were needed.
        required: u32,
        /// Data centers that the level counts by themselves, where too few did.
        short: Vec<Shortage>,
        /// Whether the write may be stored somewhere and show up later. False for reads.
        may_be_stored: bool,
    },
    /// An atomic operation got no majority. A retry helps once nodes are back.
    #[error(
        "an atomic operation needs {required} of the key's owners, but {acks} responded. try: kvasir status"
    )]
    NoMajority {
        acks: u32,
        required: u32,
        /// Whether it was proposed, and so may yet take effect.
        may_be_stored: bool,
    },
    /// `If-Match` or `If-None-Match` of an atomic write does not hold.
    #[error("{reason}")]
    ConditionFailed {
        reason: String,
        /// Covers what the key holds.
        token: Option<String>,
    },
    /// Refused early because too much is in flight. A retry after the pause helps.
    #[error("too many requests in flight")]
    Overloaded {
        /// Suggested pause in milliseconds.
        retry_after_ms: u64,
    },
    /// The token does not decode, or belongs to another cluster or key. A retry does not help.
    #[error("{reason}")]
    BadToken {
        /// What is wrong with it.
        reason: String,
    },
    /// The cursor does not decode, or belongs to another cluster or list. A retry does not help.
    #[error("{reason}")]
    BadCursor {
        /// What is wrong with it.
        reason: String,
    },
    /// The token decodes, but names a write that this node never made. Reading again gives a good one.
    #[error("{reason}")]
    ContextRefused {
        /// Which row was refused.
        reason: String,
    },
    /// The level cannot be met by the replicas that the key has. A retry does not help.
    #[error(transparent)]
    Level(#[from] LevelError),
    /// The key already has as many siblings as clients may make. Resolving them helps.
    #[error("the key holds {siblings} siblings; the limit is {limit}")]
    TooManySiblings {
        /// How many it holds.
        siblings: usize,
        /// How many it may.
        limit: usize,
    },
    /// The value cannot be stored under this key as it is. A retry does not help.
    #[error("{reason}")]
    BadValue {
        /// What is wrong with it.
        reason: String,
    },
    /// A value was to take the place of a number, a hash or a set, and a quorum has to be read first. The coordinator does
    /// so.
    #[error("the key holds a number, a hash or a set")]
    HoldsParts {
        /// Whether the value is stored beside it.
        may_be_stored: bool,
    },
    /// The disk of too many replicas is full. A retry helps once there is room.
    #[error("the disk is full")]
    DiskFull {
        /// Whether the write may be stored on replicas that had room.
        may_be_stored: bool,
    },
    /// Too few owners are up, and whoever could stand in keeps as many copies as it may. Nothing was
    /// applied. A retry helps once owners are back or others have room.
    #[error("a fallback node has reached handoff.standins_max_bytes")]
    StandInsFull,
    /// A disk failed under this node. Another node can serve the request.
    #[error("the disk failed: {reason}")]
    DiskFailed {
        /// What failed.
        reason: String,
        /// Whether the write may be stored.
        may_be_stored: bool,
    },
    /// The cluster was not formed yet. A retry helps afterwards.
    #[error("the cluster is not formed yet")]
    NotFormed,
    /// The key changed hands before anything was done: other nodes coordinate it now. Nothing was applied.
    #[error("the key's owners changed in epoch {epoch}")]
    Moved {
        /// The epoch of the document that says so.
        epoch: u64,
    },
    /// This node cannot serve: draining, retired, or behind the newest document. Another can.
    #[error("this node is not serving data: {reason}")]
    NotServing {
        /// Why.
        reason: String,
    },
}

/// Where acknowledgements are missing, in words.
fn missing(short: &[Shortage]) -> String {
    let one = |Shortage { datacenter, acks, required }: &Shortage| {
        format!("; data center {datacenter}: {acks} of {required}")
    };
    short.iter().map(one).collect()
}

impl RequestError {
    /// Too few replicas answered, and no more can.
    pub fn too_few(tally: &Tally, may_be_stored: bool) -> Self {
        Self::QuorumNotReached {
            acks: tally.towards(),
            required: tally.required(),
            short: tally.shortages(),
            may_be_stored,
        }
    }

    /// The deadline passed.
    pub fn late(tally: &Tally, may_be_stored: bool) -> Self {
        Self::Deadline {
            acks: tally.towards(),
            required: tally.required(),
            short: tally.shortages(),
            may_be_stored,
        }
    }

    /// Another node answered something else than was asked: a fault there, so nothing is known.
    pub fn mismatch(may_be_stored: bool) -> Self {
        Self::QuorumNotReached { acks: 0, required: 1, short: Vec::new(), may_be_stored }
    }

    /// Whether a write that failed so may be stored and show up later.
    pub fn may_be_stored(&self) -> bool {
        match self {
            Self::QuorumNotReached { may_be_stored, .. }
            | Self::Deadline { may_be_stored, .. }
            | Self::NoMajority { may_be_stored, .. }
            | Self::DiskFull { may_be_stored }
            | Self::HoldsParts { may_be_stored }
            | Self::DiskFailed { may_be_stored, .. } => *may_be_stored,
            _ => false,
        }
    }

    /// Whether another owner may do what this one could not; nothing was applied here.
    pub fn is_elsewhere(&self) -> bool {
        matches!(
            self,
            Self::Overloaded { .. }
                | Self::DiskFull { may_be_stored: false }
                | Self::DiskFailed { may_be_stored: false, .. }
                | Self::NotFormed
                | Self::NotServing { .. }
                | Self::StandInsFull
                | Self::Moved { .. }
        )
    }

    /// Whether it ran out of time, or out of nodes that it could reach: another owner may have more of both.
    pub fn is_short(&self) -> bool {
        matches!(self, Self::QuorumNotReached { .. } | Self::Deadline { .. })
    }

    /// What this failure means for a write of which a round before was stored by so many.
    #[must_use]
    pub fn after(self, stored: u32) -> Self {
        match self {
            Self::Deadline { acks, required, short, .. } => {
                Self::Deadline { acks, required, short, may_be_stored: true }
            }
            Self::DiskFull { .. } => Self::DiskFull { may_be_stored: true },
            Self::HoldsParts { .. } => Self::HoldsParts { may_be_stored: true },
            Self::DiskFailed { reason, .. } => Self::DiskFailed { reason, may_be_stored: true },
            Self::QuorumNotReached { acks, required, short, .. } => {
                Self::QuorumNotReached { acks, required, short, may_be_stored: true }
            }
            _ => Self::QuorumNotReached {
                acks: 0,
                required: stored,
                short: Vec::new(),
                may_be_stored: true,
            },
        }
    }

    /// What a failure in any phase means for an atomic operation. Only one that was `proposed` may be stored.
    #[must_use]
    pub(super) fn of_atomic(self, proposed: bool) -> Self {
        let may_be_stored = proposed;
        match self {
            Self::QuorumNotReached { acks, required, .. } => {
                Self::NoMajority { acks, required, may_be_stored }
            }
            Self::Deadline { acks, required, short, .. } => {
                Self::Deadline { acks, required, short, may_be_stored }
            }
            Self::DiskFull { .. } => Self::DiskFull { may_be_stored },
            other if proposed => other.after(1),
            other => other,
        }
    }

    /// What a failure means for an atomic operation that only reads: it stored nothing.
    #[must_use]
    pub(super) fn of_read(self) -> Self {
        match self {
            Self::NoMajority { acks, required, .. } => {
                Self::NoMajority { acks, required, may_be_stored: false }
            }
            Self::DiskFailed { reason, .. } => Self::DiskFailed { reason, may_be_stored: false },
            other => other.of_atomic(false),
        }
    }

    /// The one cause that all owners that failed have in common, where a client can act on it better than on a
    /// number of missing acknowledgements. Overload is told only where nothing was applied anywhere, since its
    /// answer promises that.
    pub fn shared(failures: &[Refusal], may_be_stored: bool) -> Option<Self> {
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
        if !may_be_stored && failures.iter().all(|failure| *failure == Refusal::StandInsFull) {
            return Some(Self::StandInsFull);
        }
        let pauses: Option<Vec<u64>> = failures.iter().map(pause).collect();
        let retry_after_ms = pauses?.into_iter().max().filter(|_| !may_be_stored)?;
        Some(Self::Overloaded { retry_after_ms })
    }
}

/// Whether the level is reached.
///
/// # Errors
/// It no longer can be.
pub(super) fn reached(tally: &Tally, may_be_stored: bool) -> Result<bool, RequestError> {
    match tally.progress() {
        Progress::Done => Ok(true),
        Progress::NeedMore => Ok(false),
        Progress::Failed => Err(RequestError::too_few(tally, may_be_stored)),
    }
}

/// A local failure before anything was applied.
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
            LocalError::Write(WriteError::Full(_)) | LocalError::NoRoom => {
                Self::DiskFull { may_be_stored: false }
            }
            LocalError::Context(refused) => Self::ContextRefused { reason: refused.to_string() },
            LocalError::HoldsParts => Self::HoldsParts { may_be_stored: false },
            LocalError::TooManySiblings { siblings, limit } => {
                Self::TooManySiblings { siblings, limit }
            }
            LocalError::Cleared { epoch } => Self::Moved { epoch },
            LocalError::StandInsFull => Self::StandInsFull,
            LocalError::NotCounted | LocalError::OldGeneration { .. } => {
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
    fn a_cause_is_told_only_when_all_failures_share_it() {
        let busy = |retry_after_ms| Refusal::Overloaded { retry_after_ms };
        let both = [busy(100), busy(300)];
        let pause = RequestError::Overloaded { retry_after_ms: 300 };
        assert_eq!(RequestError::shared(&both, false), Some(pause));
        assert_eq!(RequestError::shared(&both, true), None, "the write may be stored");
        assert_eq!(RequestError::shared(&[busy(100), Refusal::DiskFull], false), None);
        let full = RequestError::DiskFull { may_be_stored: true };
        let disks = [Refusal::DiskFull, Refusal::DiskFull];
        assert_eq!(RequestError::shared(&disks, true), Some(full));
        let cap = [Refusal::StandInsFull];
        assert_eq!(RequestError::shared(&cap, false), Some(RequestError::StandInsFull));
        assert_eq!(RequestError::shared(&cap, true), None, "the write may be stored");
        assert_eq!(RequestError::shared(&[], false), None);
    }

    #[test]
    fn a_failure_after_a_stored_round_is_unknown() {
        for error in [
            RequestError::Overloaded { retry_after_ms: 1 },
            RequestError::StandInsFull,
            RequestError::ContextRefused { reason: String::new() },
            RequestError::NotServing { reason: String::new() },
            RequestError::DiskFull { may_be_stored: false },
            RequestError::DiskFailed { reason: String::new(), may_be_stored: false },
            RequestError::Deadline {
                acks: 0,
                required: 1,
                short: Vec::new(),
                may_be_stored: false,
            },
        ] {
            assert!(error.clone().after(2).may_be_stored(), "{error}");
        }
    }
}
