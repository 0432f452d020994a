//! Disks that fill up and get room again: whoever has room stores, reads go on, deletes are taken to the last, and the
//! copies that were missed come by themselves.

use std::path::Path;
use std::time::Duration;

use hyper::Method;
use kvasir_storage::{Disk, Space};
use kvasir_tests::check::{History, last_write};
use kvasir_tests::load::http::{Answer, Ask};
use kvasir_tests::sim::{Conditions, Sim, run};
use serde_json::json;

async fn ask(sim: &Sim, host: usize, method: Method, key: &str, body: Vec<u8>) -> Answer {
    let level = if method == Method::GET { "r" } else { "w" };
    let mut ask = Ask::new(method, format!("/v1/kv/b/{key}?{level}=quorum&sloppy=false"));
    ask.body = body.into();
    let client = sim.client(Duration::from_secs(20));
    client.ask(&sim.servers()[host], ask).await.expect("an answer")
}

async fn put(sim: &Sim, host: usize, key: &str) -> u16 {
    ask(sim, host, Method::PUT, key, format!("value of {key}").into()).await.status
}

/// Three nodes with some megabytes each.
async fn filled(seed: u64) -> Sim {
    let sim = Sim::formed(seed, 3, 3, &[]).await;
    for number in 0..8 {
        let large =
            ask(&sim, 0, Method::PUT, &format!("large-{number}"), vec![number; 500_000]).await;
        assert_eq!(large.status, 204, "{}", large.text());
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    sim
}

/// Leaves a disk a twentieth of what is on it: less than is kept for deletes, and enough for them.
fn fill(sim: &Sim, host: usize) {
    let Space { free, total } = sim.disk(host).space(Path::new("")).expect("a disk");
    let used = total - free;
    sim.disk(host).set_capacity(Some(used + used / 20));
}

async fn admin(sim: &Sim, host: usize, path: &str) -> String {
    sim.admin(host, Method::GET, path, None).await.expect("an answer").text()
}

#[test]
fn a_node_without_room_has_others_store_and_catches_up_later() {
    run(async {
        let sim = filled(31).await;
        fill(&sim, 2);
        tokio::time::sleep(Duration::from_secs(3)).await;
        for number in 0..10 {
            for host in 0..3 {
                assert_eq!(put(&sim, host, &format!("new-{number}-{host}")).await, 204, "{host}");
            }
        }
        assert_eq!(ask(&sim, 2, Method::DELETE, "large-0", vec![]).await.status, 204);
        for host in 0..3 {
            assert_eq!(
                ask(&sim, host, Method::GET, "new-3-2", vec![]).await.text(),
                "value of new-3-2"
            );
            assert_eq!(ask(&sim, host, Method::GET, "large-0", vec![]).await.status, 404);
        }
        // Everybody says so, and whose disk it is.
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
            "{hints:?} values are known to lack a copy"
        );
        let holds = async |key: &str| {
            let read = sim.replica(2, "b", key).await.expect("a node");
            !read.siblings.is_empty()
        };
        assert!(!holds("new-3-0").await);
        sim.disk(2).set_capacity(None);
        tokio::time::sleep(Duration::from_secs(90)).await;
        for number in 0..10 {
            assert!(holds(&format!("new-{number}-{}", number % 3)).await, "{number}");
        }
        assert!(admin(&sim, 2, "/metrics").await.contains("\nkvasir_disk_full 0"));
    });
}

#[test]
fn what_two_owners_hold_is_read_while_all_disks_are_full() {
    run(async {
        let sim = filled(32).await;
        sim.disk(2).set_capacity(Some(0));
        tokio::time::sleep(Duration::from_secs(3)).await;
        for number in 0..6 {
            assert_eq!(put(&sim, number % 3, &format!("two-{number}")).await, 204);
        }
        (0..2).for_each(|host| sim.disk(host).set_capacity(Some(0)));
        tokio::time::sleep(Duration::from_secs(3)).await;
        for number in 0..6 {
            for host in 0..3 {
                let read = ask(&sim, host, Method::GET, &format!("two-{number}"), vec![]).await;
                assert_eq!((read.status, read.text()), (200, format!("value of two-{number}")));
            }
        }
    });
}

