//! The streams of listings and watches.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use serde::Deserialize;

use crate::entry::{CONTEXT_HEADER, Sibling, from_base64};
use crate::failover::{ApiRequest, MAX_BACKOFF, OWNERS_HEADER, is_transient};
use crate::options::{Target, escape, format_duration};
use crate::{Client, Entry, Error, Result};

const WATCH_WAIT: Duration = Duration::from_secs(20);
/// The wait after leaving a node that lacks most owners, since the next may lack them too.
const MINORITY_WAIT: Duration = Duration::from_secs(1);
/// A running watch retries a refusal once a second, this many times.
const WATCH_REFUSALS_MAX: u32 = 4;
/// The same while its credentials may be rotating. A mounted Secret can take minutes to follow.
const ROTATION_REFUSALS_MAX: u32 = 300;

/// A [`Stream`] of results, which ends after its first error.
#[must_use = "nothing is read until this is polled"]
pub struct Results<T>(BoxStream<'static, Result<T>>);

impl<T> Results<T> {
    /// Returns the next item, or `None` at the end. Cancelling it loses nothing.
    pub async fn try_next(&mut self) -> Result<Option<T>> {
        self.0.try_next().await
    }
}

impl<T> Stream for Results<T> {
    type Item = Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<T>>> {
        self.0.poll_next_unpin(context)
    }
}

#[derive(Deserialize)]
struct Page {
    keys: Vec<ListedKey>,
    next: Option<String>,
    owners: u32,
    /// Nodes before 0.10 count fallback replicas without being asked to.
    standins: u32,
}

#[derive(Deserialize)]
struct ListedKey {
    key: Option<String>,
    #[serde(default, deserialize_with = "from_base64")]
    key_b64: Bytes,
    #[serde(default)]
    values: Vec<Sibling>,
}

impl Client {
    /// Lists the keys that start with `prefix`, page by page and in no useful order.
    pub fn keys(&self, bucket: &str, prefix: impl AsRef<[u8]>) -> Results<Bytes> {
        Results(self.list(bucket, prefix.as_ref(), false).map_ok(|(key, _)| key).boxed())
    }

    /// Like [`Self::keys`], with the values. The entries have no context or ETag to write with.
    pub fn entries(&self, bucket: &str, prefix: impl AsRef<[u8]>) -> Results<(Bytes, Entry)> {
        self.list(bucket, prefix.as_ref(), true)
    }

    fn list(&self, bucket: &str, prefix: &[u8], has_values: bool) -> Results<(Bytes, Entry)> {
        // The node would list all buckets.
        if bucket.is_empty() {
            return Results(stream::iter([Err(Error::other("the bucket name is empty"))]).boxed());
        }
        let prefix = Some(prefix).filter(|prefix| !prefix.is_empty()).map(escape);
        let target = Target(format!("/v1/kv/{}", escape(bucket.as_bytes()))).with("prefix", prefix);
        let first =
            self.finish(self.add_read_options(target.with("values", has_values.then_some(true))));
        let client = self.clone();
        let pages = stream::try_unfold(Some(first.clone()), move |target| {
            let (client, first) = (client.clone(), Target(first.clone()));
            async move {
                let Some(target) = target else { return Ok::<_, Error>(None) };
                let Page { keys, next, .. } = client.read_page(target).await?;
                let keys = keys.into_iter().map(|row| {
                    Ok((row.key.map_or(row.key_b64, Bytes::from), Entry::from_siblings(row.values)))
                });
                let next = next.map(|next| first.with("cursor", Some(escape(next.as_bytes()))).0);
                Ok(Some((stream::iter(keys), next)))
            }
        });
        Results(pages.try_flatten().boxed())
    }

    async fn read_page(&self, target: String) -> Result<Page> {
        let reply = self.send(ApiRequest::get(target)).await?;
        match serde_json::from_slice::<Page>(&reply.body) {
            Ok(page) if page.owners == 0 || (page.standins > 0 && !self.is_sloppy()) => {
                Err(Error::no_owner())
            }
            Ok(page) if reply.status == 200 => Ok(page),
            _ => Err(Error::from_reply(&reply)),
        }
    }

    /// Yields the key now and after changes, through failed nodes, outages and restores. It may
    /// skip states, but reaches the last. Drop it to stop.
    pub fn watch(&self, bucket: &str, key: impl AsRef<[u8]>) -> Results<Entry> {
        let start = (self.clone(), bucket.to_owned(), key.as_ref().to_vec(), None);
        let states = stream::try_unfold(start, |(client, bucket, key, last)| async move {
            let entry = client.next_state(&bucket, &key, last).await?;
            Ok(Some((entry.clone(), (client, bucket, key, Some(entry)))))
        });
        Results(states.boxed())
    }

    async fn next_state(&self, bucket: &str, key: &[u8], last: Option<Entry>) -> Result<Entry> {
        let (mut refusals, mut wait) = (0, WATCH_WAIT);
        loop {
            let state = match &last {
                None => self.get(bucket, key).await.map(Break),
                Some(last) => self.wait_for_change(bucket, key, last, wait).await,
            };
            match state {
                Ok(Break(entry)) => return Ok(entry),
                Ok(Continue(next)) => (refusals, wait) = (0, next),
                Err(error) if error.is_transient() => tokio::time::sleep(MAX_BACKOFF).await,
                Err(error) if last.is_some() && refusals < self.refusals_max(&error) => {
                    refusals += 1;
                    tokio::time::sleep(MAX_BACKOFF).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn refusals_max(&self, error: &Error) -> u32 {
        match error.code() {
            // An unreadable token file, or an untrusted certificate.
            None => ROTATION_REFUSALS_MAX,
            Some("token_required" | "token_refused") if self.has_token_file() => {
                ROTATION_REFUSALS_MAX
            }
            Some(_) => WATCH_REFUSALS_MAX,
        }
    }

    /// Returns the key once it differs from `last`. After `wait` or a failover, returns how long to
    /// wait next.
    pub(crate) async fn wait_for_change(
        &self,
        bucket: &str,
        key: &[u8],
        last: &Entry,
        wait: Duration,
    ) -> Result<ControlFlow<Entry, Duration>> {
        let request = |wait| {
            let target = self.add_read_options(Target::key(bucket, key));
            let mut request =
                ApiRequest::get(self.finish(target.with("wait", Some(format_duration(wait)))));
            request.headers.extend(last.context.clone().map(|context| (CONTEXT_HEADER, context)));
            request.headers.extend(last.etag.clone().map(|etag| ("if-none-match", etag)));
            request
        };
        let reply = match self.send_waiting(request(wait), wait).await {
            Ok(reply)
                if !is_transient(reply.status) && reply.status != 400 && !reply.lacks_owners() =>
            {
                reply
            }
            _ => self.send(request(Duration::ZERO)).await?,
        };
        match reply.status {
            304 => {
                // Another node may be on the side of a partition where the key is written.
                let owners = reply.header(OWNERS_HEADER).and_then(|count| count.split_once('/'));
                let number = |text: &str| text.parse::<u32>().unwrap_or_default();
                if owners.is_some_and(|(reached, all)| number(reached) <= number(all) / 2) {
                    self.prefer_next_node();
                    return Ok(Continue(MINORITY_WAIT));
                }
                Ok(Continue(WATCH_WAIT))
            }
            // The cluster was restored from a backup.
            400 if reply.is_problem("bad_context") => self.get(bucket, key).await.map(Break),
            _ => Entry::from_reply(&reply, self.is_sloppy()).map(Break),
        }
    }
}
