//! Watchers on every node follow keys through a healthy and a faulty phase. They reach the newest
//! state, and never see a value that was not written or a delete that did not happen.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use tokio::time::{Instant, sleep};

use super::client::Client;
use super::world::{Phase, World};
use crate::sim::database::sleep_secs;

const CONTEXT: &str = "x-kvasir-context";
/// The `wait` of each request. A change whose notifications are lost is found when the wait ends.
const WAIT: Duration = Duration::from_secs(10);

/// How a key is removed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Removal {
    Delete,
    Expiry,
    Rename,
    /// The key has its own bucket in `siblings` mode, which is cleared.
    Clear,
}

struct WatchedKey {
    key: String,
    path: String,
    /// The newest value. All written values are numbers up to this one.
    version: Cell<u64>,
    may_be_removed: Cell<bool>,
    /// The last value that each node's watcher received, or `None` for a 404.
    last_seen: RefCell<Vec<Option<u64>>>,
}

pub struct Watches {
    /// The key that never changes.
    pub constant: String,
    /// The constant key, a key that is overwritten, and a key that is removed.
    watched: [WatchedKey; 3],
    removal: Removal,
}

impl Watches {
    pub async fn create(world: &World) -> Self {
        let removal =
            world.pick(&[Removal::Delete, Removal::Expiry, Removal::Rename, Removal::Clear]);
        let watched = [false, false, removal == Removal::Clear].map(|has_own_bucket| {
            let key = world.new_subject("watched");
            let bucket = if has_own_bucket { key.trim_end_matches(':') } else { "redis-0" };
            WatchedKey {
                path: format!("/v1/kv/{bucket}/{key}"),
                key,
                version: Cell::new(0),
                may_be_removed: Cell::new(false),
                last_seen: RefCell::new(vec![Some(0); world.hosts]),
            }
        });
        let client = Client::new(world).await;
        for WatchedKey { path, .. } in &watched {
            let put = HttpRequest { body: "0".into(), ..HttpRequest::new(Method::PUT, path) };
            assert_eq!(
                client.http(world.random_host(), put).await.map(|put| put.status),
                Some(204)
            );
        }
        Self { constant: watched[0].key.clone(), watched, removal }
    }

    pub async fn change(&self, phase: &Phase<'_>) {
        let removals = usize::from(!phase.is_healthy());
        let reads = async {
            sleep(phase.length * 3 / 4).await;
            join_all((0..phase.hosts).map(|host| self.read_constant(phase, host))).await;
        };
        tokio::join!(
            biased;
            phase.scatter(4, async || self.overwrite(phase, &phase.client).await),
            phase.scatter(removals, async || self.remove(phase, &phase.client).await),
            reads,
        );
    }

    /// Reads the constant key. A read may fail, but never miss it.
    async fn read_constant(&self, phase: &Phase<'_>, host: usize) {
        let WatchedKey { key, path, .. } = &self.watched[0];
        let read = phase.client.http(host, HttpRequest::new(Method::GET, path)).await;
        let Some(read) = read else { return };
        phase.history.count("reads that reached too few owners", read.status == 503);
        if read.status == 404 {
            let guarantee = "an unreachable key is not reported as missing";
            let detail =
                format!("404 on node {host}, owners: {:?}", read.header("x-kvasir-owners"));
            phase.history.record_violation(guarantee, key, detail);
        }
    }

    async fn overwrite(&self, world: &World, client: &Client<'_>) {
        let WatchedKey { key, version, .. } = &self.watched[1];
        version.set(version.get() + 1);
        client.send_one(world.random_host(), format!("SET {key} {}", version.get())).await;
    }

    async fn remove(&self, world: &World, client: &Client<'_>) {
        let (WatchedKey { key, may_be_removed, .. }, host) =
            (&self.watched[2], world.random_host());
        may_be_removed.set(true);
        match self.removal {
            Removal::Delete => _ = client.send_one(host, format!("DEL {key}")).await,
            Removal::Expiry => _ = client.send_one(host, format!("PEXPIRE {key} 300")).await,
            Removal::Rename => _ = client.send_one(host, format!("RENAME {key} {key}new")).await,
            Removal::Clear => {
                let path = format!("/v1/buckets/{}/clear", key.trim_end_matches(':'));
                client.http(host, HttpRequest::new(Method::POST, path)).await;
            }
        }
    }

    /// Watches from every node while `phases` runs. `phases` must leave the cluster healthy.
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

    /// Puts each key into a known state, and waits until every watcher has reached it.
    async fn finish(&self, world: &World) {
        let client = Client::new(world).await;
        self.overwrite(world, &client).await;
        let read = client
            .http(world.random_host(), HttpRequest::new(Method::GET, &self.watched[2].path))
            .await;
        if read.is_none_or(|read| read.status != 404) {
            self.remove(world, &client).await;
        }
        let deadline = Instant::now() + WAIT + Duration::from_secs(2);
        for WatchedKey { key, version, may_be_removed, last_seen, .. } in &self.watched {
            let newest = (!may_be_removed.get()).then(|| version.get());
            while last_seen.borrow().iter().any(|last_seen| *last_seen != newest) {
                if Instant::now() > deadline {
                    let detail =
                        format!("is {newest:?}, but the watchers have {:?}", last_seen.borrow());
                    world.history.record_violation(
                        "a watcher reaches the newest state",
                        key,
                        detail,
                    );
                    break;
                }
                sleep(Duration::from_millis(200)).await;
            }
        }
    }
}

impl WatchedKey {
    /// Watches forever, sending the last response's context and `ETag` as the manual describes.
    async fn follow(&self, world: &World, host: usize) {
        let (client, mut last) = (Client::new(world).await, None::<HttpResponse>);
        loop {
            let mut request = HttpRequest::new(Method::GET, &self.path);
            if let Some(last) = &last {
                request.path += &format!("?wait={}s", WAIT.as_secs());
                for (from, to) in [(CONTEXT, CONTEXT), ("etag", "if-none-match")] {
                    request.headers.extend(last.header(from).map(|value| (to, value.to_string())));
                }
            }
            match client.http(host, request).await {
                Some(response) if response.status == 304 => {}
                Some(response) if matches!(response.status, 200 | 404) => {
                    self.check_response(world, host, &response);
                    last = Some(response);
                }
                Some(response) if !matches!(response.status, 503 | 504) => {
                    let guarantee = "a watch fails only with 503 or 504";
                    world.history.record_violation(guarantee, &self.key, response.text());
                    sleep_secs(1).await;
                }
                _ => sleep_secs(1).await,
            }
        }
    }

    fn check_response(&self, world: &World, host: usize, response: &HttpResponse) {
        let history = &world.history;
        let observed =
            (response.status == 200).then(|| response.text().parse().unwrap_or(u64::MAX));
        let before = std::mem::replace(&mut self.last_seen.borrow_mut()[host], observed);
        match observed {
            None if self.may_be_removed.get() => history.count("deletes seen by watchers", true),
            None => {
                let guarantee = "a watcher never sees a delete that did not happen";
                history.record_violation(guarantee, &self.key, format!("404 on node {host}"));
            }
            Some(version) if version > self.version.get() => {
                let guarantee = "a watcher sees only values that were written";
                history.record_violation(
                    guarantee,
                    &self.key,
                    format!("{} on node {host}", response.text()),
                );
            }
            Some(_) => history.count("changes seen by watchers", observed != before),
        }
    }
}
