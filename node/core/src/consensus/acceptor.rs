//! The Paxos acceptor for cluster documents: one member's votes and its newest chosen document.
//!
//! Invariants:
//!
//! - No term below a promise is promised or accepted.
//! - After a boot, the member does not vote until enough peers have reported their copy of its
//!   rollback mark (a counter that reveals a restored volume), nor while it has forgotten votes.
//! - The newest document only moves forward, and never out of a recovery's history.
//! - A document that is accepted but not chosen is revealed only to a proposer's prepare phase.
//!
//! If a result has `persist` set, the state must be on disk before the reply or any later message
//! leaves the node. If it cannot be stored, the node must stop.

use std::collections::BTreeSet;

use super::era::{Standing, StandingId};
use super::message::{
    BallotRejection, ConsensusMessage, EraVote, RollbackMark, RollbackMarks, Term, Vote,
};
use super::state::AcceptorState;
use super::{mark_reports_before_voting, replies_to_recover};
use crate::id::{ClusterId, NodeId};
use crate::ring::{Document, DocumentHash, InvalidDocument, SealedDocument, check_child};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Acceptor {
    state: AcceptorState,
    /// Peers that have reported their copy of this node's mark since boot. Not persisted.
    reported_by: BTreeSet<NodeId>,
}

/// The effects of handling a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcceptorStep {
    /// Fsync [`Acceptor::state`] before the reply leaves and before the document is used.
    pub persist: bool,
    pub reply: Option<ConsensusMessage>,
    /// A newer document was adopted. Use and gossip it once the state is stored.
    pub adopted: Option<SealedDocument>,
    /// A document announced as chosen was refused. A fork needs an administrator's attention.
    pub refused: Option<AdoptError>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// No cluster yet, or the newest document does not list this node.
    NotMember,
    /// This many more members must report their copy of this node's mark. Query all members and
    /// wait for replies before handling ballots, because any reply could reveal forgotten votes.
    AwaitingMarks(usize),
    /// This node forgot votes and must run a [`super::Recovery`].
    Recovering,
}

/// Why a document announced as chosen was not adopted. The state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdoptError {
    #[error("epoch {offered} is older than epoch {mine}")]
    Older { mine: u64, offered: u64 },
    /// Two different documents have the same epoch. This must never happen.
    #[error(
        "conflicting cluster documents for epoch {epoch}: {mine} on this node, {theirs} received"
    )]
    Fork {
        epoch: u64,
        /// The hash of this node's document.
        mine: DocumentHash,
        /// The hash of the offered document, or of the parent that it names.
        theirs: DocumentHash,
    },
    #[error("the document belongs to cluster {0}")]
    Foreign(ClusterId),
    /// A node without a cluster adopts only a document that lists it.
    #[error("the document does not list this node")]
    NotListed,
    #[error("the document ignores a recovery that this node has taken part in")]
    OtherEra,
    #[error("not a valid document: {0}")]
    Invalid(#[from] InvalidDocument),
}

impl Acceptor {
    /// Starts from the stored state or [`AcceptorState::blank`], and increments the boot number.
    /// The caller must store the state before doing anything else.
    pub fn start(mut state: AcceptorState) -> Self {
        state.boot += 1;
        Self { state, reported_by: BTreeSet::new() }
    }

    /// Raises the boot number above the one that peers remember. The caller must store the state.
    pub fn raise_boot(&mut self, remembered: u64) {
        self.state.boot = self.state.boot.max(remembered.saturating_add(1));
    }

    pub fn state(&self) -> &AcceptorState {
        &self.state
    }

    /// The newest document known to be chosen.
    pub fn newest(&self) -> Option<&SealedDocument> {
        self.state.chosen.as_ref()
    }

    pub fn readiness(&self) -> Readiness {
        let Some(document) = self.newest().filter(|document| self.lists_me(document)) else {
            return Readiness::NotMember;
        };
        if self.state.behind.is_some() {
            return Readiness::Recovering;
        }
        let reports =
            self.reported_by.iter().filter(|peer| document.members.contains_key(peer)).count();
        match mark_reports_before_voting(document.members.len()).saturating_sub(reports) {
            0 => Readiness::Ready,
            missing => Readiness::AwaitingMarks(missing),
        }
    }

