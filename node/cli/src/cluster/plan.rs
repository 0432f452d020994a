//! `kvasir ring plan`: shows the moves and the risk of an operation without changing anything. A
//! node computes the plan (`POST /v1/operations?dryRun=true`), and this command prints it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::{Args, ValueEnum};
use hyper::Method;
use kvasir_admin_api::{
    DocumentResponse, FewestMachines, NodeStatus, OperationKind, OperationPlan, OperationRequest,
    RiskLevel, Status, routes,
};
use kvasir_core::id::NodeId;
use serde_json::json;
use tokio::time::Instant;

use super::{factors, get_json, member_status, operations, render::short_id, risks};
use crate::AdminTarget;
use crate::client::Client;
use crate::failure::{Exit, Failure};
use crate::output::{self, Format, age, bytes, grouped, table};

/// How long a node that has just started may take to appear in a member's status.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);
const DISCOVERY_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `kvasir ring plan`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir ring plan join 7c1d66f0
  kvasir ring plan replace 0b3f6c1e --by 7c1d66f0
  kvasir ring plan rebuild 0b3f6c1e
  kvasir ring plan replicas dc1=3,dc2=3
  kvasir ring plan rebalance -o json

Specify a node by its machine, its id or a unique prefix of its id (see `kvasir status`). Sizes
are estimated from the mean partition size on the responding node. The time estimate is for the
busiest node at --rate; transfers slow down under client load.

-o json prints the node's response with `estimatedSeconds` added.")]
pub struct PlanArguments {
    /// The operation
    #[command(flatten)]
    pub change: Change,
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
}

/// A change of the ring, as it is written on the command line.
#[derive(Debug, Clone, Args)]
pub struct Change {
    /// Type of operation
    #[arg(value_enum)]
    pub kind: Kind,
    /// Node to join, remove, drain, replace, rebuild or update; for replicas, the new factors
    #[arg(value_name = "NODE", required_if_eq_any([("kind", "join"), ("kind", "leave"), ("kind", "drain"), ("kind", "replace"), ("kind", "rebuild"), ("kind", "replicas")]))]
    pub node: Option<String>,
    /// Replacement node (replace only)
    #[arg(long, value_name = "NODE", required_if_eq("kind", "replace"))]
    pub by: Option<String>,
    /// Join as a witness, which votes on cluster changes but holds no data
    #[arg(long)]
    pub witness: bool,
    /// Join without taking any data yet, because another join or a change of replicas follows
    #[arg(long)]
    pub no_data: bool,
    /// Where too few replicas are left, rebuild from those, and lose the writes that only the
    /// others had (replace, rebuild and leave)
    #[arg(long)]
    pub accept_loss: bool,
    /// Transfer rate per node in MiB/s for the time estimate; set it to the nodes' `moves.rate`
    #[arg(long, value_name = "MIB", default_value_t = 32, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub rate: u64,
}

/// The type of a ring operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Add a node and move its share of the data to it
    Join,
    /// Move all data off a node, or rebuild it from the others if it is down, and remove the node
    Leave,
    /// Move all data off a node but keep it as a member
    Drain,
    /// Replace a node with another
    Replace,
    /// Rebuild the replicas that a node reports as lost from the other owners
    Rebuild,
    /// Redistribute partitions so that every node has its share
    Rebalance,
    /// Split every partition in two so that more nodes can share them evenly; no data moves
    Double,
    /// Change the replication factor (3), or those of some data centers (dc1=3,dc2=0)
    Replicas,
    /// Apply the changed machine, rack, zone and weight of one node, or of all
    Update,
}

pub async fn plan(arguments: &PlanArguments) -> Result<Exit, Failure> {
    let client = arguments.admin.client()?;
    let status = status_for(&client, &arguments.change).await?;
    let request = request(&arguments.change, "dry-run".to_owned(), &status)?;
    let plan = plan_change(&client, &arguments.change, &request).await?;
    let rate = arguments.change.rate;
    match arguments.admin.target.output {
        Format::Table => output::print_line(&render_plan(&plan, &status, rate))?,
        Format::Json => {
            let mut value = json!(plan);
            value["estimatedSeconds"] = json!(estimated_duration(&plan, rate).as_secs());
            output::print_json(&value)?;
        }
    }
    Ok(Exit::Ok)
}

/// Returns the plan. With `--accept-loss`, its request names the nodes that the plan shows as lost,
/// so that a later failure is not accepted unseen.
pub(super) async fn plan_change(
    client: &Client,
    change: &Change,
    request: &OperationRequest,
) -> Result<OperationPlan, Failure> {
    let mut plan = fetch_plan(client, request).await?;
    if let Some(loss) = plan.loss.as_ref().filter(|_| change.accept_loss) {
        plan.request.accept_loss.clone_from(&loss.nodes);
    }
    Ok(plan)
}

