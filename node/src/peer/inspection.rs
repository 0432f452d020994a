//! Requests of one member's admin port to the others.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// What a member's admin port gathers from the others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Inspection {
    /// Send your recent requests in intervals of this length, and what you hold and work on.
    Activity { step_seconds: u32 },
    /// Send a summary of your replica of this key, without read repair.
    Replica { bucket: Bytes, key: Bytes },
}
