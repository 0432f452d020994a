//! A jump of the paused clock stands for a suspension.

use std::rc::Rc;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{advance, timeout};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

struct Connection {
    suspensions: Rc<Suspensions>,
    ends: (DuplexStream, DuplexStream),
    age: InputAge,
}

impl Connection {
    async fn wait(&mut self, time: Duration) {
        let mut reader = AgedReader(&mut self.ends.1, &mut self.age);
        assert!(timeout(time, reader.read_u8()).await.is_err());
    }

    /// Receives a write with a timeout of five seconds, and returns whether it may run.
    async fn accepts(&mut self, bytes: usize) -> bool {
        self.ends.0.write_all(&vec![0; bytes]).await.expect("an open pipe");
        let mut reader = AgedReader(&mut self.ends.1, &mut self.age);
        assert_eq!(reader.read(&mut vec![0; 1 << 16]).await.ok(), Some(bytes));
        self.suspensions.check(self.age.since(), 5 * SECOND).is_ok()
    }
}

async fn after_suspension(length: Duration, test: impl AsyncFnOnce(&mut Connection)) {
    let body = async {
        let suspensions = Rc::new(Suspensions::default());
        let (beating, age) = (suspensions.clone(), InputAge::new(suspensions.clone()));
        spawn_local(async move { beating.run().await });
        let mut connection = Connection { suspensions, ends: duplex(1 << 16), age };
        connection.wait(60 * SECOND).await;
        advance(length).await;
        test(&mut connection).await;
    };
    LocalSet::new().run_until(body).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_write_that_may_have_waited_past_its_timeout_is_refused() {
    for (seconds, idle_ms, is_accepted) in [(4, 0, true), (6, 0, false), (6, 100, true)] {
        let test = async |connection: &mut Connection| {
            connection.wait(Duration::from_millis(idle_ms)).await;
            assert_eq!(connection.accepts(10).await, is_accepted, "{seconds} s, {idle_ms} ms");
        };
        after_suspension(seconds * SECOND, test).await;
    }
}

#[tokio::test(start_paused = true)]
async fn long_turns_add_up_only_without_pauses() {
    for pauses in [false, true] {
        let test = async |connection: &mut Connection| {
            for turn in 0..10 {
                advance(Duration::from_millis(900 - 10 * turn)).await;
                if pauses {
                    connection.suspensions.end_series().await;
                }
            }
            assert_eq!(connection.accepts(10).await, pauses);
        };
        after_suspension(Duration::ZERO, test).await;
    }
}

#[tokio::test(start_paused = true)]
async fn busy_reader_refuses_its_backlog_and_then_recovers() {
    let test = async |connection: &mut Connection| {
        connection.age.stop_watching();
        sleep(SECOND).await;
        assert_eq!([connection.accepts(10).await, connection.accepts(10).await], [false, true]);
    };
    after_suspension(6 * SECOND, test).await;
}

#[tokio::test(start_paused = true)]
async fn input_behind_a_full_socket_is_refused() {
    let test = async |connection: &mut Connection| {
        for (bytes, is_accepted) in [(60_000, false), (10, false), (10, true)] {
            assert_eq!(connection.accepts(bytes).await, is_accepted);
            // Working through the backlog gives its rest no time to arrive.
            sleep(10 * SECOND).await;
            connection.wait(SECOND).await;
        }
    };
    after_suspension(6 * SECOND, test).await;
}

#[tokio::test(start_paused = true)]
async fn short_suspension_does_not_hide_a_long_one() {
    let test = async |connection: &mut Connection| {
        connection.wait(Duration::from_millis(2)).await;
        advance(SECOND).await;
        assert!(!connection.accepts(10).await);
    };
    after_suspension(6 * SECOND, test).await;
}

#[tokio::test(start_paused = true)]
async fn suspensions_in_quick_succession_add_up() {
    for (running_ms, is_accepted) in [(20, false), (2_000, true)] {
        let test = async |connection: &mut Connection| {
            connection.age.stop_watching();
            sleep(Duration::from_millis(running_ms)).await;
            advance(3 * SECOND).await;
            assert_eq!(connection.accepts(10).await, is_accepted);
        };
        after_suspension(3 * SECOND, test).await;
    }
}

#[tokio::test(start_paused = true)]
async fn suspension_during_a_handover_refuses_what_follows() {
    let test = async |connection: &mut Connection| {
        sleep(SECOND).await;
        assert!(!connection.age.is_fresh());
        connection.age = InputAge::resume(connection.suspensions.clone(), connection.age.since());
        // A socket that is new to the event loop seems empty at first.
        connection.wait(Duration::ZERO).await;
        assert!(!connection.accepts(10).await);
    };
    after_suspension(6 * SECOND, test).await;
}
