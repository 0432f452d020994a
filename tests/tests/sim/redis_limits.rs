//! What client libraries take for granted: small cursors, large values and long transactions.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use kvasir_tests::load::http::Ask;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{Conditions, Sim, run};

use crate::redis::said;

const PATIENCE: Duration = Duration::from_secs(120);

async fn cluster(sets: &[&str]) -> Sim {
    let mut sim = Sim::new(1, 3, sets);
    sim.redis = true;
    sim.form(3).await;
    sim
}

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::from(word.to_string())).collect()
}

#[test]
fn a_transaction_may_outlast_the_timeout_and_cursors_fit_a_float() {
    run(async {
        let sim = cluster(&["http.timeout=500ms", "http.timeout_max=500ms"]).await;
        let (client, keys) = (sim.redis_client(PATIENCE), 8_000);
        said(&client, 0, "GET first").await;
        sim.weather.set(Conditions { delay_ms: 200, ..Conditions::default() });
        let sets = (0..keys).map(|key| words(&format!("SET {key} 1")));
        let commands =
            Vec::from_iter([words("MULTI")].into_iter().chain(sets).chain([words("EXEC")]));
        let exec = client.ask("n0:6379", &commands).await.expect("replies").pop();
        assert!(exec == Some(Reply::List(vec![Reply::Word("OK".to_string()); keys])));
        sim.weather.set(Conditions::default());
        let (mut cursor, mut found) = (0.0, Vec::new());
        for host in (0..3).cycle() {
            let Reply::List(page) = said(&client, host, &format!("SCAN {cursor} COUNT 300")).await
            else {
                panic!()
            };
            let [Reply::Bytes(next), Reply::List(names)] = &page[..] else { panic!("{page:?}") };
            found.extend(names.iter().map(|name| format!("{name:?}")));
            cursor = String::from_utf8_lossy(next).parse::<f64>().expect("a number");
            assert!(cursor < 2_f64.powi(53));
            if cursor == 0.0 {
                break;
            }
        }
        assert_eq!((found.len(), BTreeSet::from_iter(&found).len()), (keys, keys));
    });
}

#[test]
fn a_redis_database_takes_large_values_on_both_ports_unless_a_limit_was_lowered() {
    for (sets, taken) in [
        (&[][..], true),
        (&["redis.value_max_bytes=1MiB"], false),
        (&["http.value_max_bytes=100KiB"], false),
        (&["http.value_max_bytes=100KiB", "redis.value_max_bytes=4MiB"], true),
    ] {
        run(async {
            let (sim, page) = (cluster(sets).await, "v".repeat(2_000_000));
            match said(&sim.redis_client(PATIENCE), 0, &format!("SET page {page}")).await {
                Reply::Error(why) => {
                    assert!(!taken && why.contains("redis.value_max_bytes"), "{sets:?}: {why}")
                }
                reply => assert!(taken, "{sets:?}: {reply:?}"),
            }
            for (bucket, taken) in [("redis-0", taken), ("other", false)] {
                let put = Ask {
                    body: page.clone().into(),
                    ..Ask::new(Method::PUT, format!("/v1/kv/{bucket}/page"))
                };
                let answer = sim.client(PATIENCE).ask("n1:8098", put).await.expect("an answer");
                assert_eq!(answer.status, if taken { 204 } else { 413 }, "{sets:?} {bucket}");
            }
        });
    }
}
