//! Batches: several reads and writes in one request.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hyper::Method;
use serde::Deserialize;
use serde_json::Value as Json;

use crate::entry::Sibling;
use crate::failover::{ApiRequest, Problem, RetryPolicy, counted_fallbacks};
use crate::options::{Target, WriteOptions, format_duration};
use crate::write::Write;
use crate::{Client, Delete, Entry, Error, Put, Result};

/// An item of a batch: [`BatchItem::get`], or a [`Put`] or [`Delete`] converted with `into()`.
#[derive(Debug, Clone)]
pub struct BatchItem {
    op: &'static str,
    fields: Write,
    options: WriteOptions,
}

impl BatchItem {
    pub fn get(bucket: &str, key: impl AsRef<[u8]>) -> Self {
        Self {
            op: "get",
            fields: Write::new(bucket, key.as_ref()),
            options: WriteOptions::default(),
        }
    }

    fn is_write(&self) -> bool {
        self.op != "get"
    }

    fn to_json(&self) -> Json {
        let write = &self.fields;
        let fields = [
            ("op", Some(self.op.to_owned())),
            ("bucket", Some(write.bucket.clone())),
            ("key_b64", Some(BASE64_STANDARD.encode(&write.key))),
            ("value_b64", write.value.as_ref().map(|value| BASE64_STANDARD.encode(value))),
            ("context", write.context.clone()),
            ("ttl", write.ttl.map(format_duration)),
            ("content_type", write.content_type.clone()),
            ("if_match", write.if_match.clone()),
            ("if_none_match", write.if_none_match.clone()),
        ];
        fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

impl From<Put<'_>> for BatchItem {
    fn from(put: Put<'_>) -> Self {
        Self { op: "put", options: put.client.write_options(), fields: put.write }
    }
}

impl From<Delete<'_>> for BatchItem {
    fn from(delete: Delete<'_>) -> Self {
        Self { op: "delete", options: delete.client.write_options(), fields: delete.write }
    }
}

#[derive(Deserialize)]
struct ItemResult {
    status: u16,
    context: Option<String>,
    etag: Option<String>,
    replicas: Option<String>,
    owners: Option<String>,
    /// Text for a write, and a number for an error.
    #[serde(default)]
    acks: Json,
    #[serde(default)]
    siblings: Vec<Sibling>,
    #[serde(flatten)]
    problem: Option<Problem>,
}

impl ItemResult {
    fn into_entry(self, item: &BatchItem, was_repeated: bool, is_sloppy: bool) -> Result<Entry> {
        let earlier_may_be_stored = was_repeated && item.is_write();
        item.fields.check_acks(self.acks.as_str())?;
        let Self { status, context, etag, replicas, owners, siblings, problem, .. } = self;
        let is_unconfirmed =
            !is_sloppy && counted_fallbacks(replicas.as_deref(), owners.as_deref());
        let reached_owner = !owners.is_some_and(|owners| owners.starts_with("0/"));
        match status {
            404 if !reached_owner || is_unconfirmed => Err(Error::no_owner()),
            ..400 | 404 => {
                Ok(Entry { context, etag, reached_owner, ..Entry::from_siblings(siblings) })
            }
            _ => {
                Err(Error::from_problem(status, problem.unwrap_or_default(), earlier_may_be_stored))
            }
        }
    }
}

impl Client {
    /// Runs up to 1,000 items in parallel, with this client's options. Each can fail by itself, and
    /// is not repeated then. The entry of a write has no values.
    pub async fn batch(
        &self,
        items: impl IntoIterator<Item = BatchItem>,
    ) -> Result<Vec<Result<Entry>>> {
        let items = Vec::from_iter(items);
        if items.is_empty() {
            return Ok(Vec::new());
        }
        if !items.iter().all(|item| item.options.are_within(self.write_options())) {
            let message =
                "an item has other options than its batch: set them on the batch's client";
            return Err(Error::other(message));
        }
        items.iter().try_for_each(|item| item.fields.check_ttl())?;
        let writes = || items.iter().filter(|item| item.is_write());
        let has_writes = writes().next().is_some();
        let is_repeatable = writes().all(|item| item.fields.retry_policy() == RetryPolicy::Always);
        let target = self.add_read_options(self.add_write_options(Target("/v1/batch".to_owned())));
        let request = ApiRequest {
            method: Method::POST,
            target: self.finish(target),
            headers: vec![("content-type", "application/json".to_owned())],
            body: Json::from_iter(items.iter().map(BatchItem::to_json)).to_string().into(),
            retry: if is_repeatable { RetryPolicy::Always } else { RetryPolicy::UnlessSent },
        };
        let failed = |error: Error| {
            let may_be_stored = has_writes && error.may_be_stored();
            error.with_may_be_stored(may_be_stored)
        };
        let reply = self.send(request).await.map_err(failed)?;
        let results = serde_json::from_slice::<Vec<ItemResult>>(&reply.body)
            .ok()
            .filter(|results| reply.status == 200 && results.len() == items.len())
            .ok_or_else(|| failed(Error::from_reply(&reply)))?;
        let entries = results.into_iter().zip(&items);
        let entries =
            Vec::from_iter(entries.map(|(result, item)| {
                result.into_entry(item, reply.may_be_stored, self.is_sloppy())
            }));
        let mut errors = entries.iter().filter_map(|entry| entry.as_ref().err());
        if errors.any(Error::is_transient) {
            self.prefer_next_node();
        }
        Ok(entries)
    }
}
