//! Overload in virtual time, on nodes whose work has a simulated CPU cost. Open-loop clients offer
//! four times the peak throughput for a minute. The nodes must keep their throughput, reject the
//! excess, stay within their limits, and recover soon afterwards. Without admission control, such a
//! load stops all service.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use kvasir_tests::check::ResourceSample;
use kvasir_tests::check::bounds::exceeded;
use kvasir_tests::load::{Metrics, Rate, Workload};
use kvasir_tests::sim::{CpuCosts, Sim, run};
use tokio::time::{Instant, sleep};

/// A slow machine: a frame costs 6 ms at each end, and a client request another 0.6 ms. Three nodes
/// have 3 s of CPU time per second, of which a quorum write takes 24 ms and a quorum read 12 ms.
/// Concurrent requests share frames, so throughput rises with concurrency.
const COSTS: CpuCosts = CpuCosts { frame_us: 6_000, read_us: 300, write_us: 300 };
const SECOND: Duration = Duration::from_secs(1);
/// The resource limits that large values can reach.
const BYTE_LIMITS: [&str; 5] = [
    "bytes of bodies",
    "bytes of unread answers",
    "bytes of requests of others",
    "bytes of unread replies",
    "bytes of calls that wait",
];

fn workload(sim: &Sim) -> Workload {
    Workload {
        servers: sim.servers(),
        read_percent: 50,
        keys: 60,
        bytes: 100,
        query: "timeout=5s".to_string(),
        deadline: 2 * SECOND,
        max_in_flight: 4_000,
    }
}

/// Returns the requests per second that closed-loop clients complete.
async fn measure_peak(sim: &Sim, workload: &Workload, clients: usize) -> f64 {
    let (started, done) = (Instant::now(), Rc::new(Cell::new(0_u64)));
    let sessions = (0..clients as u64).map(|client| {
        let (workload, http, done) = (workload.clone(), sim.client(10 * SECOND), done.clone());
        tokio::task::spawn_local(async move {
            let mut number = 1_000_000 * (1 + client);
            while started.elapsed() < 11 * SECOND {
                let good = workload.send_one(&http, number).await;
                number += 1;
                done.set(done.get() + u64::from(good && started.elapsed() >= SECOND));
            }
        })
    });
    for session in sessions.collect::<Vec<_>>() {
        session.await.expect("a session ends");
    }
    done.get() as f64 / 10.0
}

/// Samples each node's resource usage ten times a second, until `running` is false.
fn sample_usage(
    sim: &Rc<Sim>,
    running: &Rc<Cell<bool>>,
) -> tokio::task::JoinHandle<Vec<ResourceSample>> {
    let (sim, running) = (sim.clone(), running.clone());
    tokio::task::spawn_local(async move {
        let mut all: Vec<ResourceSample> = Vec::new();
        while running.get() {
            for host in 0..3 {
                all.extend(sim.inspect(host).expect("it runs").1);
            }
            sleep(SECOND / 10).await;
        }
        all
    })
}

