//! Local health awareness: an unhealthy node waits longer before suspecting others.
//!
//! To a node that is starved of CPU or cut off, all others seem silent. Three symptoms raise its
//! score by one: its own tick is late, a peer considered it down, or no live member responded to an
//! indirect probe. A period without symptoms lowers the score, which stays between 0 (healthy) and
//! [`SCORE_MAX`].
//!
//! Source: Dadgar, Phillips, Currey, "Lifeguard: Local Health Awareness for More Accurate Failure
//! Detection" (2018).

pub(super) const SCORE_MAX: u32 = 4;
/// Ticks without a symptom after which the score falls by one.
const RECOVERY_TICKS: u32 = 5;

#[derive(Debug, Clone, Default)]
pub(super) struct LocalHealth {
    score: u32,
    healthy_ticks: u32,
    last_tick_ms: Option<u64>,
}

impl LocalHealth {
    pub fn penalize(&mut self) {
        self.score = (self.score + 1).min(SCORE_MAX);
        self.healthy_ticks = 0;
    }

    pub fn tick(&mut self, now_ms: u64, interval_ms: u64) {
        let elapsed_ms = self.last_tick_ms.map_or(0, |last| now_ms.saturating_sub(last));
        self.last_tick_ms = Some(now_ms);
        if elapsed_ms > interval_ms + interval_ms / 2 {
            self.penalize();
            return;
        }
        self.healthy_ticks += 1;
        if self.healthy_ticks >= RECOVERY_TICKS {
            self.healthy_ticks = 0;
            self.score = self.score.saturating_sub(1);
        }
    }

    pub fn score(&self) -> u32 {
        self.score
    }

    /// Lengthens `pause_ms` by half of its value for each point of the score.
    pub fn scale_pause(&self, pause_ms: u64) -> u64 {
        pause_ms + pause_ms * u64::from(self.score) / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_health_score_rises_with_late_ticks_and_decays() {
        let mut health = LocalHealth::default();
        let mut now = 0;
        health.tick(now, 1_000);
        for late in 1..=6 {
            now += 1_600;
            health.tick(now, 1_000);
            assert_eq!(health.score(), late.min(SCORE_MAX));
        }
        assert_eq!(health.scale_pause(2_500), 7_500);
        for _ in 0..SCORE_MAX * RECOVERY_TICKS {
            now += 1_010;
            health.tick(now, 1_000);
        }
        assert_eq!(health.scale_pause(2_500), 2_500);
        health.tick(now + 10, 1_000);
        assert_eq!(health.score(), 0, "an early tick is not penalized");
    }
}
