//! Deadlines across several hops: client, receiving node, coordinator and other owners. Whichever
//! link is cut or slow and whichever node is paused, the response arrives by the client's deadline.
//! The `may_be_stored` field in a write's response is correct afterwards.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use kvasir_tests::load::HttpClient;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{NetworkConditions, Sim, run};
use serde_json::Value;
use tokio::time::{Instant, sleep};

const HOSTS: usize = 5;
/// The timeout of every request under test.
const TIMEOUT: Duration = Duration::from_millis(300);
/// How late a response may be, to allow for the granularity of the node's clock.
const GRACE: Duration = Duration::from_millis(20);

/// A fault between the node that receives the client's requests (host 0) and the other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Healthy,
    /// No frame from host 0 arrives.
    OutboundCut,
    /// No frame arrives at host 0.
    InboundCut,
    /// The other nodes reach host 0, but not each other.
    PeersPartitioned,
    /// All other nodes are paused.
    Paused,
    /// Every frame is delayed beyond the client's timeout.
    Slow,
    /// Some frames are delayed and some are lost.
    Lossy,
}

use Fault::{Healthy, InboundCut, Lossy, OutboundCut, Paused, PeersPartitioned, Slow};

impl Fault {
    const ALL: [Self; 7] =
        [Healthy, OutboundCut, InboundCut, PeersPartitioned, Paused, Slow, Lossy];

    fn inject(self, sim: &Sim) {
        let others = 1..HOSTS;
        let set_conditions = |conditions: NetworkConditions| sim.network_faults.set(conditions);
        match self {
            Healthy => {}
            OutboundCut => others.for_each(|host| sim.network_faults.cut(0, host)),
            InboundCut => others.for_each(|host| sim.network_faults.cut(host, 0)),
            PeersPartitioned => {
                for from in others.clone() {
                    others
                        .clone()
                        .filter(|to| *to != from)
                        .for_each(|to| sim.network_faults.cut(from, to));
                }
            }
            Paused => others.for_each(|host| sim.pause(host, true)),
            Slow => set_conditions(NetworkConditions {
                late_permille: 1_000,
                late_ms: 900,
                ..Default::default()
            }),
            Lossy => set_conditions(NetworkConditions {
                loss_permille: 150,
                late_permille: 300,
                late_ms: 500,
                delay_ms: 60,
                ..Default::default()
            }),
        }
    }

    fn heal(self, sim: &Sim) {
        sim.network_faults.set(NetworkConditions::default());
        sim.heal();
        (1..HOSTS).for_each(|host| sim.pause(host, false));
    }
}

struct TimedResponse {
    response: HttpResponse,
    elapsed: Duration,
}

impl TimedResponse {
    fn is_success(&self) -> bool {
        self.response.status < 300 || self.response.status == 404
    }

    /// Returns false only if the response guarantees that the write was not stored.
    fn may_be_stored(&self) -> bool {
        let body: Value = serde_json::from_slice(&self.response.body).unwrap_or_default();
        self.is_success() || body["may_be_stored"] != false
    }
}

async fn send(
    http: &HttpClient,
    server: &str,
    method: Method,
    path: &str,
    body: &str,
) -> TimedResponse {
    let mut request = HttpRequest::new(method, path);
    request.body = body.to_string().into();
    let started = Instant::now();
    let response = http.send(server, request).await.expect("a response, even if an error");
    TimedResponse { response, elapsed: started.elapsed() }
}

/// Returns the key's value merged from all owners, or `None` if it does not exist.
async fn read_from_all_owners(http: &HttpClient, server: &str, key: &str) -> Option<String> {
    let path = format!("/v1/kv/b/{key}?r=all&timeout=20s");
    let timed = send(http, server, Method::GET, &path, "").await;
    assert!(timed.is_success(), "{}: {}", timed.response.status, timed.response.text());
    (timed.response.status == 200).then(|| timed.response.text())
}

fn peer_requests_in_flight(sim: &Sim, host: usize) -> u64 {
    let (_, all) = sim.inspect(host).expect("it runs");
    all.iter()
        .find(|resource| resource.resource == "requests of others")
        .expect("it is measured")
        .used
}

