//! Makes a running node's wall clock jump, using Debian's `libfaketime`. The monotonic clock is
//! unaffected, as on a real machine whose wall clock is set.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::testbed::Testbed;
use super::{Cluster, TIMEOUT};
use crate::power::MissingPrerequisite;

/// Clock offsets, in seconds.
const AHEAD: &str = "+600";
const BACK: &str = "-3600";
fn find_libfaketime() -> Result<PathBuf, MissingPrerequisite> {
    let name = "faketime/libfaketimeMT.so.1";
    let dirs = std::fs::read_dir("/usr/lib").into_iter().flatten().flatten().map(|dir| dir.path());
    let mut found = dirs.chain([PathBuf::from("/usr/lib")]).map(|dir| dir.join(name));
    let missing = || {
        MissingPrerequisite("libfaketime is missing. try: apt-get install libfaketime".to_string())
    };
    found.find(|path| path.is_file()).ok_or_else(missing)
}

/// Restarts a node under `libfaketime`, moves its clock ahead, waits until it reports that, and
/// then moves the clock back. Fails if `libfaketime` is not installed.
pub async fn jump(testbed: &mut Testbed, node: usize) -> Result<(), MissingPrerequisite> {
    let library_path = find_libfaketime()?;
    let file = testbed.cluster.dir().join(format!("clock-{node}"));
    set_offset(&file, "+0")?;
    let env_vars = [
        ("LD_PRELOAD", library_path.display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
        ("FAKETIME_CACHE_DURATION", "1".to_string()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_string()),
        ("NO_FAKE_STAT", "1".to_string()),
    ];
    testbed.cluster.kill(node);
    testbed.cluster.nodes[node].env_vars = env_vars.map(|(n, v)| (n.to_string(), v)).to_vec();
    testbed.cluster.restart(node).await;
    set_offset(&file, AHEAD)?;
    let deadline = Instant::now() + TIMEOUT;
    while !is_only_wrong_clock(&testbed.cluster, node, AHEAD).await {
        assert!(
            Instant::now() < deadline,
            "node {node} does not report its clock, or others follow it"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    set_offset(&file, BACK)
}

fn set_offset(file: &Path, offset: &str) -> Result<(), MissingPrerequisite> {
    std::fs::write(file, offset)
        .map_err(|e| MissingPrerequisite(format!("{}: {e}", file.display())))
}

/// Whether the node reports this error of its clock, in seconds, while the other nodes report none.
/// So the cluster time has not followed it.
async fn is_only_wrong_clock(cluster: &Cluster, node: usize, offset: &str) -> bool {
    let offset: f64 = offset.parse().expect("a number");
    for other in cluster.running() {
        let expected = if other == node { offset } else { 0.0 };
        if (cluster.metric(other, "kvasir_clock_offset_seconds").await - expected).abs() > 0.5 {
            return false;
        }
    }
    true
}

/// Returns evidence that the node's clock was set back, and that the cluster time was not.
pub async fn evidence_of_jump_back(cluster: &Cluster, node: usize) -> Option<String> {
    is_only_wrong_clock(cluster, node, BACK).await.then(|| format!("{BACK} s from cluster time"))
}
