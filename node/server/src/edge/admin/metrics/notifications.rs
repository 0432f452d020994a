//! The metrics of watches, blocking pops and Pub/Sub.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::MetricsPage;
use crate::coordinator::Metrics;
use crate::edge::http::stats::HttpStats;
use crate::edge::redis::stats::RedisStats;

impl MetricsPage {
    pub fn notifications(&mut self, http: &HttpStats, redis: &RedisStats, coordination: &Metrics) {
        let (pubsub, read) = (&redis.pubsub, |count: &AtomicU64| count.load(Relaxed));
        for (name, help, value) in [
            ("watchers", "HTTP requests that wait for a change.", &http.watchers),
            ("redis_blocked_clients", "Redis connections in a blocking pop.", &redis.blocked),
            ("pubsub_subscribers", "Redis connections with subscriptions.", &pubsub.subscribers),
            (
                "pubsub_waiting_bytes",
                "Bytes of messages that wait for subscribers.",
                &pubsub.waiting_bytes,
            ),
        ] {
            self.gauge(name, help, read(value) as f64);
        }
        for (name, help, count) in [
            ("watch_reads_total", "Reads of watched keys.", &coordination.watch_reads),
            (
                "redis_pops_undone_total",
                "Blocking pops whose client had left, and whose items went back.",
                &AtomicU64::new(read(&coordination.pops_undone) + read(&redis.pops_undone)),
            ),
            (
                "redis_pops_lost_total",
                "Blocking pops whose items may be lost.",
                &AtomicU64::new(read(&coordination.pops_lost) + read(&redis.pops_lost)),
            ),
            (
                "pubsub_published_total",
                "Messages that this node's clients published.",
                &pubsub.published,
            ),
            (
                "pubsub_forwarded_total",
                "Copies of them that other nodes confirmed.",
                &pubsub.forwarded,
            ),
            (
                "pubsub_lost_total",
                "Copies that may not have reached a node with subscribers.",
                &pubsub.lost,
            ),
            (
                "pubsub_disconnected_total",
                "Subscribers disconnected for falling behind.",
                &pubsub.disconnected,
            ),
            (
                "pubsub_interrupted_total",
                "Subscribers disconnected because they may have missed messages from another node.",
                &pubsub.interrupted,
            ),
        ] {
            self.counter(name, help, read(count));
        }
    }
}