#[test]
fn a_write_that_only_one_had_room_for_is_not_shown_because_an_owner_is_slow() {
    run(async {
        let sim = filled(34).await;
        assert_eq!(put(&sim, 0, "key").await, 204);
        tokio::time::sleep(Duration::from_secs(1)).await;
        (1..3).for_each(|host| sim.disk(host).set_capacity(Some(0)));
        tokio::time::sleep(Duration::from_secs(3)).await;
        let failed = ask(&sim, 0, Method::PUT, "key", b"another".into()).await;
        assert!(failed.text().contains(r#""may_be_stored":true"#), "{}", failed.text());
        // There and back may take longer than a read waits for an owner that it can do without.
        sim.weather.set(Conditions { delay_ms: 120, ..Conditions::default() });
        for host in (0..3).cycle().take(30) {
            let read = ask(&sim, host, Method::GET, "key", vec![]).await;
            assert_eq!((read.status, read.text()), (200, "value of key".to_owned()));
        }
    });
}

#[test]
fn deletes_are_taken_while_no_node_has_room_for_values() {
    run(async {
        let sim = filled(33).await;
        (0..3).for_each(|host| fill(&sim, host));
        tokio::time::sleep(Duration::from_secs(3)).await;
        for host in 0..3 {
            let refused = ask(&sim, host, Method::PUT, "more", vec![1]).await;
            assert_eq!(refused.status, 507, "{}", refused.text());
            let key = format!("large-{host}");
            assert_eq!(ask(&sim, host, Method::DELETE, &key, vec![]).await.status, 204);
            assert_eq!(ask(&sim, (host + 1) % 3, Method::GET, &key, vec![]).await.status, 404);
        }
    });
}

#[test]
fn a_failed_write_may_show_once_while_disks_are_full_and_the_checker_knows_it() {
    run(async {
        let mut sim = Sim::new(145, 3, &[]);
        sim.defaults = json!({ "mode": "lastWriteWins" });
        sim.form(3).await;
        let mut history = History::default();
        let mut step = async |id: u64, method: Method| {
            tokio::time::sleep(Duration::from_secs(3)).await;
            let body = if method == Method::PUT { id.to_string() } else { String::new() };
            let answer = ask(&sim, 0, method.clone(), "key", body.into()).await;
            let values: Vec<u64> = answer.text().parse().into_iter().collect();
            let operation = json!({
                "id": id, "client": 0, "op": method.as_str().to_lowercase(), "key": "key", "values": values,
                "consistency": "quorum", "server": "n0", "startMs": 10 * id, "endMs": 10 * id + 1,
                "outcome": if answer.status < 300 { "ok" } else { "unknown" }, "settled": false,
            });
            history.operations.push(serde_json::from_value(operation).expect("an operation"));
            (answer.status, values)
        };
        assert_eq!(step(1, Method::PUT).await.0, 204);
        tokio::time::sleep(Duration::from_secs(1)).await;
        (1..3).for_each(|host| sim.disk(host).set_capacity(Some(0)));
        assert_eq!(step(2, Method::PUT).await.0, 507);
        // Without the third replica, nothing tells the failed write from an acknowledged one.
        sim.weather.cut(2, 0);
        assert_eq!(step(3, Method::GET).await, (200, vec![2]));
        sim.weather.heal();
        assert_eq!(step(4, Method::GET).await, (200, vec![1]));
        assert_eq!(last_write::violations(&history).len(), 1);
        assert_eq!(last_write::violations_with(&history, std::slice::from_ref(&(15..50))), []);
    });
}
