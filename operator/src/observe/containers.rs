//! Reads the state of a pod's containers.

use k8s_openapi::api::core::v1::{ContainerState, ContainerStatus, Pod};

use crate::render::names;

/// Leaves room for the rest of a condition's message.
const LAST_ERROR_MAX_CHARS: usize = 400;

fn node_status(pod: &Pod) -> Option<&ContainerStatus> {
    let mut all = pod.status.as_ref()?.container_statuses.as_ref()?.iter();
    all.find(|container| container.name == names::CONTAINER)
}

pub fn node_state(pod: &Pod) -> Option<&ContainerState> {
    node_status(pod)?.state.as_ref()
}

/// Whether the node's container is running.
pub fn is_running(pod: &Pod) -> bool {
    node_state(pod).is_some_and(|state| state.running.is_some())
}

pub fn is_node_ready(pod: &Pod) -> bool {
    node_status(pod).is_some_and(|status| status.ready)
}

/// Returns why a container is not running, or `None` if it is running or starting normally.
pub fn failure(state: &ContainerState) -> Option<String> {
    if let Some(waiting) = &state.waiting {
        let reason = waiting.reason.clone().unwrap_or_default();
        let is_normal = ["", "ContainerCreating", "PodInitializing"].contains(&reason.as_str());
        return (!is_normal).then_some(reason);
    }
    let terminated = state.terminated.as_ref()?;
    let reason = terminated.reason.as_deref().unwrap_or("Terminated");
    Some(format!("{reason} (exit code {})", terminated.exit_code))
}

/// Returns the end of the log with which the node last failed, or else the reason.
pub fn last_error(pod: &Pod) -> Option<String> {
    let status = node_status(pod)?;
    let mut states = [&status.state, &status.last_state].into_iter().flatten();
    let exit = states.find_map(|state| state.terminated.as_ref());
    let exit = exit.filter(|exit| exit.exit_code != 0)?;
    // Lines in JSON are the running log; the reason for an exit is printed as plain text.
    let lines = exit.message.iter().flat_map(|message| message.lines().rev());
    let mut plain = Vec::from_iter(lines.take_while(|line| !line.starts_with('{')).take(2));
    plain.reverse();
    Some(match plain.join(" ").trim() {
        "" => exit.reason.clone().unwrap_or_default(),
        text => text.chars().take(LAST_ERROR_MAX_CHARS).collect(),
    })
}

pub fn sidecar_failure(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let all = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    // An init container that has completed counts as ready.
    let mut others = all.filter(|other| other.name != names::CONTAINER && !other.ready);
    others.find_map(|other| {
        Some(format!("container {}: {}", other.name, failure(other.state.as_ref()?)?))
    })
}
