//! Puts and deletes. Each is built with its options, and sent when it is awaited.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::Method;

use crate::entry::CONTEXT_HEADER;
use crate::failover::{ApiRequest, RetryPolicy};
use crate::options::{Target, format_duration};
use crate::{Client, Error, Result, WriteResult};

impl Client {
    /// Writes a value. Without a [context](Put::context), it may become a sibling.
    pub fn put(&self, bucket: &str, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Put<'_> {
        let write = Write { value: Some(value.into()), ..Write::new(bucket, key.as_ref()) };
        Put { client: self, write }
    }

    pub fn delete(&self, bucket: &str, key: impl AsRef<[u8]>) -> Delete<'_> {
        Delete { client: self, write: Write::new(bucket, key.as_ref()) }
    }
}

/// A put, or a delete if it has no value.
#[derive(Debug, Clone, Default)]
pub(crate) struct Write {
    pub bucket: String,
    pub key: Vec<u8>,
    pub value: Option<Bytes>,
    pub context: Option<String>,
    pub ttl: Option<Duration>,
    /// In place of `ttl`.
    pub expires_ms: Option<u128>,
    pub content_type: Option<String>,
    pub if_match: Option<String>,
    pub if_none_match: Option<String>,
}

impl Write {
    pub fn new(bucket: &str, key: &[u8]) -> Self {
        Self { bucket: bucket.to_owned(), key: key.to_vec(), ..Self::default() }
    }

    fn method(&self) -> Method {
        if self.value.is_some() { Method::PUT } else { Method::DELETE }
    }

    pub fn retry_policy(&self) -> RetryPolicy {
        let is_conditional = self.if_match.is_some() || self.if_none_match.is_some();
        RetryPolicy::for_write(&self.method(), is_conditional)
    }

    /// Fails for a delete without a context that reached no owner, whose values may survive it.
    pub fn check_acks(&self, acks: Option<&str>) -> Result<()> {
        let is_blind_delete = self.value.is_none() && self.context.is_none();
        match is_blind_delete && acks.is_some_and(|acks| acks.starts_with("owners=;")) {
            true => Err(Error::no_owner().with_may_be_stored(true)),
            false => Ok(()),
        }
    }

    pub fn check_ttl(&self) -> Result<()> {
        match self.ttl.is_some_and(|ttl| ttl < Duration::from_millis(1)) {
            true => Err(Error::other("a TTL must be at least 1 ms: omit it, or delete the key")),
            false => Ok(()),
        }
    }

    pub async fn send(self, client: &Client) -> Result<WriteResult> {
        self.check_ttl()?;
        let (method, retry) = (self.method(), self.retry_policy());
        let target = client.add_write_options(Target::key(&self.bucket, &self.key));
        let target = target.with("expires_ms", self.expires_ms);
        let target = client.finish(target.with("ttl", self.ttl.map(format_duration)));
        let headers = [
            (CONTEXT_HEADER, &self.context),
            ("content-type", &self.content_type),
            ("if-match", &self.if_match),
            ("if-none-match", &self.if_none_match),
        ];
        let headers = headers.into_iter().filter_map(|(name, value)| Some((name, value.clone()?)));
        let (headers, body) = (headers.collect(), self.value.clone().unwrap_or_default());
        let reply = client.send(ApiRequest { method, target, headers, body, retry }).await?;
        if reply.status != 204 {
            return Err(Error::from_reply(&reply));
        }
        self.check_acks(reply.header("x-kvasir-acks"))?;
        let header = |name| reply.header(name).map(str::to_owned);
        let fence = reply.header("x-kvasir-fence").and_then(|fence| fence.parse().ok());
        Ok(WriteResult { context: header(CONTEXT_HEADER), etag: header("etag"), fence })
    }
}

/// The request of [`Client::put`]. Await it, or convert it into an item of a batch.
#[must_use = "nothing is written until this is awaited"]
pub struct Put<'a> {
    pub(crate) client: &'a Client,
    pub(crate) write: Write,
}

impl Put<'_> {
    /// Replaces the values that an earlier read or write covered.
    pub fn context(mut self, context: Option<String>) -> Self {
        self.write.context = context;
        self
    }

    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.write.ttl = Some(ttl);
        self
    }

    pub fn content_type(mut self, content_type: impl Into<String>) -> Self {
        self.write.content_type = Some(content_type.into());
        self
    }

    /// Writes only if the key has this ETag. `*` matches any value.
    pub fn if_match(mut self, etag: impl Into<String>) -> Self {
        self.write.if_match = Some(etag.into());
        self
    }

    /// Writes only if the key is missing.
    pub fn if_absent(mut self) -> Self {
        self.write.if_none_match = Some("*".to_owned());
        self
    }
}

impl<'a> IntoFuture for Put<'a> {
    type Output = Result<WriteResult>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.write.send(self.client))
    }
}

/// The request of [`Client::delete`]. Await it, or convert it into an item of a batch.
#[must_use = "nothing is deleted until this is awaited"]
pub struct Delete<'a> {
    pub(crate) client: &'a Client,
    pub(crate) write: Write,
}

impl Delete<'_> {
    /// Deletes only the values that an earlier read or write covered. A read without a context
    /// found nothing to delete.
    pub fn context(mut self, context: impl Into<String>) -> Self {
        self.write.context = Some(context.into());
        self
    }

    /// Deletes only if the key has this ETag.
    pub fn if_match(mut self, etag: impl Into<String>) -> Self {
        self.write.if_match = Some(etag.into());
        self
    }
}

impl<'a> IntoFuture for Delete<'a> {
    type Output = Result<WriteResult>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.write.send(self.client))
    }
}
