//! Limits the loads under way, whose sizes are unknown until they arrive.
//!
//! Large records that are loaded all at once would all miss their deadline together. So the window
//! starts small, grows with each record that arrives while it is in use, and shrinks at a large one.

/// The window of an idle leader.
const INITIAL_LOADS: usize = 32;
const LOADS_MIN: usize = 4;
const LOADS_MAX: usize = 1_024;
/// What the loads under way should take, if all were as large as the last one.
const WINDOW_BYTES: usize = 32 << 20;
/// Without a result for this long, the window doubles, so that silent owners hold up no other keys.
const STALL_MS: u64 = 200;

pub(super) struct LoadWindow {
    size: usize,
    under_way: usize,
    /// Since when the window has been full without a result.
    stalled_ms: Option<u64>,
}

impl LoadWindow {
    pub fn new() -> Self {
        Self { size: INITIAL_LOADS, under_way: 0, stalled_ms: None }
    }

    /// Returns whether a further load may begin.
    pub fn has_room(&mut self, now_ms: u64) -> bool {
        if self.under_way >= self.size
            && now_ms >= *self.stalled_ms.get_or_insert(now_ms) + STALL_MS
        {
            (self.size, self.stalled_ms) = ((2 * self.size).min(LOADS_MAX), None);
        }
        self.under_way < self.size
    }

    pub fn begin(&mut self) {
        self.under_way += 1;
    }

    pub fn finish(&mut self, record_bytes: usize) {
        (self.under_way, self.stalled_ms) = (self.under_way - 1, None);
        let fitting = (WINDOW_BYTES / record_bytes.max(1)).clamp(LOADS_MIN, LOADS_MAX);
        self.size = (self.size + 1).min(fitting);
    }

    /// Notes that no load waits. Room that is unused says nothing about the next burst.
    pub fn release_room(&mut self) {
        self.size = self.size.min(self.under_way + INITIAL_LOADS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Begins as many loads as fit.
    fn fill(window: &mut LoadWindow, now_ms: u64) -> usize {
        std::iter::from_fn(|| window.has_room(now_ms).then(|| window.begin())).count()
    }

    /// Returns how many loads begin in each round, if all of a round end before the next.
    fn rounds<const N: usize>(window: &mut LoadWindow, record_bytes: usize) -> [usize; N] {
        std::array::from_fn(|_| {
            let count = fill(window, 0);
            (0..count).for_each(|_| window.finish(record_bytes));
            count
        })
    }

    #[test]
    fn window_follows_the_size_of_the_records_and_the_demand() {
        let mut window = LoadWindow::new();
        assert_eq!(rounds(&mut window, 200), [32, 64, 128, 256, 512, 1_024, 1_024]);
        window.release_room();
        assert_eq!(rounds(&mut window, 2 << 20), [32, 16, 16]);
        assert_eq!(rounds(&mut window, 16 << 20), [16, 4, 4]);
        assert_eq!(rounds(&mut window, 0), [4, 8, 16]);
    }

    #[test]
    fn silent_owners_hold_up_other_loads_only_briefly() {
        let mut window = LoadWindow::new();
        assert_eq!([0, 199, 200, 400].map(|now_ms| fill(&mut window, now_ms)), [32, 0, 32, 64]);
    }
}
