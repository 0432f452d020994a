//! A few nodes that agree on the next cluster document with the real `Acceptor`, `Proposer` and
//! `Recovery`. The network may delay any request forever, deliver requests in any order, and lose
//! any reply that comes too late to matter.
//!
//! A node whose volume is restored from a backup has forgotten votes. It detects this by asking its
//! peers for its *rollback mark*, a counter that they remember, and must then recover before
//! voting.
//!
//! In one step, a request is delivered, or a node starts a round, restarts, is restored, queries a
//! peer for its mark, or starts to recover. A reply returns within the same step, because a delayed
//! reply is equivalent to a later step of the requester. State changes are persisted within the
//! step, as in production. A request to a node's own acceptor is delivered immediately.
//!
//! Invariant: no two different documents are ever learned as chosen for one epoch.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::mutation::MutationState;
use super::trace::{Action, TracedMessage, short_name};
use kvasir_core::consensus::{
    Acceptor, AcceptorState, AdoptError, ConsensusMessage, Proposer, Readiness, Recovery,
    RecoveryOutcome, RollbackMark, RoundOutcome, Term, Vote,
};
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::ring::{
    BucketSettings, Document, DocumentHash, Member, MemberState, NewCluster, SealedDocument,
    TokenSecret,
};
use kvasir_models::explore::Model;

/// Disables one rule, to confirm that the search finds the fork that the rule prevents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// The production rules.
    None,
    /// Peers do not report remembered marks, so a restored acceptor votes without recovering.
    NoMarks,
    /// A member recovers from a majority that includes itself.
    CountsItself,
    /// A member recovers by reading its peers' accepted proposals, without raising their promises.
    RecoversWithoutRaising,
    /// A proposer adopts the first accepted proposal that it receives, not the highest.
    AdoptsAnyProposal,
    /// An acceptor uses and spreads a document that is only accepted, not chosen.
    UsesAccepted,
    /// A document is chosen by a majority of its own members, not those of the previous document.
    NewMembersChoose,
    /// `Accept` and `Chosen` messages omit the marks of the members that promised.
    CarriesNoMarks,
}

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Nodes that are members at epoch 1.
    pub members: u8,
    /// Rounds started, over all proposers.
    pub rounds: u8,
    /// The number of proposers. The nodes with the lowest numbers propose.
    pub proposers: u8,
    /// Crashes of any node.
    pub crashes: u8,
    /// Restores of the last member from a backup.
    pub restores: u8,
    /// Whether the backup may be taken at any time. Otherwise it holds the initial state, so every
    /// vote is lost.
    pub late_backup: bool,
    /// Attempts to recover.
    pub recoveries: u8,
    /// Whether `Chosen` messages are sent. Without them the other nodes keep voting, which is the
    /// harder case for safety.
    pub announces_chosen: bool,
    /// Whether each document of epoch 2 replaces the member after its proposer with a new node. The
    /// members of epoch 2 then vote on epoch 3.
    pub swaps_members: bool,
    /// Documents after this epoch are not proposed.
    pub last_epoch: u64,
    /// Whether to keep exploring after a restored member has reached only peers that never saw its
    /// last votes. Such a rollback goes undetected, which is a documented limitation.
    pub allows_undetected_rollback: bool,
    pub mutation: Mutation,
}

impl Bounds {
    /// Two proposers with one round each, and no faults.
    pub const FAULT_FREE: Self = Self {
        members: 3,
        rounds: 2,
        proposers: 2,
        crashes: 0,
        restores: 0,
        late_backup: false,
        recoveries: 0,
        announces_chosen: true,
        swaps_members: false,
        last_epoch: 2,
        allows_undetected_rollback: false,
        mutation: Mutation::None,
    };
}

#[derive(Clone, Hash)]
pub struct World {
    nodes: Vec<Rc<Node>>,
    in_flight: Vec<Rc<InFlightRequest>>,
    rounds: u8,
    crashes: u8,
    restores: u8,
    recoveries: u8,
    /// The documents learned as chosen, by epoch.
    learned: BTreeSet<(u64, DocumentHash)>,
    /// A restored member can vote although no peer has revealed its rollback.
    undetected_rollback: bool,
    forked: bool,
    mutation_state: MutationState,
}

#[derive(Clone, Hash)]
struct Node {
    acceptor: Acceptor,
    proposer: Option<Proposer>,
    recovery: Option<Recovery>,
    outbid: Option<Term>,
    backup: Option<AcceptorState>,
    /// The node was rolled back to before some of its votes, and has not recovered yet.
    lost_votes: bool,
}

