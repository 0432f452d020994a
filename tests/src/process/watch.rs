//! Detects zombie nodes during a fault. A zombie passes `/livez` and `/readyz` but serves nothing,
//! so an orchestrator keeps routing requests to it and never restarts it.
//!
//! A node is serving if it can read a key that it owns at `r=one`, or write it at `w=one`. Neither
//! needs another node. A node with a full disk can still read, and an isolated node can do both.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::Method;

use crate::load::http::HttpRequest;
use crate::load::{HttpClient, TcpDial};

/// How long a ready node may serve nothing. Stalls due to fluctuating load are shorter than this,
/// and Kubernetes probes are no more frequent.
const GRACE_PERIOD: Duration = Duration::from_secs(8);
const PROBE_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Clone, Debug)]
pub struct WatchTarget {
    pub node: usize,
    /// `host:port` of its client API.
    pub http: String,
    /// `host:port` of its admin API.
    pub admin: String,
    /// A key in the bucket `probe` that the node owns.
    pub key: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sample {
    at: Duration,
    live: bool,
    ready: bool,
    serves: bool,
}

impl Sample {
    fn is_zombie(&self) -> bool {
        self.live && self.ready && !self.serves
    }
}

/// Probes a set of nodes until stopped.
pub struct ZombieMonitor {
    running: Rc<Cell<bool>>,
    monitors: Vec<NodeMonitor>,
}

struct NodeMonitor {
    node: usize,
    samples: Rc<RefCell<Vec<Sample>>>,
    task: tokio::task::JoinHandle<()>,
}

impl ZombieMonitor {
    /// Starts probing the nodes. Must run inside a `LocalSet`.
    pub fn start(nodes: Vec<WatchTarget>) -> Self {
        let running = Rc::new(Cell::new(true));
        let start = Instant::now();
        let monitor = |target: WatchTarget| {
            let (node, samples) = (target.node, Rc::new(RefCell::new(Vec::new())));
            let (sink, running) = (samples.clone(), running.clone());
            let task = tokio::task::spawn_local(async move {
                let client = HttpClient::new(Rc::new(TcpDial), Duration::from_secs(2));
                while running.get() {
                    let sample = probe(&client, &target, start).await;
                    sink.borrow_mut().push(sample);
                    tokio::time::sleep(PROBE_INTERVAL).await;
                }
            });
            NodeMonitor { node, samples, task }
        };
        let monitors = nodes.into_iter().map(monitor).collect();
        Self { running, monitors }
    }

    /// Waits until each apparent zombie has either recovered or exceeded the grace period. Healing
    /// the fault earlier would hide which of the two it is.
    pub async fn wait_for_verdict(&self) {
        let is_undecided = |monitor: &NodeMonitor| {
            let samples = monitor.samples.borrow();
            samples.last().is_none_or(Sample::is_zombie)
                && longest_zombie_period(&samples) <= GRACE_PERIOD
        };
        let verdict = async {
            while self.monitors.iter().any(is_undecided) {
                tokio::time::sleep(PROBE_INTERVAL / 3).await;
            }
        };
        // Allow twice the grace period, because a single probe can take seconds.
        let _ = tokio::time::timeout(2 * GRACE_PERIOD, verdict).await;
    }

