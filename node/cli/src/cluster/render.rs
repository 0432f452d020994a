//! Renders admin API responses as text. The output depends only on the arguments.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use console::{Color, style};
pub use kvasir_admin_api::text::short_id;
use kvasir_admin_api::{
    AccessStatus, ActorName, DocumentResponse, FeatureLevelStatus, LevelBlockerReason, Liveness,
    NodeStatus, ReplicaRead, ReplicaSibling, Status, Verdict,
};
use kvasir_core::date::rfc3339;
use kvasir_core::gossip::NotServingCause;
use kvasir_core::id::NodeId;

use super::ReplicaResult;
use super::risks::{outages, risks};
use super::view::RingView;
use crate::output::{age, bytes, grouped, preview, table};

const VALUE_WIDTH: usize = 40;

/// Renders `kvasir status`: the verdict, a summary, one row per node, and the next step.
pub fn status(status: &Status, now_secs: u64, colour: bool) -> String {
    let mut parts = vec![colorize(&status.headline(), status.safety.verdict, colour)];
    parts.extend(status.summary().map(|summary| format!("  {summary}")));
    parts.extend(status.feature_level.as_ref().map(feature_level));
    parts.extend(status.journal.iter().map(|journal| format!("  {journal}")));
    for operation in &status.operations {
        parts.push(format!(
            "  operation {} ({:?}): {:?}, {} of {} moves",
            operation.request.id,
            operation.request.kind,
            operation.state,
            operation.moves_done,
            operation.moves_total
        ));
        parts.extend(operation.message.iter().map(|reason| format!("    {reason}")));
    }
    for lock in status.cluster.iter().flat_map(|cluster| cluster.restores.0.values()) {
        let keys = grouped(lock.progress.unwrap_or_default().keys);
        parts.push(format!(
            "  {lock} is unfinished ({keys} keys so far): clients and backups are blocked"
        ));
        parts.push(
            "    if it is not running, resume it with `kvasir backup restore` or run `kvasir \
             backup abandon`"
                .to_owned(),
        );
    }
    for shared in &status.shared_machines {
        let nodes: Vec<String> = shared.nodes.iter().map(|node| short_id(*node)).collect();
        parts.push(format!(
            "  machine {} holds two replicas of {} partitions: nodes {}",
            shared.machine,
            shared.partitions.len(),
            nodes.join(", ")
        ));
    }
    parts.extend(node_warnings(status));
    parts.extend(status.access.iter().flat_map(access_warnings));
    let risks = outages(&status.datacenters).into_iter().chain(risks(status, now_secs));
    parts.extend(risks.map(|risk| format!("  {risk}")));
    let reclaim = status.nodes.iter().filter_map(|node| node.load.as_ref()?.reclaim.as_ref());
    for blocker in reclaim.flat_map(|reclaim| &reclaim.held_up_by) {
        parts.push(format!(
            "  tombstone reclaim is blocked by node {} ({})",
            short_id(blocker.node),
            reclaim_blocker_text(&blocker.why)
        ));
    }
    parts.extend(status.nodes.iter().filter_map(write_delay));
    if !status.nodes.is_empty() {
        let titles = [
            "ST", "NODE", "MACHINE", "ZONE", "DC", "OWNS", "KEYS", "LOAD", "HTTP", "ADMIN",
            "VERSION", "FOR",
        ];
        let rows = status.nodes.iter().map(node_row).collect();
        parts.push(format!("\n{}", table(&titles, &[5, 6, 7], rows)));
    }
    parts.extend(status.next.iter().map(|next| format!("\nnext: {next}")));
    parts.join("\n")
}

