//! System support for packing connections onto fewer workers: moving sockets between threads, and
//! measuring a thread's CPU time.

use std::any::Any;
use std::time::Duration;

use crate::config::Config;
use crate::edge::bounds;
use crate::edge::connection_migration::{ConnectionMigration, Detached};
use crate::edge::http::limits::migration_slots;
use crate::edge::redis::migration::ParkedSession;
use crate::socket::Socket;
use crate::tls::AcceptedStream;
use crate::world::BoxedStream;

/// A worker's means to exchange the connections of each client port.
#[derive(Default)]
pub struct Migrations {
    pub http: Option<ConnectionMigration<BoxedStream>>,
    pub redis: Option<ConnectionMigration<BoxedStream, ParkedSession>>,
}

impl Migrations {
    /// Whether this worker serves busy connections however few workers do.
    pub fn is_first_host(&self) -> bool {
        self.redis.as_ref().is_none_or(|migration| migration.migrator.is_first_host())
    }

    /// Returns a function that reports the calling worker's load, given its event loop lag.
    pub fn load_reporter(&self) -> impl Fn(Duration) + use<> {
        let http = self.http.as_ref().map(|migration| migration.migrator.clone());
        let redis = self.redis.as_ref().map(|migration| migration.migrator.clone());
        move |lag| {
            if let (Some(http), Some(redis)) = (&http, &redis) {
                let cpu_time = thread_cpu_time();
                http.report(cpu_time, lag);
                redis.report(cpu_time, lag);
            }
        }
    }
}

/// Returns one migration handle per worker, or none if connections never migrate.
pub fn migrations(config: &Config, workers: usize) -> Vec<Migrations> {
    if !config.workers.pack || workers == 1 {
        return Vec::new();
    }
    let slots = migration_slots(&bounds::http(config), config.http.requests_max as usize);
    let http = ConnectionMigration::for_workers(workers, slots, detach).into_iter().map(Some);
    let redis = ConnectionMigration::for_workers(workers, slots, detach).into_iter().map(Some);
    // Reverse the order, so that the first worker, which also runs the background tasks, is the
    // last to receive connections.
    http.zip(redis).map(|(http, redis)| Migrations { http, redis }).rev().collect()
}

/// Detaches an accepted stream from its thread. Any other kind of stream is returned as the error.
fn detach(stream: BoxedStream) -> Result<Detached<BoxedStream>, BoxedStream> {
    downcast::<Socket>(stream)
        .map(|mut socket| -> Detached<BoxedStream> {
            Box::new(move |_| {
                socket.attach();
                socket
            })
        })
        .or_else(|stream| {
            let attach = downcast::<AcceptedStream>(stream)?.detach();
            Ok(Box::new(move |remote| Box::new(attach(remote))))
        })
}

fn downcast<T: Any>(stream: BoxedStream) -> Result<Box<T>, BoxedStream> {
    if !(&*stream as &dyn Any).is::<T>() {
        return Err(stream);
    }
    Ok((stream as Box<dyn Any>).downcast().unwrap_or_else(|_| unreachable!("checked above")))
}

pub fn thread_cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}
