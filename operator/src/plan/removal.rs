//! Refuses a spec with fewer copies or sites than the ring, until an administrator confirms it. A
//! rollback or an incomplete `--set` produces such a spec too.

use std::collections::BTreeSet;

use super::blocker::Blocker;
use super::bootstrap::{recorded_factors, replication_factors};
use super::view::ClusterView;
use super::{confirmation, retention};
use crate::crd::RemovalStatus;
use crate::planted::{Bug, is_planted};
use crate::render::{names, racks};
use crate::snapshot::Snapshot;

/// Returns the new `status.removal`, and the refusal unless the removal is confirmed.
pub fn plan(snapshot: &Snapshot, view: &ClusterView) -> (Option<RemovalStatus>, Option<Blocker>) {
    let (items, phrases): (Vec<_>, Vec<_>) = removed(snapshot, view).into_iter().unzip();
    if items.is_empty() || !retention::is_adopted(snapshot, view) {
        return (None, None);
    }
    let old = snapshot.cluster.status.as_ref().and_then(|status| status.removal.as_ref());
    // One confirmation covers the whole change, whose parts end one after the other.
    let same = old.filter(|old| items.iter().all(|item| old.items.contains(item)));
    let record = same.cloned().unwrap_or_else(|| RemovalStatus {
        since: confirmation::new_number(snapshot, old.map(|old| old.since)),
        items: items.clone(),
    });
    let confirmed = confirmation::confirmed(snapshot, names::REMOVE_COPIES, record.since);
    let is_confirmed = items.iter().all(|item| confirmed.contains(&**item));
    let blocker = Blocker::RemovalNotConfirmed {
        what: phrases.join(", and "),
        request: confirmation::request(snapshot, names::REMOVE_COPIES, record.since, &items),
    };
    (Some(record), (!is_confirmed && !is_planted(Bug::RemoveUnasked)).then_some(blocker))
}

/// Returns what the spec removes, each as an item of the annotation and in words.
fn removed(snapshot: &Snapshot, view: &ClusterView) -> Vec<(String, String)> {
    let spec = &snapshot.cluster.spec;
    let reported = view.cluster().map(|cluster| cluster.replication.clone());
    let current = reported.unwrap_or_else(|| recorded_factors(&snapshot.cluster));
    let wanted = replication_factors(spec);
    // Removing a site that is down takes a recovery, which has its own confirmation.
    let is_down = |name: &str| {
        let mut sites = view.newest().into_iter().flat_map(|status| &status.datacenters);
        sites.any(|site| site.name == name && site.members_up == 0)
    };
    let copies = current.iter().filter_map(|(name, &from)| {
        let to = wanted.get(name).copied().unwrap_or(0);
        let phrase = match to {
            _ if to >= from => return None,
            0 if is_down(name) => return None,
            0 => format!("data center {name} with all its copies"),
            _ => format!("{} of the {from} copies in data center {name}", from - to),
        };
        Some((format!("{name}={from}to{to}"), phrase))
    });
    let racks = racks::from_spec(spec);
    let witnesses = witnesses(snapshot, view).into_iter();
    let witnesses = witnesses.filter(|name| racks.iter().all(|rack| rack.datacenter != *name));
    let witnesses =
        witnesses.map(|name| (format!("{name}=witness"), format!("the witness {name}")));
    copies.chain(witnesses).collect()
}

/// Returns the new `status.ring.witnesses`. A site that comes or goes has no copies either, so the
/// ring alone tells a witness only when this resource sees it for the first time.
pub fn witnesses(snapshot: &Snapshot, view: &ClusterView) -> Vec<String> {
    let old = snapshot.cluster.status.as_ref().and_then(|status| status.ring.as_ref());
    let Some(cluster) = view.cluster() else {
        return old.map(|old| old.witnesses.clone()).unwrap_or_default();
    };
    let racks = &snapshot.cluster.spec.topology.racks;
    let is_witness = |name: &&String| match racks.iter().find(|rack| rack.datacenter == **name) {
        Some(rack) => rack.witness,
        None => old.is_none_or(|old| old.witnesses.contains(name)),
    };
    let sites = BTreeSet::from_iter(view.members().map(|row| &row.datacenter)).into_iter();
    sites
        .filter(|name| !cluster.replication.contains_key(*name))
        .filter(is_witness)
        .cloned()
        .collect()
}
