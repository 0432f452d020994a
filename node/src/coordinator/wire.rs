//! A client request and its answer as one node hands them to another (postcard bodies).
//!
//! The deadline travels in the frame's head as time left, so that clocks need not agree.

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::{Level, LevelError, Shortage};
use kvasir_core::version::{Kind, Life, SiblingSet, Step, Told};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::conditions::Conditions;
use super::error::RequestError;
use super::request::{
    Acks, Caller, DeleteOutcome, DeleteRequest, Durability, GetOutcome, GetRequest, KeyOutcome,
    KeyRequest, PutOutcome, PutRequest, Responders, Showing, UpdateRequest,
};

/// What a node that owns nothing of a key asks of one that does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub bucket: Bytes,
    pub key: Bytes,
    token: Option<String>,
    level: Option<String>,
    sloppy: Option<bool>,
    durability: Option<Durability>,
    what: What,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum What {
    Get,
    Put {
        value: Bytes,
        content_type: Option<String>,
        life: Option<Life>,
        return_set: bool,
    },
    Delete,
    Update {
        steps: Vec<Step>,
    },
    PutIf {
        value: Bytes,
        content_type: Option<String>,
        life: Option<Life>,
        return_set: bool,
        conditions: Conditions,
    },
    DeleteIf(Conditions),
}

impl From<&KeyRequest> for Order {
    fn from(request: &KeyRequest) -> Self {
        let (bucket, key) = request.place();
        let (token, durability, what) = match request {
            KeyRequest::Get(_) => (None, None, What::Get),
            KeyRequest::Put(put) => {
                let PutRequest { life, return_set, .. } = *put;
                let (value, content_type, conditions) =
                    (put.value.clone(), put.content_type.clone(), put.conditions.clone());
                let what = match conditions.is_empty() {
                    true => What::Put { value, content_type, life, return_set },
                    false => What::PutIf { value, content_type, life, return_set, conditions },
                };
                (put.token.clone(), put.durability, what)
            }
            KeyRequest::Delete(DeleteRequest { token, durability, conditions, .. }) => {
                let what = if conditions.is_empty() {
                    What::Delete
                } else {
                    What::DeleteIf(conditions.clone())
                };
                (token.clone(), *durability, what)
            }
            KeyRequest::Update(update) => {
                (None, None, What::Update { steps: update.steps.to_vec() })
            }
        };
        Self {
            bucket: bucket.clone(),
            key: key.clone(),
            token,
            level: request.level().map(|level| level.to_string()),
            sloppy: request.sloppy(),
            durability,
            what,
        }
    }
}

impl Order {
    /// The client request in it.
    ///
    /// # Errors
    /// The level is not one that this version knows.
    pub fn request(self, deadline: Instant) -> Result<KeyRequest, LevelError> {
        let level: Option<Level> = self.level.map(|l| l.parse()).transpose()?;
        let Self { bucket, key, token, sloppy, durability, .. } = self;
        // Whoever handed it over asked who the client is.
        let caller = Caller::Nobody;
        let conditions = match &self.what {
            What::PutIf { conditions, .. } | What::DeleteIf(conditions) => conditions.clone(),
            _ => Conditions::default(),
        };
        Ok(match self.what {
            What::Get => {
                KeyRequest::Get(GetRequest { caller, bucket, key, r: level, sloppy, deadline })
            }
            What::Put { value, content_type, life, return_set }
            | What::PutIf { value, content_type, life, return_set, .. } => {
                KeyRequest::Put(PutRequest {
                    caller,
                    bucket,
                    key,
                    value,
                    content_type,
                    token,
                    w: level,
                    life,
                    sloppy,
                    durability,
                    return_set,
                    // Whoever handed it over has looked.
                    repeats: false,
                    conditions,
                    deadline,
                })
            }
            What::Delete | What::DeleteIf(_) => KeyRequest::Delete(DeleteRequest {
                conditions,
                caller,
                bucket,
                key,
                token,
                w: level,
                sloppy,
                durability,
                deadline,
            }),
            What::Update { steps } => KeyRequest::Update(UpdateRequest {
                caller,
                bucket,
                key,
                steps: steps.into(),
                deadline,
            }),
        })
    }
}

/// What the owner answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// To a read.
    Get(Found),
    Put(Stored),
    Delete(Stored),
    Error(Failed),
    /// To steps on a string. Only protocol 1 sends it.
    Update(Vec<PlainTold>),
    /// To steps.
    Parts(Vec<Told>),
    /// To an atomic put, with its ETag.
    AtomicPut(Stored, String),
}

