//! The risks that `kvasir status` and `kvasir ring plan` point out.

use std::time::Duration;

use kvasir_admin_api::text::{named, nodes};
use kvasir_admin_api::{DatacenterStatus, Loss, Outage, Status};

use crate::output::age;

/// Matches the threshold of the alert `KvasirCertificateEnds`.
const CERTIFICATE_WARNING: Duration = Duration::from_secs(14 * 86_400);

/// Returns the risks that exist even while all replicas are up.
pub fn risks(status: &Status, now_secs: u64) -> Vec<String> {
    let replicas = status.cluster.as_ref().map(|cluster| cluster.replication.values().sum::<u32>());
    let single = (replicas == Some(1))
        .then(|| "each key has one replica: a lost volume needs a backup".to_owned());
    let expiries = status
        .tls
        .iter()
        .flat_map(|tls| [("certificate", tls.expires), ("CA certificate", tls.authority_expires)]);
    let expiring = expiries.filter_map(|(label, at)| {
        let when = match at.checked_sub(now_secs).map(Duration::from_secs) {
            Some(left) if left > CERTIFICATE_WARNING => return None,
            Some(left) => format!("expires in {}", age(left)),
            None => "has expired".to_owned(),
        };
        Some(format!("the {label} of this node {when}: renew it"))
    });
    single.into_iter().chain(expiring).collect()
}

/// Says what the loss of each data center would stop, and how to avoid that.
pub fn outages(datacenters: &[DatacenterStatus]) -> Vec<String> {
    let mut lines = Vec::new();
    for same in datacenters.chunk_by(|first, next| first.if_lost == next.if_lost) {
        let names = Vec::from_iter(same.iter().map(|datacenter| match datacenter.replicas {
            0 => format!("{} (witness)", datacenter.name),
            _ => datacenter.name.clone(),
        }));
        let Outage { sentence, advice, .. } = &same[0].if_lost;
        lines.push(format!("without data center {}: {sentence}", names.join(" or ")));
        lines.extend(
            advice.iter().flat_map(|advice| advice.split("; ")).map(|step| format!("  {step}")),
        );
    }
    lines
}

/// Says which partitions of a plan lack sources, and what going on without them gives up.
pub fn losses(loss: &Loss, is_accepted: bool) -> Vec<String> {
    let mut lines = vec![format!("loss: replicas on {} are down or damaged", nodes(&loss.nodes))];
    for (partitions, effect) in [
        (
            &loss.local_writes,
            "quorum and atomic writes are kept; others that only they had are lost",
        ),
        (
            &loss.quorum_writes,
            "any write that only they had is lost; locks and counters may go back",
        ),
        (&loss.no_replica, "no intact replica is left, so nothing is rebuilt"),
    ] {
        lines.extend(
            (!partitions.is_empty())
                .then(|| format!("  {}: {effect}", named("partition", partitions))),
        );
    }
    let outcome = match is_accepted {
        true => {
            "--accept-loss gives these replicas up. If a node is only cut off, stop it or its clients first"
        }
        false => {
            "nothing is given up without --accept-loss: these partitions wait for the replicas to return"
        }
    };
    lines.extend(loss.acceptable().next().map(|_| format!("  {outcome}")));
    lines
}
