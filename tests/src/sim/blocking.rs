//! Keeps a simulation deterministic when a client uses real threads, as a backup does for file I/O.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::task::{Context, Poll, Wake, Waker};

use tokio::task::{spawn_blocking, unconstrained};

struct State {
    is_woken: bool,
    /// `None` during a poll, because a wake-up from another thread must not reorder the runtime's
    /// tasks.
    task: Option<Waker>,
}

struct Signal(Mutex<State>);

impl Signal {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        let mut state = self.state();
        state.is_woken = true;
        if let Some(task) = state.task.take() {
            task.wake();
        }
    }
}

/// Runs a future as if its `spawn_blocking` calls returned at once: no other task runs meanwhile.
/// It must run inside [`run`](super::run), which has one blocking thread.
pub async fn inline_blocking<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(unconstrained(future));
    let signal = Arc::new(Signal(Mutex::new(State { is_woken: true, task: None })));
    let waker = Waker::from(signal.clone());
    poll_fn(|context| {
        signal.state().task = None;
        while std::mem::take(&mut signal.state().is_woken) {
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Poll::Ready(output);
            }
            let (done, earlier_work) = mpsc::channel();
            spawn_blocking(move || done.send(()));
            earlier_work.recv().expect("the blocking thread runs");
        }
        signal.state().task = Some(context.waker().clone());
        Poll::Pending
    })
    .await
}
