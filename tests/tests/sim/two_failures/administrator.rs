//! An administrator who does what the last line of `kvasir status` says, and nothing else.

use std::time::Duration;

use hyper::Method;
use kvasir_admin_api::text::short_id;
use kvasir_admin_api::{NodeStatus, Status, Verdict};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::world::World;

const STEPS_MAX: usize = 60;

/// Follows the advice, while keys are written, until every member reports `SAFE`. Returns the
/// commands that were run.
pub async fn follow_advice(world: &mut World) -> Vec<String> {
    let mut commands = Vec::new();
    for step in 0..STEPS_MAX {
        let mut unsettled = None;
        // Any member must know what to do.
        for host in (0..world.sites.len()).map(|host| (host + step) % world.sites.len()) {
            let status = world.status(host).await;
            let is_settled = |status: &Status| {
                let is_idle =
                    status.operations.iter().all(|operation| operation.ended_epoch.is_some());
                status.safety.verdict == Verdict::Safe && status.next.is_none() && is_idle
            };
            if let Some(status) = status.filter(|status| !is_settled(status)) {
                unsettled = Some((host, status));
                break;
            }
        }
        let Some((host, status)) = unsettled else { return commands };
        let advice = status.next.as_ref().map(ToString::to_string).unwrap_or_default();
        println!("  {host}: {} | {advice}", status.safety.verdict.label());
        assert!(step + 1 < STEPS_MAX, "the advice leads nowhere: {:#?}", status.operations);
        if !tend_hosts(world, &status, &advice) {
            if let Some((_, command)) = advice.split_once(": kvasir ring apply ") {
                apply(world, host, &status, (command, step)).await;
                commands.push(command.to_owned());
            }
            if let Some(request) = &status.recovery {
                assert!(advice.ends_with(&request.command()), "{advice}");
                let (code, response) = world.recover(host, json!(request)).await;
                assert_eq!(code, 200, "{advice}: {response}");
                commands.push(request.command());
            }
        }
        world.write(host, 2, "timeout=500ms").await;
        sleep(Duration::from_secs(3)).await;
    }
    unreachable!("the last step fails")
}

/// Starts the nodes and expands the volumes that the advice names. Returns whether there were any.
fn tend_hosts(world: &mut World, status: &Status, advice: &str) -> bool {
    let mut acted = false;
    for node in status.nodes.iter().filter(|node| node.member.is_some()) {
        let (host, name) = (host_of(node), short_id(node.id));
        let is_named = advice.contains(&name)
            || advice.contains(&format!("data center {} is down", node.datacenter))
            || advice.contains("bring them back");
        let may_start = match world.lost.contains(&host) {
            true => advice.ends_with("in its place"),
            false => advice.contains("start") || advice.contains("bring"),
        };
        if is_named && may_start && !world.sim.is_running(host) {
            world.lost.remove(&host);
            world.sim.start(host);
            acted = true;
        } else if advice.starts_with(&format!("expand the volume of node {name}")) {
            world.sim.disk(host).set_capacity(None);
            acted = true;
        }
    }
    acted
}

fn host_of(node: &NodeStatus) -> usize {
    node.machine.trim_start_matches("machine-").parse().expect("a host's number")
}

/// Sends the requests of `kvasir ring apply COMMAND`.
async fn apply(world: &World, host: usize, status: &Status, (command, step): (&str, usize)) {
    let id = |name| status.nodes.iter().map(|node| node.id).find(|id| short_id(*id) == name);
    let mut request = match Vec::from_iter(command.split(' '))[..] {
        ["replace", lost, "--by", by, ..] => {
            json!({"kind": "replace", "replaces": id(lost), "node": id(by)})
        }
        [kind, node, ..] => json!({"kind": kind, "node": id(node)}),
        _ => panic!("unknown command: {command}"),
    };
    request["id"] = json!(format!("step-{step}"));
    let path = "/v1/operations?dryRun=true";
    let plan = world.sim.admin(host, Method::POST, path, Some(request.clone())).await;
    let plan: Value = serde_json::from_slice(&plan.expect("a plan").body).expect("JSON");
    if command.ends_with("--accept-loss") && !plan["loss"].is_null() {
        request["acceptLoss"] = plan["loss"]["nodes"].clone();
    }
    let (code, response) = world.sim.submit_operation(host, request).await;
    // An automatic rebuild may come first, and a member may still be recovering its votes.
    assert!([200, 409, 503].contains(&code), "{command}: {response}");
}
