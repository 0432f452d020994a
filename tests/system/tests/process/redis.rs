//! Redis clients on real nodes. Acknowledged writes survive when nodes are repeatedly killed and
//! paused, and commands count in request metrics and in the pacing of background work.

use std::rc::Rc;

use bytes::Bytes;
use hyper::Method;
use kvasir_tests::check::MinimumActivity;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::load::{Plan, RedisClient, TcpDial};
use kvasir_tests::process::{Cluster, Load, TIMEOUT, run};

const KEYS: u32 = 32;
/// The number of operations that must complete while a node is down, and while one is paused.
const OPERATIONS_PER_PHASE: usize = 400;

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn redis_writes_survive_killed_and_paused_nodes() {
    run(async {
        let mut cluster = Cluster::formed_for_redis(3, 3, &[]).await;
        let plan = Plan {
            seed: 6379,
            clients: 24,
            operations: u32::MAX,
            keys: KEYS,
            read_percent: 40,
            delete_percent: 10,
            token_percent: 0,
            padding: 100,
        };
        let (servers, level) = (cluster.redis_servers(), "quorum".to_string());
        let target = LoadTarget { servers, level, query: "sloppy=false".to_string(), think_ms: 10 };
        let mut load = Load::start_redis(plan, target).await;
        for round in 0..3 {
            // Clients of the killed node fail over to the next node, so pause the third one.
            let (killed, stopped) = (round, (round + 2) % 3);
            cluster.kill(killed);
            load.wait_for_operations(OPERATIONS_PER_PHASE).await;
            cluster.restart(killed).await;
            cluster.signal(stopped, "STOP");
            load.wait_for_operations(OPERATIONS_PER_PHASE).await;
            cluster.signal(stopped, "CONT");
            load.stop().await;
            if round < 2 {
                load.resume();
            }
        }
        cluster.wait_for_hinted_handoff().await;
        let requirements = MinimumActivity {
            operations: 6 * OPERATIONS_PER_PHASE,
            ok_percent: 90,
            settled_keys: KEYS as usize,
        };
        load.finish_and_check(&cluster, requirements).await.assert_no_violations();
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn redis_commands_count_in_request_metrics_and_pacing() {
    run(async {
        let mut cluster = Cluster::formed_for_redis(2, 2, &[]).await;
        let (client, servers) =
            (RedisClient::new(Rc::new(TcpDial), TIMEOUT), cluster.redis_servers());
        let send = async |lines: &[&'static str]| {
            let commands: Vec<Vec<_>> =
                lines.iter().map(|line| line.split(' ').map(Bytes::from).collect()).collect();
            client.send(&servers[0], &commands).await.expect("replies");
        };
        // A listing asks its client to pause (`rest_ms`) only if other clients were served
        // meanwhile.
        let deadline = std::time::Instant::now() + TIMEOUT;
        loop {
            let listing = cluster.request(0, HttpRequest::new(Method::GET, "/v1/kv/default"));
            let (page, ()) = tokio::join!(listing, send(&["GET a"]));
            let page: serde_json::Value =
                serde_json::from_slice(&page.expect("a page").body).expect("JSON");
            if page["rest_ms"].as_u64().is_some_and(|ms| ms > 0) {
                break;
            }
            assert!(std::time::Instant::now() < deadline, "listings do not yield to Redis clients");
        }
        send(&["SET a 1", "SET b 1", "HGET a field"]).await;
        cluster.kill(1);
        send(&["SET a 2"]).await;
        let page = cluster.admin(0, Method::GET, "/metrics", None).await.expect("a page").text();
        for line in [
            r#"kvasir_requests_total{api="redis",op="put",class="2xx"} 2"#,
            r#"kvasir_requests_total{api="redis",op="put",class="5xx"} 1"#,
            r#"kvasir_requests_total{api="redis",op="get",class="4xx"} 1"#,
            r#"kvasir_requests_total{api="http",op="put",class="2xx"} 0"#,
            r#"kvasir_request_duration_seconds_count{api="redis",op="put"} 3"#,
            r#"kvasir_problems_total{api="redis",code="wrongtype"} 1"#,
            r#"kvasir_inflight_requests{api="redis"} 0"#,
        ] {
            assert!(page.lines().any(|found| found == line), "no {line} in\n{page}");
        }
    });
}
