//! Redis clients of three nodes that are killed with SIGKILL and stopped again and again: what was acknowledged stays.

use kvasir_tests::check::Demand;
use kvasir_tests::load::Plan;
use kvasir_tests::load::run::Aim;
use kvasir_tests::process::{Cluster, Load, run};

const KEYS: u32 = 32;
/// Operations that must end while a node is down, and while one stands still.
const ENOUGH: usize = 400;

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn nodes_are_killed_and_stopped_and_no_acknowledged_write_is_lost() {
    run(async {
        let mut cluster = Cluster::formed_for_redis(3, 3, &[]).await;
        let plan = Plan {
            seed: 6379,
            clients: 24,
            operations: u32::MAX,
            keys: KEYS,
            read_percent: 40,
            delete_percent: 10,
            token_percent: 0,
            padding: 100,
        };
        let (servers, level) = (cluster.redis_servers(), "quorum".to_string());
        let aim = Aim { servers, level, query: "sloppy=false".to_string(), think_ms: 10 };
        let mut load = Load::start_redis(plan, aim).await;
        for turn in 0..3 {
            // Clients of the one that is killed go on at the node between them.
            let (killed, stopped) = (turn, (turn + 2) % 3);
            cluster.kill(killed);
            load.goes_on(ENOUGH).await;
            cluster.restart(killed).await;
            cluster.signal(stopped, "STOP");
            load.goes_on(ENOUGH).await;
            cluster.signal(stopped, "CONT");
            load.stop().await;
            if turn < 2 {
                load.resume();
            }
        }
        cluster.until_handed_back().await;
        let demand = Demand { operations: 6 * ENOUGH, ok_percent: 90, settled_keys: KEYS as usize };
        load.judged(&cluster, demand).await.assert_good();
    });
}
