//! `lastWriteWins` buckets: of two sequential writes, reads return the later one, regardless of the
//! coordinators' clocks and under random faults.
//!
//! If a replica reports a value with a higher timestamp, the coordinator repeats its write so that
//! it supersedes that value. This repeat is called a *covering round*.

use std::time::Duration;

use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{
    Fault, FaultScript, NetworkConditions, Scenario, Sim, TimedFault, UnsyncedData, campaign, run,
};
use serde_json::json;

use crate::sim::cluster_time::OWN_CLOCKS;

const QUORUMS: [[usize; 2]; 3] = [[0, 1], [0, 2], [1, 2]];
/// Minutes by which each node's clock is ahead. The gaps are too large for the hybrid logical
/// clocks to close by following their peers.
const SKEWS: [[i64; 3]; 6] =
    [[0, 10, 20], [0, 20, 10], [10, 0, 20], [10, 20, 0], [20, 0, 10], [20, 10, 0]];

async fn send(sim: &Sim, host: usize, method: Method, path: &str, body: &str) -> HttpResponse {
    let mut request = HttpRequest::new(method, path);
    request.body = body.to_string().into();
    let client = sim.client(Duration::from_secs(20));
    client.send(&format!("n{host}:8098"), request).await.expect("a response")
}

/// Sends one request while the replica outside `quorum` is cut off.
async fn send_within_quorum(
    sim: &Sim,
    quorum: [usize; 2],
    host: usize,
    (method, path, body): (Method, &str, &str),
) -> HttpResponse {
    let outside = (0..3).find(|h| !quorum.contains(h)).expect("one of three");
    for member in quorum {
        sim.network_faults.cut(member, outside);
        sim.network_faults.cut(outside, member);
    }
    let level = if method == Method::GET { "r" } else { "w" };
    let path = format!("{path}?{level}=quorum&sloppy=false&timeout=5s");
    let response = send(sim, host, method, &path, body).await;
    sim.network_faults.heal();
    response
}

async fn covering_rounds(sim: &Sim) -> u64 {
    let mut all = 0;
    for host in 0..3 {
        all += sim.metric(host, "kvasir_coordinator_covering_rounds_total").await as u64;
    }
    all
}

