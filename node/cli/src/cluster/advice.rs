//! The advice of `kvasir status`: risks, and the most urgent thing that an operator can do.

use std::time::Duration;

use kvasir_admin_api::{
    DiskDamage, Liveness, NodeStatus, OperationKind, OperationRequest, Status, Verdict,
};
use kvasir_core::gossip::NotServingCause;

use super::render::short_id;
use crate::output::age;

/// The advice when too many members are lost to replace them.
pub const LOST_MAJORITY: &str = "if their volumes are lost, save what is left with `kvasir backup \
     create DIRECTORY -r one`, and restore it into a new cluster";

/// Matches the threshold of the alert `KvasirCertificateEnds`.
const CERTIFICATE_WARNING: Duration = Duration::from_secs(14 * 86_400);

/// Returns the risks that exist even while all replicas are up.
pub fn risks(status: &Status, now_secs: u64) -> Vec<String> {
    let replicas = status.cluster.as_ref().map(|cluster| cluster.replication.values().sum::<u32>());
    let single = (replicas == Some(1))
        .then(|| "each key has one replica: a lost volume needs a backup".to_owned());
    let expiries = status
        .tls
        .iter()
        .flat_map(|tls| [("certificate", tls.expires), ("CA certificate", tls.authority_expires)]);
    let expiring = expiries.filter_map(|(label, at)| {
        let when = match at.checked_sub(now_secs).map(Duration::from_secs) {
            Some(left) if left > CERTIFICATE_WARNING => return None,
            Some(left) => format!("expires in {}", age(left)),
            None => "has expired".to_owned(),
        };
        Some(format!("the {label} of this node {when}: renew it"))
    });
    single.into_iter().chain(expiring).collect()
}

pub fn next_step(status: &Status) -> Option<String> {
    if status.safety.verdict == Verdict::Unformed {
        return Some(join_advice(status));
    }
    if let Some(cluster) = status.cluster.as_ref().filter(|_| status.is_beyond_replacement()) {
        let (down, all) = (cluster.members - cluster.members_up, cluster.members);
        return Some(format!(
            "{down} of {all} members are down or unreachable: bring them back; {LOST_MAJORITY}"
        ));
    }
    if let Some((node, reason)) =
        status.nodes.iter().find_map(|node| Some((node, node.load.as_ref()?.failure.as_ref()?)))
    {
        return Some(format!("node {} refuses writes: {reason}", short_id(node.id)));
    }
    if let Some((node, damage)) =
        status.nodes.iter().find_map(|node| Some((node, node.load.as_ref()?.damage?)))
    {
        return Some(disk_damage_advice(node, damage));
    }
    if let Some(node) = status.nodes.iter().find(|node| node.disk_full) {
        return Some(format!(
            "expand the volume of node {}, or add nodes; it then catches up on missed writes \
             automatically",
            short_id(node.id)
        ));
    }
    let needs_rebuild =
        |node: &&NodeStatus| node.not_serving == Some(NotServingCause::NeedsRebuild);
    if let Some(node) = status.nodes.iter().find(needs_rebuild) {
        return Some(rebuild_advice(status, node));
    }
    let is_replaced =
        |lost| status.operations.iter().any(|operation| operation.request.replaces == Some(lost));
    if let Some(pair) = status.replacements().into_iter().find(|pair| !is_replaced(pair.lost)) {
        return Some(format!(
            "an empty node runs in place of node {}; if the old volume is lost: {}",
            short_id(pair.lost),
            pair.command()
        ));
    }
    let is_down_member = |node: &&NodeStatus| {
        let is_down = matches!(node.liveness, Liveness::Down | Liveness::Unheard);
        node.member.is_some() && is_down && !is_replaced(node.id)
    };
    let Some(down_node) = status.nodes.iter().find(is_down_member) else {
        let shared = status.shared_machines.first()?;
        let (node, machine) = (short_id(*shared.nodes.last()?), &shared.machine);
        return Some(format!("move node {node} from {machine} to a machine of its own"));
    };
    let since = down_node
        .for_ms
        .map_or(String::new(), |ms| format!(" for {}", age(Duration::from_millis(ms))));
    let machine = if down_node.machine.is_empty() { "its machine" } else { &down_node.machine };
    Some(format!("node {} is down{since}: start it again on {machine}", short_id(down_node.id)))
}

/// Returns the advice for a responding node that belongs to no cluster.
fn join_advice(status: &Status) -> String {
    let me = status.answered_by;
    let (empty, members): (Vec<_>, Vec<_>) =
        status.nodes.iter().partition(|node| node.epoch.is_none());
    // A lost member counts as up for some seconds after an empty node has taken its address.
    let (up, lost): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| {
        let has_its_address =
            |node: &&NodeStatus| node.liveness.is_up() && node.peer == member.peer;
        member.liveness.is_up() && !empty.iter().any(has_its_address)
    });
    let Some(member) = up.first() else { return "form a cluster: kvasir init".to_owned() };
    if lost.len() > 1 {
        return format!(
            "this node is empty and several others are down; ask a member what to do: kvasir \
             status --admin {}",
            member.admin
        );
    }
    match status.replacements().into_iter().find(|pair| pair.by == me) {
        Some(pair) => format!(
            "this node is empty and runs in place of node {}; if the old volume is lost: {} --admin {}",
            short_id(pair.lost),
            pair.command(),
            member.admin
        ),
        None => format!(
            "if this node takes the place of a lost member, `kvasir status --admin {admin}` \
             shows how; otherwise add it: kvasir ring apply join {} --admin {admin}",
            short_id(me),
            admin = member.admin
        ),
    }
}

/// Returns the advice for a node that serves no data until its replicas are rebuilt.
fn rebuild_advice(status: &Status, node: &NodeStatus) -> String {
    let is_rebuild = |request: &OperationRequest| {
        request.kind == OperationKind::Rebuild && request.node == Some(node.id)
    };
    let running = status.operations.iter().find(|operation| is_rebuild(&operation.request));
    let name = short_id(node.id);
    match running {
        Some(operation) => format!(
            "node {name} is being rebuilt, {} of {} replicas so far: keep the other owners up",
            operation.moves_done, operation.moves_total
        ),
        None => format!(
            "node {name} is rebuilt automatically once it reaches its peers (`repair.rebuild`); \
             otherwise: kvasir ring apply rebuild {name}"
        ),
    }
}

/// Returns the advice for a node with a damaged disk, which the status table shows as healthy.
pub fn disk_damage_advice(node: &NodeStatus, damage: DiskDamage) -> String {
    let DiskDamage { quarantined_tables, damaged_tables, lost_ranges } = damage;
    let tables = quarantined_tables + damaged_tables;
    format!(
        "check the disk of node {}: {tables} corrupted SSTables since it started, {lost_ranges} \
         key ranges lost (see its log and quarantine/); other replicas serve these ranges until \
         a rebuild restores them",
        short_id(node.id)
    )
}
