//! The metrics of the client ports and of admission control.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use prometheus::proto::{Bucket, Histogram, Metric, MetricType};

use super::{Labels, MetricsPage, label_pairs};
use crate::backpressure::{PressureStats, ShedReason, WorkKind};
use crate::edge::bounds::Bounds;
use crate::edge::http::problem::Code;
use crate::edge::http::stats::HttpStats;
use crate::edge::redis::stats::RedisStats;
use crate::edge::stats::{LATENCY_BOUNDS_US, Operation, OperationStats, Protocol};

/// The `api` and `op` labels of an operation, and its counts.
type Series<'a> = ([(&'static str, &'static str); 2], &'a OperationStats);

impl MetricsPage {
    pub fn clients(&mut self, stats: &HttpStats, redis: &RedisStats) {
        let http_series =
            Operation::ALL.map(|op| ([("api", "http"), ("op", op.name())], stats.operation(op)));
        let redis_series = Operation::ALL.map(|op| {
            ([("api", "redis"), ("op", op.name())], redis.requests.get(Protocol::Redis, op))
        });

        self.requests(&Vec::from_iter(http_series.into_iter().chain(redis_series)));
        let labels: Vec<_> = Code::ALL
            .iter()
            .map(|code| ([("api", "http"), ("code", code.name())], stats.problems(*code)))
            .chain(redis.problems().map(|(code, n)| ([("api", "redis"), ("code", code)], n)))
            .collect();
        let rows: Vec<(Labels<'_>, u64)> = labels.iter().map(|(l, n)| (&l[..], *n)).collect();
        self.counters("problems_total", "Error responses, by error code.", &rows);
        let help = "Requests that took at least slow_log.threshold.";
        self.counter("slow_requests_total", help, stats.requests.slow_log.total());
        self.connections(stats, redis);
    }

    fn requests(&mut self, series: &[Series<'_>]) {
        let mut labels = Vec::new();
        for ([api, op], stats) in series {
            for (class, count) in ["2xx", "3xx", "4xx", "5xx"].into_iter().zip(&stats.by_class[1..])
            {
                labels.push(([*api, *op, ("class", class)], count.load(Relaxed)));
            }
        }
        let rows: Vec<(Labels<'_>, u64)> = labels.iter().map(|(l, n)| (&l[..], *n)).collect();
        self.counters("requests_total", "Completed requests, by status class.", &rows);
        self.latencies(series);
        let rows = |count: fn(&OperationStats) -> &AtomicU64| -> Vec<(Labels<'_>, u64)> {
            series.iter().map(|(l, stats)| (&l[..], count(stats).load(Relaxed))).collect()
        };
        let help = "Bytes of HTTP request bodies and Redis arguments received.";
        self.counters("request_bytes_total", help, &rows(|stats| &stats.request_bytes));
        let help = "Bytes of HTTP response bodies and Redis replies.";
        self.counters("response_bytes_total", help, &rows(|stats| &stats.response_bytes));
    }

    fn connections(&mut self, stats: &HttpStats, redis: &RedisStats) {
        let http: Labels<'_> = &[("api", "http")];
        let redis_labels: Labels<'_> = &[("api", "redis")];
        let read = |count: &AtomicU64| count.load(Relaxed);
        let help = "Open client connections.";
        let open = [(http, read(&stats.connections)), (redis_labels, read(&redis.connections))];
        self.gauges("connections", help, &open.map(|(api, count)| (api, count as f64)));
        let help = "Client connections migrated from the accepting worker to another.";
        let packed = [(http, read(&stats.migrated)), (redis_labels, read(&redis.migrated))];
        self.gauges("connections_packed", help, &packed.map(|(api, count)| (api, count as f64)));
        let help = "Requests in flight.";
        let in_flight = [(http, &stats.in_flight), (redis_labels, &redis.in_flight)];
        self.gauges("inflight_requests", help, &in_flight.map(|(api, n)| (api, read(n) as f64)));
        let help = "Bytes of request bodies currently buffered.";
        self.gauges("body_bytes", help, &[(http, read(&stats.body_bytes) as f64)]);
        let help = "Client connections accepted.";
        self.counters("connections_accepted_total", help, &[(http, read(&stats.accepted))]);
        self.counters(
            "connections_ended_total",
            "Client connections rejected or closed by the node, by reason.",
            &[
                (&[("api", "http"), ("reason", "limit")], read(&stats.refused_connections)),
                (&[("api", "http"), ("reason", "timeout")], read(&stats.timeouts)),
                (&[("api", "http"), ("reason", "malformed")], read(&stats.malformed)),
                (&[("api", "http"), ("reason", "idle")], read(&stats.idle)),
                (&[("api", "http"), ("reason", "made_room")], read(&stats.evicted)),
                (&[("api", "redis"), ("reason", "limit")], read(&redis.refused_connections)),
            ],
        );
        let help = "Reads that returned more than one sibling.";
        self.counter("conflicts_shown_total", help, read(&stats.conflicts_returned));
        let help = "Redis commands completed.";
        self.counter("redis_commands_total", help, read(&redis.commands));
        let help = "Redis commands that returned an error.";
        self.counter("redis_errors_total", help, read(&redis.errors));
        let totals = redis.refusals.totals().into_iter();
        let labels = totals.map(|((name, reason), n)| ([("command", name), ("reason", reason)], n));
        let labels = Vec::from_iter(labels);
        let rows: Vec<(Labels<'_>, u64)> = labels.iter().map(|(l, n)| (&l[..], *n)).collect();
        let help = "Redis commands refused as unsupported or beyond a limit.";
        self.counters("redis_refusals_total", help, &rows);
    }

    fn latencies(&mut self, series: &[Series<'_>]) {
        let metrics = series.iter().map(|(labels, stats)| {
            let mut count = 0;
            let bounds = LATENCY_BOUNDS_US.iter().map(|us| *us as f64 / 1e6);
            let buckets = bounds.zip(&stats.latency).map(|(bound, cell)| {
                count += cell.load(Relaxed);
                let mut bucket = Bucket::default();
                bucket.set_upper_bound(bound);
                bucket.set_cumulative_count(count);
                bucket
            });
            let mut histogram = Histogram::default();
            histogram.set_bucket(buckets.collect());
            // The encoder writes the unbounded bucket itself, from the count of all samples.
            let overflow = stats.latency[LATENCY_BOUNDS_US.len()].load(Relaxed);
            histogram.set_sample_count(count + overflow);
            histogram.set_sample_sum(stats.latency_sum_us.load(Relaxed) as f64 / 1e6);
            let mut metric = Metric::from_label(label_pairs(labels));
            metric.set_histogram(histogram);
            metric
        });
        let help = "Latency from receiving the HTTP headers or Redis pipeline to the response.";
        let metrics = metrics.collect();
        self.family("request_duration_seconds", MetricType::HISTOGRAM, help, metrics);
    }

    pub fn pressure(&mut self, stats: &PressureStats, bounds: &Bounds) {
        let rows = |value: &dyn Fn(WorkKind) -> u64| WorkKind::ALL.map(|w| (w.name(), value(w)));
        for (name, help, rows) in [
            ("work", "Tasks in flight on workers.", rows(&|work| stats.in_flight(work).0)),
            ("work_max", "Limit on tasks in flight.", rows(&|work| bounds.work[work as usize])),
            (
                "work_bytes",
                "Message bytes of tasks in flight.",
                rows(&|work| stats.in_flight(work).1),
            ),
        ] {
            self.gauges_by("kind", name, help, rows);
        }
        let refused: Vec<_> = WorkKind::ALL
            .into_iter()
            .flat_map(|work| ShedReason::ALL.map(|reason| (work, reason)))
            .map(|(work, reason)| {
                ([("kind", work.name()), ("reason", reason.name())], stats.refused(work, reason))
            })
            .collect();
        let rows: Vec<(Labels<'_>, u64)> = refused.iter().map(|(l, n)| (&l[..], *n)).collect();
        self.counters("work_refused_total", "Tasks rejected by admission control.", &rows);
        let help = "Peer requests dropped because their deadline passed while they were queued.";
        self.counter("work_too_late_total", help, stats.too_late.load(Relaxed));
        let help = "Times that a worker did not run for more than half a second.";
        self.counter("worker_suspensions_total", help, stats.suspensions.suspensions.load(Relaxed));
        let help =
            "Writes, or groups of them, refused because a suspension outlasted their timeout.";
        self.counter("writes_overdue_total", help, stats.suspensions.refusals.load(Relaxed));
        let help = "Scheduling delay of the most delayed worker.";
        self.gauge("worker_late_seconds", help, stats.lag_us() as f64 / 1e6);
        self.gauge(
            "workers_behind",
            "Workers that are overloaded.",
            stats.behind.load(Relaxed) as f64,
        );
        let http: Labels<'_> = &[("api", "http")];
        let help = "Limit on client connections.";
        self.gauges("connections_max", help, &[(http, bounds.connections as f64)]);
        let help = "Limit on bytes of buffered request bodies.";
        self.gauges("body_max_bytes", help, &[(http, bounds.body_bytes as f64)]);
        let help = "Bytes of responses that clients have not read yet.";
        self.gauges("answer_bytes", help, &[(http, stats.unread_responses() as f64)]);
        let help = "Bytes of responses that peers have not read yet.";
        self.gauge("peer_reply_bytes", help, stats.unread_replies() as f64);
        let help = "Memory limit, by component.";
        self.gauges_by("part", "memory_max_bytes", help, bounds.memory);
    }
}