#[derive(Clone, Hash, PartialEq, Eq)]
struct InFlightRequest {
    to: u8,
    from: u8,
    message: ConsensusMessage,
}

impl InFlightRequest {
    fn sort_key(&self) -> (u8, u8, u8, Option<Term>, Option<DocumentHash>) {
        let (kind, term, document) = match &self.message {
            ConsensusMessage::Prepare { term, .. } => (0, Some(*term), None),
            ConsensusMessage::Accept { term, document, .. } => {
                (1, Some(*term), Some(document.hash()))
            }
            ConsensusMessage::Chosen { document, .. } => (2, None, Some(document.hash())),
            _ => (3, None, None),
        };
        (self.to, self.from, kind, term, document)
    }
}

pub struct Ballots {
    pub bounds: Bounds,
    first: SealedDocument,
    children: RefCell<BTreeMap<(DocumentHash, u8), SealedDocument>>,
}

pub fn id(number: u8) -> NodeId {
    NodeId::from_bytes([number + 1; 16])
}

pub fn number(id: NodeId) -> u8 {
    id.as_bytes()[0] - 1
}

/// Returns a member. Only node 0 owns partitions, so any other node may leave.
fn member(number: u8) -> Member {
    Member {
        machine: format!("machine{number}"),
        rack: String::new(),
        zone: String::new(),
        datacenter: "dc1".into(),
        weight: u32::from(number == 0),
        state: MemberState::Active,
    }
}

/// Returns an initial cluster document for `nodes`. Different tags give different documents.
pub fn first_document(nodes: impl Iterator<Item = u8>, tag: u8) -> SealedDocument {
    let mut members: BTreeMap<_, _> = nodes.map(|number| (id(number), member(number))).collect();
    if let Some(owner) = members.values_mut().next() {
        owner.weight = 1;
    }
    let cluster = NewCluster {
        cluster_id: ClusterId::from_bytes([tag + 1; 16]),
        cluster_name: "model".into(),
        seed: u64::from(tag),
        token_secret: TokenSecret([tag; 32]),
        partition_bits: 0,
        members,
        replication: BTreeMap::from([("dc1".into(), 1)]),
        defaults: BucketSettings::default(),
    };
    SealedDocument::new(Document::first(cluster).expect("one owner is enough").0)
}

impl Ballots {
    pub fn new(bounds: Bounds) -> Self {
        let first = first_document(0..bounds.members, 0);
        Self { bounds, first, children: RefCell::default() }
    }

    /// Returns the successor of `parent` that a node proposes. Each node's proposal has a different
    /// default TTL, and different members if `swaps_members` is set.
    fn child(&self, parent: &SealedDocument, proposer: u8) -> SealedDocument {
        let make = || {
            let mut child = parent.child();
            child.defaults.ttl = Some(u64::from(proposer) + 1);
            if self.bounds.swaps_members && parent.epoch == 1 {
                let leaver = if proposer + 1 < self.bounds.members { proposer + 1 } else { 1 };
                child.members.remove(&id(leaver));
                let newcomer = self.bounds.members;
                child.members.insert(id(newcomer), member(newcomer));
            }
            SealedDocument::new(child)
        };
        let mut children = self.children.borrow_mut();
        children.entry((parent.hash(), proposer)).or_insert_with(make).clone()
    }

    fn restored(&self) -> u8 {
        self.bounds.members - 1
    }
}

impl World {
    /// Sends messages. Those for the sender's own acceptor are delivered immediately.
    fn send(&mut self, rules: &Ballots, from: u8, messages: Vec<(NodeId, ConsensusMessage)>) {
        for (to, message) in messages {
            let is_suppressed = !rules.bounds.announces_chosen
                && matches!(message, ConsensusMessage::Chosen { .. });
            let request = InFlightRequest { to: number(to), from, message };
            if request.to == from {
                self.deliver(rules, request);
            } else if usize::from(request.to) < self.nodes.len() && !is_suppressed {
                let at =
                    self.in_flight.partition_point(|other| other.sort_key() < request.sort_key());
                if self.in_flight.get(at).is_none_or(|other| **other != request) {
                    self.in_flight.insert(at, Rc::new(request));
                }
            }
        }
    }

