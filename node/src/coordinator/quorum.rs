//! Waiting for a consistency level: the one loop behind reads, writes, read repairs and scans.
//!
//! A [`Quorum`] counts responses with a [`Tally`] and decides whom to ask next. Its caller sends the messages. A failure, a slow
//! replica or a sloppy quorum only adds a target:
//!
//! 1. As many candidates are asked as the level needs, and another for each that fails.
//! 2. One more is asked for each that is slower than usual (a hedge), and all of them after a longer silence.
//! 3. Fallback nodes replace owners that failed, or that are silent and suspected by gossip.
//!
//! A quorum does not own its inbox, so the quorums of many keys can share one (`quorum_read`).

use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{LevelError, Progress, Tally};
use tokio::time::Instant;

use super::error::RequestError;
use super::fallback::Failures;
use super::inbox::{Inbox, Response};
use super::placement::{Nodes, Placement};
use super::plan::Options;
use crate::peer::Refusal;
use crate::replica::Views;

/// How often an operation that is still waiting looks at the health of its replicas.
const TICK: Duration = Duration::from_millis(250);

/// What the caller has to act on.
pub(super) enum Event<T> {
    /// Send the message to this owner.
    Ask(NodeId),
    /// Send it to this fallback node.
    AskFallback(NodeId),
    /// It counts once the caller acknowledges it in the tally.
    Response(NodeId, T),
    /// The node failed. It is `unreachable` if the message never got to its replica.
    Failed { node: NodeId, unreachable: bool },
    /// Responses are overdue.
    Waiting,
}

/// Why an operation cannot finish under its plan.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stop {
    Failed(RequestError),
    /// It must start again, once the document of this epoch has arrived.
    Replan(u64),
}

impl From<LevelError> for Stop {
    fn from(error: LevelError) -> Self {
        Self::Failed(error.into())
    }
}

/// What ends a wait, besides a response.
#[derive(Clone, Copy)]
pub(super) struct Alarm {
    tick: Instant,
    /// The newest epoch under which a replica refused.
    pub newer: Option<u64>,
}

/// What ended a wait.
pub(super) enum Woken {
    Responses,
    Tick,
    /// That of this epoch has arrived.
    Document(u64),
}

impl Alarm {
    /// One that rings as soon as either would.
    pub fn earlier(self, other: Self) -> Self {
        Self {
            tick: self.tick.min(other.tick),
            newer: self.newer.into_iter().chain(other.newer).min(),
        }
    }

    pub async fn wait<T>(self, views: &Views, inbox: &Inbox<T>) -> Woken {
        let woken = |arrived| if arrived { Woken::Responses } else { Woken::Tick };
        let Some(epoch) = self.newer else { return woken(inbox.wait(self.tick).await) };
        let either = async {
            tokio::select! {
                biased;
                arrived = inbox.wait(self.tick) => woken(arrived),
                true = views.reach(epoch, inbox.deadline) => Woken::Document(epoch),
            }
        };
        Box::pin(either).await
    }
}

/// See the module.
pub(super) struct Quorum<'a> {
    views: &'a Views,
    placement: &'a Placement,
    pub tally: Tally,
    pub failures: Failures,
    pub alarm: Alarm,
    deadline: Instant,
    /// Owners in order of preference. The first `asked` have been asked.
    candidates: Nodes,
    asked: usize,
    /// Those asked suffice if they all respond.
    covered: bool,
    /// How many more to ask than the level needs.
    hedges: u8,
    sloppy: bool,
    /// Whether this node may be chosen as a fallback node.
    local_fallback: bool,
    /// What errors say about the write.
    may_be_stored: bool,
}

impl<'a> Quorum<'a> {
    /// For a write that is stored locally, and that the caller sends to all owners.
    pub fn broadcast(
        views: &'a Views,
        placement: &'a Placement,
        tally: Tally,
        options: &Options,
        now: Instant,
    ) -> Self {
        let quorum = Self::select(views, placement, tally, options, (Nodes::new(), now + TICK));
        Self { local_fallback: false, may_be_stored: true, ..quorum }
    }

    /// Asks as few of the candidates as possible, until the time `ask_all`.
    pub fn select(
        views: &'a Views,
        placement: &'a Placement,
        tally: Tally,
        options: &Options,
        (candidates, ask_all): (Nodes, Instant),
    ) -> Self {
        Self {
            views,
            placement,
            tally,
            failures: Failures::default(),
            alarm: Alarm { tick: ask_all, newer: None },
            deadline: options.deadline,
            candidates,
            asked: 0,
            covered: false,
            hedges: 0,
            sloppy: options.sloppy,
            local_fallback: !placement.view.left,
            may_be_stored: false,
        }
    }

    /// The caller has already dealt with the first `count` candidates.
    pub fn skip(&mut self, count: usize) {
        self.asked = count;
    }

