//! Reply delivery for any order in which the client writes and reads.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use kvasir_core::access::User;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, DuplexStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use super::super::connection::{Connection, ConnectionLimits};
use super::super::run::RedisPort;
use super::super::session::Session;
use super::{port, rules, run};
use crate::edge::admission::AdmissionGate;
use crate::edge::budget::Budget;
use crate::remote::RemoteClient;

const TIMEOUT: Duration = Duration::from_secs(30);
type ConnectionTask = JoinHandle<Result<(), &'static str>>;

/// Opens a connection with 1 KiB of capacity each way. The server buffers its writes, as TLS does.
pub(super) fn connect(port: Rc<RedisPort>) -> (DuplexStream, ConnectionTask) {
    let (pipeline_max_bytes, write_timeout, command_read_timeout) = (1 << 20, TIMEOUT, TIMEOUT);
    let limits = ConnectionLimits {
        connections_max: 1,
        pipeline_max_bytes,
        write_timeout,
        command_read_timeout,
    };
    let (client, stream) = tokio::io::duplex(1 << 10);
    let served = spawn_local(async move {
        let (mut stream, (_drain_sender, drain)) = (BufWriter::new(stream), watch::channel(false));
        Connection::new(&port, limits, &mut stream, Session::new(&port, Rc::default()))
            .run(drain.into(), |_| None::<()>)
            .await
            .map(drop)
    });
    (client, served)
}

/// Returns a port that stops running a client's commands once 64 KiB of replies are unsent.
fn small_port() -> Rc<RedisPort> {
    let port = port(None);
    let gate = AdmissionGate::new(port.gate.pressure().clone(), 128 << 10);
    Rc::new(RedisPort { gate, budget: Budget::new(8 << 20, std::sync::Arc::default()), ..port })
}

/// Writes all commands, and only then reads.
async fn pipeline(commands: String) -> String {
    let ((mut client, _), mut replies) = (connect(small_port()), String::new());
    client.write_all(commands.as_bytes()).await.unwrap();
    client.shutdown().await.unwrap();
    client.read_to_string(&mut replies).await.unwrap();
    replies
}

fn echoes(count: usize) -> (String, String) {
    (0..count).map(|n| (format!("ECHO {n:06}\r\n"), format!("$6\r\n{n:06}\r\n"))).unzip()
}

#[test]
fn replies_are_flushed_in_order_through_a_buffering_stream() {
    run(async {
        let (mut client, _) = connect(small_port());
        client.write_all(b"SET b 1\r\nSET '' 1\r\nGET a\r\n").await.unwrap();
        let expected = "+OK\r\n-ERR a key must be 1 to 4096 bytes\r\n$-1\r\n";
        let mut received = vec![0; expected.len()];
        tokio::time::timeout(TIMEOUT, client.read_exact(&mut received)).await.unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(&received), expected);
    });
}

#[test]
fn pipeline_written_before_reading_gets_all_replies() {
    run(async {
        let (commands, replies) = echoes(80_000);
        assert!(pipeline(commands).await == replies);
    });
}

#[test]
fn pipeline_limit_fails_each_excess_command() {
    run(async {
        tokio::time::pause();
        let ((commands, replies), started) = (echoes(100_000), Instant::now());
        let received = pipeline(commands).await;
        let (executed, refused) = received.split_at(received.find('-').expect("an error"));
        let error =
            "-ERR not run: the pipeline exceeds redis.pipeline_max_bytes. try: read replies sooner";
        assert!(replies.starts_with(executed) && refused.lines().all(|line| line == error));
        assert_eq!(executed.lines().count() / 2 + refused.lines().count(), 100_000);
        assert!(started.elapsed() < Duration::from_secs(3));
    });
}

#[test]
fn slow_reader_may_exceed_the_pipeline_limit() {
    run(async {
        tokio::time::pause();
        let (commands, replies) = echoes(200_000);
        let (mut reader, mut writer) = tokio::io::split(connect(small_port()).0);
        spawn_local(async move { writer.write_all(commands.as_bytes()).await });
        let mut received = vec![0; replies.len()];
        for chunk in received.chunks_mut(100 << 10) {
            sleep(Duration::from_secs(1)).await;
            reader.read_exact(chunk).await.unwrap();
        }
        assert!(received == replies.as_bytes());
    });
}

#[test]
fn stalled_reader_is_disconnected_and_its_memory_freed() {
    run(async {
        tokio::time::pause();
        let (port, started) = (small_port(), Instant::now());
        let (mut client, served) = connect(port.clone());
        client.write_all(echoes(50_000).0.as_bytes()).await.unwrap();
        assert!(port.budget.remaining() < port.budget.total());
        let reason = served.await.unwrap().unwrap_err();
        assert!(reason.contains("read its replies") && started.elapsed() <= TIMEOUT + TIMEOUT / 10);
        assert_eq!(
            (port.budget.remaining(), port.gate.pressure().unread_bytes()),
            (port.budget.total(), 0)
        );
    });
}

#[test]
fn protocol_error_reaches_a_client_still_writing() {
    run(async {
        let (commands, replies) = echoes(5_000);
        let received = pipeline(format!("{commands}*x\r\n{commands}")).await;
        assert!(received == replies + "-ERR Protocol error: invalid multibulk length\r\n");
    });
}

#[test]
fn a_parked_connection_keeps_its_user_database_protocol_and_partial_command() {
    run(async {
        let (port, timeout) = (port(Some(rules("s", User::default()))), Duration::from_secs(60));
        let limits = ConnectionLimits {
            connections_max: 1,
            pipeline_max_bytes: 1 << 20,
            write_timeout: timeout,
            command_read_timeout: timeout,
        };
        let ((mut client, stream), (_sender, drain)) =
            (tokio::io::duplex(1 << 12), watch::channel(false));
        let remote = RemoteClient::new("127.0.0.1:7");
        let mut connection =
            Connection::new(&port, limits, stream, Session::new(&port, remote.clone()));
        for (input, replies) in [
            (
                "HELLO 3 AUTH shop kv1.shop.s SETNAME me\r\nSELECT 1\r\n*2\r\n$3\r\nGET\r\n$3\r\nf",
                "+OK",
            ),
            ("ar\r\nCLIENT GETNAME\r\nSET a 1\r\n", "_\r\n$2\r\nme\r\n-NOPERM"),
        ] {
            client.write_all(input.as_bytes()).await.unwrap();
            let has_read = Cell::new(false);
            let parks = connection
                .run(drain.clone().into(), |_| has_read.replace(true).then_some(()))
                .await;
            assert_eq!(parks, Ok(Some(())));
            connection = Connection::resume(&port, limits, connection.park(), remote.clone());
            let mut received = Vec::with_capacity(1 << 12);
            client.read_buf(&mut received).await.unwrap();
            assert!(
                String::from_utf8_lossy(&received).contains(replies),
                "{}",
                received.escape_ascii()
            );
        }
    });
}