async fn cluster(seed: u64, settings: &[&str]) -> Rc<Sim> {
    let sim = Sim::formed(seed, 3, 3, settings).await;
    workload(&sim).fill(&sim.client(10 * SECOND)).await;
    sim.set_costs(COSTS);
    Rc::new(sim)
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn fourfold_overload_keeps_throughput_near_peak() {
    run(async {
        // Postpone anti-entropy. It raises the p99, and would fall into only one of the two periods
        // that are compared.
        let sim = cluster(91, &["http.requests_max=128", "repair.interval=1h"]).await;
        let (workload, client) = (workload(&sim), || sim.client(10 * SECOND));
        let peak = measure_peak(&sim, &workload, 32).await;
        let running = Rc::new(Cell::new(true));
        let usage_task = sample_usage(&sim, &running);
        let half = |seconds: u32| Rate { per_s: peak / 2.0, duration: seconds * SECOND };
        // Long enough that no single burst of requests determines the p99.
        let before = workload.run(0, half(310), client).await;
        let before = Metrics::all(&before, (10 * SECOND, 310 * SECOND));
        println!("peak {peak:.0}/s; at half of it: {before}");

        let overload = Rate { per_s: 4.0 * peak, duration: 60 * SECOND };
        let samples = workload.run(100_000, overload, client).await;
        let during = Metrics::all(&samples, (Duration::ZERO, 60 * SECOND));
        println!("at four times the peak: {during}");
        for from in (0..60).step_by(10) {
            let interval = Metrics::all(&samples, (from * SECOND, (from + 10) * SECOND));
            println!("  {from:2} s: {interval}");
            assert!(interval.good >= 0.8 * peak, "{:.0} of {peak:.0}/s", interval.good);
        }
        assert!(during.refused as f64 > peak * 60.0, "the excess is rejected explicitly");
        assert_eq!(during.not_sent, 0, "connections are left");
        assert!((during.failed + during.late) as f64 <= 0.01 * 60.0 * during.offered, "{during}");

        let after = workload.run(900_000, half(40), client).await;
        let after = Metrics::all(&after, (10 * SECOND, 40 * SECOND));
        println!("ten seconds later, at half of the peak: {after}");
        assert!(after.good >= 0.99 * after.offered, "{after}");
        assert!(after.p50 <= before.p50 * 11 / 10 && after.p99 <= before.p50 * 4, "{after}");
        assert!(after.p99 <= before.p99 * 3 / 2, "{after}");
        running.set(false);
        assert_eq!(exceeded(&usage_task.await.expect("it measures")), vec![]);
    });
}

#[test]
fn node_that_is_short_of_cpu_rejects_none_of_a_few_clients() {
    run(async {
        let sim = Sim::formed(92, 3, 3, &[]).await;
        let workload = Workload { servers: sim.servers()[..1].to_vec(), ..workload(&sim) };
        workload.fill(&sim.client(10 * SECOND)).await;
        let running = Cell::new(true);
        let session = async |client: u64| {
            let (http, mut failed) = (sim.client(10 * SECOND), 0);
            for number in (1_000_000 * client..).take_while(|_| running.get()) {
                failed += u64::from(!workload.send_one(&http, number).await);
                sleep(Duration::from_millis(20 * client)).await;
            }
            failed
        };
        let starve = async {
            for _ in 0..20 {
                sim.pause(0, true);
                sleep(Duration::from_millis(400)).await;
                sim.pause(0, false);
                sleep(Duration::from_millis(10)).await;
            }
            running.set(false);
        };
        let (failed, ()) = tokio::join!(join_all((1..=8).map(session)), starve);
        assert_eq!(failed, [0; 8]);
    });
}

/// The throughput if each request had its own frames, for half reads and half writes at [`COSTS`].
const UNBATCHED_PER_S: f64 = 160.0;

#[test]
#[ignore = "long simulation: tests/run slow"]
fn low_concurrency_limit_keeps_unbatched_throughput() {
    run(async {
        let sim = cluster(91, &["http.requests_max=16"]).await;
        let (workload, client) = (workload(&sim), || sim.client(10 * SECOND));
        let overload = Rate { per_s: 3.0 * UNBATCHED_PER_S, duration: 30 * SECOND };
        let during = Metrics::all(&workload.run(0, overload, client).await, (SECOND, 30 * SECOND));
        println!("few in flight, at three times the unbatched throughput: {during}");
        assert!(during.good >= 0.8 * UNBATCHED_PER_S, "{during}");
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn large_values_stay_within_byte_limits() {
    run(async {
        let settings = [
            "http.bodies_max_bytes=1MiB",
            "http.answers_max_bytes=1MiB",
            "peer.requests_max_bytes=1MiB",
            "peer.replies_max_bytes=1MiB",
            "peer.queue_max_bytes=1MiB",
        ];
        let sim = cluster(96, &settings).await;
        let workload = Workload { bytes: 60_000, ..workload(&sim) };
        let running = Rc::new(Cell::new(true));
        let usage_task = sample_usage(&sim, &running);
        let overload = Rate { per_s: 240.0, duration: 10 * SECOND };
        let samples = workload.run(100_000, overload, || sim.client(10 * SECOND)).await;
        running.set(false);
        println!("large values: {}", Metrics::all(&samples, (Duration::ZERO, 10 * SECOND)));
        let all = usage_task.await.expect("it measures");
        assert_eq!(exceeded(&all), vec![]);
        let mut max_percent = BTreeMap::new();
        for usage in all.iter().filter(|usage| BYTE_LIMITS.contains(&usage.resource)) {
            let share = max_percent.entry(usage.resource).or_insert(0);
            *share = (usage.used * 100 / usage.cap).max(*share);
        }
        println!("peak usage of each limit, in percent: {max_percent:?}");
        assert!(
            max_percent.values().any(|percent| *percent >= 50),
            "no limit was approached: {max_percent:?}"
        );
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn overload_without_admission_control_stops_all_service() {
    run(async {
        let settings = ["http.requests_max=100000", "workers.late_max=10h"];
        let sim = cluster(93, &settings).await;
        // Large values are not batched, so concurrency does not make them cheaper.
        let workload = Workload { read_percent: 0, bytes: 70_000, ..workload(&sim) };
        let client = || sim.client(10 * SECOND);
        let overload = Rate { per_s: 375.0, duration: 20 * SECOND };
        let samples = workload.run(0, overload, client).await;
        let during = Metrics::all(&samples, (10 * SECOND, 20 * SECOND));
        println!("without admission: {during}");
        assert!(during.good <= 20.0 && during.refused == 0, "{during}");
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn slow_replica_does_not_delay_requests() {
    run(async {
        let sim = Sim::formed(94, 3, 3, &[]).await;
        sim.network_faults
            .set(kvasir_tests::sim::NetworkConditions { delay_ms: 4, ..Default::default() });
        let workload = Workload { servers: sim.servers()[..2].to_vec(), ..workload(&sim) };
        let client = || sim.client(10 * SECOND);
        workload.fill(&client()).await;
        sim.set_costs(CpuCosts { frame_us: 100, read_us: 10, write_us: 10 });
        let rate = Rate { per_s: 200.0, duration: 30 * SECOND };
        let window = (SECOND, 30 * SECOND);
        let both = |samples: &[_]| {
            let metrics_for = |reads: bool| {
                Metrics::filtered(samples, window, |s: &kvasir_tests::load::open_loop::Sample| {
                    s.is_read == reads
                })
            };
            (metrics_for(true), metrics_for(false))
        };
        let (reads, writes) = both(&workload.run(0, rate, client).await);
        println!("none slow: reads {reads}\n          writes {writes}");
        sim.set_slowdown(2, 100);
        let (slow_reads, slow_writes) = both(&workload.run(100_000, rate, client).await);
        println!("one slow:  reads {slow_reads}\n          writes {slow_writes}");
        for (before, now) in [(reads, slow_reads), (writes, slow_writes)] {
            assert!(now.good >= 0.99 * now.offered, "{now}");
            assert!(now.p99 <= before.p99 * 3 / 2, "{now}, before: {before}");
        }
        let (_, usage) = sim.inspect(0).expect("it runs");
        assert_eq!(exceeded(&usage), vec![]);
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn slow_owner_does_not_delay_forwarded_requests() {
    run(async {
        let sim = Sim::formed(95, 5, 3, &[]).await;
        sim.network_faults
            .set(kvasir_tests::sim::NetworkConditions { delay_ms: 4, ..Default::default() });
        let workload = Workload { servers: sim.servers()[..4].to_vec(), ..workload(&sim) };
        let client = || sim.client(10 * SECOND);
        workload.fill(&client()).await;
        sim.set_costs(CpuCosts { frame_us: 100, read_us: 10, write_us: 10 });
        let rate = Rate { per_s: 200.0, duration: 30 * SECOND };
        let window = (SECOND, 30 * SECOND);
        let before = Metrics::all(&workload.run(0, rate, client).await, window);
        println!("none of five slow: {before}");
        sim.set_slowdown(4, 100);
        let now = Metrics::all(&workload.run(100_000, rate, client).await, window);
        println!("one of five slow:  {now}");
        assert!(now.good >= 0.99 * now.offered, "{now}");
        assert!(now.p99 <= before.p99 * 3 / 2, "{now}, before: {before}");
    });
}
