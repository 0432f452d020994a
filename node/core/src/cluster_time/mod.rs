//! Cluster time: the median of the members' clocks when last measured, advanced by the monotonic
//! clock. It decides TTLs and timestamps, so a minority of wrong clocks decides nothing.
//!
//! Each node measures the members' clocks in rounds, and keeps its own [`ClusterTime`].
//!
//! - The time moves only as far as a majority of all members is on one side of it. If all answer,
//!   that is the median. A member that does not answer counts as content with the last time.
//! - Fewer than three clocks have no median, unless they are all. The last cluster time is kept.
//! - A node that has started adopts a peer's cluster time, or failing that the earliest clock of a
//!   majority whose clocks are close. Until then it goes by most of the clocks that answer. If any
//!   two of those are far apart, the time is *disputed*: the earliest would shorten new TTLs, the
//!   latest old ones, and the wrong ones may be the greater number.
//!
//! Every clock is expressed by its *origin*: what it showed when this node's monotonic clock showed
//! zero. An origin is constant until its clock is set. All values are in microseconds.

pub mod fence_clock;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

/// A clock counts as wrong if it is further than this from the cluster time.
pub const TOLERANCE_US: i64 = 500_000;
/// Clocks that are further apart than this dispute the time. A clock that has just been read from
/// the hardware may be a second off.
pub const DISPUTE_US: i64 = 2_000_000;
/// How far a received timestamp may advance a node beyond the cluster time. It allows for the
/// errors of two nodes' measurements.
pub const LEAD_MAX_MS: u64 = 250;
/// The longest round trip after which a clock that may equal this node's is taken to be equal.
const PRECISE_US: i64 = 200_000;
/// Readings are limited to this, so that no sum overflows.
const READING_MAX_US: u64 = 1 << 60;

/// What a node answers when it is asked for the time, in Unix microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    pub wall_us: u64,
    /// `None` until the node has a cluster time that others may adopt.
    pub cluster_us: Option<u64>,
    /// See [`fence_clock`].
    pub fence_us: u64,
}

/// A peer's reading, which it took between two times of this node's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub reading: Reading,
    pub sent_us: u64,
    pub received_us: u64,
}

/// The range in which a clock's origin lies.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    earliest: i64,
    latest: i64,
}

impl Bounds {
    fn exactly(origin: i64) -> Self {
        Self { earliest: origin, latest: origin }
    }

    fn contains(self, origin: i64) -> bool {
        (self.earliest..=self.latest).contains(&origin)
    }

    /// Returns the likeliest origin. Clocks are usually synchronized better than a round trip can
    /// show, so that is `own` if possible.
    fn estimate(self, own: i64) -> i64 {
        if self.contains(own) { own } else { self.earliest.midpoint(self.latest) }
    }

    fn is_narrow(self) -> bool {
        self.latest - self.earliest <= DISPUTE_US
    }

    fn narrowed_to(self, own: i64) -> Self {
        let is_equal = self.contains(own) && self.latest - self.earliest <= PRECISE_US;
        if is_equal { Self::exactly(own) } else { self }
    }
}

/// Returns the origin of a clock that shows `time_us` at the monotonic time `at_us`.
pub fn origin(time_us: u64, at_us: u64) -> i64 {
    time_us.min(READING_MAX_US) as i64 - at_us.min(READING_MAX_US) as i64
}

impl Sample {
    fn bounds(&self, time_us: u64) -> Bounds {
        Bounds {
            earliest: origin(time_us, self.received_us),
            latest: origin(time_us, self.sent_us),
        }
    }

    fn wall(&self) -> Bounds {
        self.bounds(self.reading.wall_us)
    }

    fn cluster(&self) -> Option<Bounds> {
        Some(self.bounds(self.reading.cluster_us?))
    }
}

/// One measurement of the members' clocks.
#[derive(Clone, Copy, Debug)]
pub struct Round<'a> {
    /// The number of members, whether they have answered or not.
    pub members: usize,
    /// The origin of this node's wall clock.
    pub own: i64,
    /// Whether this node is a member, so that its clock counts.
    pub is_member: bool,
    /// At most one for each other member.
    pub samples: &'a [Sample],
    /// Whether a starting node has waited long enough for the members that have not answered.
    pub has_waited: bool,
}