/// What a step told of a key that holds no more than a string.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlainTold {
    present: bool,
    value: Option<Bytes>,
    ends_ms: Option<u64>,
    done: bool,
    length: u64,
}

impl From<PlainTold> for Told {
    fn from(PlainTold { present, value, ends_ms, done, length }: PlainTold) -> Self {
        let kind = present.then_some(Kind::Text);
        Self { present, value, ends_ms, done, length, kind, ..Self::default() }
    }
}

/// A read's outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    set: Bytes,
    last_write_wins: bool,
    token: Option<String>,
    agreed: u32,
    replicas: u32,
    now_ms: u64,
}

/// A write's outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    token: String,
    owners: Vec<NodeId>,
    standins: Vec<NodeId>,
    durability: Durability,
    returned: Option<Found>,
}

/// The form in which a [`RequestError`] travels. The order of variants is the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failed {
    /// See [`RequestError::QuorumNotReached`]: acks, required, may be stored.
    Quorum(u32, u32, bool),
    /// See [`RequestError::Deadline`]: acks, required, may be stored.
    Deadline(u32, u32, bool),
    /// See [`RequestError::Overloaded`].
    Overloaded(u64),
    /// See [`RequestError::BadToken`].
    BadToken(String),
    /// See [`RequestError::ContextRefused`].
    ContextRefused(String),
    /// See [`RequestError::Level`].
    Level(LevelFailed),
    /// See [`RequestError::TooManySiblings`]: siblings, limit.
    TooManySiblings(u64, u64),
    /// See [`RequestError::DiskFull`].
    DiskFull(bool),
    /// See [`RequestError::DiskFailed`].
    DiskFailed(String, bool),
    /// See [`RequestError::NotFormed`].
    NotFormed,
    /// See [`RequestError::NotServing`], or the node owns nothing of the key either.
    NotServing(String),
    /// See [`RequestError::StandInsFull`].
    StandInsFull,
    /// As [`Self::Quorum`], with the data centers in which too few answered.
    QuorumIn(u32, u32, bool, Vec<Shortage>),
    /// As [`Self::Deadline`], with the data centers in which too few answered.
    DeadlineIn(u32, u32, bool, Vec<Shortage>),
    /// See [`RequestError::Moved`]: the epoch.
    Moved(u64),
    /// See [`RequestError::BadValue`].
    BadValue(String),
    /// See [`RequestError::NoMajority`]: acks, required, may be stored.
    NoMajority(u32, u32, bool),
    /// See [`RequestError::ConditionFailed`]: reason, token.
    ConditionFailed(String, Option<String>),
}

/// The levels that cannot be met, as far as a client can cause them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LevelFailed {
    /// Asked for, replicas.
    MoreThanReplicas(u32, u32),
    /// Level, data center.
    NoLocalReplica(String, String),
    /// Anything else, in words.
    Other(String),
}

impl From<RequestError> for Failed {
    fn from(error: RequestError) -> Self {
        use LevelError as L;
        use RequestError as E;
        match error {
            E::QuorumNotReached { acks, required, short, may_be_stored } => {
                match short.is_empty() {
                    true => Self::Quorum(acks, required, may_be_stored),
                    false => Self::QuorumIn(acks, required, may_be_stored, short),
                }
            }
            E::Deadline { acks, required, short, may_be_stored } => match short.is_empty() {
                true => Self::Deadline(acks, required, may_be_stored),
                false => Self::DeadlineIn(acks, required, may_be_stored, short),
            },
            E::Overloaded { retry_after_ms } => Self::Overloaded(retry_after_ms),
            // Lists are never handed over.
            E::BadToken { reason } | E::BadCursor { reason } => Self::BadToken(reason),
            E::ContextRefused { reason } => Self::ContextRefused(reason),
            E::Level(L::MoreThanReplicas { asked, replicas }) => {
                Self::Level(LevelFailed::MoreThanReplicas(asked, replicas))
            }
            E::Level(L::NoLocalReplica { level, datacenter }) => {
                Self::Level(LevelFailed::NoLocalReplica(level.to_string(), datacenter))
            }
            E::Level(other) => Self::Level(LevelFailed::Other(other.to_string())),
            E::TooManySiblings { siblings, limit } => {
                Self::TooManySiblings(siblings as u64, limit as u64)
            }
            E::DiskFull { may_be_stored } => Self::DiskFull(may_be_stored),
            E::StandInsFull => Self::StandInsFull,
            E::DiskFailed { reason, may_be_stored } => Self::DiskFailed(reason, may_be_stored),
            E::NotFormed => Self::NotFormed,
            E::NotServing { reason } => Self::NotServing(reason),
            E::Moved { epoch } => Self::Moved(epoch),
            E::BadValue { reason } => Self::BadValue(reason),
            E::NoMajority { acks, required, may_be_stored } => {
                Self::NoMajority(acks, required, may_be_stored)
            }
            E::ConditionFailed { reason, token } => Self::ConditionFailed(reason, token),
            // The coordinator keeps it to itself.
            E::HoldsParts { .. } => Self::NotServing(error.to_string()),
        }
    }
}

