//! A worker's connection limit, with eviction of idle connections.
//!
//! At the limit, the longest-idle connection is closed to admit a new one, so unused connections
//! cannot lock clients out. If none has been idle for a second, the new connection is rejected.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use super::connection::Shared;

/// Connections beyond the bound while as many, told to make room, have not gone yet.
pub const LEAVING_MAX: usize = 64;
/// A connection that asked for something within this time makes room for nobody, and is not closed unasked.
pub(super) const USED_WITHIN: Duration = Duration::from_secs(1);

/// The connections that count towards the bound.
#[derive(Default)]
pub(super) struct Open {
    connections: RefCell<BTreeMap<u64, Rc<Shared>>>,
    leaving: Cell<usize>,
    next: Cell<u64>,
    /// Until then nobody will have rested for long enough.
    full_until: Cell<Option<Instant>>,
}

impl Open {
    pub(super) fn count(&self) -> usize {
        self.connections.borrow().len()
    }

    /// Whether one more may come; at the bound, whether another makes room for it.
    pub(super) fn has_room(&self, most: usize) -> bool {
        let open = self.connections.borrow();
        if open.len() < most + self.leaving.get() {
            return true;
        }
        if self.leaving.get() >= LEAVING_MAX {
            return false;
        }
        let now = Instant::now();
        if self.full_until.get().is_some_and(|until| now < until) {
            return false;
        }
        let waiting = open.values().filter_map(|one| Some((one.waits_since()?, one)));
        let longest = waiting.min_by_key(|(since, _)| *since);
        let Some((_, leaves)) = longest.filter(|(since, _)| now - *since >= USED_WITHIN) else {
            let rested = longest.map_or(now, |(since, _)| since) + USED_WITHIN;
            self.full_until.set(Some(rested));
            return false;
        };
        self.leaving.set(self.leaving.get() + 1);
        leaves.leave();
        true
    }
}

/// A connection that counts towards the bound.
pub(super) struct Counted {
    open: Rc<Open>,
    number: u64,
    pub(super) shared: Rc<Shared>,
}

impl Counted {
    pub(super) fn new(open: &Rc<Open>, shared: Rc<Shared>) -> Self {
        let number = open.next.replace(open.next.get() + 1);
        open.connections.borrow_mut().insert(number, shared.clone());
        Self { open: open.clone(), number, shared }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.open.connections.borrow_mut().remove(&self.number);
        if self.shared.is_leaving() {
            self.open.leaving.set(self.open.leaving.get() - 1);
        }
    }
}
