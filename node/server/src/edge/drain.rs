//! The signals that make a client port give up its clients.

use std::sync::Arc;

use tokio::sync::watch;

use crate::replica::SharedView;

#[derive(Clone)]
pub struct Drain {
    /// Turns true when the port must stop accepting.
    pub listener: watch::Receiver<bool>,
    /// While true, connections are closed between requests.
    pub connections: watch::Receiver<bool>,
}

impl From<watch::Receiver<bool>> for Drain {
    fn from(stopping: watch::Receiver<bool>) -> Self {
        Self { listener: stopping.clone(), connections: stopping }
    }
}

impl Drain {
    /// Also closes connections while the node is cut off, so that a load balancer can choose
    /// another node for them. Must be called inside a `LocalSet`.
    pub fn spawn(mut stopping: watch::Receiver<bool>, views: Arc<SharedView>) -> Self {
        let (listener, (closing, connections)) = (stopping.clone(), watch::channel(false));
        tokio::task::spawn_local(async move {
            loop {
                let was_cut_off = *closing.borrow();
                let has_changed = || views.peek(|view| view.is_cut_off != was_cut_off);
                tokio::select! {
                    biased;
                    _ = stopping.wait_for(|stopping| *stopping) => break,
                    () = views.wait_until(has_changed) => closing.send_replace(!was_cut_off),
                };
            }
            closing.send_replace(true);
        });
        Self { listener, connections }
    }
}
