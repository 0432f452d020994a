//! A batch of atomic commands at its proposer.

use bytes::Bytes;
use kvasir_core::atomic::{Draft, Receipt, Terms, WINDOW_MAX_MS};
use kvasir_core::version::{Actor, Ballot, Payload, Register, Sibling, SiblingSet, Stamp};

use super::commands::Answer;
use super::replica::{Request, decode};
use super::rules::Weakness;
use super::world::{Phase, Task, World};

pub struct Batch {
    ballot: Ballot,
    /// From before the prepare.
    now_ms: u64,
    /// The attempts in which the commands ran, with their answers.
    attempts: Vec<(Ballot, Vec<Answer>)>,
    open: SiblingSet,
}

impl Batch {
    pub fn by(proposer: u64) -> Self {
        let ballot = Ballot { proposer, ..Ballot::default() };
        Self { ballot, now_ms: 0, attempts: Vec::new(), open: SiblingSet::new() }
    }
}

impl World<'_> {
    /// The next batch may begin while the last is being committed.
    pub fn may_begin_batch(&self, node: usize) -> bool {
        let proposes =
            |task: &Task| task.node == node && task.atomic && task.phase != Phase::Storing;
        !self.tasks.iter().any(proposes) || self.weak(Weakness::ConcurrentBatches)
    }

    pub fn wake_batch(&mut self, task: &mut Task) {
        if task.phase == Phase::Preparing && self.has_majority(task) {
            return self.propose(task);
        }
        if task.tries == 0 {
            return self.fail(task);
        }
        if task.phase == Phase::Accepting && self.family.many_proposers && self.one_in(3) {
            (task.phase, task.wakes_at) = (Phase::Waiting, self.tick + self.below(600));
            return;
        }
        task.tries -= 1;
        let is_outdated = task.version < self.nodes[task.node].version;
        match task.phase {
            Phase::Storing => self.commit(task),
            Phase::Accepting if is_outdated && self.weak(Weakness::AcceptUnderNewerVersion) => {
                self.broadcast(task, Phase::Accepting, &Request::Accept(task.batch.open.clone()));
            }
            _ => self.prepare(task),
        }
    }

    pub fn advance_batch(&mut self, task: &mut Task) {
        if !self.has_majority(task) {
            return;
        }
        match task.phase {
            // It may wait a moment for the other owners, to take the shortcut.
            Phase::Preparing => {
                task.wakes_at = task.wakes_at.min(self.tick + self.pick(&[0, 0, 2]))
            }
            Phase::Accepting if self.family.abandons && self.network.slow > 0 && self.one_in(2) => {
                self.fail(task);
            }
            Phase::Accepting => {
                if self.weak(Weakness::SkipPrepare) {
                    self.nodes[task.node].chosen = Some(task.out.clone());
                }
                if self.weak(Weakness::AnswerBeforeCommit) {
                    self.answer(task);
                }
                self.commit(task);
            }
            Phase::Storing => self.answer(task),
            _ => {}
        }
    }

    fn has_majority(&self, task: &Task) -> bool {
        let (entry, half) = (self.entry(task), self.family.owners / 2);
        match task.phase {
            _ if self.weak(Weakness::FallbackVotes) => task.acks.len() > half,
            Phase::Accepting if self.weak(Weakness::AcceptAtOldHolderAlone) => {
                let old = entry.slots.iter().filter_map(|((), place)| place.writers().next());
                old.filter(|holder| task.acks.contains(&holder.node)).count() > half
            }
            Phase::Preparing => task.reaches(&entry.read),
            _ => task.reaches(&entry.write),
        }
    }

    fn prepare(&mut self, task: &mut Task) {
        if self.weak(Weakness::RetryInFreshGeneration) {
            task.generation = self.reclaim.generation;
        }
        task.batch.now_ms = self.now_ms(task.node);
        let has_version = !self.weak(Weakness::BallotWithoutVersion);
        let (node, ballot) = (&mut self.nodes[task.node], &mut task.batch.ballot);
        if let Some(chosen) = node.chosen.take() {
            // The ballot directly after its last, which no rival can have promised in between.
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
            self.note(task.node, "adopted");
        }
        let mut draft = self.draft(task, &task.sets, task.batch.now_ms);
        let read = draft.set().clone();
        let attempts: Vec<Ballot> = task.batch.attempts.iter().map(|(ballot, _)| *ballot).collect();
        match draft.receipt(&attempts) {
            Receipt::Included(index) if !self.weak(Weakness::NoReceipts) => {
                self.note(task.node, "receipt found");
                task.answers.clone_from(&task.batch.attempts[index].1);
            }
            Receipt::Forgotten if !self.weak(Weakness::ForgottenIsAbsent) => {
                self.note(task.node, "receipt forgotten");
                return self.fail(task);
            }
            _ => self.run_commands(task, &mut draft),
        }
        if *draft.set() == read {
            self.weaken_reading(task, &mut draft);
        }
        let (entry, weak) = (self.entry(task), self.weak(Weakness::ShortcutAtMajority));
        let owners = if weak { task.sets.len() } else { entry.slots.len() };
        if entry.moving().is_none() && draft.is_settled(&task.sets, owners) {
            self.note(task.node, "shortcut");
            return self.answer(task);
        }
        let proposal = draft.propose();
        (task.batch.open, task.out) = (proposal.open(), proposal.committed());
        self.weaken_rank(task, &read);
        task.calls.iter().for_each(|id| self.calls[*id].writes = 1);
        self.broadcast(task, Phase::Accepting, &Request::Accept(task.batch.open.clone()));
    }

    fn run_commands(&mut self, task: &mut Task, draft: &mut Draft) {
        let commands = task.calls.iter().map(|id| &self.calls[*id].command);
        task.answers = commands.map(|command| command.run_atomically(draft)).collect();
        draft.include();
        if self.weak(Weakness::LastAttemptOnly) {
            task.batch.attempts.clear();
        }
        task.batch.attempts.push((task.batch.ballot, task.answers.clone()));
    }

    fn commit(&mut self, task: &mut Task) {
        self.broadcast(task, Phase::Storing, &Request::Store(task.out.clone()));
    }

    fn draft(&self, task: &Task, promised: &[Bytes], now_ms: u64) -> Draft {
        let window_ms =
            if self.weak(Weakness::RankWithoutWindow) { u64::MAX } else { WINDOW_MAX_MS };
        let keeps_siblings = self.family.keeps_siblings;
        let timed = !keeps_siblings && !self.weak(Weakness::NoTimeline);
        let terms = Terms { incarnation: 0, keeps_siblings, now_ms, window_ms, timed };
        let mut promised = promised.to_vec();
        if self.weak(Weakness::IgnoreOpenProposal) {
            promised
                .iter_mut()
                .for_each(|set| *set = without_proposal(&decode(set)).encode().into());
        }
        Draft::new(task.batch.ballot, &promised, terms).expect("sets decode")
    }
}