    /// Handles one message. Messages meant for proposers are ignored.
    pub fn handle(&mut self, from: NodeId, message: ConsensusMessage) -> AcceptorStep {
        match message {
            ConsensusMessage::Prepare { epoch, parent, term, candidate } => {
                match self.prepare(from, epoch, parent, term, candidate.as_ref()) {
                    Ok(reply) => AcceptorStep {
                        persist: true,
                        reply: Some(reply),
                        ..AcceptorStep::default()
                    },
                    Err(refusal) => refuse(epoch, term, refusal),
                }
            }
            ConsensusMessage::Accept { term, document, marks } => {
                let epoch = document.epoch;
                match self.accept(from, term, document, &marks) {
                    Ok(reply) => AcceptorStep {
                        persist: true,
                        reply: Some(reply),
                        ..AcceptorStep::default()
                    },
                    Err(refusal) => refuse(epoch, term, refusal),
                }
            }
            ConsensusMessage::Chosen { document, marks } => {
                let mut step = self.adopt(document);
                step.persist |= self.remember_marks(&marks);
                step
            }
            ConsensusMessage::Init { document } => self.init(document),
            ConsensusMessage::MarkQuery { mark } => self.reply_to_mark_query(from, mark),
            ConsensusMessage::MarkAnswer { remembered, mark, newest } => {
                let mut step =
                    newest.map_or_else(AcceptorStep::default, |newest| self.adopt(newest));
                step.persist |= self.observe_remembered_mark(from, remembered);
                step.persist |= self.remember_marks(&RollbackMarks::from([(from, mark)]));
                step
            }
            ConsensusMessage::Promise { .. }
            | ConsensusMessage::Accepted { .. }
            | ConsensusMessage::Refuse { .. }
            | ConsensusMessage::InitAccepted { .. }
            | ConsensusMessage::InitHeld { .. }
            | ConsensusMessage::InitRefused { .. } => AcceptorStep::default(),
        }
    }

    fn prepare(
        &mut self,
        from: NodeId,
        epoch: u64,
        parent: DocumentHash,
        term: Term,
        candidate: Option<&SealedDocument>,
    ) -> Result<ConsensusMessage, BallotRejection> {
        self.check_can_vote(from, epoch, parent, term)?;
        if let Some(candidate) = candidate {
            self.check_candidate(candidate)?;
        }
        // Refuse even an equal term. A proposer that was rolled back could otherwise reuse the term
        // for another document.
        if let Some(promised) = self.state.promised.filter(|promised| *promised >= term) {
            return Err(BallotRejection::Promised(promised));
        }
        self.state.promised = Some(term);
        self.state.mark += 1;
        let (accepted, mark) = (self.state.accepted.clone(), self.state.own_mark());
        Ok(ConsensusMessage::Promise { epoch, term, accepted, mark })
    }

    fn accept(
        &mut self,
        from: NodeId,
        term: Term,
        document: SealedDocument,
        marks: &RollbackMarks,
    ) -> Result<ConsensusMessage, BallotRejection> {
        let epoch = document.epoch;
        self.check_can_vote(from, epoch, document.parent_hash.unwrap_or(document.hash()), term)?;
        self.check_candidate(&document)?;
        if let Some(promised) = self.state.promised.filter(|promised| *promised > term) {
            return Err(BallotRejection::Promised(promised));
        }
        let vote = Vote { term, document };
        if self.state.accepted.as_ref().is_some_and(|stored| stored.term == term && *stored != vote)
        {
            return Err(BallotRejection::Promised(term));
        }
        self.remember_marks(marks);
        self.state.promised = Some(term);
        self.state.accepted = Some(vote);
        self.state.mark += 1;
        Ok(ConsensusMessage::Accepted { epoch, term, mark: self.state.own_mark() })
    }

    fn check_can_vote(
        &self,
        from: NodeId,
        epoch: u64,
        parent: DocumentHash,
        term: Term,
    ) -> Result<(), BallotRejection> {
        let newest = self.newest().ok_or(BallotRejection::Behind(0))?;
        if epoch <= newest.epoch {
            return Err(BallotRejection::Newer(newest.clone()));
        }
        if epoch > newest.epoch + 1 {
            return Err(BallotRejection::Behind(newest.epoch));
        }
        if parent != newest.hash() {
            return Err(BallotRejection::Fork(newest.hash()));
        }
        if term.node != from || !newest.members.contains_key(&from) {
            return Err(BallotRejection::NotMember);
        }
        match self.readiness() {
            _ if self.state.era_vote.is_some() => Err(BallotRejection::NotReady),
            Readiness::Ready => Ok(()),
            Readiness::NotMember => Err(BallotRejection::NotMember),
            Readiness::AwaitingMarks(_) | Readiness::Recovering => Err(BallotRejection::NotReady),
        }
    }

    fn check_candidate(&self, child: &SealedDocument) -> Result<(), BallotRejection> {
        let parent = self.newest().ok_or(BallotRejection::Behind(0))?;
        check_child(parent, child).map_err(|illegal| BallotRejection::Illegal {
            code: illegal.code().to_owned(),
            detail: illegal.to_string(),
        })
    }

