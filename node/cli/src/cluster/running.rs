//! `kvasir ring status`: lists the running and finished operations in the cluster document.

use std::collections::BTreeMap;

use clap::Args;
use kvasir_admin_api::{DocumentResponse, OperationState, OperationStatus, Status, routes};
use kvasir_core::id::NodeId;
use kvasir_core::ring::document::record::OperationRecord;
use kvasir_core::ring::moves::Resize;
use kvasir_core::ring::operation::{self};
use kvasir_core::ring::{MoveStage, OperationProgress};
use serde::Serialize;

use super::get_json;
use super::operations::describe_request;
use super::render::short_id;
use crate::AdminTarget;
use crate::failure::{Exit, Failure};
use crate::output::{self, Format, bytes, grouped, table};

/// Arguments of `kvasir ring status`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir ring status
  kvasir ring status -o json

The cluster keeps the last 64 finished operations.")]
pub struct RunningArguments {
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct OperationView {
    #[serde(flatten)]
    status: OperationStatus,
    /// Writes `"cancelling": false`, which `status` omits.
    #[serde(skip_serializing_if = "Clone::clone")]
    cancelling: bool,
    /// Moves by source and target node. Empty unless the operation is running.
    pairs: Vec<TransferTotals>,
}

/// The moves from one node to another, counted by stage.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct TransferTotals {
    /// `None` stands for the other owners, when the number of replicas changes.
    from: Option<NodeId>,
    to: Option<NodeId>,
    waiting: u64,
    moving: u64,
    moved: u64,
    dropped: u64,
    bytes: u64,
}

pub async fn running(arguments: &RunningArguments) -> Result<Exit, Failure> {
    let client = arguments.admin.client()?;
    let response: DocumentResponse = get_json(&client, routes::DOCUMENT).await?;
    // Wait reasons depend on gossip, so they are in the status and not in the cluster document.
    let status: Status = get_json(&client, routes::STATUS).await?;
    let mut views = list_operations(&response)?;
    for view in &mut views {
        let reported =
            status.operations.iter().find(|reported| reported.request.id == view.status.request.id);
        let message = reported.and_then(|reported| reported.message.clone());
        view.status.message = message.or(view.status.message.take());
    }
    match arguments.admin.target.output {
        Format::Json => output::print_json(&views)?,
        Format::Table => output::print_line(&render(&views))?,
    }
    Ok(Exit::Ok)
}

/// Returns the document's operations: running ones first, then newest first.
fn list_operations(response: &DocumentResponse) -> Result<Vec<OperationView>, Failure> {
    let operations = response.document["operations"].clone();
    let records: BTreeMap<String, OperationRecord> =
        serde_json::from_value(operations).map_err(|error| {
            Failure::error(
                format!("the operations in the cluster document cannot be read: {error}"),
                "use `kvasir ring -o json`, and check that `kvasir version` matches the nodes",
            )
        })?;
    let mut all: Vec<OperationView> = records
        .iter()
        .map(|(id, record)| {
            let progress = match &record.state {
                operation::OperationState::Running(progress) => Some(progress),
                _ => None,
            };
            OperationView {
                status: OperationStatus::from_record(id, record),
                cancelling: progress.is_some_and(|progress| progress.cancelling),
                pairs: progress.map(pairs).unwrap_or_default(),
            }
        })
        .collect();
    all.sort_by_key(|view| {
        (view.status.ended_epoch.is_some(), std::cmp::Reverse(view.status.posted_epoch))
    });
    Ok(all)
}

fn pairs(progress: &OperationProgress) -> Vec<TransferTotals> {
    let mut pairs: BTreeMap<_, TransferTotals> = BTreeMap::new();
    for planned_move in &progress.moves {
        let (from, to) = match planned_move.resize {
            None => (Some(planned_move.from), Some(planned_move.to)),
            Some(Resize::Adding(node)) => (None, Some(node)),
            Some(resize) => (resize.node(), None),
        };
        let zero =
            TransferTotals { from, to, waiting: 0, moving: 0, moved: 0, dropped: 0, bytes: 0 };
        let pair = pairs.entry((from, to)).or_insert(zero);
        let count = match planned_move.stage {
            MoveStage::Waiting => &mut pair.waiting,
            MoveStage::Moving => &mut pair.moving,
            MoveStage::Moved => &mut pair.moved,
            MoveStage::Dropped => &mut pair.dropped,
        };
        *count += 1;
        pair.bytes += planned_move.bytes;
    }
    pairs.into_values().collect()
}

