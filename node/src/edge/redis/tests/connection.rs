//! How replies leave, whatever the client's order of writing and reading.

use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, DuplexStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use super::super::connection::{Connection, Limits};
use super::super::run::Port;
use super::super::session::Session;
use super::{Empty, port, run};
use crate::edge::admission::Gate;
use crate::edge::http::body::Budget;

const TIMEOUT: Duration = Duration::from_secs(30);
type Ended = JoinHandle<Result<(), &'static str>>;

/// A connection that holds 1 KiB in each direction, and that keeps bytes back as an encrypted one does.
pub(super) fn connect(port: Rc<Port<Empty>>) -> (DuplexStream, Ended) {
    let (pipeline_max_bytes, write_timeout, rest_timeout) = (1 << 20, TIMEOUT, TIMEOUT);
    let limits = Limits { connections_max: 1, pipeline_max_bytes, write_timeout, rest_timeout };
    let (client, stream) = tokio::io::duplex(1 << 10);
    let served = spawn_local(async move {
        let (mut stream, (_open, drain)) = (BufWriter::new(stream), watch::channel(false));
        Connection::new(&port, limits, &mut stream, Session::new(1, Rc::default())).run(drain).await
    });
    (client, served)
}

/// Runs commands ahead of its client until 64 KiB of replies wait.
fn small_port() -> Rc<Port<Empty>> {
    let port = port(None);
    let gate = Gate::new(port.gate.pressure().clone(), 128 << 10);
    Rc::new(Port { gate, budget: Budget::new(8 << 20, std::sync::Arc::default()), ..port })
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
fn replies_leave_in_order_also_where_the_connection_keeps_bytes_back() {
    run(async {
        let (mut client, _) = connect(small_port());
        client.write_all(b"SET b 1\r\nSET '' 1\r\nGET a\r\n").await.unwrap();
        let expected = "+OK\r\n-ERR a key must be 1 to 4096 bytes\r\n$-1\r\n";
        let mut said = vec![0; expected.len()];
        tokio::time::timeout(TIMEOUT, client.read_exact(&mut said)).await.unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(&said), expected);
    });
}

#[test]
fn a_pipeline_that_is_written_before_anything_is_read_is_answered() {
    run(async {
        let (commands, replies) = echoes(80_000);
        assert!(pipeline(commands).await == replies);
    });
}

#[test]
fn beyond_the_bound_each_command_gets_an_error() {
    run(async {
        tokio::time::pause();
        let ((commands, replies), began) = (echoes(100_000), Instant::now());
        let said = pipeline(commands).await;
        let (run, refused) = said.split_at(said.find('-').expect("an error"));
        let error =
            "-ERR not run: the pipeline exceeds redis.pipeline_max_bytes. try: read replies sooner";
        assert!(replies.starts_with(run) && refused.lines().all(|line| line == error));
        assert_eq!(run.lines().count() / 2 + refused.lines().count(), 100_000);
        assert!(began.elapsed() < Duration::from_secs(3));
    });
}

#[test]
fn a_client_that_reads_slowly_may_send_more_than_the_bound() {
    run(async {
        tokio::time::pause();
        let (commands, replies) = echoes(200_000);
        let (mut reader, mut writer) = tokio::io::split(connect(small_port()).0);
        spawn_local(async move { writer.write_all(commands.as_bytes()).await });
        let mut said = vec![0; replies.len()];
        for piece in said.chunks_mut(100 << 10) {
            sleep(Duration::from_secs(1)).await;
            reader.read_exact(piece).await.unwrap();
        }
        assert!(said == replies.as_bytes());
    });
}

#[test]
fn a_client_that_never_reads_is_disconnected_and_its_memory_is_freed() {
    run(async {
        tokio::time::pause();
        let (port, began) = (small_port(), Instant::now());
        let (mut client, served) = connect(port.clone());
        client.write_all(echoes(50_000).0.as_bytes()).await.unwrap();
        assert!(port.budget.left() < port.budget.total());
        let why = served.await.unwrap().unwrap_err();
        assert!(why.contains("read its replies") && began.elapsed() <= TIMEOUT + TIMEOUT / 10);
        assert_eq!(
            (port.budget.left(), port.gate.pressure().unread_bytes()),
            (port.budget.total(), 0)
        );
    });
}

#[test]
fn the_error_of_a_malformed_pipeline_reaches_a_client_that_is_still_writing() {
    run(async {
        let (commands, replies) = echoes(5_000);
        let said = pipeline(format!("{commands}*x\r\n{commands}")).await;
        assert!(said == replies + "-ERR Protocol error: invalid multibulk length\r\n");
    });
}