    /// Adopts a chosen document, which was announced by its proposer or pulled from a peer.
    pub fn adopt(&mut self, document: SealedDocument) -> AcceptorStep {
        match self.check_newer(&document) {
            Err(error) => AcceptorStep { refused: Some(error), ..AcceptorStep::default() },
            Ok(false) => AcceptorStep::default(),
            Ok(true) => {
                // The votes belong to the Paxos instance of an epoch that has been decided.
                self.state.promised = None;
                self.state.accepted = None;
                self.state.init = None;
                self.state.peers.retain(|peer, _| document.members.contains_key(peer));
                self.state.chosen = Some(document.clone());
                let era = document.recoveries.ids.last();
                self.state.era_vote.take_if(|vote| Some(&vote.id) != era);
                if let Some(trust) = self.state.era_vote.as_ref().and_then(|vote| vote.trust) {
                    self.state.behind = None;
                    self.state.mark = self.state.mark.max(trust.mark);
                }
                AcceptorStep { persist: true, adopted: Some(document), ..AcceptorStep::default() }
            }
        }
    }

    /// Learns that `node` has adopted a document of `cluster`. It will never accept a first document
    /// of another cluster, so a vote for one that lists it is void, and this node is free to join.
    /// The state need not be stored.
    pub fn observe_cluster_of(&mut self, node: NodeId, cluster: ClusterId) {
        let has_lost = |first: &mut SealedDocument| {
            first.cluster_id != cluster && first.members.contains_key(&node)
        };
        self.state.init.take_if(has_lost);
    }

    /// Votes for a recovery that was planned on this node's standing `seen`, unless that has
    /// changed. If it returns true, the state must be stored.
    pub fn vote_for_era(&mut self, seen: StandingId, vote: EraVote) -> bool {
        let is_current = Standing::from_state(&self.state).id() == seen;
        if is_current {
            self.state.era_vote = Some(vote);
        }
        is_current
    }

    /// Takes this node's vote for the era of its newest document. The caller must act on it, and
    /// only then store the state.
    pub fn take_era_vote(&mut self) -> Option<EraVote> {
        let era = self.state.chosen.as_ref()?.recoveries.ids.last();
        self.state.era_vote.take_if(|vote| Some(&vote.id) == era)
    }

    fn is_of_other_era(&self, mine: &Document, offered: &Document) -> bool {
        let history = &offered.recoveries;
        let ignores = |vote: &EraVote| {
            !history.ids.contains(&vote.id) && !history.given_up.contains(&self.state.node)
        };
        !history.continues(&mine.recoveries) || self.state.era_vote.as_ref().is_some_and(ignores)
    }

    fn check_newer(&self, offered: &SealedDocument) -> Result<bool, AdoptError> {
        let known = self.newest().or(self.state.init.as_ref());
        if known.is_some_and(|known| known.cluster_id != offered.cluster_id) {
            return Err(AdoptError::Foreign(offered.cluster_id));
        }
        let Some(mine) = self.newest() else {
            offered.validate()?;
            return if self.lists_me(offered) { Ok(true) } else { Err(AdoptError::NotListed) };
        };
        let fork = |theirs| AdoptError::Fork { epoch: mine.epoch, mine: mine.hash(), theirs };
        if offered.epoch < mine.epoch {
            return Err(AdoptError::Older { mine: mine.epoch, offered: offered.epoch });
        }
        if offered != mine && self.is_of_other_era(mine, offered) {
            return Err(AdoptError::OtherEra);
        }
        if offered.epoch == mine.epoch {
            return if offered == mine { Ok(false) } else { Err(fork(offered.hash())) };
        }
        offered.validate()?;
        match offered.parent_hash {
            Some(parent) if offered.epoch == mine.epoch + 1 && parent != mine.hash() => {
                Err(fork(parent))
            }
            _ => Ok(true),
        }
    }

    fn init(&mut self, document: SealedDocument) -> AcceptorStep {
        let reply = |message| AcceptorStep { reply: Some(message), ..AcceptorStep::default() };
        if let Some(chosen) = self.newest() {
            return reply(ConsensusMessage::InitHeld { document: chosen.clone(), chosen: true });
        }
        if let Some(stored) = self.state.init.as_ref().filter(|stored| **stored != document) {
            return reply(ConsensusMessage::InitHeld { document: stored.clone(), chosen: false });
        }
        let refused = |code: &str, detail: String| {
            reply(ConsensusMessage::InitRefused { code: code.to_owned(), detail })
        };
        if let Err(invalid) = document.validate() {
            return refused("invalid_document", invalid.to_string());
        }
        if document.epoch != 1 {
            return refused(
                "wrong_epoch",
                "the first cluster document must have epoch 1".to_owned(),
            );
        }
        if !self.lists_me(&document) {
            return refused("not_listed", format!("node {} is not listed", self.state.node));
        }
        let hash = document.hash();
        let persist = self.state.init.is_none();
        if persist {
            self.state.init = Some(document);
            self.state.mark += 1;
        }
        AcceptorStep { persist, ..reply(ConsensusMessage::InitAccepted { hash }) }
    }

