//! Keeps the default consistency levels in the cluster document equal to those of the spec.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::SettingsChange;

use super::blocker::Blocker;
use super::bootstrap::{pod_target, recorded_factors, replication_factors};
use super::step::Step;
use super::view::ClusterView;
use crate::crd::{KVCluster, Replication};
use crate::snapshot::Snapshot;

/// Returns the levels to use now. The spec's numbers are meant for its factors. Until the ring has
/// those, named levels replace them, which overlap at any number of replicas.
pub fn wanted(cluster: &KVCluster) -> Replication {
    let mut wanted = cluster.spec.replication.clone();
    if recorded_factors(cluster) == replication_factors(&cluster.spec) {
        return wanted;
    }
    let total = wanted.copies().unsigned_abs();
    let levels = [wanted.read_level(), wanted.write_level()];
    for (level, field) in
        levels.into_iter().zip([&mut wanted.read_quorum, &mut wanted.write_quorum])
    {
        let name = match level {
            Ok(ConsistencyLevel::Exactly(1)) if total > 1 => continue,
            Ok(ConsistencyLevel::Exactly(count @ 2..)) if count == total => "all",
            Ok(ConsistencyLevel::Exactly(_)) => "quorum",
            _ => continue,
        };
        *field = Some(IntOrString::String(name.to_owned()));
    }
    wanted
}

pub fn step(snapshot: &Snapshot, view: &ClusterView) -> Result<Option<Step>, Blocker> {
    let wanted = wanted(&snapshot.cluster);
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
