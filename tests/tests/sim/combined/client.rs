//! A client that records its requests, and classifies replies as the manual's table of errors does.

use std::time::Duration;

use bytes::Bytes;
use kvasir_client::SendError;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::load::resp::Reply;
use kvasir_tests::load::{HttpClient, RedisClient};
use tokio::time::Instant;

use super::world::World;
use crate::sim::database::reply_text;

const TIMEOUT: Duration = Duration::from_secs(60);
pub const NO_SUCH_KEY: &str = "-ERR no such key";

/// Commands refer to these scripts by name, which keeps the history readable.
const SCRIPTS: &[(&str, &str)] = &[
    ("@call", "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"),
    (
        "@release",
        "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end \
         return redis.call('DEL', KEYS[1])",
    ),
    (
        "@exchange",
        "if (redis.call('GET', KEYS[1]) or 'nil') ~= ARGV[1] then return 0 end \
         redis.call('SET', KEYS[1], ARGV[2]) return 1",
    ),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The reply on one line; a null reply is empty.
    Replied(String),
    /// The command had no effect.
    Refused,
    /// The command may take effect at any time.
    Unknown,
}

impl Outcome {
    pub fn reply(&self) -> Option<&str> {
        match self {
            Self::Replied(reply) => Some(reply),
            _ => None,
        }
    }

    pub fn is(&self, expected: &str) -> bool {
        self.reply() == Some(expected)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BatchMode {
    Pipeline,
    Transaction,
}

/// A Redis and HTTP client. Concurrent calls use separate connections.
pub struct Client<'a> {
    world: &'a World,
    redis: RedisClient,
    http: HttpClient,
    database: u8,
    is_recorded: bool,
}

impl<'a> Client<'a> {
    pub async fn new(world: &'a World) -> Self {
        Self::for_database(world, 0).await
    }

    pub async fn for_database(world: &'a World, database: u8) -> Self {
        let cluster = world.cluster.lock().await;
        Self {
            world,
            redis: cluster.redis_client(TIMEOUT),
            http: cluster.client(TIMEOUT),
            database,
            is_recorded: true,
        }
    }

    /// Stops recording requests. Audits use this, because they would crowd every key's history.
    pub fn unrecorded(self) -> Self {
        Self { is_recorded: false, ..self }
    }

    pub async fn send_one(&self, host: usize, command: impl Into<String>) -> Outcome {
        self.send(host, BatchMode::Pipeline, &[command.into()]).await.remove(0)
    }

    /// Sends the commands together. Each command's arguments are separated by spaces.
    pub async fn send(&self, host: usize, batch: BatchMode, commands: &[String]) -> Vec<Outcome> {
        let mut lines = commands.to_vec();
        if batch == BatchMode::Transaction {
            lines = [&["MULTI".to_string()], commands, &["EXEC".to_string()]].concat();
        }
        let select = format!("SELECT {}", self.database);
        let request =
            Vec::from_iter([&select].into_iter().chain(&lines).map(|line| parse_command(line)));
        let start = Instant::now();
        let replies = match self.redis.send(&format!("n{host}:6379"), &request).await {
            Ok(replies) if batch == BatchMode::Transaction => match Reply::last_of(replies) {
                Some(Reply::Array(replies)) => replies.iter().map(reply_text).collect(),
                other => vec![reply_text(&other.expect("a reply to EXEC")); commands.len()],
            },
            Ok(replies) => replies[1..].iter().map(reply_text).collect(),
            Err(SendError::NotSent(error)) => {
                vec![format!("-TRYAGAIN not sent: {error}"); commands.len()]
            }
            Err(error) => vec![format!("-UNKNOWN {error:?}"); commands.len()],
        };
        let history = &self.world.history;
        history.count("transactions", batch == BatchMode::Transaction);
        if self.is_recorded {
            let at = format!("n{host}/{}", self.database);
            history.record_request(start, format!("{at} {} -> {replies:?}", lines.join("; ")));
        }
        commands.iter().zip(replies).map(|(command, reply)| self.classify(command, reply)).collect()
    }

    fn classify(&self, command: &str, reply: String) -> Outcome {
        let history = &self.world.history;
        if !reply.starts_with('-') || reply == NO_SUCH_KEY || reply.parse::<i64>().is_ok() {
            history.count("scripts", command.starts_with("EVAL"));
            return Outcome::Replied(reply);
        }
        let (is_refused, is_unknown) = (
            reply.starts_with("-TRYAGAIN") || reply.starts_with("-LOADING nothing was done"),
            reply.starts_with("-UNKNOWN"),
        );
        let key = command.split(' ').find(|word| word.contains(':')).unwrap_or(command);
        let subject = key.split_inclusive(':').next().unwrap_or(key);
        if !is_refused && !is_unknown {
            history.record_violation(
                "a valid command fails only with TRYAGAIN or UNKNOWN",
                subject,
                reply,
            );
        } else if self.world.is_healthy.get() {
            history.record_violation("a healthy cluster answers every command", subject, reply);
        }
        history.count("refused requests", is_refused);
        history.count("unknown outcomes", is_unknown);
        if is_refused { Outcome::Refused } else { Outcome::Unknown }
    }

    /// Sends an HTTP request. Returns `None` if the connection failed.
    pub async fn http(&self, host: usize, request: HttpRequest) -> Option<HttpResponse> {
        let (start, request_line) =
            (Instant::now(), format!("n{host} {} {}", request.method, request.path));
        let response = self.http.send(&format!("n{host}:8098"), request).await;
        let summary = match &response {
            Ok(response) => format!("{} {:.100}", response.status, response.text()),
            Err(error) => format!("{error:?}"),
        };
        self.world.history.record_request(start, format!("{request_line} -> {summary}"));
        response.ok()
    }
}

fn parse_command(command: &str) -> Vec<Bytes> {
    let source = |word| SCRIPTS.iter().find(|(name, _)| *name == word).map(|(_, source)| *source);
    command.split(' ').map(|word| Bytes::from(source(word).unwrap_or(word).to_string())).collect()
}
