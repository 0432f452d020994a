//! The wire format of a forwarded client request and its response (postcard bodies).

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::{ConsistencyLevel, DatacenterShortfall, LevelError};
use kvasir_core::redis::KeyCommand;
use kvasir_core::version::{SiblingSet, Ttl};
use serde::{Deserialize, Deserializer, Serialize};
use tokio::time::Instant;

use super::flat_result::FlatResult;
use crate::coordinator::request::conditions::Conditions;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{
    Acks, ConflictMode, DeleteOutcome, DeleteRequest, Durability, GetOutcome, GetRequest,
    KeyOutcome, KeyRequest, PutOutcome, PutRequest, Responders, UpdateRequest,
};
use crate::peer::Retired;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedRequest {
    pub bucket: Bytes,
    pub key: Bytes,
    token: Option<String>,
    level: Option<String>,
    sloppy: Option<bool>,
    durability: Option<Durability>,
    op: ForwardedOp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum ForwardedOp {
    Get,
    Put {
        value: Bytes,
        content_type: Option<String>,
        ttl: Option<Ttl>,
        return_set: bool,
    },
    Delete,
    Update {
        commands: Vec<KeyCommand>,
    },
    PutIf {
        value: Bytes,
        content_type: Option<String>,
        ttl: Option<Ttl>,
        return_set: bool,
        conditions: Conditions,
    },
    DeleteIf(Conditions),
    /// From feature level 10.
    UpdateUpTo {
        commands: Vec<KeyCommand>,
        results_max_bytes: usize,
    },
}

impl From<&KeyRequest> for ForwardedRequest {
    fn from(request: &KeyRequest) -> Self {
        let (bucket, key) = request.bucket_and_key();
        let (token, durability, op) = match request {
            KeyRequest::Get(_) => (None, None, ForwardedOp::Get),
            KeyRequest::Put(put) => {
                let PutRequest { ttl, return_set, .. } = *put;
                let (value, content_type, conditions) =
                    (put.value.clone(), put.content_type.clone(), put.conditions.clone());
                let op = match conditions.is_empty() {
                    true => ForwardedOp::Put { value, content_type, ttl, return_set },
                    false => {
                        ForwardedOp::PutIf { value, content_type, ttl, return_set, conditions }
                    }
                };
                (put.token.clone(), put.durability, op)
            }
            KeyRequest::Delete(DeleteRequest { token, durability, conditions, .. }) => {
                let op = if conditions.is_empty() {
                    ForwardedOp::Delete
                } else {
                    ForwardedOp::DeleteIf(conditions.clone())
                };
                (token.clone(), *durability, op)
            }
            KeyRequest::Update(update) => {
                (None, None, ForwardedOp::Update { commands: update.commands.to_vec() })
            }
        };
        Self {
            bucket: bucket.clone(),
            key: key.clone(),
            token,
            level: request.level().map(|level| level.to_string()),
            sloppy: request.sloppy(),
            durability,
            op,
        }
    }
}

impl ForwardedRequest {
    /// Makes the receiver refuse an update whose results would be larger. Needs feature level 10.
    pub(super) fn with_results_up_to(self, results_max_bytes: usize) -> Self {
        let ForwardedOp::Update { commands } = self.op else { return self };
        Self { op: ForwardedOp::UpdateUpTo { commands, results_max_bytes }, ..self }
    }

    /// Converts to the client request. Fails if this version cannot parse the consistency level.
    pub fn into_request(self, deadline: Instant) -> Result<KeyRequest, LevelError> {
        let level: Option<ConsistencyLevel> = self.level.map(|l| l.parse()).transpose()?;
        let Self { bucket, key, token, sloppy, durability, .. } = self;
        let conditions = match &self.op {
            ForwardedOp::PutIf { conditions, .. } | ForwardedOp::DeleteIf(conditions) => {
                conditions.clone()
            }
            _ => Conditions::default(),
        };
        Ok(match self.op {
            ForwardedOp::Get => {
                KeyRequest::Get(GetRequest { bucket, key, r: level, sloppy, deadline })
            }
            ForwardedOp::Put { value, content_type, ttl, return_set }
            | ForwardedOp::PutIf { value, content_type, ttl, return_set, .. } => {
                KeyRequest::Put(PutRequest {
                    bucket,
                    key,
                    value,
                    content_type,
                    token,
                    w: level,
                    ttl,
                    sloppy,
                    durability,
                    return_set,
                    // The forwarding node has already looked for an earlier attempt.
                    is_retry: false,
                    conditions,
                    deadline,
                })
            }
            ForwardedOp::Delete | ForwardedOp::DeleteIf(_) => KeyRequest::Delete(DeleteRequest {
                conditions,
                bucket,
                key,
                token,
                w: level,
                sloppy,
                durability,
                deadline,
            }),
            ForwardedOp::Update { commands } => {
                KeyRequest::Update(UpdateRequest::new(bucket, key, commands.into(), deadline))
            }
            ForwardedOp::UpdateUpTo { commands, results_max_bytes } => {
                KeyRequest::Update(UpdateRequest {
                    results_max_bytes: Some(results_max_bytes),
                    ..UpdateRequest::new(bucket, key, commands.into(), deadline)
                })
            }
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ForwardedResponse {
    Get(WireRead),
    Put(WireWrite),
    Delete(WireWrite),
    Error(WireError),
    Retired4(Retired),
    Results(Vec<FlatResult>),
    /// The outcome of an atomic put, with its ETag.
    AtomicPut(WireWrite, String),
    /// The outcome of an atomic put, with its ETag and fencing number.
    FencedPut(WireWrite, Option<String>, u64),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireRead {
    set: Bytes,
    last_write_wins: bool,
    token: Option<String>,
    agreed: u32,
    replicas: u32,
    now_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireWrite {
    token: String,
    owners: Vec<NodeId>,
    fallbacks: Vec<NodeId>,
    durability: Durability,
    returned: Option<WireRead>,
}

/// The wire form of [`RequestError`]. The order of variants is part of the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WireError {
    /// [`RequestError::QuorumNotReached`]: acks, required, may be stored. A reason after them makes
    /// it [`RequestError::Interrupted`].
    Quorum(
        u32,
        u32,
        bool,
        #[serde(deserialize_with = "trailing", skip_serializing_if = "Option::is_none")]
        Option<String>,
    ),
    /// Acks, required, may be stored.
    Deadline(u32, u32, bool),
    Overloaded(u64),
    BadToken(String),
    ContextRejected(String),
    Level(WireLevelError),
    /// Siblings, limit.
    TooManySiblings(u64, u64),
    DiskFull(bool),
    DiskFailed(String, bool),
    NotFormed,
    /// [`RequestError::NotServing`], or the receiver does not own the key either.
    NotServing(String),
    HintStoreFull,
    /// Like [`Self::Quorum`], with the data centers in which too few replicas responded.
    QuorumIn(u32, u32, bool, Vec<DatacenterShortfall>),
    /// Like [`Self::Deadline`], with the data centers in which too few replicas responded.
    DeadlineIn(u32, u32, bool, Vec<DatacenterShortfall>),
    /// The epoch.
    Moved(u64),
    BadValue(String),
    /// Acks, required, may be stored.
    NoMajority(u32, u32, bool),
    /// Reason, token, ETag. The message ends before an absent ETag.
    ConditionFailed(
        String,
        Option<String>,
        #[serde(deserialize_with = "trailing", skip_serializing_if = "Option::is_none")]
        Option<String>,
    ),
    /// Owners, replicas. From feature level 10.
    OwnersUnreachable(u32, u32),
    /// The bytes of the results. From feature level 10.
    NoRoomForResults(usize),
}

/// Decodes a last field that may be absent.
fn trailing<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(Option::deserialize(deserializer).unwrap_or_default())
}

/// The consistency level errors that a client can cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WireLevelError {
    /// Requested, replicas.
    MoreThanReplicas(u32, u32),
    /// Level, data center.
    NoLocalReplica(String, String),
    /// The message of any other error.
    Other(String),
}

impl From<RequestError> for WireError {
    fn from(error: RequestError) -> Self {
        use LevelError as L;
        use RequestError as E;
        match error {
            E::QuorumNotReached { acks, required, shortages, may_be_stored, .. } => {
                match shortages.is_empty() {
                    true => Self::Quorum(acks, required, may_be_stored, None),
                    false => Self::QuorumIn(acks, required, may_be_stored, shortages),
                }
            }
            E::Interrupted { required, reason, may_be_stored } => {
                Self::Quorum(0, required, may_be_stored, Some(reason))
            }
            E::Deadline { acks, required, shortages, may_be_stored } => {
                match shortages.is_empty() {
                    true => Self::Deadline(acks, required, may_be_stored),
                    false => Self::DeadlineIn(acks, required, may_be_stored, shortages),
                }
            }
            E::Overloaded { retry_after_ms } => Self::Overloaded(retry_after_ms),
            // `BadCursor` needs no variant, since lists are never forwarded.
            E::BadToken { reason } | E::BadCursor { reason } => Self::BadToken(reason),
            E::ContextRejected { reason } => Self::ContextRejected(reason),
            E::Level(L::MoreThanReplicas { requested, replicas }) => {
                Self::Level(WireLevelError::MoreThanReplicas(requested, replicas))
            }
            E::Level(L::NoLocalReplica { level, datacenter }) => {
                Self::Level(WireLevelError::NoLocalReplica(level.to_string(), datacenter))
            }
            E::Level(other) => Self::Level(WireLevelError::Other(other.to_string())),
            E::TooManySiblings { siblings, limit } => {
                Self::TooManySiblings(siblings as u64, limit as u64)
            }
            E::DiskFull { may_be_stored } => Self::DiskFull(may_be_stored),
            E::HintStoreFull => Self::HintStoreFull,
            E::DiskFailed { reason, may_be_stored } => Self::DiskFailed(reason, may_be_stored),
            E::NotFormed => Self::NotFormed,
            E::NotServing { reason } => Self::NotServing(reason),
            E::Moved { epoch } => Self::Moved(epoch),
            E::NoRoomForResults { bytes } => Self::NoRoomForResults(bytes),
            E::BadValue { reason } => Self::BadValue(reason),
            E::NoMajority { acks, required, may_be_stored } => {
                Self::NoMajority(acks, required, may_be_stored)
            }
            E::ConditionFailed { reason, token, etag } => {
                Self::ConditionFailed(reason, token, etag)
            }
            // Never sent, since the coordinator handles this error itself.
            E::HoldsElements { .. } => Self::NotServing(error.to_string()),
            E::OwnersUnreachable { owners, replicas } => Self::OwnersUnreachable(owners, replicas),
        }
    }
}

impl From<WireError> for RequestError {
    fn from(error: WireError) -> Self {
        use LevelError as L;
        match error {
            WireError::Quorum(_, required, may_be_stored, Some(reason)) => {
                Self::Interrupted { required, reason, may_be_stored }
            }
            WireError::Quorum(acks, required, may_be_stored, None) => Self::QuorumNotReached {
                acks,
                required,
                shortages: Vec::new(),
                unreachable: Vec::new(),
                may_be_stored,
            },
            WireError::QuorumIn(acks, required, may_be_stored, shortages) => {
                Self::QuorumNotReached {
                    acks,
                    required,
                    shortages,
                    unreachable: Vec::new(),
                    may_be_stored,
                }
            }
            WireError::Deadline(acks, required, may_be_stored) => {
                Self::Deadline { acks, required, shortages: Vec::new(), may_be_stored }
            }
            WireError::DeadlineIn(acks, required, may_be_stored, shortages) => {
                Self::Deadline { acks, required, shortages, may_be_stored }
            }
            WireError::Overloaded(retry_after_ms) => Self::Overloaded { retry_after_ms },
            WireError::BadToken(reason) => Self::BadToken { reason },
            WireError::ContextRejected(reason) => Self::ContextRejected { reason },
            WireError::Level(WireLevelError::MoreThanReplicas(requested, replicas)) => {
                Self::Level(L::MoreThanReplicas { requested, replicas })
            }
            WireError::Level(WireLevelError::NoLocalReplica(level, datacenter)) => {
                let level = level.parse().unwrap_or(ConsistencyLevel::LocalOne);
                Self::Level(L::NoLocalReplica { level, datacenter })
            }
            WireError::Level(WireLevelError::Other(text)) => Self::Level(L::Unparsable { text }),
            WireError::TooManySiblings(siblings, limit) => {
                Self::TooManySiblings { siblings: siblings as usize, limit: limit as usize }
            }
            WireError::DiskFull(may_be_stored) => Self::DiskFull { may_be_stored },
            WireError::HintStoreFull => Self::HintStoreFull,
            WireError::DiskFailed(reason, may_be_stored) => {
                Self::DiskFailed { reason, may_be_stored }
            }
            WireError::OwnersUnreachable(owners, replicas) => {
                Self::OwnersUnreachable { owners, replicas }
            }
            WireError::NoRoomForResults(bytes) => Self::NoRoomForResults { bytes },
            WireError::NotFormed => Self::NotFormed,
            WireError::NotServing(reason) => Self::NotServing { reason },
            WireError::Moved(epoch) => Self::Moved { epoch },
            WireError::BadValue(reason) => Self::BadValue { reason },
            WireError::NoMajority(acks, required, may_be_stored) => {
                Self::NoMajority { acks, required, may_be_stored }
            }
            WireError::ConditionFailed(reason, token, etag) => {
                Self::ConditionFailed { reason, token, etag }
            }
        }
    }
}

fn encode_read(outcome: GetOutcome) -> WireRead {
    WireRead {
        set: outcome.set.encode().into(),
        last_write_wins: outcome.conflict_mode == ConflictMode::LastWriteWins,
        token: outcome.token,
        agreed: outcome.agreed,
        replicas: outcome.replicas,
        now_ms: outcome.now_ms,
    }
}

fn encode_write(token: String, acks: Acks, returned: Option<GetOutcome>) -> WireWrite {
    WireWrite {
        token,
        owners: acks.owners,
        fallbacks: acks.fallbacks,
        durability: acks.durability,
        returned: returned.map(encode_read),
    }
}

impl From<Result<KeyOutcome, RequestError>> for ForwardedResponse {
    fn from(outcome: Result<KeyOutcome, RequestError>) -> Self {
        match outcome {
            Ok(KeyOutcome::Get(get)) => Self::Get(encode_read(get)),
            Ok(KeyOutcome::Put(PutOutcome { token, acks, returned, etag, fence })) => {
                let write = encode_write(token, acks, returned.map(|read| *read));
                match (etag, fence) {
                    (etag, Some(fence)) => Self::FencedPut(write, etag, fence),
                    (Some(etag), None) => Self::AtomicPut(write, etag),
                    (None, None) => Self::Put(write),
                }
            }
            Ok(KeyOutcome::Delete(delete)) => {
                Self::Delete(encode_write(delete.token, delete.acks, None))
            }
            Ok(KeyOutcome::Update(results)) => {
                Self::Results(results.into_iter().map(FlatResult::from).collect())
            }
            Err(error) => Self::Error(error.into()),
        }
    }
}

impl ForwardedResponse {
    /// Converts to the request's outcome. Fails with the remote error, or on an undecodable record.
    pub fn into_outcome(self, commands: &[KeyCommand]) -> Result<KeyOutcome, RequestError> {
        let (etag, fence) = match &self {
            Self::AtomicPut(_, etag) => (Some(etag.clone()), None),
            Self::FencedPut(_, etag, fence) => (etag.clone(), Some(*fence)),
            _ => (None, None),
        };
        Ok(match self {
            Self::Get(read) => KeyOutcome::Get(decode_read(read)?),
            Self::Put(write) | Self::AtomicPut(write, _) | Self::FencedPut(write, ..) => {
                let WireWrite { token, owners, fallbacks, durability, returned } = write;
                // If the returned record does not decode, the write is still stored, so say so.
                let returned = returned.map(|read| decode_read(read).map(Box::new)).transpose();
                KeyOutcome::Put(PutOutcome {
                    token,
                    acks: Acks { owners, fallbacks, durability },
                    returned: returned.map_err(|_| RequestError::unexpected_reply(true))?,
                    etag,
                    fence,
                })
            }
            Self::Delete(WireWrite { token, owners, fallbacks, durability, .. }) => {
                let acks = Acks { owners, fallbacks, durability };
                KeyOutcome::Delete(DeleteOutcome { token, acks })
            }
            Self::Results(results) => {
                let is_complete = results.len() == commands.len();
                let results = results.into_iter().zip(commands);
                let results = results.map(|(flat, command)| flat.into_result(&command.op));
                let results = results.collect::<Option<_>>().filter(|_| is_complete);
                KeyOutcome::Update(results.ok_or_else(|| RequestError::unexpected_reply(true))?)
            }
            Self::Error(error) => return Err(error.into()),
        })
    }
}

fn decode_read(read: WireRead) -> Result<GetOutcome, RequestError> {
    let set = SiblingSet::decode(&read.set).map_err(|e| RequestError::NotServing {
        reason: format!("cannot decode the owner's response: {e}"),
    })?;
    let conflict_mode =
        if read.last_write_wins { ConflictMode::LastWriteWins } else { ConflictMode::Siblings };
    Ok(GetOutcome {
        set,
        conflict_mode,
        token: read.token,
        agreed: read.agreed,
        // Not in the message: the node that forwarded the request fills it in.
        responders: Responders::default(),
        replicas: read.replicas,
        now_ms: read.now_ms,
        memory: Default::default(),
    })
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::peer::frame::{encode, take};
    use crate::peer::{Hello, Operation, Reply, Request};

    /// Frames as 0.9 encodes them, one per line: kind, variant and bytes.
    const RECORDED: &str = include_str!("frames-of-0.9.txt");

    /// Decodes a request, and those that it forwards, and encodes it again.
    fn request_round_trip(body: &[u8]) -> (String, Vec<u8>) {
        let mut decoded = Request::decode(body).unwrap();
        let items = if let Request::Batch(items) = &mut decoded { &mut items[..] } else { &mut [] };
        for item in items {
            if let Operation::Coordinate { request, .. } | Operation::CoordinateBy { request, .. } =
                &mut item.operation
            {
                let forwarded: ForwardedRequest = postcard::from_bytes(request).unwrap();
                let typed = forwarded.into_request(Instant::now()).unwrap();
                *request = postcard::to_vec(&ForwardedRequest::from(&typed)).unwrap().into();
            }
        }
        (format!("{decoded:?}"), decoded.encode())
    }

    fn reply_round_trip(body: &[u8]) -> (String, Vec<u8>) {
        let mut reply = Reply::decode(body).unwrap();
        if let Reply::Coordinated(response) = &mut reply {
            let outcome =
                postcard::from_bytes::<ForwardedResponse>(response).unwrap().into_outcome(&[]);
            *response = postcard::to_vec(&ForwardedResponse::from(outcome)).unwrap().into();
        }
        (format!("{reply:?}"), reply.encode())
    }

    #[test]
    fn failed_condition_ends_before_an_absent_etag() {
        let error = |etag: Option<&str>| {
            let error = WireError::ConditionFailed("r".into(), None, etag.map(String::from));
            ForwardedResponse::Error(error)
        };
        let old = [3, 17, 1, b'r', 0];
        assert_eq!(postcard::from_bytes(&old), Ok(error(None)));
        assert_eq!(postcard::to_vec(&error(None)).unwrap(), old);
        let new = postcard::to_vec(&error(Some("e"))).unwrap();
        assert_eq!(postcard::from_bytes(&new), Ok(error(Some("e"))));
    }

    #[test]
    fn interrupted_write_is_a_missed_quorum_with_a_reason() {
        let error = RequestError::Moved { epoch: 2 }.after_stored_round(1);
        let new = postcard::to_vec(&ForwardedResponse::from(Err(error.clone()))).unwrap();
        let decode = |bytes| {
            postcard::from_bytes::<ForwardedResponse>(bytes).unwrap().into_outcome(&[]).unwrap_err()
        };
        assert_eq!(decode(&new), error);
        assert_eq!(postcard::from_bytes(&new), Ok((3_u8, 0_u8, 0_u32, 1_u32, true)));
        assert_eq!(decode(&[3, 0, 0, 1, 1]), RequestError::unexpected_reply(true));
    }

    #[tokio::test]
    async fn frames_of_the_previous_version_round_trip_unchanged() {
        assert_eq!(RECORDED.lines().count(), 159);
        for line in RECORDED.lines() {
            let [kind, variant, bytes] = Vec::from_iter(line.split(' '))[..] else {
                panic!("{line}")
            };
            let bytes = hex::decode(bytes).unwrap();
            let frame = take(&mut BytesMut::from(&bytes[..])).unwrap().expect("a whole frame");
            let (decoded, body) = match kind {
                "request" => request_round_trip(&frame.body),
                "reply" => reply_round_trip(&frame.body),
                _ => {
                    let hello = Hello::parse(&frame).unwrap();
                    (format!("{hello:?}"), postcard::to_vec(&hello).unwrap())
                }
            };
            assert_eq!(decoded.split([' ', '(']).next(), Some(variant), "{line}");
            assert_eq!(encode(&frame.header, &body).unwrap(), bytes, "{line}");
        }
    }
}
