//! The messages between the members of a shard. Any may be lost, late or repeated.
//!
//! The order of variants and fields is the wire format.

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::version::Ballot;
use kvasir_journal::effects::SenderId;
use serde::{Deserialize, Serialize};

/// The request that is answered once the owners have all earlier changes.
pub const SETTLE: Bytes = Bytes::new();
/// The copy of a blocking request that ends its wait, and does not run.
pub(crate) const WITHDRAW: Bytes = Bytes::from_static(&[0]);
/// Begins the request of [`await_copies`]. Those of clients begin with their protocol, 2 or 3.
pub(crate) const AWAIT_COPIES: u8 = 1;
/// A sender that has parked requests reports at least this often.
pub(crate) const REPORT_MS: u64 = 100;
/// A sender reports the arrival of a reply from this size.
pub(crate) const LARGE_REPLY_BYTES: usize = 128 << 10;

/// Returns the request that waits until `count` acceptors have synced all committed batches, or for
/// `wait_ms`. Its reply is one byte with their number.
pub fn await_copies(count: u8, wait_ms: u16) -> Bytes {
    [[AWAIT_COPIES, count], wait_ms.to_le_bytes()].concat().into()
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    Journal(kvasir_journal::Message),
    Run(Run),
    Done(Done),
    /// The leader is alive, or a candidate that does not yet `serve`.
    Heartbeat {
        ballot: Ballot,
        serves: bool,
    },
    /// The leader has stopped, so nobody should wait for its silence.
    Resigned,
    /// Asks for [`Self::Leads`].
    Who,
    Leads {
        node: NodeId,
        ballot: Ballot,
    },
    /// The leader knows a life of this sender that is not below its current one.
    Obsolete {
        sender: SenderId,
        life: u64,
    },
    /// For a node that the sender cannot reach, or from one. Holds a `Run` or a `Done`.
    Relay {
        from: NodeId,
        to: NodeId,
        message: Relayed,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relayed {
    Run(Run),
    Done(Done),
}

/// Copies of requests, for the leader with this ballot and no other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub ballot: Ballot,
    pub sender: SenderId,
    /// Rises with each of the sender's messages.
    pub copy: u64,
    /// The sender has finished all requests with a lower number.
    pub floor: u64,
    /// Whether the sender is an acceptor that can confirm the ballot itself.
    pub votes: bool,
    /// The numbers of the large replies that have arrived, which the leader no longer counts.
    pub received: Vec<u64>,
    /// Each request with its number.
    pub requests: Vec<(u64, Bytes)>,
    pub report: Option<Report>,
}

/// Lets the leader forget later requests while earlier ones are blocked. It answers with a [`Done`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The sender has finished all requests with a lower number, except for the parked ones.
    pub floor: u64,
    /// The requests that it takes to be blocked at the leader, in ascending order.
    pub parked: Vec<u64>,
}

impl Report {
    pub(crate) fn has_ended(&self, number: u64) -> bool {
        number < self.floor && self.parked.binary_search(&number).is_err()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    pub ballot: Ballot,
    pub sender: SenderId,
    pub replies: Vec<Reply>,
    /// The parked requests of a [`Report`] that are not blocked, and have to be repeated.
    pub unknown: Vec<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    pub number: u64,
    /// The copy that is answered.
    pub copy: u64,
    pub verdict: Verdict,
    /// How long the request waited for loads.
    pub load_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The request's changes are committed. The reply is empty if it was not kept.
    Wrote(Bytes),
    /// This copy changed nothing. If it `needs_vote`, the sender must still confirm the ballot. If it
    /// `blocks`, a further verdict may follow, and the reply is that for a timeout.
    Read { reply: Bytes, needs_vote: bool, blocks: bool },
    /// This copy and all earlier ones had no effect.
    Refused(Refusal),
}

/// Why a request was not run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("too many requests are waiting at the leader")]
    Overloaded,
    #[error(
        "no leader answered in time: it is overloaded, or most of the journal's nodes are down"
    )]
    NoLeader,
    #[error("a key could not be read: {0}")]
    Unreadable(String),
    #[error("a majority of a key's owners is not storing writes")]
    Unwritable,
    #[error("the disks of a key's owners are full")]
    DiskFull,
    /// Only a smaller request can succeed. This is the whole error line, with a remedy.
    #[error("{0}")]
    TooLarge(String),
    #[error("the leader does not understand the request")]
    Malformed,
    #[error("the request's keys were not loaded in time")]
    SlowLoads,
    /// The sender has to repeat the request with the sources of its scripts.
    #[error("the leader does not know a script")]
    UnknownScript,
    #[error("too many clients are blocked")]
    TooManyBlocked,
    #[error("the request has stopped waiting")]
    Withdrawn,
}

impl Verdict {
    pub(crate) fn read(reply: Bytes) -> Self {
        Self::Read { reply, needs_vote: false, blocks: false }
    }
}

/// Returns how long a slow link takes for these bytes. They are not sent again before that.
pub(crate) fn transfer_ms(bytes: &[u8]) -> u64 {
    const BYTES_PER_MS: usize = 8 << 10;
    (bytes.len() / BYTES_PER_MS) as u64
}

impl Message {
    /// Returns about the size of what it carries.
    pub fn bytes(&self) -> usize {
        use kvasir_journal::Message::{Append, Promise};
        match self {
            Self::Journal(Append(append)) => append.batches.len(),
            Self::Journal(Promise { journal, .. }) => journal.len(),
            Self::Run(run) | Self::Relay { message: Relayed::Run(run), .. } => {
                let parked =
                    run.report.as_ref().map_or(0, |report| size_of_val(&report.parked[..]));
                parked + run.requests.iter().map(|(_, request)| request.len()).sum::<usize>()
            }
            Self::Done(done) | Self::Relay { message: Relayed::Done(done), .. } => {
                done.replies.iter().map(Reply::bytes).sum()
            }
            _ => 0,
        }
    }
}

impl Reply {
    pub fn bytes(&self) -> usize {
        match &self.verdict {
            Verdict::Wrote(reply) | Verdict::Read { reply, .. } => reply.len(),
            Verdict::Refused(_) => 0,
        }
    }
}

/// A message takes no further request or reply beyond this size.
const MESSAGE_BYTES: usize = 1 << 20;

/// Splits items into the contents of messages.
pub(crate) fn chunks<T>(items: Vec<T>, bytes: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    if items.iter().map(&bytes).sum::<usize>() <= MESSAGE_BYTES {
        return vec![items];
    }
    let (mut chunks, mut size) = (Vec::<Vec<T>>::new(), 0);
    for item in items {
        size += bytes(&item);
        match chunks.last_mut().filter(|_| size <= MESSAGE_BYTES) {
            Some(last) => last.push(item),
            None => {
                size = bytes(&item);
                chunks.push(vec![item]);
            }
        }
    }
    chunks
}