/// Sends puts, gets and deletes to host 0 during a fault, for keys that it does and does not own.
/// After healing, compares the responses with the stored data. Returns the number of responses by
/// operation and status.
async fn run_scenario(seed: u64, fault: Fault, sloppy: bool) -> BTreeMap<String, usize> {
    let sim = Sim::formed(seed, HOSTS, 3, &[]).await;
    let (server, http) = (sim.servers()[0].clone(), sim.client(Duration::from_secs(60)));
    let (keys, query) = (24, format!("timeout=300ms&sloppy={sloppy}"));
    let mut owned = 0;
    for key in (0..keys).map(|number| format!("gone-{number}")) {
        let put = send(&http, &server, Method::PUT, &format!("/v1/kv/b/{key}?w=all"), "old").await;
        assert_eq!(put.response.status, 204, "{}", put.response.text());
        owned += usize::from(sim.replica(0, "b", &key).await.expect("it serves").owner);
    }
    assert!((4..=20).contains(&owned), "host 0 owns {owned} of {keys} keys");
    fault.inject(&sim);
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut record = |operation: &str, timed: &TimedResponse| {
        let context = format!(
            "seed {seed}, {fault:?}, sloppy {sloppy}: {operation} returned {}",
            timed.response.status
        );
        assert!(
            timed.elapsed <= TIMEOUT + GRACE,
            "{context} after {:?}: {}",
            timed.elapsed,
            timed.response.text()
        );
        *counts.entry(format!("{operation} {}", timed.response.status)).or_default() += 1;
    };
    let (mut puts, mut deletes) = (Vec::new(), Vec::new());
    for number in 0..keys {
        let path = |kind: &str, level: &str| format!("/v1/kv/b/{kind}-{number}?{query}{level}");
        let put = send(&http, &server, Method::PUT, &path("new", "&w=quorum"), "new").await;
        let get = send(&http, &server, Method::GET, &path("gone", "&r=quorum"), "").await;
        let delete = send(&http, &server, Method::DELETE, &path("gone", "&w=quorum"), "").await;
        for (operation, timed) in [("put", &put), ("get", &get), ("delete", &delete)] {
            record(operation, timed);
        }
        puts.push(put);
        deletes.push(delete);
    }
    let batch: Vec<Value> = (0..keys)
        .map(|n| serde_json::json!({ "op": "get", "bucket": "b", "key": format!("gone-{n}") }))
        .collect();
    let batch = serde_json::to_string(&batch).expect("JSON");
    record(
        "batch",
        &send(&http, &server, Method::POST, &format!("/v1/batch?{query}"), &batch).await,
    );
    record("list", &send(&http, &server, Method::GET, &format!("/v1/kv/b?{query}"), "").await);
    if fault == PeersPartitioned {
        // Peers must stop work at the deadline of host 0's request, instead of starting a new
        // timeout when they receive it.
        sleep(GRACE).await;
        let busy: Vec<u64> = (1..HOSTS).map(|host| peer_requests_in_flight(&sim, host)).collect();
        assert_eq!(busy, [0; HOSTS - 1], "seed {seed}: work continues after its deadline");
    }
    // Let delayed frames arrive after their requests have timed out.
    sleep(Duration::from_secs(1)).await;
    fault.heal(&sim);
    sleep(Duration::from_secs(20)).await;
    for (number, (put, delete)) in puts.iter().zip(&deletes).enumerate() {
        let value = read_from_all_owners(&http, &server, &format!("new-{number}")).await;
        let context = format!("seed {seed}, {fault:?}, sloppy {sloppy}: key {number}");
        let describe =
            |timed: &TimedResponse| format!("{} {}", timed.response.status, timed.response.text());
        assert!(value.is_some() || !put.is_success(), "{context} was acknowledged and is lost");
        assert!(value.is_none() || put.may_be_stored(), "{context} is stored: {}", describe(put));
        let value = read_from_all_owners(&http, &server, &format!("gone-{number}")).await;
        assert!(value.is_none() || !delete.is_success(), "{context} was deleted and is back");
        assert!(
            value.is_some() || delete.may_be_stored(),
            "{context} is deleted: {}",
            describe(delete)
        );
    }
    counts
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn responses_meet_deadline_and_report_writes_accurately() {
    run(async {
        for (number, fault) in Fault::ALL.into_iter().enumerate() {
            for sloppy in [false, true] {
                let counts = run_scenario(610 + number as u64, fault, sloppy).await;
                println!("{fault:?}, sloppy {sloppy}: {counts:?}");
                let count = |kind| counts.get(kind).copied().unwrap_or_default();
                match fault {
                    Healthy => assert_eq!((count("put 204"), count("delete 204")), (24, 24)),
                    PeersPartitioned | Slow | Lossy => {}
                    // An isolated node reaches no quorum.
                    OutboundCut | InboundCut | Paused => {
                        assert_eq!(count("put 204"), 0, "{counts:?}")
                    }
                }
            }
        }
    });
}
