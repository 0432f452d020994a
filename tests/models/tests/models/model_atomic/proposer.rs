//! Models the Paxos proposer, which runs a batch of atomic commands in one round.
//!
//! Each `has_mutation` branch breaks one rule on purpose, so that a test can show that it is
//! needed.

use bytes::Bytes;
use kvasir_core::atomic::{Draft, ReceiptStatus, RoundParams, WINDOW_MAX_MS};
use kvasir_core::version::{Actor, Ballot, Payload, Register, Sibling, SiblingSet, Timestamp};

use super::commands::Response;
use super::replica::{Request, decode};
use super::rules::Mutation;
use super::world::{Phase, Task, World};

pub struct Batch {
    ballot: Ballot,
    /// The clock reading from before the prepare.
    now_ms: u64,
    /// The attempts in which the commands ran, with their responses.
    attempts: Vec<(Ballot, Vec<Response>)>,
    proposal: SiblingSet,
}

impl Batch {
    pub fn new(proposer: u64) -> Self {
        let ballot = Ballot { proposer, ..Ballot::default() };
        Self { ballot, now_ms: 0, attempts: Vec::new(), proposal: SiblingSet::new() }
    }
}

impl World<'_> {
    /// Whether `node` may begin a batch. Its previous batch may still be committing.
    pub fn may_begin_batch(&self, node: usize) -> bool {
        let is_proposing =
            |task: &Task| task.node == node && task.atomic && task.phase != Phase::Storing;
        !self.tasks.iter().any(is_proposing) || self.has_mutation(Mutation::ConcurrentBatches)
    }

    pub fn wake_batch(&mut self, task: &mut Task) {
        if task.phase == Phase::Preparing && self.has_majority(task) {
            return self.propose(task);
        }
        if task.tries_left == 0 {
            return self.fail(task);
        }
        if task.phase == Phase::Accepting && self.family.many_proposers && self.one_in(3) {
            (task.phase, task.wakes_at) = (Phase::Waiting, self.tick + self.below(600));
            return;
        }
        task.tries_left -= 1;
        let is_outdated = task.version < self.nodes[task.node].version;
        match task.phase {
            Phase::Storing => self.commit(task),
            Phase::Accepting
                if is_outdated && self.has_mutation(Mutation::AcceptUnderNewerVersion) =>
            {
                self.broadcast(
                    task,
                    Phase::Accepting,
                    &Request::Accept(task.batch.proposal.clone()),
                );
            }
            _ => self.prepare(task),
        }
    }

    pub fn advance_batch(&mut self, task: &mut Task) {
        if !self.has_majority(task) {
            return;
        }
        match task.phase {
            // The proposer may wait briefly for the other owners. If all of them agree, a round
            // that changes nothing can skip the accept phase.
            Phase::Preparing => {
                task.wakes_at = task.wakes_at.min(self.tick + self.pick(&[0, 0, 2]))
            }
            Phase::Accepting if self.family.abandons && self.network.slow > 0 && self.one_in(2) => {
                self.fail(task);
            }
            Phase::Accepting => {
                if self.has_mutation(Mutation::SkipPrepare) {
                    self.nodes[task.node].chosen = Some(task.to_store.clone());
                }
                if self.has_mutation(Mutation::RespondBeforeCommit) {
                    self.respond(task);
                }
                self.commit(task);
            }
            Phase::Storing => self.respond(task),
            _ => {}
        }
    }

    fn has_majority(&self, task: &Task) -> bool {
        let (entry, half) = (self.entry(task), self.family.owners / 2);
        match task.phase {
            _ if self.has_mutation(Mutation::FallbackVotes) => task.acks.len() > half,
            Phase::Accepting if self.has_mutation(Mutation::AcceptAtOldOwnerOnly) => {
                let old =
                    entry.slots.iter().filter_map(|((), slot_state)| slot_state.writers().next());
                old.filter(|holder| task.acks.contains(&holder.node)).count() > half
            }
            Phase::Preparing => task.reaches(&entry.read),
            _ => task.reaches(&entry.write),
        }
    }

    fn prepare(&mut self, task: &mut Task) {
        if self.has_mutation(Mutation::RetryInFreshGeneration) {
            task.generation = self.reclaim.generation;
        }
        task.batch.now_ms = self.now_ms(task.node);
        let has_version = !self.has_mutation(Mutation::BallotWithoutVersion);
        let (node, ballot) = (&mut self.nodes[task.node], &mut task.batch.ballot);
        if let Some(chosen) = node.chosen.take() {
            // `SkipPrepare`: use the ballot right after the last one, so that no rival lies in
            // between.
            let last = chosen.register().expect("a proposal has a register").ballot;
            (*ballot, task.version) =
                (Ballot { proposer: last.proposer + 1, ..last }, last.version);
            let known = chosen.merge(&node.record.set).with_register(chosen.register().cloned());
            task.sets = vec![known.encode().into()];
            return self.propose(task);
        }
        ballot.version = if has_version { node.version } else { 0 };
        ballot.round = node.promises.next_round();
        self.broadcast(task, Phase::Preparing, &Request::Prepare(task.batch.ballot));
    }

    fn propose(&mut self, task: &mut Task) {
        let highest = task.sets.iter().filter_map(|set| decode(set).register().cloned()).max();
        if highest.is_some_and(|register| register.open.is_some()) {
            self.record_event(task.node, "adopted");
        }
        let mut draft = self.draft(task, &task.sets, task.batch.now_ms);
        let read = draft.set().clone();
        let attempts: Vec<Ballot> = task.batch.attempts.iter().map(|(ballot, _)| *ballot).collect();
        match draft.receipt(&attempts) {
            ReceiptStatus::Included(index) if !self.has_mutation(Mutation::NoReceipts) => {
                self.record_event(task.node, "receipt found");
                task.responses.clone_from(&task.batch.attempts[index].1);
            }
            ReceiptStatus::Forgotten if !self.has_mutation(Mutation::ForgottenIsAbsent) => {
                self.record_event(task.node, "receipt forgotten");
                return self.fail(task);
            }
            _ => self.run_commands(task, &mut draft),
        }
        if *draft.set() == read {
            self.mutate_read(task, &mut draft);
        }
        let (entry, skips_owners) =
            (self.entry(task), self.has_mutation(Mutation::ShortcutAtMajority));
        let owners = if skips_owners { task.sets.len() } else { entry.slots.len() };
        if (entry.resize.is_some() || !entry.is_changing())
            && draft.is_final_without_proposal(&task.sets, owners)
        {
            self.record_event(task.node, "shortcut");
            return self.respond(task);
        }
        let proposal = draft.propose();
        (task.batch.proposal, task.to_store) = (proposal.open(), proposal.committed());
        self.mutate_rank(task, &read);
        task.calls.iter().for_each(|id| self.calls[*id].writes = 1);
        self.broadcast(task, Phase::Accepting, &Request::Accept(task.batch.proposal.clone()));
    }

    fn run_commands(&mut self, task: &mut Task, draft: &mut Draft) {
        let commands = task.calls.iter().map(|id| &self.calls[*id].command);
        task.responses = commands.map(|command| command.run_atomically(draft)).collect();
        draft.record_receipt();
        if self.has_mutation(Mutation::LastAttemptOnly) {
            task.batch.attempts.clear();
        }
        task.batch.attempts.push((task.batch.ballot, task.responses.clone()));
    }

    fn commit(&mut self, task: &mut Task) {
        self.broadcast(task, Phase::Storing, &Request::Store(task.to_store.clone()));
    }

    fn draft(&self, task: &Task, promised: &[Bytes], now_ms: u64) -> Draft {
        let window_ms =
            if self.has_mutation(Mutation::RankWithoutWindow) { u64::MAX } else { WINDOW_MAX_MS };
        let keeps_siblings = self.family.keeps_siblings;
        let allows_timeline = !keeps_siblings && !self.has_mutation(Mutation::NoTimeline);
        // Nodes differ in this, as during an upgrade, so keys are marked at any point of a history.
        let large_bytes = task.batch.ballot.proposer.is_multiple_of(2).then_some(0);
        let params = RoundParams {
            incarnation: 0,
            keeps_siblings,
            now_ms,
            window_ms,
            allows_timeline,
            large_bytes,
        };
        let mut promised = Vec::from_iter(promised.iter().map(decode));
        if self.has_mutation(Mutation::IgnoreOpenProposal) {
            promised.iter_mut().for_each(|set| *set = without_proposal(set));
        }
        Draft::new(task.batch.ballot, &promised, Default::default(), params)
    }
}

