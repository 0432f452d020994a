//! Watchers on every node follow keys through a round. They reach the newest state, and are never
//! told of a value that was not written or a delete that did not happen.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir_tests::load::http::{Answer, Ask};
use tokio::time::{Instant, sleep};

use super::client::Client;
use super::world::{Phase, World};
use crate::database::wait;

const CONTEXT: &str = "x-kvasir-context";
/// The `wait` of each request. A change whose notifications are lost is found at its end.
const WAIT: Duration = Duration::from_secs(10);

/// How a key comes to its end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Delete,
    Expiry,
    Rename,
    /// Of a bucket of its own, which keeps siblings.
    Clear,
}

struct Watched {
    key: String,
    path: String,
    /// Its values are the numbers up to this one.
    version: Cell<u64>,
    may_be_gone: Cell<bool>,
    /// What each node's watcher was last told; None for 404.
    told: RefCell<Vec<Option<u64>>>,
}

pub struct Watches {
    /// The key that never changes.
    pub constant: String,
    /// That key, one that is overwritten, and one that ends.
    watched: [Watched; 3],
    ending: Ending,
}

impl Watches {
    pub async fn create(world: &World) -> Self {
        let ending = world.pick(&[Ending::Delete, Ending::Expiry, Ending::Rename, Ending::Clear]);
        let watched = [false, false, ending == Ending::Clear].map(|has_own_bucket| {
            let key = world.subject("watched");
            let bucket = if has_own_bucket { key.trim_end_matches(':') } else { "redis-0" };
            Watched {
                path: format!("/v1/kv/{bucket}/{key}"),
                key,
                version: Cell::new(0),
                may_be_gone: Cell::new(false),
                told: RefCell::new(vec![Some(0); world.hosts]),
            }
        });
        let client = Client::new(world).await;
        for Watched { path, .. } in &watched {
            let put = Ask { body: "0".into(), ..Ask::new(Method::PUT, path) };
            assert_eq!(client.http(world.host(), put).await.map(|put| put.status), Some(204));
        }
        Self { constant: watched[0].key.clone(), watched, ending }
    }

    pub async fn change(&self, phase: &Phase<'_>) {
        let endings = usize::from(!phase.is_healthy());
        let reads = async {
            sleep(phase.length * 3 / 4).await;
            join_all((0..phase.hosts).map(|host| self.read_constant(phase, host))).await;
        };
        tokio::join!(
            biased;
            phase.scatter(4, async || self.overwrite(phase, &phase.client).await),
            phase.scatter(endings, async || self.end(phase, &phase.client).await),
            reads,
        );
    }

    /// A plain read may miss the key, but then says that too few owners took part.
    async fn read_constant(&self, phase: &Phase<'_>, host: usize) {
        let Watched { key, path, .. } = &self.watched[0];
        let read = phase.client.http(host, Ask::new(Method::GET, path)).await;
        let Some(read) = read.filter(|read| read.status == 404) else { return };
        let owners = read.header("x-kvasir-owners");
        phase.history.count("reads that reached no owner", owners == Some("0/3"));
        if !matches!(owners, Some("0/3" | "1/3")) {
            let promise = "a read by a majority of the owners sees every acknowledged write";
            phase.history.broken(promise, key, format!("404 on node {host}, owners: {owners:?}"));
        }
    }

    async fn overwrite(&self, world: &World, client: &Client<'_>) {
        let Watched { key, version, .. } = &self.watched[1];
        version.set(version.get() + 1);
        client.ask(world.host(), format!("SET {key} {}", version.get())).await;
    }

    async fn end(&self, world: &World, client: &Client<'_>) {
        let (Watched { key, may_be_gone, .. }, host) = (&self.watched[2], world.host());
        may_be_gone.set(true);
        match self.ending {
            Ending::Delete => _ = client.ask(host, format!("DEL {key}")).await,
            Ending::Expiry => _ = client.ask(host, format!("PEXPIRE {key} 300")).await,
            Ending::Rename => _ = client.ask(host, format!("RENAME {key} {key}new")).await,
            Ending::Clear => {
                let path = format!("/v1/buckets/{}/clear", key.trim_end_matches(':'));
                client.http(host, Ask::new(Method::POST, path)).await;
            }
        }
    }

    /// Watches from every node while `phases` run. These leave the cluster healthy.
    pub async fn follow_during(&self, world: &World, phases: impl Future<Output = ()>) {
        let watchers = self
            .watched
            .iter()
            .flat_map(|watched| (0..world.hosts).map(move |host| watched.follow(world, host)));
        tokio::select! {
            biased;
            () = async { phases.await; self.finish(world).await } => {}
            _ = join_all(watchers) => unreachable!("a watcher does not end"),
        }
    }

    /// Gives each key a state that is certain, and waits until every watcher has reached it.
    async fn finish(&self, world: &World) {
        let client = Client::new(world).await;
        self.overwrite(world, &client).await;
        let read = client.http(world.host(), Ask::new(Method::GET, &self.watched[2].path)).await;
        if read.is_none_or(|read| read.status != 404) {
            self.end(world, &client).await;
        }
        let until = Instant::now() + WAIT + Duration::from_secs(2);
        for Watched { key, version, may_be_gone, told, .. } in &self.watched {
            let newest = (!may_be_gone.get()).then(|| version.get());
            while told.borrow().iter().any(|told| *told != newest) {
                if Instant::now() > until {
                    let detail =
                        format!("is {newest:?}, but the watchers have {:?}", told.borrow());
                    world.history.broken("a watcher reaches the newest state", key, detail);
                    break;
                }
                sleep(Duration::from_millis(200)).await;
            }
        }
    }
}

impl Watched {
    /// Repeats the request as the manual says: with the context and `ETag` of the last state.
    async fn follow(&self, world: &World, host: usize) {
        let (client, mut last) = (Client::new(world).await, None::<Answer>);
        loop {
            let mut ask = Ask::new(Method::GET, &self.path);
            if let Some(last) = &last {
                ask.path += &format!("?wait={}s", WAIT.as_secs());
                for (from, to) in [(CONTEXT, CONTEXT), ("etag", "if-none-match")] {
                    ask.headers.extend(last.header(from).map(|value| (to, value.to_string())));
                }
            }
            match client.http(host, ask).await {
                Some(answer) if answer.status == 304 => {}
                Some(answer) if matches!(answer.status, 200 | 404) => {
                    self.judge(world, host, &answer);
                    last = Some(answer);
                }
                Some(answer) if !matches!(answer.status, 503 | 504) => {
                    let promise = "a watch fails only with 503 or 504";
                    world.history.broken(promise, &self.key, answer.text());
                    wait(1).await;
                }
                _ => wait(1).await,
            }
        }
    }

    fn judge(&self, world: &World, host: usize, answer: &Answer) {
        let history = &world.history;
        let told = (answer.status == 200).then(|| answer.text().parse().unwrap_or(u64::MAX));
        let before = std::mem::replace(&mut self.told.borrow_mut()[host], told);
        match told {
            None if self.may_be_gone.get() => history.count("deletes told to watchers", true),
            None => {
                let promise = "a watcher is never told of a delete that did not happen";
                history.broken(promise, &self.key, format!("404 on node {host}"));
            }
            Some(version) if version > self.version.get() => {
                let promise = "a watcher is told only of values that were written";
                history.broken(promise, &self.key, format!("{} on node {host}", answer.text()));
            }
            Some(_) => history.count("changes told to watchers", told != before),
        }
    }
}
