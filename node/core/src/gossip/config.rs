//! Gossip settings and their validation.

#[derive(Debug, Clone, PartialEq)]
pub struct GossipConfig {
    /// Milliseconds between heartbeats; 50 to 10,000.
    pub interval_ms: u64,
    /// Members that get the list each interval; 1 to 16.
    pub fanout: usize,
    /// Phi from which a member is suspected.
    pub phi_suspect: f64,
    /// Phi from which a member is considered down; not below `phi_suspect`.
    pub phi_down: f64,
    /// Silence beyond the mean that is always accepted, in milliseconds.
    pub pause_ms: u64,
    /// The minimum standard deviation used for phi, in milliseconds. Without it, one late message
    /// on a very regular link would mark the member down.
    pub deviation_floor_ms: u64,
    /// The number of members that probe a suspect indirectly before it is marked down; at most 16.
    pub probe_helpers: usize,
    /// The maximum number of other members' rows in a periodic list; 64 to 32,768.
    pub rows_max: usize,
    /// A member that has been down for this long and is not in the cluster document is forgotten.
    pub forget_after_ms: u64,
    /// The maximum number of tracked members. Members in the cluster document are always admitted.
    pub members_max: usize,
    /// The maximum message size. Must fit 12 bytes per member plus 8 KiB.
    pub message_max_bytes: usize,
}

impl Default for GossipConfig {
    fn default() -> Self {
        Self {
            interval_ms: 1_000,
            fanout: 2,
            phi_suspect: 3.0,
            phi_down: 8.0,
            pause_ms: 2_500,
            deviation_floor_ms: 500,
            probe_helpers: 3,
            rows_max: 700,
            forget_after_ms: 3_600_000,
            members_max: 4_096,
            message_max_bytes: 64 * 1024,
        }
    }
}

#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("gossip.{field}: {rule}")]
pub struct ConfigError {
    field: &'static str,
    rule: &'static str,
}

impl GossipConfig {
    pub fn check(&self) -> Result<(), ConfigError> {
        let rules = [
            ("interval_ms", "must be 50 to 10000", (50..=10_000).contains(&self.interval_ms)),
            ("fanout", "must be 1 to 16", (1..=16).contains(&self.fanout)),
            (
                "phi_suspect",
                "must be a number from 0.5 to 100",
                (0.5..=100.0).contains(&self.phi_suspect),
            ),
            (
                "phi_down",
                "must be a number from phi_suspect to 100",
                (self.phi_suspect..=100.0).contains(&self.phi_down),
            ),
            ("pause_ms", "must be at most 600000", self.pause_ms <= 600_000),
            (
                "deviation_floor_ms",
                "must be 10 to 60000",
                (10..=60_000).contains(&self.deviation_floor_ms),
            ),
            ("probe_helpers", "must be at most 16", self.probe_helpers <= 16),
            ("rows_max", "must be 64 to 32768", (64..=32_768).contains(&self.rows_max)),
            (
                "forget_after_ms",
                "must be at least 60 intervals",
                self.forget_after_ms >= 60 * self.interval_ms,
            ),
            ("members_max", "must be 8 to 32768", (8..=32_768).contains(&self.members_max)),
            (
                "message_max_bytes",
                "must be at least 8192, at least 12 times members_max, and at most 1048576",
                (8_192 + 12 * self.members_max..=1_048_576).contains(&self.message_max_bytes),
            ),
        ];
        match rules.into_iter().find(|(_, _, is_valid)| !is_valid) {
            Some((field, rule, _)) => Err(ConfigError { field, rule }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_accepts_defaults_and_names_invalid_field() {
        GossipConfig::default().check().unwrap();
        let bad = GossipConfig { fanout: 0, ..GossipConfig::default() };
        assert_eq!(bad.check().unwrap_err().to_string(), "gossip.fanout: must be 1 to 16");
        let bad = GossipConfig { phi_down: f64::NAN, ..GossipConfig::default() };
        assert!(bad.check().is_err());
        let bad = GossipConfig { phi_down: 1.0, ..GossipConfig::default() };
        assert!(bad.check().is_err());
    }
}
