//! Decides whether a setting that the operator does not accept is really wrong. A newer image may
//! know more settings, so only the trial on one pod can tell then.

use super::blocker::Blocker;
use super::desired::is_up_to_date;
use crate::planted::{Bug, is_planted};
use crate::render;
use crate::snapshot::Snapshot;

const OWN_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Reports a setting that the nodes of `spec.image` are certain to refuse.
pub fn blocker(snapshot: &Snapshot) -> Option<Blocker> {
    let error = doubt(snapshot).filter(|_| !is_planted(Bug::TrustNewTemplates))?;
    let image = &snapshot.cluster.spec.image;
    let running = snapshot.pods.values().filter(|pod| pod.image == *image);
    let reported = running.filter_map(|pod| Some(&*pod.status()?.server_version)).next();
    let tag = image.split('@').next().and_then(|name| name.rsplit_once(':'));
    let is_known = match reported {
        Some(version) => version_numbers(version) <= version_numbers(OWN_VERSION),
        None => tag.is_some_and(|(_, tag)| tag.trim_start_matches('v') == OWN_VERSION),
    };
    is_known.then_some(Blocker::BadSetting(error))
}

/// Returns the operator's objection to `spec.config`, unless a node already runs with it.
pub fn doubt(snapshot: &Snapshot) -> Option<String> {
    let error = render::settings::error(&snapshot.cluster)?;
    let name = render::config_map_name(&snapshot.cluster);
    let mut pods = snapshot.pods.values().filter(|pod| pod.config_map == name);
    (!pods.any(|pod| pod.status().is_some() && is_up_to_date(snapshot, pod))).then_some(error)
}

/// Splits a version for comparison.
pub fn version_numbers(version: &str) -> Vec<Option<u32>> {
    version.split('.').map(|number| number.parse().ok()).collect()
}
