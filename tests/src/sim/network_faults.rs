//! Decides from a seed what happens to each frame between nodes, and keeps a hash of the decisions.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use kvasir::world::FrameAction;
use kvasir_core::id::NodeId;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

/// Rates and limits of network faults.
#[derive(Clone, Copy, Debug, Default)]
pub struct NetworkConditions {
    /// Dropped frames per thousand.
    pub loss_permille: u32,
    /// Duplicated frames per thousand.
    pub duplicate_permille: u32,
    /// The maximum delay. Each frame gets a random delay up to this.
    pub delay_ms: u64,
    /// Very late frames per thousand.
    pub late_permille: u32,
    /// The maximum delay of a very late frame.
    pub late_ms: u64,
}

impl NetworkConditions {
    /// Returns the maximum of each field.
    #[must_use]
    pub fn worst_of(self, other: Self) -> Self {
        Self {
            loss_permille: self.loss_permille.max(other.loss_permille),
            duplicate_permille: self.duplicate_permille.max(other.duplicate_permille),
            delay_ms: self.delay_ms.max(other.delay_ms),
            late_permille: self.late_permille.max(other.late_permille),
            late_ms: self.late_ms.max(other.late_ms),
        }
    }
}

struct State {
    conditions: NetworkConditions,
    hosts: BTreeMap<NodeId, usize>,
    cut: BTreeSet<(usize, usize)>,
    /// The size of the largest frame that each link delivers.
    max_frame_bytes: BTreeMap<(usize, usize), usize>,
    /// The extra delay of each link.
    lags: BTreeMap<(usize, usize), Duration>,
    rng: SmallRng,
    trace: u64,
    frames: u64,
    start: Instant,
}

/// The network faults of one simulation. Clones share state.
#[derive(Clone)]
pub struct NetworkFaults(Rc<RefCell<State>>);

impl NetworkFaults {
    pub fn new(seed: u64) -> Self {
        Self(Rc::new(RefCell::new(State {
            conditions: NetworkConditions::default(),
            hosts: BTreeMap::new(),
            cut: BTreeSet::new(),
            max_frame_bytes: BTreeMap::new(),
            lags: BTreeMap::new(),
            rng: SmallRng::seed_from_u64(seed),
            trace: 0xcbf2_9ce4_8422_2325,
            frames: 0,
            start: Instant::now(),
        })))
    }

    /// Sets the conditions for subsequent frames.
    pub fn set(&self, conditions: NetworkConditions) {
        self.0.borrow_mut().conditions = conditions;
    }

    /// Records which host a node runs on.
    pub fn register_node(&self, node: NodeId, host: usize) {
        self.0.borrow_mut().hosts.insert(node, host);
    }

    /// The host that a node is on, once it has started.
    pub fn host_of(&self, node: NodeId) -> Option<usize> {
        self.0.borrow().hosts.get(&node).copied()
    }

    /// Drops every frame from one host to another.
    pub fn cut(&self, from: usize, to: usize) {
        self.0.borrow_mut().cut.insert((from, to));
    }

    /// Drops frames larger than `bytes` from one host to another, so that a request for a large
    /// value gets through but its response does not.
    pub fn limit_frame_size(&self, from: usize, to: usize, bytes: usize) {
        self.0.borrow_mut().max_frame_bytes.insert((from, to), bytes);
    }

    /// Sets an extra delay for every frame from one host to another.
    pub fn set_lag(&self, from: usize, to: usize, lag: Duration) {
        self.0.borrow_mut().lags.insert((from, to), lag);
    }

    /// Replaces the set of cut one-way links.
    pub fn cut_only(&self, links: BTreeSet<(usize, usize)>) {
        self.0.borrow_mut().cut = links;
    }

    /// Removes all cuts and frame size limits.
    pub fn heal(&self) {
        let mut state = self.0.borrow_mut();
        state.cut.clear();
        state.max_frame_bytes.clear();
    }

    /// Returns a hash of every decision so far and its time.
    pub fn trace(&self) -> u64 {
        self.0.borrow().trace
    }

    pub fn frames(&self) -> u64 {
        self.0.borrow().frames
    }

    /// Decides whether to deliver, drop, delay or duplicate a frame.
    pub fn frame_action(&self, from: NodeId, to: NodeId, bytes: usize) -> FrameAction {
        let mut state = self.0.borrow_mut();
        let ends = (state.hosts.get(&from).copied(), state.hosts.get(&to).copied());
        let cut = matches!(ends, (Some(a), Some(b)) if state.cut.contains(&(a, b))
            || state.max_frame_bytes.get(&(a, b)).is_some_and(|max_bytes| bytes > *max_bytes));
        let conditions = state.conditions;
        let roll = state.rng.random_range(0..1000);
        let lag = ends.0.zip(ends.1).and_then(|link| state.lags.get(&link).copied());
        let delay = lag.unwrap_or_default()
            + Duration::from_millis(state.rng.random_range(0..=conditions.delay_ms));
        let (lost, late) = (conditions.loss_permille, 1000 - conditions.late_permille);
        let action = if cut || roll < lost {
            FrameAction::Drop
        } else if roll >= late {
            FrameAction::Delay(Duration::from_millis(
                state.rng.random_range(0..=conditions.late_ms),
            ))
        } else if roll < lost + conditions.duplicate_permille {
            FrameAction::Duplicate(delay)
        } else if delay.is_zero() {
            FrameAction::Deliver
        } else {
            FrameAction::Delay(delay)
        };
        let code = match action {
            FrameAction::Drop => 1,
            FrameAction::Deliver => 2,
            FrameAction::Delay(delay) => 3 | (delay.as_millis() as u64) << 8,
            FrameAction::Duplicate(delay) => 4 | (delay.as_millis() as u64) << 8,
        };
        let at = state.start.elapsed().as_millis() as u64;
        let host = |end: Option<usize>| end.map_or(99, |h| h as u64);
        for value in [at, code, bytes as u64, host(ends.0), host(ends.1)] {
            state.trace = (state.trace ^ value).wrapping_mul(0x0100_0000_01b3);
        }
        state.frames += 1;
        action
    }
}
