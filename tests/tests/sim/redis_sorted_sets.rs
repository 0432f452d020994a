//! How the sides of a network partition write one sorted set, and what their merge holds.

use kvasir_tests::sim::run;

use crate::sim::database::{let_merge, sleep_secs};
use crate::sim::redis_lists::{assert_replies, cluster};

#[test]
fn sorted_set_merges_the_writes_of_both_sides() {
    run(async {
        let database = cluster(6, &[]).await;
        let_merge(&database, 0).await;
        let (left, right) = ([0, 1, 2], [3, 4, 5]);
        // With three owners on one side, the other would not see the key, so try several keys.
        let keys = Vec::from_iter((0..8).map(|number| format!("z{number}")));
        for key in &keys {
            let add = format!("ZADD {key} 1 both 2 kept 3 gone 10 sum");
            assert_replies(&database, &left, &[(&add, "4")]).await;
        }
        sleep_secs(1).await;
        database.split(&left);
        sleep_secs(30).await;
        for key in &keys {
            let writes = ["ZADD # 5 both", "ZREM # kept", "ZINCRBY # 20 sum", "ZREM # gone"];
            let others = ["ZADD # 6 both", "ZADD # 2 kept", "ZINCRBY # -3 sum", "ZREM # gone"];
            let mut refusals = 0;
            for (host, writes) in [(left[0], writes), (right[0], others)] {
                let replies =
                    database.pipeline(host, &writes.map(|one| one.replace('#', key))).await;
                assert!(
                    !replies.iter().any(|reply| reply.starts_with(['-']) && reply != "-3"),
                    "{replies:?}"
                );
                let atomic = database.command(host, &format!("ZINCRBY {key} 0.5 sum")).await;
                refusals += usize::from(atomic.starts_with("-TRYAGAIN"));
                sleep_secs(1).await;
            }
            assert_eq!(refusals, 1, "only the side with a majority of the owners is atomic");
        }
        database.heal();
        sleep_secs(90).await;
        for key in &keys {
            let read = format!("ZRANGE {key} 0 -1 WITHSCORES");
            assert_replies(&database, &right, &[(&read, "kept 2 both 6 sum 27.5")]).await;
        }
    });
}