fn feature_level(level: &FeatureLevelStatus) -> String {
    let FeatureLevelStatus { current, supported, held_back_by, refused } = level;
    let mut text = format!("  feature level {current}");
    if current < supported {
        let state = if held_back_by.is_empty() { "about to take effect" } else { "held back by" };
        text += &format!("; level {supported} is {state}");
    }
    let mut by_reason: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for blocker in held_back_by {
        by_reason.entry(blocker.why).or_default().push(short_id(blocker.node));
    }
    for (why, nodes) in by_reason {
        let reason = match why {
            LevelBlockerReason::OlderVersion => "an older version on",
            LevelBlockerReason::Held => "node.feature_level_max on",
            LevelBlockerReason::Unconfirmed => "no response from",
        };
        text += &format!("\n    {reason} {}", nodes.join(", "));
    }
    for node in refused.iter().copied().map(short_id) {
        text += &format!("\n  node {node} is refused as too old. try: start it on 0.{supported}");
    }
    text
}

/// Returns lines about pending hinted handoff, nodes that are not serving, and full disks.
fn node_warnings(status: &Status) -> Vec<String> {
    let mut parts = Vec::new();
    let handoff =
        status.nodes.iter().filter_map(|node| Some((node, node.load.as_ref()?.handoff.as_ref()?)));
    for (node, handoff) in handoff {
        parts.push(format!(
            "  node {} holds {} fallback replicas ({}) and {} hints ({}) for owners that were down",
            short_id(node.id),
            handoff.fallback_replicas,
            bytes(handoff.fallback_bytes),
            handoff.hints,
            bytes(handoff.hint_bytes)
        ));
        if let Some(reason) = &handoff.failure {
            parts.push(format!(
                "  hinted handoff is unavailable on node {}: its standins/ directory cannot be \
                 read: {reason}",
                short_id(node.id)
            ));
        }
    }
    // Skip nodes that are down, whose last gossiped `not_serving` reason is stale.
    let running = status.nodes.iter().filter(|node| node.liveness.is_up());
    for (node, reason) in running.filter_map(|node| Some((node, node.not_serving?))) {
        let reason = match reason {
            NotServingCause::NeedsRebuild => {
                "needs a rebuild because its volume was rolled back or lost its data"
            }
            NotServingCause::NotMember => "is not a member",
            NotServingCause::ClocksDisagree => "cannot tell which clock is right",
        };
        parts.push(format!(
            "  node {} is running but not serving data: it {reason}",
            short_id(node.id)
        ));
    }
    for node in status.nodes.iter().filter(|node| node.disk_full) {
        parts.push(format!(
            "  the disk of node {} is full: it accepts deletes, and other nodes store new values",
            short_id(node.id)
        ));
    }
    parts
}

fn access_warnings(access: &AccessStatus) -> impl Iterator<Item = String> {
    let open = access.anonymous.then_some(match access.file {
        None => "  access is open: anyone who reaches a client port can read and write all data",
        Some(_) => {
            "  access is partly open: the user `anonymous` can reach data without credentials"
        }
    });
    let reload_failed = access.reload_failed.then_some(
        "  the access file is invalid and an older one is in effect: see this node's log",
    );
    open.into_iter().chain(reload_failed).map(str::to_owned)
}

fn colorize(line: &str, verdict: Verdict, colour: bool) -> String {
    let shade = match verdict {
        Verdict::Safe => Color::Green,
        Verdict::Degraded => Color::Yellow,
        Verdict::Unavailable | Verdict::Missing | Verdict::Unformed => Color::Red,
    };
    style(line).fg(shade).force_styling(colour).to_string()
}

fn node_row(node: &NodeStatus) -> Vec<String> {
    let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    let load =
        node.usage.map(|usage| usage.disk_bytes).or(node.load.as_ref().map(|load| load.disk_bytes));
    vec![
        state(node),
        short_id(node.id),
        or_dash(&node.machine),
        or_dash(&node.zone),
        or_dash(&node.datacenter),
        format!("{:.1}%", node.owned * 100.0),
        node.usage.and_then(|usage| usage.keys).map_or("-".into(), grouped),
        load.map_or("-".into(), bytes),
        or_dash(&node.http),
        or_dash(&node.admin),
        or_dash(&node.version),
        node.for_ms.map_or("-".into(), |ms| age(Duration::from_millis(ms))),
    ]
}

