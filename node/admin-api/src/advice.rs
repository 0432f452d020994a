//! The most urgent thing that an administrator can do, as `kvasir status` and the console show it.
//! Following it step by step leads back to `SAFE` while a replica of every partition is left.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::text::{age, lost_writes, named, nodes, short_id};
use crate::{
    Advice, DiskDamage, NodeStatus, OperationKind, OperationState, OperationStatus, Replacement,
    Status, Verdict, location,
};
use kvasir_core::gossip::NotServingCause;
use kvasir_core::id::NodeId;
use kvasir_core::ring::FeatureLevel;

/// The advice when too many members are lost, and the cluster cannot recover in place.
pub const LOST_MAJORITY: &str = "if their volumes are lost, save what is left with `kvasir backup \
     create DIRECTORY -r one`, and restore it into a new cluster";

/// The advice while the cluster is below the oldest feature level.
pub const FINISH_UPGRADE: &str = "finish the upgrade: stop every member that runs an older version, \
     and start a majority on this one, with seeds that are up; if a majority is lost for good, run \
     0.9 and save what is left with `kvasir backup create DIRECTORY -r one`";

impl fmt::Display for Advice {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)?;
        self.command.iter().try_for_each(|command| write!(out, ": {command}"))
    }
}

fn say(text: String) -> Advice {
    Advice { text, command: None }
}

fn run(text: impl Into<String>, command: impl Into<String>) -> Advice {
    Advice { text: text.into(), command: Some(command.into()) }
}

impl Status {
    pub fn advice(&self) -> Option<Advice> {
        if self.safety.verdict == Verdict::Unformed {
            return Some(join_advice(self));
        }
        let steps = [
            answered_by_given_up,
            unfinished_upgrade,
            older_member,
            disputed_time,
            lost_majority,
            failing_disk,
            blocked_operation,
            empty_replacement,
            down_member,
            rebuild,
            running_replace,
            given_up,
            changed_location,
            shared_machine,
            wrong_clock,
        ];
        steps.into_iter().find_map(|step| step(self))
    }

    /// Returns the running operations that recreate a node's replicas, each with that node.
    fn recreating(&self) -> impl Iterator<Item = (NodeId, &OperationStatus)> {
        let running = self.operations.iter().filter(|op| op.state == OperationState::Running);
        let recreating = running.filter(|op| op.forced || op.request.kind != OperationKind::Leave);
        recreating.filter_map(|operation| Some((operation.request.departing()?, operation)))
    }

    /// Returns the members that are down, and that no operation is removing.
    fn absent(&self) -> impl Iterator<Item = &NodeStatus> {
        let removing = self
            .recreating()
            .filter(|(_, op)| op.request.kind != OperationKind::Rebuild && !op.cancelling);
        let removed = BTreeSet::from_iter(removing.map(|(node, _)| node));
        self.members().filter(move |node| !node.liveness.is_up() && !removed.contains(&node.id))
    }
}

/// Precedes all advice about members that are down, since those may only run an older version.
fn unfinished_upgrade(status: &Status) -> Option<Advice> {
    let level = status.feature_level.as_ref()?.current;
    (level < FeatureLevel::OLDEST).then(|| say(FINISH_UPGRADE.to_owned()))
}

/// Precedes the advice to replace or recover, which would give up the writes on a sound volume.
fn older_member(status: &Status) -> Option<Advice> {
    let refused = &status.feature_level.as_ref()?.refused;
    (!refused.is_empty()).then(|| {
        say(format!(
            "the version of {} is too old: stop all older nodes, and then start each on this \
             version, with the same data directory",
            nodes(refused)
        ))
    })
}

/// Precedes the advice to recover, since no data is missing.
fn disputed_time(status: &Status) -> Option<Advice> {
    let waiting = status.members().filter(|node| {
        node.liveness.is_up() && node.not_serving == Some(NotServingCause::ClocksDisagree)
    });
    let waiting = Vec::from_iter(waiting.map(|node| &node.id));
    (!waiting.is_empty()).then(|| {
        say(format!(
            "the clocks that {} can reach are more than 2 s apart, and too few to tell which is \
             right: start the other members, or synchronize the clocks (timedatectl)",
            nodes(waiting.iter().copied())
        ))
    })
}

