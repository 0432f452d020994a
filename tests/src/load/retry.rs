//! A client that retries until its deadline, as Kvasir's clients do while a cluster restarts or
//! hibernates. It retries rejected requests, and idempotent requests whose outcome is unknown. A
//! resent put carries `X-Kvasir-Repeats`, and counts as one operation that may have taken effect at
//! any time since it was first sent.
//!
//! Tests turn retries on only while they expect an outage, because a retried rejection does not
//! appear in the history.

use std::rc::Rc;
use std::time::Duration;

use super::http::LocalFuture;
use super::plan::Step;
use super::run::{Client, Recorder, StepContext};
use crate::check::{OpKind, Operation, Outcome};

const RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct RetryingClient<C> {
    pub inner: C,
    /// The deadline of a step, including all retries.
    pub deadline_ms: u64,
    /// Whether retries are currently enabled.
    pub retries_enabled: Rc<dyn Fn() -> bool>,
}

/// Whether a retry is safe and might succeed.
fn is_retryable(operation: &Operation) -> bool {
    let problem = operation.problem.as_deref().unwrap_or_default();
    // Repeating a delete without a causal context would remove values written in between.
    let is_blind_delete = operation.op == OpKind::Delete && operation.token_sent.is_none();
    match operation.outcome {
        Outcome::Ok => false,
        Outcome::Fail => problem.starts_with("503 "),
        Outcome::Unknown => {
            !is_blind_delete && (problem.starts_with("503 ") || problem.starts_with("no answer"))
        }
    }
}

impl<C: Client> Client for RetryingClient<C> {
    fn execute<'a>(
        &'a self,
        step: &'a Step,
        context: StepContext<'a>,
        recorder: &'a Recorder,
    ) -> LocalFuture<'a, Vec<Operation>> {
        Box::pin(async move {
            let started_ms = recorder.now_ms();
            let (mut context, mut sent_ms) = (context, started_ms);
            loop {
                let mut operations = self.inner.execute(step, context, recorder).await;
                let timed_out = recorder.now_ms() - started_ms >= self.deadline_ms;
                for attempt in &mut operations {
                    if context.retry_of.is_some() {
                        attempt.start_ms = sent_ms;
                        if attempt.outcome == Outcome::Fail {
                            // The earlier attempt may still have been stored.
                            attempt.outcome = Outcome::Unknown;
                        }
                    }
                    if timed_out && attempt.outcome != Outcome::Ok {
                        attempt.start_ms = started_ms;
                    }
                }
                if timed_out || !operations.iter().all(is_retryable) || !(self.retries_enabled)() {
                    return operations;
                }
                recorder.count_retry();
                let unknown = operations.iter().find(|attempt| attempt.outcome == Outcome::Unknown);
                if let (None, Some(attempt)) = (context.retry_of, unknown) {
                    (context.retry_of, sent_ms) = (Some(attempt.id), attempt.start_ms);
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::load::Clock;
    use crate::load::run::LoadTarget;

    /// Returns the scripted outcomes in order, and then repeats the last.
    struct ScriptedClient(RefCell<Vec<(Outcome, &'static str)>>);

    impl Client for ScriptedClient {
        fn execute<'a>(
            &'a self,
            _: &'a Step,
            context: StepContext<'a>,
            recorder: &'a Recorder,
        ) -> LocalFuture<'a, Vec<Operation>> {
            let mut remaining = self.0.borrow_mut();
            let (outcome, problem) =
                if remaining.len() > 1 { remaining.remove(0) } else { remaining[0] };
            let id = context.retry_of.unwrap_or_else(|| recorder.allocate_id());
            let blank =
                context.operation(id, OpKind::Put, "key-1", (recorder.now_ms(), recorder.now_ms()));
            let operations = Operation { outcome, problem: Some(problem.to_string()), ..blank };
            Box::pin(async move { vec![operations] })
        }
    }

    /// Returns the step's outcome, its total time, the duration of the recorded operation, and the
    /// number of retries.
    async fn run_step(
        retries_enabled: bool,
        script: &[(Outcome, &'static str)],
    ) -> (Outcome, u64, u64, u64) {
        let target =
            LoadTarget { servers: vec![], level: String::new(), query: String::new(), think_ms: 0 };
        let inner = ScriptedClient(RefCell::new(script.to_vec()));
        let client = RetryingClient {
            inner,
            deadline_ms: 1_000,
            retries_enabled: Rc::new(move || retries_enabled),
        };
        let recorder = Recorder::new(Clock::start());
        let context =
            StepContext { client: 0, server: "", target: &target, padding: 0, retry_of: None };
        let operations =
            client.execute(&Step::Put("key-1".to_string(), None), context, &recorder).await;
        (
            operations[0].outcome,
            recorder.now_ms(),
            operations[0].end_ms - operations[0].start_ms,
            recorder.retried(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn retry_continues_until_deadline() {
        let rejected = (Outcome::Fail, "503 a");
        assert_eq!(
            run_step(true, &[rejected, rejected, (Outcome::Ok, "")]).await,
            (Outcome::Ok, 200, 0, 2)
        );
        assert_eq!(run_step(true, &[(Outcome::Fail, "400 c")]).await, (Outcome::Fail, 0, 0, 0));
        assert_eq!(run_step(true, &[rejected]).await, (Outcome::Fail, 1_000, 1_000, 10));
    }

    #[tokio::test(start_paused = true)]
    async fn retry_keeps_unknown_outcome_and_first_send_time() {
        let (rejected, unknown) = ((Outcome::Fail, "503 a"), (Outcome::Unknown, "503 b"));
        let ok = (Outcome::Ok, "");
        assert_eq!(run_step(true, &[unknown, ok]).await, (Outcome::Ok, 100, 100, 1));
        assert_eq!(
            run_step(true, &[rejected, unknown, rejected, ok]).await,
            (Outcome::Ok, 300, 200, 3)
        );
        assert_eq!(
            run_step(true, &[unknown, rejected]).await,
            (Outcome::Unknown, 1_000, 1_000, 10)
        );
        assert_eq!(run_step(true, &[unknown, (Outcome::Fail, "400 c")]).await.0, Outcome::Unknown);
    }

    #[tokio::test(start_paused = true)]
    async fn rejection_is_recorded_when_retries_are_off() {
        let script = [(Outcome::Fail, "503 a"), (Outcome::Ok, "")];
        assert_eq!(run_step(false, &script).await, (Outcome::Fail, 0, 0, 0));
    }
}
