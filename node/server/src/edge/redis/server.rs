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
use super::migration::ParkedSession;
use super::run::RedisPort;
use super::session::Session;
use crate::edge::accept::Accept;
use crate::edge::connection_migration::{
    ConnectionMigration, MigratedConnection, Migrator, next_migrated,
};
use crate::edge::drain::Drain;
use crate::edge::stats::GaugeGuard;
use crate::remote::RemoteClient;

/// The Redis server of one worker.
pub struct Server {
    port: RedisPort,
    limits: ConnectionLimits,
    open_connections: Cell<u64>,
}

impl Server {
    pub fn new(port: RedisPort, limits: ConnectionLimits) -> Rc<Self> {
        Rc::new(Self { port, limits, open_connections: Cell::new(0) })
    }

    /// Serves until `drain` turns true, then waits up to `grace` for commands in flight. Must run
    /// inside a `LocalSet`.
    pub async fn run<A: Accept>(
        self: Rc<Self>,
        mut listener: A,
        mut migration: Option<ConnectionMigration<A::Stream, ParkedSession>>,
        drain: impl Into<Drain>,
        grace: Duration,
    ) {
        let (mut tasks, stop) = (JoinSet::new(), drain.into());
        let mut drain = stop.listener.clone();
        let migrator = migration.as_ref().map(|migration| migration.migrator.clone());
        loop {
            tokio::select! {
                biased;
                _ = drain.wait_for(|draining| *draining) => break,
                Some(_) = tasks.join_next() => {}
                Some((migrated, host)) = next_migrated(&mut migration) => {
                    tasks.spawn_local(self.clone().serve_migrated(migrated, host, stop.clone()));
                }
                accepted = listener.accept() => match accepted {
                    Ok((stream, remote)) => {
                        let (migrator, stop) = (migrator.clone(), stop.clone());
                        tasks.spawn_local(self.clone().serve(stream, remote, migrator, stop));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "accepting a Redis connection failed");
                        sleep(Duration::from_millis(50)).await;
                    }
                },
            }
        }
        drop(listener);
        migration.iter_mut().for_each(|migration| migration.incoming.close());
        while let Some((migrated, host)) = next_migrated(&mut migration).await {
            tasks.spawn_local(self.clone().serve_migrated(migrated, host, stop.clone()));
        }
        let _ = timeout(grace, async { while tasks.join_next().await.is_some() {} }).await;
    }

    async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
        self: Rc<Self>,
        mut stream: S,
        remote: Rc<RemoteClient>,
        migrator: Option<Migrator<S, ParkedSession>>,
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
        let session = Session::new(&self.port, remote.clone());
        let mut connection = Connection::new(&self.port, self.limits, stream, session);
        let slot = |is_busy| migrator.as_ref().filter(|_| is_busy)?.reserve_slot();
        while let Some(slot) = log_end(connection.run(drain.clone(), slot).await)
            && let Some(migrator) = &migrator
            && let Some(returned) = migrator.migrate(connection.park(), &remote, slot).await
        {
            connection = Connection::resume(&self.port, self.limits, returned, remote.clone());
        }
        stats.connections.fetch_sub(1, Relaxed);
        self.open_connections.set(self.open_connections.get() - 1);
    }

    /// Serves another worker's connection for as long as it is busy with small requests.
    async fn serve_migrated<S: AsyncRead + AsyncWrite + Unpin>(
        self: Rc<Self>,
        migrated: MigratedConnection<S, ParkedSession>,
        host: Migrator<S, ParkedSession>,
        drain: Drain,
    ) {
        let _migrated = GaugeGuard::by_one(&self.port.stats.migrated);
        let (parked, remote, origin) = migrated.attach();
        let mut connection = Connection::resume(&self.port, self.limits, parked, remote).at_host();
        let should_return = |is_busy: bool| (!is_busy || !host.is_host_of(&origin)).then_some(());
        if log_end(connection.run(drain, should_return).await).is_some() {
            host.send_back(connection.park(), origin);
        }
    }
}

fn log_end<T>(served: Result<Option<T>, &str>) -> Option<T> {
    served.inspect_err(|why| tracing::debug!(why, "a Redis connection ended")).ok()?
}
