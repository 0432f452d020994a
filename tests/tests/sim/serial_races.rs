//! Races that random faults seldom produce on whole nodes. Each ends with a read, which must be
//! right as the journal is, and wrong once the rule that decides the race is weakened.

use std::time::Duration;

use kvasir_journal::planted::{Bug, plant};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::run;
use tokio::time::sleep;

use crate::sim::database::sleep_secs;
use crate::sim::serial::{cluster, leader};

/// Returns the results of a race without the bug and with it.
fn results<T>(bug: Bug, race: impl AsyncFn() -> T) -> [T; 2] {
    [None, Some(bug)].map(|bug| {
        plant(bug);
        run(race())
    })
}

#[test]
fn deposed_leader_answers_no_read_from_its_cache() {
    let [right, wrong] = results(Bug::NoConfirmation, async || {
        let db = cluster(1, (3, 3), &[]).await;
        assert_eq!(db.command(0, "SET key old").await, "OK");
        let old = leader(&db).await;
        db.split(&[old]);
        assert_eq!(db.command((old + 1) % 3, "SET key new").await, "OK");
        db.command(old, "GET key").await
    });
    assert!(right.starts_with("-NOTRUN") && wrong == "old", "{right}, {wrong}");
}

#[test]
fn candidate_that_missed_a_commit_takes_the_journal_of_another() {
    let race = async |offset: usize| {
        let mut db = cluster(2, (3, 3), &[]).await;
        let old = leader(&db).await;
        let behind = (old + offset) % 3;
        db.cut_only([(old, behind)].into());
        assert_eq!(db.command(old, "SET key new").await, "OK");
        db.crash(old, Crash::DropAll).await;
        sleep_secs(2).await;
        db.command(behind, "GET key").await
    };
    // One of the two other nodes stands first.
    let [right, wrong] = [None, Some(Bug::OwnJournal)].map(|bug| {
        plant(bug);
        [1, 2].map(|offset| run(race(offset)))
    });
    assert!(right == ["new"; 2] && wrong.contains(&String::new()), "{right:?}, {wrong:?}");
}

#[test]
fn load_is_void_after_its_key_was_written_stored_and_evicted() {
    let results = results(Bug::LateLoad, async || {
        let db = cluster(3, (3, 3), &["redis.collection_cache_bytes=4KiB"]).await;
        let host = leader(&db).await;
        let delay_replies = |ms| {
            (0..3).for_each(|from| db.network_faults.set_lag(from, host, Duration::from_millis(ms)))
        };
        let overtake = async {
            sleep(Duration::from_millis(10)).await;
            delay_replies(0);
            assert_eq!(db.command(host, "SET key new").await, "OK");
            db.for_each_number(host, 60, "SET other# 1").await;
        };
        delay_replies(130);
        tokio::join!(db.command(host, "GET key"), overtake);
        sleep_secs(1).await;
        db.command(host, "GET key").await
    });
    assert_eq!(results, ["new", ""]);
}
