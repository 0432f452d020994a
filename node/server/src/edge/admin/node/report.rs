//! Builds the node's status from in-memory state.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use kvasir_admin_api::assemble::StatusInputs;
use kvasir_admin_api::{
    DiskDamage, HandoffLoad, JournalLeader, JournalStatus, NodeLoad, PressureLoad, ReclaimBlocker,
    ReclaimLoad, Status, TlsStatus,
};
use kvasir_core::id::NodeId;
use kvasir_core::reclaim::BlockReason;
use kvasir_core::ring::JOURNAL_KEY;
use kvasir_core::ring::operation::reports::{MoveReport, nodes_to_poll};
use kvasir_storage::StoreStats;

use crate::backpressure::{ShedReason, WorkKind};
use crate::cluster::{Control, feature_level};
use crate::edge::bounds::{self, Bounds};
use crate::replica::ClusterView;
use crate::shared::NodeContext;
use crate::tls::{PORTS, Port, Report, Tls};

/// Returns the cluster's status as this node sees it.
pub fn status(
    shared: &NodeContext,
    control: &Control,
    reports: &BTreeMap<NodeId, MoveReport>,
) -> Status {
    let now_ms = control.now_ms();
    let mut members = control.gossip.borrow().members(now_ms);
    let formed = control.formed.borrow();
    if let Some(found) = control.found_members.borrow().as_ref().filter(|_| formed.is_none()) {
        // Without a document, a former member would look like one that needs replacing.
        members.retain(|member| member.status.is_up() || found.contains(&member.id));
    }
    let inputs = StatusInputs {
        node: shared.identity.node,
        server_version: env!("CARGO_PKG_VERSION"),
        ring: formed.as_ref().map(|f| &f.ring),
        members: &members,
        now_ms,
        load: Some(load(shared, control)),
    };
    let mut status = Status {
        tls: shared.tls.as_deref().map(tls),
        feature_level: feature_level::status(control),
        journal: journal(shared),
        cut_off: shared.views.load().is_cut_off,
        wrong_clocks: control.timekeeping.borrow().wrong_clocks.clone(),
        ..inputs.status_with(reports)
    };
    if control.awaits_era.get()
        && let Some(formed) = &*formed
    {
        status.recovery = Some(status.recover_request(formed.ring.document(), reports));
    }
    Status { next: status.advice(), ..status }
}

fn journal(shared: &NodeContext) -> Option<JournalStatus> {
    let formed = shared.views.load().formed.clone().filter(|one| one.serial_databases != 0)?;
    let owners = formed.ring.owners(formed.ring.locate(b"", JOURNAL_KEY).1);
    Some(JournalStatus {
        acceptors: owners.iter().map(|owner| owner.node).collect(),
        leader: shared.shard.leader().map(|(node, backlog)| JournalLeader {
            node,
            unstored_keys: backlog.unstored_keys as u64,
            journal_bytes: backlog.journal_bytes as u64,
        }),
        takeovers: shared.shard.leader_changes(),
    })
}

/// Returns the members to ask for their lost replicas: `all`, or this node, those known to have some,
/// and those on which an operation depends. Gossip does not carry that.
pub fn members_to_ask(view: &ClusterView, all: bool) -> Vec<NodeId> {
    let Some(formed) = &view.formed else { return Vec::new() };
    let document = formed.ring.document();
    let running = document.operations.values().filter(|record| record.is_running());
    let mut involved = nodes_to_poll(document);
    involved.extend(running.filter_map(|record| record.recreates()));
    let is_asked = |node: &NodeId| {
        let is_unfit = view.members.get(node).is_some_and(|member| !member.serves);
        all || *node == view.me || is_unfit || involved.contains(node)
    };
    document.members.keys().copied().filter(is_asked).collect()
}

fn tls(tls: &Tls) -> TlsStatus {
    let Report { summary, open_plaintext: plain, reload_failed, .. } = tls.report();
    let port_levels = PORTS.iter().zip(summary.levels);
    TlsStatus {
        levels: port_levels
            .map(|(port, level)| (port.name().to_string(), level.to_string()))
            .collect(),
        issuer: summary.issuer,
        expires: summary.expires,
        authority_expires: summary.authority_expires,
        certificate: summary.certificate,
        authorities: summary.authorities,
        plain_peers: plain[Port::Peers as usize],
        reload_failed,
    }
}

fn load(shared: &NodeContext, control: &Control) -> NodeLoad {
    let store = shared.replica.store();
    let (stats, hint_stats) = (store.stats(), shared.hint_store.store().stats());
    NodeLoad {
        disk_bytes: stats.table_bytes
            + stats.log_bytes
            + hint_stats.table_bytes
            + hint_stats.log_bytes,
        memory_bytes: stats.memtable_bytes + stats.cache_bytes + hint_stats.memtable_bytes,
        free_bytes: control.disk_free.get(),
        volume_bytes: shared.replica.disk_reserve().total(),
        failure: shared.disk_failed(),
        damage: damage(&[&stats, &hint_stats]),
        handoff: handoff(shared),
        reclaim: Some(reclaim(shared, control)).filter(|reclaim| reclaim.generation > 0),
        pressure: Some(pressure(shared)),
    }
}

