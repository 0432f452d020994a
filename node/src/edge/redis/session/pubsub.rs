//! The Pub/Sub commands of a connection.
//!
//! As in Redis, channels are shared by all databases. Rights are those of databases: publishing takes the right to write in the
//! selected one, subscribing the right to read in it, and a client gets only what was published in databases that it may read.

use bytes::Bytes;
use kvasir_core::access::Rights;
use kvasir_core::limits::KEY_MAX_BYTES;
use kvasir_core::ring::DATABASES;

use super::super::codec::Answer;
use super::super::command::value_too_long;
use super::super::reply_buffer::Out;
use super::super::run::Port;
use super::super::unsupported;
use super::{Session, error};
use crate::coordinator::Coordinator;
use crate::pubsub::{Census, Message, Receipt, Refused, Subscriber, Topic};

impl From<Refused> for Answer {
    fn from(refused: Refused) -> Self {
        error(format!("TRYAGAIN nothing was done: {refused}"))
    }
}

/// Whether a command changes subscriptions.
fn is_subscription(command: &str) -> bool {
    command.ends_with("subscribe")
}

/// A copy, which does not keep the connection's buffer alive.
fn name(name: &[u8]) -> Result<Bytes, Answer> {
    match name.len() <= KEY_MAX_BYTES {
        true => Ok(Bytes::copy_from_slice(name)),
        false => {
            Err(error(format!("ERR a channel or pattern is limited to {KEY_MAX_BYTES} bytes")))
        }
    }
}

/// Whether a subscription is meant for keyspace notifications, and would wait forever.
fn is_for_keyspace_events(Topic { is_pattern, name }: &Topic) -> bool {
    let literal = if *is_pattern { crate::glob::beginning(name) } else { name.clone() };
    // As in `__key*__:*`.
    let is_open_ended = literal.len() < name.len() && literal.starts_with(b"__key");
    [b"__keyspace@", b"__keyevent@"].iter().any(|prefix| {
        literal.starts_with(*prefix) || (is_open_ended && prefix.starts_with(&literal))
    })
}

fn confirmation(command: &'static str, name: Option<Bytes>, count: usize) -> Answer {
    Answer::Push(vec![Answer::text(command), Answer::maybe(name), Answer::Number(count as i64)])
}

/// The answer to `PUBLISH`.
pub(super) async fn receivers(published: Result<Receipt, Answer>) -> Answer {
    match published {
        Ok(receipt) => Answer::Number(receipt.count().await as i64),
        Err(refused) => refused,
    }
}

