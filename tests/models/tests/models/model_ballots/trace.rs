//! Formats the model's steps and messages for traces.

use kvasir_core::consensus::{ConsensusMessage, RollbackMarks};
use kvasir_core::ring::Document;

use super::world::number;

#[derive(Debug)]
#[allow(dead_code, reason = "printed by Debug only")]
pub enum Action {
    Delivered { to: u8, from: u8, request: TracedMessage, reply: Option<TracedMessage> },
    Proposes { node: u8 },
    Crashes { node: u8 },
    BackedUp { node: u8 },
    RestoredFromBackup { node: u8 },
    QueriesMark { node: u8, from: u8, remembered: Option<u64> },
    StartsToRecover { node: u8 },
    Recovers { node: u8, from: Vec<u8> },
}

/// A message that is formatted only when printed.
pub struct TracedMessage(Box<ConsensusMessage>);

impl TracedMessage {
    pub fn new(message: &ConsensusMessage) -> Self {
        Self(Box::new(message.clone()))
    }
}

impl std::fmt::Debug for TracedMessage {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&describe(&self.0))
    }
}

/// Returns a short name for a model document: its epoch and its proposer.
pub fn short_name(document: &Document) -> String {
    let proposer = document.defaults.ttl.map_or("init".into(), |tag| format!("by{}", tag - 1));
    format!("{}{}", document.epoch, proposer)
}

fn describe(message: &ConsensusMessage) -> String {
    let marks = |marks: &RollbackMarks| {
        let each = marks.iter().map(|(node, mark)| format!("{}:{}", number(*node), mark.count));
        each.collect::<Vec<_>>().join(" ")
    };
    match message {
        ConsensusMessage::Prepare { epoch, term, .. } => {
            format!("prepare {} of epoch {epoch}", term.counter)
        }
        ConsensusMessage::Promise { accepted, .. } => match accepted {
            Some(vote) => {
                format!("promise, had {}@{}", short_name(&vote.document), vote.term.counter)
            }
            None => "promise, had nothing".into(),
        },
        ConsensusMessage::Accept { term, document, marks: carried } => {
            format!("accept {}@{}, marks {}", short_name(document), term.counter, marks(carried))
        }
        ConsensusMessage::Accepted { .. } => "accepted".into(),
        ConsensusMessage::Refuse { refusal, .. } => format!("{refusal:?}"),
        ConsensusMessage::Chosen { document, .. } => format!("chosen {}", short_name(document)),
        other => format!("{other:?}"),
    }
}
