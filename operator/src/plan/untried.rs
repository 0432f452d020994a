//! Finds *untried* PVCs: those that may hold a member which is down, and have had no chance to start
//! it. While there is one, no command that gives members up is printed or obeyed. The way out is to
//! let its pod start, or to delete the PVC, since the one that takes its place is empty.

use std::collections::BTreeSet;
use std::time::Duration;

use super::displacement::holds_no_member;
use super::view::ClusterView;
use crate::crd::NodeState;
use crate::planted::{Bug, is_planted};
use crate::render::names;
use crate::snapshot::{ObservedPod, ObservedVolume, Snapshot};

/// Kubernetes sets these on a PVC whose volume is created for it, and for a scheduled pod.
const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// How long a scheduled pod gets to respond. After that, a new and empty volume whose pod fails must
/// not hold up a recovery.
const START_GRACE: Duration = Duration::from_mins(2);

pub struct Untried {
    pub advice: String,
    /// Whether it is known to have data, which voids an earlier command. Otherwise it is most
    /// likely the successor of a deleted PVC, and the command only waits for its pod.
    pub has_data: bool,
}

/// Returns a PVC that may hold one of the `down` members.
pub fn claim(snapshot: &Snapshot, view: &ClusterView, down: &BTreeSet<String>) -> Option<Untried> {
    let is_untried = |volume: &ObservedVolume, pod: Option<&ObservedPod>| {
        pod.is_none_or(|pod| is_starting(volume, pod) || is_restoring(snapshot, volume, pod))
    };
    find(snapshot, view, down, is_untried).filter(|_| !is_planted(Bug::KeepConfirmations))
}

/// Returns what to do about a restored PVC. Until it has started, it may hold any member that is
/// down, also one whose own pod is empty.
pub fn restore_advice(snapshot: &Snapshot, view: &ClusterView) -> Option<String> {
    let down = view.members().filter(|row| !row.liveness.is_up()).map(|row| row.id.to_string());
    find(snapshot, view, &down.collect(), |volume, pod| {
        pod.is_some_and(|pod| is_restoring(snapshot, volume, pod))
    })
    .map(|untried| untried.advice)
}

/// Whether the PVC of a pending pod may hold a member, as of the last status.
pub fn may_hold_member(snapshot: &Snapshot, volume: &ObservedVolume) -> bool {
    let mut members = snapshot.member_rows().peekable();
    let knows_none = members.peek().is_none();
    match volume.annotation(names::NODE_ID) {
        Some(id) => knows_none || members.any(|row| row.node_id == id),
        None => {
            may_have_data(volume) && (knows_none || members.any(|row| row.state != NodeState::Up))
        }
    }
}

fn find(
    snapshot: &Snapshot,
    view: &ClusterView,
    down: &BTreeSet<String>,
    is_untried: impl Fn(&ObservedVolume, Option<&ObservedPod>) -> bool,
) -> Option<Untried> {
    let candidates = snapshot.volumes.values().filter(|volume| {
        !volume.deleting
            && volume.annotation(names::NODE_ID).map_or(!down.is_empty(), |id| down.contains(id))
    });
    let untried = candidates.filter_map(|volume| {
        let pod = snapshot.pods.values().find(|pod| pod.volume == volume.name);
        is_untried(volume, pod).then_some((volume, pod))
    });
    let (volume, pod) = untried.min_by_key(|(volume, _)| !came_with_data(volume))?;
    let advice = describe(snapshot, view, &volume.name, pod);
    Some(Untried { advice, has_data: came_with_data(volume) })
}

/// Whether the PVC of a pod that has not started may have data. An empty one is unbound until its pod is
/// scheduled, or else its volume was created before a Kubernetes node was selected.
fn may_have_data(volume: &ObservedVolume) -> bool {
    let is_new =
        volume.annotation(PROVISIONER).is_some() && volume.annotation(SELECTED_NODE).is_none();
    came_with_data(volume) || !(volume.bound_to.is_empty() || is_new)
}

fn came_with_data(volume: &ObservedVolume) -> bool {
    volume.has_source || volume.annotation(names::NODE_ID).is_some()
}

/// Whether a volume that may have data waits for its pod to be scheduled or started. The scheduler's
/// message does not tell a lost machine from one that is cordoned, or that another pod has taken.
fn is_starting(volume: &ObservedVolume, pod: &ObservedPod) -> bool {
    let is_early = pod.scheduled_for < START_GRACE && may_have_data(volume);
    pod.status().is_none() && (is_early || (pod.pending && came_with_data(volume)))
}

/// Whether the volume may have come with data, and this resource has yet to hear which.
fn is_restoring(snapshot: &Snapshot, volume: &ObservedVolume, pod: &ObservedPod) -> bool {
    (came_with_data(volume) || is_starting(volume, pod))
        && pod.status().is_none()
        && snapshot.member_rows().all(|row| row.volume_uid != volume.uid)
}

fn describe(
    snapshot: &Snapshot,
    view: &ClusterView,
    claim: &str,
    pod: Option<&ObservedPod>,
) -> String {
    let (state, remedy) = match pod {
        None => ("no pod mounts it".to_owned(), "raise spec.nodes until one does".to_owned()),
        Some(pod) if pod.kube_node.is_empty() => {
            (format!("{} is not scheduled", pod.name), make_room(snapshot, view))
        }
        Some(pod) => (format!("{} has not started on it", pod.name), "let it start".to_owned()),
    };
    format!(
        "PVC {claim} may hold a member that is down, but {state}. Delete that PVC only if its data \
         is lost; otherwise {remedy}"
    )
}

/// Names all empty pods, since the operator does not know where a volume is.
fn make_room(snapshot: &Snapshot, view: &ClusterView) -> String {
    let empty = view.blank.values().map(|response| response.pod);
    let empty = empty.filter(|pod| holds_no_member(snapshot, view, pod));
    let empty = Vec::from_iter(empty.map(|pod| pod.name.as_str()));
    let remedy = "bring back, uncordon or add a Kubernetes node that can mount it";
    match empty.is_empty() {
        true => remedy.to_owned(),
        false => format!(
            "{remedy}, or move the empty pods out of its way: {}",
            names::delete_volumes_command(&snapshot.cluster, &empty)
        ),
    }
}
