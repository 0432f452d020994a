//! A worker's connection limit, with eviction of idle connections.
//!
//! At the limit, the longest-idle connection is closed to admit a new one, so unused connections
//! cannot lock clients out. If none has been idle for a second, the new connection is rejected.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use super::connection::ConnectionState;

/// How far the limit may be exceeded while evicted connections are still closing.
pub const EVICTING_MAX: usize = 64;
/// How long a connection must be idle before it may be evicted, or closed during shutdown without a
/// final response.
pub(super) const MIN_IDLE_TIME: Duration = Duration::from_secs(1);

/// The connections that count towards the limit.
#[derive(Default)]
pub(super) struct OpenConnections {
    connections: RefCell<BTreeMap<u64, Rc<ConnectionState>>>,
    evicting: Cell<usize>,
    next_id: Cell<u64>,
    /// No connection will have been idle long enough to evict before this time.
    full_until: Cell<Option<Instant>>,
}

impl OpenConnections {
    pub(super) fn count(&self) -> usize {
        self.connections.borrow().len()
    }

    /// Returns whether another connection may be accepted, evicting an idle one if at the limit.
    pub(super) fn try_make_room(&self, limit: usize) -> bool {
        let open = self.connections.borrow();
        if open.len() < limit + self.evicting.get() {
            return true;
        }
        if self.evicting.get() >= EVICTING_MAX {
            return false;
        }
        let now = Instant::now();
        if self.full_until.get().is_some_and(|until| now < until) {
            return false;
        }
        let waiting = open.values().filter_map(|state| Some((state.waiting_since()?, state)));
        let longest = waiting.min_by_key(|(since, _)| *since);
        let Some((_, victim)) = longest.filter(|(since, _)| now - *since >= MIN_IDLE_TIME) else {
            let evictable_at = longest.map_or(now, |(since, _)| since) + MIN_IDLE_TIME;
            self.full_until.set(Some(evictable_at));
            return false;
        };
        self.evicting.set(self.evicting.get() + 1);
        victim.evict();
        true
    }
}

/// Counts a connection towards the limit until dropped.
pub(super) struct TrackedConnection {
    open: Rc<OpenConnections>,
    id: u64,
    pub(super) state: Rc<ConnectionState>,
}

impl TrackedConnection {
    pub(super) fn new(open: &Rc<OpenConnections>, state: Rc<ConnectionState>) -> Self {
        let id = open.next_id.replace(open.next_id.get() + 1);
        open.connections.borrow_mut().insert(id, state.clone());
        Self { open: open.clone(), id, state }
    }
}

impl Drop for TrackedConnection {
    fn drop(&mut self) {
        self.open.connections.borrow_mut().remove(&self.id);
        if self.state.is_evicted() {
            self.open.evicting.set(self.open.evicting.get() - 1);
        }
    }
}
