//! The metrics page, written from plain figures at scrape.
//!
//! Nothing counts in Prometheus types: each room keeps plain numbers, and this module is the only one
//! that knows their metric names. `docs/reference/metrics.md` lists every name; a test holds the two together.
//! Rules: base units, `_total` on counters, small label sets, never a key, value or client address.

mod access;
mod atomic;
mod buckets;
mod clients;
mod notifications;
mod operations;
mod reclaim;
mod tls;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

#[cfg(target_os = "linux")]
use prometheus::process_collector::ProcessCollector;
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};
use prometheus::{Registry, TextEncoder};

use super::backend::{GossipMetrics, Metrics, RingMetrics};
use crate::background::RepairMetrics;
use crate::cluster::Unfit;
use crate::coordinator;
use crate::peer::PeerStats;
use crate::replica::{MoveMetrics, Shelves};
use kvasir_core::gossip;
use kvasir_storage::StoreStats;

/// Everything as Prometheus text.
///
/// # Errors
/// A name or label that the format cannot carry: a defect, since all of them stand in this file.
pub fn page(figures: &Metrics) -> Result<String, prometheus::Error> {
    let mut families = gather(figures);
    let process = Registry::new();
    #[cfg(target_os = "linux")]
    process.register(Box::new(ProcessCollector::for_self()))?;
    families.extend(process.gather());
    TextEncoder::new().encode_to_string(&families)
}

/// The families of this node, in the order of docs/reference/metrics.md.
fn gather(figures: &Metrics) -> Vec<MetricFamily> {
    let mut page = Page(Vec::new());
    page.node(figures);
    page.gossip(&figures.gossip);
    page.clients(&figures.http, &figures.redis);
    page.access(&figures.access);
    page.pressure(&figures.pressure, &figures.bounds);
    page.peers(&figures.peers);
    page.tls(figures.tls.as_ref());
    page.ring(&figures.ring);
    page.handoff(&figures.shelves);
    page.repair(&figures.repair);
    page.moves(&figures.moves);
    page.operations(&figures.operations);
    page.reclaim(figures);
    page.buckets(figures);
    page.coordination(&figures.coordination);
    page.atomic(&figures.coordination);
    page.notifications(figures);
    page.store(&figures.store);
    page.0
}

struct Page(Vec<MetricFamily>);

type Labels<'a> = &'a [(&'a str, &'a str)];