fn write_delay(node: &NodeStatus) -> Option<String> {
    let reclaim = node.load.as_ref()?.reclaim.as_ref().filter(|load| load.write_delay_ms > 0)?;
    Some(format!(
        "  node {} delays writes by {} ms: keys expire or are deleted faster than reclaim erases \
         them ({} wait). Write less, or add nodes",
        short_id(node.id),
        reclaim.write_delay_ms,
        bytes(reclaim.backlog_bytes)
    ))
}

fn reclaim_blocker_text(reason: &str) -> &str {
    match reason {
        "generation" => "it is down or its generation is not advancing",
        "copies" => "it holds fallback replicas that have not been handed off",
        "document" => "it has a different cluster document",
        "unheard" => "no gossip has been received from it",
        other => other,
    }
}

/// Returns the ST column: a letter for liveness (`N`: up but not serving), then one for membership.
fn state(node: &NodeStatus) -> String {
    let first = match node.liveness {
        Liveness::Alive | Liveness::Suspect if node.not_serving.is_some() => 'N',
        Liveness::Alive => 'U',
        Liveness::Suspect => 'S',
        Liveness::Down => 'D',
        Liveness::Unheard => '?',
    };
    format!("{first}{}", if node.member.is_some() { 'M' } else { '-' })
}

/// Renders `kvasir ring`: a summary, one row per member, and optionally the partitions.
pub fn ring(
    response: &DocumentResponse,
    view: &RingView,
    nodes: &[NodeStatus],
    partitions: bool,
) -> String {
    let replicas: Vec<String> =
        view.replication.iter().map(|(name, replicas)| format!("{name}:{replicas}")).collect();
    let mut parts = vec![format!(
        "{}  epoch {}  {} partitions (2^{})  replicas {}  document {}",
        view.cluster_name,
        response.epoch,
        grouped(view.partitions().into()),
        view.partition_bits,
        replicas.join(" "),
        response.hash.get(..12).unwrap_or(&response.hash),
    )];
    let counts = view.counts();
    let total: u32 = counts.values().sum();
    let rows = counts.iter().map(|(id, count)| {
        let member = view.members.get(id);
        let text = |pick: fn(&super::view::MemberView) -> &str| {
            member.map(pick).filter(|text| !text.is_empty()).unwrap_or("-").to_owned()
        };
        let state = nodes.iter().find(|node| node.id == *id).map_or("??".into(), state);
        let share = if total == 0 { 0.0 } else { f64::from(*count) * 100.0 / f64::from(total) };
        vec![
            state,
            short_id(*id),
            text(|member| &member.machine),
            text(|member| &member.rack),
            text(|member| &member.zone),
            text(|member| &member.datacenter),
            member.map_or("-".into(), |member| member.weight.to_string()),
            grouped(u64::from(*count)),
            format!("{share:.1}%"),
        ]
    });
    let titles = ["ST", "NODE", "MACHINE", "RACK", "ZONE", "DC", "WEIGHT", "PARTITIONS", "OWNS"];
    parts.push(format!("\n{}", table(&titles, &[6, 7, 8], rows.collect())));
    if partitions {
        let rows = (0..view.partitions()).map(|index| {
            let owners: Vec<String> = view.owners(index).into_iter().map(short_id).collect();
            vec![index.to_string(), owners.join(" ")]
        });
        parts.push(format!("\n{}", table(&["PARTITION", "OWNERS"], &[0], rows.collect())));
    }
    parts.join("\n")
}

