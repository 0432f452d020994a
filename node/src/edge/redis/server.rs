//! The connections of the port.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::codec::{Answer, Fault, READ_BYTES, Reader};
use super::reply_buffer::Out;
use super::run::Port;
use super::session::Session;
use super::stats::PipelineStats;
use crate::coordinator::Coordinator;
use crate::edge::http::server::Accept;
use crate::edge::stats::Operation;
use crate::remote::Remote;

/// Commands of a pipeline that are worked on together, before their answers are sent.
const TOGETHER: usize = 64;
const NO_MEMORY: &str = "TRYAGAIN nothing was stored: the memory limit for requests is reached";

/// What a connection may take.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Connections of the worker.
    pub connections_max: u64,
    /// How long a client may leave an answer unread, beside one second for each 64 KiB.
    pub write_timeout: Duration,
    /// How long the rest of a command may take to come.
    pub rest_timeout: Duration,
}

/// The port of one worker.
pub struct Server<C> {
    port: Port<C>,
    limits: Limits,
    next: Cell<u64>,
    open: Cell<u64>,
}

impl<C: Coordinator + 'static> Server<C> {
    /// Serves nobody yet.
    pub fn new(port: Port<C>, limits: Limits) -> Rc<Self> {
        Rc::new(Self { port, limits, next: Cell::new(1), open: Cell::new(0) })
    }

    /// Serves until `drain` turns true, then waits up to `grace` for commands in work. Must run inside a `LocalSet`.
    pub async fn run<A: Accept>(
        self: Rc<Self>,
        mut listener: A,
        mut drain: watch::Receiver<bool>,
        grace: Duration,
    ) {
        let (mut tasks, stop) = (JoinSet::new(), drain.clone());
        loop {
            tokio::select! {
                biased;
                _ = drain.wait_for(|draining| *draining) => break,
                Some(_) = tasks.join_next() => {}
                accepted = listener.accept() => match accepted {
                    Ok((stream, remote)) => {
                        let (server, stop) = (self.clone(), stop.clone());
                        tasks.spawn_local(async move { server.serve(stream, remote, stop).await });
                    }
                    Err(error) => {
                        tracing::warn!(%error, "accepting a Redis connection failed");
                        sleep(Duration::from_millis(50)).await;
                    }
                },
            }
        }
        drop(listener);
        let _ = timeout(grace, async { while tasks.join_next().await.is_some() {} }).await;
    }

    async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        mut stream: S,
        remote: Rc<Remote>,
        drain: watch::Receiver<bool>,
    ) {
        let stats = self.port.stats.clone();
        if self.open.get() >= self.limits.connections_max {
            stats.refused_connections.fetch_add(1, Relaxed);
            let full = b"-ERR max number of clients reached\r\n";
            let _ = timeout(Duration::from_secs(1), stream.write_all(full)).await;
            return;
        }
        self.open.set(self.open.get() + 1);
        stats.connections.fetch_add(1, Relaxed);
        let id = self.next.replace(self.next.get() + 1);
        if let Err(why) = self.talk(&mut stream, (id, remote), drain).await {
            tracing::debug!(why, "a Redis connection ended");
        }
        stats.connections.fetch_sub(1, Relaxed);
        self.open.set(self.open.get() - 1);
    }

    /// Reads what there is, answers all of it, and reads on: a client that does not take its answers is not read.
    pub(super) async fn talk<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        (id, remote): (u64, Rc<Remote>),
        mut drain: watch::Receiver<bool>,
    ) -> Result<(), &'static str> {
        let (mut reader, mut session) =
            (Reader::new(self.port.command_max_bytes()), Session::new(id, remote));
        let mut input = BytesMut::with_capacity(READ_BYTES);
        let mut out = Out::new(self.port.gate.pressure().answers());
        // Memory for the command under way, and since when it is.
        let (mut held, mut begun) = (None, None);
        let mut drained = pin!(async { drop(drain.wait_for(|draining| *draining).await) });
        loop {
            let (commands, fault) = next(&mut reader, &mut input);
            if !commands.is_empty() {
                session.answer(&self.port, commands, &mut out).await;
            }
            if let Some(fault) = &fault {
                self.reject(format!("ERR {fault}"), &mut out);
            }
            if !out.bytes().is_empty() {
                self.send(stream, &mut out).await?;
                if session.ends || fault.is_some() {
                    let _ = timeout(Duration::from_secs(1), stream.shutdown()).await;
                    return Ok(());
                }
                // There may be more of the pipeline.
                continue;
            }
            // What is held already counts towards the same command.
            drop(held.take());
            if reader.claimed() > READ_BYTES {
                held = self.port.budget.take(reader.claimed());
                if held.is_none() {
                    self.reject(NO_MEMORY.to_string(), &mut out);
                    self.send(stream, &mut out).await?;
                    return Err("not enough memory to buffer the command");
                }
            }
            let waits = input.is_empty() && !reader.is_amid();
            begun = if waits { None } else { begun.or_else(|| Some(Instant::now())) };
            let patience = self.limits.rest_timeout + slowest(reader.claimed());
            let read = match begun {
                Some(begun) => timeout_at(begun + patience, stream.read_buf(&mut input))
                    .await
                    .map_err(|_| "timed out reading a command")?,
                None => {
                    // Else the end of the buffer would cut a pipeline in two.
                    let _ = input.try_reclaim(READ_BYTES);
                    tokio::select! {
                        biased;
                        read = stream.read_buf(&mut input) => read,
                        () = &mut drained => return Ok(()),
                    }
                }
            };
            if read.map_err(|_| "the client disconnected")? == 0 {
                return Ok(());
            }
        }
    }

    /// Replies to a command that could not be read.
    fn reject(&self, message: String, out: &mut Out) {
        let answer = Answer::Error(message);
        PipelineStats::start(&self.port.stats, 1).completed(Operation::Other, &answer);
        out.add(&answer, false);
    }

    async fn send<S: AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        out: &mut Out,
    ) -> Result<(), &'static str> {
        let patience = self.limits.write_timeout + slowest(out.bytes().len());
        let writing = async {
            stream.write_all(out.bytes()).await?;
            // An encrypted connection keeps back what the socket had no room for.
            stream.flush().await
        };
        let written = timeout(patience, writing).await;
        out.clear();
        written
            .map_err(|_| "timed out waiting for the client to read its replies")?
            .map_err(|_| "the client disconnected")
    }
}

/// How long so many bytes may take at the slowest.
fn slowest(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64 >> 16)
}

/// The commands that are all there, up to a bound, and what made an end of them.
fn next(reader: &mut Reader, input: &mut BytesMut) -> (Vec<Vec<Bytes>>, Option<Fault>) {
    let mut commands = Vec::new();
    while commands.len() < TOGETHER {
        match reader.take(input) {
            Ok(Some(command)) => commands.push(command),
            Ok(None) => break,
            Err(fault) => return (commands, Some(fault)),
        }
    }
    (commands, None)
}
