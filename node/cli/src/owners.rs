//! Reads that no owner responded to. With a sloppy quorum they succeed, but say nothing about what the owners hold.

use crate::failure::{Exit, Failure};

/// `owners/N` in responses to reads. Nodes before 0.8 do not send it.
pub const HEADER: &str = "x-kvasir-owners";
/// For a read that found a value all the same.
pub const STALE: &str =
    "warning: no owner of the key responded; this comes from fallback replicas and may be outdated";

/// The failure of a command that needs an owner. `consequence` follows "so".
pub fn unreachable(keys: &str, consequence: &str) -> Failure {
    Failure::new(
        Exit::Unavailable,
        format!("no owner of {keys} responded, so {consequence}"),
        "`kvasir status` shows which nodes are down; try again when they are back",
    )
}
