//! Deadlines over several hops, in virtual time: whatever is silent, deaf, paused or slow between a client, the node
//! that it asks, the owner that coordinates and the other owners, an answer comes by the client's own deadline; and
//! what the answer of a write says of it ("may be stored", or not) is true afterwards.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use kvasir_tests::load::HttpClient;
use kvasir_tests::load::http::{Answer, Ask};
use kvasir_tests::sim::{Conditions, Sim, run};
use serde_json::Value;
use tokio::time::{Instant, sleep};

const HOSTS: usize = 5;
/// What every request here allows.
const TIMEOUT: Duration = Duration::from_millis(300);
/// Most that an answer may come after it: the pauses of the node's own clock.
const GRACE: Duration = Duration::from_millis(20);

/// What is wrong between the node that a client asks (host 0) and the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wrong {
    Nothing,
    /// Nothing that host 0 says arrives.
    Mute,
    /// Nothing that others say arrives at host 0.
    Deaf,
    /// Nothing arrives between the others, who hear and answer host 0.
    Apart,
    /// All others stand still.
    Paused,
    /// Every frame takes longer than the client waits.
    Slow,
    /// Some frames take longer, some are lost.
    Rough,
}

use Wrong::{Apart, Deaf, Mute, Nothing, Paused, Rough, Slow};

impl Wrong {
    const ALL: [Self; 7] = [Nothing, Mute, Deaf, Apart, Paused, Slow, Rough];

    fn begin(self, sim: &Sim) {
        let others = 1..HOSTS;
        let weather = |conditions: Conditions| sim.weather.set(conditions);
        match self {
            Nothing => {}
            Mute => others.for_each(|host| sim.weather.cut(0, host)),
            Deaf => others.for_each(|host| sim.weather.cut(host, 0)),
            Apart => {
                for from in others.clone() {
                    others
                        .clone()
                        .filter(|to| *to != from)
                        .for_each(|to| sim.weather.cut(from, to));
                }
            }
            Paused => others.for_each(|host| sim.pause(host, true)),
            Slow => {
                weather(Conditions { late_permille: 1_000, late_ms: 900, ..Default::default() })
            }
            Rough => weather(Conditions {
                loss_permille: 150,
                late_permille: 300,
                late_ms: 500,
                delay_ms: 60,
                ..Default::default()
            }),
        }
    }

    fn end(self, sim: &Sim) {
        sim.weather.set(Conditions::default());
        sim.heal();
        (1..HOSTS).for_each(|host| sim.pause(host, false));
    }
}

/// One answer, and how long it took.
struct Told {
    answer: Answer,
    took: Duration,
}

impl Told {
    fn is_good(&self) -> bool {
        self.answer.status < 300 || self.answer.status == 404
    }

    /// Whether the write may be stored, by what the answer says.
    fn may_be_stored(&self) -> bool {
        let body: Value = serde_json::from_slice(&self.answer.body).unwrap_or_default();
        self.is_good() || body["may_be_stored"] != false
    }
}

async fn ask(http: &HttpClient, server: &str, method: Method, path: &str, body: &str) -> Told {
    let mut ask = Ask::new(method, path);
    ask.body = body.to_string().into();
    let begun = Instant::now();
    let answer = http.ask(server, ask).await.expect("an answer, however bad");
    Told { answer, took: begun.elapsed() }
}

/// The key's value as all of its owners have it together; none where they have none.
async fn stored(http: &HttpClient, server: &str, key: &str) -> Option<String> {
    let path = format!("/v1/kv/b/{key}?r=all&timeout=20s");
    let told = ask(http, server, Method::GET, &path, "").await;
    assert!(told.is_good(), "{}: {}", told.answer.status, told.answer.text());
    (told.answer.status == 200).then(|| told.answer.text())
}

/// Requests of other nodes that a host works on.
fn in_work(sim: &Sim, host: usize) -> u64 {
    let (_, all) = sim.inside(host).expect("it runs");
    all.iter().find(|one| one.what == "requests of others").expect("it is measured").held
}