    /// Delivers a request and its reply. Returns the reply, for traces.
    fn deliver(&mut self, rules: &Ballots, request: InFlightRequest) -> Option<TracedMessage> {
        let InFlightRequest { to, from, mut message } = request;
        if rules.bounds.mutation == Mutation::CarriesNoMarks {
            self.mutation_state.strip_marks(to, &mut message, id(rules.restored()));
        }
        let accepting = match &message {
            ConsensusMessage::Accept { document, .. } => Some(document.clone()),
            _ => None,
        };
        let step = self.node(to).acceptor.handle(id(from), message);
        if let Some(adopted) = step.adopted {
            self.learned.insert((adopted.epoch, adopted.hash()));
        }
        self.forked |= matches!(step.refused, Some(AdoptError::Fork { .. }));
        let mut reply = step.reply?;
        let traced = TracedMessage::new(&reply);
        if let (ConsensusMessage::Accepted { .. }, Some(document)) = (&reply, accepting) {
            let chosen = match rules.bounds.mutation {
                Mutation::UsesAccepted => true,
                Mutation::NewMembersChoose => {
                    self.mutation_state.record_vote(to, rules.bounds.members, &document)
                }
                _ => false,
            };
            if chosen {
                self.learned.insert((document.epoch, document.hash()));
            }
        }
        if let (
            ConsensusMessage::Promise { accepted: Some(vote), .. },
            Mutation::AdoptsAnyProposal,
        ) = (&mut reply, rules.bounds.mutation)
        {
            // Give all votes the same term, so that the proposer keeps the first one.
            vote.term = Term { counter: 0, node: NodeId::nil() };
        }
        self.handle_reply(rules, from, to, reply);
        Some(traced)
    }

    fn handle_reply(&mut self, rules: &Ballots, requester: u8, from: u8, reply: ConsensusMessage) {
        let node = Rc::make_mut(&mut self.nodes[usize::from(requester)]);
        let mut send = Vec::new();
        if let Some(recovery) = &mut node.recovery {
            let step = recovery.receive(&mut node.acceptor, id(from), reply.clone());
            if let Some(adopted) = step.acceptor.adopted {
                self.learned.insert((adopted.epoch, adopted.hash()));
            }
            match step.outcome {
                Some(RecoveryOutcome::Recovered) => {
                    (node.recovery, node.lost_votes, node.outbid) = (None, false, None);
                }
                Some(RecoveryOutcome::Retry(above)) => {
                    node.recovery = None;
                    node.outbid = node.outbid.max(above);
                }
                None => {}
            }
        }
        if let Some(proposer) = &mut node.proposer {
            let step = proposer.receive(id(from), reply);
            send = step.send;
            if let Some(outcome) = step.outcome {
                node.proposer = None;
                match outcome {
                    RoundOutcome::Chosen(document) => {
                        self.learned.insert((document.epoch, document.hash()));
                    }
                    RoundOutcome::Stale(newest) => {
                        let step = node.acceptor.adopt(newest.clone());
                        self.forked |= matches!(step.refused, Some(AdoptError::Fork { .. }));
                        self.learned.insert((newest.epoch, newest.hash()));
                    }
                    RoundOutcome::NoMajority { outbid, .. } => {
                        node.outbid = node.outbid.max(outbid)
                    }
                    RoundOutcome::Fork { .. } => self.forked = true,
                    RoundOutcome::Illegal { .. } => {}
                }
            }
        }
        self.send(rules, requester, send);
    }

    /// Lets `node` query `peer` for the mark that it remembers.
    fn query_mark(&mut self, rules: &Ballots, node: u8, peer: u8) -> Option<u64> {
        let mark = self.nodes[usize::from(node)].acceptor.state().own_mark();
        let query = ConsensusMessage::MarkQuery { mark };
        let step = self.node(peer).acceptor.handle(id(node), query);
        let Some(ConsensusMessage::MarkAnswer { mut remembered, mark, newest }) = step.reply else {
            return None;
        };
        if rules.bounds.mutation == Mutation::NoMarks {
            remembered = None;
        }
        self.mutation_state
            .record_mark_query(peer, self.nodes[usize::from(node)].acceptor.state().mark);
        let reply = ConsensusMessage::MarkAnswer { remembered, mark, newest };
        let requester = Rc::make_mut(&mut self.nodes[usize::from(node)]);
        let step = requester.acceptor.handle(id(peer), reply);
        if let Some(adopted) = step.adopted {
            self.learned.insert((adopted.epoch, adopted.hash()));
        }
        self.undetected_rollback |= requester.lost_votes
            && rules.bounds.mutation != Mutation::NoMarks
            && !self.mutation_state.should_detect_rollback
            && requester.acceptor.readiness() == Readiness::Ready;
        remembered.map(|mark: RollbackMark| mark.count)
    }

    fn node(&mut self, number: u8) -> &mut Node {
        Rc::make_mut(&mut self.nodes[usize::from(number)])
    }

