//! Model of cluster formation. Two initial cluster documents compete for overlapping sets of nodes.
//! The initiator of either may crash, and a node that has accepted the document may resume the
//! attempt. Requests arrive in any order, as from versions that do not ask the arbiter first.
//!
//! Runs the real `BootstrapAttempt` and `Acceptor` over every pair of overlapping subsets of three
//! nodes, and of four nodes. Four nodes crash only if `KVASIR_MODEL_SCALE` is above 1.
//!
//! Invariant: two clusters that list a common node are never both formed. It must fail under
//! `majority_is_enough`, which requires only a majority of the listed nodes instead of all.

use std::collections::BTreeSet;

use kvasir_core::consensus::{
    Acceptor, AcceptorState, BootstrapAttempt, BootstrapOutcome, ConsensusMessage,
};
use kvasir_core::ring::{DocumentHash, SealedDocument};
use kvasir_models::explore::{Model, Verdict, search};

use super::world::{first_document, id};

#[derive(Clone, Hash)]
struct World {
    nodes: Vec<Acceptor>,
    attempts: Vec<Attempt>,
    formed: BTreeSet<DocumentHash>,
}

/// One attempt to form a cluster, with the nodes that its request has not reached yet.
#[derive(Clone, Hash)]
struct Attempt {
    bootstrap: BootstrapAttempt,
    is_alive: bool,
    undelivered: BTreeSet<u8>,
    accepted: usize,
}

#[derive(Debug)]
#[allow(dead_code, reason = "printed by Debug only")]
enum Action {
    Delivered { attempt: usize, node: u8, reply: &'static str },
    Crashes { attempt: usize },
    ResumedBy { node: u8 },
}

struct Rivals {
    documents: [SealedDocument; 2],
    /// Whether an initiator may crash, and another node resume its attempt.
    crashes: bool,
    majority_is_enough: bool,
}

impl Attempt {
    fn new(document: SealedDocument) -> Self {
        let undelivered = (0..4).filter(|node| document.members.contains_key(&id(*node))).collect();
        Self {
            bootstrap: BootstrapAttempt::start(document).0,
            is_alive: true,
            undelivered,
            accepted: 0,
        }
    }
}

impl Model for Rivals {
    type State = World;
    type Step = Action;

    fn initial(&self) -> Vec<World> {
        let blank = |number| Acceptor::start(AcceptorState::blank(id(number)));
        let attempts = self.documents.iter().cloned().map(Attempt::new).collect();
        vec![World { nodes: (0..4).map(blank).collect(), attempts, formed: BTreeSet::new() }]
    }

    fn steps(&self, world: &World, out: &mut Vec<(Action, World)>) {
        for (number, attempt) in world.attempts.iter().enumerate() {
            for &node in &attempt.undelivered {
                let mut next = world.clone();
                let reply = self.deliver_init(&mut next, number, node);
                out.push((Action::Delivered { attempt: number, node, reply }, next));
            }
            if self.crashes && attempt.is_alive && number < 2 {
                let mut next = world.clone();
                next.attempts[number].is_alive = false;
                out.push((Action::Crashes { attempt: number }, next));
            }
        }
        if self.crashes && world.attempts.len() == 2 {
            for node in 0..4 {
                let resumed = BootstrapAttempt::resume(&world.nodes[usize::from(node)]);
                let Some((forming, _)) = resumed else { continue };
                let mut next = world.clone();
                next.attempts.push(Attempt::new(forming.document().clone()));
                out.push((Action::ResumedBy { node }, next));
            }
        }
    }

    fn violation(&self, world: &World) -> Option<String> {
        (world.formed.len() > 1).then(|| "two clusters share a node".into())
    }

    fn show(&self, world: &World) -> String {
        let describe_node = |acceptor: &Acceptor| {
            let state = acceptor.state();
            let document = state.chosen.as_ref().or(state.init.as_ref());
            let label =
                document.map_or("-", |describe_node| match *describe_node == self.documents[0] {
                    true => "A",
                    false => "B",
                });
            format!("{label}{}", if state.chosen.is_some() { " in force" } else { "" })
        };
        world.nodes.iter().map(describe_node).collect::<Vec<_>>().join(" | ")
    }
}

impl Rivals {
    fn deliver_init(&self, world: &mut World, number: usize, node: u8) -> &'static str {
        let attempt = &mut world.attempts[number];
        attempt.undelivered.remove(&node);
        let document = attempt.bootstrap.document().clone();
        let init = ConsensusMessage::Init { document: document.clone() };
        let Some(reply) = world.nodes[usize::from(node)].handle(id(node), init).reply else {
            return "nothing";
        };
        if !attempt.is_alive {
            return "initiator crashed";
        }
        let accepted = matches!(reply, ConsensusMessage::InitAccepted { .. });
        attempt.accepted += usize::from(accepted);
        let (mut send, outcome) = attempt.bootstrap.receive(id(node), reply);
        if let Some(BootstrapOutcome::Formed(formed)) = outcome {
            world.formed.insert(formed.hash());
        }
        if self.majority_is_enough && attempt.accepted > document.members.len() / 2 {
            world.formed.insert(document.hash());
        }
        if *attempt.bootstrap.document() != document {
            attempt.undelivered = Attempt::new(document).undelivered;
        }
        send.retain(|(_, message)| !matches!(message, ConsensusMessage::Init { .. }));
        for (to, message) in send {
            world.nodes[usize::from(to.as_bytes()[0] - 1)].handle(id(node), message);
        }
        if accepted { "accepted" } else { "holds another" }
    }
}

/// Searches every pair of overlapping subsets of `total` nodes. Returns the total number of states
/// in the complete searches, and the verdicts of the searches that were not complete.
fn search_every_pair(total: u8, crashes: bool, majority_is_enough: bool) -> (usize, Vec<Verdict>) {
    let mut states = 0;
    let mut other_verdicts = Vec::new();
    let sets = 1u8..1 << total;
    for (a, b) in sets.clone().flat_map(|a| (a..1 << total).map(move |b| (a, b))) {
        if a & b == 0 {
            continue;
        }
        let nodes_in = |set: u8| (0..4).filter(move |node| set >> node & 1 == 1);
        let documents = [first_document(nodes_in(a), 1), first_document(nodes_in(b), 2)];
        match search(&Rivals { documents, crashes, majority_is_enough }, 1_000_000) {
            Verdict::Complete { states: explored, .. } => states += explored,
            other => other_verdicts.push(other),
        }
    }
    (states, other_verdicts)
}

#[test]
#[ignore = "long search: tests/run slow"]
fn forming_never_creates_two_clusters_sharing_a_node() {
    let mut cases = vec![(3, true), (4, false)];
    if super::scale() > 1 {
        cases.push((4, true));
    }
    for (total, crashes) in cases {
        let (states, other_verdicts) = search_every_pair(total, crashes, false);
        let bounded = other_verdicts.len();
        println!(
            "forming, {total} nodes, crashes {crashes}: {states} states, {bounded} pairs bounded"
        );
        let violation = other_verdicts.iter().find(|verdict| !verdict.holds());
        assert_eq!(violation.map(ToString::to_string), None);
    }
}

#[test]
fn refuted_forming_with_only_a_majority() {
    let (_, mut other_verdicts) = search_every_pair(3, false, true);
    other_verdicts.retain(|verdict| !verdict.holds());
    other_verdicts.sort_by_key(Verdict::steps_to_violation);
    println!("forming by a majority: {} pairs fail, the shortest:", other_verdicts.len());
    println!("{}", other_verdicts.first().expect("refuted"));
}
