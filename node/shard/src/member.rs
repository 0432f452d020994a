//! Joins a node's sender, acceptor and leader, and decides when the node stands for a takeover.

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::version::Ballot;
use kvasir_journal::effects::SenderId;
use kvasir_journal::{Acceptor, Acceptors, Candidate, Journal, Outbox, Standing};

use crate::host::{Change, Host, Limits, Load, Output, Suspicion, Ticket};
use crate::leader::{Leader, LeaderStats, Retained};
use crate::liveness::{Followed, Liveness};
use crate::lookup::{Found, Lookup};
use crate::message::{Message, Relayed, transfer_ms};
use crate::sender::{SendContext, Sender};

/// A leader gives up after this long without a majority, and a candidate that others wait for after
/// this long without a further promise.
const MAJORITY_TIMEOUT_MS: u64 = 3_000;
/// Takes the place of that while the candidate's own promise is synced, which a new ballot repeats.
const OWN_PROMISE_TIMEOUT_MS: u64 = 10_000;

/// The journal's partition in the node's cluster document.
#[derive(Clone, Debug)]
pub struct JournalRouting {
    pub acceptors: Acceptors,
    /// False while the node stops, or lacks the cluster time.
    pub may_lead: bool,
    /// How long a leader whose heartbeats are punctual may be silent.
    pub silence_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The last leader that this node has heard of.
    pub leader: Option<(NodeId, Ballot)>,
    /// How often this process has taken over from another leader.
    pub takeovers: u64,
    /// How long the leader may now be silent.
    pub leader_timeout_ms: u64,
    /// Present while this node leads.
    pub leading: Option<LeaderStats>,
}

enum Role {
    Follower,
    /// An incumbent has led until it needed a new ballot.
    Candidate {
        candidate: Box<Candidate>,
        since_ms: u64,
        is_incumbent: bool,
    },
    Leader(Box<Leader>),
}

/// `T` identifies the client of a request.
pub struct Member<T> {
    id: SenderId,
    limits: Limits,
    routing: JournalRouting,
    acceptor: Acceptor,
    liveness: Liveness,
    role: Role,
    /// The cache of this node's last term, while it stands for the next.
    retained: Option<Retained>,
    sender: Sender<T>,
    /// The highest round in any ballot that this node has seen.
    round: u64,
    /// The ballot of its last promise, and until when the journal in that may be on its way.
    promised: (Ballot, u64),
    takeovers: u64,
    journal_out: Outbox,
    out: Output<T>,
}

impl<T> Member<T> {
    /// `id.nonce` must be new, and `promise` is the last one that this node has stored.
    pub fn new(
        id: SenderId,
        promise: Ballot,
        limits: Limits,
        routing: JournalRouting,
        now_ms: u64,
    ) -> Self {
        Self {
            id,
            limits,
            routing,
            acceptor: Acceptor::new(promise),
            liveness: Liveness::new(id.node, now_ms),
            role: Role::Follower,
            retained: None,
            sender: Sender::new(id),
            round: 0,
            promised: Default::default(),
            takeovers: 0,
            journal_out: Vec::new(),
            out: Output::default(),
        }
    }

    /// Adopts a cluster document. Under another routing version, the acceptor must be loaded again.
    pub fn reroute(&mut self, routing: JournalRouting, now_ms: u64) {
        let is_new = routing.acceptors.version() != self.routing.acceptors.version();
        self.routing = routing;
        if is_new {
            self.unload();
        }
        match self.role {
            Role::Follower => {}
            _ if self.rank().is_none() => {
                self.step_down(now_ms);
                let acceptors = self.routing.acceptors.writers().iter();
                self.out.messages.extend(acceptors.map(|node| (*node, Message::Resigned)));
            }
            _ if is_new => self.stand(now_ms),
            _ => {}
        }
    }

    /// See [`Acceptor::unload`].
    pub fn unload(&mut self) {
        self.acceptor.unload();
        self.out.writes.clear();
    }

    /// See [`Acceptor::load`].
    pub fn load(&mut self, standing: Standing, journal: Journal, record_bytes: usize) {
        assert_eq!(standing.version, self.routing.acceptors.version());
        self.acceptor.load(standing, journal, record_bytes);
    }

    /// See [`Acceptor::synced`].
    pub fn synced(&mut self, count: usize) {
        self.acceptor.synced(count, &mut self.journal_out);
    }

    /// Takes a client's request, which is a [`kvasir_commands::Request`]. Returns its number.
    pub fn submit(&mut self, client: T, request: Bytes, may_write: bool, arrived_ms: u64) -> u64 {
        self.sender.submit(client, request, may_write, arrived_ms)
    }

