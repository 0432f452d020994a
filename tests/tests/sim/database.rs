//! A simulated cluster as one Redis database, for the tests of counts, clears and expiry.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use kvasir::planted::Planted;
use kvasir_tests::load::http::{Answer, Ask};
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::Sim;
use serde_json::Value;

/// Too many keys to be listed by DBSIZE, or deleted one by one by FLUSHDB.
pub const MANY: usize = 1_100;
const TIMEOUT: Duration = Duration::from_secs(120);

pub struct Database(Sim);

impl Deref for Database {
    type Target = Sim;

    fn deref(&self) -> &Sim {
        &self.0
    }
}

impl DerefMut for Database {
    fn deref_mut(&mut self) -> &mut Sim {
        &mut self.0
    }
}

pub async fn wait(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// A reply as redis-cli would print it on one line; an error begins with `-`.
pub fn text(reply: &Reply) -> String {
    match reply {
        Reply::Word(word) => word.clone(),
        Reply::Error(error) => format!("-{error}"),
        Reply::Number(number) => number.to_string(),
        Reply::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Nothing => String::new(),
        Reply::List(items) => Vec::from_iter(items.iter().map(text)).join(" "),
    }
}

impl Database {
    /// The first `members` of the hosts, with three replicas of eight partitions.
    pub async fn new(
        seed: u64,
        (hosts, members): (usize, usize),
        sets: &[&str],
        planted: Planted,
    ) -> Self {
        let mut database = Self(Sim::new(seed, hosts, sets));
        (database.0.redis, database.0.planted) = (true, planted);
        database.form_some(members, Some(3)).await;
        wait(3).await;
        assert_eq!(database.ask(0, "DBSIZE").await, "0");
        wait(3).await;
        database
    }

    pub async fn pipeline(&self, host: usize, commands: &[String]) -> Vec<String> {
        let words = |command: &String| {
            command.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
        };
        match self
            .redis_client(TIMEOUT)
            .ask(&format!("n{host}:6379"), &Vec::from_iter(commands.iter().map(words)))
            .await
        {
            Ok(replies) => replies.iter().map(text).collect(),
            Err(error) => vec![format!("-UNKNOWN {error:?}"); commands.len()],
        }
    }

    pub async fn ask(&self, host: usize, command: &str) -> String {
        self.pipeline(host, &[command.to_owned()]).await.remove(0)
    }

    /// Runs a command for each number below `count` in the place of `#`. All must succeed.
    pub async fn each(&self, host: usize, count: usize, command: &str) -> Vec<String> {
        let commands =
            Vec::from_iter((0..count).map(|number| command.replace('#', &number.to_string())));
        let mut replies = Vec::new();
        for commands in commands.chunks(100) {
            replies.extend(self.pipeline(host, commands).await);
        }
        assert_eq!(replies.iter().find(|reply| reply.starts_with('-')), None, "{command:.40}");
        replies
    }

    pub async fn http(&self, host: usize, method: Method, path: &str, body: &str) -> Answer {
        let ask = Ask { body: body.to_owned().into(), ..Ask::new(method, path) };
        self.client(TIMEOUT).ask(&self.servers()[host], ask).await.expect("a response")
    }

    pub async fn json(&self, host: usize, method: Method, path: &str, body: &str) -> Value {
        let answer = self.http(host, method, path, body).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
        serde_json::from_slice(&answer.body).expect("JSON")
    }

    /// Cuts these hosts off from the others.
    pub fn split(&self, side: &[usize]) {
        let hosts = 0..self.servers().len();
        let links = hosts.clone().flat_map(|from| hosts.clone().map(move |to| (from, to)));
        self.cut_only(
            links.filter(|(from, to)| side.contains(from) != side.contains(to)).collect(),
        );
    }

    /// Of the database, as a host knows it.
    pub fn incarnation(&self, host: usize) -> u64 {
        self.document(host).expect("a document").clears.incarnation(b"redis-0")
    }
}