impl Session {
    /// Any command of Pub/Sub but `PUBLISH`. `name` is in capitals.
    pub(super) async fn pubsub<C: Coordinator + 'static>(
        &mut self,
        port: &Port<C>,
        name: &[u8],
        args: &[Bytes],
    ) -> Result<Answer, Answer> {
        match name {
            b"SUBSCRIBE" => self.subscribe(port, "subscribe", &args[1..]).await,
            b"PSUBSCRIBE" => self.subscribe(port, "psubscribe", &args[1..]).await,
            b"UNSUBSCRIBE" => Ok(self.unsubscribe(port, "unsubscribe", &args[1..])),
            b"PUNSUBSCRIBE" => Ok(self.unsubscribe(port, "punsubscribe", &args[1..])),
            _ => self.census(port, args).await,
        }
    }

    /// In RESP2, a subscriber could not tell other replies from messages.
    pub(super) fn is_only_subscriber(&self) -> bool {
        !self.resp3 && self.subscriber.is_some()
    }

    /// Refuses what the state of the connection does not allow.
    pub(super) fn check_context(&self, command: &str) -> Result<(), Answer> {
        if self.queue.is_some() && is_subscription(command) {
            return Err(error("ERR Command not allowed inside a transaction"));
        }
        if self.is_only_subscriber()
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

    fn may_use<C>(
        &self,
        port: &Port<C>,
        command: &'static str,
        rights: Rights,
    ) -> Result<(), Answer> {
        match port.access.is_open() {
            true => Ok(()),
            false => self.caller.may(&port.access, command, (self.database, rights)),
        }
    }

    /// The databases that the client may read, a bit for each.
    fn readable<C>(&self, port: &Port<C>) -> u16 {
        let all = 0..DATABASES.len() as u8;
        all.filter(|database| self.caller.may_read(&port.access, *database))
            .map(|database| 1 << database)
            .sum()
    }

    pub(super) async fn publish<C>(
        &self,
        port: &Port<C>,
        args: &[Bytes],
    ) -> Result<Receipt, Answer> {
        self.may_use(port, "publish", Rights::WRITE)?;
        if args[2].len() > port.value_max_bytes {
            return Err(value_too_long(port.value_max_bytes));
        }
        let (channel, payload) = (name(&args[1])?, Bytes::copy_from_slice(&args[2]));
        Ok(port.pubsub.publish(&Message { database: self.database, channel, payload }).await?)
    }

    /// `SUBSCRIBE` and `PSUBSCRIBE`.
    async fn subscribe<C: Coordinator + 'static>(
        &mut self,
        port: &Port<C>,
        command: &'static str,
        names: &[Bytes],
    ) -> Result<Answer, Answer> {
        self.may_use(port, command, Rights::READ)?;
        port.pubsub.check_serving()?;
        let is_pattern = command.starts_with('p');
        let topics = names.iter().map(|text| Ok(Topic { is_pattern, name: name(text)? }));
        let topics: Vec<Topic> = topics.collect::<Result<_, Answer>>()?;
        if topics.iter().any(is_for_keyspace_events) {
            return Err(error(unsupported::KEYSPACE_EVENTS));
        }
        let mut subscriber =
            self.subscriber.take().unwrap_or_else(|| Subscriber::new(&port.pubsub.hub));
        subscriber.set_readable(self.readable(port));
        let counts = subscriber.subscribe(&topics, self.database);
        self.subscriber = Some(subscriber).filter(|subscriber| !subscriber.topics().is_empty());
        let counts = counts.ok_or_else(|| {
            error("ERR a node is limited to 32 MiB of subscriptions and 10,000 patterns. try: another node")
        })?;
        port.pubsub.announce().await;
        let confirm =
            |(topic, count): (Topic, usize)| confirmation(command, Some(topic.name), count);
        Ok(Answer::Several(topics.into_iter().zip(counts).map(confirm).collect()))
    }

    /// `UNSUBSCRIBE` and `PUNSUBSCRIBE`; without names, from all channels or all patterns.
    fn unsubscribe<C>(&mut self, port: &Port<C>, command: &'static str, names: &[Bytes]) -> Answer {
        let is_pattern = command.starts_with('p');
        let mut topics =
            Vec::from_iter(names.iter().map(|name| Topic { is_pattern, name: name.clone() }));
        let own = self.subscriber.iter().flat_map(Subscriber::topics);
        if topics.is_empty() {
            topics.extend(own.filter(|topic| topic.is_pattern == is_pattern).cloned());
        }
        let left = |session: &Self| session.subscriber.as_ref().map_or(0, |one| one.topics().len());
        if topics.is_empty() {
            return confirmation(command, None, left(self));
        }
        let mut confirmations = Vec::new();
        for topic in topics {
            self.subscriber.iter_mut().for_each(|subscriber| subscriber.unsubscribe(&topic));
            confirmations.push(confirmation(command, Some(topic.name), left(self)));
        }
        // What was published before must not follow the confirmations.
        let mut answers = Vec::from_iter(std::iter::from_fn(|| self.next_message(port)));
        answers.append(&mut confirmations);
        self.subscriber.take_if(|subscriber| subscriber.topics().is_empty());
        port.pubsub.retract();
        Answer::Several(answers)
    }

    /// Ends all subscriptions without a confirmation.
    pub fn end_subscriptions<C>(&mut self, port: &Port<C>) {
        if self.subscriber.take().is_some() {
            port.pubsub.retract();
        }
    }

    /// `PUBSUB`: about the whole cluster.
    async fn census<C: Coordinator + 'static>(
        &self,
        port: &Port<C>,
        args: &[Bytes],
    ) -> Result<Answer, Answer> {
        self.may_use(port, "pubsub", Rights::READ)?;
        port.pubsub.check_serving()?;
        let count = |census| port.pubsub.count(census, self.readable(port));
        Ok(match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
            (b"CHANNELS", pattern @ ([] | [_])) => {
                let pattern = name(pattern.first().map_or(b"*", |pattern| pattern))?;
                Answer::List(
                    count(Census::Matching(pattern)).await.into_keys().map(Answer::Bytes).collect(),
                )
            }
            (b"NUMSUB", names) => {
                let distinct = std::collections::BTreeSet::from_iter(names.iter().cloned());
                let counts = count(Census::Channels(distinct.into_iter().collect())).await;
                let pair = |name: &Bytes| {
                    [
                        Answer::Bytes(name.clone()),
                        Answer::Number(counts.get(name).map_or(0, |count| *count as i64)),
                    ]
                };
                Answer::List(names.iter().flat_map(pair).collect())
            }
            (b"NUMPAT", []) => Answer::Number(count(Census::Patterns).await.len() as i64),
            _ => {
                return Err(error("ERR unknown subcommand. Try PUBSUB CHANNELS, NUMSUB or NUMPAT"));
            }
        })
    }

    /// The next message for the client. One that it may no longer read ends the connection, since it would otherwise wait
    /// without knowing.
    fn next_message<C>(&mut self, port: &Port<C>) -> Option<Answer> {
        let delivery = self.subscriber.as_ref()?.next_message()?;
        let Message { database, channel, payload } = delivery.message().clone();
        if !self.caller.may_read(&port.access, database) {
            self.end_subscriptions(port);
            self.ends = true;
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
        Some(Answer::Push(words.into_iter().flatten().map(Answer::Bytes).collect()))
    }

    /// Adds waiting messages to the replies, until those have so many bytes.
    pub fn push_messages<C>(&mut self, port: &Port<C>, out: &mut Out, up_to: usize) {
        while out.unsent() < up_to
            && let Some(message) = self.next_message(port)
        {
            out.add(&message, self.resp3);
        }
    }
}
