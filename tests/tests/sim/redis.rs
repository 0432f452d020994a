//! Redis clients of whole nodes under random faults: the last write wins, what was acknowledged and not replaced is there
//! in the end on every replica, what failed with TRYAGAIN is never seen, and a life changes no value.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::disk::memory::{Fault, Op};
use kvasir_tests::load::RedisClient;
use kvasir_tests::load::http::Ask;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::sim::{Conditions, Scenario, Sim, hunt, run};
use tokio::time::Instant;

/// How many seeds a run takes, 4 unless said.
fn seeds() -> u64 {
    std::env::var("KVASIR_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(4)
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn random_stories_break_no_rule() {
    let found = hunt::hunt(0..seeds(), Scenario::redis);
    found.assert_good();
    assert!(found.outcomes[0] > 1_000 * found.stories as usize, "too little was asked");
    if found.stories >= 20 {
        assert_eq!(found.work.missing(), vec![], "what was never done was never tried");
    }
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn one_replica_counted_twice_is_found() {
    let planted = Planted::bug(Bug::CountTwice);
    let found = (0..40).find_map(|seed| {
        let told = hunt::told(&Scenario { planted, ..Scenario::redis(seed) });
        let broken = |rule| ["returned", "stale"].contains(&rule);
        let first = told.violations.iter().find(|violation| broken(violation.rule()))?;
        Some(format!("seed {seed}: {first}"))
    });
    println!("counted twice: {}", found.expect("not found within 40 seeds"));
}

/// What a host answers to one command.
pub async fn said(client: &RedisClient, host: usize, words: &str) -> Reply {
    let words = words.split(' ').map(|word| Bytes::from(word.to_string())).collect();
    client.ask(&format!("n{host}:6379"), &[words]).await.expect("an answer").remove(0)
}

/// One client sets a key, one changes its life, and one takes its values out. Of each value that is taken out twice: whether
/// its SET was answered when it was asked for the first time.
fn taken_out_twice(planted: Planted) -> Vec<bool> {
    run(async {
        let mut sim = Sim::new(6381, 3, &[]);
        (sim.redis, sim.planted) = (true, planted);
        sim.form(3).await;
        // Otherwise EXPIRE and GETSET would take turns.
        configure(&sim, r#"{"atomic": "off"}"#).await;
        let [setter, keeper, taker] = [(); 3].map(|()| sim.redis_client(Duration::from_secs(30)));
        said(&setter, 0, "SET key -").await;
        sim.weather.set(Conditions { delay_ms: 30, ..Conditions::default() });
        // So every life that has not reached the host of the SET stands above it.
        sim.clock_wrong_by(1, 600_000);
        let going = Cell::new(true);
        let set = async {
            let mut answered = BTreeMap::new();
            for number in 0..3_000 {
                let reply = said(&setter, 0, &format!("SET key {number}")).await;
                assert_eq!(reply, Reply::Word("OK".to_string()));
                answered.insert(Bytes::from(number.to_string()), Instant::now());
            }
            going.set(false);
            answered
        };
        let keep = async {
            while going.get() {
                said(&keeper, 1, "EXPIRE key 100000").await;
            }
        };
        let take = async {
            let mut taken: BTreeMap<Bytes, Vec<Instant>> = BTreeMap::new();
            while going.get() {
                let asked = Instant::now();
                if let Reply::Bytes(value) = said(&taker, 2, "GETSET key -").await {
                    taken.entry(value).or_default().push(asked);
                }
            }
            taken
        };
        let (answered, (), taken) = tokio::join!(set, keep, take);
        let twice = taken.iter().filter(|(_, asked)| asked.len() > 1);
        twice.filter_map(|(value, asked)| Some(*answered.get(value)? < asked[0])).collect()
    })
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn the_covering_round_may_bring_a_value_back_until_its_set_is_answered() {
    let twice = taken_out_twice(Planted::default());
    println!("{} of 3,000 values were taken out twice", twice.len());
    assert!(!twice.is_empty() && !twice.contains(&true), "{twice:?}");
    assert_eq!(
        taken_out_twice(Planted::bug(Bug::OneRound)).len(),
        0,
        "nothing else brings one back"
    );
}

#[test]
fn a_wrong_clock_changes_no_life_that_is_given_elsewhere_or_later() {
    run(async {
        let mut sim = Sim::new(6379, 3, &[]);
        sim.redis = true;
        sim.form(3).await;
        let client = sim.redis_client(Duration::from_secs(5));
        // By how much the clock of host 0 is ahead, and after that, and at which host a life is given then.
        for (ahead_ms, then_ms, host) in [(30_000, 30_000, 1), (3_600_000, 0, 0)] {
            sim.clock_wrong_by(0, ahead_ms);
            // Others hear of that clock by what it stamps.
            said(&client, 0, "SET other value").await;
            sim.clock_wrong_by(0, then_ms);
            let set = said(&client, host, "SET key value PX 10000").await;
            assert_eq!(set, Reply::Word("OK".to_string()));
            for host in 0..3 {
                assert_eq!(said(&client, host, "GET key").await, Reply::Bytes("value".into()));
            }
            tokio::time::sleep(Duration::from_secs(41)).await;
            for host in 0..3 {
                assert_eq!(said(&client, host, "GET key").await, Reply::Nothing);
            }
        }
    });
}

const AT_ONCE: &str = "kvasir_coordinator_reads_at_once_total";

/// Has database 0 read at a level.
async fn read_by(sim: &Sim, level: &str) {
    configure(sim, format!(r#"{{"r": "{level}"}}"#)).await;
}

/// Changes settings of database 0.
pub async fn configure(sim: &Sim, settings: impl Into<Bytes>) {
    let mut change = Ask::new(Method::PUT, "/v1/buckets/redis-0");
    change.body = settings.into();
    let answer = sim.client(Duration::from_secs(30)).ask(&sim.servers()[0], change).await;
    assert_eq!(answer.expect("an answer").status, 200);
    tokio::time::sleep(Duration::from_secs(1)).await;
}

#[test]
fn reads_at_once_end_at_a_key_on_disk_and_at_one_that_cannot_be_read() {
    for readable in [true, false] {
        run(async {
            let mut sim = Sim::new(6382, 3, &["storage.flush_age=10s"]);
            sim.redis = true;
            sim.form(3).await;
            let client = sim.redis_client(Duration::from_secs(30));
            let set = async |keys: &str| {
                for key in keys.split(' ') {
                    said(&client, 0, &format!("SET {key} of-{key}")).await;
                }
            };
            set("old older").await;
            read_by(&sim, "one").await;
            tokio::time::sleep(Duration::from_secs(30)).await;
            set("a b c d e f g h").await;
            if !readable {
                // Else the read would be left to a reader before it fails.
                sim.disk(0).set_warm_page_cache(true);
                sim.disk(0).fail(Fault::from(Some(Op::Read), ".table", 1, ErrorKind::Other));
            }
            let keys = "a b c old d e older f g h";
            let values = keys.split(' ').map(|key| Reply::Bytes(format!("of-{key}").into()));
            let found = said(&client, 0, &format!("MGET {keys}")).await;
            assert_eq!(found, Reply::List(values.collect()), "readable: {readable}");
            assert_eq!(sim.metric(0, AT_ONCE).await, 3.0, "readable: {readable}");
        });
    }
}

#[test]
fn one_copy_answers_as_a_quorum_does_and_only_where_one_is_enough() {
    const WRITES: &str = "SET text milk; INCRBY number 7; HSET hash a 1; SADD set a; SET short 1 PX 500; SET gone 1; DEL gone";
    const READS: &str = "MGET text number hash short gone none; STRLEN number; HGETALL hash; GET set; TYPE set; TTL text";
    run(async {
        let mut sim = Sim::new(6380, 3, &[]);
        sim.redis = true;
        sim.form(3).await;
        let client = sim.redis_client(Duration::from_secs(30));
        let ask = async |lines: &str| {
            let word = |word: &str| Bytes::from(word.to_string());
            let lines = lines.split("; ").map(|line| line.split(' ').map(word).collect());
            client.ask("n0:6379", &lines.collect::<Vec<_>>()).await.expect("an answer")
        };
        ask(WRITES).await;
        read_by(&sim, "one").await;
        let by_one = ask(READS).await;
        read_by(&sim, "quorum").await;
        assert_eq!(by_one, ask(READS).await);
        assert_eq!(sim.metric(0, AT_ONCE).await, 11.0, "all keys by one, and none by a quorum");
        assert_eq!(by_one[1], Reply::Number(1));
        sim.isolate(0);
        let alone = ask(READS).await;
        assert!(matches!(&alone[0], Reply::Error(why) if why.starts_with("TRYAGAIN")), "{alone:?}");
    });
}