pub(super) fn bounds_of(shared: &NodeContext) -> Bounds {
    let members = shared.views.load().members.len() as u64;
    bounds::all(&shared.config, shared.pressure.workers(), members)
}

fn pressure(shared: &NodeContext) -> PressureLoad {
    let bounds = bounds_of(shared);
    let stats = &shared.pressure;
    let refused = ShedReason::ALL.map(|reason| stats.refused(WorkKind::Client, reason));
    PressureLoad {
        connections: shared.http_stats.connections.load(Relaxed),
        connections_max: bounds.connections,
        requests: stats.in_flight(WorkKind::Client).0,
        requests_max: bounds.work[WorkKind::Client as usize],
        requests_refused: refused.iter().sum(),
        body_bytes: shared.http_stats.body_bytes.load(Relaxed),
        body_max_bytes: bounds.body_bytes,
        answer_bytes: stats.unread_responses(),
        answer_max_bytes: bounds.response_bytes,
        reply_bytes: stats.unread_replies(),
        reply_max_bytes: bounds.reply_bytes,
        call_bytes: shared.peer_stats.calls_open_bytes.load(Relaxed),
        call_max_bytes: bounds.call_bytes,
        workers_behind: stats.behind.load(Relaxed),
        late_ms: stats.lag_us() / 1_000,
        descriptors_max: bounds.descriptors,
        memory_max_bytes: bounds.memory_bytes(),
    }
}

pub(super) fn reclaim(shared: &NodeContext, control: &Control) -> ReclaimLoad {
    let mut blockers = shared.reclaim.blocked_by();
    for node in control.generation_blockers.borrow().iter() {
        blockers.entry(*node).or_insert(BlockReason::Generation);
    }
    let to_blocker = |(node, reason): (NodeId, BlockReason)| ReclaimBlocker {
        node,
        why: reason.name().to_owned(),
    };
    let backlog = shared.reclaim.backlog(&shared.views.load(), &shared.replica);
    ReclaimLoad {
        generation: shared.replica.generation().current(),
        tombstones: backlog.scanned,
        waiting: shared.reclaim.waiting.load(Relaxed),
        backlog: backlog.keys,
        backlog_bytes: backlog.bytes,
        write_delay_ms: shared.replica.write_delay().as_millis() as u64,
        erased: shared.reclaim_owner.erased.load(Relaxed),
        folded_rows: shared.reclaim_owner.rows_pruned.load(Relaxed),
        held_up_by: blockers.into_iter().map(to_blocker).collect(),
    }
}

/// Returns the data lost to corruption, or `None` if there is none or all of it has been rebuilt.
pub(super) fn damage(stores: &[&StoreStats]) -> Option<DiskDamage> {
    let sum = |field: fn(&StoreStats) -> u64| stores.iter().map(|stats| field(stats)).sum();
    let damage = DiskDamage {
        quarantined_tables: sum(|stats| stats.quarantined_tables),
        damaged_tables: sum(|stats| stats.damaged_tables),
        lost_ranges: sum(|stats| stats.lost_ranges),
    };
    (damage.damaged_tables > 0 || damage.lost_ranges > 0).then_some(damage)
}

/// Logs the disk's data loss each time it changes.
pub fn log_damage(shared: &NodeContext, last_logged: &mut Option<DiskDamage>) {
    let (main_stats, hint_stats) =
        (shared.replica.store().stats(), shared.hint_store.store().stats());
    let current = damage(&[&main_stats, &hint_stats]);
    if current == *last_logged {
        return;
    }
    *last_logged = current;
    match current {
        Some(DiskDamage { quarantined_tables, damaged_tables, lost_ranges }) => tracing::warn!(
            quarantined_tables,
            damaged_tables,
            lost_ranges,
            "corrupted SSTables were moved to store/quarantine with a report; intact data was \
             kept, and other replicas serve the lost ranges; check this disk"
        ),
        None => tracing::info!("no key ranges are marked as lost any more"),
    }
}

pub(super) fn handoff(shared: &NodeContext) -> Option<HandoffLoad> {
    let (fallbacks, hints) = shared.hint_store.usage().totals();
    let failure = shared.hint_store.usage().load_error();
    (fallbacks.entries + hints.entries > 0 || failure.is_some()).then_some(HandoffLoad {
        fallback_replicas: fallbacks.entries,
        fallback_bytes: fallbacks.bytes,
        hints: hints.entries,
        hint_bytes: hints.bytes,
        failure,
    })
}
