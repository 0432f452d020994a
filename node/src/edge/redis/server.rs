//! Accepts connections on the Redis port.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::connection::Connection;
pub use super::connection::ConnectionLimits;
use super::run::RedisPort;
use super::session::Session;
use crate::edge::accept::Accept;
use crate::edge::drain::Drain;
use crate::remote::RemoteClient;

/// The Redis server of one worker.
pub struct Server {
    port: RedisPort,
    limits: ConnectionLimits,
    next_id: Cell<u64>,
    open_connections: Cell<u64>,
}

impl Server {
    pub fn new(port: RedisPort, limits: ConnectionLimits) -> Rc<Self> {
        Rc::new(Self { port, limits, next_id: Cell::new(1), open_connections: Cell::new(0) })
    }

    /// Serves until `drain` turns true, then waits up to `grace` for commands in flight. Must run
    /// inside a `LocalSet`.
    pub async fn run<A: Accept>(
        self: Rc<Self>,
        mut listener: A,
        drain: impl Into<Drain>,
        grace: Duration,
    ) {
        let (mut tasks, stop) = (JoinSet::new(), drain.into());
        let mut drain = stop.listener.clone();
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
        remote: Rc<RemoteClient>,
        drain: Drain,
    ) {
        let stats = self.port.stats.clone();
        if self.open_connections.get() >= self.limits.connections_max {
            stats.refused_connections.fetch_add(1, Relaxed);
            let full = b"-ERR max number of clients reached\r\n";
            let _ = timeout(Duration::from_secs(1), stream.write_all(full)).await;
            return;
        }
        self.open_connections.set(self.open_connections.get() + 1);
        stats.connections.fetch_add(1, Relaxed);
        stats.accepted.fetch_add(1, Relaxed);
        let id = self.next_id.replace(self.next_id.get() + 1);
        let session = Session::new(id, remote);
        let connection = Connection::new(&self.port, self.limits, &mut stream, session);
        if let Err(why) = connection.run(drain).await {
            tracing::debug!(why, "a Redis connection ended");
        }
        stats.connections.fetch_sub(1, Relaxed);
        self.open_connections.set(self.open_connections.get() - 1);
    }
}
