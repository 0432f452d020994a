//! A simulated cluster as one Redis database, for the tests of counts, clears and expiry.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use kvasir::planted::Planted;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::Sim;
use serde_json::Value;

/// Enough keys that `DBSIZE` does not list them and `FLUSHDB` does not delete them one by one.
pub const MANY_KEYS: usize = 1_100;
const TIMEOUT: Duration = Duration::from_secs(120);

pub struct Database(pub Sim);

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

pub async fn sleep_secs(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// Gives a database local levels, at which its quorums are sloppy and its commands merge. In one data
/// center, they need as many replicas as the default levels.
pub async fn let_merge(sim: &Sim, database: u8) {
    let mut request = HttpRequest::new(Method::PUT, format!("/v1/buckets/redis-{database}"));
    request.body = r#"{"r": "local_quorum", "w": "local_quorum"}"#.into();
    let response = sim.client(TIMEOUT).send(&sim.servers()[0], request).await.expect("a response");
    assert_eq!(response.status, 200, "{}", response.text());
    sleep_secs(3).await;
}

/// Formats a reply on one line, as redis-cli would. An error begins with `-`.
pub fn reply_text(reply: &Reply) -> String {
    match reply {
        Reply::Simple(word) => word.clone(),
        Reply::Error(error) => format!("-{error}"),
        Reply::Number(number) => number.to_string(),
        Reply::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Null => String::new(),
        Reply::Array(items) => Vec::from_iter(items.iter().map(reply_text)).join(" "),
    }
}

impl Database {
    /// Forms a cluster from the first `members` hosts, with eight partitions and three replicas.
    pub async fn new(
        seed: u64,
        (hosts, members): (usize, usize),
        settings: &[&str],
        planted: Planted,
    ) -> Self {
        let mut database = Self(Sim::new(seed, hosts, settings));
        (database.0.redis, database.0.planted) = (true, planted);
        database.form_with_spares(members, Some(3)).await;
        sleep_secs(3).await;
        assert_eq!(database.command(0, "DBSIZE").await, "0");
        sleep_secs(3).await;
        database
    }

    pub async fn pipeline(&self, host: usize, commands: &[String]) -> Vec<String> {
        let words = |command: &String| {
            command.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
        };
        match self
            .redis_client(TIMEOUT)
            .send(&format!("n{host}:6379"), &Vec::from_iter(commands.iter().map(words)))
            .await
        {
            Ok(replies) => replies.iter().map(reply_text).collect(),
            Err(error) => vec![format!("-UNKNOWN {error:?}"); commands.len()],
        }
    }

    pub async fn command(&self, host: usize, command: &str) -> String {
        self.pipeline(host, &[command.to_owned()]).await.remove(0)
    }

    /// Runs `command` once for each number below `count`, with the number substituted for `#`.
    /// Asserts that all succeed.
    pub async fn for_each_number(&self, host: usize, count: usize, command: &str) -> Vec<String> {
        let commands =
            Vec::from_iter((0..count).map(|number| command.replace('#', &number.to_string())));
        let mut replies = Vec::new();
        for commands in commands.chunks(100) {
            replies.extend(self.pipeline(host, commands).await);
        }
        assert_eq!(replies.iter().find(|reply| reply.starts_with('-')), None, "{command:.40}");
        replies
    }

    pub async fn http(&self, host: usize, method: Method, path: &str, body: &str) -> HttpResponse {
        let request =
            HttpRequest { body: body.to_owned().into(), ..HttpRequest::new(method, path) };
        self.client(TIMEOUT).send(&self.servers()[host], request).await.expect("a response")
    }

    pub async fn json(&self, host: usize, method: Method, path: &str, body: &str) -> Value {
        let response = self.http(host, method, path, body).await;
        assert_eq!(response.status, 200, "{path}: {}", response.text());
        serde_json::from_slice(&response.body).expect("JSON")
    }

    /// Cuts these hosts off from the others.
    pub fn split(&self, side: &[usize]) {
        let hosts = 0..self.servers().len();
        let links = hosts.clone().flat_map(|from| hosts.clone().map(move |to| (from, to)));
        self.cut_only(
            links.filter(|(from, to)| side.contains(from) != side.contains(to)).collect(),
        );
    }

    /// Returns the database's incarnation according to this host's cluster document.
    pub fn incarnation(&self, host: usize) -> u64 {
        self.document(host).expect("a document").clears.incarnation(b"redis-0")
    }
}
