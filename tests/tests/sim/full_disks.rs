//! Disks that fill up and recover. Nodes with free space keep storing writes, reads continue,
//! deletes are accepted even when values are not, and missed writes are delivered automatically.

use std::path::Path;
use std::time::Duration;

use hyper::Method;
use kvasir_storage::{Disk, Space};
use kvasir_tests::check::{History, last_write};
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{NetworkConditions, Sim, run};
use serde_json::json;

async fn send(sim: &Sim, host: usize, method: Method, key: &str, body: Vec<u8>) -> HttpResponse {
    let level = if method == Method::GET { "r" } else { "w" };
    let mut request =
        HttpRequest::new(method, format!("/v1/kv/b/{key}?{level}=quorum&sloppy=false"));
    request.body = body.into();
    let client = sim.client(Duration::from_secs(20));
    client.send(&sim.servers()[host], request).await.expect("a response")
}

async fn put(sim: &Sim, host: usize, key: &str) -> u16 {
    send(sim, host, Method::PUT, key, format!("value of {key}").into()).await.status
}

/// Returns three nodes with about 4 MB of data each.
async fn cluster_with_data(seed: u64) -> Sim {
    let sim = Sim::formed(seed, 3, 3, &[]).await;
    for number in 0..8 {
        let large =
            send(&sim, 0, Method::PUT, &format!("large-{number}"), vec![number; 500_000]).await;
        assert_eq!(large.status, 204, "{}", large.text());
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    sim
}

/// Leaves free space equal to 5% of the used space. That is below the reserve at which a node
/// accepts only deletes, but enough to store them.
fn make_disk_nearly_full(sim: &Sim, host: usize) {
    let Space { free, total } = sim.disk(host).space(Path::new("")).expect("a disk");
    let used = total - free;
    sim.disk(host).set_capacity(Some(used + used / 20));
}

async fn admin(sim: &Sim, host: usize, path: &str) -> String {
    sim.admin(host, Method::GET, path, None).await.expect("a response").text()
}

#[test]
fn full_node_coordinates_writes_and_catches_up_later() {
    run(async {
        let sim = cluster_with_data(31).await;
        make_disk_nearly_full(&sim, 2);
        tokio::time::sleep(Duration::from_secs(3)).await;
        for number in 0..10 {
            for host in 0..3 {
                assert_eq!(put(&sim, host, &format!("new-{number}-{host}")).await, 204, "{host}");
            }
        }
        assert_eq!(send(&sim, 2, Method::DELETE, "large-0", vec![]).await.status, 204);
        for host in 0..3 {
            assert_eq!(
                send(&sim, host, Method::GET, "new-3-2", vec![]).await.text(),
                "value of new-3-2"
            );
            assert_eq!(send(&sim, host, Method::GET, "large-0", vec![]).await.status, 404);
        }
        // Metrics, readiness and another node's status all report the full disk.
        assert!(admin(&sim, 2, "/metrics").await.contains("\nkvasir_disk_full 1"));
        assert!(admin(&sim, 2, "/readyz").await.starts_with("ok\nstorage: the disk is full"));
        let status: serde_json::Value =
            serde_json::from_str(&admin(&sim, 0, "/v1/status").await).expect("JSON");
        assert_eq!(status["safety"]["verdict"], "degraded", "{status}");
        let full =
            status["nodes"].as_array().expect("rows").iter().filter(|row| row["diskFull"] == true);
        assert_eq!(full.count(), 1);
        let hints = status["nodes"]
            .as_array()
            .expect("rows")
            .iter()
            .find_map(|row| row["load"]["handoff"]["hints"].as_u64());
        assert!(
            hints.is_some_and(|hints| hints >= 10),
            "{hints:?} values are known to lack a replica"
        );
        let has_key = async |key: &str| {
            let read = sim.replica(2, "b", key).await.expect("a node");
            !read.siblings.is_empty()
        };
        assert!(!has_key("new-3-0").await);
        sim.disk(2).set_capacity(None);
        tokio::time::sleep(Duration::from_secs(90)).await;
        for number in 0..10 {
            assert!(has_key(&format!("new-{number}-{}", number % 3)).await, "{number}");
        }
        assert!(admin(&sim, 2, "/metrics").await.contains("\nkvasir_disk_full 0"));
    });
}

#[test]
fn value_on_two_owners_is_readable_with_full_disks() {
    run(async {
        let sim = cluster_with_data(32).await;
        sim.disk(2).set_capacity(Some(0));
        tokio::time::sleep(Duration::from_secs(3)).await;
        for number in 0..6 {
            assert_eq!(put(&sim, number % 3, &format!("two-{number}")).await, 204);
        }
        (0..2).for_each(|host| sim.disk(host).set_capacity(Some(0)));
        tokio::time::sleep(Duration::from_secs(3)).await;
        for number in 0..6 {
            for host in 0..3 {
                let read = send(&sim, host, Method::GET, &format!("two-{number}"), vec![]).await;
                assert_eq!((read.status, read.text()), (200, format!("value of two-{number}")));
            }
        }
    });
}

#[test]
fn slow_owner_does_not_expose_failed_write() {
    run(async {
        let sim = cluster_with_data(34).await;
        assert_eq!(put(&sim, 0, "key").await, 204);
        tokio::time::sleep(Duration::from_secs(1)).await;
        (1..3).for_each(|host| sim.disk(host).set_capacity(Some(0)));
        tokio::time::sleep(Duration::from_secs(3)).await;
        let failed = send(&sim, 0, Method::PUT, "key", b"another".into()).await;
        assert!(failed.text().contains(r#""may_be_stored":true"#), "{}", failed.text());
        // A read waits only briefly for an owner beyond its quorum. With this delay, that owner's
        // reply may come later.
        sim.network_faults.set(NetworkConditions { delay_ms: 120, ..NetworkConditions::default() });
        for host in (0..3).cycle().take(30) {
            let read = send(&sim, host, Method::GET, "key", vec![]).await;
            assert_eq!((read.status, read.text()), (200, "value of key".to_owned()));
        }
    });
}

#[test]
fn deletes_are_accepted_while_all_disks_are_full() {
    run(async {
        let sim = cluster_with_data(33).await;
        (0..3).for_each(|host| make_disk_nearly_full(&sim, host));
        tokio::time::sleep(Duration::from_secs(3)).await;
        for host in 0..3 {
            let refused = send(&sim, host, Method::PUT, "more", vec![1]).await;
            assert_eq!(refused.status, 507, "{}", refused.text());
            let key = format!("large-{host}");
            assert_eq!(send(&sim, host, Method::DELETE, &key, vec![]).await.status, 204);
            assert_eq!(send(&sim, (host + 1) % 3, Method::GET, &key, vec![]).await.status, 404);
        }
    });
}

#[test]
fn checker_allows_failed_write_to_appear_with_full_disks() {
    run(async {
        let mut sim = Sim::new(145, 3, &[]);
        sim.defaults = json!({ "mode": "lastWriteWins" });
        sim.form(3).await;
        let mut history = History::default();
        let mut step = async |id: u64, method: Method| {
            tokio::time::sleep(Duration::from_secs(3)).await;
            let body = if method == Method::PUT { id.to_string() } else { String::new() };
            let response = send(&sim, 0, method.clone(), "key", body.into()).await;
            let values: Vec<u64> = response.text().parse().into_iter().collect();
            let operation = json!({
                "id": id, "client": 0, "op": method.as_str().to_lowercase(), "key": "key", "values": values,
                "consistency": "quorum", "server": "n0", "startMs": 10 * id, "endMs": 10 * id + 1,
                "outcome": if response.status < 300 { "ok" } else { "unknown" }, "settled": false,
            });
            history.operations.push(serde_json::from_value(operation).expect("an operation"));
            (response.status, values)
        };
        assert_eq!(step(1, Method::PUT).await.0, 204);
        tokio::time::sleep(Duration::from_secs(1)).await;
        (1..3).for_each(|host| sim.disk(host).set_capacity(Some(0)));
        assert_eq!(step(2, Method::PUT).await.0, 507);
        // Without the third replica, a read cannot tell the failed write from an acknowledged one.
        sim.network_faults.cut(2, 0);
        assert_eq!(step(3, Method::GET).await, (200, vec![2]));
        sim.network_faults.heal();
        assert_eq!(step(4, Method::GET).await, (200, vec![1]));
        assert_eq!(last_write::violations(&history).len(), 1);
        assert_eq!(last_write::violations_with(&history, std::slice::from_ref(&(15..50))), []);
    });
}