impl From<Failed> for RequestError {
    fn from(failed: Failed) -> Self {
        use LevelError as L;
        match failed {
            Failed::Quorum(acks, required, may_be_stored) => {
                Self::QuorumNotReached { acks, required, short: Vec::new(), may_be_stored }
            }
            Failed::QuorumIn(acks, required, may_be_stored, short) => {
                Self::QuorumNotReached { acks, required, short, may_be_stored }
            }
            Failed::Deadline(acks, required, may_be_stored) => {
                Self::Deadline { acks, required, short: Vec::new(), may_be_stored }
            }
            Failed::DeadlineIn(acks, required, may_be_stored, short) => {
                Self::Deadline { acks, required, short, may_be_stored }
            }
            Failed::Overloaded(retry_after_ms) => Self::Overloaded { retry_after_ms },
            Failed::BadToken(reason) => Self::BadToken { reason },
            Failed::ContextRefused(reason) => Self::ContextRefused { reason },
            Failed::Level(LevelFailed::MoreThanReplicas(asked, replicas)) => {
                Self::Level(L::MoreThanReplicas { asked, replicas })
            }
            Failed::Level(LevelFailed::NoLocalReplica(level, datacenter)) => {
                let level = level.parse().unwrap_or(Level::LocalOne);
                Self::Level(L::NoLocalReplica { level, datacenter })
            }
            Failed::Level(LevelFailed::Other(text)) => Self::Level(L::Unparsable { text }),
            Failed::TooManySiblings(siblings, limit) => {
                Self::TooManySiblings { siblings: siblings as usize, limit: limit as usize }
            }
            Failed::DiskFull(may_be_stored) => Self::DiskFull { may_be_stored },
            Failed::StandInsFull => Self::StandInsFull,
            Failed::DiskFailed(reason, may_be_stored) => Self::DiskFailed { reason, may_be_stored },
            Failed::NotFormed => Self::NotFormed,
            Failed::NotServing(reason) => Self::NotServing { reason },
            Failed::Moved(epoch) => Self::Moved { epoch },
            Failed::BadValue(reason) => Self::BadValue { reason },
            Failed::NoMajority(acks, required, may_be_stored) => {
                Self::NoMajority { acks, required, may_be_stored }
            }
            Failed::ConditionFailed(reason, token) => Self::ConditionFailed { reason, token },
        }
    }
}

fn found(outcome: GetOutcome) -> Found {
    Found {
        set: outcome.set.encode().into(),
        last_write_wins: outcome.showing == Showing::LastWriteWins,
        token: outcome.token,
        agreed: outcome.agreed,
        replicas: outcome.replicas,
        now_ms: outcome.now_ms,
    }
}

fn stored(token: String, acks: Acks, returned: Option<GetOutcome>) -> Stored {
    Stored {
        token,
        owners: acks.owners,
        standins: acks.standins,
        durability: acks.durability,
        returned: returned.map(found),
    }
}

impl From<Result<KeyOutcome, RequestError>> for Answer {
    fn from(outcome: Result<KeyOutcome, RequestError>) -> Self {
        match outcome {
            Ok(KeyOutcome::Get(get)) => Self::Get(found(get)),
            Ok(KeyOutcome::Put(PutOutcome { token, acks, returned, etag })) => match etag {
                Some(etag) => Self::AtomicPut(stored(token, acks, returned), etag),
                None => Self::Put(stored(token, acks, returned)),
            },
            Ok(KeyOutcome::Delete(delete)) => Self::Delete(stored(delete.token, delete.acks, None)),
            Ok(KeyOutcome::Update(told)) => Self::Parts(told.into_vec()),
            Err(error) => Self::Error(error.into()),
        }
    }
}