    /// Counts this node, which coordinates as a fallback node, in the place of an owner of its data center.
    pub fn count_local_fallback(&mut self) -> Result<(), LevelError> {
        let me = self.placement.view.me;
        let local = self.placement.owners.iter().filter(|owner| !owner.remote);
        let owner = local.max_by_key(|owner| owner.health).ok_or(LevelError::NotCounted(me))?;
        self.local_fallback = false;
        self.tally.stand_in(owner.node, me).map(drop)
    }

    pub fn is_reached(&self) -> bool {
        self.tally.progress() == Progress::Done
    }

    /// Waits for the next event of an operation on one key.
    pub async fn next<T>(&mut self, inbox: &Inbox<T>) -> Result<Event<T>, Stop> {
        if let Some(event) = self.next_target()? {
            return Ok(event);
        }
        match self.alarm.wait(self.views, inbox).await {
            Woken::Document(epoch) => Err(Stop::Replan(epoch)),
            Woken::Responses | Woken::Tick => match inbox.try_next() {
                Some((node, response)) => self.on_response(node, response),
                None => self.on_tick(),
            },
        }
    }

    /// Whom to ask now; none if the operation has to wait.
    pub fn next_target<T>(&mut self) -> Result<Option<Event<T>>, Stop> {
        match self.tally.progress() {
            Progress::Failed => self.fall_back().map(Some),
            _ => Ok(self.next_candidate().map(Event::Ask)),
        }
    }

    pub fn on_response<T>(
        &mut self,
        node: NodeId,
        response: Response<T>,
    ) -> Result<Event<T>, Stop> {
        match response {
            Response::Done(Ok(value)) => Ok(Event::Response(node, value)),
            Response::Done(Err(why)) => self.fail(node, why),
            Response::Hedge => {
                self.hedges = self.hedges.saturating_add(1);
                Ok(Event::Waiting)
            }
        }
    }

    /// The time of the [`Alarm`] has come.
    pub fn on_tick<T>(&mut self) -> Result<Event<T>, Stop> {
        self.check_deadline()?;
        (self.alarm.tick, self.hedges) = (Instant::now() + TICK, u8::MAX);
        let all_asked = !self.candidates[self.asked..].iter().any(|node| self.tally.wants(*node));
        let view = self.views.load();
        for node in self.tally.outstanding() {
            let give_up = self.sloppy && all_asked && node != view.me && view.rank(node) > 0;
            if give_up && self.failures.can_replace(node, self.placement, &self.tally) {
                let why = Refusal::Unknown("the node is suspect and has not responded".to_string());
                self.fail::<T>(node, why)?;
            }
        }
        Ok(Event::Waiting)
    }

    /// Ends the operation, unless a newer document gives it another chance.
    pub fn stop(&self, error: RequestError) -> Stop {
        let route = self.placement.route;
        if let Some(epoch) = self.views.overtook(route.partition, route.version, route.entry_hash) {
            return Stop::Replan(epoch);
        }
        let causes: Vec<Refusal> = self.failures.nodes.iter().map(|(_, why)| why.clone()).collect();
        Stop::Failed(RequestError::shared(&causes, self.may_be_stored).unwrap_or(error))
    }

    fn next_candidate(&mut self) -> Option<NodeId> {
        let (asked, waiting) = self.candidates.split_at_mut(self.asked);
        let needed = if self.covered { None } else { self.tally.next_to_ask(asked, waiting) };
        self.covered = needed.is_none();
        let index = match needed {
            Some(needed) => waiting.iter().position(|node| *node == needed)?,
            None => {
                self.hedges = self.hedges.checked_sub(1)?;
                waiting.iter().position(|node| self.tally.wants(*node))?
            }
        };
        waiting[..=index].rotate_right(1);
        self.asked += 1;
        Some(waiting[0])
    }

    fn fall_back<T>(&mut self) -> Result<Event<T>, Stop> {
        self.check_deadline()?;
        let replace =
            || self.failures.replace(self.placement, &mut self.tally, self.local_fallback);
        let fallback = self.sloppy.then(replace).flatten().map(Event::AskFallback);
        fallback.ok_or_else(|| self.stop(RequestError::too_few(&self.tally, self.may_be_stored)))
    }

    fn fail<T>(&mut self, node: NodeId, why: Refusal) -> Result<Event<T>, Stop> {
        let unreachable = matches!(why, Refusal::NotServing(_));
        if let Refusal::StaleEntry { epoch, .. } = why {
            // The others may suffice under the old entry. If not, the operation waits for the new one rather than fail.
            self.alarm.newer = self.alarm.newer.max(Some(epoch));
            self.hedges = self.hedges.saturating_add(1);
        } else {
            self.tally.fail(node)?;
            self.failures.add(node, why);
            self.covered = false;
        }
        Ok(Event::Failed { node, unreachable })
    }

    fn check_deadline(&self) -> Result<(), Stop> {
        match Instant::now() < self.deadline {
            true => Ok(()),
            false => Err(Stop::Failed(RequestError::late(&self.tally, self.may_be_stored))),
        }
    }
}