fn lost_majority(status: &Status) -> Option<Advice> {
    let (all, (down, recovering)) = (status.cluster.as_ref()?.members, status.missing_votes());
    let corrupted = status.members().filter(|node| !node.is_rolled_back());
    let corrupted = Vec::from_iter(corrupted.filter(|node| node.lost_replicas > Some(0)));
    let problem = match (down, recovering) {
        (0, 0) if !corrupted.is_empty() => format!(
            "corruption on {} stops a recovery, and may have hit writes that no other survivor has",
            nodes(corrupted.iter().map(|node| &node.id))
        ),
        (0, 0) => "a recovery was interrupted, or too few replicas are current".to_owned(),
        (_, 0) => format!("{down} of {all} members are down or unreachable: bring them back"),
        (0, _) => format!(
            "{recovering} of {all} members were rolled back and cannot vote: bring back their latest volumes"
        ),
        _ => format!(
            "{down} of {all} members are down or unreachable, and {recovering} rolled back cannot \
             vote without them: bring them back"
        ),
    };
    if let Some(request) = &status.recovery {
        if let Some(disk) = failing_disk(status) {
            return Some(say(format!("{disk}. That comes first, but {problem}")));
        }
        let condition = if down + recovering > 0 { "if they are lost for good, " } else { "" };
        let cost = status.recovery_cost(request);
        return Some(run(
            format!("{problem}; {condition}go on with what is left, which {cost}"),
            request.command(),
        ));
    }
    status.lacks_votes().then(|| say(format!("{problem}; {LOST_MAJORITY}")))
}

fn answered_by_given_up(status: &Status) -> Option<Advice> {
    status.nodes.iter().find(|node| node.given_up && node.id == status.answered_by)?;
    given_up(status)
}

fn given_up(status: &Status) -> Option<Advice> {
    let running =
        Vec::from_iter(status.nodes.iter().filter(|node| node.given_up && node.liveness.is_up()));
    let danger = match running.iter().any(|node| node.not_serving.is_none()) {
        true => ", which may still take writes that this cluster never sees",
        false => "",
    };
    (!running.is_empty()).then(|| say(format!(
    "a recovery gave up {}{danger}: stop each, delete its data directory, and let it join as a new node",
    nodes(running.iter().map(|node| &node.id))
 )))
}

fn changed_location(status: &Status) -> Option<Advice> {
    status.members().find_map(|node| location::advice(node.id, &node.configured))
}

fn failing_disk(status: &Status) -> Option<Advice> {
    if let Some((node, reason)) =
        status.nodes.iter().find_map(|node| Some((node, node.load.as_ref()?.failure.as_ref()?)))
    {
        return Some(say(format!("node {} refuses writes: {reason}", short_id(node.id))));
    }
    if let Some(advice) = target_without_room(status) {
        return Some(advice);
    }
    let full = status.nodes.iter().find(|node| node.disk_full && node.liveness.is_up())?;
    let is_busy = status.operations.iter().any(|op| op.state == OperationState::Running);
    Some(say(format!(
        "expand the volume of node {}, or add nodes{}; it then catches up on missed writes \
         automatically",
        short_id(full.id),
        if is_busy { " once the running operation has ended" } else { "" }
    )))
}

/// Adding nodes is no way out here, since only one operation moves data at a time.
fn target_without_room(status: &Status) -> Option<Advice> {
    let (OperationStatus { request, cancelling, forced, .. }, node) =
        status.operations.iter().find_map(|op| Some((op, op.no_room.first()?)))?;
    let (id, name) = (&request.id, short_id(*node));
    let expand = format!("expand the volume of node {name}, and operation {id} goes on");
    // Nothing is gained by cancelling an operation that restores the replicas of the cluster.
    let restores = *forced
        || matches!(request.kind, OperationKind::Replace | OperationKind::Rebuild)
        || status.cluster.as_ref().is_some_and(|own| own.replication == request.replication);
    Some(match restores || *cancelling {
        true => say(expand),
        false => run(format!("{expand}; or else take it back"), format!("kvasir ring cancel {id}")),
    })
}

