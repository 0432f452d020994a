//! Reads of a large key through a node that does not own it. That node would have to fetch the whole
//! record, and to index a collection, so it sends the commands to an owner instead.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::redis::{KeyCommand, OpResult};
use kvasir_storage::TableKey;
use tokio::time::Instant;

use super::wire::ForwardedResponse;
use crate::coordinator::messages::inbox::{Inbox, Response};
use crate::coordinator::messages::outbox::{Envelope, Message};
use crate::coordinator::read::read;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{InlineVec, KeyOutcome};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::latency::SLOW;
use crate::coordinator::worker::metrics::Metrics;
use crate::coordinator::worker::plan::{Plan, QuorumOptions};
use crate::coordinator::write::commands::{ReadOnlyExecutor, exceeds_frame_size};
use crate::diagnosis::waits::{self, Cause};
use crate::peer::{Operation, Refusal, Reply, encode};

/// Returns the options for read-only commands. With `needs_majority`, they are linearizable with
/// atomic writes whatever the bucket's settings, without a round of Paxos.
pub(super) fn options(plan: &Plan, needs_majority: bool, deadline: Instant) -> QuorumOptions {
    let (level, sloppy) = needs_majority.then_some((ConsistencyLevel::Quorum, false)).unzip();
    plan.read_options(level, sloppy, deadline)
}

/// An operation that an owner coordinates, with its size.
struct KeyQuery(Operation, usize);

impl Message for KeyQuery {
    type Response = Reply;

    fn operation(&self, _: Duration) -> Operation {
        self.0.clone()
    }

    fn complete(sent: Envelope<Self>, _: &Worker, node: NodeId, reply: Result<Reply, Refusal>) {
        sent.responder.respond(node, reply);
    }

    fn bytes(&self) -> usize {
        self.1
    }

    fn record_latency(_: &Worker, _: NodeId, _: Duration) {}
}

/// Returns `None` if every owner fails. The caller then reads the record itself.
pub(super) async fn at_owner(
    worker: &Worker,
    plan: &Rc<Plan>,
    commands: &[KeyCommand],
    options: &QuorumOptions,
) -> Result<Option<InlineVec<OpResult>>, RequestError> {
    let decode = |response: &[u8]| {
        match postcard::from_bytes::<ForwardedResponse>(response).ok()?.into_outcome(commands) {
            Ok(KeyOutcome::Update(results)) => Some(Ok(results)),
            // Fetching the record would need the memory that the owner lacks, and more.
            Err(error @ RequestError::Overloaded { .. }) => Some(Err(error)),
            _ => None,
        }
    };
    let query = (Operation::Query as fn(_) -> _, encode(&commands).into());
    ask_owners(worker, plan, query, options, decode).await?.transpose()
}

/// Sends an operation to one owner after the other, until `decode` accepts a response.
///
/// Asking a second owner may load the key there too, so that waits until the first is silent or
/// has used a third of the time.
pub(super) async fn ask_owners<T>(
    worker: &Worker,
    plan: &Rc<Plan>,
    (operation, encoded): (fn(Bytes) -> Operation, Bytes),
    options: &QuorumOptions,
    decode: impl Fn(&[u8]) -> Option<T>,
) -> Result<Option<T>, RequestError> {
    let inbox = Inbox::new(options.deadline);
    let mut owners = worker.latencies.coordinators(plan);
    owners.retain(|node| !(options.level.is_local() && plan.is_remote(*node)));
    let (mut owners, mut asked, mut next_at) = (owners.into_iter(), Vec::new(), Instant::now());
    let hedge_delay = (options.deadline - next_at) / 3;
    Metrics::increment(&worker.metrics.forwarded);
    while let Some(now) = Some(Instant::now()).filter(|now| *now < options.deadline) {
        let are_silent = asked.iter().all(|node| worker.latencies.silent.contains(*node));
        if (are_silent || now >= next_at)
            && let Some(node) = owners.next()
        {
            worker.send(
                plan,
                node,
                KeyQuery(operation(encoded.clone()), encoded.len()),
                inbox.responder(),
            );
            asked.push(node);
            next_at = now + hedge_delay;
        } else if asked.is_empty() {
            return Ok(None);
        }
        let response = inbox.next(now + SLOW + SLOW / 4).await;
        waits::record(Cause::Peer(response.as_ref().map_or(asked[0], |(node, _)| *node)), now);
        let Some((node, Response::Done(reply))) = response else {
            continue;
        };
        asked.retain(|other| *other != node);
        if let Ok(Reply::Coordinated(response)) = reply
            && let Some(decoded) = decode(&response)
        {
            return Ok(Some(decoded));
        }
    }
    Err(RequestError::deadline_exceeded(&plan.read_tally(options.level)?, false))
}

impl Worker {
    /// Serves [`Operation::Query`].
    pub async fn serve_query(
        &self,
        key: TableKey,
        commands: Bytes,
        deadline: Instant,
    ) -> Result<Reply, Refusal> {
        let commands = postcard::from_bytes::<Vec<KeyCommand>>(&commands).ok();
        let commands = commands.filter(|all| all.iter().all(KeyCommand::is_read_only));
        let commands = commands
            .ok_or_else(|| Refusal::Malformed("a query is not a list of reads".to_string()))?;
        let run = async {
            let plan = &Rc::new(self.plan(key.bucket(), key.key())?);
            let options = &options(plan, commands.iter().any(KeyCommand::is_conditional), deadline);
            let state = read(self, plan, options).await?.state;
            ReadOnlyExecutor::new(self, options).execute(plan, state, &commands).await
        };
        match run.await {
            Ok(results) if exceeds_frame_size(&results) => {
                Err(Refusal::ReadFailed("the results do not fit a frame".to_string()))
            }
            results => Ok(Reply::Coordinated(
                encode(&ForwardedResponse::from(results.map(KeyOutcome::Update))).into(),
            )),
        }
    }
}
