//! The Pub/Sub commands of a connection.
//!
//! As in Redis, channels are shared by all databases. Rights are per database: publishing needs the
//! write right on the selected database and subscribing the read right. A client receives only
//! messages published in databases that it may read.

use bytes::Bytes;
use kvasir_commands::Published;
use kvasir_core::access::Rights;
use kvasir_core::limits::KEY_MAX_BYTES;
use kvasir_core::ring::DATABASES;
use tokio::time::{Instant, timeout_at};

use super::super::codec::RedisReply;
use super::super::command::value_too_long;
use super::super::reply_buffer::ReplyBuffer;
use super::super::run::RedisPort;
use super::super::unsupported;
use super::{Session, error};
use crate::pubsub::{BrokerError, Message, PublishReceipt, Subscriber, Topic, TopicSelector};

impl From<BrokerError> for RedisReply {
    fn from(refused: BrokerError) -> Self {
        let code = if refused == BrokerError::Full { "TRYAGAIN" } else { "LOADING" };
        error(format!("{code} nothing was done: {refused}"))
    }
}

fn is_subscription(command: &str) -> bool {
    command.ends_with("subscribe")
}

/// Validates a channel or pattern. Copies it, so that it does not pin the connection's buffer.
fn name(name: &[u8]) -> Result<Bytes, RedisReply> {
    match name.len() <= KEY_MAX_BYTES {
        true => Ok(Bytes::copy_from_slice(name)),
        false => {
            Err(error(format!("ERR a channel or pattern is limited to {KEY_MAX_BYTES} bytes")))
        }
    }
}

/// Whether a topic targets keyspace notifications, which Kvasir never sends.
fn is_for_keyspace_events(Topic { is_pattern, name }: &Topic) -> bool {
    let literal = if *is_pattern { kvasir_core::glob::literal_prefix(name) } else { name.clone() };
    // Also catch patterns such as `__key*__:*`.
    let is_open_ended = literal.len() < name.len() && literal.starts_with(b"__key");
    [b"__keyspace@", b"__keyevent@"].iter().any(|prefix| {
        literal.starts_with(*prefix) || (is_open_ended && prefix.starts_with(&literal))
    })
}

fn confirmation(command: &'static str, name: Option<Bytes>, count: usize) -> RedisReply {
    RedisReply::Push(vec![
        RedisReply::text(command),
        RedisReply::bytes_or_null(name),
        RedisReply::Number(count as i64),
    ])
}

/// Returns the reply to `PUBLISH`: the number of receivers.
pub(super) async fn publish_reply(published: Result<PublishReceipt, RedisReply>) -> RedisReply {
    match published {
        Ok(receipt) => RedisReply::Number(receipt.count().await as i64),
        Err(refused) => refused,
    }
}

/// Publishes the messages of scripts that have run.
pub(super) async fn publish_committed(
    port: &RedisPort,
    published: Vec<Published>,
    deadline: Option<Instant>,
) {
    let mut receipts = Vec::with_capacity(published.len());
    for Published { database, channel, payload } in published {
        let [channel, payload] = [channel, payload].map(|part| Bytes::copy_from_slice(&part));
        receipts.push(port.pubsub.publish_committed(&Message { database, channel, payload }).await);
    }
    let delivered = async {
        for receipt in receipts {
            receipt.count().await;
        }
    };
    match deadline {
        Some(deadline) => drop(timeout_at(deadline, delivered).await),
        None => delivered.await,
    }
}

impl Session {
    /// Runs any Pub/Sub command except `PUBLISH`. `name` is in upper case.
    pub(super) async fn pubsub(
        &mut self,
        port: &RedisPort,
        name: &[u8],
        args: &[Bytes],
    ) -> Result<RedisReply, RedisReply> {
        match name {
            b"SUBSCRIBE" => self.subscribe(port, "subscribe", &args[1..]).await,
            b"PSUBSCRIBE" => self.subscribe(port, "psubscribe", &args[1..]).await,
            b"UNSUBSCRIBE" => Ok(self.unsubscribe(port, "unsubscribe", &args[1..])),
            b"PUNSUBSCRIBE" => Ok(self.unsubscribe(port, "punsubscribe", &args[1..])),
            _ => self.pubsub_info(port, args).await,
        }
    }