/// Renders `kvasir where`: the key's partition and owners, and the siblings on every replica.
pub fn replicas(
    name: &str,
    first: &ReplicaRead,
    owners: &[NodeId],
    results: &BTreeMap<NodeId, ReplicaResult>,
    nodes: &[NodeStatus],
) -> String {
    let names: Vec<String> = owners.iter().map(|owner| short_id(*owner)).collect();
    let mut parts = vec![format!(
        "{name}  hash {}  partition {} of 2^{}  owners {}",
        first.key_hash,
        first.partition.index,
        first.partition.bits,
        names.join(" ")
    )];
    // Owners in preference order, then any other node that has a record.
    let others = results.iter().filter(|(id, results)| {
        !owners.contains(id) && results.as_ref().is_ok_and(|read| read.found)
    });
    let listed = owners.iter().copied().chain(others.map(|(id, _)| *id));
    let mut rows = Vec::new();
    for id in listed {
        let state = nodes.iter().find(|node| node.id == id).map_or("??".into(), state);
        let role = if owners.contains(&id) { "owner" } else { "other" };
        let head = vec![state, short_id(id), role.to_owned()];
        match results.get(&id) {
            Some(Ok(read)) => replica_rows(&head, read, &mut rows),
            Some(Err(reason)) => {
                rows.push(row(&head, ["-", "-", "-", "-", &format!("({reason})")]))
            }
            None => rows.push(row(&head, ["-", "-", "-", "-", "(not known to gossip)"])),
        }
    }
    let titles = ["ST", "NODE", "ROLE", "DIGEST", "DOT", "WRITTEN", "BYTES", "VALUE"];
    parts.push(format!("\n{}", table(&titles, &[6], rows)));
    parts.push(format!("\n{}", agreement(owners, results)));
    parts.join("\n")
}

fn row(head: &[String], rest: [&str; 5]) -> Vec<String> {
    head.iter().cloned().chain(rest.map(str::to_owned)).collect()
}

fn replica_rows(head: &[String], read: &ReplicaRead, rows: &mut Vec<Vec<String>>) {
    let digest = read.digest.as_deref().unwrap_or("-");
    let digest = digest.get(..8).unwrap_or(digest);
    if read.siblings.is_empty() {
        let absence = if read.found { "(no sibling)" } else { "(nothing)" };
        rows.push(row(head, [digest, "-", "-", "-", absence]));
    }
    for sibling in &read.siblings {
        let value = sibling.value_base64.as_ref().and_then(|t| BASE64_STANDARD.decode(t).ok());
        let size = value.as_ref().map_or("-".into(), |value| grouped(value.len() as u64));
        let dot = format!("{}:{}", actor(&sibling.dot.actor), sibling.dot.count);
        let written = rfc3339(sibling.written_ms);
        let text = format_sibling(sibling, value.as_deref());
        rows.push(row(head, [digest, &dot, &written, &size, &text]));
    }
}

fn format_sibling(sibling: &ReplicaSibling, value: Option<&[u8]>) -> String {
    let text = match value {
        _ if sibling.tombstone => "(deleted)".to_owned(),
        Some(value) => preview(value, VALUE_WIDTH),
        None => "(no value in the response)".to_owned(),
    };
    match sibling.expires_ms {
        Some(at) => format!("{text} (expires at {})", rfc3339(at)),
        None => text,
    }
}

fn actor(actor: &ActorName) -> String {
    format!("{}.{}", actor.tag.get(..6).unwrap_or(&actor.tag), actor.serial)
}

/// Returns a line that states whether the responding owners have the same record.
fn agreement(owners: &[NodeId], results: &BTreeMap<NodeId, ReplicaResult>) -> String {
    let responses: Vec<&ReplicaRead> =
        owners.iter().filter_map(|owner| results.get(owner)?.as_ref().ok()).collect();
    let (count, all) = (responses.len(), owners.len());
    match responses.split_first() {
        None => "no owner responded".to_owned(),
        Some((first_read, rest)) if rest.iter().all(|read| read.digest == first_read.digest) => {
            format!("{count} of {all} owners responded, all with the same record")
        }
        Some(_) => format!(
            "{count} of {all} owners responded, with different records; a read at r=all repairs \
             them"
        ),
    }
}

#[cfg(test)]
mod tests {
    use kvasir_admin_api::DiskDamage;
    use serde_json::json;

    use super::*;

