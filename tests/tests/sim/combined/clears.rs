//! Runs `FLUSHDB` on database 1 once in each phase. No key is resurrected, and later writes are
//! kept.

use std::cell::RefCell;
use std::collections::BTreeSet;

use super::client::{BatchMode, Client, Outcome};
use super::faults::Fault;
use super::world::{Phase, World};
use crate::sim::database::MANY_KEYS;

/// The substring that identifies requests for database 1 in the history.
const SUBJECT: &str = "/1 ";

#[derive(Default)]
pub struct Clears {
    /// The keys that the next audit must find.
    required: RefCell<BTreeSet<String>>,
    /// The keys that the next audit may find, including the required ones.
    allowed: RefCell<BTreeSet<String>>,
    /// The keys with a failed write or delete, which may still take effect.
    uncertain: RefCell<BTreeSet<String>>,
}

/// Returns database 1's highest incarnation on any node. A large database is cleared by raising its
/// incarnation in the cluster document, and a small one by deleting each key.
async fn incarnation(world: &World) -> Option<u64> {
    let cluster = world.cluster.lock().await;
    let documents = (0..world.hosts).filter_map(|host| cluster.document(host));
    documents.map(|document| document.clears.incarnation(b"redis-1")).max()
}

impl Clears {
    /// Fills the database with enough keys that the first clear goes through the cluster document.
    pub async fn new(world: &World) -> Self {
        let clears = Self::default();
        clears.write(world, &Client::for_database(world, 1).await, MANY_KEYS, true).await;
        clears
    }

    pub async fn run(&self, phase: &Phase<'_>) {
        let client = Client::for_database(phase, 1).await;
        phase.random_sleep(0..phase.length.as_millis() as u64 * 2 / 3).await;
        if phase.is_exact() {
            self.check_listing(phase, &client).await;
        }
        let before = incarnation(phase).await;
        let outcome = client.send_one(phase.random_host(), "FLUSHDB").await;
        let counter_name = match incarnation(phase).await > before {
            true => "clears through the cluster document",
            false => "clears key by key",
        };
        if outcome != Outcome::Refused {
            self.required.take();
            let old = self.allowed.take();
            // Under faults other than a single crash, the clear may fall back to deleting key by
            // key. With sloppy quorums, that misses keys that only unreachable nodes hold.
            if outcome.is("OK") && (phase.is_exact() || phase.fault == Some(Fault::Crash)) {
                phase.history.count(counter_name, !old.is_empty());
            } else {
                self.uncertain.borrow_mut().extend(old);
            }
        }
        // Sometimes write enough keys that the next clear, under a fault, is of a large database.
        let last = if phase.is_healthy() && phase.random(0..4) == 0 { MANY_KEYS } else { 2 };
        for count in [2, 2, last] {
            // A clear with an unknown outcome may still take effect and remove these keys.
            self.write(phase, &client, count, outcome != Outcome::Unknown).await;
        }
    }

    async fn write(&self, world: &World, client: &Client<'_>, count: usize, is_kept: bool) {
        let prefix = world.new_subject("key");
        let keys = Vec::from_iter((0..count).map(|number| format!("{prefix}{number}")));
        let commands = Vec::from_iter(keys.iter().map(|key| format!("SET {key} 1")));
        let outcomes = client.send(world.random_host(), BatchMode::Pipeline, &commands).await;
        for (key, outcome) in keys.into_iter().zip(outcomes) {
            match outcome {
                Outcome::Replied(_) => {
                    self.required.borrow_mut().extend(is_kept.then(|| key.clone()));
                    self.allowed.borrow_mut().insert(key);
                }
                Outcome::Unknown => _ = self.uncertain.borrow_mut().insert(key),
                Outcome::Refused => {}
            }
        }
    }

    /// Checks the database's keys. The cluster must be healthy and idle.
    pub async fn audit(&self, world: &World) {
        self.check_listing(world, &Client::for_database(world, 1).await).await;
    }

    /// A listing is right or fails. The client reports a failure in a healthy cluster.
    async fn check_listing(&self, world: &World, client: &Client<'_>) {
        let listed = client.send_one(world.random_host(), "KEYS *").await;
        let Some(listed) = listed.reply() else { return };
        let found = BTreeSet::from_iter(listed.split_whitespace().map(str::to_string));
        if let Some(key) = self.required.borrow().difference(&found).next() {
            let guarantee = "a write after a clear is kept, and a refused clear deletes nothing";
            world.history.record_violation(guarantee, SUBJECT, format!("lacks {key}"));
        }
        let (allowed, uncertain) = (self.allowed.borrow(), self.uncertain.borrow());
        if let Some(key) = found.difference(&allowed).find(|key| !uncertain.contains(*key)) {
            world.history.record_violation(
                "nothing comes back after a clear",
                SUBJECT,
                format!("has {key}"),
            );
        }
    }
}