/// Returns the plan for `request` without submitting it.
pub(crate) async fn fetch_plan(
    client: &Client,
    request: &OperationRequest,
) -> Result<OperationPlan, Failure> {
    if request.kind == OperationKind::Double {
        let newest: DocumentResponse = get_json(client, routes::DOCUMENT).await?;
        return Ok(OperationPlan::without_moves(request.clone(), newest.epoch, None));
    }
    let target = format!("{}?dryRun=true", routes::OPERATIONS);
    operations::send_json(client, Method::POST, target, Some(request)).await
}

pub(super) fn render_plan(plan: &OperationPlan, status: &Status, rate: u64) -> String {
    let machines = status.nodes.iter().map(|node| (node.id, node.machine.clone())).collect();
    format_plan(plan, &machines, rate)
}

/// Builds the operation request, resolving the node names given on the command line.
pub(super) fn request(
    change: &Change,
    id: String,
    status: &Status,
) -> Result<OperationRequest, Failure> {
    let resolve = |name: &Option<String>, receives| {
        name.as_ref().map(|name| resolve(name, receives, status)).transpose()
    };
    let (mut name, mut replication) = (change.node.clone(), BTreeMap::new());
    if let Some(text) = name.take_if(|_| change.kind == Kind::Replicas) {
        let current =
            status.cluster.iter().flat_map(|cluster| cluster.replication.clone()).collect();
        let members = status.nodes.iter().filter(|node| node.member.is_some());
        replication =
            factors::parse(&text, &current, &members.map(|node| &*node.datacenter).collect())?;
    }
    if matches!(change.kind, Kind::Replicas | Kind::Update) {
        require_member(status)?;
    }
    let (node, by) = (resolve(&name, change.kind == Kind::Join)?, resolve(&change.by, true)?);
    check_flags(change, status.nodes.iter().find(|row| Some(row.id) == node), status)?;
    let replacement = status.replacements().into_iter().find(|pair| Some(pair.by) == node);
    if let Some(pair) = replacement.filter(|_| change.kind == Kind::Join) {
        eprintln!(
            "warning: this node runs in place of node {}, which a join leaves in the ring; if \
             the old volume is lost, use `{}`",
            short_id(pair.lost),
            pair.command()
        );
    }
    let (kind, node, replaces) = match change.kind {
        Kind::Join => (OperationKind::Join, node, None),
        Kind::Leave => (OperationKind::Leave, node, None),
        Kind::Drain => (OperationKind::Drain, node, None),
        Kind::Replace => (OperationKind::Replace, by, node),
        Kind::Rebuild => (OperationKind::Rebuild, node, None),
        Kind::Rebalance | Kind::Double if node.is_some() => {
            return Err(Failure::usage(
                "this operation applies to all nodes",
                "omit the NODE argument",
            ));
        }
        Kind::Rebalance => (OperationKind::Rebalance, None, None),
        Kind::Double => (OperationKind::Double, None, None),
        Kind::Replicas => (OperationKind::Replicas, None, None),
        Kind::Update => (OperationKind::Update, node, None),
    };
    let (machine, rebalance, also) =
        (None, (change.witness || change.no_data).then_some(false), BTreeSet::new());
    Ok(OperationRequest {
        id,
        kind,
        node,
        replaces,
        machine,
        rebalance,
        also,
        replication,
        accept_loss: Default::default(),
    })
}

pub(super) fn require_member(status: &Status) -> Result<(), Failure> {
    if status.cluster.is_none() {
        let message = "this node is not part of a cluster yet";
        return Err(Failure::new(Exit::Unavailable, message, "name a member with --admin"));
    }
    Ok(())
}

fn check_flags(change: &Change, node: Option<&NodeStatus>, status: &Status) -> Result<(), Failure> {
    if change.by.is_some() && change.kind != Kind::Replace {
        return Err(Failure::usage("--by is only valid with replace", "omit --by"));
    }
    if change.accept_loss && !matches!(change.kind, Kind::Replace | Kind::Rebuild | Kind::Leave) {
        let message = "--accept-loss is only valid with replace, rebuild and leave";
        return Err(Failure::usage(message, "omit --accept-loss"));
    }
    if change.witness && change.kind != Kind::Join {
        return Err(Failure::usage("--witness is only valid with join", "omit --witness"));
    }
    if change.no_data && change.kind != Kind::Join {
        return Err(Failure::usage("--no-data is only valid with join", "omit --no-data"));
    }
    match node.zip(status.cluster.as_ref()).filter(|_| change.witness) {
        Some((node, cluster)) if cluster.replication.contains_key(&node.datacenter) => {
            Err(Failure::usage(
                format!(
                    "a witness cannot be in data center {}, which holds replicas",
                    node.datacenter
                ),
                "run it at another site, with a node.datacenter of its own",
            ))
        }
        _ => Ok(()),
    }
}

