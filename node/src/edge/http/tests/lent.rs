//! Connections that move between two workers. Each has a store of its own here, so an answer shows who gave it.

use std::io;
use std::sync::atomic::Ordering::Relaxed;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::slow::until_closed;
use super::*;
use crate::edge::http::connection_migration::{ConnectionMigration, Detached, Lender, seats};
use crate::edge::http::server::{Accept, LIGHT_RUN};
use crate::remote::{Remote, Shown};

const WHO: &[u8] = b"GET /v1/kv/b/who HTTP/1.1\r\n\r\n";
const MOMENT: Duration = Duration::from_millis(1);

struct Encrypted(mpsc::UnboundedReceiver<DuplexStream>);

impl Accept for Encrypted {
    type Stream = DuplexStream;

    async fn accept(&mut self) -> io::Result<(DuplexStream, Rc<Remote>)> {
        let Some(stream) = self.0.recv().await else { return std::future::pending().await };
        let remote = Remote::at("127.0.0.1:7");
        remote.show(Shown::default());
        Ok((stream, remote))
    }
}

fn detach(stream: DuplexStream) -> Result<Detached<DuplexStream>, DuplexStream> {
    Ok(Box::new(|remote| {
        assert!(remote.is_here() && remote.is_encrypted(), "what it has proven goes along");
        stream
    }))
}

struct Pair {
    host: Bench,
    home: Bench,
    /// That of the host.
    lender: Lender<DuplexStream>,
    door: mpsc::UnboundedSender<DuplexStream>,
    running: Vec<JoinHandle<()>>,
}

impl Pair {
    /// Two workers that have found that one of them would do.
    async fn packed(limits: HttpLimits, seats: usize) -> Self {
        let (host, home) = (Bench::with(limits.clone()), Bench::with(limits));
        host.put("/v1/kv/b/who", "", "host").await;
        home.put("/v1/kv/b/who", "", "home").await;
        let lendings = ConnectionMigration::among(2, seats, detach);
        let lender = lendings[0].lender.clone();
        let (door, accepted) = mpsc::unbounded_channel();
        let listeners = [mpsc::unbounded_channel().1, accepted].map(Encrypted);
        let workers = [&host, &home].into_iter().zip(listeners).zip(lendings);
        let running = workers.map(|((bench, listener), lending)| {
            let (drain, grace) = (bench.drain.subscribe(), Duration::from_secs(10));
            let server = bench.server.clone();
            tokio::task::spawn_local(server.run_with(listener, Some(lending), drain, grace))
        });
        let running = running.collect();
        lender.report(Duration::ZERO, Duration::ZERO);
        sleep(Duration::from_secs(1)).await;
        lender.report(Duration::ZERO, Duration::ZERO);
        Self { host, home, lender, door, running }
    }

    async fn new() -> Self {
        Self::packed(HttpLimits::default(), 8).await
    }

    fn connect(&self, buffer: usize) -> DuplexStream {
        let (client, server) = duplex(buffer);
        self.door.send(server).unwrap();
        client
    }

    /// A connection that has asked often enough to be lent.
    async fn busy(&self) -> DuplexStream {
        let mut client = self.connect(64 << 10);
        for _ in 0..LIGHT_RUN {
            assert_eq!(who(&mut client).await, "home");
        }
        client
    }
}

/// Reads one answer and no byte more.
async fn answer(client: &mut (impl AsyncReadExt + Unpin)) -> Reply {
    let mut bytes = Vec::new();
    while !bytes.ends_with(b"\r\n\r\n") {
        bytes.push(client.read_u8().await.unwrap());
    }
    let mut reply = Reply::parse_all(&bytes).remove(0);
    reply.body = vec![0; reply.headers.get("content-length").map_or(0, |l| l.parse().unwrap())];
    client.read_exact(&mut reply.body).await.unwrap();
    reply
}

async fn who(client: &mut DuplexStream) -> String {
    client.write_all(WHO).await.unwrap();
    let reply = answer(client).await;
    sleep(MOMENT).await;
    reply.text().to_owned()
}

fn put(key: &str, bytes: usize) -> Vec<u8> {
    let head = format!("PUT /v1/kv/b/{key} HTTP/1.1\r\nContent-Length: {bytes}\r\n\r\n");
    (head + &"v".repeat(bytes)).into_bytes()
}

#[test]
fn a_busy_connection_is_served_by_the_host_and_counted_at_home() {
    run(async {
        let pair = Pair::new().await;
        let mut client = pair.busy().await;
        for _ in 0..2_000 {
            assert_eq!(who(&mut client).await, "host");
        }
        let (host, home) = (&pair.host.stats, &pair.home.stats);
        let counts =
            || [&host.guests, &host.connections, &home.connections].map(|n| n.load(Relaxed));
        assert_eq!(counts(), [1, 0, 1]);
        drop(client);
        sleep(MOMENT).await;
        assert_eq!(counts(), [0, 0, 0]);
    });
}