impl Answer {
    /// What became of the request at the node that it was handed to.
    ///
    /// # Errors
    /// What that node says; or a set in the answer does not decode.
    pub fn outcome(self) -> Result<KeyOutcome, RequestError> {
        let etag = if let Self::AtomicPut(_, etag) = &self { Some(etag.clone()) } else { None };
        Ok(match self {
            Self::Get(found) => KeyOutcome::Get(get_outcome(found)?),
            Self::Put(stored) | Self::AtomicPut(stored, _) => {
                let Stored { token, owners, standins, durability, returned } = stored;
                // The write reached its level whatever the set looks like.
                let returned = returned.map(get_outcome).transpose();
                KeyOutcome::Put(PutOutcome {
                    token,
                    acks: Acks { owners, standins, durability },
                    returned: returned.map_err(|_| RequestError::mismatch(true))?,
                    etag,
                })
            }
            Self::Delete(Stored { token, owners, standins, durability, .. }) => {
                let acks = Acks { owners, standins, durability };
                KeyOutcome::Delete(DeleteOutcome { token, acks })
            }
            Self::Update(told) => KeyOutcome::Update(told.into_iter().map(Told::from).collect()),
            Self::Parts(told) => KeyOutcome::Update(told.into()),
            Self::Error(error) => return Err(error.into()),
        })
    }
}

fn get_outcome(found: Found) -> Result<GetOutcome, RequestError> {
    let set = SiblingSet::decode(&found.set).map_err(|e| RequestError::NotServing {
        reason: format!("cannot decode the owner's response: {e}"),
    })?;
    let showing = if found.last_write_wins { Showing::LastWriteWins } else { Showing::Siblings };
    Ok(GetOutcome {
        set,
        showing,
        token: found.token,
        agreed: found.agreed,
        // Not in the message: the node that forwarded the request fills it in.
        responders: Responders::default(),
        replicas: found.replicas,
        now_ms: found.now_ms,
    })
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::peer::frame::{Frame, encode, take};
    use crate::peer::{Hello, Reply, Request};

    /// Frames as the nodes of 62e11f3 write them: a line each, with the kind, the name and the bytes.
    const RECORDED: &str = include_str!("tests/frames-of-62e11f3.txt");

    fn frame(hex: &str) -> (Vec<u8>, Frame) {
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        let frame = take(&mut BytesMut::from(&bytes[..])).unwrap().expect("a whole frame");
        (bytes, frame)
    }

    /// The same order and the same answer, by way of what this version makes of them.
    fn passed_on(frame: &Frame, request: bool) -> (String, Vec<u8>) {
        if request {
            let mut request = Request::decode(&frame.body).unwrap();
            if let Request::Coordinate(order) | Request::CoordinateAsStandIn(order) = &mut request {
                let asked: Order = postcard::from_bytes(order).unwrap();
                let asked = asked.request(Instant::now()).unwrap();
                *order = postcard::to_allocvec(&Order::from(&asked)).unwrap().into();
            }
            return (request.name().to_string(), request.encode());
        }
        let mut reply = Reply::decode(&frame.body).unwrap();
        if let Reply::Coordinated(answer) = &mut reply {
            let outcome = postcard::from_bytes::<Answer>(answer).unwrap().outcome();
            *answer = postcard::to_allocvec(&Answer::from(outcome)).unwrap().into();
        }
        (reply.name().to_string(), reply.encode())
    }

    #[tokio::test]
    async fn frames_of_the_first_format_are_understood_and_written_as_they_were() {
        let mut seen = 0;
        for line in RECORDED.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let (bytes, frame) = frame(words[words.len() - 1]);
            if words[0] == "hello" {
                let hello = Hello::parse(&frame).unwrap();
                assert_eq!(hello.frame(hello.class), bytes);
                continue;
            }
            let (name, body) = passed_on(&frame, words[0] == "request");
            assert_eq!(
                (name.as_str(), encode(&frame.header, &body).unwrap()),
                (words[1], bytes.into())
            );
            seen += 1;
        }
        assert_eq!(seen, 66);
    }

    #[test]
    fn the_short_result_that_protocol_1_sends_for_a_string_is_understood() {
        // The variant, one result: present, a value of one byte, no expiry, not done, length 1.
        let answer: Answer = postcard::from_bytes(&[4, 1, 1, 1, 1, b'v', 0, 0, 1]).unwrap();
        let (value, kind) = (Some(Bytes::from("v")), Some(Kind::Text));
        let told = Told { present: true, value, length: 1, kind, ..Told::default() };
        assert_eq!(answer.outcome(), Ok(KeyOutcome::Update([told].into())));
    }
}