/// Resolves a node's name. A lost member and its replacement may share a machine, so a machine
/// stands for a member, unless the node `receives` data: then for one that is up, preferably new.
pub(super) fn resolve(name: &str, receives: bool, status: &Status) -> Result<NodeId, Failure> {
    let is_new =
        |node: &NodeStatus| node.member.is_none() && node.liveness.is_up() && !node.given_up;
    let here = status.nodes.iter().filter(|node| node.machine == name);
    let has_new = here.clone().any(is_new);
    let running =
        status.operations.iter().filter_map(|op| op.request.replaces.and(op.request.node));
    let replacements =
        Vec::from_iter(running.chain(status.replacements().iter().map(|pair| pair.by)));
    let mut fitting = Vec::from_iter(here.filter(|node| match receives {
        true if has_new => is_new(node),
        true => node.liveness.is_up() && !node.given_up,
        false => node.member.is_some(),
    }));
    if receives && has_only_given_up(name, status) {
        return Err(Failure::usage(
            format!("the node on `{name}` was given up in a recovery, and no new one runs there"),
            "stop it, empty its data directory, start it, and run this again",
        ));
    }
    if !receives && fitting.is_empty() {
        fitting.extend(status.nodes.iter().filter(|node| node.machine == name && node.given_up));
    }
    if !receives && fitting.len() > 1 {
        fitting.retain(|node| !replacements.contains(&node.id));
    }
    let ids = Vec::from_iter(status.nodes.iter().map(|node| node.id));
    find(name, &ids, &Vec::from_iter(fitting.iter().map(|node| (node.id, name))))
}

fn has_only_given_up(machine: &str, status: &Status) -> bool {
    let here = || status.nodes.iter().filter(|node| node.machine == machine);
    here().next().is_some() && here().all(|node| node.given_up)
}

/// Returns a member's status. If `change` sends data to the machine of a node that was given up,
/// first gives gossip the time to find the new node there.
pub(super) async fn status_for(client: &Client, change: &Change) -> Result<Status, Failure> {
    let joining = change.node.as_ref().filter(|_| change.kind == Kind::Join);
    let (receiver, deadline) = (joining.or(change.by.as_ref()), Instant::now() + DISCOVERY_TIMEOUT);
    loop {
        let status = member_status(client, routes::STATUS).await?;
        if Instant::now() >= deadline
            || !receiver.is_some_and(|name| has_only_given_up(name, &status))
        {
            return Ok(status);
        }
        tokio::time::sleep(DISCOVERY_POLL_INTERVAL).await;
    }
}

/// Resolves `name` to exactly one node, by ID prefix or by machine name.
fn find(name: &str, ids: &[NodeId], machines: &[(NodeId, &str)]) -> Result<NodeId, Failure> {
    let has_prefix = |node: &NodeId| node.to_string().starts_with(&name.to_ascii_lowercase());
    let on_machine = machines.iter().filter(|(_, machine)| *machine == name).map(|(id, _)| *id);
    let found = BTreeSet::from_iter(ids.iter().copied().filter(has_prefix).chain(on_machine));
    match Vec::from_iter(found)[..] {
        [node] => Ok(node),
        [] => name.parse().map_err(|_| {
            Failure::usage(
                format!("no node that fits this operation has the id or machine `{name}`"),
                "see the nodes in `kvasir status`",
            )
        }),
        ref several => Err(Failure::usage(
            format!("{} nodes match `{name}`", several.len()),
            format!(
                "use an id: {}",
                Vec::from_iter(several.iter().map(NodeId::to_string)).join(", ")
            ),
        )),
    }
}

/// Estimates the transfer time of the busiest node, at `rate` MiB/s.
fn estimated_duration(plan: &OperationPlan, rate: u64) -> Duration {
    let max_bytes =
        plan.nodes.iter().map(|node| node.in_bytes.max(node.out_bytes)).max().unwrap_or(0);
    Duration::from_secs_f64(max_bytes as f64 / (rate << 20) as f64)
}