    /// Returns whether only subscription commands are allowed, because in RESP2 a subscriber could
    /// not distinguish other replies from messages.
    pub(super) fn is_subscriber_only(&self) -> bool {
        !self.resp3 && self.subscriber.is_some()
    }

    /// Rejects commands that are not allowed in the connection's current state.
    pub(super) fn check_context(&self, command: &str) -> Result<(), RedisReply> {
        if self.queue.is_some() && is_subscription(command) {
            return Err(error("ERR Command not allowed inside a transaction"));
        }
        if self.is_subscriber_only()
            && !is_subscription(command)
            && !["ping", "quit", "reset"].contains(&command)
        {
            return Err(error(format!(
                "ERR Can't execute '{command}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
                 this context"
            )));
        }
        Ok(())
    }

    fn authorize_pubsub(
        &self,
        port: &RedisPort,
        command: &'static str,
        rights: Rights,
    ) -> Result<(), RedisReply> {
        match port.access.is_open() {
            true => Ok(()),
            false => self.client_auth.authorize(&port.access, command, (self.database, rights)),
        }
    }

    /// Returns a bit mask of the databases that the client may read.
    fn readable_databases(&self, port: &RedisPort) -> u16 {
        let all = 0..DATABASES.len() as u8;
        all.filter(|database| self.client_auth.may_read(&port.access, *database))
            .map(|database| 1 << database)
            .sum()
    }

    pub(super) async fn publish(
        &mut self,
        port: &RedisPort,
        args: &[Bytes],
    ) -> Result<PublishReceipt, RedisReply> {
        self.authorize_pubsub(port, "publish", Rights::WRITE)?;
        self.retries.check()?;
        if args[2].len() > port.value_max_bytes {
            return Err(value_too_long(port.value_max_bytes));
        }
        let (channel, payload) = (name(&args[1])?, Bytes::copy_from_slice(&args[2]));
        port.pubsub.wait_until_serving(self.arrived).await?;
        self.admit_own(port, true)?;
        Ok(port.pubsub.publish(&Message { database: self.database, channel, payload }).await?)
    }

    async fn subscribe(
        &mut self,
        port: &RedisPort,
        command: &'static str,
        names: &[Bytes],
    ) -> Result<RedisReply, RedisReply> {
        self.authorize_pubsub(port, command, Rights::READ)?;
        port.pubsub.wait_until_serving(self.arrived).await?;
        let is_pattern = command.starts_with('p');
        let topics = names.iter().map(|text| Ok(Topic { is_pattern, name: name(text)? }));
        let topics: Vec<Topic> = topics.collect::<Result<_, RedisReply>>()?;
        if topics.iter().any(is_for_keyspace_events) {
            return Err(error(unsupported::KEYSPACE_EVENTS));
        }
        let mut subscriber =
            self.subscriber.take().unwrap_or_else(|| Subscriber::new(&port.pubsub.hub));
        subscriber.set_readable(self.readable_databases(port));
        let counts = subscriber.subscribe(&topics, self.database);
        self.subscriber = Some(subscriber).filter(|subscriber| !subscriber.topics().is_empty());
        let counts = counts.ok_or_else(|| {
            error("ERR a node is limited to 32 MiB of subscriptions and 10,000 patterns. try: another node")
        })?;
        port.pubsub.announce().await;
        self.subscriber.iter().for_each(Subscriber::confirm);
        let confirm =
            |(topic, count): (Topic, usize)| confirmation(command, Some(topic.name), count);
        Ok(RedisReply::Multiple(topics.into_iter().zip(counts).map(confirm).collect()))
    }

