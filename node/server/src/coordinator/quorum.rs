//! Waiting for a consistency level: the one loop behind reads, writes, read repairs and scans.
//!
//! A [`Quorum`] counts responses with a [`QuorumTally`] and decides which node to contact next. Its
//! caller sends the messages. A failure, a slow replica or a sloppy quorum only adds a target:
//!
//! 1. As many candidates are contacted as the level needs, and another for each that fails.
//! 2. One more is contacted for each that is slower than usual (a hedge), and all of them after a
//!    longer silence.
//! 3. Fallback nodes replace owners that failed, or that are silent and suspected by gossip.
//!
//! A quorum does not own its inbox, so the quorums of many keys can share one (`quorum_read`).

pub(super) mod fallback;
pub(super) mod witnesses;

use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{LevelError, QuorumProgress, QuorumTally};
use tokio::time::Instant;

use super::messages::inbox::{Inbox, Response};
use super::request::error::RequestError;
use super::worker::placement::{Nodes, Placement};
use super::worker::plan::QuorumOptions;
use crate::diagnosis::waits::{self, Cause};
use crate::peer::Refusal;
use crate::replica::SharedView;
use fallback::Failures;

/// How often a waiting operation checks the health of its replicas.
const TICK: Duration = Duration::from_millis(250);

pub(super) enum Event<T> {
    /// Send the message to this owner.
    Request(NodeId),
    /// Send the message to this fallback node.
    RequestFallback(NodeId),
    /// A response. It counts once the caller acknowledges it in the tally.
    Response(NodeId, T),
    /// The node failed. It is `unreachable` if the message never got to its replica.
    Failed { node: NodeId, unreachable: bool },
    /// Responses are overdue.
    Waiting,
}

/// Why an operation cannot finish with its current owners.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stop {
    Failed(RequestError),
    /// The operation must restart once the cluster document of this epoch has arrived.
    Replan(u64),
}

impl From<LevelError> for Stop {
    fn from(error: LevelError) -> Self {
        Self::Failed(error.into())
    }
}

/// The conditions that end a wait, other than a response.
#[derive(Clone, Copy)]
pub(super) struct Alarm {
    tick: Instant,
    /// The newest epoch that a replica reported when it refused the request as outdated.
    pub newer_epoch: Option<u64>,
}

pub(super) enum WakeReason {
    Responses,
    Tick,
    /// The cluster document of this epoch has arrived.
    Document(u64),
}

impl Alarm {
    /// Returns an alarm that fires as soon as either would.
    pub fn earlier(self, other: Self) -> Self {
        Self {
            tick: self.tick.min(other.tick),
            newer_epoch: self.newer_epoch.into_iter().chain(other.newer_epoch).min(),
        }
    }

    pub async fn wait<T>(self, views: &SharedView, inbox: &Inbox<T>) -> WakeReason {
        let woken = |arrived| if arrived { WakeReason::Responses } else { WakeReason::Tick };
        let Some(epoch) = self.newer_epoch else { return woken(inbox.wait(self.tick).await) };
        let either = async {
            tokio::select! {
                biased;
                arrived = inbox.wait(self.tick) => woken(arrived),
                true = views.wait_for_epoch(epoch, inbox.deadline) => WakeReason::Document(epoch),
            }
        };
        Box::pin(either).await
    }
}

pub(super) struct Quorum<'a> {
    views: &'a SharedView,
    placement: &'a Placement,
    pub tally: QuorumTally,
    pub failures: Failures,
    pub alarm: Alarm,
    deadline: Instant,
    /// Owners in order of preference. The first `requested` have been contacted.
    candidates: Nodes,
    requested: usize,
    /// Whether the contacted candidates suffice if they all respond.
    covered: bool,
    /// How many candidates to contact beyond those that the level needs.
    hedges: u8,
    sloppy: bool,
    /// Whether this node may be chosen as a fallback node.
    local_fallback: bool,
    /// The value of `may_be_stored` in this operation's errors.
    may_be_stored: bool,
}

impl<'a> Quorum<'a> {
    /// Creates a quorum for a write that is stored locally, and that the caller sends to all
    /// owners.
    pub fn broadcast(
        views: &'a SharedView,
        placement: &'a Placement,
        tally: QuorumTally,
        options: &QuorumOptions,
        now: Instant,
    ) -> Self {
        let quorum = Self::select(views, placement, tally, options, (Nodes::new(), now + TICK));
        Self { local_fallback: false, may_be_stored: true, ..quorum }
    }

    /// Creates a quorum that contacts as few candidates as possible until `request_all_at`.
    pub fn select(
        views: &'a SharedView,
        placement: &'a Placement,
        tally: QuorumTally,
        options: &QuorumOptions,
        (candidates, request_all_at): (Nodes, Instant),
    ) -> Self {
        Self {
            views,
            placement,
            tally,
            failures: Failures::default(),
            alarm: Alarm { tick: request_all_at, newer_epoch: None },
            deadline: options.deadline,
            candidates,
            requested: 0,
            covered: false,
            hedges: 0,
            sloppy: options.sloppy,
            local_fallback: !placement.view.left,
            may_be_stored: false,
        }
    }

    /// Marks the first `count` candidates as already contacted.
    pub fn skip(&mut self, count: usize) {
        self.requested = count;
    }

    /// Counts this node, which coordinates as a fallback node, in place of a local owner.
    pub fn count_local_fallback(&mut self) -> Result<(), LevelError> {
        let me = self.placement.view.me;
        let local = self.placement.owners.iter().filter(|owner| !owner.remote);
        let owner = local.max_by_key(|owner| owner.health).ok_or(LevelError::NotCounted(me))?;
        self.local_fallback = false;
        self.tally.add_fallback(owner.node, me).map(drop)
    }

