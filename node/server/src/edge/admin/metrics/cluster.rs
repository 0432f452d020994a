//! The metrics of gossip and the ring.

use kvasir_admin_api::PartitionHealth;
use kvasir_core::gossip::{Alarm, GossipCounters, GossipRejection, MemberStatus};
use kvasir_core::id::NodeId;
use kvasir_core::ring::Document;

use super::MetricsPage;

impl MetricsPage {
    pub fn members(&mut self, statuses: &[MemberStatus]) {
        let count = |state| statuses.iter().filter(|status| **status == state).count() as u64;
        let rows = MemberStatus::ALL.map(|state| (state.name(), count(state)));
        self.gauges_by("state", "gossip_members", "Members known to gossip, by state.", rows);
    }

    pub fn gossip(&mut self, counters: &GossipCounters, local_health: u32) {
        let help = "Local health score, 0 (healthy) to 4; higher values slow failure detection.";
        self.gauge("gossip_doubt", help, local_health);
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
        let rows = GossipRejection::ALL
            .map(|reason| (reason.name(), counters.refused.get(&reason).copied().unwrap_or(0)));
        let help = "Gossip messages rejected, by reason.";
        self.counters_by("reason", "gossip_refused_total", help, rows);
        let rows = Alarm::ALL
            .map(|alarm| (alarm.name(), counters.alarms.get(&alarm).copied().unwrap_or(0)));
        let help = "Gossip alarms that need attention, by reason.";
        self.counters_by("reason", "gossip_alarms_total", help, rows);
        let rows = MemberStatus::ALL.map(|to| {
            let changes = counters.changes.iter().filter(|((_, status), _)| *status == to);
            (to.name(), changes.map(|(_, count)| count).sum())
        });
        let help = "Member state transitions, by new state.";
        self.counters_by("to", "gossip_changes_total", help, rows);
    }

    pub fn ring(&mut self, me: NodeId, document: Option<&Document>, partitions: &PartitionHealth) {
        let read = |field: fn(&Document) -> u64| document.map_or(0, field) as f64;
        let help = "Epoch of the newest cluster document; 0 before the cluster is formed.";
        self.gauge("ring_epoch", help, read(|document| document.epoch));
        let help = "Feature level of the cluster; 0 before it is formed.";
        self.gauge("ring_feature_level", help, read(|document| document.feature_level.0.into()));
        let help = "Unfinished restores. Their buckets refuse clients and backups.";
        self.gauge("ring_restores", help, read(|document| document.restores.0.len() as u64));
        let help = "Members in the cluster document.";
        self.gauge("ring_members", help, read(|document| document.members.len() as u64));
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
                (&[("state", "unavailable")], partitions.unavailable.into()),
                (&[("state", "moving")], partitions.moving.into()),
                (&[("state", "shared_machine")], partitions.shared_machine.into()),
            ],
        );
        let table = document.iter().flat_map(|document| document.table.iter());
        let owners = table.flat_map(|entry| entry.owners());
        let (owned, total) = owners
            .fold((0, 0), |(owned, total), owner| (owned + u32::from(owner.node == me), total + 1));
        let help = "Partition replicas that this node owns.";
        self.gauge("ring_owned_partitions", help, owned);
        let help = "This node's share of all partition replicas.";
        self.gauge("ring_owned_ratio", help, f64::from(owned) / f64::from(total.max(1)));
    }
}
