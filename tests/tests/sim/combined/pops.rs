//! Clients push to and pop from one list or sorted set. Under any fault, no acknowledged element is
//! lost, and none is popped twice.

use std::cell::RefCell;
use std::collections::BTreeSet;

use futures_util::future::join_all;

use super::client::Outcome;
use super::world::Phase;

const GUARANTEE: &str = "no acknowledged element is lost, and none is popped twice";

/// In the commands, `#` stands for the key, `$` for the element and `%` for its score.
#[derive(Clone, Copy)]
struct Workload {
    pushes: [&'static str; 2],
    pops: [&'static str; 2],
    coverage: &'static str,
}

const WORKLOADS: [Workload; 2] = [
    Workload {
        pushes: ["LPUSH # $", "RPUSH # $"],
        pops: ["RPOP #", "EVAL @call 1 # LPOP"],
        coverage: "popped list items",
    },
    Workload {
        pushes: ["ZADD # % $", "ZADD # NX % $"],
        pops: ["ZPOPMIN #", "EVAL @call 1 # ZPOPMAX"],
        coverage: "popped sorted-set members",
    },
];

#[derive(Default)]
struct Log {
    acknowledged: BTreeSet<String>,
    /// Every push that was not refused.
    possible: BTreeSet<String>,
    popped: Vec<String>,
    /// Each of these may have taken one element.
    unknown_pops: usize,
}

impl Log {
    fn explains(&self, remaining: Vec<String>) -> bool {
        let all = [&self.popped[..], &remaining].concat();
        let distinct = BTreeSet::from_iter(all.iter().cloned());
        distinct.len() == all.len()
            && distinct.is_subset(&self.possible)
            && self.acknowledged.difference(&distinct).count() <= self.unknown_pops
    }
}

pub async fn run(phase: &Phase<'_>) {
    phase.scatter(2, async || race(phase, phase.pick(&WORKLOADS)).await).await;
}

async fn race(phase: &Phase<'_>, workload: Workload) {
    let (key, log) = (phase.new_subject("pops"), RefCell::new(Log::default()));
    let client = async |_| {
        for is_push in [true, true, false] {
            let number = phase.history.tick();
            let element = format!("e{number}");
            let command = phase.pick(if is_push { &workload.pushes } else { &workload.pops });
            let command = command.replace('#', &key).replace('$', &element);
            let command = command.replace('%', &number.to_string());
            let outcome = phase.client.send_one(phase.random_host(), command).await;
            let mut log = log.borrow_mut();
            if is_push && outcome != Outcome::Refused {
                log.possible.insert(element.clone());
            }
            match outcome {
                Outcome::Replied(_) if is_push => _ = log.acknowledged.insert(element),
                Outcome::Replied(reply) => {
                    log.popped.extend(reply.split_whitespace().next().map(String::from))
                }
                Outcome::Unknown => return log.unknown_pops += usize::from(!is_push),
                Outcome::Refused => return,
            }
        }
    };
    join_all((0..3).map(client)).await;
    let log = log.into_inner();
    phase.history.count(workload.coverage, log.popped.len() as u64);
    phase.claim(GUARANTEE, &key.clone(), move |snapshot| {
        let mut members = snapshot.fields(&key);
        let items = members.remove("").unwrap_or_default();
        log.explains(
            items.split_whitespace().map(String::from).chain(members.into_keys()).collect(),
        )
    });
}
