//! Writes each subsystem's counters to the metrics page.

use std::sync::atomic::Ordering::Relaxed;

use kvasir_admin_api::PartitionHealth;

use super::report;
use crate::cluster::{Control, NotServingReason};
use crate::edge::admin::OperationMetrics;
use crate::edge::admin::metrics::MetricsPage;
use crate::shared::NodeContext;

/// Smaller buckets are summed under an empty name, which bounds the number of series.
const NAMED_BUCKETS_MAX: usize = 100;

pub fn collect(
    shared: &NodeContext,
    control: &Control,
    can_read: &dyn Fn(&[u8]) -> bool,
) -> MetricsPage {
    let (me, replica) = (shared.identity.node, &shared.replica);
    let (gossip, formed) = (control.gossip.borrow(), control.formed.borrow());
    let members = gossip.members(control.now_ms());
    let ring = formed.as_ref().map(|formed| &formed.ring);
    let document = ring.map(|ring| ring.document());
    let health = ring.map(|ring| PartitionHealth::from_ring(ring, &members, &control.datacenter));
    let operations = document.map(|newest| {
        OperationMetrics::from_document(newest, &members, &control.driver_reports.borrow(), me)
    });
    let not_serving = control.not_serving.borrow().as_ref().map(NotServingReason::code);
    let mut usage = replica.total_usage(&shared.views.load()).unwrap_or_default();
    usage.keep_largest_names(NAMED_BUCKETS_MAX, can_read);

    let mut page = MetricsPage::default();
    page.node(me, &shared.config.node, not_serving);
    page.cut_off(shared.views.load().is_cut_off);
    page.clock(replica.clock_stats());
    let time = replica.clock().time();
    page.cluster_time((replica.clock().wall_origin() - time.origin) / 1_000, time.is_agreed);
    page.disk(control.disk_free.get(), replica.disk_reserve().total(), replica.is_full());
    page.disk_reserve(replica.disk_reserve().volume().map_or(0, |volume| volume.reserved_bytes()));
    page.disk_failures(shared.disk_failed().is_some(), shared.failures.load(Relaxed));
    page.members(&Vec::from_iter(members.iter().map(|member| member.status)));
    page.gossip(gossip.counters(), gossip.local_health());
    page.clients(&shared.http_stats, &shared.redis_stats);
    page.access(&shared.access);
    page.pressure(&shared.pressure, &report::bounds_of(shared));
    page.peers(&shared.peer_stats);
    page.tls(shared.tls.as_ref().map(|tls| tls.report()).as_ref());
    page.ring(me, document, &health.unwrap_or_default());
    page.handoff(shared.hint_store.usage());
    page.repair(&shared.repairs.metrics());
    page.moves(&shared.moves.stats.metrics(document, me));
    page.operations(&operations.unwrap_or_default());
    page.reclaim(&report::reclaim(shared, control), &shared.reclaim);
    page.buckets(&usage, replica.cleared_records());
    page.coordination(&shared.coordination);
    page.atomic(&shared.coordination);
    page.memory_pools(&shared.serial.memory);
    page.notifications(&shared.http_stats, &shared.redis_stats, &shared.coordination);
    page.store(&replica.store().stats());
    page.collections(replica.store().decoded_stats(), &replica.collections);
    page.journal(shared.shard.status(), shared.shard.cleanup());
    page
}