    const N: [&str; 3] = [
        "aaaaaaaa-0000-4000-8000-000000000001",
        "bbbbbbbb-0000-4000-8000-000000000002",
        "cccccccc-0000-4000-8000-000000000003",
    ];

    fn id(at: usize) -> NodeId {
        N[at].parse().unwrap()
    }

    #[test]
    fn delayed_writes_are_explained() {
        let mut node = node(0, "alive");
        assert_eq!(write_delay(&node), None);
        let reclaim = kvasir_admin_api::ReclaimLoad {
            write_delay_ms: 16,
            backlog_bytes: 3 << 30,
            ..Default::default()
        };
        node.load.as_mut().unwrap().reclaim = Some(reclaim);
        let line = write_delay(&node).unwrap();
        assert!(line.contains("delays writes by 16 ms") && line.contains("GiB wait"), "{line}");
    }

    #[test]
    fn disk_damage_advice_includes_the_counts() {
        let mut node = node(0, "alive");
        let damage = DiskDamage { quarantined_tables: 2, damaged_tables: 1, lost_ranges: 4 };
        node.load.as_mut().unwrap().damage = Some(damage);
        let advice = kvasir_admin_api::advice::disk_damage_advice(&node, damage);
        assert!(
            advice.contains("3 corrupted SSTables") && advice.contains("4 key ranges lost"),
            "{advice}"
        );
        let again: NodeStatus =
            serde_json::from_value(serde_json::to_value(&node).unwrap()).unwrap();
        assert_eq!(again.load.unwrap().damage, Some(damage));
    }

    #[test]
    fn state_column_marks_a_node_that_is_not_serving() {
        let mut node = node(1, "alive");
        assert_eq!(state(&node), "UM");
        node.not_serving = Some(NotServingCause::NeedsRebuild);
        assert_eq!(state(&node), "NM");
    }

    fn node(at: usize, liveness: &str) -> NodeStatus {
        serde_json::from_value(json!({
            "id": N[at], "liveness": liveness, "forMs": 61_000, "member": "active",
            "http": format!("127.0.0.1:810{at}"), "peer": "", "admin": format!("127.0.0.1:830{at}"),
            "machine": format!("dev-{at}"), "rack": "", "zone": "z", "datacenter": "dc1",
            "weight": 100, "partitions": 2, "owned": 1.0 / 3.0, "version": "0.1.0",
            "usage": (at == 1).then(|| json!({ "keys": 1234, "diskBytes": 4096 })),
            "load": (at == 0).then(|| json!({
                "diskBytes": 2048, "memoryBytes": 0, "freeBytes": 0, "records": 1
            })),
        }))
        .unwrap()
    }

    fn document_response() -> DocumentResponse {
        let entry = json!({"slots": {"dc1": N.map(|id| json!({"owner": id}))}});
        let member = |at: usize| {
            json!({
                "machine": format!("dev-{at}"), "rack": "", "zone": "z", "datacenter": "dc1",
                "weight": 100, "state": "active"
            })
        };
        serde_json::from_value(json!({
            "epoch": 1, "hash": "0123456789abcdef", "document": {
                "clusterName": "dev", "partitionBits": 1, "replication": {"dc1": 3},
                "members": {N[0]: member(0), N[1]: member(1), N[2]: member(2)},
                "table": [entry, entry], "tokenSecret": "", "laterField": 1
            }
        }))
        .unwrap()
    }

    fn replica(at: usize, digest: &str, siblings: serde_json::Value) -> ReplicaRead {
        serde_json::from_value(json!({
            "node": N[at], "partition": {"bits": 1, "index": 0}, "keyHash": "24aa000000000000",
            "owner": true, "found": siblings != json!([]), "digest": digest, "context": [],
            "cloud": [], "siblings": siblings
        }))
        .unwrap()
    }

    fn sibling(serial: u32, value: Option<&str>) -> serde_json::Value {
        json!({
            "dot": {"actor": {"tag": "00000000000000ff", "serial": serial}, "count": 1},
            "writtenMs": 1000, "writtenLogical": 0, "tombstone": value.is_none(),
            "valueBase64": value
        })
    }

