//! Durability levels: which failures an acknowledged update survives.

/// When an update counts as stored. At every level, updates are appended to the log in order before
/// they reach the memtable. The update's ticket completes when its level is reached. Records that
/// no caller waits for are written once enough have accumulated, or on a tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Durability {
    /// In the process's log buffer. Lost if the process crashes.
    Memory,
    /// Written to the log file and synced every `periodic_sync_ms`. May be lost if the machine
    /// crashes.
    Periodic,
    /// Synced together with other updates (group commit).
    Group,
    /// Synced without any delay for batching.
    Each,
}
