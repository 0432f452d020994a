//! `RENAME` under races and faults may leave both keys, but never neither, and loses no
//! acknowledged write.

use std::time::Duration;

use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{NetworkConditions, Sim, run};
use tokio::time::sleep;

use crate::sim::redis::send_command;

const TIMEOUT: Duration = Duration::from_secs(120);

async fn cluster(seed: u64) -> Sim {
    let mut sim = Sim::new(seed, 5, &[]);
    sim.redis = true;
    sim.form(3).await;
    sleep(Duration::from_secs(5)).await;
    send_command(&sim.redis_client(TIMEOUT), 0, "SET first 1").await;
    sim.network_faults.set(NetworkConditions { delay_ms: 10, ..NetworkConditions::default() });
    sim
}

fn ok() -> Reply {
    Reply::Simple("OK".to_string())
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn racing_renames_keep_a_key_and_have_one_winner() {
    run(async {
        let sim = cluster(1).await;
        let [one, other] = [(); 2].map(|()| sim.redis_client(TIMEOUT));
        for n in 0..100 {
            send_command(&one, 0, &format!("MSET a{n} 1 b{n} 2 c{n} 3 f{n} 4 g{n} 5")).await;
            let race = async |first: String, second: String| {
                tokio::join!(send_command(&one, 0, &first), send_command(&other, 1, &second))
            };
            race(format!("RENAME a{n} b{n}"), format!("RENAME b{n} a{n}")).await;
            assert_ne!(
                send_command(&one, 2, &format!("EXISTS a{n} b{n}")).await,
                Reply::Number(0),
                "{n}"
            );
            let (first, second) =
                race(format!("RENAME c{n} d{n}"), format!("RENAME c{n} e{n}")).await;
            assert!((first == ok()) != (second == ok()), "{first:?} {second:?}");
            let (first, second) =
                race(format!("RENAMENX f{n} h{n}"), format!("RENAMENX g{n} h{n}")).await;
            assert!(
                matches!((&first, &second), (Reply::Number(a), Reply::Number(b)) if a + b == 1),
                "{first:?} {second:?}"
            );
        }
    });
}

#[test]
fn rename_keeps_concurrent_write_in_one_key() {
    run(async {
        let sim = cluster(2).await;
        let [renamer, writer] = [(); 2].map(|()| sim.redis_client(TIMEOUT));
        for n in 0..100 {
            send_command(&renamer, 0, &format!("SADD a{n} old")).await;
            let write = async {
                sleep(Duration::from_millis(2 * n)).await;
                send_command(&writer, 1, &format!("SADD a{n} new")).await
            };
            let rename = format!("RENAME a{n} b{n}");
            assert_eq!(
                tokio::join!(send_command(&renamer, 0, &rename), write),
                (ok(), Reply::Number(1))
            );
            let members = ["new", "old"].map(|name| Reply::Bytes(name.into()));
            assert_eq!(
                send_command(&renamer, 2, &format!("SUNION a{n} b{n}")).await,
                Reply::Array(members.into()),
                "{n}"
            );
        }
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn interrupted_rename_reply_matches_its_effect() {
    run(async {
        let (sim, mut outcomes) = (cluster(3).await, std::collections::BTreeSet::new());
        let client = sim.redis_client(TIMEOUT);
        for n in 0..30 {
            assert_eq!(send_command(&client, 0, &format!("SET a{n} 1 EX 100000")).await, ok());
            let cut = async {
                sleep(Duration::from_millis(8 * n)).await;
                sim.isolate(0);
            };
            let rename = format!("RENAME a{n} b{n}");
            let (reply, ()) = tokio::join!(send_command(&client, 0, &rename), cut);
            sim.heal();
            sleep(Duration::from_secs(20)).await;
            let mut found = [false; 2];
            for (key, found) in ["a", "b"].into_iter().zip(&mut found) {
                // Use an atomic command, because it first decides any Paxos proposal that the
                // rename left undecided.
                *found =
                    send_command(&client, 1, &format!("SET {key}{n} 1 XX KEEPTTL")).await == ok();
            }
            let (Reply::Simple(text) | Reply::Error(text)) = &reply else { panic!("{reply:?}") };
            let word = text.split(' ').next().unwrap_or_default().to_string();
            let possible = match &word[..] {
                "OK" => found == [false, true],
                "UNKNOWN" => found != [false, false],
                _ => word == "TRYAGAIN" && found == [true, false],
            };
            assert!(possible, "{n}: {reply:?}, {found:?}");
            outcomes.insert(found);
        }
        assert_eq!(outcomes.len(), 3, "a step was never interrupted: {outcomes:?}");
    });
}