    /// Stops probing and returns a violation for each node that was a zombie.
    pub async fn stop(self) -> Vec<String> {
        self.running.set(false);
        let mut violations = Vec::new();
        for NodeMonitor { node, samples, task } in self.monitors {
            task.await.expect("a watcher ends");
            let period = longest_zombie_period(&samples.borrow());
            if period > GRACE_PERIOD {
                violations.push(format!(
                    "zombie: node {node} was live and ready and served nothing for {period:?}"
                ));
            }
        }
        violations
    }
}

async fn probe(client: &HttpClient, target: &WatchTarget, start: Instant) -> Sample {
    let is_ok = async |path: &str| {
        let response = client.send(&target.admin, HttpRequest::new(Method::GET, path)).await;
        response.is_ok_and(|response| response.status == 200)
    };
    let at = start.elapsed();
    let live = is_ok("/livez").await;
    let ready = live && is_ok("/readyz").await;
    let served = async |method: Method, level: &str| {
        let path = format!("/v1/kv/probe/{}?{level}=one&timeout=1s", target.key);
        let mut request = HttpRequest::new(method, path);
        request.body = "probe".into();
        let response = client.send(&target.http, request).await;
        response.is_ok_and(|response| matches!(response.status, 200 | 204 | 300 | 404))
    };
    let serves = ready && (served(Method::GET, "r").await || served(Method::PUT, "w").await);
    Sample { at, live, ready, serves }
}

/// Returns the longest span in which every sample showed a zombie.
fn longest_zombie_period(samples: &[Sample]) -> Duration {
    let (mut longest_period, mut since) = (Duration::ZERO, None);
    for sample in samples {
        if sample.is_zombie() {
            let since = *since.get_or_insert(sample.at);
            longest_period = longest_period.max(sample.at - since);
        } else {
            since = None;
        }
    }
    longest_period
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zombie_period_counts_only_ready_nodes_that_serve_nothing() {
        let samples = |states: &[(bool, bool, bool)]| {
            let probe = |(i, (live, ready, serves)): (usize, &(bool, bool, bool))| Sample {
                at: Duration::from_secs(i as u64),
                live: *live,
                ready: *ready,
                serves: *serves,
            };
            states.iter().enumerate().map(probe).collect::<Vec<_>>()
        };
        let (healthy, dead) = ((true, true, true), (false, false, false));
        let (not_ready, zombie) = ((true, false, false), (true, true, false));
        assert_eq!(
            longest_zombie_period(&samples(&[healthy, dead, dead, not_ready, not_ready, healthy])),
            Duration::ZERO
        );
        assert_eq!(
            longest_zombie_period(&samples(&[zombie, zombie, healthy, zombie])),
            Duration::from_secs(1)
        );
        assert_eq!(
            longest_zombie_period(&samples(&[dead, zombie, zombie, zombie])),
            Duration::from_secs(2)
        );
    }

    /// Feeds a monitor one sample per second. Returns the time until its verdict, and the
    /// violations.
    async fn run_monitor(states: &'static [bool]) -> (Duration, Vec<String>) {
        let start = tokio::time::Instant::now();
        let samples: Rc<RefCell<Vec<Sample>>> = Rc::default();
        let sink = samples.clone();
        let task = tokio::task::spawn_local(async move {
            for serves in states {
                let at = start.elapsed();
                sink.borrow_mut().push(Sample { at, live: true, ready: true, serves: *serves });
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
        let monitors = vec![NodeMonitor { node: 3, samples, task }];
        let watch = ZombieMonitor { running: Rc::default(), monitors };
        watch.wait_for_verdict().await;
        (start.elapsed(), watch.stop().await)
    }

    #[tokio::test(start_paused = true)]
    async fn verdict_distinguishes_zombie_from_brief_stall() {
        let all = async {
            let (elapsed, violations) = run_monitor(&[true, false]).await;
            assert!(
                elapsed < Duration::from_millis(200) && violations.is_empty(),
                "{elapsed:?} {violations:?}"
            );
            let (elapsed, violations) = run_monitor(&[false, false, false, true]).await;
            assert!(elapsed.as_secs() == 3 && violations.is_empty(), "{elapsed:?} {violations:?}");
            let (elapsed, violations) = run_monitor(&[false; 12]).await;
            assert!(elapsed > GRACE_PERIOD && elapsed < 2 * GRACE_PERIOD, "{elapsed:?}");
            assert!(
                violations.len() == 1 && violations[0].starts_with("zombie: node 3"),
                "{violations:?}"
            );
        };
        tokio::task::LocalSet::new().run_until(all).await;
    }
}