/// Rules of the draft, taken back from outside.
impl World<'_> {
    /// For a draft that the commands left unchanged.
    fn weaken_reading(&self, task: &Task, draft: &mut Draft) {
        if self.weak(Weakness::ExpiryNotWritten) {
            *draft = self.draft(task, &task.sets, 0);
            draft.include();
        } else if self.weak(Weakness::ProposeChangeOnly) && !draft.is_changed() {
            let register = |set| SiblingSet::new().with_register(decode(set).register().cloned());
            let registers: Vec<Bytes> =
                task.sets.iter().map(|set| register(set).encode().into()).collect();
            *draft = self.draft(task, &registers, task.batch.now_ms);
            draft.include();
        }
    }

    /// Gives the new siblings of the proposal another rank.
    fn weaken_rank(&self, task: &mut Task, read: &SiblingSet) {
        let (Batch { ballot, now_ms, .. }, newest) = (&task.batch, read.top());
        let newest = newest.map_or(Stamp::default(), |(_, sibling)| sibling.stamp);
        let (stamp, actor) = match () {
            () if self.weak(Weakness::RankByClock) => {
                (newest.next().max(Stamp::from_millis(*now_ms)), None)
            }
            () if self.weak(Weakness::RankByNextStamp) => (newest.next(), None),
            () if self.weak(Weakness::RankAfterTtl) => (newest, None),
            () if self.weak(Weakness::RankWithoutOrigin) => {
                (newest, Some(Actor { tag: !ballot.proposer, serial: ballot.round }))
            }
            () => return,
        };
        let mut context = task.out.context().clone();
        let siblings = task.out.siblings().iter().map(|(dot, sibling)| {
            if read.context().covers(dot) || sibling.payload == Payload::Life {
                return (*dot, sibling.clone());
            }
            let dot = actor.map_or(*dot, |actor| actor.dot(dot.count));
            context.insert(dot);
            (dot, Sibling { stamp: stamp.max(sibling.stamp), ..sibling.clone() })
        });
        let siblings = siblings.collect();
        let set = SiblingSet::from_parts(context, siblings).expect("every dot is covered");
        let register = task.out.register().cloned().expect("a proposal has a register");
        let open = Register { open: Some(set.encode().into()), ..register.clone() };
        task.batch.open = SiblingSet::new().with_register(Some(open));
        task.out = set.with_register(Some(register));
    }
}

/// As if an open proposal had been empty.
fn without_proposal(set: &SiblingSet) -> SiblingSet {
    let mut register = set.register().cloned();
    if let Some(Register { ballot, receipts, open: open @ Some(_), .. }) = &mut register {
        receipts.retain(|receipt| receipt != ballot);
        *open = Some(SiblingSet::new().encode().into());
    }
    set.clone().with_register(register)
}