    /// `UNSUBSCRIBE` and `PUNSUBSCRIBE`; without names, from all channels or all patterns.
    fn unsubscribe(
        &mut self,
        port: &RedisPort,
        command: &'static str,
        names: &[Bytes],
    ) -> RedisReply {
        let is_pattern = command.starts_with('p');
        let mut topics =
            Vec::from_iter(names.iter().map(|name| Topic { is_pattern, name: name.clone() }));
        let subscribed = self.subscriber.iter().flat_map(Subscriber::topics);
        if topics.is_empty() {
            topics.extend(subscribed.filter(|topic| topic.is_pattern == is_pattern).cloned());
        }
        let remaining = |session: &Self| {
            session.subscriber.as_ref().map_or(0, |subscriber| subscriber.topics().len())
        };
        if topics.is_empty() {
            return confirmation(command, None, remaining(self));
        }
        let mut confirmations = Vec::new();
        for topic in topics {
            self.subscriber.iter_mut().for_each(|subscriber| subscriber.unsubscribe(&topic));
            confirmations.push(confirmation(command, Some(topic.name), remaining(self)));
        }
        // Messages published earlier must precede the confirmations.
        let mut replies = Vec::from_iter(std::iter::from_fn(|| self.next_message(port)));
        replies.append(&mut confirmations);
        self.subscriber.take_if(|subscriber| subscriber.topics().is_empty());
        port.pubsub.retract();
        RedisReply::Multiple(replies)
    }

    /// Ends all subscriptions without a confirmation.
    pub fn end_subscriptions(&mut self, port: &RedisPort) {
        if self.subscriber.take().is_some() {
            port.pubsub.retract();
        }
    }

    /// `PUBSUB`, which reports on the whole cluster.
    async fn pubsub_info(
        &self,
        port: &RedisPort,
        args: &[Bytes],
    ) -> Result<RedisReply, RedisReply> {
        self.authorize_pubsub(port, "pubsub", Rights::READ)?;
        port.pubsub.wait_until_serving(self.arrived).await?;
        let count = |selector| port.pubsub.count(selector, self.readable_databases(port));
        Ok(match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
            (b"CHANNELS", pattern @ ([] | [_])) => {
                let pattern = name(pattern.first().map_or(b"*", |pattern| pattern))?;
                RedisReply::List(
                    count(TopicSelector::Matching(pattern))
                        .await
                        .into_keys()
                        .map(RedisReply::Bytes)
                        .collect(),
                )
            }
            (b"NUMSUB", names) => {
                let distinct = std::collections::BTreeSet::from_iter(names.iter().cloned());
                let counts = count(TopicSelector::Channels(distinct.into_iter().collect())).await;
                let pair = |name: &Bytes| {
                    [
                        RedisReply::Bytes(name.clone()),
                        RedisReply::Number(counts.get(name).map_or(0, |count| *count as i64)),
                    ]
                };
                RedisReply::List(names.iter().flat_map(pair).collect())
            }
            (b"NUMPAT", []) => {
                RedisReply::Number(count(TopicSelector::Patterns).await.len() as i64)
            }
            _ => {
                return Err(error("ERR unknown subcommand. Try PUBSUB CHANNELS, NUMSUB or NUMPAT"));
            }
        })
    }

    /// Returns the client's next message. If the client has lost the right to read it, returns an
    /// error and closes the connection, so that the client does not wait forever.
    fn next_message(&mut self, port: &RedisPort) -> Option<RedisReply> {
        let subscriber = self.subscriber.as_ref()?;
        let Some(delivery) = subscriber.next_message() else {
            self.should_close |= subscriber.is_closed();
            return None;
        };
        let Message { database, channel, payload } = delivery.message().clone();
        if !self.client_auth.may_read(&port.access, database) {
            self.end_subscriptions(port);
            self.should_close = true;
            return Some(error(
                "NOPERM this user may no longer read the database of a subscription",
            ));
        }
        let kind = if delivery.pattern.is_some() { &b"pmessage"[..] } else { b"message" };
        let words = [
            Some(Bytes::from_static(kind)),
            delivery.pattern.clone(),
            Some(channel),
            Some(payload),
        ];
        Some(RedisReply::Push(words.into_iter().flatten().map(RedisReply::Bytes).collect()))
    }

    /// Appends waiting messages to `out` until it holds `max_bytes`.
    pub fn push_messages(&mut self, port: &RedisPort, out: &mut ReplyBuffer, max_bytes: usize) {
        while out.unsent() < max_bytes
            && let Some(message) = self.next_message(port)
        {
            out.add(&message, self.resp3);
        }
    }
}