fn format_plan(plan: &OperationPlan, machines: &BTreeMap<NodeId, String>, rate: u64) -> String {
    let machine = |node: NodeId| machines.get(&node).cloned().unwrap_or_default();
    let mut parts = vec![summary(plan, rate)];
    let mut pairs: BTreeMap<(Option<NodeId>, NodeId), (u64, u64)> = BTreeMap::new();
    for planned_move in &plan.moves {
        let pair = pairs.entry((planned_move.from, planned_move.to)).or_default();
        *pair = (pair.0 + 1, pair.1 + planned_move.bytes);
    }
    if !pairs.is_empty() {
        let rows = pairs.into_iter().map(|((from, to), (replicas, size))| {
            // A rebuilt replica has no single source, because it comes from the other owners.
            let source = from.filter(|from| *from != to).map_or("-".to_owned(), short_id);
            vec![source, short_id(to), grouped(replicas), bytes(size)]
        });
        parts.push(table(&["FROM", "TO", "REPLICAS", "BYTES"], &[2, 3], rows.collect()));
    }
    if !plan.nodes.is_empty() {
        let rows = plan.nodes.iter().map(|node| {
            vec![
                short_id(node.node),
                machine(node.node),
                grouped(u64::from(node.partitions_before)),
                grouped(u64::from(node.partitions_after)),
                bytes(node.in_bytes),
                bytes(node.out_bytes),
            ]
        });
        let titles = ["NODE", "MACHINE", "REPLICAS", "AFTERWARDS", "IN", "OUT"];
        parts.push(table(&titles, &[2, 3, 4, 5], rows.collect()));
    }
    parts.push(format_risk(plan));
    if !plan.datacenters.is_empty() {
        parts.push(format!("afterwards:\n  {}", risks::outages(&plan.datacenters).join("\n  ")));
    }
    let is_accepted = !plan.request.accept_loss.is_empty();
    parts.extend(plan.loss.iter().map(|loss| risks::losses(loss, is_accepted).join("\n")));
    parts.join("\n\n")
}

fn summary(plan: &OperationPlan, rate: u64) -> String {
    let description = operations::describe_request(&plan.request);
    let removals = match plan.removals.len() as u64 {
        0 => String::new(),
        count => {
            format!("{} partition replicas to merge into the others and remove, ", grouped(count))
        }
    };
    if plan.moves.is_empty() {
        return format!("{description}: {removals}nothing to move (epoch {})", plan.base_epoch);
    }
    let action = match plan.request.kind {
        OperationKind::Rebuild => "to rebuild",
        OperationKind::Replicas => "to copy",
        _ => "to move",
    };
    format!(
        "{description}: {removals}{} partition replicas {action}, about {}, about {} at {rate} MiB/s per node (epoch {})",
        grouped(plan.moves.len() as u64),
        bytes(plan.total_bytes),
        age(estimated_duration(plan, rate)),
        plan.base_epoch
    )
}

fn format_risk(plan: &OperationPlan) -> String {
    let level = match plan.risk.level {
        RiskLevel::None => "none, nothing moves",
        RiskLevel::Low if plan.request.kind == OperationKind::Replicas => {
            "low, no replica is removed"
        }
        RiskLevel::Reduced if !plan.removals.is_empty() => "reduced, replicas are removed",
        RiskLevel::Low => "low, replica counts and failure domains are unchanged",
        RiskLevel::Reduced => {
            "reduced, some partitions have fewer replicas or failure domains than desired"
        }
        RiskLevel::High => {
            "high, one more machine failure would leave a partition without a quorum"
        }
    };
    let mut lines = vec![format!("risk: {level}")];
    lines.extend(plan.risk.reasons.iter().map(|reason| format!("  {reason}")));
    let machines = plan.risk.machines.iter().flat_map(|machines| {
        [("before", &machines.before), ("during", &machines.during), ("after", &machines.after)]
    });
    let rows: Vec<Vec<String>> =
        machines.filter_map(|(when, fewest)| Some(fewest_row(when, fewest.as_ref()?))).collect();
    if !rows.is_empty() {
        let titles = ["MACHINE FAILURES TO LOSE QUORUM", "FEWEST", "FOR EXAMPLE", "PARTITION"];
        lines.push(table(&titles, &[1], rows));
    }
    lines.join("\n")
}

