//! Keeps the default consistency levels in the cluster document equal to those of the spec.

use kvasir_core::ring::SettingsChange;

use super::blocker::Blocker;
use super::bootstrap::pod_target;
use super::step::Step;
use super::view::ClusterView;
use crate::snapshot::Snapshot;

pub fn step(snapshot: &Snapshot, view: &ClusterView) -> Result<Option<Step>, Blocker> {
    let wanted = &snapshot.cluster.spec.replication;
    let (Some(cluster), Some(pod), Ok(r), Ok(w)) =
        (view.cluster(), view.contact_pod(), wanted.read_level(), wanted.write_level())
    else {
        return Ok(None);
    };
    let (current, sloppy) = (&cluster.defaults, wanted.sloppy_quorum);
    if (current.r, current.w, current.sloppy) == (r, w, sloppy) {
        return Ok(None);
    }
    view.check_majority().map_err(Blocker::NoMajority)?;
    let change = SettingsChange {
        r: Some(r),
        w: Some(w),
        sloppy: Some(sloppy),
        ..SettingsChange::default()
    };
    Ok(Some(Step::SetDefaults { pod: pod_target(pod), change }))
}
