//! Watches: streams of the changes after a revision, delayed by the store's lag.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::Frame;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::failure::ApiError;
use super::selector;
use super::store::{Change, Store};
use super::verbs::Request;
use super::{Api, project};

struct Watch {
    api: Arc<Api>,
    request: Request,
    metadata_only: bool,
    revision: u64,
    deadline: Instant,
    finished: bool,
}

/// Returns the streaming body of a watch response.
pub fn body(
    api: Arc<Api>,
    request: Request,
    metadata_only: bool,
) -> impl hyper::body::Body<Data = Bytes, Error = Infallible> + Send {
    let seconds = request.param("timeoutSeconds").parse().unwrap_or(290);
    let revision = request.param("resourceVersion").parse().unwrap_or(0);
    let deadline = Instant::now() + Duration::from_secs(seconds);
    let watch = Watch { api, request, metadata_only, revision, deadline, finished: false };
    StreamBody::new(stream::unfold(watch, |mut watch| async move {
        let lines = watch.next().await?;
        Some((Ok(Frame::data(Bytes::from(lines))), watch))
    }))
}

impl Watch {
    /// Returns the next events as JSON lines, or `None` when the watch has ended.
    async fn next(&mut self) -> Option<String> {
        loop {
            if self.finished {
                return None;
            }
            let api = Arc::clone(&self.api);
            let changed = api.changed.notified();
            if let Some(lines) = self.pending_events(&api.state().store) {
                return Some(lines);
            }
            if tokio::time::timeout_at(self.deadline, changed).await.is_err() {
                return None;
            }
        }
    }

    fn pending_events(&mut self, store: &Store) -> Option<String> {
        if self.revision < store.compacted() {
            self.finished = true;
            let gone = ApiError::new(410, "Expired", "too old resource version");
            return Some(line("ERROR", &gone.body()));
        }
        let mut lines = String::new();
        for change in store.changes(self.revision) {
            lines.push_str(&self.event(change).unwrap_or_default());
        }
        self.revision = self.revision.max(store.visible_revision());
        (!lines.is_empty()).then_some(lines)
    }

    fn event(&self, change: &Change) -> Option<String> {
        let target = &self.request.target;
        let in_namespace = target.namespace.is_empty() || change.key.namespace == target.namespace;
        if change.key.kind != target.kind || !in_namespace {
            return None;
        }
        let (labels, field_selector) =
            (self.request.param("labelSelector"), self.request.param("fieldSelector"));
        let is_selected = |object: &&Value| selector::matches(object, labels, field_selector);
        let before = change.before.as_deref().filter(is_selected);
        let after = change.after.as_deref().filter(is_selected);
        let (kind, object) = match (before, after) {
            (None, Some(after)) => ("ADDED", after),
            (Some(_), Some(after)) => ("MODIFIED", after),
            (Some(before), None) => ("DELETED", before),
            (None, None) => return None,
        };
        Some(line(kind, &project(object.clone(), self.metadata_only)))
    }
}

fn line(kind: &str, object: &Value) -> String {
    format!("{}\n", json!({"type": kind, "object": object}))
}
