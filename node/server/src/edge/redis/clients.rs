//! The Redis connections of a node, as `CLIENT` lists, closes and unblocks them.
//!
//! Applications take all nodes for one server. So a [`ClientOrder`] goes to each of them, and the IDs of
//! their connections differ.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// An ID stays below 2^53, since JavaScript clients keep it in a float.
const FIRST_ID_BITS: u32 = 52;

/// What a session last said of itself.
#[derive(Clone)]
pub struct Details {
    pub name: Bytes,
    /// The name and the version of its library.
    pub library: [Bytes; 2],
    pub user: String,
    pub database: u8,
    pub resp3: bool,
    pub channels: usize,
    pub patterns: usize,
    /// The length of its open transaction.
    pub queued: Option<usize>,
    pub command: &'static str,
    pub active: Instant,
    pub is_blocked: bool,
    /// Present from `CLIENT UNBLOCK` until the session has taken it.
    pub unblock: Option<Unblock>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unblock {
    Timeout,
    Error,
}

pub struct Client {
    pub id: u64,
    address: String,
    local_address: String,
    opened: Instant,
    details: Mutex<Details>,
    is_killed: AtomicBool,
    waker: AtomicWaker,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Normal,
    Subscriber,
    /// A master or a replica, of which there are none.
    Replication,
}

/// A connection must meet all that is given.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Filter {
    pub ids: Option<Vec<u64>>,
    pub except: Option<u64>,
    pub address: Option<Bytes>,
    pub local_address: Option<Bytes>,
    pub users: Vec<Bytes>,
    pub kind: Option<Kind>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Action {
    List,
    Kill,
    Unblock(Unblock),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClientOrder(pub Action, pub Filter);

/// The number of connections that an order has reached, and the lines of those that it lists.
#[derive(Default, Serialize, Deserialize)]
pub struct Reached(pub u64, pub String);

#[derive(Default)]
pub struct Clients {
    last_id: AtomicU64,
    open: Mutex<BTreeMap<u64, Arc<Client>>>,
}

/// Keeps a connection listed.
pub struct Registration(Arc<Clients>, Arc<Client>);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Client {
    pub fn details(&self) -> MutexGuard<'_, Details> {
        lock(&self.details)
    }

    /// Also has `waker` woken by the next order for this connection.
    pub fn is_killed(&self, waker: &Waker) -> bool {
        self.waker.register(waker);
        self.is_killed.load(Relaxed)
    }

    /// Returns the line of Redis 7.2. Kvasir has no figures for its buffers.
    pub fn line(&self) -> String {
        let one = self.details().clone();
        let flags = [
            (one.channels + one.patterns > 0, 'P'),
            (one.queued.is_some(), 'x'),
            (one.is_blocked, 'b'),
        ];
        let flags = String::from_iter(
            flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)),
        );
        let [name, library, version] =
            [&one.name, &one.library[0], &one.library[1]].map(|word| String::from_utf8_lossy(word));
        let [age, idle] = [self.opened, one.active].map(|time| time.elapsed().as_secs());
        format!(
            "id={} addr={} laddr={} fd=-1 name={name} age={age} idle={idle} flags={} db={} sub={} \
             psub={} ssub=0 multi={} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 \
             oll=0 omem=0 tot-mem=0 events=r cmd={} user={} redir=-1 resp={} lib-name={library} \
             lib-ver={version}\n",
            self.id,
            self.address,
            self.local_address,
            if flags.is_empty() { "N" } else { &flags },
            one.database,
            one.channels,
            one.patterns,
            one.queued.map_or(-1, |length| length as i64),
            one.command,
            one.user,
            2 + u8::from(one.resp3),
        )
    }

    pub fn meets(&self, filter: &Filter) -> bool {
        let details = self.details();
        let kind =
            if details.channels + details.patterns > 0 { Kind::Subscriber } else { Kind::Normal };
        filter.ids.as_ref().is_none_or(|ids| ids.binary_search(&self.id).is_ok())
            && filter.except != Some(self.id)
            && filter.address.as_ref().is_none_or(|address| *address == self.address)
            && filter.local_address.as_ref().is_none_or(|address| *address == self.local_address)
            && filter.users.iter().all(|user| *user == details.user)
            && filter.kind.is_none_or(|wanted| wanted == kind)
    }

    /// Returns whether the action has had an effect.
    fn obey(&self, action: Action, lines: &mut String) -> bool {
        let has_effect = match action {
            Action::List => {
                lines.push_str(&self.line());
                return true;
            }
            Action::Kill => !self.is_killed.swap(true, Relaxed),
            Action::Unblock(how) => {
                let mut details = self.details();
                let was_blocked = std::mem::take(&mut details.is_blocked);
                details.unblock = details.unblock.or(was_blocked.then_some(how));
                was_blocked
            }
        };
        self.waker.wake();
        has_effect
    }
}

impl Clients {
    /// The IDs count from a random number.
    pub fn new(random: u64) -> Self {
        Self { last_id: (random >> (u64::BITS - FIRST_ID_BITS)).into(), open: Mutex::default() }
    }

    pub fn register(self: &Arc<Self>, address: &str, local_address: &str) -> Registration {
        let (name, library, channels, patterns, queued, unblock) = Default::default();
        let (id, opened) = (self.last_id.fetch_add(1, Relaxed) + 1, Instant::now());
        let details = Details {
            name,
            library,
            user: "default".to_string(),
            database: 0,
            resp3: false,
            channels,
            patterns,
            queued,
            command: "NULL",
            active: opened,
            is_blocked: false,
            unblock,
        };
        let client = Arc::new(Client {
            id,
            address: address.to_string(),
            local_address: local_address.to_string(),
            opened,
            details: Mutex::new(details),
            is_killed: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        });
        lock(&self.open).insert(id, client.clone());
        Registration(self.clone(), client)
    }

    pub fn carry_out(&self, ClientOrder(action, filter): &ClientOrder) -> Reached {
        let (all, mut lines) = (Vec::from_iter(lock(&self.open).values().cloned()), String::new());
        let open = all.iter().filter(|one| !one.is_killed.load(Relaxed) && one.meets(filter));
        Reached(open.filter(|one| one.obey(*action, &mut lines)).count() as u64, lines)
    }

    /// Carries out the encoded order of another node. Returns `None` if that is malformed.
    pub fn serve(&self, order: &[u8]) -> Option<Bytes> {
        postcard::to_vec(&self.carry_out(&postcard::from_bytes(order).ok()?)).ok().map(Bytes::from)
    }
}

impl std::fmt::Debug for Clients {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} connections", lock(&self.open).len())
    }
}

impl Deref for Registration {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.1
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.0.open).remove(&self.1.id);
    }
}
