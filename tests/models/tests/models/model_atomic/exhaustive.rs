//! Explores every interleaving of a small case: two proposers each append a letter, on three
//! acceptors, one of which may crash.
//!
//! A request is either delivered together with its reply or lost. Accepts and commits may arrive
//! arbitrarily late, even for abandoned attempts. Whichever majority a later round reads, it must
//! find every chosen value, and no letter twice.

use std::hash::{Hash, Hasher};

use bytes::Bytes;
use kvasir_core::atomic::{Draft, Promises, ReceiptStatus, RoundParams, WINDOW_MAX_MS};
use kvasir_core::redis::{Condition, KeyCommand, KeyOp, RedisKey};
use kvasir_core::version::{Ballot, SiblingSet};
use kvasir_models::explore::{Model, Verdict, search};

use super::replica::decode;
use super::rules::Mutation;

const ROUND_PARAMS: RoundParams = RoundParams {
    incarnation: 0,
    keeps_siblings: false,
    now_ms: 0,
    window_ms: WINDOW_MAX_MS,
    allows_timeline: true,
    large_bytes: None,
};
/// The gap between the rounds of a proposer's attempts. An acceptor persists a ceiling above the
/// rounds that it has promised, and after a crash rejects lower rounds. A retry must exceed it.
const ROUNDS_APART: u64 = 1 << 40;

#[derive(Clone)]
struct Acceptor {
    promises: Promises,
    /// The last ballot voted for since boot. It determines `promises`, and is hashed in its place.
    promised: Option<Ballot>,
    ceiling: u64,
    set: Bytes,
}

impl Hash for Acceptor {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.promised, self.ceiling, &self.set).hash(state);
    }
}

impl Acceptor {
    fn vote(&mut self, ballot: Ballot) -> bool {
        if let Some(ceiling) = self.promises.ceiling_for(ballot.round) {
            self.ceiling = ceiling;
            self.promises.set_durable_ceiling(ceiling);
        }
        let accepted = decode(&self.set).register().map(|register| register.ballot);
        let has_voted = self.promises.vote(1, ballot, accepted).is_ok();
        self.promised = has_voted.then_some(ballot).or(self.promised);
        has_voted
    }

    fn merge(&mut self, set: &Bytes) {
        self.set = decode(&self.set).merge(&decode(set)).encode().into();
    }
}

#[derive(Clone, Hash)]
struct Attempt {
    ballot: Ballot,
    /// The value after the attempt's command.
    response: Bytes,
    proposal: Bytes,
    committed: Bytes,
    accepted: [bool; 3],
}

impl Attempt {
    fn is_chosen(&self) -> bool {
        self.accepted.iter().filter(|accepted| **accepted).count() >= 2
    }
}

#[derive(Clone, Default, Hash)]
struct Proposer {
    /// The first promise to the prepare in progress: the acceptor's index and its encoded record.
    promised: Option<(usize, Bytes)>,
    attempts: Vec<Attempt>,
}

#[derive(Clone, Hash)]
struct State {
    acceptors: [Acceptor; 3],
    proposers: [Proposer; 2],
    /// The round below which the crashed acceptor rejects ballots. `None` before the crash.
    floor: Option<u64>,
}

/// The fields are the indices of the proposer, its attempt and the acceptor.
#[derive(Debug)]
#[expect(dead_code, reason = "traces print the fields")]
enum Event {
    Prepare(usize, usize, usize),
    Accept(usize, usize, usize),
    Commit(usize, usize, usize),
    Crash(usize),
}

struct Paxos {
    /// The maximum number of attempts of each proposer.
    attempts_max: [usize; 2],
    mutation: Mutation,
}

fn value(draft: &Draft) -> Bytes {
    RedisKey::from_set(draft.set(), ROUND_PARAMS.now_ms).value().unwrap_or_default()
}

impl Paxos {
    fn prepare(
        &self,
        state: &State,
        proposer_index: usize,
        acceptor_index: usize,
    ) -> Option<State> {
        let Proposer { promised, attempts } = &state.proposers[proposer_index];
        let is_done = attempts.len() == self.attempts_max[proposer_index]
            || attempts.iter().any(Attempt::is_chosen);
        if is_done || promised.as_ref().is_some_and(|(first, _)| *first == acceptor_index) {
            return None;
        }
        let round = 1 + attempts.len() as u64 * ROUNDS_APART;
        let (ballot, mut next) =
            (Ballot { version: 0, round, proposer: proposer_index as u64 }, state.clone());
        next.acceptors[acceptor_index].vote(ballot).then_some(())?;
        let (set, proposer) =
            (next.acceptors[acceptor_index].set.clone(), &mut next.proposers[proposer_index]);
        match proposer.promised.take() {
            None => proposer.promised = Some((acceptor_index, set)),
            Some((_, first)) => {
                proposer.attempts.push(self.build_attempt(ballot, &[first, set], attempts))
            }
        }
        Some(next)
    }