    /// Ends the wait of a blocking request. It is answered as for a timeout, unless it is served first.
    pub fn withdraw(&mut self, number: u64, now_ms: u64) {
        self.sender.withdraw(number, now_ms);
    }

    /// Takes the result of a lookup.
    pub fn found(&mut self, lookup: Lookup, found: Result<Found, String>, host: &impl Host) {
        if let Role::Leader(leader) = &mut self.role {
            leader.found(lookup, found, host);
        }
    }

    /// Takes the result of a load: the key's record, which is empty if there is none.
    pub fn loaded(&mut self, load: &Load, record: Result<Bytes, String>, host: &impl Host) {
        if let Role::Leader(leader) = &mut self.role {
            leader.loaded(load, record, host);
        }
    }

    /// Takes the result of a store. Returns whether the change will be sent again.
    pub fn stored(&mut self, ticket: Ticket, change: Change, is_stored: bool) -> bool {
        let Role::Leader(leader) = &mut self.role else { return false };
        leader.ballot().round == ticket.term && leader.stored(ticket, change, is_stored)
    }

    /// Notes that the connection to a node has closed.
    pub fn lost(&mut self, node: NodeId, now_ms: u64) {
        self.liveness.give_up(node, now_ms);
    }

    /// Asks the acceptors for the leader, which a node otherwise does only for a request.
    pub fn find_leader(&mut self, now_ms: u64) {
        self.sender.ask(&self.routing.acceptors, now_ms, &mut self.out);
    }

    /// Returns what the acceptors must be sent every [`crate::HEARTBEAT_MS`], if anything.
    pub fn heartbeat(&self) -> Option<Message> {
        match &self.role {
            Role::Leader(leader) => {
                Some(Message::Heartbeat { ballot: leader.ballot(), serves: true })
            }
            Role::Candidate { candidate, is_incumbent, .. }
                if *is_incumbent || candidate.has_promises() =>
            {
                Some(Message::Heartbeat { ballot: candidate.ballot(), serves: false })
            }
            _ => None,
        }
    }

    pub fn status(&self) -> Status {
        let leading =
            if let Role::Leader(leader) = &self.role { Some(leader.stats()) } else { None };
        let leader_timeout_ms = self.routing.silence_ms + self.liveness.grace_ms();
        Status {
            leader: self.sender.leader(),
            takeovers: self.takeovers,
            leader_timeout_ms,
            leading,
        }
    }

    /// Returns the journal that this node has accepted.
    pub fn accepted(&self) -> &Journal {
        self.acceptor.journal()
    }

    pub fn receive(&mut self, from: NodeId, message: Message, host: &impl Host) {
        let now_ms = host.now_ms();
        match message {
            Message::Journal(message) => self.receive_journal(from, message, host),
            Message::Run(run) => match &mut self.role {
                Role::Leader(leader) => leader.receive(from, run, host, &mut self.out.messages),
                _ => self.name_leader(from, now_ms),
            },
            Message::Done(done) => self.sender.receive(done, &self.acceptor, now_ms, &mut self.out),
            Message::Heartbeat { ballot, serves: true } if ballot >= self.acceptor.highest() => {
                self.follow(Followed { node: from, ballot, serves: true }, now_ms);
            }
            Message::Heartbeat { .. } => self.liveness.hear(from, now_ms),
            Message::Resigned => self.liveness.give_up(from, now_ms),
            Message::Who => self.name_leader(from, now_ms),
            Message::Leads { node, ballot } => {
                self.sender.learn((node, ballot), from, now_ms);
                self.sender.reached(from, now_ms);
            }
            Message::Obsolete { sender, life } => self.sender.renew(sender, life, &mut self.out),
            Message::Relay { to, .. } if to != self.id.node => {
                self.out.messages.push((to, message))
            }
            Message::Relay { message: Relayed::Run(run), .. } => {
                self.receive(from, Message::Run(run), host);
            }
            Message::Relay { message: Relayed::Done(done), .. } => {
                self.receive(from, Message::Done(done), host);
            }
        }
    }

