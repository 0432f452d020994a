//! `FLUSHDB` of database 1, once in each phase: nothing comes back, and later writes are kept.

use std::cell::RefCell;
use std::collections::BTreeSet;

use super::client::{Batch, Client, Outcome};
use super::faults::Fault;
use super::world::{Phase, World};
use crate::database::MANY;

/// How a history marks the requests for database 1.
const SUBJECT: &str = "/1 ";

#[derive(Default)]
pub struct Clears {
    /// The keys that the next audit must find.
    required: RefCell<BTreeSet<String>>,
    /// Those that it may find, the required ones included.
    allowed: RefCell<BTreeSet<String>>,
    /// Those whose write or delete failed, which may take effect late.
    doubtful: RefCell<BTreeSet<String>>,
}

/// Rises with each clear through the cluster document.
async fn incarnation(world: &World) -> Option<u64> {
    let cluster = world.cluster.lock().await;
    let documents = (0..world.hosts).filter_map(|host| cluster.document(host));
    documents.map(|document| document.clears.incarnation(b"redis-1")).max()
}

impl Clears {
    /// Begins with a large database.
    pub async fn new(world: &World) -> Self {
        let clears = Self::default();
        clears.write(world, &Client::of_database(world, 1).await, MANY, true).await;
        clears
    }

    pub async fn run(&self, phase: &Phase<'_>) {
        let client = Client::of_database(phase, 1).await;
        phase.pause(0..phase.length.as_millis() as u64 * 2 / 3).await;
        let before = incarnation(phase).await;
        let outcome = client.ask(phase.host(), "FLUSHDB").await;
        let how = match incarnation(phase).await > before {
            true => "clears through the cluster document",
            false => "clears key by key",
        };
        if outcome != Outcome::Refused {
            self.required.take();
            let old = self.allowed.take();
            // With more unreachable nodes it deletes key by key, and misses what only those hold.
            if outcome.is("OK") && matches!(phase.fault, None | Some(Fault::Crash)) {
                phase.history.count(how, !old.is_empty());
            } else {
                self.doubtful.borrow_mut().extend(old);
            }
        }
        // At times so many that the clear under the next fault is of a large database.
        let last = if phase.is_healthy() && phase.random(0..4) == 0 { MANY } else { 2 };
        for count in [2, 2, last] {
            // A clear that failed may still take effect.
            self.write(phase, &client, count, outcome != Outcome::Unknown).await;
        }
    }

    async fn write(&self, world: &World, client: &Client<'_>, count: usize, is_kept: bool) {
        let prefix = world.subject("key");
        let keys = Vec::from_iter((0..count).map(|number| format!("{prefix}{number}")));
        let commands = Vec::from_iter(keys.iter().map(|key| format!("SET {key} 1")));
        let outcomes = client.send(world.host(), Batch::Pipeline, &commands).await;
        for (key, outcome) in keys.into_iter().zip(outcomes) {
            match outcome {
                Outcome::Answered(_) => {
                    self.required.borrow_mut().extend(is_kept.then(|| key.clone()));
                    self.allowed.borrow_mut().insert(key);
                }
                Outcome::Unknown => _ = self.doubtful.borrow_mut().insert(key),
                Outcome::Refused => {}
            }
        }
    }

    /// Lists the database, while the cluster is healthy and quiet.
    pub async fn audit(&self, world: &World) {
        let client = Client::of_database(world, 1).await;
        let listed = client.ask(world.host(), "KEYS *").await;
        let listed = listed.answer().unwrap_or_default().split_whitespace().map(str::to_string);
        let found = BTreeSet::from_iter(listed);
        if let Some(key) = self.required.borrow().difference(&found).next() {
            let promise = "a write after a clear is kept, and a refused clear deletes nothing";
            world.history.broken(promise, SUBJECT, format!("lacks {key}"));
        }
        let (allowed, doubtful) = (self.allowed.borrow(), self.doubtful.borrow());
        if let Some(key) = found.difference(&allowed).find(|key| !doubtful.contains(*key)) {
            world.history.broken("nothing comes back after a clear", SUBJECT, format!("has {key}"));
        }
    }
}
