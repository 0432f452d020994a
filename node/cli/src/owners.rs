//! Messages for reads to which too few owners responded. With a sloppy quorum, fallback replicas
//! answer such reads, but may lack data that the owners hold.

use crate::failure::{Exit, Failure};

pub const HEADER: &str = kvasir_client::failover::OWNERS_HEADER;
/// Printed when such a read still finds a value.
pub const STALE_WARNING: &str =
    "warning: too few owners responded, so fallback replicas were read; this may be outdated";

/// Builds the error "too few owners of `keys` responded, so `consequence`".
pub fn unreachable(keys: &str, consequence: &str) -> Failure {
    Failure::new(
        Exit::Unavailable,
        format!("too few owners of {keys} responded, so {consequence}"),
        "`kvasir status` shows which nodes are down; try again when they are back",
    )
}
