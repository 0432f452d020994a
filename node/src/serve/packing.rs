//! What packing connections on fewer workers takes of the machine: sockets that change their thread, and the processor
//! time of threads.

use std::any::Any;
use std::time::Duration;

use crate::config::Config;
use crate::edge::bounds;
use crate::edge::http::connection_migration::{self, ConnectionMigration, Detached};
use crate::socket::Socket;
use crate::tls::Accepted;
use crate::world::BoxedStream;

/// One for each worker, or none where connections stay with the worker that accepted them.
pub fn lendings(config: &Config, workers: usize) -> Vec<ConnectionMigration<BoxedStream>> {
    if !config.workers.pack || workers == 1 {
        return Vec::new();
    }
    let seats =
        connection_migration::seats(&bounds::http(config), config.http.requests_max as usize);
    // The first worker repairs replicas too: it is the last to become a host.
    ConnectionMigration::among(workers, seats, detach).into_iter().rev().collect()
}

/// Takes a stream that a listener accepted from its thread. Any other is given back.
fn detach(stream: BoxedStream) -> Result<Detached<BoxedStream>, BoxedStream> {
    take::<Socket>(stream)
        .map(|mut socket| -> Detached<BoxedStream> {
            Box::new(move |_| {
                socket.attach();
                socket
            })
        })
        .or_else(|stream| {
            let attach = take::<Accepted>(stream)?.detach();
            Ok(Box::new(move |remote| Box::new(attach(remote))))
        })
}

/// A stream as what it is, if it is that.
fn take<T: Any>(stream: BoxedStream) -> Result<Box<T>, BoxedStream> {
    if !(&*stream as &dyn Any).is::<T>() {
        return Err(stream);
    }
    Ok((stream as Box<dyn Any>).downcast().unwrap_or_else(|_| unreachable!("asked above")))
}

/// The processor time of the calling thread so far.
pub fn processor_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}