    #[test]
    fn status_starts_with_verdict_and_ends_with_next_step() {
        let status: Status = serde_json::from_value(json!({
            "safety": {"verdict": "degraded", "sentence": "all data readable"},
            "answeredBy": N[0], "serverVersion": "0.1.0",
            "partitions": {"total": 2, "whole": 0, "underReplicated": 2, "noQuorum": 0,
                "noOwner": 0, "unreadable": 0, "unwritable": 0, "moving": 0, "byCopies": {"2": 2}},
            "nodes": [node(0, "alive"), node(1, "suspect"), node(2, "down")],
        }))
        .unwrap();
        let status = Status { next: status.advice(), ..status };
        assert_eq!(
            super::status(&status, 0, false),
            "\
DEGRADED  all data readable

ST  NODE      MACHINE  ZONE  DC    OWNS   KEYS     LOAD  HTTP            ADMIN           VERSION  FOR
UM  aaaaaaaa  dev-0    z     dc1  33.3%      -  2.0 KiB  127.0.0.1:8100  127.0.0.1:8300  0.1.0    1 m
SM  bbbbbbbb  dev-1    z     dc1  33.3%  1,234  4.0 KiB  127.0.0.1:8101  127.0.0.1:8301  0.1.0    1 m
DM  cccccccc  dev-2    z     dc1  33.3%      -        -  127.0.0.1:8102  127.0.0.1:8302  0.1.0    1 m

next: node cccccccc is down for 1 m: start it again on dev-2"
        );
        assert!(super::status(&status, 0, true).starts_with("\u{1b}[33mDEGRADED"));
    }

    fn rendered(nodes: &[NodeStatus], access: &serde_json::Value) -> String {
        let status = json!({
            "safety": {"verdict": "safe", "sentence": ""}, "answeredBy": N[0], "serverVersion": "0.7.0",
            "partitions": kvasir_admin_api::PartitionHealth::default(), "nodes": nodes, "access": access,
        });
        super::status(&serde_json::from_value(status).unwrap(), 0, false)
    }

    #[test]
    fn status_calls_removed_node_running_only_while_up() {
        for (liveness, runs) in [("alive", true), ("down", false)] {
            let removed = NodeStatus {
                member: None,
                not_serving: Some(NotServingCause::NotMember),
                ..node(1, liveness)
            };
            assert_eq!(rendered(&[removed], &json!(null)).contains("is running"), runs);
        }
    }

    #[test]
    fn status_warns_of_open_access_and_of_an_invalid_access_file() {
        let render_access = |file: Option<&str>, anonymous: bool, failed: bool| {
            rendered(&[], &json!({"file": file, "anonymous": anonymous, "reloadFailed": failed}))
        };
        assert!(render_access(None, true, false).contains("access is open"));
        assert!(render_access(Some("f"), true, false).contains("access is partly open"));
        assert!(render_access(Some("f"), false, true).contains("access file is invalid"));
        assert!(!render_access(Some("f"), false, false).contains("access"));
    }

    #[test]
    fn status_warns_of_certificates_two_weeks_before_they_expire() {
        let status = json!({
            "safety": {"verdict": "safe", "sentence": ""}, "answeredBy": N[0], "serverVersion": "",
            "partitions": kvasir_admin_api::PartitionHealth::default(), "nodes": [],
            "tls": {"levels": {}, "issuer": "", "expires": 15 * 86_400, "authorityExpires": 1 << 30,
                "certificate": "", "authorities": "", "plainPeers": 0, "reloadFailed": false},
        });
        let status: Status = serde_json::from_value(status).unwrap();
        let on_day = |day: u64| super::status(&status, day * 86_400, false);
        assert!(!on_day(0).contains("certificate"));
        assert!(on_day(2).contains("the certificate of this node expires in 13 d"));
        assert!(on_day(16).contains("the certificate of this node has expired"));
    }

