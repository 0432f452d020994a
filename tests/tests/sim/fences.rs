//! The fencing numbers of a key rise, whatever the clocks say and whatever happens to its record.

use std::time::Duration;

use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run};
use tokio::time::sleep;

const HOSTS: usize = 5;
const FAST_RECLAIM: &[&str] = &["reclaim.generation=2s", "reclaim.min_age=5s", "reclaim.pause=2s"];

/// Takes and releases a lock through each host, and records its fencing numbers.
async fn take_turns(sim: &Sim, fences: &mut Vec<u64>) {
    let http = sim.client(Duration::from_secs(10));
    for server in sim.servers() {
        for (method, condition) in [(Method::PUT, "if-none-match"), (Method::DELETE, "if-match")] {
            let mut request = HttpRequest::new(method.clone(), "/v1/kv/b/lock");
            request.headers.push((condition, "*".to_owned()));
            let response = http.send(&server, request).await.expect("a response");
            assert_eq!(response.status, 204, "{}", response.text());
            if method == Method::PUT {
                let fence = response.header("x-kvasir-fence").expect("a fencing number");
                fences.push(fence.parse().expect("a number"));
            }
        }
    }
}

async fn holders(sim: &Sim) -> Vec<usize> {
    let mut found = Vec::new();
    for host in 0..HOSTS {
        let replica = sim.replica(host, "b", "lock").await;
        found.extend(replica.into_iter().filter(|replica| replica.found).map(|_| host));
    }
    found
}

#[test]
fn fences_rise_after_a_wrong_clock_and_an_erasure() {
    run(async {
        let (sim, mut fences) = (Sim::formed(3, HOSTS, 3, FAST_RECLAIM).await, Vec::new());
        take_turns(&sim, &mut fences).await;
        let owner = holders(&sim).await[0];
        for skew_ms in [-2_000, 90_000, 0] {
            sim.set_clock_skew(owner, skew_ms);
            take_turns(&sim, &mut fences).await;
        }
        let erased = async {
            while !holders(&sim).await.is_empty() {
                sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(300), erased).await.expect("the key is erased");
        take_turns(&sim, &mut fences).await;
        assert!(fences.is_sorted_by(|a, b| a < b), "{fences:?}");
    });
}
