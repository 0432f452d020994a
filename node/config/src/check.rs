//! Validation of a node's configuration.

mod open_ports;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time;

use kvasir_core::limits::VALUE_HARD_MAX_BYTES;
use kvasir_core::merkle::{BITS_MAX, BITS_MIN};
use kvasir_core::ring::FeatureLevel;

use super::{Config, ConfigError};
pub use open_ports::OpenPorts;

impl Config {
    /// Rejects an unusable configuration, naming the first invalid field and its allowed values.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let invalid = |field: &str, reason: String| {
            Err(ConfigError::Invalid { field: field.to_string(), reason })
        };
        for (field, address) in [
            ("http.listen", &self.http.listen),
            ("peer.listen", &self.peer.listen),
            ("admin.listen", &self.admin.listen),
        ] {
            if let Err(reason) = check_host_port(address) {
                return invalid(field, reason);
            }
        }
        self.validate_addresses()?;
        for seed in &self.node.seeds {
            if let Err(reason) = check_host_port(seed) {
                return invalid("node.seeds", reason);
            }
        }
        self.validate_feature_level()?;
        if self.node.weight == 0 {
            return invalid("node.weight", "must be at least 1".to_string());
        }
        if self.node.datacenter.is_empty() {
            return invalid("node.datacenter", "must not be empty".to_string());
        }
        self.validate_value_sizes()?;
        if self.http.timeout.0.is_zero() || self.http.timeout > self.http.timeout_max {
            return invalid(
                "http.timeout",
                "must be above 0 and at most http.timeout_max".to_string(),
            );
        }
        if self.http.timeout_max.0 > time::Duration::from_secs(600) {
            return invalid("http.timeout_max", "must be at most 10m".to_string());
        }
        let is_origin = |origin: &String| {
            let host = origin.strip_prefix("https://").or_else(|| origin.strip_prefix("http://"));
            origin == "*" || host.is_some_and(|host| !host.is_empty() && !host.contains('/'))
        };
        if let Some(origin) = self.http.origins.iter().find(|origin| !is_origin(origin)) {
            let reason =
                format!("{origin:?} must have the form https://shop.example, with no path");
            return invalid("http.origins", reason);
        }
        self.validate_bounds()?;

        if let Err(error) = tracing_subscriber::EnvFilter::try_new(&self.log.filter) {
            return invalid("log.filter", format!("{error}: try info or info,kvasir::peer=debug"));
        }
        if !(BITS_MIN..=BITS_MAX).contains(&self.repair.tree_bits) {
            return invalid("repair.tree_bits", format!("must be {BITS_MIN} to {BITS_MAX}"));
        }
        if self.repair.interval.0 < time::Duration::from_millis(100) {
            return invalid("repair.interval", "must be at least 100ms".to_string());
        }
        if let Err(error) = self.gossip.settings().check() {
            return invalid("gossip", error.to_string());
        }
        if !(1_000..=3_600_000).contains(&self.reclaim.generation.as_millis()) {
            return invalid("reclaim.generation", "must be between 1s and 1h".to_string());
        }
        if self.reclaim.pause.0.is_zero() {
            return invalid("reclaim.pause", "must be above 0".to_string());
        }
        if let Err(error) = self.storage.options(PathBuf::new()).check() {
            return invalid("storage", error.to_string());
        }
        Ok(())
    }
}

impl Config {
    /// Rejects limits and timeouts too small for any request, and an excessive worker count.
    fn validate_bounds(&self) -> Result<(), ConfigError> {
        let (http, peer) = (&self.http, &self.peer);
        let least = |field: &str, value: u64, least: u64, text: &str| match value < least {
            true => Err(ConfigError::Invalid {
                field: field.to_string(),
                reason: format!("must be at least {text}"),
            }),
            false => Ok(()),
        };
        for (field, value, minimum) in [
            ("http.connections_max", http.connections_max, 1),
            ("http.requests_max", http.requests_max, 1),
            ("peer.connections_max", peer.connections_max, 16),
            ("peer.requests_max", peer.requests_max, 16),
            ("peer.queue_max", peer.queue_max, 16),
        ] {
            least(field, value.into(), minimum, &minimum.to_string())?;
        }
        let one_mib = 1 << 20;
        for (field, value) in [
            ("http.answers_max_bytes", http.answers_max_bytes),
            ("peer.replies_max_bytes", peer.replies_max_bytes),
            ("peer.requests_max_bytes", peer.requests_max_bytes),
            ("peer.queue_max_bytes", peer.queue_max_bytes),
        ] {
            least(field, value.0, one_mib, "1MiB")?;
        }
        for (field, value) in [
            ("http.head_timeout", http.head_timeout),
            ("http.idle_timeout", http.idle_timeout),
            ("http.body_timeout", http.body_timeout),
            ("http.write_timeout", http.write_timeout),
            ("workers.late_max", self.workers.late_max),
        ] {
            least(field, value.as_millis(), 1, "1ms")?;
        }
        for (field, value, max) in [
            ("workers.count", u64::from(self.workers.count), 1_024),
            ("slow_log.entries", self.slow_log.entries.into(), 4_096),
        ] {
            if value > max {
                let reason = format!("must be at most {max}");
                return Err(ConfigError::Invalid { field: field.to_string(), reason });
            }
        }
        Ok(())
    }