/// Advises a `command` that recreates the replicas of `node`, together with what it would lose.
fn recreate(status: &Status, node: NodeId, lead: &str, command: String) -> Advice {
    let Some(loss) = status.losses.get(&node) else { return run(lead, command) };
    if loss.acceptable().next().is_none() {
        let is_up = |id: &&NodeId| status.members().any(|n| n.id == **id && n.liveness.is_up());
        let bring_back = match &Vec::from_iter(loss.nodes.iter().filter(|id| !is_up(id)))[..] {
            [] => String::new(),
            down => format!("bring back {}; ", nodes(down.iter().copied())),
        };
        return say(format!(
            "no intact replica is left of {}, on {}: {bring_back}if a volume is only corrupted, \
             stop its node and keep the rest with `kvasir recover --quarantine --accept-loss DIR`; \
             {LOST_MAJORITY}",
            named("partition", &loss.no_replica),
            nodes(&loss.nodes),
        ));
    }
    let emptied = BTreeSet::from_iter(status.replacements().into_iter().map(|pair| pair.lost));
    let may_return = |id: &NodeId| *id != node && loss.nodes.contains(id) && !emptied.contains(id);
    let first = match &Vec::from_iter(status.absent().map(|node| node.id).filter(may_return))[..] {
        [] => String::new(),
        absent => format!(" first start {} again, or else", nodes(absent)),
    };
    let text =
        format!("{lead},{first} rebuild from what is left, which loses {}", lost_writes(loss));
    run(text, command + " --accept-loss")
}

fn blocked_operation(status: &Status) -> Option<Advice> {
    let is_absent = |id| status.absent().any(|node| Some(node.id) == id);
    let blocked = status.recreating().filter(|(node, operation)| {
        status.losses.contains_key(node) && !is_absent(operation.request.node)
    });
    let advice = blocked.map(|(node, OperationStatus { request, .. })| {
        let command = match (request.kind, request.node) {
            (OperationKind::Replace, Some(by)) => Replacement { lost: node, by }.command(),
            (OperationKind::Leave, _) => format!("kvasir ring apply leave {}", short_id(node)),
            _ => format!("kvasir ring apply rebuild {}", short_id(node)),
        };
        let lead = format!(
            "too few intact replicas are up to recreate those of node {}; to go on",
            short_id(node)
        );
        recreate(status, node, &lead, command)
    });
    advice.min_by_key(|advice| advice.command.is_none())
}

fn empty_replacement(status: &Status) -> Option<Advice> {
    let is_open = |pair: &Replacement| status.absent().any(|node| node.id == pair.lost);
    let pair = status.replacements().into_iter().find(is_open)?;
    let lead = format!(
        "an empty node runs in place of node {}; if the old volume is lost",
        short_id(pair.lost)
    );
    Some(recreate(status, pair.lost, &lead, pair.command()))
}

fn down_member(status: &Status) -> Option<Advice> {
    let spare_for = |down: &NodeStatus| {
        let mut empty =
            status.nodes.iter().filter(|node| node.member.is_none() && node.epoch.is_none());
        empty.find(|node| node.liveness.is_up() && node.datacenter == down.datacenter)
    };
    let down = status.absent().min_by_key(|down| spare_for(down).is_none())?;
    let (name, datacenter) = (short_id(down.id), &down.datacenter);
    let since =
        down.for_ms.map_or(String::new(), |ms| format!(" for {}", age(Duration::from_millis(ms))));
    let machine = if down.machine.is_empty() { "its machine" } else { &down.machine };
    let up =
        status.members().filter(|node| node.datacenter == *datacenter && node.liveness.is_up());
    let machines = BTreeSet::from_iter(up.filter(|node| node.weight > 0).map(|node| &node.machine));
    let is_site_down =
        status.datacenters.iter().any(|site| site.name == *datacenter && site.members_up == 0);
    let (problem, spares) = match is_site_down {
        true => (format!("data center {datacenter} is down{since}: bring it back"), "empty nodes"),
        false => {
            (format!("node {name} is down{since}: start it again on {machine}"), "an empty node")
        }
    };
    let Some(cluster) = &status.cluster else { return Some(say(problem)) };
    let lead = format!("{problem}; if it is lost for good");
    let replicas = cluster.replication.get(datacenter);
    let is_reshaping = status.operations.iter().any(|op| !op.request.replication.is_empty());
    Some(match spare_for(down) {
        Some(spare) => {
            recreate(status, down.id, &lead, Replacement { lost: down.id, by: spare.id }.command())
        }
        None if !is_reshaping && replicas.is_some_and(|n| machines.len() >= *n as usize) => {
            let lead = format!("{lead} and no empty node will take its place");
            recreate(status, down.id, &lead, format!("kvasir ring apply leave {name}"))
        }
        None if replicas.is_none() && !is_reshaping => say(format!(
            "{lead}, let the witness {name} leave, or start an empty node in its place"
        )),
        None if status.partitions.no_owner > 0 => {
            say(format!("{problem}, and any others; {LOST_MAJORITY}"))
        }
        None => say(format!("{lead}, start {spares} in its place")),
    })
}

