//! The load throughout an upgrade: recorded HTTP and Redis sessions, and contended Redis counters.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use kvasir_tests::check::{MinimumActivity, Outcome};
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::load::tally::Tally;
use kvasir_tests::load::{Plan, RedisClient, TcpDial};
use kvasir_tests::process::{Cluster, Load};
use tokio::task::JoinHandle;

const KEYS: u32 = 32;
/// The average number of operations per node and protocol in each call of `assert_served`.
const OPERATIONS: usize = 40;
const OK_PERCENT: usize = 95;

pub struct Clients {
    loads: [Load; 2],
    counting: Rc<Cell<bool>>,
    tally: JoinHandle<Tally>,
}

pub fn redis_client() -> RedisClient {
    RedisClient::new(Rc::new(TcpDial), Duration::from_secs(20))
}

impl Clients {
    pub async fn start(cluster: &Cluster, sloppy: bool) -> Self {
        let plan = Plan {
            seed: 6,
            clients: 2 * cluster.nodes.len() as u32,
            operations: u32::MAX,
            keys: KEYS,
            read_percent: 40,
            delete_percent: 5,
            token_percent: 80,
            padding: 100,
        };
        let target = |servers| LoadTarget {
            servers,
            level: "quorum".to_string(),
            query: format!("timeout=10s&sloppy={sloppy}"),
            think_ms: 150,
        };
        let http = Load::start(plan.clone(), target(cluster.servers())).await;
        let redis = Load::start_redis(plan, target(cluster.redis_servers())).await;
        let counting = Rc::new(Cell::new(true));
        let (keep_counting, servers) = (counting.clone(), cluster.redis_servers());
        let tally = tokio::task::spawn_local(async move {
            let tally = Tally::default();
            let count = async |seed| {
                tally
                    .drive((seed, false), &servers, &redis_client(), &|| keep_counting.get())
                    .await;
            };
            tokio::join!(count(1), count(2), count(3));
            tally
        });
        Self { loads: [http, redis], counting, tally }
    }

    pub async fn stop(&mut self) {
        let [http, redis] = &mut self.loads;
        tokio::join!(http.stop(), redis.stop());
    }

    /// Asserts that every running node serves both protocols.
    pub async fn assert_served(&mut self, cluster: &Cluster) {
        // Clients fail over from a stopped node. Restarting them spreads them over all nodes again.
        self.stop().await;
        self.loads.iter_mut().for_each(Load::resume);
        let check = async |load: &Load| {
            let from = load.recorder.ended();
            load.wait_for_operations(OPERATIONS * cluster.nodes.len()).await;
            let history = load.recorder.history();
            for node in cluster.running() {
                let sent = history.operations[from..]
                    .iter()
                    .filter(|op| op.server == load.target.servers[node]);
                let (ok, failed): (Vec<_>, Vec<_>) = sent.partition(|op| op.outcome == Outcome::Ok);
                let failed: Vec<String> = failed.iter().map(|op| op.describe_failure()).collect();
                let (ok, all) = (ok.len(), ok.len() + failed.len());
                assert!(
                    ok > 0 && ok * 100 >= all * OK_PERCENT,
                    "node {node} served {ok} of {all} requests: {failed:#?}"
                );
            }
        };
        tokio::join!(check(&self.loads[0]), check(&self.loads[1]));
    }

    /// Checks the histories now, before later writes can hide a loss.
    pub async fn assert_nothing_lost(&mut self, cluster: &Cluster) {
        self.stop().await;
        cluster.wait_for_hinted_handoff().await;
        for load in &self.loads {
            load.check_so_far().await.assert_no_violations();
        }
        self.loads.iter_mut().for_each(Load::resume);
    }

    pub async fn finish(mut self, cluster: &Cluster) {
        self.counting.set(false);
        self.stop().await;
        let tally = self.tally.await.expect("the counting clients end");
        cluster.wait_for_hinted_handoff().await;
        assert_eq!(tally.check(&cluster.redis_servers(), &redis_client()).await, vec![]);
        let demand = MinimumActivity {
            operations: 1_000,
            ok_percent: OK_PERCENT,
            settled_keys: KEYS as usize,
        };
        for load in &self.loads {
            load.finish_and_check(cluster, demand).await.assert_no_violations();
        }
    }
}