impl Round<'_> {
    fn clocks(&self) -> Vec<Bounds> {
        let peers = self.samples.iter().map(|sample| sample.wall().narrowed_to(self.own));
        peers.chain(self.is_member.then_some(Bounds::exactly(self.own))).collect()
    }

    fn cluster_times(&self) -> impl Iterator<Item = Bounds> {
        self.samples.iter().filter_map(Sample::cluster)
    }

    fn estimates(&self) -> Vec<Bounds> {
        self.clocks().into_iter().map(|clock| Bounds::exactly(clock.estimate(self.own))).collect()
    }

    /// Whether two of the clocks that have answered are far apart.
    pub fn is_disputed(&self) -> bool {
        let span = |a: Bounds, b: Bounds| Bounds {
            earliest: a.earliest.min(b.earliest),
            latest: a.latest.max(b.latest),
        };
        self.estimates().into_iter().reduce(span).is_some_and(|range| !range.is_narrow())
    }
}

/// Returns the range outside of which a majority of `voters` calls a time too early or too late.
/// Returns `None` without the clocks of a majority.
fn median(clocks: &[Bounds], voters: usize) -> Option<Bounds> {
    let mut earliest = Vec::from_iter(clocks.iter().map(|clock| clock.earliest));
    let mut latest = Vec::from_iter(clocks.iter().map(|clock| clock.latest));
    earliest.sort_unstable_by(|a, b| b.cmp(a));
    latest.sort_unstable();
    Some(Bounds { earliest: *earliest.get(voters / 2)?, latest: *latest.get(voters / 2)? })
}

/// One node's cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterTime {
    /// Add the monotonic time to get Unix microseconds.
    pub origin: i64,
    /// Whether the time goes back to a majority of the members. Otherwise it is provisional.
    pub is_agreed: bool,
}

impl ClusterTime {
    /// Returns the provisional time of a node that knows only its own clock.
    pub fn start(own: i64) -> Self {
        Self { origin: own, is_agreed: false }
    }

    #[must_use]
    pub fn after(self, round: &Round<'_>) -> Self {
        let clocks = round.clocks();
        let last = if self.is_agreed { self } else { self.adopt(round) };
        let Some(median) = median(&clocks, round.members).filter(|_| last.is_agreed) else {
            return last;
        };
        let mut origin = last.origin.max(median.earliest).min(median.latest);
        if clocks.len() < round.members.min(3) {
            // The clocks only choose between this node's cluster time and its peer's. Those differ
            // if a monotonic clock has stood still, as in a suspended virtual machine.
            let times = || round.cluster_times();
            let earliest = times().map(|time| time.latest).fold(last.origin, i64::min);
            let latest = times().map(|time| time.earliest).fold(last.origin, i64::max);
            origin = origin.clamp(earliest, latest);
        }
        Self { origin, is_agreed: true }
    }

    fn adopt(self, round: &Round<'_>) -> Self {
        let mut times = Vec::from_iter(round.cluster_times().map(|time| time.estimate(round.own)));
        times.sort_unstable();
        if let Some(origin) = times.get(times.len().saturating_sub(1) / 2) {
            return Self { origin: *origin, is_agreed: true };
        }
        let clocks = round.estimates();
        // If all have answered, waiting would bring nothing more.
        let is_final = |range: &Bounds| {
            range.is_narrow() && (round.has_waited || clocks.len() == round.members)
        };
        if let Some(range) = median(&clocks, round.members).filter(is_final) {
            return Self { origin: range.earliest, is_agreed: true };
        }
        let most = median(&clocks, clocks.len()).filter(|_| !round.samples.is_empty());
        most.map_or(self, |range| Self::start(range.earliest))
    }

    /// Returns how far the clock with this origin is ahead, or behind if negative, if it is wrong.
    pub fn error_of_own(self, own: i64) -> Option<i64> {
        self.error(Bounds::exactly(own))
    }

    /// Like [`Self::error_of_own`], for a peer's clock. A slow reply makes no clock wrong.
    pub fn error_of_peer(self, sample: &Sample) -> Option<i64> {
        self.error(sample.wall())
    }

    fn error(self, clock: Bounds) -> Option<i64> {
        let least = self.origin.max(clock.earliest).min(clock.latest) - self.origin;
        (least.abs() > TOLERANCE_US).then(|| clock.estimate(self.origin) - self.origin)
    }
}
