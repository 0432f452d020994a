//! Renders the Prometheus metrics page from plain counters at scrape time.
//!
//! Subsystems count in plain numbers rather than Prometheus types, and only this module has their
//! metric names. `docs/reference/metrics.md` lists every name, and a test keeps the two in sync.
//!
//! Conventions: base units, `_total` on counters, small label sets, and never a key, value or
//! client address.

mod access;
mod atomic;
mod buckets;
mod clients;
mod cluster;
mod collections;
mod journal;
mod memory;
mod node;
mod notifications;
mod operations;
mod reclaim;
mod tls;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

#[cfg(target_os = "linux")]
use prometheus::process_collector::ProcessCollector;
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};
use prometheus::{Registry, TextEncoder};

use crate::background::RepairMetrics;
use crate::coordinator;
use crate::peer::PeerStats;
use crate::replica::{HintUsage, MoveMetrics};
use kvasir_storage::StoreStats;

/// Metric families in the order in which they were written. Each subsystem has one method.
#[derive(Default)]
pub struct MetricsPage(Vec<MetricFamily>);

type Labels<'a> = &'a [(&'a str, &'a str)];

/// Pairs of a label's value and a sample.
trait Rows<'a>: IntoIterator<Item = (&'a str, u64)> {}
impl<'a, T: IntoIterator<Item = (&'a str, u64)>> Rows<'a> for T {}

impl MetricsPage {
    /// Renders the Prometheus text format. Only an invalid name or label (a bug) fails.
    pub fn render(mut self) -> Result<String, prometheus::Error> {
        let process = Registry::new();
        #[cfg(target_os = "linux")]
        process.register(Box::new(ProcessCollector::for_self()))?;
        self.0.extend(process.gather());
        TextEncoder::new().encode_to_string(&self.0)
    }

    /// Adds a metric family, unless it is empty, which the format cannot represent.
    fn family(&mut self, name: &str, kind: MetricType, help: &str, metrics: Vec<Metric>) {
        if metrics.is_empty() {
            return;
        }
        let mut family = MetricFamily::default();
        family.set_name(format!("kvasir_{name}"));
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        family.set_metric(metrics);
        self.0.push(family);
    }