    fn validate_feature_level(&self) -> Result<(), ConfigError> {
        let lowest = FeatureLevel::UNNAMED;
        if self.node.feature_level_max.is_some_and(|level| level < lowest.0) {
            let reason = format!("must be at least {lowest}; this version has no lower level");
            return Err(ConfigError::Invalid { field: "node.feature_level_max".into(), reason });
        }
        Ok(())
    }

    fn validate_value_sizes(&self) -> Result<(), ConfigError> {
        for (name, size) in [
            ("http.value_max_bytes", self.http.value_max_bytes),
            ("redis.value_max_bytes", self.redis_value_max_bytes()),
            ("redis.collection_max_bytes", self.redis.collection_max_bytes),
        ] {
            if !(1..=VALUE_HARD_MAX_BYTES as u64).contains(&size.0) {
                let reason = "must be between 1B and 16MiB".to_string();
                return Err(ConfigError::Invalid { field: name.to_string(), reason });
            }
        }
        if !(64..=1 << 20).contains(&self.redis.page_bytes.0) {
            let reason = "must be between 64B and 1MiB".to_string();
            return Err(ConfigError::Invalid { field: "redis.page_bytes".to_string(), reason });
        }
        Ok(())
    }

    /// Checks that listeners do not share an address, and that the advertised address is usable.
    /// With `SO_REUSEPORT` the kernel would accept a shared address and deliver connections to
    /// either listener.
    fn validate_addresses(&self) -> Result<(), ConfigError> {
        let invalid = |field: &str, reason: &str| {
            Err(ConfigError::Invalid { field: field.to_string(), reason: reason.to_string() })
        };
        let (http, peer, admin) = (&self.http.listen, &self.peer.listen, &self.admin.listen);
        if ports_conflict(http, peer) || ports_conflict(peer, admin) {
            return invalid(
                "peer.listen",
                "must not share its port with http.listen or admin.listen",
            );
        }
        if ports_conflict(http, admin) {
            return invalid("admin.listen", "must not share its port with http.listen");
        }
        if let Some(redis) = &self.redis.listen {
            if let Err(reason) = check_host_port(redis) {
                return invalid("redis.listen", &reason);
            }
            if [http, peer, admin].iter().any(|other| ports_conflict(redis, other)) {
                return invalid("redis.listen", "must not share its port with another listener");
            }
            let open = self.open_ports(self.tls.dir.is_some());
            if let Some(open) = open.filter(|_| !is_loopback(redis) && self.access.file.is_none()) {
                let reason = format!(
                    "must be a loopback address such as 127.0.0.1:6379, because the Redis port \
                     has no authentication without access.file; access.unauthenticated=true \
                     opens it to everyone\ntry: secure the node as follows\n{}",
                    open.instructions()
                );
                return invalid("redis.listen", reason.trim_end());
            }
        }
        match &self.node.advertise {
            None if is_wildcard(http) || is_wildcard(peer) || is_wildcard(admin) => invalid(
                "node.advertise",
                "must be set to this node's reachable host name or address when a port listens \
                 on all addresses",
            ),
            Some(host) if host.is_empty() || host.contains(['/', ' ']) => {
                invalid("node.advertise", "must be a host name or an address, without a port")
            }
            _ => Ok(()),
        }
    }
}

/// Whether two listeners would share a port on some address.
fn ports_conflict(one: &str, other: &str) -> bool {
    let port = |address: &str| address.rsplit_once(':').map(|(_, port)| port.to_string());
    port(one) == port(other) && (one == other || is_wildcard(one) || is_wildcard(other))
}

fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn is_wildcard(address: &str) -> bool {
    matches!(address.rsplit_once(':'), Some(("0.0.0.0" | "[::]", _)))
}

fn check_host_port(address: &str) -> Result<(), String> {
    let usage = || format!("`{address}` must be host:port, as in 127.0.0.1:8098");
    let (host, port) = address.rsplit_once(':').ok_or_else(usage)?;
    let port: u16 = port.parse().map_err(|_| usage())?;
    if host.is_empty() || port == 0 { Err(usage()) } else { Ok(()) }
}
