//! The journal that serves the Redis databases of mode `serial`, as part of the status.

use std::fmt;

use kvasir_core::id::NodeId;
use serde::{Deserialize, Serialize};

use crate::text::short_id;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JournalStatus {
    /// The nodes that hold the journal. A majority of them must be up.
    pub acceptors: Vec<NodeId>,
    /// Absent if the responding node has not heard from one within a second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<JournalLeader>,
    /// The changes of leader that the responding node has seen since it started.
    pub takeovers: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JournalLeader {
    pub node: NodeId,
    /// Keys whose last change is committed, but not yet on a majority of their owners.
    pub unstored_keys: u64,
    pub journal_bytes: u64,
}

impl fmt::Display for JournalStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let acceptors = Vec::from_iter(self.acceptors.iter().copied().map(short_id)).join(", ");
        write!(f, "Redis journal on {acceptors}   ")?;
        match self.leader {
            Some(JournalLeader { node, unstored_keys, .. }) => {
                write!(f, "leader {}   unstored keys {unstored_keys}", short_id(node))?;
            }
            None => write!(f, "no leader answers")?,
        }
        write!(f, "   takeovers seen {}", self.takeovers)
    }
}
