//! The last line of `kvasir status`: the most urgent thing that an operator can do.

use std::time::Duration;

use kvasir_core::admin_api::{
    DiskDamage, Liveness, NodeStatus, OperationKind, OperationRequest, Status, Verdict,
};
use kvasir_core::gossip::NotServing;

use super::render::short;
use crate::output::age;

/// The way out when too many members are lost to replace them.
pub const LOST_MAJORITY: &str = "if their volumes are lost, save what is left with `kvasir backup \
     create DIRECTORY -r one`, and restore it into a new cluster";

pub fn next_step(status: &Status) -> Option<String> {
    if status.safety.verdict == Verdict::Unformed {
        return Some(to_admit(status));
    }
    if let Some(cluster) = status.cluster.as_ref().filter(|_| status.is_beyond_replacement()) {
        let (down, all) = (cluster.members - cluster.members_up, cluster.members);
        return Some(format!(
            "{down} of {all} members are down or unreachable: bring them back; {LOST_MAJORITY}"
        ));
    }
    if let Some((node, why)) =
        status.nodes.iter().find_map(|node| Some((node, node.load.as_ref()?.failure.as_ref()?)))
    {
        return Some(format!("node {} refuses writes: {why}", short(node.id)));
    }
    if let Some((node, damage)) =
        status.nodes.iter().find_map(|node| Some((node, node.load.as_ref()?.damage?)))
    {
        return Some(damaged(node, damage));
    }
    if let Some(node) = status.nodes.iter().find(|node| node.disk_full) {
        return Some(format!(
            "expand the volume of node {}, or add nodes; it then catches up on missed writes \
             automatically",
            short(node.id)
        ));
    }
    let needs = |node: &&NodeStatus| node.not_serving == Some(NotServing::NeedsRebuild);
    if let Some(node) = status.nodes.iter().find(needs) {
        return Some(to_rebuild(status, node));
    }
    let is_replaced = |lost| status.operations.iter().any(|one| one.request.replaces == Some(lost));
    if let Some(pair) = status.replacements().into_iter().find(|pair| !is_replaced(pair.lost)) {
        return Some(format!(
            "an empty node runs in place of node {}; if the old volume is lost: {}",
            short(pair.lost),
            pair.command()
        ));
    }
    let is_gone = |node: &&NodeStatus| {
        let is_down = matches!(node.liveness, Liveness::Down | Liveness::Unheard);
        node.member.is_some() && is_down && !is_replaced(node.id)
    };
    let Some(gone) = status.nodes.iter().find(is_gone) else {
        let shared = status.shared_machines.first()?;
        let (node, machine) = (short(*shared.nodes.last()?), &shared.machine);
        return Some(format!("move node {node} from {machine} to a machine of its own"));
    };
    let since =
        gone.for_ms.map_or(String::new(), |ms| format!(" for {}", age(Duration::from_millis(ms))));
    let machine = if gone.machine.is_empty() { "its machine" } else { &gone.machine };
    Some(format!("node {} is down{since}: start it again on {machine}", short(gone.id)))
}

/// What to do about a responding node that belongs to no cluster.
fn to_admit(status: &Status) -> String {
    let me = status.answered_by;
    let Some(member) =
        status.nodes.iter().find(|node| node.epoch.is_some() && node.liveness.is_up())
    else {
        return "form a cluster: kvasir init".to_owned();
    };
    match status.replacements().into_iter().find(|pair| pair.by == me) {
        Some(pair) => format!(
            "this node is empty and runs in place of node {}; if the old volume is lost: {} --admin {}",
            short(pair.lost),
            pair.command(),
            member.admin
        ),
        None => format!(
            "add this node to the cluster: kvasir ring apply join {} --admin {}",
            short(me),
            member.admin
        ),
    }
}

/// What a node asks for whose data is set aside: nothing while it is rebuilt.
fn to_rebuild(status: &Status, node: &NodeStatus) -> String {
    let rebuilds = |request: &OperationRequest| {
        request.kind == OperationKind::Rebuild && request.node == Some(node.id)
    };
    let running = status.operations.iter().find(|operation| rebuilds(&operation.request));
    let name = short(node.id);
    match running {
        Some(operation) => format!(
            "node {name} is being rebuilt, {} of {} replicas so far: keep the other owners up",
            operation.moves_done, operation.moves_total
        ),
        None => format!(
            "node {name} is rebuilt automatically once it reaches its peers (`repair.rebuild`); \
             otherwise use `kvasir ring apply` to `rebuild` or `replace` it"
        ),
    }
}

/// What a damaged disk asks for. A node that is down is named in its row; this one looks well there.
pub fn damaged(node: &NodeStatus, damage: DiskDamage) -> String {
    let DiskDamage { quarantined_tables, damaged_tables, lost_ranges } = damage;
    let tables = quarantined_tables + damaged_tables;
    format!(
        "check the disk of node {}: {tables} corrupted SSTables since it started, {lost_ranges} \
         key ranges lost (see its log and quarantine/); other replicas serve these ranges until \
         a rebuild restores them",
        short(node.id)
    )
}
