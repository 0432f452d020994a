//! Gathers data from all members for the admin port, because a browser may reach only one of them.
//! Contains both the requesting and the serving side.

use std::rc::Rc;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kvasir_admin_api::activity::{ActivityReport, NodeActivity, RepairProgress};
use kvasir_admin_api::top::MemberReport;
use kvasir_admin_api::{Activity, ApiResult, KeyOwner, KeyOwners, ReplicaSummary};
use kvasir_core::id::NodeId;
use kvasir_core::usage::UsageQuery;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

use super::{report, top};
use crate::cluster::{Control, changes};
use crate::edge::stats::LATENCY_BOUNDS_US;
use crate::peer::{Inspection, Peers, Refusal, Reply, Request};
use crate::replica::ClusterView;
use crate::shared::NodeContext;

/// Short, because activity is read from memory and a hung member must not delay the response.
const ACTIVITY_TIMEOUT: Duration = Duration::from_millis(500);
/// Longer, because a replica may have to be read from disk.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(2);

/// Samples this node's request counters and free space every second. Never returns.
pub async fn record_history(shared: Arc<NodeContext>, control: Rc<Control>) {
    let mut ticker = tokio::time::interval(Duration::from_secs(1));
    loop {
        ticker.tick().await;
        let mut history = shared.history.lock().unwrap_or_else(PoisonError::into_inner);
        history.sample(&shared.http_stats.requests);
        history.free_bytes = control.disk_free.get();
    }
}

/// Serves an inspection of this node. The response is JSON, so that later versions can add fields
/// without a new peer protocol.
pub async fn serve(
    shared: &NodeContext,
    peers: &Peers,
    inspection: Inspection,
) -> Result<Bytes, Refusal> {
    let json = match inspection {
        Inspection::Activity { step_seconds } => serde_json::to_vec(&report(shared, step_seconds)),
        Inspection::Top => serde_json::to_vec(&top::report(shared, peers).await),
        Inspection::Replica { bucket, key } => {
            let formed = shared.views.load().formed.clone();
            let formed = formed.ok_or_else(|| Refusal::NotServing("no cluster yet".to_owned()))?;
            let (hash, _) = formed.ring.locate(&bucket, &key);
            let table_key = kvasir_storage::TableKey::new(hash, &bucket, &key);
            let stored = shared.replica.record(&table_key).await;
            let stored = stored.map_err(|error| Refusal::ReadFailed(error.to_string()))?;
            serde_json::to_vec(&ReplicaSummary::from_record(stored.as_ref()))
        }
    };
    json.map(Bytes::from).map_err(|error| Refusal::Unknown(error.to_string()))
}

fn report(shared: &NodeContext, step_seconds: u32) -> ActivityReport {
    let view = shared.views.load();
    let usage = shared.replica.usage_report(&view, &shared.hint_store, &UsageQuery::Node).node;
    let repairs = shared.repairs.metrics();
    let round = repairs.round.unwrap_or_default();
    let history = shared.history.lock().unwrap_or_else(PoisonError::into_inner);
    let node = NodeActivity {
        id: view.me,
        keys: usage.and_then(|usage| usage.keys),
        disk_bytes: usage.map_or(0, |usage| usage.disk_bytes),
        free_bytes: history.free_bytes,
        volume_bytes: shared.replica.disk_reserve().total(),
        handoff: report::handoff(shared),
        repair: RepairProgress {
            running: !round.finished && round.total > 0,
            paused: repairs.paused,
            comparisons_total: round.total,
            comparisons_done: round.done,
            differing_partitions: repairs.schedule.differing,
            last_complete_ago_ms: (repairs.schedule.never_compared == 0)
                .then_some(repairs.schedule.oldest_ms),
        },
    };
    ActivityReport { node, intervals: history.intervals(step_seconds) }
}

async fn inspect_member<T: DeserializeOwned>(
    (shared, control, view): (&NodeContext, &Control, &ClusterView),
    node: NodeId,
    inspection: Inspection,
    deadline: Instant,
) -> Result<T, String> {
    let json = async {
        if node == view.me {
            return serve(shared, &control.peers, inspection)
                .await
                .map_err(|reason| reason.to_string());
        }
        let address = view.reachable(node).ok_or("the node is down")?;
        match control.peers.call(node, address, None, Request::Inspect(inspection), deadline).await
        {
            Ok(Reply::Message(json)) => Ok(json),
            Ok(Reply::Refused(reason)) => Err(reason.to_string()),
            Ok(other) => Err(other.unexpected().to_string()),
            Err(error) => Err(error.to_string()),
        }
    };
    let json =
        timeout_at(deadline, json).await.map_err(|_| "the node did not respond in time")??;
    serde_json::from_slice(&json).map_err(|error| format!("invalid response: {error}"))
}

pub(super) async fn activity(
    shared: &NodeContext,
    control: &Control,
    step_seconds: u32,
) -> Activity {
    let (view, deadline) = (shared.views.load(), Instant::now() + ACTIVITY_TIMEOUT);
    let members = view.formed.iter().flat_map(|formed| formed.ring.document().members.keys());
    let requests = members.filter(|node| **node != view.me).map(|node| {
        inspect_member(
            (shared, control, &view),
            *node,
            Inspection::Activity { step_seconds },
            deadline,
        )
    });
    let mut reports = vec![report(shared, step_seconds)];
    reports.extend(join_all(requests).await.into_iter().flatten());
    Activity::from_reports(step_seconds, reports, &LATENCY_BOUNDS_US)
}

pub(super) async fn top(shared: &NodeContext, control: &Control) -> ApiResult<Vec<MemberReport>> {
    let (view, deadline) = (&shared.views.load(), Instant::now() + top::REPORT_TIMEOUT);
    let document = view.formed.as_ref().ok_or_else(changes::not_formed)?.ring.document();
    let reports = document.members.iter().map(async |(id, member)| {
        let report = inspect_member((shared, control, view), *id, Inspection::Top, deadline).await;
        MemberReport { id: *id, machine: member.machine.clone(), report }
    });
    let mut reports = join_all(reports).await;
    let failures = Vec::from_iter(reports.iter_mut().filter_map(|one| one.report.as_mut().err()));
    // If all of several peers fail, the likelier cause is this node or its network.
    if failures.len() >= (document.members.len() - 1).max(2) {
        for failure in failures {
            failure.push_str("; the node that you asked hears from no other, so ask this one");
        }
    }
    Ok(reports)
}

pub(super) async fn owners(
    (shared, control): (&NodeContext, &Control),
    (bucket, key): (Bytes, Bytes),
    with_replicas: bool,
) -> ApiResult<KeyOwners> {
    let (view, deadline) = (shared.views.load(), Instant::now() + REPLICA_TIMEOUT);
    let ring = &view.formed.as_ref().ok_or_else(changes::not_formed)?.ring;
    let (hash, partition) = ring.locate(&bucket, &key);
    let inspection = Inspection::Replica { bucket, key };
    let owner = async |node| {
        if !with_replicas {
            return KeyOwner { node, replica: None, failure: None };
        }
        match inspect_member((shared, control, &view), node, inspection.clone(), deadline).await {
            Ok(replica) => KeyOwner { node, replica: Some(replica), failure: None },
            Err(reason) => KeyOwner { node, replica: None, failure: Some(reason) },
        }
    };
    let owners = join_all(ring.owners(partition).iter().map(|slot| owner(slot.node))).await;
    Ok(KeyOwners { partition: partition.into(), key_hash: format!("{hash:016x}"), owners })
}
