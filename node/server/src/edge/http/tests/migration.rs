//! Connection migration between two workers: `home` accepts the connections, and `host` receives
//! them. Each has its own store here, so a response reveals which worker served it.

use std::io;
use std::sync::atomic::Ordering::Relaxed;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::slow::until_closed;
use super::*;
use crate::edge::accept::Accept;
use crate::edge::connection_migration::{
    ConnectionMigration, Detached, LIGHT_STREAK_MIN, Migrator,
};
use crate::edge::http::limits::migration_slots;
use crate::remote::{PeerIdentity, RemoteClient};

const WHO_REQUEST: &[u8] = b"GET /v1/kv/b/who HTTP/1.1\r\n\r\n";
const TICK: Duration = Duration::from_millis(1);

struct EncryptedListener(mpsc::UnboundedReceiver<DuplexStream>);

impl Accept for EncryptedListener {
    type Stream = DuplexStream;

    async fn accept(&mut self) -> io::Result<(DuplexStream, Rc<RemoteClient>)> {
        let Some(stream) = self.0.recv().await else { return std::future::pending().await };
        let remote = RemoteClient::new("127.0.0.1:7");
        remote.set_identity(PeerIdentity::default());
        Ok((stream, remote))
    }
}

fn detach(stream: DuplexStream) -> Result<Detached<DuplexStream>, DuplexStream> {
    Ok(Box::new(|remote| {
        assert!(
            remote.is_loopback() && remote.is_encrypted(),
            "the peer identity migrates with the stream"
        );
        stream
    }))
}

struct WorkerPair {
    host: Harness,
    home: Harness,
    /// The host's migrator.
    migrator: Migrator<DuplexStream>,
    connector: mpsc::UnboundedSender<DuplexStream>,
    running: Vec<JoinHandle<()>>,
}

impl WorkerPair {
    /// Starts two workers, and reports so little load that busy connections migrate to `host`.
    async fn packed(limits: HttpLimits, slots: usize) -> Self {
        let (host, home) = (Harness::with_limits(limits.clone()), Harness::with_limits(limits));
        host.put("/v1/kv/b/who", "", "host").await;
        home.put("/v1/kv/b/who", "", "home").await;
        let migrations = ConnectionMigration::for_workers(2, slots, detach);
        let migrator = migrations[0].migrator.clone();
        let (connector, accepted) = mpsc::unbounded_channel();
        let listeners = [mpsc::unbounded_channel().1, accepted].map(EncryptedListener);
        let workers = [&host, &home].into_iter().zip(listeners).zip(migrations);
        let running = workers.map(|((harness, listener), migration)| {
            let (drain, grace) = (harness.drain.subscribe(), Duration::from_secs(10));
            let server = harness.server.clone();
            tokio::task::spawn_local(server.run_with_migration(
                listener,
                Some(migration),
                drain,
                grace,
            ))
        });
        let running = running.collect();
        migrator.report(Duration::ZERO, Duration::ZERO);
        sleep(Duration::from_secs(1)).await;
        migrator.report(Duration::ZERO, Duration::ZERO);
        Self { host, home, migrator, connector, running }
    }

    async fn new() -> Self {
        Self::packed(HttpLimits::default(), 8).await
    }

    fn connect(&self, buffer: usize) -> DuplexStream {
        let (client, server) = duplex(buffer);
        self.connector.send(server).unwrap();
        client
    }

    /// Opens a connection and sends enough requests for it to migrate.
    async fn busy_connection(&self) -> DuplexStream {
        let mut client = self.connect(64 << 10);
        for _ in 0..LIGHT_STREAK_MIN {
            assert_eq!(serving_worker(&mut client).await, "home");
        }
        client
    }
}

/// Reads exactly one response.
async fn read_reply(client: &mut (impl AsyncReadExt + Unpin)) -> Reply {
    let mut bytes = Vec::new();
    while !bytes.ends_with(b"\r\n\r\n") {
        bytes.push(client.read_u8().await.unwrap());
    }
    let mut reply = Reply::parse_all(&bytes).remove(0);
    reply.body = vec![0; reply.headers.get("content-length").map_or(0, |l| l.parse().unwrap())];
    client.read_exact(&mut reply.body).await.unwrap();
    reply
}

async fn serving_worker(client: &mut DuplexStream) -> String {
    client.write_all(WHO_REQUEST).await.unwrap();
    let reply = read_reply(client).await;
    sleep(TICK).await;
    reply.text().to_owned()
}

fn put(key: &str, bytes: usize) -> Vec<u8> {
    let head = format!("PUT /v1/kv/b/{key} HTTP/1.1\r\nContent-Length: {bytes}\r\n\r\n");
    (head + &"v".repeat(bytes)).into_bytes()
}

#[test]
fn migrated_connection_still_counts_at_its_home_worker() {
    run(async {
        let pair = WorkerPair::new().await;
        let mut client = pair.busy_connection().await;
        for _ in 0..2_000 {
            assert_eq!(serving_worker(&mut client).await, "host");
        }
        let (host, home) = (&pair.host.stats, &pair.home.stats);
        let counts =
            || [&host.migrated, &host.connections, &home.connections].map(|n| n.load(Relaxed));
        assert_eq!(counts(), [1, 0, 1]);
        drop(client);
        sleep(TICK).await;
        assert_eq!(counts(), [0, 0, 0]);
    });
}

