//! Runs read and write load against real nodes until stopped, and checks the resulting history.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::{Cluster, TIMEOUT};
use crate::check::{Evidence, History, MinimumActivity, Report, evaluate};
use crate::load::run::LoadTarget;
use crate::load::{
    Client, Clock, Dial, HttpClient, Plan, Recorder, RedisClient, TcpDial, drive_sticky, fill,
    read_and_write_all, read_final_state, read_final_state_with_retries,
};

/// A set of clients, each of which prefers one node.
pub struct Load {
    pub plan: Plan,
    pub target: LoadTarget,
    pub recorder: Recorder,
    redis: bool,
    dial: Rc<dyn Dial>,
    running: Rc<Cell<bool>>,
    sessions: Vec<tokio::task::JoinHandle<()>>,
}

/// Creates a Redis client that gives up on a stalled node after two seconds.
fn redis_client(dial: Rc<dyn Dial>) -> RedisClient {
    RedisClient::new(dial, Duration::from_secs(2))
}

fn new_client(redis: bool, dial: &Rc<dyn Dial>) -> Rc<dyn Client> {
    match redis {
        true => Rc::new(redis_client(dial.clone())),
        false => Rc::new(HttpClient::new(dial.clone(), Duration::from_secs(20))),
    }
}

impl Load {
    /// Writes every key once, then starts the clients, spread round-robin over the servers.
    pub async fn start(plan: Plan, target: LoadTarget) -> Self {
        Self::start_clients(plan, target, false, Rc::new(TcpDial)).await
    }

    /// Like [`Self::start`], with Redis clients.
    pub async fn start_redis(plan: Plan, target: LoadTarget) -> Self {
        Self::start_clients(plan, target, true, Rc::new(TcpDial)).await
    }

    /// Like [`Self::start`], connecting through `dial`.
    pub async fn start_with_dialer(plan: Plan, target: LoadTarget, dial: Rc<dyn Dial>) -> Self {
        Self::start_clients(plan, target, false, dial).await
    }

    async fn start_clients(
        plan: Plan,
        target: LoadTarget,
        redis: bool,
        dial: Rc<dyn Dial>,
    ) -> Self {
        let recorder = Recorder::new(Clock::start());
        let single_client = Plan { clients: 1, ..plan.clone() };
        fill(&single_client, 0, &target, &*new_client(redis, &dial), &recorder).await;
        let (running, sessions) = (Rc::new(Cell::new(false)), Vec::new());
        let mut load = Self { plan, target, recorder, redis, dial, running, sessions };
        load.resume();
        load
    }

    /// Restarts the clients after a stop, appending to the same history.
    pub fn resume(&mut self) {
        assert!(self.sessions.is_empty(), "the load is already running");
        self.running = Rc::new(Cell::new(true));
        for number in 0..self.plan.clients {
            let (plan, mut target, recorder) =
                (self.plan.clone(), self.target.clone(), self.recorder.clone());
            let first = number as usize % target.servers.len();
            target.servers.rotate_left(first);
            let (running, client) = (self.running.clone(), new_client(self.redis, &self.dial));
            self.sessions.push(tokio::task::spawn_local(async move {
                drive_sticky(&plan, number, &target, &*client, &recorder, &|| running.get()).await;
            }));
        }
    }

    /// Waits until `operations` more operations have completed.
    pub async fn wait_for_operations(&self, operations: usize) {
        let (initial, deadline) = (self.recorder.ended(), Instant::now() + TIMEOUT);
        while self.recorder.ended() < initial + operations {
            assert!(Instant::now() < deadline, "the load has stalled");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Stops each session after its current operation.
    pub async fn stop(&mut self) {
        self.running.set(false);
        for session in self.sessions.drain(..) {
            session.await.expect("a session ends");
        }
        // Change the seed so that resumed sessions run different operations.
        self.plan.seed = self.plan.seed.wrapping_add(1_000_003);
    }

    /// Reads every key while the load is stopped, retrying unreadable ones, and checks the history
    /// so far. These reads count as final only for this check, so they are not kept in the history.
    pub async fn check_so_far(&self) -> Report {
        let side_recorder = self.recorder.fork();
        let (client, tries) = (new_client(self.redis, &self.dial), u32::MAX);
        let reads = read_final_state_with_retries(
            &self.plan,
            &self.target,
            &*client,
            &side_recorder,
            tries,
        );
        // Ignore a timeout. A key that stays unreadable has no final read, which fails the check.
        let _ = tokio::time::timeout(TIMEOUT, reads).await;
        let mut history = self.recorder.history();
        history.operations.extend(side_recorder.history().operations);
        let min_activity =
            MinimumActivity { operations: 1, ok_percent: 1, settled_keys: self.plan.keys as usize };
        evaluate(&self.evidence(&history, min_activity))
    }

    /// Combines the history with the guarantees that apply to these clients.
    fn evidence<'a>(&self, history: &'a History, min_activity: MinimumActivity) -> Evidence<'a> {
        Evidence {
            strict: self.target.query.contains("sloppy=false"),
            last_write_wins: self.redis,
            // Redis replies do not list the replicas that stored a write.
            min_acks: if self.redis { 0 } else { 2 },
            ..Evidence::new(history, min_activity)
        }
    }

    /// Writes every key once more without faults, reads each key from all replicas, and checks the
    /// whole history and the replicas' final state.
    pub async fn finish_and_check(
        &self,
        cluster: &Cluster,
        min_activity: MinimumActivity,
    ) -> Report {
        let bucket = if self.redis { "redis-0" } else { "check" };
        let earlier_records = cluster.read_replicas(bucket, self.plan.keys).await;
        let fault_free_from_ms = self.recorder.now_ms();
        read_and_write_all(
            &self.plan,
            &self.target,
            &*new_client(self.redis, &self.dial),
            &self.recorder,
        )
        .await;
        let target_all = LoadTarget { level: "all".to_string(), ..self.target.clone() };
        read_final_state(
            &self.plan,
            &target_all,
            &*new_client(self.redis, &self.dial),
            &self.recorder,
        )
        .await;
        let final_records = cluster.read_replicas(bucket, self.plan.keys).await;
        if self.redis {
            let redis = redis_client(self.dial.clone());
            redis.expire_all(&self.plan, &self.target, &self.recorder).await;
            read_final_state(&self.plan, &self.target, &redis, &self.recorder).await;
        }
        let history = self.recorder.history();
        let report = evaluate(&Evidence {
            fault_free_from_ms: Some(fault_free_from_ms),
            earlier_records: &earlier_records,
            final_records: &final_records,
            ..self.evidence(&history, min_activity)
        });
        println!("ok/refused/unknown {:?}, {} conflicts", report.outcomes, report.conflicts);
        report.failed.iter().for_each(|line| println!("not ok: {line}"));
        report
    }

    /// Returns the p99 latency of the operations that started in this interval of the recorder's
    /// clock.
    pub fn p99_ms(&self, from_ms: u64, to_ms: u64) -> u64 {
        self.recorder.history().p99_ms(from_ms..to_ms).1
    }
}