#[test]
fn a_guest_goes_home_after_a_heavy_request_and_when_the_host_is_full() {
    run(async {
        let pair = Pair::new().await;
        let (mut heavy, mut light) = (pair.busy().await, pair.busy().await);
        heavy.write_all(&put("large", 20_000)).await.unwrap();
        assert_eq!(answer(&mut heavy).await.status, 204);
        sleep(MOMENT).await;
        assert_eq!([who(&mut heavy).await, who(&mut light).await], ["home", "host"]);

        sleep(Duration::from_millis(100)).await;
        pair.lender.report(Duration::from_secs(1), Duration::ZERO);
        assert_eq!(who(&mut light).await, "host");
        for _ in 0..2 * LIGHT_RUN {
            assert_eq!(who(&mut light).await, "home");
        }
    });
}

#[test]
fn a_guest_that_rests_frees_its_seat_and_is_closed_no_later_than_any() {
    run(async {
        let limits = HttpLimits { idle_timeout: Duration::from_secs(5), ..HttpLimits::default() };
        let pair = Pair::packed(limits, 1).await;
        let (mut first, mut second) = (pair.busy().await, pair.busy().await);
        assert_eq!([who(&mut second).await, who(&mut first).await], ["home", "host"]);
        sleep(Duration::from_secs(1)).await;
        assert_eq!([who(&mut second).await, who(&mut second).await], ["home", "host"]);
        let (said, took) = until_closed(&mut first).await;
        assert!(said.is_empty() && took <= Duration::from_secs(4), "{said:?} {took:?}");
        assert_eq!(pair.home.stats.idle.load(Relaxed), 1);
    });
}

#[test]
fn a_guest_is_answered_when_the_node_stops() {
    run(async {
        let pair = Pair::new().await;
        let (mut asking, mut resting) = (pair.busy().await, pair.busy().await);
        pair.host.memory.delay.set(Duration::from_secs(2));
        asking.write_all(WHO).await.unwrap();
        sleep(MOMENT).await;
        for worker in [&pair.host, &pair.home] {
            worker.drain.send_replace(true);
        }
        assert!(until_closed(&mut resting).await.0.is_empty());
        let last = answer(&mut asking).await;
        assert_eq!((last.text(), last.header("connection")), ("host", "close"));
        let answered = Instant::now();
        futures_util::future::try_join_all(pair.running).await.unwrap();
        assert!(answered.elapsed() < Duration::from_secs(1), "nobody waits for the grace");
    });
}

#[test]
fn a_host_that_has_stopped_leaves_a_connection_at_home() {
    run(async {
        let pair = Pair::new().await;
        pair.host.drain.send_replace(true);
        let mut client = pair.busy().await;
        assert_eq!(who(&mut client).await, "home");
    });
}

/// Requests come in pipelines and in pieces, and answers are read late through a narrow stream: a move at a wrong moment
/// would lose bytes of either.
#[test]
fn no_byte_is_lost_however_requests_and_answers_are_cut() {
    for seed in 0..8 {
        run(async {
            let (pair, mut rng) = (Pair::new().await, SmallRng::seed_from_u64(seed));
            let (mut reader, mut writer) =
                tokio::io::split(pair.connect(rng.random_range(40..400)));
            let (mut moves, mut last) = (0, "home".to_owned());
            for round in 0..600 {
                let requests: Vec<_> = (0..rng.random_range(1..4))
                    .map(|number| match rng.random_range(0..200) {
                        0 => put(&format!("{round}-{number}"), 17_000),
                        1..40 => put(&format!("{round}-{number}"), 30),
                        40..50 => [b"\r\n", WHO].concat(),
                        _ => WHO.to_vec(),
                    })
                    .collect();
                let (bytes, late) = (requests.concat(), MOMENT * rng.random_range(0..3));
                let (first, rest) = bytes.split_at(rng.random_range(0..bytes.len()));
                let send = async {
                    for piece in [first, rest] {
                        writer.write_all(piece).await.unwrap();
                        sleep(MOMENT).await;
                    }
                };
                let read = async {
                    sleep(late).await;
                    for request in &requests {
                        let reply = answer(&mut reader).await;
                        assert_eq!(reply.status, if request[0] == b'P' { 204 } else { 200 });
                        if reply.status == 200 && reply.text() != last {
                            (moves, last) = (moves + 1, reply.text().to_owned());
                        }
                    }
                };
                tokio::join!(send, read);
            }
            assert!(moves >= 3, "seed {seed}: {moves}");
        });
    }
}

#[test]
fn tight_bounds_leave_guests_fewer_seats() {
    let usual = HttpLimits::default();
    assert_eq!([1_024, 100_000, 64, 15].map(|most| seats(&usual, most)), [64, 64, 4, 0]);
    assert_eq!(seats(&HttpLimits { bodies_max_bytes: 8 << 20, ..usual.clone() }, 1_024), 2);
    assert_eq!(seats(&HttpLimits { answers_max_bytes: 2 << 20, ..usual }, 1_024), 0);
}