#[test]
fn migration_ends_on_heavy_request_or_busy_host() {
    run(async {
        let pair = WorkerPair::new().await;
        let (mut heavy, mut light) = (pair.busy_connection().await, pair.busy_connection().await);
        heavy.write_all(&put("large", 20_000)).await.unwrap();
        assert_eq!(read_reply(&mut heavy).await.status, 204);
        sleep(TICK).await;
        assert_eq!(
            [serving_worker(&mut heavy).await, serving_worker(&mut light).await],
            ["home", "host"]
        );

        sleep(Duration::from_millis(100)).await;
        pair.migrator.report(Duration::from_secs(1), Duration::ZERO);
        assert_eq!(serving_worker(&mut light).await, "host");
        for _ in 0..2 * LIGHT_STREAK_MIN {
            assert_eq!(serving_worker(&mut light).await, "home");
        }
    });
}

#[test]
fn idle_migrated_connection_frees_its_slot_and_times_out() {
    run(async {
        let limits = HttpLimits { idle_timeout: Duration::from_secs(5), ..HttpLimits::default() };
        let pair = WorkerPair::packed(limits, 1).await;
        let (mut first, mut second) = (pair.busy_connection().await, pair.busy_connection().await);
        assert_eq!(
            [serving_worker(&mut second).await, serving_worker(&mut first).await],
            ["home", "host"]
        );
        sleep(Duration::from_secs(1)).await;
        assert_eq!(
            [serving_worker(&mut second).await, serving_worker(&mut second).await],
            ["home", "host"]
        );
        let (received, took) = until_closed(&mut first).await;
        assert!(received.is_empty() && took <= Duration::from_secs(4), "{received:?} {took:?}");
        assert_eq!(pair.home.stats.idle.load(Relaxed), 1);
    });
}

#[test]
fn migrated_request_completes_during_drain() {
    run(async {
        let pair = WorkerPair::new().await;
        let (mut active, mut idle) = (pair.busy_connection().await, pair.busy_connection().await);
        pair.host.memory.delay.set(Duration::from_secs(2));
        active.write_all(WHO_REQUEST).await.unwrap();
        sleep(TICK).await;
        for worker in [&pair.host, &pair.home] {
            worker.drain.send_replace(true);
        }
        assert!(until_closed(&mut idle).await.0.is_empty());
        let last = read_reply(&mut active).await;
        assert_eq!((last.text(), last.header("connection")), ("host", "close"));
        let answered = Instant::now();
        futures_util::future::try_join_all(pair.running).await.unwrap();
        assert!(
            answered.elapsed() < Duration::from_secs(1),
            "the drain ends before the grace period"
        );
    });
}

#[test]
fn migration_skips_a_stopped_host() {
    run(async {
        let pair = WorkerPair::new().await;
        pair.host.drain.send_replace(true);
        let mut client = pair.busy_connection().await;
        assert_eq!(serving_worker(&mut client).await, "home");
    });
}

/// Requests arrive pipelined and fragmented, and responses are read late through a small buffer.
/// Migrating at the wrong moment would lose bytes of either.
#[test]
fn migration_loses_no_bytes_at_any_split() {
    for seed in 0..8 {
        run(async {
            let (pair, mut rng) = (WorkerPair::new().await, SmallRng::seed_from_u64(seed));
            let (mut reader, mut writer) =
                tokio::io::split(pair.connect(rng.random_range(40..400)));
            let (mut migrations, mut last) = (0, "home".to_owned());
            for round in 0..600 {
                let requests: Vec<_> = (0..rng.random_range(1..4))
                    .map(|number| match rng.random_range(0..200) {
                        0 => put(&format!("{round}-{number}"), 17_000),
                        1..40 => put(&format!("{round}-{number}"), 30),
                        40..50 => [b"\r\n", WHO_REQUEST].concat(),
                        _ => WHO_REQUEST.to_vec(),
                    })
                    .collect();
                let (bytes, read_delay) = (requests.concat(), TICK * rng.random_range(0..3));
                let (first, rest) = bytes.split_at(rng.random_range(0..bytes.len()));
                let send = async {
                    for chunk in [first, rest] {
                        writer.write_all(chunk).await.unwrap();
                        sleep(TICK).await;
                    }
                };
                let read = async {
                    sleep(read_delay).await;
                    for request in &requests {
                        let reply = read_reply(&mut reader).await;
                        assert_eq!(reply.status, if request[0] == b'P' { 204 } else { 200 });
                        if reply.status == 200 && reply.text() != last {
                            (migrations, last) = (migrations + 1, reply.text().to_owned());
                        }
                    }
                };
                tokio::join!(send, read);
            }
            assert!(migrations >= 3, "seed {seed}: {migrations}");
        });
    }
}

#[test]
fn migration_slots_shrink_with_tight_limits() {
    let defaults = HttpLimits::default();
    assert_eq!(
        [1_024, 100_000, 64, 15].map(|requests_max| migration_slots(&defaults, requests_max)),
        [64, 64, 4, 0]
    );
    assert_eq!(
        migration_slots(&HttpLimits { bodies_max_bytes: 8 << 20, ..defaults.clone() }, 1_024),
        2
    );
    assert_eq!(migration_slots(&HttpLimits { answers_max_bytes: 2 << 20, ..defaults }, 1_024), 0);
}