    pub fn is_reached(&self) -> bool {
        self.tally.progress() == QuorumProgress::Done
    }

    /// Waits for the next event of an operation on one key.
    pub async fn next<T>(&mut self, inbox: &Inbox<T>) -> Result<Event<T>, Stop> {
        if let Some(event) = self.next_target()? {
            return Ok(event);
        }
        if let Some((node, response)) = inbox.try_next() {
            return self.on_response(node, response);
        }
        let since = Instant::now();
        if let WakeReason::Document(epoch) = self.alarm.wait(self.views, inbox).await {
            return Err(Stop::Replan(epoch));
        }
        let response = inbox.try_next();
        self.record_wait(response.as_ref().map(|(node, _)| *node), since);
        match response {
            Some((node, response)) => self.on_response(node, response),
            None => self.on_tick(),
        }
    }

    /// Charges a wait to the node that ended it, or else to one that has yet to respond.
    pub fn record_wait(&self, ended_by: Option<NodeId>, since: Instant) {
        let is_asked = |node: &NodeId| !self.candidates[self.requested..].contains(node);
        if let Some(node) = ended_by.or_else(|| self.tally.outstanding().into_iter().find(is_asked))
        {
            waits::record(Cause::replica(node, self.placement.view.me), since);
        }
    }

    /// Returns the next node to contact, or `None` if the operation must wait.
    pub fn next_target<T>(&mut self) -> Result<Option<Event<T>>, Stop> {
        match self.tally.progress() {
            QuorumProgress::Failed => self.fall_back().map(Some),
            _ => Ok(self.next_candidate().map(Event::Request)),
        }
    }

    pub fn on_response<T>(
        &mut self,
        node: NodeId,
        response: Response<T>,
    ) -> Result<Event<T>, Stop> {
        match response {
            Response::Done(Ok(value)) => Ok(Event::Response(node, value)),
            Response::Done(Err(reason)) => self.fail(node, reason),
            Response::Hedge => {
                self.hedges = self.hedges.saturating_add(1);
                Ok(Event::Waiting)
            }
        }
    }

    /// Handles the expiry of the [`Alarm`]'s timer.
    pub fn on_tick<T>(&mut self) -> Result<Event<T>, Stop> {
        self.check_deadline()?;
        (self.alarm.tick, self.hedges) = (Instant::now() + TICK, u8::MAX);
        let all_requested =
            !self.candidates[self.requested..].iter().any(|node| self.tally.needs_ack_from(*node));
        let view = self.views.load();
        for node in self.tally.outstanding() {
            let give_up = self.sloppy && all_requested && node != view.me && view.rank(node) > 0;
            if give_up && self.failures.can_replace(node, self.placement, &self.tally) {
                let reason =
                    Refusal::Unknown("the node is suspect and has not responded".to_string());
                self.fail::<T>(node, reason)?;
            }
        }
        Ok(Event::Waiting)
    }

    /// Ends the operation, unless a newer document gives it another chance.
    pub fn stop(&self, error: RequestError) -> Stop {
        let route = self.placement.route;
        if let Some(epoch) =
            self.views.superseded_at(route.partition, route.version, route.entry_hash)
        {
            return Stop::Replan(epoch);
        }
        let causes: Vec<Refusal> =
            self.failures.nodes.iter().map(|(_, reason)| reason.clone()).collect();
        let has_failed = |node| self.failures.nodes.iter().any(|(failed, _)| *failed == node);
        let error = self.placement.explain(error, has_failed);
        Stop::Failed(RequestError::common_cause(&causes, self.may_be_stored).unwrap_or(error))
    }

    fn next_candidate(&mut self) -> Option<NodeId> {
        let (requested, waiting) = self.candidates.split_at_mut(self.requested);
        let needed = if self.covered { None } else { self.tally.next_to_query(requested, waiting) };
        self.covered = needed.is_none();
        let index = match needed {
            Some(needed) => waiting.iter().position(|node| *node == needed)?,
            None => {
                self.hedges = self.hedges.checked_sub(1)?;
                waiting.iter().position(|node| self.tally.needs_ack_from(*node))?
            }
        };
        waiting[..=index].rotate_right(1);
        self.requested += 1;
        Some(waiting[0])
    }

    fn fall_back<T>(&mut self) -> Result<Event<T>, Stop> {
        self.check_deadline()?;
        let replace =
            || self.failures.replace(self.placement, &mut self.tally, self.local_fallback);
        let fallback = self.sloppy.then(replace).flatten().map(Event::RequestFallback);
        fallback.ok_or_else(|| {
            self.stop(RequestError::quorum_not_reached(&self.tally, self.may_be_stored))
        })
    }

    fn fail<T>(&mut self, node: NodeId, reason: Refusal) -> Result<Event<T>, Stop> {
        let unreachable = matches!(reason, Refusal::NotServing(_));
        if let Refusal::StaleEntry { epoch, .. } = reason {
            // The other replicas may still reach the level under the old cluster document. If not,
            // the operation waits for the new one rather than fail.
            self.alarm.newer_epoch = self.alarm.newer_epoch.max(Some(epoch));
            self.hedges = self.hedges.saturating_add(1);
        } else {
            self.tally.fail(node)?;
            self.failures.add(node, reason);
            self.covered = false;
        }
        Ok(Event::Failed { node, unreachable })
    }

    fn check_deadline(&self) -> Result<(), Stop> {
        match Instant::now() < self.deadline {
            true => Ok(()),
            false => {
                Err(Stop::Failed(RequestError::deadline_exceeded(&self.tally, self.may_be_stored)))
            }
        }
    }
}
