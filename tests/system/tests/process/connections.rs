//! Connects ten thousand idle clients and a thousand very slow ones to a node whose connection
//! limit is lower than that. Active clients must be served throughout, on both existing and new
//! connections. The limit must hold, and every idle or slow client must receive a reason when its
//! connection is closed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::{HttpClient, TcpDial};
use kvasir_tests::process::{Cluster, run};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

const IDLE: usize = 10_000;
const SLOW: usize = 1_000;
/// The node's connection limit.
const CONNECTIONS_MAX: u64 = 8_000;
/// File descriptors that the test needs in addition to its connections.
const RESERVED_DESCRIPTORS: u64 = 500;

/// Returns the numbers of idle and slow connections, reduced to fit this process's descriptor
/// limit. Panics instead of reducing them if `CI` is set.
fn connection_counts() -> (usize, usize) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // If the limit cannot be raised, the test uses fewer connections.
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let limit = if raised.is_ok() { maximum } else { current }.unwrap_or(u64::MAX);
    let possible = limit.saturating_sub(RESERVED_DESCRIPTORS) as usize;
    let idle = IDLE.min(possible / 11 * 10);
    let counts = (idle, SLOW.min(idle / 10));
    let enough = counts == (IDLE, SLOW) || std::env::var_os("CI").is_none();
    assert!(
        enough,
        "{counts:?} connections with {limit} open files: raise `ulimit -n` where CI is set"
    );
    counts
}

/// The number of idle and slow connections closed for each reason.
type CloseReasons = Rc<RefCell<BTreeMap<String, usize>>>;

/// Connects, sends a request one byte at a time if `slow`, and returns the reason for which the
/// node closed the connection.
async fn run_stalled_client(server: String, slow: bool, connect_permits: Rc<Semaphore>) -> String {
    let permit = connect_permits.acquire().await.expect("it is not closed");
    let Ok(Ok(stream)) = timeout(Duration::from_secs(10), TcpStream::connect(&server)).await else {
        return "no connection".to_string();
    };
    drop(permit);
    let (mut reader, mut writer) = stream.into_split();
    let sending = tokio::task::spawn_local(async move {
        for byte in b"GET /v1/kv/b/k HTTP/1.1\r\nHost: a-very-slow-client.example\r\n" {
            if !slow || writer.write_all(&[*byte]).await.is_err() {
                break;
            }
            sleep(Duration::from_millis(400)).await;
        }
        writer
    });
    let mut received = Vec::new();
    let read = timeout(Duration::from_secs(40), reader.read_to_end(&mut received)).await;
    sending.abort();
    let text = String::from_utf8_lossy(&received);
    let code = text.split("\"code\":\"").nth(1).and_then(|rest| rest.split('"').next());
    match (read, code) {
        (Err(_), _) => "never ended".to_string(),
        (_, Some(code)) => code.to_string(),
        (Ok(result), None) => format!("no reason: {result:?}"),
    }
}