    fn gauges(&mut self, name: &str, help: &str, values: &[(Labels<'_>, f64)]) {
        let metrics = values.iter().map(|(labels, value)| gauge_sample(labels, *value));
        self.family(name, MetricType::GAUGE, help, metrics.collect());
    }

    fn counters(&mut self, name: &str, help: &str, values: &[(Labels<'_>, u64)]) {
        let metrics = values.iter().map(|(labels, value)| counter_sample(labels, *value as f64));
        self.family(name, MetricType::COUNTER, help, metrics.collect());
    }

    /// Adds a gauge for each value of one label.
    fn gauges_by<'a>(&mut self, label: &str, name: &str, help: &str, rows: impl Rows<'a>) {
        let metrics = rows.into_iter().map(|(text, n)| gauge_sample(&[(label, text)], n as f64));
        self.family(name, MetricType::GAUGE, help, metrics.collect());
    }

    /// Adds a counter for each value of one label.
    fn counters_by<'a>(&mut self, label: &str, name: &str, help: &str, rows: impl Rows<'a>) {
        let metrics = rows.into_iter().map(|(text, n)| counter_sample(&[(label, text)], n as f64));
        self.family(name, MetricType::COUNTER, help, metrics.collect());
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl Into<f64>) {
        self.gauges(name, help, &[(&[], value.into())]);
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.counters(name, help, &[(&[], value)]);
    }

    pub fn repair(&mut self, repair: &RepairMetrics) {
        let (summary, tree) = (&repair.schedule, &repair.tree);
        let bytes = "Bytes of anti-entropy traffic, including frame headers.";
        let directions = [("sent", repair.sent_bytes), ("received", repair.received_bytes)];
        self.counters_by("direction", "repair_bytes_total", bytes, directions);
        let keys = "Keys repaired by anti-entropy, on this node or its peer.";
        self.counter("repair_keys_total", keys, repair.repaired);
        let results = [("through", repair.completed), ("ended_early", repair.failed)];
        let help = "Anti-entropy exchanges, by result.";
        self.counters_by("result", "repair_comparisons_total", help, results);
        let seconds = summary.oldest_ms as f64 / 1_000.0;
        let oldest = "Longest time since anti-entropy last compared a pair of replicas.";
        self.gauge("repair_oldest_comparison_seconds", oldest, seconds);
        let ages = repair.ages.iter().map(|(partition, age_ms)| {
            gauge_sample(&[("partition", &partition.to_string())], *age_ms as f64 / 1_000.0)
        });
        let help =
            "Longest time since the partition was last compared with one of its other owners.";
        self.family("repair_partition_age_seconds", MetricType::GAUGE, help, ages.collect());
        let paused = f64::from(u8::from(repair.paused));
        for (name, help, value) in [
            (
                "repair_never_compared",
                "Replica pairs never compared.",
                summary.never_compared as f64,
            ),
            (
                "repair_differing_partitions",
                "Partitions known to differ.",
                summary.differing as f64,
            ),
            ("repair_urgent_nodes", "Nodes prioritised for anti-entropy.", summary.urgent as f64),
            ("repair_paused", "1 while anti-entropy is paused.", paused),
            ("repair_tree_bytes", "Merkle tree memory usage.", tree.memory_bytes as f64),
            ("repair_tree_max_bytes", "Merkle tree memory limit.", tree.memory_max_bytes as f64),
            ("repair_tree_doubtful_chunks", "Stale Merkle chunks.", tree.doubtful_chunks as f64),
        ] {
            self.gauge(name, help, value);
        }
        for (name, help, value) in [
            ("repair_tree_changes_total", "Updates applied to the Merkle tree.", tree.changes),
            ("repair_tree_rebuilt_chunks_total", "Merkle chunks rebuilt.", tree.rebuilt_chunks),
            ("repair_tree_checked_chunks_total", "Merkle chunks verified.", tree.checked_chunks),
            ("repair_tree_wrong_leaves_total", "Merkle tree leaves corrected.", tree.wrong_leaves),
            ("repair_tree_spared_lookups_total", "Lookups saved by the tree.", tree.spared_lookups),
        ] {
            self.counter(name, help, value);
        }
    }

    pub fn moves(&mut self, moves: &MoveMetrics) {
        let by_direction = |(received, sent)| [("taken", received), ("given", sent)];
        let (received, sent) = (moves.received, moves.sent);
        for (name, help, values) in [
            ("moves_bytes_total", "Bytes transferred by partition moves.", (received.0, sent.0)),
            ("moves_pieces_total", "Chunks transferred by partition moves.", (received.1, sent.1)),
        ] {
            self.counters_by("direction", name, help, by_direction(values));
        }
        for (name, help, values) in [
            ("moves_slots", "Slots moving to or from this node.", moves.slots),
            ("moves_rate_bytes", "Current rate limit for moves, in bytes per second.", moves.rates),
        ] {
            self.gauges_by("direction", name, help, by_direction(values));
        }
        let results = [("whole", moves.copied), ("stopped", moves.interrupted)];
        let help = "Incoming replica transfers, by result.";
        self.counters_by("result", "moves_copies_total", help, results);
        let bad = "Chunks corrupted in transit.";
        self.counter("moves_bad_pieces_total", bad, moves.bad_chunks);
        let seconds = vec![counter_sample(&[], moves.copying_ms as f64 / 1_000.0)];
        let help = "Time spent on replica transfers.";
        self.family("moves_copying_seconds_total", MetricType::COUNTER, help, seconds);
        let removed = "Replicas removed from this node after moving to another.";
        self.counter("moves_removed_copies_total", removed, moves.removed);
        let leaving = "Replicas moving to other nodes, or moved and not yet removed.";
        self.gauge("moves_leaving_copies", leaving, moves.leaving as f64);
    }

    pub fn peers(&mut self, stats: &PeerStats) {
        let read = |count: &AtomicU64| count.load(Relaxed);
        let help = "Open peer connections, inbound and outbound.";
        self.gauge("peer_connections", help, read(&stats.open) as f64);
        let help = "Peer requests awaiting a response.";
        self.gauge("peer_calls_waiting", help, read(&stats.calls_open) as f64);
        let help = "Bytes of peer requests awaiting a response.";
        self.gauge("peer_calls_waiting_bytes", help, read(&stats.calls_open_bytes) as f64);
        for (name, help, count) in [
            ("peer_dialed_total", "Connections opened to other nodes.", &stats.dialed),
            (
                "peer_dial_failures_total",
                "Failed attempts to connect to a peer.",
                &stats.dial_failed,
            ),
            ("peer_accepted_total", "Connections accepted from other nodes.", &stats.accepted),
            ("peer_sent_frames_total", "Frames sent to other nodes.", &stats.frames_out),
            ("peer_sent_bytes_total", "Bytes sent to other nodes.", &stats.bytes_out),
            ("peer_writes_total", "Socket writes on peer connections.", &stats.writes),
            ("peer_received_frames_total", "Frames received from other nodes.", &stats.frames_in),
            ("peer_received_bytes_total", "Bytes received from other nodes.", &stats.bytes_in),
            ("peer_calls_total", "Requests sent to other nodes.", &stats.calls),
            ("peer_call_failures_total", "Peer requests with no response.", &stats.calls_failed),
            ("peer_queue_full_total", "Peer messages rejected by a full queue.", &stats.queue_full),
            ("peer_overloaded_total", "Peer requests shed under load.", &stats.overloaded),
            (
                "peer_replies_refused_total",
                "Responses dropped because the peer had too many unread responses.",
                &stats.replies_refused,
            ),
            (
                "peer_repeated_requests_total",
                "Duplicate peer requests that were processed only once.",
                &stats.repeated,
            ),
            ("peer_notices_dropped_total", "One-way messages dropped.", &stats.notices_dropped),
            ("peer_bad_bodies_total", "Peer messages that failed to decode.", &stats.bad_bodies),
            ("peer_bad_frames_total", "Disconnects due to invalid frames.", &stats.bad_frames),
        ] {
            self.counter(name, help, read(count));
        }
        let help = "Peer connections rejected or closed, by reason.";
        self.counters_by("reason", "peer_goodbyes_total", help, stats.close_counts());
    }

    pub fn handoff(&mut self, hint_usage: &HintUsage) {
        let (fallbacks, hints) = hint_usage.totals();
        for (name, help, value) in [
            ("copies", "Fallback replicas held for owners that were down.", fallbacks.entries),
            ("copy_bytes", "Bytes of fallback replicas.", fallbacks.bytes),
            ("hints", "Hints held for owners that missed a write.", hints.entries),
            ("hint_bytes", "Bytes of hints.", hints.bytes),
        ] {
            self.gauge(&format!("handoff_{name}"), help, value as f64);
        }
        let help =
            "1 while fallback replicas and hints cannot be counted; hinted handoff is unavailable.";
        self.gauge(
            "handoff_uncountable",
            help,
            f64::from(u8::from(hint_usage.load_error().is_some())),
        );
        for (name, help, count) in [
            (
                "copies_refused",
                "Fallback writes rejected at the size limit.",
                &hint_usage.fallbacks_refused,
            ),
            ("hints_overflowed", "Hints dropped at the size limit.", &hint_usage.hints_overflowed),
            ("hints_expired", "Hints dropped because they expired.", &hint_usage.hints_expired),
            (
                "copies_returned",
                "Fallback replicas delivered to all owners.",
                &hint_usage.fallbacks_delivered,
            ),
            ("hints_returned", "Hints delivered to their owner.", &hint_usage.hints_delivered),
            (
                "taken_back",
                "Records received through hinted handoff.",
                &hint_usage.handoffs_received,
            ),
        ] {
            self.counter(&format!("handoff_{name}_total"), help, count.load(Relaxed));
        }
    }

    pub fn coordination(&mut self, metrics: &coordinator::Metrics) {
        for (name, help, count) in [
            ("reads_hedged", "Hedged reads: reads sent to one extra owner.", &metrics.hedged),
            (
                "read_hedges_withheld",
                "Reads not hedged because the hedging budget was exhausted.",
                &metrics.hedges_withheld,
            ),
            (
                "reads_at_once",
                "Keys in Redis pipelines read directly from local memory, without batching.",
                &metrics.inline_reads,
            ),
            (
                "reads_differing",
                "Reads that found inconsistent replicas.",
                &metrics.divergent_reads,
            ),
            (
                "reads_without_owner",
                "Reads of a key to which only fallback replicas responded.",
                &metrics.reads_without_owner,
            ),
            ("read_repairs", "Read repairs sent.", &metrics.repairs),
            ("forwards", "Requests forwarded to an owner of the key.", &metrics.forwarded),
            (
                "silent_peers",
                "Times a peer was avoided after a late response.",
                &metrics.silent_peers,
            ),
            (
                "covering_rounds",
                "Writes reissued to supersede a newer version found on a replica.",
                &metrics.covering_rounds,
            ),
            (
                "cross_center_writes",
                "Writes sent to another data center.",
                &metrics.cross_dc_writes,
            ),
            (
                "relays_given_up",
                "Times a forwarder in another data center failed, was slow or missed an owner.",
                &metrics.relays_bypassed,
            ),
        ] {
            self.counter(&format!("coordinator_{name}_total"), help, count.load(Relaxed));
        }
    }

    pub fn store(&mut self, stats: &StoreStats) {
        for (name, help, value) in [
            ("memtable_bytes", "Bytes in memtables.", stats.memtable_bytes),
            ("memtables_waiting", "Frozen memtables not flushed yet.", stats.immutable_memtables),
            ("table_bytes", "Total size of SSTables.", stats.table_bytes),
            (
                "compaction_debt_bytes",
                "Bytes by which levels exceed their target sizes.",
                stats.compaction_debt_bytes,
            ),
            (
                "obsolete_bytes",
                "Bytes of compacted SSTables awaiting deletion.",
                stats.obsolete_bytes,
            ),
            ("cache_bytes", "Bytes held by the block cache.", stats.cache_bytes),
            (
                "resident_bytes",
                "Bytes of indexes and Bloom filters held outside the block cache.",
                stats.resident_bytes,
            ),
            ("log_bytes", "Bytes of commit log segments.", stats.log_bytes),
            (
                "waiting_updates",
                "Updates waiting for memory, the commit log or their key.",
                stats.waiting_updates,
            ),
            ("waiting_reads", "Lookups waiting for the disk or for memory.", stats.waiting_reads),
            ("read_bytes", "Memory reserved by reads of large values.", stats.read_bytes),
            ("damaged_tables", "Corrupted SSTables not yet quarantined.", stats.damaged_tables),
            ("lost_ranges", "Key ranges that lost data to corruption.", stats.lost_ranges),
            ("scrub_tables_left", "SSTables left in this scrub round.", stats.scrub_tables_left),
        ] {
            self.gauge(&format!("storage_{name}"), help, value as f64);
        }
        let wait_seconds = stats.log_job_ms as f64 / 1e3;
        self.gauge(
            "storage_log_wait_seconds",
            "Time the current commit log I/O has been waiting for the disk.",
            wait_seconds,
        );
        // Level 0 is reported even before the first flush, so that the family is never empty.
        let levels = Vec::from_iter((0..stats.tables_by_level.len().max(1)).map(|l| l.to_string()));
        for (name, help, values) in [
            ("storage_tables", "SSTables by level.", &stats.tables_by_level),
            ("storage_level_bytes", "Bytes of SSTables by level.", &stats.bytes_by_level),
        ] {
            let values = values.iter().copied().chain(std::iter::repeat(0));
            self.gauges_by("level", name, help, levels.iter().map(String::as_str).zip(values));
        }
        for (name, help, value) in store_counters(stats) {
            self.counter(&format!("storage_{name}_total"), help, value);
        }
    }
}

fn store_counters(stats: &StoreStats) -> [(&'static str, &'static str, u64); 26] {
    [
        ("memtable_hits", "Lookups served from a memtable.", stats.memtable_hits),
        ("table_reads", "SSTables probed by lookups.", stats.table_reads),
        ("filter_negatives", "SSTable reads avoided by a Bloom filter.", stats.filter_negatives),
        ("filter_false_positives", "Bloom filter false positives.", stats.filter_false_positives),
        ("cache_hits", "Block cache hits.", stats.cache_hits),
        ("cache_misses", "Block cache misses.", stats.cache_misses),
        ("pool_reads", "Lookups passed to the reader thread pool.", stats.pool_reads),
        ("log_syncs", "Commit log fsyncs.", stats.log_syncs),
        ("log_batches", "Batches written to the commit log.", stats.log_batches),
        ("log_written_bytes", "Bytes written to the commit log.", stats.log_bytes_written),
        ("flushes", "Memtables flushed.", stats.flushes),
        ("compactions", "Compactions finished.", stats.compactions),
        ("table_moves", "Compactions that moved SSTables without rewriting.", stats.table_moves),
        ("background_pauses", "Pauses of background work.", stats.background_pauses),
        ("blocks_read", "Blocks read from SSTables.", stats.blocks_read),
        ("flush_written_bytes", "Bytes written by flushes.", stats.flush_bytes_written),
        (
            "compaction_written_bytes",
            "Bytes written by compactions.",
            stats.compaction_bytes_written,
        ),
        ("stalls", "Write stalls: updates delayed by flushes or compactions.", stats.stalls),
        (
            "refused",
            "Updates rejected because too many were queued, or compactions fail and level 0 is \
             full.",
            stats.refused,
        ),
        ("background_errors", "Background jobs that failed.", stats.background_errors),
        ("quarantined_tables", "SSTables quarantined.", stats.quarantined_tables),
        ("scrub_rounds", "Scrub rounds finished.", stats.scrub_rounds),
        ("scrub_bytes", "Bytes read by the scrub.", stats.scrub_bytes),
        ("scrub_damages", "Corruptions found by the scrub.", stats.scrub_damages),
        ("replayed_records", "Commit log records replayed.", stats.replayed_records),
        (
            "torn_dropped_bytes",
            "Bytes of a torn commit log tail discarded at startup.",
            stats.torn_bytes_dropped,
        ),
    ]
}

fn gauge_sample(labels: Labels<'_>, value: f64) -> Metric {
    let (mut metric, mut gauge) = (Metric::from_label(label_pairs(labels)), Gauge::default());
    gauge.set_value(value);
    metric.set_gauge(gauge);
    metric
}

fn counter_sample(labels: Labels<'_>, value: f64) -> Metric {
    let (mut metric, mut counter) = (Metric::from_label(label_pairs(labels)), Counter::default());
    counter.set_value(value);
    metric.set_counter(counter);
    metric
}

fn label_pairs(labels: Labels<'_>) -> Vec<LabelPair> {
    let pair = |(name, value): &(&str, &str)| {
        let mut pair = LabelPair::default();
        pair.set_name((*name).to_owned());
        pair.set_value((*value).to_owned());
        pair
    };
    labels.iter().map(pair).collect()
}
