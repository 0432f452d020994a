//! Compares a member's entry in the cluster document with the location in its configuration.
//! The document decides placement, so a change has no effect until an `update` records it.

use std::collections::BTreeMap;

use crate::Advice;
use crate::text::short_id;
use kvasir_core::gossip::Labels;
use kvasir_core::id::NodeId;
use kvasir_core::ring::Member;

/// Returns the entry that matches the configuration. A drained member stays drained.
pub fn configured(listed: &Member, labels: &Labels) -> Member {
    let Labels { machine, rack, zone, datacenter, weight } = labels.clone();
    let weight = if listed.weight == 0 { 0 } else { weight };
    Member { machine, rack, zone, datacenter, weight, state: listed.state }
}

/// Returns the configured values that differ from the entry, by the name of their setting.
pub fn changes(listed: &Member, labels: &Labels) -> BTreeMap<String, String> {
    let fields = |Member { machine, rack, zone, datacenter, weight, .. }| {
        [
            ("machine", machine),
            ("rack", rack),
            ("zone", zone),
            ("datacenter", datacenter),
            ("weight", weight.to_string()),
        ]
    };
    let pairs = fields(configured(listed, labels)).into_iter().zip(fields(listed.clone()));
    pairs
        .filter(|(new, old)| new != old)
        .map(|((name, value), _)| (name.to_owned(), value))
        .collect()
}

pub fn advice(node: NodeId, changes: &BTreeMap<String, String>) -> Option<Advice> {
    let settings =
        Vec::from_iter(changes.iter().map(|(name, value)| format!("node.{name}={value}")));
    let (way_out, command) = match changes.contains_key("datacenter") {
        true => (
            "a member cannot change its data center: set it back, or let the node leave and join again",
            None,
        ),
        false => ("to place replicas accordingly", Some("kvasir ring apply update".to_owned())),
    };
    let text = format!(
        "the cluster does not use {} of node {}; {way_out}",
        settings.join(", "),
        short_id(node)
    );
    (!changes.is_empty()).then_some(Advice { text, command })
}