    fn restart(&mut self, node: u8, state: AcceptorState) {
        let node = self.node(node);
        node.acceptor = Acceptor::start(state);
        node.proposer = None;
        node.recovery = None;
        node.outbid = None;
    }
}

impl Model for Ballots {
    type State = World;
    type Step = Action;

    fn initial(&self) -> Vec<World> {
        let total = self.bounds.members + u8::from(self.bounds.swaps_members);
        let start = |number| {
            let mut acceptor = Acceptor::start(AcceptorState::blank(id(number)));
            acceptor.adopt(self.first.clone());
            let backup = Some(acceptor.state().clone());
            let backup = backup.filter(|_| number == self.restored() && !self.bounds.late_backup);
            for peer in 0..total {
                acceptor.observe_remembered_mark(id(peer), None);
            }
            let (proposer, recovery, outbid, lost_votes) = (None, None, None, false);
            Rc::new(Node { acceptor, proposer, recovery, outbid, backup, lost_votes })
        };
        vec![World {
            nodes: (0..total).map(start).collect(),
            in_flight: Vec::new(),
            rounds: 0,
            crashes: 0,
            restores: 0,
            recoveries: 0,
            learned: BTreeSet::new(),
            undetected_rollback: false,
            forked: false,
            mutation_state: MutationState::default(),
        }]
    }

    fn steps(&self, world: &World, out: &mut Vec<(Action, World)>) {
        if world.undetected_rollback && !self.bounds.allows_undetected_rollback {
            return;
        }
        self.deliveries(world, out);
        self.proposals(world, out);
        self.faults(world, out);
        self.recoveries(world, out);
    }

    fn violation(&self, world: &World) -> Option<String> {
        let mut epochs = world.learned.iter().map(|(epoch, _)| epoch);
        let mut before = epochs.next();
        for epoch in epochs {
            if before == Some(epoch) {
                return Some(format!("two documents learned to be chosen for epoch {epoch}"));
            }
            before = Some(epoch);
        }
        world.forked.then(|| "a node received two documents of one epoch".into())
    }

    fn show(&self, world: &World) -> String {
        let node = |(number, node): (usize, &Rc<Node>)| {
            let state = node.acceptor.state();
            let promised = state.promised.map_or(0, |term| term.counter);
            let vote = state.accepted.as_ref().map_or("-".into(), |vote: &Vote| {
                format!("{}@{}", short_name(&vote.document), vote.term.counter)
            });
            let ready = match node.acceptor.readiness() {
                Readiness::Ready => "",
                Readiness::NotMember => " outside",
                Readiness::AwaitingMarks(_) => " unheard",
                Readiness::Recovering => " recovering",
            };
            let (epoch, mark) = (state.epoch(), state.mark);
            format!(
                "{number}: epoch {epoch} promised {promised} accepted {vote} mark {mark}{ready}"
            )
        };
        world.nodes.iter().enumerate().map(node).collect::<Vec<_>>().join(" | ")
    }
}

impl Ballots {
    fn deliveries(&self, world: &World, out: &mut Vec<(Action, World)>) {
        for at in 0..world.in_flight.len() {
            let mut next = world.clone();
            let request = next.in_flight.remove(at);
            let (to, from, traced) =
                (request.to, request.from, TracedMessage::new(&request.message));
            let reply = next.deliver(self, InFlightRequest::clone(&request));
            out.push((Action::Delivered { to, from, request: traced, reply }, next));
        }
    }

    fn proposals(&self, world: &World, out: &mut Vec<(Action, World)>) {
        if world.rounds >= self.bounds.rounds {
            return;
        }
        for node in 0..self.bounds.proposers {
            let member_state = &world.nodes[usize::from(node)];
            let parent =
                member_state.acceptor.newest().filter(|d| d.epoch < self.bounds.last_epoch);
            let (None, Some(parent)) = (&member_state.proposer, parent) else { continue };
            let candidate = self.child(parent, node);
            let mut next = world.clone();
            let member_state = next.node(node);
            let started =
                Proposer::start(&mut member_state.acceptor, candidate, member_state.outbid);
            let Ok((proposer, send)) = started else { continue };
            member_state.proposer = Some(proposer);
            next.rounds += 1;
            next.send(self, node, send);
            out.push((Action::Proposes { node }, next));
        }
    }