    fn receive_journal(
        &mut self,
        from: NodeId,
        message: kvasir_journal::Message,
        host: &impl Host,
    ) {
        use kvasir_journal::Message::{Ack, Append, Outranked, Prepare, Promise};
        let now_ms = host.now_ms();
        if matches!(message, Prepare { ballot, .. } if self.is_promising(ballot, now_ms)) {
            return;
        }
        match (message, &mut self.role) {
            (Prepare { ballot, has }, role) => {
                self.round = self.round.max(ballot.round);
                let own = if let Role::Candidate { candidate, .. } = role {
                    Some(candidate)
                } else {
                    None
                };
                if let Some(highest) = own.map(|own| own.ballot()).filter(|own| *own > ballot) {
                    self.journal_out.push((from, Outranked { ballot, highest }));
                } else if from != self.id.node && self.is_loyal_against(from, now_ms) {
                    self.name_leader(from, now_ms);
                } else if self.acceptor.prepare(from, ballot, has, &mut self.journal_out) {
                    self.follow(Followed { node: from, ballot, serves: false }, now_ms);
                }
            }
            (Append(append), _) => {
                let ballot = append.ballot;
                if self.acceptor.append(from, append, &mut self.journal_out) {
                    self.follow(Followed { node: from, ballot, serves: true }, now_ms);
                }
                self.liveness.note_append(from, now_ms);
            }
            (Ack(ack), Role::Leader(leader)) => leader.count(from, &ack),
            (
                Promise { ballot, position, journal },
                Role::Candidate { candidate, since_ms, .. },
            ) => {
                if ballot == candidate.ballot() && candidate.count(from, position, journal) {
                    *since_ms = now_ms;
                    self.lead_if_elected(host);
                }
            }
            (Outranked { ballot, highest }, _) => {
                self.round = self.round.max(highest.round);
                // Under a newer routing version, only the document helps.
                if Some(ballot) == self.own_ballot() && highest.version == ballot.version {
                    self.stand(now_ms);
                }
            }
            (Ack(_) | Promise { .. }, _) => {}
        }
    }

    /// Whether a promise is on its way. A candidate asks at each tick, and each answer can copy the
    /// whole journal.
    fn is_promising(&self, asked: Ballot, now_ms: u64) -> bool {
        use kvasir_journal::Message::Promise;
        let is_answer =
            |(_, one): &(_, _)| matches!(one, Promise { ballot, .. } if *ballot == asked);
        (asked == self.promised.0 && now_ms < self.promised.1)
            || self.journal_out.iter().any(is_answer)
    }

    fn is_loyal_against(&self, candidate: NodeId, now_ms: u64) -> bool {
        let followed = self.liveness.alive(now_ms).map(|followed| followed.node);
        matches!(self.role, Role::Leader(_)) || followed.is_some_and(|node| node != candidate)
    }

    fn follow(&mut self, followed: Followed, now_ms: u64) {
        self.round = self.round.max(followed.ballot.round);
        if followed.serves {
            self.sender.learn((followed.node, followed.ballot), followed.node, now_ms);
        }
        let is_outranked = match &self.role {
            Role::Leader(leader) => leader.ballot() < followed.ballot,
            _ => true,
        };
        if is_outranked && self.liveness.follow(followed, now_ms) && followed.node != self.id.node {
            (self.role, self.retained) = (Role::Follower, None);
        }
    }

    fn name_leader(&mut self, to: NodeId, now_ms: u64) {
        let leader = match &self.role {
            Role::Leader(leader) => Some((self.id.node, leader.ballot())),
            _ => self.liveness.responsive(now_ms).map(|one| (one.node, one.ballot)),
        };
        self.out
            .messages
            .extend(leader.map(|(node, ballot)| (to, Message::Leads { node, ballot })));
    }

    fn own_ballot(&self) -> Option<Ballot> {
        match &self.role {
            Role::Follower => None,
            Role::Candidate { candidate, .. } => Some(candidate.ballot()),
            Role::Leader(leader) => Some(leader.ballot()),
        }
    }

    /// Returns how many acceptors stand before this node, or `None` if it may not lead.
    fn rank(&self) -> Option<usize> {
        let (me, failed) = (self.id.node, self.liveness.node());
        let nodes = self.routing.acceptors.readers().iter();
        let mut others = nodes.filter(|node| **node == me || Some(**node) != failed);
        others.position(|node| *node == me).filter(|_| self.routing.may_lead)
    }

    /// Becomes a candidate with a new ballot.
    fn stand(&mut self, now_ms: u64) {
        let (mut since_ms, mut is_incumbent, mut known) = (now_ms, false, None);
        match std::mem::replace(&mut self.role, Role::Follower) {
            Role::Follower => {}
            Role::Candidate { since_ms: since, is_incumbent: was, .. } => {
                (since_ms, is_incumbent) = (since, was);
            }
            Role::Leader(leader) => {
                let (journal, retained) = leader.retire(now_ms);
                (is_incumbent, known, self.retained) = (true, Some(journal), Some(retained));
            }
        }
        let known = known.unwrap_or_else(|| self.acceptor.journal().clone());
        self.round = self.round.max(self.acceptor.highest().round) + 1;
        let version = self.routing.acceptors.version();
        let ballot = Ballot { version, round: self.round, proposer: self.id.nonce };
        let known = if known.position().ballot < ballot { known } else { Journal::default() };
        let candidate = Candidate::new(self.id.node, ballot, self.routing.acceptors.clone(), known);
        candidate.ask(&mut self.journal_out);
        self.role = Role::Candidate { candidate: candidate.into(), since_ms, is_incumbent };
    }