impl Page {
    /// Adds a family; one without a value yet is left out, since the format has no form for it.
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
        let metrics = values.iter().map(|(labels, value)| {
            let mut gauge = Gauge::default();
            gauge.set_value(*value);
            let mut metric = Metric::from_label(pairs(labels));
            metric.set_gauge(gauge);
            metric
        });
        self.family(name, MetricType::GAUGE, help, metrics.collect());
    }

    fn counters(&mut self, name: &str, help: &str, values: &[(Labels<'_>, u64)]) {
        let metrics = values.iter().map(|(labels, value)| {
            let mut counter = Counter::default();
            counter.set_value(*value as f64);
            let mut metric = Metric::from_label(pairs(labels));
            metric.set_counter(counter);
            metric
        });
        self.family(name, MetricType::COUNTER, help, metrics.collect());
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl Into<f64>) {
        self.gauges(name, help, &[(&[], value.into())]);
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.counters(name, help, &[(&[], value)]);
    }

    /// A counter of time.
    fn seconds(&mut self, name: &str, help: &str, seconds: f64) {
        let mut counter = Counter::default();
        counter.set_value(seconds);
        let mut metric = Metric::from_label(Vec::new());
        metric.set_counter(counter);
        self.family(name, MetricType::COUNTER, help, vec![metric]);
    }

    fn repair(&mut self, repair: &RepairMetrics) {
        let (known, tree) = (&repair.known, &repair.tree);
        let bytes = "Bytes of anti-entropy traffic, including frame headers.";
        let directions: [(Labels<'_>, u64); 2] = [
            (&[("direction", "sent")], repair.sent_bytes),
            (&[("direction", "received")], repair.received_bytes),
        ];
        self.counters("repair_bytes_total", bytes, &directions);
        let keys = "Keys repaired by anti-entropy, on this node or its peer.";
        self.counter("repair_keys_total", keys, repair.repaired);
        let results: [(Labels<'_>, u64); 2] = [
            (&[("result", "through")], repair.through),
            (&[("result", "ended_early")], repair.failed),
        ];
        self.counters("repair_comparisons_total", "Anti-entropy exchanges, by result.", &results);
        let seconds = known.oldest_ms as f64 / 1_000.0;
        let oldest = "Longest time since anti-entropy last compared a pair of replicas.";
        self.gauge("repair_oldest_comparison_seconds", oldest, seconds);
        let ages: Vec<(String, f64)> = repair
            .ages
            .iter()
            .map(|(partition, age_ms)| (partition.to_string(), *age_ms as f64 / 1_000.0))
            .collect();
        let labels: Vec<[(&str, &str); 1]> =
            ages.iter().map(|(partition, _)| [("partition", partition.as_str())]).collect();
        let ages = ages.iter().zip(&labels).map(|((_, age), labels)| (&labels[..], *age));
        let help =
            "Longest time since the partition was last compared with one of its other owners.";
        self.gauges("repair_partition_age_seconds", help, &ages.collect::<Vec<_>>());
        let paused = f64::from(u8::from(repair.paused));
        for (name, help, value) in [
            ("repair_never_compared", "Replica pairs never compared.", known.never as f64),
            ("repair_differing_partitions", "Partitions known to differ.", known.differing as f64),
            ("repair_urgent_nodes", "Nodes prioritised for anti-entropy.", known.urgent as f64),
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

    fn moves(&mut self, moves: &MoveMetrics) {
        let both = |(taken, given): (u64, u64)| -> [([(&'static str, &'static str); 1], u64); 2] {
            [([("direction", "taken")], taken), ([("direction", "given")], given)]
        };
        let (taken, given) = (moves.taken, moves.given);
        for (name, help, values) in [
            ("moves_bytes_total", "Bytes transferred by partition moves.", (taken.0, given.0)),
            ("moves_pieces_total", "Chunks transferred by partition moves.", (taken.1, given.1)),
        ] {
            let rows = both(values);
            self.counters(name, help, &rows.each_ref().map(|(label, value)| (&label[..], *value)));
        }
        for (name, help, values) in [
            ("moves_slots", "Slots moving to or from this node.", moves.slots),
            ("moves_rate_bytes", "Current rate limit for moves, in bytes per second.", moves.rates),
        ] {
            let rows = both(values);
            let rows = rows.each_ref().map(|(label, value)| (&label[..], *value as f64));
            self.gauges(name, help, &rows);
        }
        let results: [(Labels<'_>, u64); 2] =
            [(&[("result", "whole")], moves.copied), (&[("result", "stopped")], moves.stopped)];
        self.counters("moves_copies_total", "Incoming replica transfers, by result.", &results);
        let bad = "Chunks corrupted in transit.";
        self.counter("moves_bad_pieces_total", bad, moves.bad_pieces);
        let seconds = moves.copying_ms as f64 / 1_000.0;
        self.seconds("moves_copying_seconds_total", "Time spent on replica transfers.", seconds);
        let removed = "Replicas removed from this node after moving to another.";
        self.counter("moves_removed_copies_total", removed, moves.removed);
        let leaving = "Replicas moving to other nodes, or moved and not yet removed.";
        self.gauge("moves_leaving_copies", leaving, moves.leaving as f64);
    }

    fn node(&mut self, figures: &Metrics) {
        let node = figures.node.to_string();
        let labels: Labels<'_> = &[
            ("node", &node),
            ("version", &figures.version),
            ("datacenter", &figures.datacenter),
            ("zone", &figures.zone),
            ("rack", &figures.rack),
        ];
        self.gauges(
            "node_info",
            "Node identity and location as labels; always 1.",
            &[(labels, 1.0)],
        );
        let members = figures.members;
        self.gauges(
            "gossip_members",
            "Members known to gossip, by state.",
            &[
                (&[("state", "alive")], members.alive as f64),
                (&[("state", "suspect")], members.suspect as f64),
                (&[("state", "down")], members.down as f64),
            ],
        );
        self.counter(
            "clock_stamps_ahead_total",
            "Timestamps received that were over a minute ahead and did not advance this clock.",
            figures.stamps_ahead,
        );
        let lead = figures.stamps_lead_ms as f64 / 1_000.0;
        self.gauge(
            "clock_lead_seconds",
            "Lead of this node's timestamps over its wall clock.",
            lead,
        );
        let failed = u8::from(figures.store_failed);
        self.gauge(
            "storage_failed",
            "1 after a failed fsync stopped the node from acknowledging writes.",
            failed,
        );
        let help = "Storage failures on this volume, across all restarts.";
        self.counter("storage_failures_total", help, figures.store_failures);
        let labels = Unfit::CODES.map(|code| [("reason", code)]);
        let rows = labels.each_ref().map(|label| {
            let holds = figures.unfit == Some(label[0].1);
            (&label[..], f64::from(u8::from(holds)))
        });
        self.gauges("node_unfit", "1 while the node is not serving data, by reason.", &rows);
        if let Some(free) = figures.disk_free_bytes {
            self.gauge("disk_free_bytes", "Bytes free on the volume.", free as f64);
        }
        if let Some(all) = figures.disk_bytes {
            self.gauge("disk_size_bytes", "Size of the volume in bytes.", all as f64);
        }
        let help = "1 while the disk is full: deletes are accepted, new values go to other nodes.";
        self.gauge("disk_full", help, f64::from(u8::from(figures.disk_full)));
    }

    fn gossip(&mut self, figures: &GossipMetrics) {
        let counters = &figures.counters;
        let help = "Local health score, 0 (healthy) to 4; higher values slow failure detection.";
        self.gauge("gossip_doubt", help, figures.doubt);
        for (name, help, value) in [
            ("sent", "Gossip messages queued for sending.", counters.sent),
            ("received", "Gossip messages received.", counters.received),
            ("pings", "Direct probes sent to silent members.", counters.pings),
            ("probes", "Indirect probes of silent members, sent via peers.", counters.probes),
            ("relayed", "Indirect probe responses relayed to the requester.", counters.relayed),
            ("refutations", "Refutations of reports that this node is down.", counters.refutations),
        ] {
            self.counter(&format!("gossip_{name}_total"), help, value);
        }
        let labels = gossip::Refusal::ALL.map(|reason| {
            let count = counters.refused.get(&reason).copied().unwrap_or(0);
            ([("reason", reason.name())], count)
        });
        let rows = labels.each_ref().map(|(label, count)| (&label[..], *count));
        self.counters("gossip_refused_total", "Gossip messages rejected, by reason.", &rows);
        let labels = gossip::Alarm::ALL.map(|alarm| {
            let count = counters.alarms.get(&alarm).copied().unwrap_or(0);
            ([("reason", alarm.name())], count)
        });
        let rows = labels.each_ref().map(|(label, count)| (&label[..], *count));
        self.counters(
            "gossip_alarms_total",
            "Gossip alarms that need attention, by reason.",
            &rows,
        );
        let labels = gossip::Status::ALL.map(|to| {
            let changes = counters.changes.iter().filter(|((_, status), _)| *status == to);
            ([("to", to.name())], changes.map(|(_, count)| count).sum())
        });
        let rows = labels.each_ref().map(|(label, count)| (&label[..], *count));
        let help = "Member state transitions, by new state.";
        self.counters("gossip_changes_total", help, &rows);
    }

    fn peers(&mut self, stats: &PeerStats) {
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
        let goodbyes: Vec<_> = stats.goodbyes().map(|(code, n)| ([("reason", code)], n)).collect();
        let rows: Vec<(Labels<'_>, u64)> = goodbyes.iter().map(|(l, n)| (&l[..], *n)).collect();
        let help = "Peer connections rejected or closed, by reason.";
        self.counters("peer_goodbyes_total", help, &rows);
    }

    fn ring(&mut self, ring: &RingMetrics) {
        let partitions = &ring.partitions;
        let help = "Epoch of the newest cluster document; 0 before the cluster is formed.";
        self.gauge("ring_epoch", help, ring.epoch as f64);
        let help = "Unfinished restores. Their buckets refuse clients and backups.";
        self.gauge("ring_restores", help, ring.restores as f64);
        self.gauge("ring_members", "Members in the cluster document.", ring.members as f64);
        self.gauges(
            "ring_partitions",
            "Partitions by state; a partition can be in several states.",
            &[
                (&[("state", "whole")], partitions.whole.into()),
                (&[("state", "under_replicated")], partitions.under_replicated.into()),
                (&[("state", "no_quorum")], partitions.no_quorum.into()),
                (&[("state", "no_owner")], partitions.no_owner.into()),
                (&[("state", "unreadable")], partitions.unreadable.into()),
                (&[("state", "unwritable")], partitions.unwritable.into()),
                (&[("state", "moving")], partitions.moving.into()),
                (&[("state", "shared_machine")], partitions.shared_machine.into()),
            ],
        );
        let help = "Partition replicas that this node owns.";
        self.gauge("ring_owned_partitions", help, ring.owned_partitions as f64);
        let help = "This node's share of all partition replicas.";
        self.gauge("ring_owned_ratio", help, ring.owned_ratio);
    }

    fn handoff(&mut self, shelves: &Shelves) {
        let (copies, hints) = shelves.held();
        for (name, help, value) in [
            ("copies", "Fallback replicas held for owners that were down.", copies.entries),
            ("copy_bytes", "Bytes of fallback replicas.", copies.bytes),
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
            f64::from(u8::from(shelves.uncountable().is_some())),
        );
        for (name, help, count) in [
            (
                "copies_refused",
                "Fallback writes rejected at the size limit.",
                &shelves.copies_refused,
            ),
            ("hints_overflowed", "Hints dropped at the size limit.", &shelves.hints_overflowed),
            ("hints_expired", "Hints dropped because they expired.", &shelves.hints_expired),
            (
                "copies_returned",
                "Fallback replicas delivered to all owners.",
                &shelves.copies_handed_back,
            ),
            ("hints_returned", "Hints delivered to their owner.", &shelves.hints_handed_back),
            ("taken_back", "Records received through hinted handoff.", &shelves.taken_back),
        ] {
            self.counter(&format!("handoff_{name}_total"), help, count.load(Relaxed));
        }
    }

    fn coordination(&mut self, figures: &coordinator::Metrics) {
        for (name, help, count) in [
            ("reads_hedged", "Hedged reads: reads sent to one extra owner.", &figures.hedged),
            (
                "read_hedges_withheld",
                "Reads not hedged because the hedging budget was exhausted.",
                &figures.hedges_withheld,
            ),
            (
                "reads_at_once",
                "Keys in Redis pipelines read directly from local memory, without batching.",
                &figures.read_at_once,
            ),
            ("reads_differing", "Reads that found inconsistent replicas.", &figures.differing),
            (
                "reads_without_owner",
                "Reads of a key to which only fallback replicas responded.",
                &figures.reads_without_owner,
            ),
            ("read_repairs", "Read repairs sent.", &figures.repairs),
            ("forwards", "Requests forwarded to an owner of the key.", &figures.forwarded),
            (
                "covering_rounds",
                "Writes reissued to supersede a newer version found on a replica.",
                &figures.covering_rounds,
            ),
            ("cross_center_writes", "Writes sent to another data center.", &figures.crossings),
            (
                "relays_given_up",
                "Times a forwarder in another data center failed, was slow or missed an owner.",
                &figures.relays_given_up,
            ),
        ] {
            self.counter(&format!("coordinator_{name}_total"), help, count.load(Relaxed));
        }
    }

    fn store(&mut self, stats: &StoreStats) {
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
            ("waiting_reads", "Lookups waiting for the disk.", stats.waiting_reads),
            ("damaged_tables", "Corrupted SSTables not yet quarantined.", stats.damaged_tables),
            ("lost_ranges", "Key ranges that lost data to corruption.", stats.lost_ranges),
            ("scrub_tables_left", "SSTables left in this scrub round.", stats.scrub_tables_left),
        ] {
            self.gauge(&format!("storage_{name}"), help, value as f64);
        }
        let waits = stats.log_job_ms as f64 / 1e3;
        self.gauge(
            "storage_log_wait_seconds",
            "Time the current commit log I/O has been waiting for the disk.",
            waits,
        );
        // A family without rows cannot be written: before the first flush level 0 has no table.
        let levels: Vec<String> =
            (0..stats.tables_by_level.len().max(1)).map(|l| l.to_string()).collect();
        let labels: Vec<_> = levels.iter().map(|level| [("level", level.as_str())]).collect();
        for (name, help, values) in [
            ("storage_tables", "SSTables by level.", &stats.tables_by_level),
            ("storage_level_bytes", "Bytes of SSTables by level.", &stats.bytes_by_level),
        ] {
            let values = values.iter().copied().chain(std::iter::repeat(0));
            let rows: Vec<(Labels<'_>, f64)> =
                labels.iter().zip(values).map(|(l, n)| (&l[..], n as f64)).collect();
            self.gauges(name, help, &rows);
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

fn pairs(labels: Labels<'_>) -> Vec<LabelPair> {
    let pair = |(name, value): &(&str, &str)| {
        let mut pair = LabelPair::default();
        pair.set_name((*name).to_owned());
        pair.set_value((*value).to_owned());
        pair
    };
    labels.iter().map(pair).collect()
}
