//! The journal of one shard: a random search over histories of five real [`kvasir_shard::Member`]s.
//!
//! The members run real requests on two keys. The model supplies what is around them: a network that
//! loses, delays and repeats messages, disks that lose what is unsynced, pauses, wrong clocks, the
//! owners' loads and stores, repair and reclaim. The journal and the keys share one partition, which
//! is moved, rebuilt after a rollback, resized, cleared and recovered by the rules of
//! `kvasir_core::ring::moves`.
//!
//! Every history must be strictly serializable, and once the faults end, every node must serve.
//!
//! `queues` runs scripts on collections with tiny pages through the same faults, and `rivals` checks
//! that a script ends on a cold cache, whatever other requests do to its keys. `blocking` runs moves that
//! wait for an element.

mod blocking;
mod clients;
mod deposed;
mod erasure;
mod faults;
mod lagging;
mod listings;
mod node;
mod owners;
mod partition;
mod queues;
mod rivals;
mod world;

use kvasir_journal::planted::{Bug, plant};

use world::World;

/// A weakened rule, of the members or of the node around them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Weakness {
    Planted(Bug),
    /// A restarted acceptor has forgotten its promise.
    ForgetPromise,
    /// A key is loaded from one owner.
    LoadOne,
    /// A change counts as stored once one owner has it.
    StoreOne,
    /// An acceptor keeps the journal that it has in memory under a new routing version.
    NoReload,
    /// A volume that was rolled back votes as before.
    TrustRollback,
    /// A clear is answered once a majority is fenced, without settling the shard.
    ClearUnsettled,
    /// A store carries the node's current reclaim generation, without a confirmed round.
    CurrentGeneration,
}

fn run(seed: u64, weakness: Option<Weakness>) -> Result<World, String> {
    plant(if let Some(Weakness::Planted(bug)) = weakness { Some(bug) } else { None });
    let mut world = World::new(seed, weakness);
    world.run_until(world::END_MS);
    plant(None);
    world.check().map(|()| world)
}

fn check(seeds: std::ops::Range<u64>) {
    let mut seen = std::collections::BTreeMap::<&str, usize>::new();
    for seed in seeds {
        let world = run(seed, None).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        world.seen.iter().for_each(|(event, count)| *seen.entry(event).or_default() += count);
    }
    println!("{seen:?}");
    for event in world::EVENTS {
        assert!(seen.contains_key(event), "no history has: {event}");
    }
}

#[test]
fn histories_are_strictly_serializable() {
    check(0..60);
}

#[test]
#[ignore = "slow: tests/run slow"]
fn many_histories_are_strictly_serializable() {
    let first = std::env::var("KVASIR_FIRST_SEED").map_or(60, |seed| seed.parse().unwrap());
    check(first..first + 1_500);
}

/// The search begins at a seed that has shown the weakness before.
fn refute(weakness: Weakness, first: u64) {
    let is_wrong = |seed: &u64| {
        run(*seed, Some(weakness))
            .is_err_and(|violation| violation.starts_with(world::WRONG_RESULT))
            && run(*seed, None).is_ok()
    };
    let seed =
        (first..first + 10_000).find(is_wrong).expect("no history shows that the rule is needed");
    println!("{weakness:?}: seed {seed}");
}

macro_rules! refuted {
    ($($name:ident: $weakness:expr, $first:expr;)*) => {
        mod refutes {
            use super::Bug::*;
            use super::Weakness::*;
            $(
                #[test]
                #[ignore = "slow: tests/run slow"]
                fn $name() {
                    super::refute($weakness, $first);
                }
            )*
        }
    };
}

refuted! {
    serving_an_old_routing_version: Planted(IgnoreVersion), 1978;
    acknowledging_before_the_sync: Planted(AckUnsynced), 102;
    keeping_the_own_journal: Planted(OwnJournal), 6;
    replying_before_the_commit: Planted(ReplyEarly), 24;
    reading_uncommitted_changes: Planted(DirtyRead), 147;
    reading_without_a_confirmation: Planted(NoConfirmation), 132;
    journal_without_receipts: Planted(NoReceipts), 2;
    running_a_copy_for_another_ballot: Planted(AnyBallot), 402;
    running_an_old_copy: Planted(OldCopy), 48;
    storing_before_the_commit: Planted(StoreEarly), 773;
    trimming_before_the_store: Planted(TrimEarly), 9;
    evicting_before_the_store: Planted(EvictEarly), 1;
    counting_a_late_load: Planted(LateLoad), 546;
    expiring_without_a_change: Planted(SilentExpiry), 79;
    keeping_an_outdated_cache: Planted(KeepCache), 1026;
    continuing_the_versions_after_a_loss: Planted(LowVersions), 206;
    forgetting_a_promise: ForgetPromise, 305;
    loading_from_one_owner: LoadOne, 0;
    storing_on_one_owner: StoreOne, 36;
    voting_without_a_reload: NoReload, 158;
    voting_after_a_rollback: TrustRollback, 198;
    clearing_without_settling: ClearUnsettled, 440;
}
