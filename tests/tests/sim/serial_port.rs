//! What scripts do beyond keys in the mode `serial`, commands on connections, and refusals that clients retry.

use std::time::Duration;

use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::run;
use tokio::time::{Instant, sleep};

use crate::sim::blocking_pops::{send, start};
use crate::sim::database::sleep_secs;
use crate::sim::pubsub::Subscriber;
use crate::sim::serial::{cluster, leader, script};

const TIMEOUT: Duration = Duration::from_secs(10);

#[test]
fn script_publishes_once_although_it_runs_again_or_its_leader_dies() {
    run(async {
        const PUBLISH: &str =
            "EVAL return{redis.call('publish','c',ARGV[1]),redis.call('incr','n'..ARGV[1])} 0";
        let mut db = cluster(1, (5, 5), &[]).await;
        let old = leader(&db).await;
        let [host, other] = [1, 2].map(|step| (old + step) % 5);
        let subscribers = [
            Subscriber::new(&db, host, "SUBSCRIBE c").await,
            Subscriber::new(&db, other, "PSUBSCRIBE c*").await,
        ];
        assert_eq!(db.command(host, &format!("{PUBLISH} 1")).await, "2 1");
        let aborted = format!("WATCH w; SET w 1; MULTI; {PUBLISH} 2; EXEC");
        assert_eq!(script(&db, host, &aborted).await, "OK; OK; OK; QUEUED; ");

        let mixed = script(&db, host, &format!("MULTI; PUBLISH c plain; {PUBLISH} 2; EXEC")).await;
        assert_eq!(mixed, "OK; QUEUED; QUEUED; 2 2 1");

        // The write commits, and its reply is lost. The next leader has the message in a receipt.
        db.cut_only([(old, host)].into());
        let client = db.redis_client(TIMEOUT);
        let sent =
            tokio::task::spawn_local(
                async move { send(&client, host, &format!("{PUBLISH} 3")).await },
            );
        sleep(Duration::from_millis(200)).await;
        db.crash(old, Crash::DropAll).await;
        assert!(sent.await.unwrap().ends_with(" 1"));
        for subscriber in subscribers {
            assert_eq!(subscriber.payloads().await, ["1", "plain", "2", "3"]);
        }
    });
}

#[test]
fn listings_in_scripts_and_transactions_see_exactly_the_earlier_writes() {
    run(async {
        const COUNT: &str = "#redis.call('keys','k*')";
        const SCAN: &str = "local\tc,n='0',0\trepeat\tlocal\tr=redis.call('scan',c,'match','k*')\t\
                            c,n=r[1],n+#r[2]\tuntil\tc=='0'\treturn\tn";
        let db = &cluster(2, (3, 3), &["redis.collection_cache_bytes=16KiB"]).await;
        db.for_each_number(0, 700, "SET k# 1").await;
        let own = format!("EVAL return{{{COUNT},redis.call('del','k1','k2'),{COUNT}}} 0");
        for (host, commands, replies) in [
            (1, &format!("SET other 1; DEL k0; {own}")[..], "OK; 1; 699 2 697"),
            (2, &format!("SADD kk 1; EVAL {SCAN} 0"), "1; 698"),
            (0, "MULTI; DBSIZE; SET new 1; DBSIZE; EXEC", "OK; QUEUED; QUEUED; QUEUED; 699 OK 700"),
            (1, &format!("FLUSHDB; RANDOMKEY; EVAL return{COUNT} 0"), "OK; ; 0"),
            (2, "SET k 1; RANDOMKEY; EVAL return(redis.call('randomkey')) 0", "OK; k; k"),
        ] {
            assert_eq!(script(db, host, commands).await, replies, "{commands}");
        }
    });
}

#[test]
fn client_commands_reach_the_connections_of_other_nodes() {
    run(async {
        let db = &cluster(3, (3, 3), &[]).await;
        for (order, reply) in [
            ("UNBLOCK #", "OK; "),
            ("UNBLOCK # ERROR", "OK; -UNBLOCKED client unblocked via CLIENT UNBLOCK"),
            ("KILL ID #", "-CLOSED"),
        ] {
            let waiter = start(db, 1, "CLIENT SETNAME worker; BLPOP k 0").await;
            sleep_secs(1).await;
            let list = db.command(0, "CLIENT LIST").await;
            let line = list.lines().find(|line| line.contains(" name=worker ")).expect(&list);
            assert!(line.contains(" flags=b ") && line.contains(" cmd=blpop "), "{line}");
            let id = line.split([' ', '=']).nth(1).unwrap();
            assert_eq!(db.command(2, &format!("CLIENT {}", order.replace('#', id))).await, "1");
            assert_eq!(waiter.await.unwrap(), reply);
            sleep_secs(1).await;
            assert_eq!(script(db, 0, "RPUSH k a; DEL k").await, "1; 1");
        }
    });
}

#[test]
fn wait_counts_the_journals_that_have_the_write() {
    run(async {
        let mut db = cluster(4, (3, 3), &[]).await;
        let host = leader(&db).await;
        assert_eq!(script(&db, host, "SET k 1; WAIT 2 0; ROLE").await, "OK; 2; master 0 ");
        assert!(db.command(host, "INFO memory").await.contains("maxmemory_policy:noeviction"));
        db.crash((host + 1) % 3, Crash::DropAll).await;
        let since = Instant::now();
        assert_eq!(script(&db, host, "SET k 2; WAIT 1 0; WAIT 2 500").await, "OK; 1; 1");
        assert!((500..700).contains(&since.elapsed().as_millis()), "{:?}", since.elapsed());
    });
}

/// Clients repeat a whole pipeline after five seconds of silence, or for `TRYAGAIN` and `LOADING`.
#[test]
fn pipeline_without_a_majority_is_answered_in_time_and_invites_no_retry() {
    run(async {
        let db = &cluster(5, (3, 3), &[]).await;
        let (host, client) = ((leader(db).await + 1) % 3, db.redis_client(TIMEOUT));
        assert_eq!(send(&client, host, "INCR n").await, "1");
        db.split(&[host]);
        let pipeline = ["INCR n; MULTI; INCR n; EXEC; BLPOP k 1; DBSIZE; FLUSHDB"; 20].join("; ");
        for _ in 0..3 {
            let since = Instant::now();
            let replies = send(&client, host, &pipeline).await;
            assert!(since.elapsed().as_secs() < 4, "{:?}: {replies}", since.elapsed());
            let codes = ["OK", "QUEUED", "-NOTRUN", "-UNKNOWN"];
            let is_safe = |reply: &str| codes.iter().any(|code| reply.starts_with(code));
            assert!(replies.split("; ").all(is_safe), "{replies}");
            assert!(replies.matches("-UNKNOWN").count() <= 1, "{replies}");
            sleep_secs(10).await;
        }
        db.heal();
        sleep_secs(20).await;
        assert_eq!(send(&client, host, "INCR n").await, "2");
    });
}