fn rebuild(status: &Status) -> Option<Advice> {
    let damage = |node: &NodeStatus| node.load.as_ref()?.damage;
    let has_lost_data = |node: &&NodeStatus| node.is_rolled_back() || node.lost_replicas > Some(0);
    let operation = |node: &NodeStatus| status.recreating().find(|(id, _)| *id == node.id);
    if let Some(node) =
        status.members().filter(has_lost_data).find(|node| operation(node).is_none())
    {
        let name = short_id(node.id);
        let disk =
            damage(node).map_or(String::new(), |damage| disk_damage_advice(node, damage) + "; ");
        let lead = format!(
            "{disk}node {name} is rebuilt automatically once it reaches its peers \
             (`repair.rebuild`); otherwise"
        );
        return Some(recreate(status, node.id, &lead, format!("kvasir ring apply rebuild {name}")));
    }
    status.nodes.iter().find_map(|node| Some(say(disk_damage_advice(node, damage(node)?))))
}

fn running_replace(status: &Status) -> Option<Advice> {
    let (node, OperationStatus { moves_done, moves_total, .. }) = status.recreating().next()?;
    Some(say(format!(
        "node {} is being rebuilt, {moves_done} of {moves_total} replicas so far: keep the other \
         owners up",
        short_id(node)
    )))
}

fn shared_machine(status: &Status) -> Option<Advice> {
    let shared = status.shared_machines.first()?;
    let (node, machine) = (short_id(*shared.nodes.last()?), &shared.machine);
    Some(say(format!("move node {node} from {machine} to a machine of its own")))
}

fn wrong_clock(status: &Status) -> Option<Advice> {
    let wrong = status.nodes.iter().filter_map(|node| {
        let ahead_ms = *status.wrong_clocks.get(&node.id)?;
        let side = if ahead_ms > 0 { "ahead" } else { "behind" };
        let seconds = ahead_ms.unsigned_abs() as f64 / 1_000.0;
        Some(format!("node {} on {} is {seconds:.1} s {side}", short_id(node.id), node.machine))
    });
    let wrong = Vec::from_iter(wrong).join(", ");
    (!wrong.is_empty()).then(|| {
        say(format!(
            "synchronize the clocks (see `timedatectl`): {wrong}; the cluster time ignores wrong \
             clocks only while they are a minority"
        ))
    })
}

/// Returns the advice for a responding node that belongs to no cluster.
fn join_advice(status: &Status) -> Advice {
    let me = status.answered_by;
    let (empty, members): (Vec<_>, Vec<_>) =
        status.nodes.iter().partition(|node| node.epoch.is_none());
    // A lost member counts as up for some seconds after an empty node has taken its address.
    let (up, lost): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| {
        let has_its_address =
            |node: &&NodeStatus| node.liveness.is_up() && node.peer == member.peer;
        member.liveness.is_up() && !empty.iter().any(has_its_address)
    });
    let Some(member) = up.first() else { return run("form a cluster", "kvasir init") };
    let admin = &member.admin;
    if lost.len() > 1 {
        let text = "this node is empty and several others are down; ask a member what to do";
        return run(text, format!("kvasir status --admin {admin}"));
    }
    match status.replacements().into_iter().find(|pair| pair.by == me) {
        Some(pair) => run(
            format!(
                "this node is empty and runs in place of node {}; if the old volume is lost",
                short_id(pair.lost)
            ),
            format!("{} --admin {admin}", pair.command()),
        ),
        None => run(
            format!(
                "if this node takes the place of a lost member, `kvasir status --admin {admin}` \
                 shows how; otherwise add it"
            ),
            format!("kvasir ring apply join {} --admin {admin}", short_id(me)),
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
