//! Reads each pod's local replicas through its admin port, and applies the same replica checks as
//! for simulated and local nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use kvasir_admin_api::ReplicaRead;

use super::client::wait_until;
use super::forward::PortForward;
use super::testbed::Scenario;
use crate::check::replicas::{KeyRecord, diverged_keys, unique_dots};

const SAMPLED_KEYS: u32 = 200;
/// The longest wait for hinted handoff and anti-entropy to repair all differences.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Waits until all owners of the sampled keys have equal records, and asserts that no two writes
/// share a dot. Also panics if a key is on too few owners.
///
/// The load must have ended. `keys` is the number of keys that it wrote, `replicas` the number of
/// owners per key over all data centers, and `secret` the Secret with the admin token.
pub fn replicas_agree(
    scenario: &Scenario,
    pods: &[&str],
    secret: &str,
    keys: u32,
    replicas: usize,
) {
    let bearer = scenario.bearer(secret);
    let step = (keys / SAMPLED_KEYS).max(1) as usize;
    let names: Vec<String> = (0..keys).step_by(step).map(|n| format!("key-{n}")).collect();
    let records = wait_until("all owners agree", TIMEOUT, || {
        let mut records = Vec::new();
        for pod in pods {
            records.extend(read_replicas(scenario, pod, &bearer, &names)?);
        }
        match &diverged_keys(&records)[..] {
            [] => Ok(records),
            [first, rest @ ..] => Err(format!("{first}, and {} more", rest.len())),
        }
    });
    assert_eq!(unique_dots(&records.iter().collect::<Vec<_>>()), vec![]);
    let mut owners: BTreeMap<&str, usize> = BTreeMap::new();
    for record in records.iter().filter(|record| record.read.owner && record.read.found) {
        *owners.entry(&record.key).or_default() += 1;
    }
    let everywhere = owners.values().filter(|count| **count >= replicas).count();
    println!("{everywhere} of {} keys are equal on {replicas} owners", names.len());
    assert!(everywhere == names.len(), "{owners:?}");
}

fn read_replicas(
    scenario: &Scenario,
    pod: &str,
    bearer: &str,
    names: &[String],
) -> Result<Vec<KeyRecord>, String> {
    let admin = PortForward::to(&scenario.namespace, &format!("pod/{pod}"), 9098);
    let paths: Vec<String> = names.iter().map(|key| format!("/v1/replica/check/{key}")).collect();
    let output = admin.curl_all(&paths, &["-H", bearer]);
    if !output.ok {
        return Err(format!("{pod}: {}{}", output.err, output.out));
    }
    let reads = serde_json::Deserializer::from_str(&output.out).into_iter::<ReplicaRead>();
    let reads: Result<Vec<ReplicaRead>, _> = reads.collect();
    let reads = reads.map_err(|error| format!("{pod}: {error}"))?;
    let records = names.iter().zip(reads).map(|(key, read)| KeyRecord { key: key.clone(), read });
    Ok(records.collect())
}
