//! The layouts of `docs/operate/datacenters.md` lose a site for good, under load and with distance
//! between the sites. It is rebuilt on empty nodes with only the commands that the status prints.
//! Two sites alone, and one node of three, recover in place.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::process::Stdio;
use std::rc::Rc;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::future::join_all;
use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::process::{Cluster, TIMEOUT, binary, run};
use serde_json::{Value, json};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

use crate::process::site_links::{ROUND_TRIP, SiteLinks};

const PAGE: &str = include_str!("../../../../docs/operate/datacenters.md");
const LOST: &str = "dc2";
const INITIAL_KEYS: usize = 2_000;
const VALUE_BYTES: usize = 2_000;
/// How many writes each client must have acknowledged in each phase.
const WRITES_PER_PHASE: usize = 8;

fn value_of(key: &str) -> String {
    key.chars().chain([' ']).cycle().take(VALUE_BYTES).collect()
}

/// Writes new keys through one node, one after the other.
#[derive(Default)]
struct Writer {
    is_atomic: bool,
    acknowledged: RefCell<Vec<String>>,
    failures: Cell<usize>,
    /// The longest time from a first attempt to the next acknowledgement.
    longest_pause: Cell<Duration>,
}

impl Writer {
    async fn write(self: Rc<Self>, name: usize, server: String) {
        let (client, mut since) = (Cluster::new_client(), None);
        for number in 0..usize::MAX {
            let key = format!("client-{name}-{number}");
            let mut put = HttpRequest::new(Method::PUT, format!("/v1/kv/orders/{key}"));
            put.body = value_of(&key).into();
            put.headers.extend(self.is_atomic.then(|| ("if-none-match", "*".to_owned())));
            let start = *since.get_or_insert_with(Instant::now);
            let response = client.send(&server, put).await.expect("a response");
            if response.status == 204 {
                self.acknowledged.borrow_mut().push(key);
                self.longest_pause.set(self.longest_pause.get().max(start.elapsed()));
                since = None;
            } else if self.failures.replace(self.failures.get() + 1) == 0 {
                println!("{key}: {}", response.text());
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

struct Sites {
    cluster: Cluster,
    links: Rc<SiteLinks>,
    /// The site of each node. Node 0 survives.
    sites: &'static [&'static str],
    writers: Vec<(usize, Rc<Writer>, JoinHandle<()>)>,
    /// The acknowledged keys, except those of writers that still run.
    keys: Vec<String>,
}

impl Sites {
    /// Forms a cluster with the page's command under `heading`.
    async fn form(heading: &str, sites: &'static [&'static str]) -> Self {
        let mut cluster = Cluster::on_loopback(sites, &["workers.count=1"]);
        let links = SiteLinks::install(&mut cluster, sites).await;
        let mut this = Self { cluster, links, sites, writers: Vec::new(), keys: Vec::new() };
        this.start(this.nodes(|_| true)).await;
        let (_, section) = PAGE.split_once(&format!("## {heading}")).expect("the section");
        let init = section.lines().find(|line| line.starts_with("kvasir init"));
        this.must(init.expect("a command")).await;
        this.must("kvasir status --wait").await;
        this.fill().await;
        this
    }

    fn nodes(&self, wanted: impl Fn(&str) -> bool) -> Vec<usize> {
        (0..self.sites.len()).filter(|node| wanted(self.sites[*node])).collect()
    }

    async fn start(&mut self, nodes: Vec<usize>) {
        for node in nodes {
            self.cluster.restart_until_live(node).await;
            self.links.locate(&self.cluster.id(node).await, self.sites[node]);
        }
    }

    /// Runs a command line against node 0, and returns whether it succeeded, and its output.
    async fn command(&self, line: &str) -> (bool, String) {
        let mut command = tokio::process::Command::new(binary());
        command.args(line.split(' ').skip(1)).stdin(Stdio::null()).kill_on_drop(true);
        let node = &self.cluster.nodes[0];
        command.env("KVASIR_URL", &node.http).env("KVASIR_ADMIN_URL", &node.admin);
        let Ok(output) = timeout(2 * TIMEOUT, command.output()).await else {
            let (_, status) = self.cluster.json(0, Method::GET, "/v1/status", None).await;
            panic!("{line} does not end: {status}");
        };
        let output = output.expect("kvasir runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.success(), text)
    }

    async fn must(&self, line: &str) {
        let start = Instant::now();
        let (succeeded, output) = self.command(line).await;
        assert!(succeeded, "{line}: {output}");
        println!("{line}: {:.1?}", start.elapsed());
    }

    async fn batch(&self, node: usize, query: &str, items: Value) -> Vec<Value> {
        let mut request = HttpRequest::new(Method::POST, format!("/v1/batch?timeout=15s{query}"));
        request.body = items.to_string().into();
        let response = self.cluster.request(node, request).await.expect("a response");
        serde_json::from_slice(&response.body).unwrap_or_else(|_| panic!("{}", response.text()))
    }

    async fn fill(&mut self) {
        self.keys = (0..INITIAL_KEYS).map(|number| format!("initial-{number}")).collect();
        for keys in self.keys.chunks(250) {
            let start = Instant::now();
            let puts = keys.iter().map(
                |key| json!({"op": "put", "bucket": "orders", "key": key, "value": value_of(key)}),
            );
            for result in self.batch(0, "&w=all", puts.collect()).await {
                assert_eq!(result["status"], 204, "{result}");
            }
            assert!(start.elapsed() >= ROUND_TRIP, "the links are not delayed");
        }
    }

    fn start_writers(&mut self, wanted: impl Fn(&str) -> bool, is_atomic: bool) {
        for node in self.nodes(wanted) {
            let writer = Rc::new(Writer { is_atomic, ..Writer::default() });
            let server = self.cluster.nodes[node].http.clone();
            let task = spawn_local(writer.clone().write(self.writers.len(), server));
            self.writers.push((node, writer, task));
        }
    }

    fn stop_writers(&mut self, wanted: impl Fn(&str) -> bool) {
        let nodes = self.nodes(wanted);
        for (_, writer, task) in self.writers.extract_if(.., |(node, ..)| nodes.contains(node)) {
            task.abort();
            self.keys.extend(writer.acknowledged.take());
        }
    }

    /// Checks that every client still makes progress, and prints what they saw in this phase.
    async fn end_phase(&self, phase: &str) {
        let writers = || self.writers.iter().map(|(_, writer, _)| writer);
        let count = |writer: &Rc<Writer>| writer.acknowledged.borrow().len();
        let (before, start): (Vec<_>, _) = (writers().map(count).collect(), Instant::now());
        while writers().zip(&before).any(|(writer, had)| count(writer) < had + WRITES_PER_PHASE) {
            assert!(start.elapsed() < TIMEOUT, "{phase}: a client has stalled");
            sleep(Duration::from_millis(50)).await;
        }
        for (kind, is_atomic) in [("plain", false), ("atomic", true)] {
            let of_kind = || writers().filter(|writer| writer.is_atomic == is_atomic);
            let failed: usize = of_kind().map(|writer| writer.failures.take()).sum();
            if let Some(pause) = of_kind().map(|writer| writer.longest_pause.take()).max() {
                println!("{phase}: longest pause of {kind} writes {pause:.0?}, {failed} failed");
            }
        }
    }

    /// Waits until `find` finds something in the output of `kvasir status`.
    async fn status<T>(&self, find: impl Fn(&str) -> Option<T>) -> T {
        let start = Instant::now();
        loop {
            let (_, status) = self.command("kvasir status").await;
            if let Some(found) = find(&status) {
                return found;
            }
            assert!(start.elapsed() < TIMEOUT, "{status}");
            sleep(Duration::from_millis(300)).await;
        }
    }

    async fn lose_site(&mut self) {
        let lost = self.nodes(|site| site == LOST);
        // A site that loses power closes no connection, so the nodes are frozen at first.
        lost.iter().for_each(|node| self.cluster.signal(*node, "STOP"));
        self.stop_writers(|site| site == LOST);
        let names_site = |line: &str| line.contains("DEGRADED") && line.contains(LOST);
        self.status(|status| status.lines().any(names_site).then_some(())).await;
        self.must("kvasir bucket set carts --mode siblings").await;
        self.end_phase("without the site").await;
        for node in lost {
            self.cluster.kill(node);
            std::fs::remove_dir_all(&self.cluster.nodes[node].dir).expect("a directory");
        }
    }

    async fn rebuild_site(&mut self) {
        let lost = self.nodes(|site| site == LOST);
        self.start(lost.clone()).await;
        let mut done = BTreeSet::new();
        while done.len() < lost.len() {
            let advised = |status: &str| {
                let next = status.lines().find(|line| line.starts_with("next: "))?;
                let command = &next[next.rfind(": kvasir ")? + 2..];
                (!done.contains(command)).then(|| command.to_owned())
            };
            let command = self.status(advised).await;
            self.replace(&command).await;
            done.insert(command);
        }
        self.status(|status| status.contains("SAFE").then_some(())).await;
        self.end_phase("during the rebuild").await;
        self.stop_writers(|_| true);
        self.must("kvasir status --wait").await;
    }

    /// Prints the bytes moved against the data, which grows meanwhile.
    async fn replace(&self, command: &str) {
        let data = || {
            let new = self.writers.iter().map(|(_, writer, _)| writer.acknowledged.borrow().len());
            ((self.keys.len() + new.sum::<usize>()) * VALUE_BYTES) as f64
        };
        let (data_before, taken_before) = (data(), self.bytes_taken().await);
        self.must(&format!("{command} --yes")).await;
        let moved = self.bytes_taken().await - taken_before;
        let (least, most) = (moved / data(), moved / data_before);
        println!("moved {moved} bytes, {least:.2} to {most:.2} times the data");
    }

    async fn bytes_taken(&self) -> f64 {
        let mut total = 0.0;
        for node in self.nodes(|site| site == LOST) {
            let page = self.cluster.admin(node, Method::GET, "/metrics", None).await;
            let page = page.expect("a response").text();
            let series = "kvasir_moves_bytes_total{direction=\"taken\"} ";
            let taken = page.lines().find_map(|line| line.strip_prefix(series));
            total += taken.expect("the metric").parse::<f64>().expect("a number");
        }
        total
    }

    /// Each site has as many nodes as replicas, so every rebuilt node holds every key.
    async fn compare_keys(&self) {
        let expected = |key: &str| BASE64_STANDARD.encode(value_of(key));
        let rebuilt = self.nodes(|site| site == LOST);
        // The replicas first, because a read would repair them.
        let mut missing = Vec::new();
        for key in &self.keys {
            let read = |node: &usize| self.cluster.replica(*node, "orders", key.as_bytes());
            for read in join_all(rebuilt.iter().map(read)).await {
                if read["siblings"][0]["valueBase64"] != expected(key) {
                    missing.push(format!("{key} on {}", read["node"]));
                }
            }
        }
        self.assert_readable().await;
        assert!(missing.is_empty(), "rebuilt replicas lack {}", missing.join(", "));
        println!("{} keys compared", self.keys.len());
    }

    async fn lose_and_rebuild(mut self) {
        self.end_phase("with all sites").await;
        self.lose_site().await;
        self.rebuild_site().await;
        self.compare_keys().await;
    }
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn three_sites_serve_all_requests_while_one_is_lost_and_rebuilt() {
    run(async {
        let mut sites = Sites::form("Three sites", &["dc1", "dc1", "dc3", LOST, LOST]).await;
        // At `quorum`, the writes that the lost site acknowledged must survive too.
        sites.start_writers(|_| true, false);
        sites.start_writers(|_| true, true);
        sites.lose_and_rebuild().await;
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn two_sites_with_witness_serve_plain_requests_while_one_is_lost_and_rebuilt() {
    run(async {
        let layout = &["dc1", "dc1", "dc1", LOST, LOST, LOST, "witness"];
        let mut sites = Sites::form("Two sites and a witness", layout).await;
        sites.start_writers(|site| site == "dc1", false);
        sites.lose_and_rebuild().await;
    });
}

impl Sites {
    /// Runs the recovery that the status prints, once that names all `lost` nodes.
    async fn recover(&mut self, lost: &[usize]) -> String {
        let advised = |status: &str| {
            let command = status[status.find("kvasir ring recover")?..].lines().next()?;
            (command.split(',').count() == lost.len()).then(|| command.to_owned())
        };
        let command = self.status(advised).await;
        self.must(&format!("{command} --yes --no-wait")).await;
        self.assert_readable().await;
        self.must("kvasir status --wait").await;
        self.end_phase("until recovered").await;
        command
    }

    async fn assert_readable(&self) {
        for keys in self.keys.chunks(500) {
            let gets = keys.iter().map(|key| json!({"op": "get", "bucket": "orders", "key": key}));
            for (key, read) in keys.iter().zip(self.batch(0, "", gets.collect()).await) {
                assert!(
                    read["siblings"][0]["value_b64"] == BASE64_STANDARD.encode(value_of(key)),
                    "{key}: {read}"
                );
            }
        }
    }
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn two_sites_recover_in_place_then_lose_two_of_three_and_grow_back() {
    run(async {
        let mut sites =
            Sites::form("Two sites alone", &["dc1", "dc1", "dc1", LOST, LOST, LOST]).await;
        sites.start_writers(|_| true, false);
        sites.start_writers(|_| true, true);
        sites.end_phase("with all sites").await;
        (3..6).for_each(|node| sites.cluster.signal(node, "STOP"));
        sites.stop_writers(|site| site == LOST);
        assert!(!sites.recover(&[3, 4, 5]).await.contains("--accept-loss"));

        let recovered = sites.cluster.document(0).await;
        for node in 3..6 {
            sites.cluster.signal(node, "CONT");
        }
        for node in 3..6 {
            let start = Instant::now();
            while !sites.cluster.log(node).contains("recovered without this node") {
                assert!(start.elapsed() < TIMEOUT, "node {node} is not fenced");
                sleep(Duration::from_millis(100)).await;
            }
            let put = HttpRequest::new(Method::PUT, "/v1/kv/orders/late?w=local_one");
            assert_eq!(sites.cluster.request(node, put).await.expect("a response").status, 503);
        }
        sites.end_phase("after the site's return").await;
        assert_eq!(sites.cluster.document(0).await, recovered);
        sites.stop_writers(|_| true);
        sites.must("kvasir status --wait").await;

        for node in 1..6 {
            sites.cluster.kill(node);
            std::fs::remove_dir_all(&sites.cluster.nodes[node].dir).expect("a directory");
        }
        assert!(sites.recover(&[1, 2]).await.ends_with("--accept-loss"));
        sites.start(vec![1, 2]).await;
        for node in 1..3 {
            let id = sites.cluster.id(node).await;
            sites.status(|status| status.find(&id[..8])).await;
            sites.must(&format!("kvasir ring apply join {id} --yes")).await;
        }
        sites.must("kvasir ring apply replicas 3 --yes").await;
        sites.cluster.kill(1);
        sites.assert_readable().await;
    });
}