fn fewest_row(when: &str, fewest: &FewestMachines) -> Vec<String> {
    let machines =
        if fewest.machines.is_empty() { "-".to_owned() } else { fewest.machines.join(", ") };
    let partition = format!("{}/{}", fewest.partition.bits, fewest.partition.index);
    vec![when.to_owned(), fewest.count.to_string(), machines, partition]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(byte: u8) -> NodeId {
        NodeId::from_bytes([byte; 16])
    }

    fn plan() -> OperationPlan {
        serde_json::from_value(json!({
            "request": {"id": "dry-run", "kind": "join", "node": node(3)},
            "baseEpoch": 7,
            "moves": [
                {"partition": {"bits": 4, "index": 1}, "datacenter": "dc1", "from": node(1),
                 "to": node(3), "bytes": 104_857_600},
                {"partition": {"bits": 4, "index": 2}, "datacenter": "dc1", "from": node(1),
                 "to": node(3), "bytes": 104_857_600},
            ],
            "totalBytes": 209_715_200,
            "nodes": [
                {"node": node(1), "partitionsBefore": 16, "partitionsAfter": 14, "inBytes": 0,
                 "outBytes": 209_715_200},
                {"node": node(3), "partitionsBefore": 0, "partitionsAfter": 2,
                 "inBytes": 209_715_200, "outBytes": 0},
            ],
            "risk": {"level": "low", "reasons": [], "machines": {
                "before": {"count": 2, "machines": ["m1", "m2"], "partition": {"bits": 4, "index": 0}}
            }},
        }))
        .unwrap()
    }

    #[test]
    fn plan_output_shows_moves_nodes_and_risk() {
        let machines = [(node(1), "m1".to_owned()), (node(3), "m3".to_owned())].into();
        let text = format_plan(&plan(), &machines, 50);
        let expected = "\
join 03030303: 2 partition replicas to move, about 200.0 MiB, about 4 s at 50 MiB/s per node (epoch 7)

FROM      TO        REPLICAS      BYTES
01010101  03030303         2  200.0 MiB

NODE      MACHINE  REPLICAS  AFTERWARDS         IN        OUT
01010101  m1             16          14        0 B  200.0 MiB
03030303  m3              0           2  200.0 MiB        0 B

risk: low, replica counts and failure domains are unchanged
MACHINE FAILURES TO LOSE QUORUM  FEWEST  FOR EXAMPLE  PARTITION
before                                2  m1, m2       4/0";
        assert_eq!(text, expected);
    }

    #[test]
    fn plan_output_for_rebuild_has_no_source_node() {
        let rebuild: OperationPlan = serde_json::from_value(json!({
            "request": {"id": "dry-run", "kind": "rebuild", "node": node(3)},
            "baseEpoch": 7,
            "moves": [{"partition": {"bits": 4, "index": 1}, "datacenter": "dc1", "from": node(3),
                       "to": node(3), "bytes": 1_048_576}],
            "totalBytes": 1_048_576,
            "nodes": [{"node": node(3), "partitionsBefore": 12, "partitionsAfter": 12,
                       "inBytes": 1_048_576, "outBytes": 0}],
            "risk": {"level": "reduced",
                     "reasons": ["1 partitions have one replica fewer until they are rebuilt"]},
        }))
        .unwrap();
        let text = format_plan(&rebuild, &[(node(3), "m3".to_owned())].into(), 50);
        let expected = "\
rebuild 03030303: 1 partition replicas to rebuild, about 1.0 MiB, about 20 ms at 50 MiB/s per node (epoch 7)

FROM  TO        REPLICAS    BYTES
-     03030303         1  1.0 MiB

NODE      MACHINE  REPLICAS  AFTERWARDS       IN  OUT
03030303  m3             12          12  1.0 MiB  0 B

risk: reduced, some partitions have fewer replicas or failure domains than desired
  1 partitions have one replica fewer until they are rebuilt";
        assert_eq!(text, expected);
    }

    #[test]
    fn nodes_are_named_by_id_prefix_or_machine() {
        let nodes = [node(0x0a), node(0x0b), node(0xc1)];
        let machines = [(nodes[0], "web"), (nodes[1], "c1"), (nodes[2], "db")];
        assert_eq!(find("web", &nodes, &machines).unwrap(), node(0x0a));
        assert!(find("c1", &nodes, &machines).unwrap_err().message.contains("2 nodes"));
        let find = |name: &str, nodes: &[NodeId]| find(name, nodes, &machines);
        assert_eq!(find("c", &nodes).unwrap(), node(0xc1));
        assert_eq!(find("0B0", &nodes).unwrap(), node(0x0b));
        assert!(find("0", &nodes).unwrap_err().message.contains("2 nodes"));
        assert!(find("9", &nodes).unwrap_err().message.contains("no node"));
        let unknown_node = node(0x77);
        assert_eq!(find(&unknown_node.to_string(), &nodes).unwrap(), unknown_node);
    }
}
