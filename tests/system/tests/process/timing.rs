//! Measures of time that a busy machine does not inflate.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::process::Cluster;

/// Runs `work`, and returns how long it took, less the time in which the test or the first node
/// was stalled. A control alternates between a pause and a request, and only its pauses count.
pub async fn responsive_time<T>(cluster: &Cluster, work: impl Future<Output = T>) -> (T, Duration) {
    const PAUSE: Duration = Duration::from_millis(50);
    let (client, mut counted) = (Cluster::new_client(), Duration::ZERO);
    let control = async {
        loop {
            tokio::time::sleep(PAUSE).await;
            let request = HttpRequest::new(Method::GET, "/");
            client.send(&cluster.nodes[0].http, request).await.expect("a response");
            counted += PAUSE;
        }
    };
    let output = tokio::select! {
        output = work => output,
        never = control => never,
    };
    (output, counted)
}

/// Runs `work`, and returns the most CPU time that one thread of process `pid` used meanwhile.
pub async fn cpu_time<T>(pid: u32, work: impl Future<Output = T>) -> (T, Duration) {
    let before = ticks_by_thread(pid);
    let output = work.await;
    let used = ticks_by_thread(pid)
        .into_iter()
        .map(|(thread, ticks)| ticks.saturating_sub(*before.get(&thread).unwrap_or(&0)));
    (output, Duration::from_millis(10 * used.max().expect("a thread")))
}

fn ticks_by_thread(pid: u32) -> BTreeMap<PathBuf, u64> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("it runs");
    let ticks = threads.flatten().filter_map(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).ok()?;
        let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
        Some((thread.path(), times.map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<u64>>()?))
    });
    ticks.collect()
}
