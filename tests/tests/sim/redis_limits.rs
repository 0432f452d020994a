//! Redis client libraries assume small cursors, and may send large values and long transactions.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{NetworkConditions, Sim, run};

use crate::sim::redis::send_command;

const TIMEOUT: Duration = Duration::from_secs(120);

async fn cluster(settings: &[&str]) -> Sim {
    let mut sim = Sim::new(1, 3, settings);
    sim.redis = true;
    sim.form(3).await;
    sim
}

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::from(word.to_string())).collect()
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn transaction_may_outlast_timeout_and_cursors_fit_floats() {
    run(async {
        let sim = cluster(&["http.timeout=500ms", "http.timeout_max=500ms"]).await;
        let (client, keys) = (sim.redis_client(TIMEOUT), 8_000);
        send_command(&client, 0, "GET first").await;
        sim.network_faults.set(NetworkConditions { delay_ms: 200, ..NetworkConditions::default() });
        let sets = (0..keys).map(|key| words(&format!("SET {key} 1")));
        let commands =
            Vec::from_iter([words("MULTI")].into_iter().chain(sets).chain([words("EXEC")]));
        let exec = client.send("n0:6379", &commands).await.expect("replies").pop();
        assert!(exec == Some(Reply::Array(vec![Reply::Simple("OK".to_string()); keys])));
        sim.network_faults.set(NetworkConditions::default());
        let (mut cursor, mut found) = (0.0, Vec::new());
        for host in (0..3).cycle() {
            let Reply::Array(page) =
                send_command(&client, host, &format!("SCAN {cursor} COUNT 300")).await
            else {
                panic!()
            };
            let [Reply::Bytes(next), Reply::Array(names)] = &page[..] else { panic!("{page:?}") };
            found.extend(names.iter().map(|name| format!("{name:?}")));
            cursor = String::from_utf8_lossy(next).parse::<f64>().expect("a number");
            assert!(cursor < 2_f64.powi(53));
            if cursor == 0.0 {
                break;
            }
        }
        assert_eq!((found.len(), BTreeSet::from_iter(&found).len()), (keys, keys));
        let refused = send_command(&client, 0, &format!("SCAN {}", 1_u64 << 53)).await;
        assert_eq!(refused, Reply::Error("ERR invalid cursor".to_owned()));
    });
}

#[test]
fn large_values_work_on_both_ports_unless_limited() {
    for (settings, accepted) in [
        (&[][..], true),
        (&["redis.value_max_bytes=1MiB"], false),
        (&["http.value_max_bytes=100KiB"], false),
        (&["http.value_max_bytes=100KiB", "redis.value_max_bytes=4MiB"], true),
    ] {
        run(async {
            let (sim, page) = (cluster(settings).await, "v".repeat(2_000_000));
            match send_command(&sim.redis_client(TIMEOUT), 0, &format!("SET page {page}")).await {
                Reply::Error(error) => {
                    assert!(
                        !accepted && error.contains("redis.value_max_bytes"),
                        "{settings:?}: {error}"
                    )
                }
                reply => assert!(accepted, "{settings:?}: {reply:?}"),
            }
            for (bucket, accepted) in [("redis-0", accepted), ("other", false)] {
                let put = HttpRequest {
                    body: page.clone().into(),
                    ..HttpRequest::new(Method::PUT, format!("/v1/kv/{bucket}/page"))
                };
                let response = sim.client(TIMEOUT).send("n1:8098", put).await.expect("a response");
                assert_eq!(
                    response.status,
                    if accepted { 204 } else { 413 },
                    "{settings:?} {bucket}"
                );
            }
        });
    }
}