    #[test]
    fn status_names_replicas_that_share_a_machine() {
        let status: Status = serde_json::from_value(json!({
            "safety": {"verdict": "safe", "sentence": "every copy is up"},
            "answeredBy": N[0], "serverVersion": "0.1.0",
            "partitions": {"total": 2, "whole": 2, "underReplicated": 0, "noQuorum": 0,
                "noOwner": 0, "unreadable": 0, "unwritable": 0, "moving": 0, "byCopies": {"3": 2}},
            "sharedMachines": [{"machine": "w1", "datacenter": "dc1", "nodes": [N[0], N[1]],
                "bits": 1, "partitions": [0, 1]}],
            "nodes": [node(0, "alive"), node(1, "alive"), node(2, "alive")],
        }))
        .unwrap();
        let text = super::status(&Status { next: status.advice(), ..status }, 0, false);
        let (a, b) = (short_id(id(0)), short_id(id(1)));
        let line = format!("  machine w1 holds two replicas of 2 partitions: nodes {a}, {b}");
        assert_eq!(text.lines().nth(1), Some(line.as_str()), "{text}");
        let next = format!("next: move node {b} from w1 to a machine of its own");
        assert_eq!(text.lines().last(), Some(next.as_str()), "{text}");
    }

    #[test]
    fn ring_shows_shares_and_partitions() {
        let view = RingView::from_response(&document_response()).unwrap();
        assert_eq!(
            ring(&document_response(), &view, &[node(0, "alive"), node(1, "alive")], true),
            "\
dev  epoch 1  2 partitions (2^1)  replicas dc1:3  document 0123456789ab

ST  NODE      MACHINE  RACK  ZONE  DC   WEIGHT  PARTITIONS   OWNS
UM  aaaaaaaa  dev-0    -     z     dc1     100           2  33.3%
UM  bbbbbbbb  dev-1    -     z     dc1     100           2  33.3%
??  cccccccc  dev-2    -     z     dc1     100           2  33.3%

PARTITION  OWNERS
        0  aaaaaaaa bbbbbbbb cccccccc
        1  aaaaaaaa bbbbbbbb cccccccc"
        );
    }

    #[test]
    fn where_shows_siblings_of_every_replica() {
        let both = json!([sibling(1, Some("bWlsaw==")), sibling(2, None)]);
        let results = BTreeMap::from([
            (id(0), Ok(replica(0, "d1d1d1d1d1", both))),
            (id(1), Ok(replica(1, "d2", json!([sibling(1, Some("bWlsaw=="))])))),
            (id(2), Err("no server responded".to_owned())),
        ]);
        let first = results[&id(0)].clone().unwrap();
        let nodes = [node(0, "alive"), node(1, "alive"), node(2, "down")];
        assert_eq!(
            replicas("default/cart", &first, &[id(0), id(1), id(2)], &results, &nodes),
            "\
default/cart  hash 24aa000000000000  partition 0 of 2^1  owners aaaaaaaa bbbbbbbb cccccccc

ST  NODE      ROLE   DIGEST    DOT         WRITTEN                   BYTES  VALUE
UM  aaaaaaaa  owner  d1d1d1d1  000000.1:1  1970-01-01T00:00:01.000Z      4  milk
UM  aaaaaaaa  owner  d1d1d1d1  000000.2:1  1970-01-01T00:00:01.000Z      -  (deleted)
UM  bbbbbbbb  owner  d2        000000.1:1  1970-01-01T00:00:01.000Z      4  milk
DM  cccccccc  owner  -         -           -                             -  (no server responded)

2 of 3 owners responded, with different records; a read at r=all repairs them"
        );
        let results = BTreeMap::from([(id(0), Ok(replica(0, "d", json!([]))))]);
        let text = replicas("b/k", &results[&id(0)].clone().unwrap(), &[id(0)], &results, &nodes);
        assert!(text.ends_with("1 of 1 owners responded, all with the same record"), "{text}");
        assert!(text.contains("(nothing)"), "{text}");
    }
}