/// Clients that send requests continuously, each on its own connection.
struct ActiveClients {
    running: Rc<Cell<bool>>,
    latencies: Rc<RefCell<Vec<Duration>>>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl ActiveClients {
    fn start(server: &str, count: usize, reconnects: bool) -> Self {
        let (running, latencies) =
            (Rc::new(Cell::new(true)), Rc::<RefCell<Vec<Duration>>>::default());
        let client = || HttpClient::new(Rc::new(TcpDial), Duration::from_secs(20));
        let task = |number: usize| {
            let (running, latencies, server) =
                (running.clone(), latencies.clone(), server.to_string());
            tokio::task::spawn_local(async move {
                let mut http = client();
                let mut writes = 0;
                while running.get() {
                    writes += 1;
                    if reconnects {
                        http = client();
                    }
                    // Use a new key, because blind writes to one key would pile up as siblings.
                    let path = format!("/v1/kv/b/busy-{number}-{writes}?w=one");
                    let mut put = HttpRequest::new(Method::PUT, path);
                    put.body = "v".into();
                    let start = Instant::now();
                    // At its limit, the node evicts a connection that has been idle for a second,
                    // or rejects the new one if there is none. Reconnect in both cases.
                    let status = loop {
                        let response = http.send(&server, put.clone()).await;
                        let status = response.map_or(0, |response| response.status);
                        if status == 204 || start.elapsed() > Duration::from_secs(15) {
                            break status;
                        }
                        http = client();
                        sleep(Duration::from_millis(100)).await;
                    };
                    assert_eq!(status, 204, "client {number} (active)");
                    latencies.borrow_mut().push(start.elapsed());
                    sleep(Duration::from_millis(if reconnects { 200 } else { 50 })).await;
                }
            })
        };
        let tasks = (0..count).map(task).collect();
        Self { running, latencies, tasks }
    }

    async fn stop(self) -> Vec<Duration> {
        self.running.set(false);
        for task in self.tasks {
            task.await.expect("every active client was served");
        }
        let mut latencies = self.latencies.take();
        latencies.sort_unstable();
        latencies
    }
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn idle_and_slow_connections_do_not_starve_active_clients() {
    let (idle, slow) = connection_counts();
    run(async {
        let limit_setting = format!("http.connections_max={CONNECTIONS_MAX}");
        // A single node needs few peer connections, which leaves more descriptors for clients.
        let settings = [
            limit_setting.as_str(),
            "http.head_timeout=6s",
            "workers.count=1",
            "peer.connections_max=64",
        ];
        let cluster = Cluster::formed(1, 1, &settings).await;
        let server = cluster.nodes[0].http.clone();
        let before = cluster.resident_bytes(0);
        let (kept, fresh) =
            (ActiveClients::start(&server, 8, false), ActiveClients::start(&server, 2, true));
        sleep(Duration::from_millis(500)).await;

        let (close_reasons, connect_permits) =
            (CloseReasons::default(), Rc::new(Semaphore::new(128)));
        let start = Instant::now();
        let tasks: Vec<_> = (0..idle + slow)
            .map(|number| {
                let (server, close_reasons, connect_permits) =
                    (server.clone(), close_reasons.clone(), connect_permits.clone());
                tokio::task::spawn_local(async move {
                    let reason =
                        run_stalled_client(server, number % 11 == 10, connect_permits).await;
                    *close_reasons.borrow_mut().entry(reason).or_default() += 1;
                })
            })
            .collect();
        let (mut peak, mut resident) = (0, 0);
        let all = async {
            for task in tasks {
                task.await.expect("a client ends");
            }
        };
        let mut all = std::pin::pin!(all);
        while timeout(Duration::from_millis(250), &mut all).await.is_err() {
            peak = peak.max(cluster.metric(0, "kvasir_connections").await as u64);
            resident = resident.max(cluster.resident_bytes(0));
        }
        let elapsed = start.elapsed();
        let (kept, fresh) = (kept.stop().await, fresh.stop().await);
        let close_reasons = close_reasons.take();
        println!(
            "{idle} idle and {slow} slow clients, room for {CONNECTIONS_MAX}: over in {elapsed:.1?}; at most {peak} at a time, \
             {:.1} KiB more memory for each; ended by {close_reasons:?}",
            resident.saturating_sub(before) as f64 / 1_024.0 / peak.max(1) as f64
        );
        let p99 = |elapsed: &[Duration]| elapsed[elapsed.len() * 99 / 100];
        println!(
            "others: {} requests on kept connections, p99 {:.1?}; {} on new ones, p99 {:.1?}",
            kept.len(),
            p99(&kept),
            fresh.len(),
            p99(&fresh)
        );
        // Up to 64 evicted connections may still be closing.
        assert!(peak <= CONNECTIONS_MAX + 64, "{peak}");
        let count_of = |code: &str| close_reasons.get(code).copied().unwrap_or(0);
        assert_eq!(
            count_of("request_timeout") + count_of("too_many_connections"),
            idle + slow,
            "{close_reasons:?}"
        );
        assert!(count_of("request_timeout") >= 1_000.min(idle / 2), "{close_reasons:?}");
        let (_, status) = cluster.json(0, Method::GET, "/v1/status", None).await;
        let pressure = &status["nodes"][0]["load"]["pressure"];
        assert_eq!(pressure["connectionsMax"], CONNECTIONS_MAX, "{pressure}");
        assert!(pressure["descriptorsMax"].as_u64() > Some(CONNECTIONS_MAX), "{pressure}");
    });
}