    fn faults(&self, world: &World, out: &mut Vec<(Action, World)>) {
        let total = world.nodes.len() as u8;
        for node in (0..total).filter(|_| world.crashes < self.bounds.crashes) {
            let mut next = world.clone();
            next.crashes += 1;
            next.restart(node, world.nodes[usize::from(node)].acceptor.state().clone());
            out.push((Action::Crashes { node }, next));
        }
        let node = self.restored();
        let member_state = &world.nodes[usize::from(node)];
        if self.bounds.late_backup && member_state.backup.is_none() {
            let mut next = world.clone();
            next.node(node).backup = Some(member_state.acceptor.state().clone());
            out.push((Action::BackedUp { node }, next));
        }
        let Some(backup) = &member_state.backup else { return };
        let loses_votes = backup.mark < member_state.acceptor.state().mark;
        if world.restores < self.bounds.restores && loses_votes {
            let mut next = world.clone();
            next.restores += 1;
            next.restart(node, backup.clone());
            next.node(node).lost_votes = true;
            out.push((Action::RestoredFromBackup { node }, next));
        }
    }

    fn recoveries(&self, world: &World, out: &mut Vec<(Action, World)>) {
        let total = world.nodes.len() as u8;
        for node in 0..total {
            let member_state = &world.nodes[usize::from(node)];
            match member_state.acceptor.readiness() {
                Readiness::Ready | Readiness::NotMember => continue,
                Readiness::AwaitingMarks(_) => {}
                Readiness::Recovering if member_state.recovery.is_none() => {
                    self.recovery_starts(world, node, out);
                }
                Readiness::Recovering => {}
            }
            for from in (0..total).filter(|peer| *peer != node) {
                let mut next = world.clone();
                let remembered = next.query_mark(self, node, from);
                // Count the query as a step only if it changed the acceptor. A recovering member no
                // longer waits for marks, so for it only the durable state counts.
                let after = &next.nodes[usize::from(node)].acceptor;
                let is_awaiting_marks = member_state.acceptor.readiness() != Readiness::Recovering;
                if after.state() != member_state.acceptor.state()
                    || is_awaiting_marks && *after != member_state.acceptor
                {
                    out.push((Action::QueriesMark { node, from, remembered }, next));
                }
            }
        }
    }

    fn recovery_starts(&self, world: &World, node: u8, out: &mut Vec<(Action, World)>) {
        if world.recoveries >= self.bounds.recoveries {
            return;
        }
        let mut next = world.clone();
        next.recoveries += 1;
        let member_state = next.node(node);
        let Some((recovery, send)) =
            Recovery::start(&mut member_state.acceptor, member_state.outbid)
        else {
            return;
        };
        let members = self.bounds.members;
        match self.bounds.mutation {
            Mutation::CountsItself => {
                for from in peer_subsets(node, members, usize::from(members) / 2) {
                    let recovered = self.recover_from(next.clone(), &recovery, &from, &send);
                    out.push((Action::Recovers { node, from }, recovered));
                }
            }
            Mutation::RecoversWithoutRaising => {
                for from in peer_subsets(node, members, usize::from(members - 1)) {
                    let recovered = self.recover_from(next.clone(), &recovery, &from, &[]);
                    out.push((Action::Recovers { node, from }, recovered));
                }
            }
            _ => {
                member_state.recovery = Some(recovery);
                next.send(self, node, send);
                out.push((Action::StartsToRecover { node }, next));
            }
        }
    }

    /// Runs a mutated recovery from the peers in `from`, in a single step. Raises a peer's promise
    /// only if `send` has a prepare for it.
    fn recover_from(
        &self,
        mut next: World,
        recovery: &Recovery,
        from: &[u8],
        send: &[(NodeId, ConsensusMessage)],
    ) -> World {
        let node = number(recovery.term().node);
        let (mut highest, mut term): (Option<Vote>, _) =
            (None, Term { counter: 0, node: id(node) });
        for peer in from {
            let acceptor = &mut next.node(*peer).acceptor;
            if let Some((_, prepare)) = send.iter().find(|(to, _)| number(*to) == *peer) {
                acceptor.handle(id(node), prepare.clone());
            }
            let state = acceptor.state();
            term = term.max(state.promised.unwrap_or(term));
            let votes = [highest, state.accepted.clone()];
            highest = votes.into_iter().flatten().max_by_key(|vote| vote.term);
        }
        let member_state = next.node(node);
        member_state.acceptor.finish_recovery(term, highest);
        member_state.lost_votes = false;
        next
    }
}

/// Returns all subsets of `count` nodes out of `total` that exclude `node`.
fn peer_subsets(node: u8, total: u8, count: usize) -> Vec<Vec<u8>> {
    let all = 0..1u32 << total;
    all.filter(|set| set.count_ones() as usize == count && set >> node & 1 == 0)
        .map(|set| (0..total).filter(|peer| set >> peer & 1 == 1).collect())
        .collect()
}
