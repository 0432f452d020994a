//! Requests that one member's admin port sends to the other members.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Inspection {
    /// Return recent request statistics per `step_seconds`, and a summary of data and current work.
    Activity { step_seconds: u32 },
    /// Return a summary of the local replica of this key, without read repair.
    Replica { bucket: Bytes, key: Bytes },
    /// Measure round trips, and return slow requests and notable keys.
    Top,
}
