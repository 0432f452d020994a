//! A client that records its requests, and classifies replies as the manual's table of errors does.

use std::time::Duration;

use bytes::Bytes;
use kvasir_client::Broken;
use kvasir_tests::load::http::{Answer, Ask};
use kvasir_tests::load::resp::Reply;
use kvasir_tests::load::{HttpClient, RedisClient};
use tokio::time::Instant;

use super::world::World;
use crate::database::text;

const TIMEOUT: Duration = Duration::from_secs(60);
pub const NO_SUCH_KEY: &str = "-ERR no such key";

/// Commands name these scripts, which keeps a history readable.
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
    Answered(String),
    /// It had no effect.
    Refused,
    /// It may take effect, at any time.
    Unknown,
}

impl Outcome {
    pub fn answer(&self) -> Option<&str> {
        match self {
            Self::Answered(answer) => Some(answer),
            _ => None,
        }
    }

    pub fn is(&self, expected: &str) -> bool {
        self.answer() == Some(expected)
    }
}

/// How several commands are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Batch {
    Pipeline,
    Transaction,
}

/// Concurrent calls use separate connections.
pub struct Client<'a> {
    world: &'a World,
    redis: RedisClient,
    http: HttpClient,
    database: u8,
    is_recorded: bool,
}

impl<'a> Client<'a> {
    pub async fn new(world: &'a World) -> Self {
        Self::of_database(world, 0).await
    }

    pub async fn of_database(world: &'a World, database: u8) -> Self {
        let cluster = world.cluster.lock().await;
        Self {
            world,
            redis: cluster.redis_client(TIMEOUT),
            http: cluster.client(TIMEOUT),
            database,
            is_recorded: true,
        }
    }

    /// For audits, whose long requests would crowd the history of every key.
    pub fn unrecorded(self) -> Self {
        Self { is_recorded: false, ..self }
    }

    pub async fn ask(&self, host: usize, command: impl Into<String>) -> Outcome {
        self.send(host, Batch::Pipeline, &[command.into()]).await.remove(0)
    }

    /// Sends commands together. A command is its words, separated by spaces.
    pub async fn send(&self, host: usize, batch: Batch, commands: &[String]) -> Vec<Outcome> {
        let mut lines = commands.to_vec();
        if batch == Batch::Transaction {
            lines = [&["MULTI".to_string()], commands, &["EXEC".to_string()]].concat();
        }
        let select = format!("SELECT {}", self.database);
        let request = Vec::from_iter([&select].into_iter().chain(&lines).map(|line| words(line)));
        let start = Instant::now();
        let replies = match self.redis.ask(&format!("n{host}:6379"), &request).await {
            Ok(mut replies) if batch == Batch::Transaction => match replies.pop() {
                Some(Reply::List(replies)) => replies.iter().map(text).collect(),
                other => vec![text(&other.expect("a reply to EXEC")); commands.len()],
            },
            Ok(replies) => replies[1..].iter().map(text).collect(),
            Err(Broken::NotSent(why)) => vec![format!("-TRYAGAIN not sent: {why}"); commands.len()],
            Err(why) => vec![format!("-UNKNOWN {why:?}"); commands.len()],
        };
        let history = &self.world.history;
        history.count("transactions", batch == Batch::Transaction);
        if self.is_recorded {
            let at = format!("n{host}/{}", self.database);
            history.request(start, format!("{at} {} -> {replies:?}", lines.join("; ")));
        }
        commands.iter().zip(replies).map(|(command, reply)| self.classify(command, reply)).collect()
    }

    fn classify(&self, command: &str, reply: String) -> Outcome {
        let history = &self.world.history;
        if !reply.starts_with('-') || reply == NO_SUCH_KEY || reply.parse::<i64>().is_ok() {
            history.count("scripts", command.starts_with("EVAL"));
            return Outcome::Answered(reply);
        }
        let (is_refused, is_unknown) =
            (reply.starts_with("-TRYAGAIN"), reply.starts_with("-UNKNOWN"));
        let key = command.split(' ').find(|word| word.contains(':')).unwrap_or(command);
        let subject = key.split_inclusive(':').next().unwrap_or(key);
        if !is_refused && !is_unknown {
            history.broken("a valid command fails only with TRYAGAIN or UNKNOWN", subject, reply);
        } else if self.world.is_healthy.get() {
            history.broken("a healthy cluster answers every command", subject, reply);
        }
        history.count("refused requests", is_refused);
        history.count("unknown outcomes", is_unknown);
        if is_refused { Outcome::Refused } else { Outcome::Unknown }
    }

    /// None if the connection failed.
    pub async fn http(&self, host: usize, ask: Ask) -> Option<Answer> {
        let (start, request) = (Instant::now(), format!("n{host} {} {}", ask.method, ask.path));
        let answer = self.http.ask(&format!("n{host}:8098"), ask).await;
        let shown = match &answer {
            Ok(answer) => format!("{} {:.100}", answer.status, answer.text()),
            Err(why) => format!("{why:?}"),
        };
        self.world.history.request(start, format!("{request} -> {shown}"));
        answer.ok()
    }
}

fn words(command: &str) -> Vec<Bytes> {
    let source = |word| SCRIPTS.iter().find(|(name, _)| *name == word).map(|(_, source)| *source);
    command.split(' ').map(|word| Bytes::from(source(word).unwrap_or(word).to_string())).collect()
}