    fn build_attempt(&self, ballot: Ballot, promised: &[Bytes], earlier: &[Attempt]) -> Attempt {
        let mut draft = new_draft(ballot, promised);
        let ballots: Vec<Ballot> = earlier.iter().map(|attempt| attempt.ballot).collect();
        let response = match draft.receipt(&ballots) {
            ReceiptStatus::Included(index) if self.mutation != Mutation::NoReceipts => {
                earlier[index].response.clone()
            }
            _ => {
                let op = KeyOp::WriteRange(None, vec![b'a' + ballot.proposer as u8].into());
                draft.update(|key| {
                    key.apply(&KeyCommand { op, condition: Condition::Always, return_value: false })
                });
                draft.record_receipt();
                value(&draft)
            }
        };
        let proposal = draft.propose();
        let (open, committed) = (proposal.open().encode(), proposal.committed().encode());
        Attempt {
            ballot,
            response,
            proposal: open.into(),
            committed: committed.into(),
            accepted: [false; 3],
        }
    }

    fn accept(
        &self,
        state: &State,
        (proposer_index, index): (usize, usize),
        acceptor_index: usize,
    ) -> Option<State> {
        let mut next = state.clone();
        let (proposer, acceptor) =
            (&mut next.proposers[proposer_index], &mut next.acceptors[acceptor_index]);
        let is_awaited = proposer.promised.is_none() && index + 1 == proposer.attempts.len();
        let attempt = &mut proposer.attempts[index];
        let has_voted =
            acceptor.vote(attempt.ballot) || self.mutation == Mutation::AcceptBelowPromise;
        acceptor.merge(&attempt.proposal);
        attempt.accepted[acceptor_index] |= is_awaited;
        if attempt.is_chosen() {
            attempt.accepted = [true; 3];
        }
        has_voted.then_some(next)
    }

    fn crash(&self, state: &State, acceptor_index: usize) -> State {
        let mut next = state.clone();
        let acceptor = &mut next.acceptors[acceptor_index];
        let floor = if self.mutation == Mutation::NoCeiling { 0 } else { acceptor.ceiling };
        (acceptor.promises, acceptor.promised) = (Promises::new(floor, 1), None);
        State { floor: Some(floor), ..next }
    }
}

impl Model for Paxos {
    type State = State;
    type Step = Event;

    fn initial(&self) -> Vec<State> {
        let (promises, set) = (Promises::new(0, 1), SiblingSet::new().encode().into());
        let acceptor = Acceptor { promises, promised: None, ceiling: 0, set };
        let acceptors = [acceptor.clone(), acceptor.clone(), acceptor];
        vec![State { acceptors, proposers: Default::default(), floor: None }]
    }

    fn steps(&self, state: &State, out: &mut Vec<(Event, State)>) {
        for (proposer_index, acceptor_index) in (0..2).flat_map(|proposer_index| {
            (0..3).map(move |acceptor_index| (proposer_index, acceptor_index))
        }) {
            let attempts = &state.proposers[proposer_index].attempts;
            let event = Event::Prepare(proposer_index, attempts.len(), acceptor_index);
            out.extend(
                self.prepare(state, proposer_index, acceptor_index).map(|next| (event, next)),
            );
            for (index, attempt) in attempts.iter().enumerate() {
                let event = Event::Accept(proposer_index, index, acceptor_index);
                out.extend(
                    self.accept(state, (proposer_index, index), acceptor_index)
                        .map(|next| (event, next)),
                );
                if attempt.is_chosen() {
                    let mut next = state.clone();
                    next.acceptors[acceptor_index].merge(&attempt.committed);
                    out.push((Event::Commit(proposer_index, index, acceptor_index), next));
                }
            }
        }
        // Acceptors are symmetric, so it is enough to crash the first.
        if state.floor.is_none() {
            out.push((Event::Crash(0), self.crash(state, 0)));
        }
    }

    fn violation(&self, state: &State) -> Option<String> {
        let attempts = || state.proposers.iter().flat_map(|proposer| &proposer.attempts);
        let ballot = Ballot { version: 1, ..Ballot::default() };
        [[0, 1], [0, 2], [1, 2]].into_iter().find_map(|majority| {
            let promised =
                majority.map(|acceptor_index| state.acceptors[acceptor_index].set.clone());
            let found = value(&new_draft(ballot, &promised));
            let has_duplicate = found.len() > 2 || found.len() == 2 && found[0] == found[1];
            let lost_chosen = attempts()
                .any(|attempt| attempt.is_chosen() && !found.starts_with(&attempt.response));
            (has_duplicate || lost_chosen).then(|| format!("acceptors {majority:?} hold {found:?}"))
        })
    }
}

fn explore(attempts: [usize; 2], mutation: Mutation) -> Verdict {
    let verdict = search(&Paxos { attempts_max: attempts, mutation }, 20_000_000);
    println!("{attempts:?} attempts, {mutation:?}: {verdict}");
    verdict
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn paxos_keeps_chosen_values_when_one_proposer_retries() {
    assert!(explore([2, 1], Mutation::None).is_complete());
}

#[test]
#[ignore = "long search: tests/run slow"]
fn paxos_keeps_chosen_values_when_both_proposers_retry() {
    assert!(explore([2, 2], Mutation::None).is_complete());
}

#[test]
fn paxos_fails_without_votes_ceilings_or_receipts() {
    for mutation in [Mutation::AcceptBelowPromise, Mutation::NoCeiling, Mutation::NoReceipts] {
        assert!(!explore([2, 1], mutation).holds(), "{mutation:?}");
    }
}

fn new_draft(ballot: Ballot, promised: &[Bytes]) -> Draft {
    let promised = Vec::from_iter(promised.iter().map(super::replica::decode));
    Draft::new(ballot, &promised, Default::default(), ROUND_PARAMS)
}