fn render(views: &[OperationView]) -> String {
    let (running, ended): (Vec<&OperationView>, Vec<&OperationView>) =
        views.iter().partition(|view| view.status.ended_epoch.is_none());
    let mut parts: Vec<String> = running.iter().map(|view| render_running(view)).collect();
    if running.is_empty() {
        parts.push("no ring operation is running".to_owned());
    }
    if !ended.is_empty() {
        let rows = ended.iter().map(|view| {
            let status = &view.status;
            let state = match status.state {
                OperationState::Cancelled => "cancelled",
                OperationState::Failed => "failed",
                _ => "done",
            };
            vec![
                status.request.id.clone(),
                describe_request(&status.request),
                state.to_owned(),
                format!(
                    "{} of {}",
                    grouped(status.moves_done.into()),
                    grouped(status.moves_total.into())
                ),
                bytes(status.moved_bytes),
                format!("{}-{}", status.posted_epoch, status.ended_epoch.unwrap_or_default()),
            ]
        });
        let titles = ["ENDED", "WHAT", "STATE", "MOVED", "BYTES", "EPOCHS"];
        parts.push(table(&titles, &[3, 4, 5], rows.collect()));
        let failed = ended.iter().filter_map(|view| Some((view, view.status.message.as_ref()?)));
        parts.extend(
            failed.map(|(view, reason)| format!("{} failed: {reason}", view.status.request.id)),
        );
    }
    parts.join("\n\n")
}

fn render_running(view: &OperationView) -> String {
    let status = &view.status;
    let cancelling = if view.cancelling { ", being cancelled" } else { "" };
    let mut text = format!(
        "{} is running{cancelling}: {} of {} replicas moved, {} (operation {}, since epoch {})",
        describe_request(&status.request),
        grouped(status.moves_done.into()),
        grouped(status.moves_total.into()),
        bytes(status.moved_bytes),
        status.request.id,
        status.posted_epoch
    );
    if let Some(reason) = &status.message {
        text += &format!("\nwaiting: {reason}");
    }
    let rows = view.pairs.iter().map(|pair| {
        let mut row =
            [pair.from, pair.to].map(|node| node.map_or("-".to_owned(), short_id)).to_vec();
        row.extend([pair.waiting, pair.moving, pair.moved, pair.dropped].map(grouped));
        row.push(bytes(pair.bytes));
        row
    });
    let titles = ["FROM", "TO", "WAITING", "MOVING", "MOVED", "DROPPED", "BYTES"];
    if !view.pairs.is_empty() {
        text += &format!("\n{}", table(&titles, &[2, 3, 4, 5, 6], rows.collect()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_core::ring::document::record::Operation;
    use kvasir_core::ring::{MoveRecord, OperationKind, OperationSummary, Partition};

    fn node(byte: u8) -> NodeId {
        NodeId::from_bytes([byte; 16])
    }

    fn record(state: operation::OperationState, started: u64, finished: u64) -> OperationRecord {
        let (kind, node) = (OperationKind::Leave, Some(node(3)));
        let also = std::collections::BTreeSet::new();
        let operation = Operation { node, also, ..Operation::new(kind) };
        OperationRecord { operation, state, started, finished }
    }

    #[test]
    fn ring_status_shows_why_an_operation_failed() {
        let summary = OperationSummary { replaces: None, moves: 4, moved: 3, bytes: 1_024 };
        let failed = record(operation::OperationState::Failed(summary), 2, 6);
        let response = DocumentResponse {
            epoch: 8,
            hash: String::new(),
            document: serde_json::json!({ "operations": { "a": failed } }),
        };
        let text = render(&list_operations(&response).unwrap());
        assert!(text.contains("a      leave 03030303  failed  3 of 4  1.0 KiB     2-6"), "{text}");
        let reason =
            "a failed: node 03030303-0303-0303-0303-030303030303 still holds replicas: 1 of 4";
        assert!(text.contains(reason), "{text}");
    }

    #[test]
    fn ring_status_lists_running_operation_first_with_transfers() {
        let move_record = |index, stage, bytes| {
            let partition = Partition { k: 4, index };
            let waiting = MoveRecord::waiting(partition, "dc1", node(3), node(1));
            MoveRecord { stage, bytes, ..waiting }
        };
        let moves =
            vec![move_record(1, MoveStage::Moved, 2_048), move_record(2, MoveStage::Moving, 0)];
        let progress = OperationProgress { replaces: None, cancelling: true, moves };
        let summary = OperationSummary { replaces: None, moves: 4, moved: 4, bytes: 1_024 };
        let records = BTreeMap::from([
            ("a".to_owned(), record(operation::OperationState::Finished(summary), 2, 6)),
            ("b".to_owned(), record(operation::OperationState::Running(progress), 7, 0)),
        ]);
        let response = DocumentResponse {
            epoch: 8,
            hash: String::new(),
            document: serde_json::json!({ "operations": records }),
        };
        let expected = "\
leave 03030303 is running, being cancelled: 1 of 2 replicas moved, 2.0 KiB (operation b, since epoch 7)
FROM      TO        WAITING  MOVING  MOVED  DROPPED    BYTES
03030303  01010101        0       1      1        0  2.0 KiB

ENDED  WHAT            STATE   MOVED    BYTES  EPOCHS
a      leave 03030303  done   4 of 4  1.0 KiB     2-6";
        let mut views = list_operations(&response).unwrap();
        assert_eq!(render(&views), expected);
        assert_eq!(serde_json::to_string(&views).unwrap().matches("cancelling").count(), 2);
        views[0].status.message = Some("2 moves wait for node 7".to_owned());
        assert!(render(&views).contains("epoch 7)\nwaiting: 2 moves wait for node 7\nFROM"));
        assert_eq!(render(&[]), "no ring operation is running");
    }
}
