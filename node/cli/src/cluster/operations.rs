//! Admin API calls to submit, cancel and poll operations, for `kvasir ring` and `kvasir dev`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use hyper::Method;
use kvasir_admin_api::text::factors;
use kvasir_admin_api::{OperationKind, OperationRequest, OperationState, OperationStatus, routes};
use kvasir_core::id::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::get_json;
use super::render::short_id;
use crate::client::{ApiRequest, Client, RetryPolicy};
use crate::failure::{Exit, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node may take to learn of an operation that another node accepted.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(15);

/// Generates a descriptive operation ID, such as `join-7c1d66f0-1796058000`.
pub fn id_for(kind: OperationKind, node: Option<NodeId>) -> String {
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let node = node.map(|node| format!("-{}", short_id(node))).unwrap_or_default();
    format!("{kind:?}{node}-{seconds}").to_lowercase()
}

/// Describes an operation, as in `join 7c1d66f0` or `replace 0b3f6c1e by 7c1d66f0`.
pub fn describe_request(request: &OperationRequest) -> String {
    let node =
        |node: Option<NodeId>| node.map(|node| format!(" {}", short_id(node))).unwrap_or_default();
    match (request.kind, request.replaces) {
        (OperationKind::Replace, Some(dead)) => {
            format!("replace {} by{}", short_id(dead), node(request.node))
        }
        (OperationKind::Replicas, _) => format!("replicas {}", factors(&request.replication)),
        (kind, _) => format!("{kind:?}{}", node(request.node)).to_lowercase(),
    }
}

/// Submits an operation, idempotently by ID. If no node responds, it may still have been accepted.
pub async fn post(client: &Client, request: &OperationRequest) -> Result<OperationStatus, Failure> {
    send_json(client, Method::POST, routes::OPERATIONS.to_owned(), Some(request)).await
}

/// Cancels an operation. Fails if it has ended or is unknown.
pub async fn cancel(client: &Client, id: &str) -> Result<OperationStatus, Failure> {
    let target = routes::fill(routes::OPERATION, &[id.as_bytes()]);
    send_json::<(), _>(client, Method::DELETE, target, None).await
}

/// Polls an operation until it ends, and passes each status to `on_status`. Fails after `timeout`,
/// which does not stop the operation.
pub async fn watch(
    client: &Client,
    id: &str,
    timeout: Duration,
    mut on_status: impl FnMut(&OperationStatus),
) -> Result<OperationStatus, Failure> {
    let (started, target) = (Instant::now(), routes::fill(routes::OPERATION, &[id.as_bytes()]));
    let mut kind = None;
    loop {
        let polled: Result<OperationStatus, Failure> = get_json(client, &target).await;
        let elapsed = started.elapsed();
        let poll_error = match polled {
            Ok(status) => {
                on_status(&status);
                kind = Some(status.request.kind);
                if has_ended(status.state) {
                    return Ok(status);
                }
                String::new()
            }
            // Keep polling: the polled node may be the one that is leaving, and the next node may
            // not have learned of the operation yet.
            Err(failure) if failure.exit == Exit::Unavailable => failure.message,
            Err(failure) if failure.exit == Exit::NotFound && elapsed < PROPAGATION_TIMEOUT => {
                failure.message
            }
            Err(failure) => return Err(failure),
        };
        if elapsed >= timeout {
            let detail =
                if poll_error.is_empty() { String::new() } else { format!(": {poll_error}") };
            return Err(Failure::new(
                Exit::Unavailable,
                format!("operation {id} has not finished after {} s{detail}", timeout.as_secs()),
                still_running_hint(id, kind),
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns what to do about an operation that outlasts the wait. A recovery cannot be cancelled.
pub(super) fn still_running_hint(id: &str, kind: Option<OperationKind>) -> String {
    let follow = "it continues in the background; follow it with `kvasir ring status`";
    match kind {
        Some(OperationKind::Recover) => format!("{follow}, and keep all survivors up"),
        Some(_) => format!("{follow}, or cancel it with `kvasir ring cancel {id}`"),
        None => follow.to_owned(),
    }
}

pub fn has_ended(state: OperationState) -> bool {
    !matches!(state, OperationState::Planned | OperationState::Running)
}

/// Sends a request with an optional JSON body, and parses the JSON of a 200 response.
pub(super) async fn send_json<B: Serialize, T: DeserializeOwned>(
    client: &Client,
    method: Method,
    target: String,
    body: Option<&B>,
) -> Result<T, Failure> {
    let (mut headers, mut bytes) = (Vec::new(), Bytes::new());
    if let Some(body) = body {
        headers.push(("content-type", "application/json".to_owned()));
        bytes = Bytes::from(serde_json::to_vec(body).map_err(|error| {
            Failure::error(
                format!("the request cannot be encoded as JSON: {error}"),
                "report this as a bug",
            )
        })?);
    }
    let reply = client
        .send(&ApiRequest { method, target, headers, body: bytes, retry: RetryPolicy::Always })
        .await?;
    if reply.status != 200 {
        return Err(Failure::from(&reply));
    }
    client.parse_json(&reply).map_err(|error| {
        Failure::error(
            format!("invalid response from {}: {error}", reply.server),
            "check that `kvasir version` matches the nodes",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_operation_that_can_be_cancelled_is_offered_for_it() {
        let offers = |kind| still_running_hint("op", kind).contains("ring cancel op");
        assert!(offers(Some(OperationKind::Join)));
        assert!(!offers(Some(OperationKind::Recover)) && !offers(None));
    }

    #[test]
    fn operation_id_and_description_name_kind_and_node() {
        let node = |byte| NodeId::from_bytes([byte; 16]);
        let request = OperationRequest {
            id: id_for(OperationKind::Join, Some(node(0x7c))),
            kind: OperationKind::Join,
            node: Some(node(0x7c)),
            replaces: None,
            machine: None,
            rebalance: None,
            also: std::collections::BTreeSet::new(),
            accept_loss: Default::default(),
            replication: Default::default(),
        };
        assert!(request.id.starts_with("join-7c7c7c7c-"), "{}", request.id);
        request.validate().unwrap();
        assert_eq!(describe_request(&request), "join 7c7c7c7c");
        let replace = OperationRequest {
            kind: OperationKind::Replace,
            replaces: Some(node(0x0b)),
            ..request
        };
        assert_eq!(describe_request(&replace), "replace 0b0b0b0b by 7c7c7c7c");
        assert!(id_for(OperationKind::Rebalance, None).starts_with("rebalance-"));
    }
}