    fn reply_to_mark_query(&mut self, from: NodeId, mark: RollbackMark) -> AcceptorStep {
        let remembered = self.state.peers.get(&from).copied();
        let newest = self.newest().filter(|newest| newest.epoch > mark.epoch).cloned();
        let reply =
            ConsensusMessage::MarkAnswer { remembered, mark: self.state.own_mark(), newest };
        let persist = self.remember_marks(&RollbackMarks::from([(from, mark)]));
        AcceptorStep { persist, reply: Some(reply), ..AcceptorStep::default() }
    }

    /// Records a peer's copy of this node's mark, from a reply or from gossip. A copy above the
    /// local mark means that this node has forgotten votes. Returns whether to store the state.
    pub fn observe_remembered_mark(
        &mut self,
        from: NodeId,
        remembered: Option<RollbackMark>,
    ) -> bool {
        if from != self.state.node {
            self.reported_by.insert(from);
        }
        match remembered {
            Some(mark) if mark.count > self.state.mark => {
                self.state.behind.get_or_insert_default().raise_to(mark)
            }
            _ => false,
        }
    }

    /// Records the marks of other members, and returns whether the state must be stored. For marks
    /// from gossip, storing may wait until the next [`Self::tick_mark`].
    pub fn remember_marks(&mut self, marks: &RollbackMarks) -> bool {
        let Some(document) = &self.state.chosen else { return false };
        let mut changed = false;
        for (peer, mark) in marks {
            if *peer != self.state.node && document.members.contains_key(peer) {
                changed |= self.state.peers.entry(*peer).or_default().raise_to(*mark);
            }
        }
        changed
    }

    /// Increments this node's mark, which is gossiped once stored. Call it once a second; storing
    /// `AcceptorState::encode_marks` is enough. Returns `None` unless the node may vote, because a
    /// mark that advanced with time alone would soon hide a rollback.
    pub fn tick_mark(&mut self) -> Option<RollbackMark> {
        (self.readiness() == Readiness::Ready).then(|| {
            self.state.mark += 1;
            self.state.own_mark()
        })
    }

    /// Allocates a term for this node, higher than `above` and than any that it has used or
    /// promised. The state must be stored before the term is used.
    pub(super) fn next_term(&mut self, above: Option<Term>) -> Term {
        let promised = self.state.promised.max(above).map_or(0, |term| term.counter);
        self.state.last_term_counter = self.state.last_term_counter.max(promised) + 1;
        Term { counter: self.state.last_term_counter, node: self.state.node }
    }

    /// Ensures that this node's next term is higher than `by`.
    pub(super) fn observe_term(&mut self, by: Term) {
        self.state.last_term_counter = self.state.last_term_counter.max(by.counter);
    }

    /// Ends a recovery. Enough other members have promised `term`, and `highest` is their accepted
    /// proposal with the highest term. Public only so that the model checker can call it too early;
    /// otherwise only [`super::Recovery`] calls it.
    pub fn finish_recovery(&mut self, term: Term, highest: Option<Vote>) {
        let mine = self.state.accepted.take();
        self.state.accepted = [mine, highest].into_iter().flatten().max_by_key(|vote| vote.term);
        self.state.promised = self.state.promised.max(Some(term));
        let behind = self.state.behind.take().unwrap_or_default();
        self.state.mark = self.state.mark.max(behind.count) + 1;
    }

    /// Returns the epoch being decided, its parent's hash, the other members, and how many of them
    /// must reply. Returns `None` if no votes were forgotten, or if this node must first fetch the
    /// newer document that it had when it last voted.
    pub(super) fn recovery_params(&self) -> Option<(u64, DocumentHash, Vec<NodeId>, usize)> {
        let behind = self.state.behind?;
        let newest = self.newest().filter(|newest| self.lists_me(newest))?;
        let me = self.state.node;
        let others = newest.members.keys().copied().filter(|id| *id != me).collect();
        let needed = replies_to_recover(newest.members.len());
        (newest.epoch >= behind.epoch).then(|| (newest.epoch + 1, newest.hash(), others, needed))
    }

    fn lists_me(&self, document: &Document) -> bool {
        document.members.contains_key(&self.state.node)
    }
}

fn refuse(epoch: u64, term: Term, refusal: BallotRejection) -> AcceptorStep {
    AcceptorStep {
        reply: Some(ConsensusMessage::Refuse { epoch, term, refusal }),
        ..AcceptorStep::default()
    }
}

#[cfg(test)]
mod tests;