    fn step_down(&mut self, now_ms: u64) {
        (self.role, self.retained) = (Role::Follower, None);
        self.liveness.forget(now_ms);
    }

    fn lead_if_elected(&mut self, host: &impl Host) {
        let Role::Candidate { candidate, .. } = &self.role else { return };
        let Some(replication) = candidate.elected() else {
            return candidate.ask(&mut self.journal_out);
        };
        let (me, ballot) = (self.id.node, replication.ballot());
        let previous = replication.journal().position().ballot;
        // A journal with effects that this version cannot read is left to another node.
        let Ok(leader) = Leader::new(me, replication, self.retained.take(), self.limits, host)
        else {
            return self.step_down(host.now_ms());
        };
        self.takeovers += u64::from(![0, ballot.proposer].contains(&previous.proposer));
        self.role = Role::Leader(Box::new(leader));
        self.sender.learn((me, ballot), me, host.now_ms());
    }

    fn tick(&mut self, host: &impl Host) {
        let now_ms = host.now_ms();
        let stall_ms = self.liveness.tick(now_ms);
        let is_promising = self.acceptor.is_promising();
        if let Some(node) = self.liveness.node().filter(|_| is_promising) {
            self.liveness.hear(node, now_ms);
        }
        self.sender.tick(&self.routing.acceptors, now_ms, &mut self.out);
        let is_awaited = self.heartbeat().is_some();
        match &mut self.role {
            Role::Follower => {}
            Role::Candidate { candidate, since_ms, .. } => {
                *since_ms = now_ms.min(*since_ms + stall_ms);
                let timeout_ms =
                    if is_promising { OWN_PROMISE_TIMEOUT_MS } else { MAJORITY_TIMEOUT_MS };
                match is_awaited && now_ms >= *since_ms + timeout_ms {
                    true => self.step_down(now_ms),
                    false => candidate.ask(&mut self.journal_out),
                }
            }
            Role::Leader(leader) => {
                leader.excuse(stall_ms, now_ms);
                if now_ms < leader.confirmed_ms() + MAJORITY_TIMEOUT_MS {
                    return leader.tick(host, &mut self.out.stores);
                }
                self.out.suspicion = Some(Suspicion::NoMajority);
                self.step_down(now_ms);
            }
        }
    }

    /// Does what is due, and returns the output. The caller takes out all of that.
    pub fn poll(&mut self, host: &impl Host, mut is_tick: bool) -> &mut Output<T> {
        let (me, now_ms) = (self.id.node, host.now_ms());
        if is_tick {
            self.tick(host);
        }
        let is_turn = |rank| self.liveness.is_turn(rank, self.routing.silence_ms, now_ms);
        if matches!(self.role, Role::Follower) && self.rank().is_some_and(is_turn) {
            self.out.suspicion = self.liveness.suspicion(now_ms);
            self.stand(now_ms);
        }
        loop {
            let (acceptors, acceptor) = (&self.routing.acceptors, &self.acceptor);
            let context = SendContext { acceptors, acceptor, now_ms, is_tick };
            self.sender.send(context, &mut self.out);
            is_tick = false;
            // This node's own requests join the batch of those that have just arrived.
            let has_own = self.out.messages.iter().any(|(to, _)| *to == me);
            if let Role::Leader(leader) = &mut self.role
                && !has_own
            {
                leader.poll(host, &mut self.journal_out, &mut self.out);
            }
            for (to, message) in self.journal_out.drain(..) {
                if let kvasir_journal::Message::Promise { ballot, journal, .. } = &message {
                    self.promised = (*ballot, now_ms + transfer_ms(journal));
                }
                self.out.messages.push((to, Message::Journal(message)));
            }
            let own = Vec::from_iter(self.out.messages.extract_if(.., |(to, _)| *to == me));
            if own.is_empty() {
                self.out.writes.extend(self.acceptor.take_writes());
                self.out.is_busy = if let Role::Leader(leader) = &mut self.role {
                    leader.end_turn()
                } else {
                    false
                };
                return &mut self.out;
            }
            own.into_iter().for_each(|(_, message)| self.receive(me, message, host));
        }
    }
}
