//! Steps on one key: read a quorum, run them on what it holds, write what they leave ([`kvasir_core::version::keyed`]).

use std::rc::Rc;

use kvasir_core::version::{
    Change, Context, Key, Life, Only, SiblingSet, Stamp, Step, Told, Until, What,
};

use super::error::RequestError;
use super::plan::Plan;
use super::request::{Few, UpdateRequest};
use super::worker::Coordinate;
use super::write::Asked;
use super::{get, over};
use crate::replica::{Order, Writes};

/// Runs the steps with this node as the coordinator.
pub(super) async fn update(
    this: &Coordinate,
    plan: &Rc<Plan>,
    request: &UpdateRequest,
) -> Result<Vec<Told>, RequestError> {
    let (level, sloppy) = (plan.settings.w, plan.settings.sloppy);
    let (durability, deadline) = (plan.settings.durability, request.deadline);
    plan.tally(level)?;
    let read = match are_blind(&request.steps) {
        true => None,
        false => Some(get::merged(this, plan, level.quorum(), sloppy, deadline).await?.set),
    };
    let now_ms = this.replica.key_now_ms();
    let (told, order) = run(&request.steps, read.as_ref(), now_ms, plan.settings.ttl);
    if let Some(order) = order {
        over::write(this, plan, order, Asked { level, sloppy, durability, deadline }).await?;
    }
    Ok(told.into_vec())
}

/// Whether steps do the same whatever the key holds: the first gives it a value and a life, and shows nothing.
pub(super) fn are_blind(steps: &[Step]) -> bool {
    matches!(
        steps.first(),
        Some(Step {
            what: What::Set(_, Until::Ever | Until::Time(_)),
            only: Only::Always,
            shows: false
        })
    )
}

/// Runs steps on what was read, nothing where they are blind: what each of them tells, and what is to be written.
/// `ttl` is the life in seconds that the bucket gives to values that name none.
pub(super) fn run(
    steps: &[Step],
    read: Option<&SiblingSet>,
    now_ms: u64,
    ttl: Option<u64>,
) -> (Few<Told>, Option<Order>) {
    let nothing = SiblingSet::new();
    let before = read.unwrap_or(&nothing);
    let mut key = Key::of(before, now_ms);
    let end = ttl.map(|seconds| now_ms + seconds.saturating_mul(1_000));
    let told = steps.iter().map(|step| match (&step.what, end) {
        (What::Set(value, Until::Ever), Some(end)) => {
            let what = What::Set(value.clone(), Until::Time(end));
            key.take(&Step { what, ..step.clone() })
        }
        (What::Set(..), _) | (_, None) => key.take(step),
        (_, Some(end)) => {
            let told = key.take(step);
            // It made the key, and said nothing of its life.
            if !told.present && key.ends_ms().is_none() {
                let (what, only) = (What::Live(Until::Time(end)), Only::Present);
                key.take(&Step { what, only, shows: false });
            }
            told
        }
    });
    let told = told.collect();
    (told, key.change(before).map(|change| order(change, read.is_some())))
}

fn order(change: Change, exactly: bool) -> Order {
    let Change { covers, mut leaves, counts, above } = change;
    if exactly {
        return Order {
            context: covers,
            writes: Writes::Change { leaves, counts, above },
            over: None,
        };
    }
    let writes = match leaves.pop() {
        Some(one) if leaves.is_empty() && counts.is_empty() => {
            Writes::One(one.payload, one.ends_ms.map(Life::Ends))
        }
        last => {
            leaves.extend(last);
            Writes::Change { leaves, counts, above }
        }
    };
    Order { context: Context::new(), writes, over: Some(Stamp::default()) }
}
