//! `RENAME` under races and faults: both keys may be left, never neither, and no acknowledged write is lost.

use std::time::Duration;

use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{Conditions, Sim, run};
use tokio::time::sleep;

use crate::redis::said;

const PATIENCE: Duration = Duration::from_secs(120);

async fn cluster(seed: u64) -> Sim {
    let mut sim = Sim::new(seed, 5, &[]);
    sim.redis = true;
    sim.form(3).await;
    sleep(Duration::from_secs(5)).await;
    said(&sim.redis_client(PATIENCE), 0, "SET first 1").await;
    sim.weather.set(Conditions { delay_ms: 10, ..Conditions::default() });
    sim
}

fn ok() -> Reply {
    Reply::Word("OK".to_string())
}

#[test]
fn renames_that_cross_leave_a_key_and_only_one_takes_a_source() {
    run(async {
        let sim = cluster(1).await;
        let [one, other] = [(); 2].map(|()| sim.redis_client(PATIENCE));
        for n in 0..100 {
            said(&one, 0, &format!("MSET a{n} 1 b{n} 2 c{n} 3 f{n} 4 g{n} 5")).await;
            let race = async |first: String, second: String| {
                tokio::join!(said(&one, 0, &first), said(&other, 1, &second))
            };
            race(format!("RENAME a{n} b{n}"), format!("RENAME b{n} a{n}")).await;
            assert_ne!(said(&one, 2, &format!("EXISTS a{n} b{n}")).await, Reply::Number(0), "{n}");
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
fn a_write_beside_a_rename_is_in_one_of_the_keys() {
    run(async {
        let sim = cluster(2).await;
        let [renamer, writer] = [(); 2].map(|()| sim.redis_client(PATIENCE));
        for n in 0..100 {
            said(&renamer, 0, &format!("SADD a{n} old")).await;
            let write = async {
                sleep(Duration::from_millis(2 * n)).await;
                said(&writer, 1, &format!("SADD a{n} new")).await
            };
            let rename = format!("RENAME a{n} b{n}");
            assert_eq!(tokio::join!(said(&renamer, 0, &rename), write), (ok(), Reply::Number(1)));
            let members = ["new", "old"].map(|name| Reply::Bytes(name.into()));
            assert_eq!(
                said(&renamer, 2, &format!("SUNION a{n} b{n}")).await,
                Reply::List(members.into()),
                "{n}"
            );
        }
    });
}

#[test]
fn a_rename_that_is_cut_off_says_what_it_may_have_done() {
    run(async {
        let (sim, mut outcomes) = (cluster(3).await, std::collections::BTreeSet::new());
        let client = sim.redis_client(PATIENCE);
        for n in 0..30 {
            assert_eq!(said(&client, 0, &format!("SET a{n} 1 EX 100000")).await, ok());
            let cut = async {
                sleep(Duration::from_millis(8 * n)).await;
                sim.isolate(0);
            };
            let rename = format!("RENAME a{n} b{n}");
            let (reply, ()) = tokio::join!(said(&client, 0, &rename), cut);
            sim.heal();
            sleep(Duration::from_secs(20)).await;
            let mut found = [false; 2];
            for (key, found) in ["a", "b"].into_iter().zip(&mut found) {
                // Atomic, so that it settles a write that was left open.
                *found = said(&client, 1, &format!("SET {key}{n} 1 XX KEEPTTL")).await == ok();
            }
            let (Reply::Word(text) | Reply::Error(text)) = &reply else { panic!("{reply:?}") };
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