/// Asks host 0 for puts, gets and deletes of keys that it owns and that it does not, while something is wrong, and
/// holds the answers against what there is once it is repaired. How many answers were of which kind.
async fn told(seed: u64, wrong: Wrong, sloppy: bool) -> BTreeMap<String, usize> {
    let sim = Sim::formed(seed, HOSTS, 3, &[]).await;
    let (server, http) = (sim.servers()[0].clone(), sim.client(Duration::from_secs(60)));
    let (keys, query) = (24, format!("timeout=300ms&sloppy={sloppy}"));
    let mut own = 0;
    for key in (0..keys).map(|number| format!("gone-{number}")) {
        let put = ask(&http, &server, Method::PUT, &format!("/v1/kv/b/{key}?w=all"), "old").await;
        assert_eq!(put.answer.status, 204, "{}", put.answer.text());
        own += usize::from(sim.replica(0, "b", &key).await.expect("it serves").owner);
    }
    assert!((4..=20).contains(&own), "host 0 owns {own} of {keys} keys");
    wrong.begin(&sim);
    let mut kinds: BTreeMap<String, usize> = BTreeMap::new();
    let mut note = |what: &str, told: &Told| {
        let at = format!(
            "seed {seed}, {wrong:?}, sloppy {sloppy}: {what} was told {}",
            told.answer.status
        );
        assert!(told.took <= TIMEOUT + GRACE, "{at} after {:?}: {}", told.took, told.answer.text());
        *kinds.entry(format!("{what} {}", told.answer.status)).or_default() += 1;
    };
    let (mut puts, mut deletes) = (Vec::new(), Vec::new());
    for number in 0..keys {
        let path = |kind: &str, more: &str| format!("/v1/kv/b/{kind}-{number}?{query}{more}");
        let put = ask(&http, &server, Method::PUT, &path("new", "&w=quorum"), "new").await;
        let get = ask(&http, &server, Method::GET, &path("gone", "&r=quorum"), "").await;
        let delete = ask(&http, &server, Method::DELETE, &path("gone", "&w=quorum"), "").await;
        for (what, told) in [("put", &put), ("get", &get), ("delete", &delete)] {
            note(what, told);
        }
        puts.push(put);
        deletes.push(delete);
    }
    let batch: Vec<Value> = (0..keys)
        .map(|n| serde_json::json!({ "op": "get", "bucket": "b", "key": format!("gone-{n}") }))
        .collect();
    let batch = serde_json::to_string(&batch).expect("JSON");
    note("batch", &ask(&http, &server, Method::POST, &format!("/v1/batch?{query}"), &batch).await);
    note("list", &ask(&http, &server, Method::GET, &format!("/v1/kv/b?{query}"), "").await);
    if wrong == Apart {
        // Who was asked on behalf of host 0 knows its deadline, not one that begins with the question.
        sleep(GRACE).await;
        let busy: Vec<u64> = (1..HOSTS).map(|host| in_work(&sim, host)).collect();
        assert_eq!(busy, [0; HOSTS - 1], "seed {seed}: work goes on for nobody");
    }
    // What is late comes in while nobody waits for it any more.
    sleep(Duration::from_secs(1)).await;
    wrong.end(&sim);
    sleep(Duration::from_secs(20)).await;
    for (number, (put, delete)) in puts.iter().zip(&deletes).enumerate() {
        let there = stored(&http, &server, &format!("new-{number}")).await;
        let at = format!("seed {seed}, {wrong:?}, sloppy {sloppy}: key {number}");
        let said = |told: &Told| format!("{} {}", told.answer.status, told.answer.text());
        assert!(there.is_some() || !put.is_good(), "{at} was acknowledged and is lost");
        assert!(there.is_none() || put.may_be_stored(), "{at} is stored: {}", said(put));
        let there = stored(&http, &server, &format!("gone-{number}")).await;
        assert!(there.is_none() || !delete.is_good(), "{at} was deleted and is back");
        assert!(there.is_some() || delete.may_be_stored(), "{at} is deleted: {}", said(delete));
    }
    kinds
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn every_answer_comes_by_the_deadline_and_is_true() {
    run(async {
        for (number, wrong) in Wrong::ALL.into_iter().enumerate() {
            for sloppy in [false, true] {
                let kinds = told(610 + number as u64, wrong, sloppy).await;
                println!("{wrong:?}, sloppy {sloppy}: {kinds:?}");
                let good = |what| kinds.get(what).copied().unwrap_or_default();
                match wrong {
                    Nothing => assert_eq!((good("put 204"), good("delete 204")), (24, 24)),
                    Apart | Slow | Rough => {}
                    // Alone, a node reaches no quorum.
                    Mute | Deaf | Paused => assert_eq!(good("put 204"), 0, "{kinds:?}"),
                }
            }
        }
    });
}
