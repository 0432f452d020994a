//! Checkpoints of the simulation, taken at the start of each reconcile pass.
//!
//! A pass depends only on the simulated world and on the previous pass's failures. So a test can
//! branch off from a checkpoint instead of starting over, and can stop an operator that reaches a
//! checkpointed state, because the outcome from there is known.

use kvasir_operator::snapshot::StepFailure;

use crate::api::process::CrashPoint;
use crate::operator::{OperatorRun, TestBench};

pub struct Checkpoint {
    bench: TestBench,
    last_failures: Vec<StepFailure>,
    /// The number of writes that the operator had sent.
    pub writes: usize,
}

impl Checkpoint {
    pub fn capture(bench: &TestBench, run: &OperatorRun) -> Self {
        Self {
            bench: fork_with_same_speed(bench),
            last_failures: run.last_failures.clone(),
            writes: run.process.writes(),
        }
    }

    /// Resumes in a copy of the saved world. Writes are counted on from the checkpoint.
    pub fn resume(&self, crash_point: Option<CrashPoint>) -> (TestBench, OperatorRun) {
        let bench = fork_with_same_speed(&self.bench);
        let mut run = bench.new_run(crash_point);
        run.process.set_writes(self.writes);
        run.last_failures.clone_from(&self.last_failures);
        (bench, run)
    }

    /// Whether the current state equals the checkpoint, ignoring resource versions.
    fn is_same_state(&self, bench: &TestBench, run: &OperatorRun) -> bool {
        self.last_failures == run.last_failures && self.bench.world.is_equivalent(&bench.world)
    }
}

fn fork_with_same_speed(bench: &TestBench) -> TestBench {
    let mut fork = bench.fork();
    fork.slow = bench.slow;
    fork
}

impl OperatorRun {
    /// Records a checkpoint at the start of each pass.
    pub fn with_checkpoints(self) -> Self {
        Self { checkpoints: Some(Vec::new()), ..self }
    }

    /// Returns the checkpoint of the pass that sent the `write`-th write.
    pub fn checkpoint_before(&self, write: usize) -> &Checkpoint {
        let earlier =
            self.checkpoints.iter().flatten().take_while(|checkpoint| checkpoint.writes < write);
        earlier.last().expect("writes are counted from 1, and the first pass is kept")
    }

    /// Whether this operator has a checkpoint of the state that `bench` and `other` are in.
    pub fn has_visited(&self, bench: &TestBench, other: &OperatorRun) -> bool {
        self.checkpoints.iter().flatten().any(|checkpoint| checkpoint.is_same_state(bench, other))
    }
}