/// Mutations that emulate a broken [`Draft`] by editing its inputs or its proposal.
impl World<'_> {
    /// Applies the mutations for a draft that the commands left unchanged.
    fn mutate_read(&self, task: &Task, draft: &mut Draft) {
        if self.has_mutation(Mutation::ExpiryNotWritten) {
            *draft = self.draft(task, &task.sets, 0);
            draft.record_receipt();
        } else if self.has_mutation(Mutation::ProposeChangeOnly) && !draft.is_changed() {
            let register = |set| SiblingSet::new().with_register(decode(set).register().cloned());
            let registers: Vec<Bytes> =
                task.sets.iter().map(|set| register(set).encode().into()).collect();
            *draft = self.draft(task, &registers, task.batch.now_ms);
            draft.record_receipt();
        }
    }

    /// Applies the mutations that change the last-write-wins order of the proposal's new siblings.
    fn mutate_rank(&self, task: &mut Task, read: &SiblingSet) {
        let (Batch { ballot, now_ms, .. }, newest) = (&task.batch, read.top());
        let newest = newest.map_or(Timestamp::default(), |(_, sibling)| sibling.timestamp);
        let (timestamp, actor) = match () {
            () if self.has_mutation(Mutation::RankByClock) => {
                (newest.next().max(Timestamp::from_millis(*now_ms)), None)
            }
            () if self.has_mutation(Mutation::RankByNextTimestamp) => (newest.next(), None),
            () if self.has_mutation(Mutation::RankAfterTtl) => (newest, None),
            () if self.has_mutation(Mutation::RankWithoutOrigin) => {
                (newest, Some(Actor { tag: !ballot.proposer, serial: ballot.round }))
            }
            () => return,
        };
        let mut context = task.to_store.context().clone();
        let siblings = task.to_store.siblings().iter().map(|(dot, sibling)| {
            if read.context().covers(dot) || sibling.payload == Payload::Ttl {
                return (*dot, sibling.clone());
            }
            let dot = actor.map_or(*dot, |actor| actor.dot(dot.count));
            context.insert(dot);
            (dot, Sibling { timestamp: timestamp.max(sibling.timestamp), ..sibling.clone() })
        });
        let siblings = siblings.collect();
        let set = SiblingSet::from_parts(context, siblings).expect("every dot is covered");
        let register = task.to_store.register().cloned().expect("a proposal has a register");
        let open = Register { open: Some(set.clone().into()), ..register.clone() };
        task.batch.proposal = SiblingSet::new().with_register(Some(open));
        task.to_store = set.with_register(Some(register));
    }
}

/// Returns the sibling set as if its accepted but uncommitted proposal had been empty.
fn without_proposal(set: &SiblingSet) -> SiblingSet {
    let mut register = set.register().cloned();
    if let Some(Register { ballot, receipts, open: open @ Some(_), .. }) = &mut register {
        receipts.retain(|receipt| receipt != ballot);
        *open = Some(SiblingSet::new().into());
    }
    set.clone().with_register(register)
}
