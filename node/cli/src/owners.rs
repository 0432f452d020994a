//! Messages for reads to which no owner of the key responded. With a sloppy quorum, fallback
//! replicas answer such reads, but may lack data that the owners hold.

use crate::failure::{Exit, Failure};

pub const HEADER: &str = kvasir_client::failover::OWNERS_HEADER;
/// Printed when such a read still finds a value.
pub const STALE_WARNING: &str =
    "warning: no owner of the key responded; this comes from fallback replicas and may be outdated";

/// Builds the error "no owner of `keys` responded, so `consequence`".
pub fn unreachable(keys: &str, consequence: &str) -> Failure {
    Failure::new(
        Exit::Unavailable,
        format!("no owner of {keys} responded, so {consequence}"),
        "`kvasir status` shows which nodes are down; try again when they are back",
    )
}