/// Returns the number of reads that missed the later of two writes, the number of all reads, and
/// the number of covering rounds.
fn lost_updates(planted: Planted) -> (usize, usize, u64) {
    run(async {
        let mut sim = Sim::new(61, 3, OWN_CLOCKS);
        sim.planted = planted;
        sim.defaults = json!({ "mode": "lastWriteWins" });
        sim.form(3).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        let (mut lost, mut all) = (0, 0);
        for skews in SKEWS {
            for (host, minutes) in skews.into_iter().enumerate() {
                sim.set_clock_skew(host, minutes * 60_000);
            }
            for (first, second) in (0..3).flat_map(|a| (0..3).map(move |b| (a, b))) {
                for first_quorum in QUORUMS.into_iter().filter(|q| q.contains(&first)) {
                    for second_quorum in QUORUMS.into_iter().filter(|q| q.contains(&second)) {
                        for read_quorum in QUORUMS {
                            let path = format!("/v1/kv/b/{all}");
                            for (host, quorum, body) in
                                [(first, first_quorum, "first"), (second, second_quorum, "second")]
                            {
                                let put = (Method::PUT, path.as_str(), body);
                                let response = send_within_quorum(&sim, quorum, host, put).await;
                                assert_eq!(response.status, 204, "{}", response.text());
                            }
                            let get = (Method::GET, path.as_str(), "");
                            let read =
                                send_within_quorum(&sim, read_quorum, read_quorum[0], get).await;
                            assert_eq!(read.status, 200, "{}", read.text());
                            all += 1;
                            lost += usize::from(read.text() != "second");
                        }
                    }
                }
            }
        }
        (lost, all, covering_rounds(&sim).await)
    })
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn clock_skew_of_minutes_loses_no_later_write() {
    let (lost, all, rounds) = lost_updates(Planted::default());
    println!("{lost} of {all} later writes lost, {rounds} covering rounds");
    assert_eq!((lost, all), (0, 648));
    assert!(rounds > 0, "the skew caused no covering round");
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn later_writes_are_lost_without_covering_round() {
    let (lost, all, rounds) = lost_updates(Planted::bug(Bug::OneRound));
    println!("{lost} of {all} later writes lost without the covering round");
    assert_eq!((all, rounds), (648, 0));
    assert!(lost > 50, "{lost} of {all}");
}

#[test]
fn blind_writes_and_deletes_are_ordered_without_conflicts() {
    run(async {
        let mut sim = Sim::new(62, 5, OWN_CLOCKS);
        sim.defaults = json!({ "mode": "lastWriteWins" });
        sim.form(3).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        for (host, minutes) in [30, -30, 5, 0, 90].into_iter().enumerate() {
            sim.set_clock_skew(host, minutes * 60_000);
        }
        let path = "/v1/kv/b/cart?sloppy=false";
        let mut rounds_done = 0;
        for round in 0..40 {
            let (writer, reader) = (round % 5, (round + 2) % 5);
            let delete = round % 4 == 3;
            let method = if delete { Method::DELETE } else { Method::PUT };
            let body = if delete { String::new() } else { format!("v{round}") };
            let written = send(&sim, writer, method, path, &body).await;
            assert_eq!(written.status, 204, "{}", written.text());
            let read = send(&sim, reader, Method::GET, path, "").await;
            let expected = if delete { 404 } else { 200 };
            assert_eq!(read.status, expected, "round {round}: {}", read.text());
            assert!(delete || read.text() == body, "round {round}: {}", read.text());
            rounds_done += 1;
        }
        assert_eq!(rounds_done, 40);
        let read = send(&sim, 0, Method::GET, path, "").await;
        assert!(read.header("x-kvasir-context").is_some(), "a token, after the delete too");
    });
}

#[test]
fn mode_applies_to_one_bucket_and_is_permanent() {
    run(async {
        let sim = Sim::formed(63, 3, 3, &[]).await;
        let body = json!({ "mode": "lastWriteWins" }).to_string();
        let put = send(&sim, 1, Method::PUT, "/v1/buckets/wins", &body).await;
        assert_eq!(put.status, 200, "{}", put.text());
        tokio::time::sleep(Duration::from_secs(3)).await;
        for (bucket, expected) in [("wins", 200), ("both", 300)] {
            let path = format!("/v1/kv/{bucket}/k");
            for (host, value) in [(0, "a"), (2, "b")] {
                let written = send(&sim, host, Method::PUT, &path, value).await;
                assert_eq!(written.status, 204, "{}", written.text());
            }
            let read = send(&sim, 1, Method::GET, &path, "").await;
            assert_eq!(read.status, expected, "{bucket}: {}", read.text());
        }
        let again = json!({ "mode": "siblings" }).to_string();
        let refused = send(&sim, 0, Method::PUT, "/v1/buckets/wins", &again).await;
        assert_eq!(refused.status, 409, "{}", refused.text());
    });
}

fn strict_scenario(seed: u64, scenario: Scenario) -> Scenario {
    let query = "timeout=2s&sloppy=false";
    Scenario { seed, strict: true, last_write_wins: true, query, ..scenario }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn chaos_violates_no_invariant() {
    let mut violations = Vec::new();
    for seed in 0..6 {
        let result = campaign::run_scenario(&strict_scenario(seed, Scenario::short(seed)));
        println!(
            "seed {seed}: ok/fail/unknown {:?}, faults {:?}",
            result.outcomes, result.fault_counts
        );
        violations.extend(result.violations.iter().map(|v| format!("seed {seed}: {v}")));
    }
    // With sloppy quorums, a fallback replica may miss writes, but reads must still return no
    // siblings.
    for seed in [1, 3] {
        let result =
            campaign::run_scenario(&Scenario { last_write_wins: true, ..Scenario::short(seed) });
        violations.extend(result.violations.iter().map(|v| format!("sloppy, seed {seed}: {v}")));
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// Returns a scenario with large clock skew, lost frames and a crash.
fn skewed_scenario(seed: u64) -> Scenario {
    let at = |at, duration, fault| TimedFault { at, lasts: duration, fault };
    let script = FaultScript(vec![
        at(0, 60_000, Fault::Clock(0, 1_200_000)),
        at(0, 60_000, Fault::Clock(1, -1_200_000)),
        at(20_000, 3_000, Fault::Crash(seed as usize % 3, UnsyncedData::Dropped)),
    ]);
    let conditions =
        NetworkConditions { loss_permille: 150, delay_ms: 20, ..NetworkConditions::default() };
    let scenario = Scenario { chaos_ms: 60_000, script, conditions, ..Scenario::short(seed) };
    Scenario { settings: OWN_CLOCKS, ..strict_scenario(seed, scenario) }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn large_clock_skew_violates_no_invariant() {
    for seed in 0..4 {
        let result = campaign::run_scenario(&skewed_scenario(seed));
        let violations: Vec<String> = result.violations.iter().map(ToString::to_string).collect();
        assert!(violations.is_empty(), "seed {seed}: {}", violations.join("\n"));
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn checker_detects_missing_covering_round() {
    for seed in 0..200 {
        let scenario = Scenario { planted: Planted::bug(Bug::OneRound), ..skewed_scenario(seed) };
        let result = campaign::run_scenario(&scenario);
        if let Some(first) = result.violations.iter().find(|v| v.rule() == "returned") {
            println!("one round only: seed {seed}: {first}");
            return;
        }
    }
    panic!("not found within 200 seeds");
}
