//! Makes this volume's replicas usable for the recovery that this node has voted for, before its
//! document is applied. The vote stays stored until then, and every step can be repeated.

use kvasir_core::consensus::{EraVote, VolumeTrust};
use kvasir_core::ring::{Document, Partition};

use super::cleanup;
use super::control::Control;
use super::identity::GENERATION_FILE;
use super::stale_data::{self, StaleMarker};
use super::tenure_start::{close_and_drain, drop_ranges, record_tenures};
use super::tenures::Tenures;
use crate::replica::moving;

/// Returns false if the node must stop.
pub(super) async fn prepare(control: &Control, document: &Document, vote: EraVote) -> bool {
    tracing::warn!(epoch = vote.epoch, given_up = ?document.recoveries.given_up, "the cluster was recovered");
    // Under the old document, a read would take these replicas for whole ones.
    let bits = control.newest().map_or(0, |current| current.partition_bits);
    close_and_drain(control, &Vec::from_iter(Partition::all(bits))).await;
    let lost = control.replica.store().lost_ranges();
    let ranges = vote.corrupted.iter().flat_map(|partition| moving::lost_parts(&lost, *partition));
    drop_ranges(control, ranges).await
        && match vote.trust {
            Some(trust) => trust_volume(control, document, trust).await,
            None => true,
        }
}

async fn trust_volume(control: &Control, document: &Document, trust: VolumeTrust) -> bool {
    let generation = control.replica.generation();
    if generation.current() < trust.generation {
        if !control.replace_file(GENERATION_FILE, trust.generation.to_be_bytes().to_vec()).await {
            return false;
        }
        generation.reset();
        generation.advance_to(trust.generation);
        control.gossip.borrow_mut().set_generation(trust.generation);
    }
    // Cleanup resumes with the marker, and must not erase a replica that the recovery keeps.
    if !cleanup::record_outgoing(control, document).await {
        return false;
    }
    let marker = StaleMarker { floor: Some(0), ..StaleMarker::new("trusted in a recovery", false) };
    let content = marker.encode();
    control.stale_data.marker.replace(Some(marker));
    // A stale volume records no tenures, and would take them all for new ones, which start empty.
    record_tenures(control, Tenures::from_document(document, control.identity.node, 0)).await
        && control.replace_file(stale_data::FILE, content).await
}
