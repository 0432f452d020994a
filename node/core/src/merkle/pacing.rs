//! Anti-entropy pacing: the pause between two steps, which gives client requests priority.

/// Pause per millisecond of work under client load. It leaves anti-entropy a fifth of the time.
const BUSY_FACTOR: u64 = 4;
const PAUSE_MAX_MS: u64 = 2_000;

/// Returns the pause after a step that took `took_ms`, during which `client_requests` arrived.
pub fn step_pause_ms(took_ms: u64, client_requests: u64) -> u64 {
    match client_requests {
        0 => 0,
        _ => took_ms.max(1).saturating_mul(BUSY_FACTOR).min(PAUSE_MAX_MS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pacing_pauses_only_under_client_load_and_is_capped() {
        assert_eq!(step_pause_ms(100, 0), 0);
        assert_eq!(step_pause_ms(0, 1), 4);
        assert_eq!(step_pause_ms(100, 9), 400);
        assert_eq!(step_pause_ms(u64::MAX, 1), PAUSE_MAX_MS);
    }
}
