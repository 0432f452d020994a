//! Says for each data center what would stop without it, and how to avoid that.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::levels::LevelGroup;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::document::outgoing::replaced_members;
use kvasir_core::ring::{Document, Member};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DatacenterStatus {
    pub name: String,
    /// Replicas of each key. 0 if its members are witnesses.
    pub replicas: u32,
    pub members: u32,
    pub members_up: u32,
    /// What the other data centers could not do without this one, with all their nodes up.
    pub if_lost: Outage,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    pub stops: Vec<Service>,
    pub sentence: String,
    /// How to avoid it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Service {
    /// No replica would be left.
    Data,
    /// Reads or writes of some bucket, at its own levels.
    Plain,
    Atomic,
    /// Changes of the cluster document, including the rebuild of the data center.
    Administration,
}

impl DatacenterStatus {
    /// Describes the data centers of `members`, or none if there is only one.
    pub fn all(
        document: &Document,
        members: &BTreeMap<NodeId, Member>,
        is_up: impl Fn(NodeId) -> bool,
    ) -> Vec<Self> {
        let names = BTreeSet::from_iter(members.values().map(|member| &member.datacenter));
        // Until a replace ends, both its nodes are members.
        let replaced = replaced_members(document);
        let staying = members.iter().filter(|(id, _)| !replaced.contains(id));
        let describe = |name: &String| {
            let local = members.iter().filter(|(_, member)| member.datacenter == *name);
            let replicas = document.replication.get(name).copied().unwrap_or(0);
            let count = local.clone().count();
            let votes = staying.clone().filter(|(_, member)| member.datacenter == *name).count();
            let missing_votes = (votes * 2 + 1).saturating_sub(staying.clone().count());
            Self {
                name: name.clone(),
                replicas,
                members: count as u32,
                members_up: local.filter(|(id, _)| is_up(**id)).count() as u32,
                if_lost: outage(document, replicas, missing_votes),
            }
        };
        if names.len() > 1 { names.into_iter().map(describe).collect() } else { Vec::new() }
    }
}

/// `missing_votes` is how many more members the other data centers need for a majority.
fn outage(document: &Document, lost_replicas: u32, missing_votes: usize) -> Outage {
    let all: u32 = document.replication.values().sum();
    let left = all - lost_replicas;
    if left == 0 {
        let (sentence, advice) =
            ("no replica is left".into(), Some("keep backups elsewhere".into()));
        return Outage { stops: vec![Service::Data], sentence, advice };
    }
    let has_majority = left * 2 > all;
    let reaches = |level| match level {
        ConsistencyLevel::One | ConsistencyLevel::LocalOne | ConsistencyLevel::LocalQuorum => true,
        ConsistencyLevel::Exactly(count) => left >= count,
        ConsistencyLevel::Quorum => has_majority,
        ConsistencyLevel::All | ConsistencyLevel::EachQuorum => left == all,
    };
    let mut failing = LevelGroup::all(document);
    failing.retain(|LevelGroup { levels, .. }| {
        !reaches(levels.r) || !reaches(levels.w) || (levels.needs_majority() && !has_majority)
    });
    let mut effects = Vec::new();
    if !failing.is_empty() {
        let what = format!("requests to {}", LevelGroup::describe(&failing));
        effects.push((Service::Plain, what, level_advice(&failing, has_majority)));
    }
    if !has_majority {
        let advice =
            "atomic requests need three data centers, each with under half of the replicas";
        effects.push((Service::Atomic, "atomic requests".to_owned(), advice.to_owned()));
    }
    if missing_votes > 0 {
        let witnesses = match missing_votes {
            1 => "a witness".to_owned(),
            count => format!("{count} witnesses"),
        };
        let advice =
            format!("add {witnesses} at another site with `ring apply join NODE --witness`");
        effects.push((Service::Administration, "administration".to_owned(), advice));
    }
    let (stops, what, advice): (Vec<_>, Vec<_>, Vec<_>) = effects.into_iter().collect();
    let sentence = match &what[..] {
        [] => "everything goes on".to_owned(),
        [only] => format!("{only} would stop"),
        [first @ .., last] => format!("{} and {last} would stop", first.join(", ")),
    };
    Outage { advice: (!stops.is_empty()).then(|| advice.join("; ")), stops, sentence }
}

fn level_advice(failing: &[LevelGroup], has_majority: bool) -> String {
    let level = if has_majority { "quorum" } else { "local_quorum" };
    let is_atomic = !has_majority && failing.iter().any(|group| group.levels.all_atomic);
    let atomic = if is_atomic { " --atomic conditional" } else { "" };
    let defaults = failing.iter().any(|group| group.is_default);
    let declared = failing.iter().any(|group| !group.declared.is_empty());
    let commands = [
        defaults.then(|| format!("`bucket defaults -r {level} -w {level}`")),
        declared.then(|| format!("`bucket set BUCKET -r {level} -w {level}{atomic}`")),
    ];
    format!(
        "lower the levels with {}",
        Vec::from_iter(commands.into_iter().flatten()).join(" and ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_core::ring::fixtures::{cluster, member, multi_dc_cluster, node};

    fn stops(document: &Document) -> Vec<Vec<Service>> {
        let all = DatacenterStatus::all(document, &document.members, |_| true);
        all.into_iter().map(|datacenter| datacenter.if_lost.stops).collect()
    }

    #[test]
    fn each_piece_of_advice_removes_one_outage() {
        use Service::{Administration, Atomic, Plain};
        assert!(stops(&cluster(3, 3)).is_empty());
        let mut two = multi_dc_cluster(6, 3, 2);
        assert_eq!(stops(&two), [[Plain, Atomic, Administration]; 2]);
        two.defaults.r = ConsistencyLevel::LocalQuorum;
        two.defaults.w = ConsistencyLevel::LocalQuorum;
        assert_eq!(stops(&two), [[Atomic, Administration]; 2]);
        two.members.insert(node(9), Member { datacenter: "dc3".into(), ..member(9) });
        assert_eq!(stops(&two), [vec![Atomic], vec![Atomic], vec![]]);
        assert_eq!(stops(&multi_dc_cluster(6, 2, 3)), [[]; 3]);
    }
}
