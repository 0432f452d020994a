//! The fence clock: a lower limit for fencing numbers that never falls.
//!
//! A fencing number is the cluster time, unless the key's last number is higher. That number is
//! lost with the key's record, and cluster time falls when the clocks are set back. So every number
//! also raises the fence clock, which nodes exchange with the time and keep on disk.
//!
//! The clock runs at half speed. It thus stays above numbers that other nodes have just taken from
//! it, and the cluster time overtakes it again.

/// The highest value that a backup may set. It leaves room below 2^53, JavaScript's limit.
pub const FLOOR_MAX_US: u64 = 1 << 52;

/// Of two clocks, the greater shows the later time at every moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FenceClock(pub u64);

impl FenceClock {
    /// Returns the clock that shows `fence_us` at the monotonic time `at_us`.
    pub fn showing(fence_us: u64, at_us: u64) -> Self {
        Self(fence_us.saturating_sub(at_us / 2))
    }

    pub fn read(self, at_us: u64) -> u64 {
        self.0.saturating_add(at_us / 2)
    }
}
