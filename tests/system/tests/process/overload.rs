//! Overloads real nodes with an open-loop generator. Counts are asserted, but times are only
//! printed, because `sim::overload` checks their bounds in virtual time. The first test verifies
//! that the generator detects a stall.

use std::rc::Rc;
use std::time::{Duration, Instant};

use kvasir_tests::load::{HttpClient, Metrics, Rate, TcpDial, Workload};
use kvasir_tests::process::{Cluster, run};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

fn client() -> HttpClient {
    HttpClient::new(Rc::new(TcpDial), 10 * SECOND)
}

fn workload(cluster: &Cluster) -> Workload {
    Workload {
        servers: cluster.servers(),
        read_percent: 50,
        keys: 30,
        bytes: 200,
        query: "timeout=5s".to_string(),
        deadline: 2 * SECOND,
        max_in_flight: 2_000,
    }
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn load_generator_measures_a_one_second_stall() {
    run(async {
        let cluster = Cluster::formed(1, 1, &[]).await;
        let workload = workload(&cluster);
        workload.fill(&client()).await;
        let pause = async {
            sleep(SECOND).await;
            cluster.signal(0, "STOP");
            sleep(SECOND).await;
            cluster.signal(0, "CONT");
        };
        let rate = Rate { per_s: 100.0, duration: 3 * SECOND };
        let (samples, ()) = tokio::join!(workload.run(0, rate, client), pause);
        let metrics = Metrics::all(&samples, (Duration::ZERO, 3 * SECOND));
        println!("a one-second stall at 100/s: {metrics}");
        assert!(metrics.max >= SECOND * 9 / 10, "{metrics}");
        // The 100 requests due during the pause each waited for its end, half a second on average.
        let waited = samples.iter().filter(|sample| sample.latency >= SECOND / 10).count();
        assert!(waited >= 60, "{waited} requests noticed");
        let sum: Duration = samples.iter().map(|sample| sample.latency).sum();
        assert!(sum >= 40 * SECOND, "{sum:?} of waiting");
    });
}

/// Returns the requests per second that `clients` closed-loop clients complete.
async fn closed_loop_throughput(workload: &Workload, clients: u64, duration: Duration) -> f64 {
    let start = Instant::now();
    let sessions = (0..clients).map(|number| {
        let workload = workload.clone();
        tokio::task::spawn_local(async move {
            let (http, mut done) = (client(), 0_u64);
            while start.elapsed() < duration {
                let number = 1_000_000 * (1 + number) + done;
                done += u64::from(workload.send_one(&http, number).await);
            }
            done
        })
    });
    let mut done = 0;
    for session in sessions.collect::<Vec<_>>() {
        done += session.await.expect("a session ends");
    }
    done as f64 / start.elapsed().as_secs_f64()
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn overloaded_nodes_reject_early_and_recover() {
    run(async {
        let settings = ["http.requests_max=32", "workers.count=1"];
        let cluster = Cluster::formed(3, 3, &settings).await;
        let workload = workload(&cluster);
        workload.fill(&client()).await;
        let peak = closed_loop_throughput(&workload, 48, 3 * SECOND).await;
        let rss = |cluster: &Cluster| (0..3).map(|node| cluster.resident_bytes(node)).max();
        let before = rss(&cluster);
        let overload = Rate { per_s: 3.0 * peak, duration: 5 * SECOND };
        let mut peak_rss = before;
        let watch = async {
            loop {
                sleep(SECOND / 10).await;
                peak_rss = peak_rss.max(rss(&cluster));
            }
        };
        let samples = tokio::select! {
            samples = workload.run(0, overload, client) => samples,
            () = watch => unreachable!("it watches for ever"),
        };
        let during = Metrics::all(&samples, (Duration::ZERO, 5 * SECOND));
        let light_load = Rate { per_s: (peak / 10.0).max(10.0), duration: 4 * SECOND };
        let samples = workload.run(500_000, light_load, client).await;
        let recovered = Metrics::all(&samples, (SECOND, 4 * SECOND));
        println!("peak of 48 clients {peak:.0}/s");
        println!("three times that: {during}");
        println!("afterwards, at a tenth: {recovered}");
        let mib = |bytes: Option<u64>| bytes.unwrap_or_default() as f64 / 1_048_576.0;
        let bound = cluster.metric(0, "kvasir_memory_max_bytes").await / 1_048_576.0;
        println!(
            "memory of the largest node {:.0} MiB, at most {:.0} MiB under overload; its bounded buffers may \
             take {bound:.0} MiB",
            mib(before),
            mib(peak_rss)
        );
        assert!(during.good > 0.0, "the cluster keeps serving: {during}");
        assert!(recovered.good >= 0.98 * recovered.offered, "{recovered}");
        let mut refused = 0.0;
        for node in 0..3 {
            assert_eq!(cluster.metric(node, "kvasir_work").await, 0.0, "nothing is left over");
            refused += cluster.metric(node, "kvasir_work_refused_total").await;
        }
        assert!(refused as u64 >= during.refused, "{refused} counted, {during}");
    });
}
