//! Model of two recoveries at once, while the lost members go on choosing documents.
//!
//! Each proposer asks its survivors and collects their votes in any order, or stops. Any chosen
//! document may reach any node at any time. Recoveries that share a survivor must end up in one
//! history, in which the later one fences the earlier, and nothing may lead a node out of it.

use kvasir_core::consensus::{Acceptor, AcceptorState, EraBase, EraVote, Standing};
use kvasir_core::ring::fixtures::{cluster, node};
use kvasir_core::ring::operation::recover::Casualties;
use kvasir_core::ring::{Document, FeatureLevel, SealedDocument};
use kvasir_models::explore::{Model, search};

const MEMBERS: u8 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutation {
    None,
    /// A survivor votes although its standing has changed since it was asked.
    VotesOnOldStanding,
    /// A recovery's history omits the attempts that it supersedes.
    ForgetsAttempts,
    /// A recovery is chosen without the vote of one survivor.
    OneVoteLess,
}

struct Eras {
    survivors: [&'static [u8]; 2],
    first: SealedDocument,
    /// What the lost members choose: an ordinary document, and a recovery of their own.
    foreign: [SealedDocument; 2],
    mutation: Mutation,
}

#[derive(Clone, Default, Hash)]
struct Attempt {
    standings: [Option<Standing>; 3],
    document: Option<SealedDocument>,
    voted: [bool; 3],
}

#[derive(Clone, Hash)]
struct World {
    nodes: Vec<Acceptor>,
    attempts: [Attempt; 2],
}

/// What happens, the proposer or document, and the node.
type Step = (&'static str, usize, usize);

fn recover(base: &Document, survivors: &[u8], epoch: u64, ids: &[u32]) -> Option<SealedDocument> {
    let lost = (0..MEMBERS).filter(|number| !survivors.contains(number)).map(node).collect();
    Casualties { lost, ..Casualties::default() }
        .recover(base, epoch, ids)
        .ok()
        .map(SealedDocument::new)
}

impl Eras {
    fn new(survivors: [&'static [u8]; 2], mutation: Mutation) -> Self {
        let mut first = Document {
            feature_level: FeatureLevel::LATEST,
            partition_bits: 0,
            ..cluster(MEMBERS, MEMBERS.into())
        };
        first.table.truncate(1);
        let foreign = [
            SealedDocument::new(first.child().child()),
            recover(&first, &[3, 4], 9_000_000_000, &[9]).unwrap(),
        ];
        Self { survivors, first: SealedDocument::new(first), foreign, mutation }
    }

    fn chosen<'a>(&self, world: &'a World) -> impl Iterator<Item = &'a SealedDocument> {
        let spare = usize::from(self.mutation == Mutation::OneVoteLess);
        world.attempts.iter().zip(self.survivors).filter_map(move |(attempt, survivors)| {
            let votes = attempt.voted.iter().filter(|voted| **voted).count();
            attempt.document.as_ref().filter(|_| votes + spare >= survivors.len())
        })
    }

    fn plan(&self, attempt: &Attempt, proposer: usize) -> Option<SealedDocument> {
        let standings = Vec::from_iter(attempt.standings.iter().flatten());
        let base = EraBase::new(&standings)
            .filter(|_| standings.len() == self.survivors[proposer].len())?;
        let superseded =
            base.superseded.into_iter().filter(|_| self.mutation != Mutation::ForgetsAttempts);
        recover(
            &base.document,
            self.survivors[proposer],
            base.epoch,
            &Vec::from_iter(superseded.chain([proposer as u32])),
        )
    }

    /// Asks a survivor, or collects its vote.
    fn contact(&self, world: &World, proposer: usize, at: usize) -> Option<World> {
        let mut next = world.clone();
        let (attempt, acceptor) = (&mut next.attempts[proposer], &mut next.nodes[at]);
        let current = Standing::from_state(acceptor.state());
        match &attempt.standings[at] {
            None => {
                attempt.standings[at] = Some(current);
                attempt.document = self.plan(attempt, proposer);
            }
            Some(seen) => {
                let epoch = attempt.document.as_ref().filter(|_| !attempt.voted[at])?.epoch;
                let seen =
                    if self.mutation == Mutation::VotesOnOldStanding { &current } else { seen };
                let vote =
                    EraVote { id: proposer as u32, epoch, trust: None, corrupted: Vec::new() };
                attempt.voted[at] = acceptor.vote_for_era(seen.id(), vote);
            }
        }
        Some(next)
    }
}

impl Model for Eras {
    type State = World;
    type Step = Step;

    fn initial(&self) -> Vec<World> {
        let start = |number| {
            Acceptor::start(AcceptorState {
                chosen: Some(self.first.clone()),
                ..AcceptorState::blank(node(number))
            })
        };
        vec![World { nodes: (0..3).map(start).collect(), attempts: Default::default() }]
    }

    fn steps(&self, world: &World, out: &mut Vec<(Step, World)>) {
        for (proposer, survivors) in self.survivors.into_iter().enumerate() {
            for at in survivors.iter().copied().map(usize::from) {
                out.extend(
                    self.contact(world, proposer, at)
                        .map(|next| (("contacts", proposer, at), next)),
                );
            }
        }
        for (number, document) in self.foreign[..1].iter().chain(self.chosen(world)).enumerate() {
            for at in 0..world.nodes.len() {
                let mut next = world.clone();
                if next.nodes[at].adopt(document.clone()).adopted.is_some() {
                    next.nodes[at].take_era_vote();
                    out.push((("reaches", number, at), next));
                }
            }
        }
    }

    fn violation(&self, world: &World) -> Option<String> {
        let adopts = |acceptor: &Acceptor, document: &SealedDocument| {
            acceptor.clone().adopt(document.clone()).refused.is_none()
        };
        let last = self.chosen(world).max_by_key(|document| document.epoch)?;
        let mut recovered =
            world.nodes.iter().filter(|node| !node.newest().unwrap().recoveries.is_empty());
        if recovered.any(|node| self.foreign.iter().any(|document| adopts(node, document))) {
            return Some("the lost members can undo a recovery".into());
        }
        // A node with an open vote waits for the next attempt.
        let mut settled = world.nodes.iter().filter(|node| node.state().era_vote.is_none());
        settled.any(|node| !adopts(node, last)).then(|| "a node refuses the last recovery".into())
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn recoveries_that_share_a_survivor_have_one_history() {
    for survivors in [[&[0, 1][..], &[1, 2]], [&[0, 1], &[0, 1]], [&[0, 1, 2], &[1, 2]]] {
        let verdict = search(&Eras::new(survivors, Mutation::None), 2_000_000);
        assert!(verdict.is_complete(), "{survivors:?}: {verdict}");
    }
}

#[test]
fn each_rule_of_the_vote_is_needed() {
    for mutation in [Mutation::VotesOnOldStanding, Mutation::ForgetsAttempts, Mutation::OneVoteLess]
    {
        let verdict = search(&Eras::new([&[0, 1], &[1, 2]], mutation), 2_000_000);
        assert!(verdict.steps_to_violation().is_some(), "{mutation:?}: {verdict}");
    }
}
