//! Updates: a read, the application's change, and a write of the result.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::client::jitter;
use crate::failover::MAX_BACKOFF;
use crate::write::Write;
use crate::{BoxError, Client, Entry, Error, ErrorKind, Result, Value};

/// An update competes with other writers for this many of the client's timeouts.
const TIMEOUTS: u32 = 3;

impl Client {
    /// Reads the key, and writes and returns what `change` makes of it. A missing key is `None`.
    ///
    /// Without a [merge function](Update::merge), or in a bucket where the last write wins, the
    /// write is a compare-and-set. `change` can run only once, so a concurrent write is then an
    /// error of kind [`ErrorKind::ConditionFailed`]: see [`Self::update_retrying`].
    pub fn update<'a, V: Into<Bytes>>(
        &'a self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        change: impl FnOnce(Option<&[u8]>) -> Result<V, BoxError> + Send + 'a,
    ) -> Update<'a> {
        let mut change = Some(change);
        let once = move |old: Option<&[u8]>| change.take().expect("it is not retried")(old);
        Update { retries: false, ..self.update_retrying(bucket, key, once) }
    }

    /// Like [`Self::update`], but starts over after a concurrent write.
    pub fn update_retrying<'a, V: Into<Bytes>>(
        &'a self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<&[u8]>) -> Result<V, BoxError> + Send + 'a,
    ) -> Update<'a> {
        let change: Change<'a> = Box::new(move |old| change(old).map(Into::into));
        let write = Write::new(bucket, key.as_ref());
        Update { client: self, write, change, merge: None, retries: true, keeps_ttl: false }
    }
}

type Change<'a> = Box<dyn FnMut(Option<&[u8]>) -> Result<Bytes, BoxError> + Send + 'a>;
type Merge<'a> = Box<dyn FnOnce(&[Value]) -> Result<Bytes, BoxError> + Send + 'a>;

/// The request of [`Client::update`].
#[must_use = "nothing is written until this is awaited"]
pub struct Update<'a> {
    client: &'a Client,
    write: Write,
    change: Change<'a>,
    merge: Option<Merge<'a>>,
    retries: bool,
    keeps_ttl: bool,
}

impl<'a> Update<'a> {
    /// Sets the function that resolves siblings, which are otherwise an error. If the bucket keeps
    /// siblings, the write then needs no majority, and a concurrent one becomes a sibling unless
    /// its value is equal.
    pub fn merge<V: Into<Bytes>>(
        self,
        merge: impl FnOnce(&[Value]) -> Result<V, BoxError> + Send + 'a,
    ) -> Self {
        Self { merge: Some(Box::new(|siblings| merge(siblings).map(Into::into))), ..self }
    }

    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.write.ttl = Some(ttl);
        self
    }

    /// Keeps the key's expiry. A [TTL](Self::ttl) then applies only if it has none.
    pub fn keep_ttl(self) -> Self {
        Self { keeps_ttl: true, ..self }
    }

    /// The default is the content type of the old value.
    pub fn content_type(mut self, content_type: impl Into<String>) -> Self {
        self.write.content_type = Some(content_type.into());
        self
    }

    async fn run(mut self) -> Result<Bytes> {
        self.write.check_ttl()?;
        let Some(merge) = self.merge.take() else { return self.run_atomically().await };
        let reply = self.client.read(&self.write.bucket, &self.write.key).await?;
        let entry = match Entry::from_reply(&reply, true) {
            // Whatever the owners hold becomes a sibling of this write.
            Err(error) if error.kind() == ErrorKind::NoOwner => Entry::from_siblings(Vec::new()),
            entry => entry?,
        };
        if !self.client.settings_from(&reply, &self.write.bucket).await?.keeps_siblings {
            return self.run_atomically().await;
        }
        let (value, write) = self.apply(&entry, entry.merged(merge)?)?;
        Write { context: entry.context, ..write }.send(self.client).await?;
        Ok(value)
    }

    async fn run_atomically(mut self) -> Result<Bytes> {
        // The condition is checked among the owners, so it must come from them.
        let client = self.client.with_sloppy(false);
        let (deadline, mut spread) = (Instant::now() + TIMEOUTS * client.timeout, 1);
        loop {
            let started = Instant::now();
            let entry = read_for_condition(&client, &self.write).await?;
            let (value, write) = self.apply(&entry, entry.value()?.cloned())?;
            let conflict = match replace(&client, &entry, write).await {
                Err(error) if error.kind() == ErrorKind::ConditionFailed => error,
                result => return result.map(|()| value),
            };
            if !self.retries {
                return Err(conflict.with_message("the key has changed: use update_retrying"));
            } else if Instant::now() >= deadline {
                return Err(conflict.with_message("the key kept changing: try again"));
            }
            // The pause grows with the time of an attempt, and so with the number of competitors.
            spread = 32.min(2 * spread);
            sleep(jitter(MAX_BACKOFF.min(spread * started.elapsed()))?).await;
        }
    }

    /// Runs the change. Returns the new value and its write.
    fn apply(&mut self, entry: &Entry, old: Option<Bytes>) -> Result<(Bytes, Write)> {
        let value = (self.change)(old.as_deref()).map_err(Error::application)?;
        let mut write = Write { value: Some(value.clone()), ..self.write.clone() };
        let inherited = || entry.siblings.first()?.content_type.clone();
        write.content_type = write.content_type.or_else(inherited);
        if let Some(expires) = entry.expires.filter(|_| self.keeps_ttl) {
            let since_epoch = expires.duration_since(UNIX_EPOCH).unwrap_or_default();
            (write.ttl, write.expires_ms) = (None, Some(since_epoch.as_millis()));
        }
        Ok((value, write))
    }
}

/// Reads the key. Fails if a condition would not keep concurrent updates apart.
async fn read_for_condition(client: &Client, Write { bucket, key, .. }: &Write) -> Result<Entry> {
    let reply = client.read(bucket, key).await?;
    let entry = Entry::from_reply(&reply, false)?;
    if !client.settings_from(&reply, bucket).await?.is_atomic {
        let fix = format!("kvasir bucket set {bucket} --atomic conditional");
        return Err(Error::other(format!("this update needs atomic writes: {fix}")));
    }
    Ok(entry)
}

/// Writes if the key is still as in `entry`. After an unknown outcome, sends the same write again
/// while the key is unchanged: only one of them can meet the condition. Once it has changed,
/// nothing shows by whom.
async fn replace(client: &Client, entry: &Entry, write: Write) -> Result<()> {
    let if_none_match = entry.etag.is_none().then(|| "*".to_owned());
    let write = Write { if_match: entry.etag.clone(), if_none_match, ..write };
    let deadline = Instant::now() + client.timeout;
    let unknown = match write.clone().send(client).await {
        Err(error) if error.may_be_stored() => error,
        result => return result.map(drop),
    };
    // A missing key has no ETag, but its context shows a write that was deleted again.
    let version = |entry: &Entry| entry.etag.clone().or_else(|| entry.context.clone());
    let is_unchanged = |now: Entry| version(&now) == version(entry);
    while Instant::now() < deadline
        && client.get(&write.bucket, &write.key).await.is_ok_and(is_unchanged)
    {
        match write.clone().send(client).await {
            Ok(_) => return Ok(()),
            Err(error) if error.may_be_stored() => sleep(MAX_BACKOFF / 10).await,
            Err(_) => break,
        }
    }
    Err(unknown)
}

impl<'a> IntoFuture for Update<'a> {
    type Output = Result<Bytes>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
