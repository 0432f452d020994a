//! Steps on one key: read a quorum, run them on what it holds, write what they leave ([`kvasir_core::version::redis_commands`]).

use std::rc::Rc;

use kvasir_core::version::{
    Change, Context, Key, LazySet, Life, Only, Payload, SiblingSet, Stamp, Step, Told, Until, What,
};
use tokio::time::Instant;

use super::error::RequestError;
use super::overwrite;
use super::plan::{Options, Plan};
use super::read::read;
use super::request::Few;
use super::steps::{Results, are_light, estimate, lazy_entries, reserve, take_sliced};
use super::worker::Worker;
use crate::replica::{Order, Writes};

/// Runs the steps with this node as the coordinator.
pub(super) async fn update(
    worker: &Worker,
    plan: &Rc<Plan>,
    steps: &[Step],
    deadline: Instant,
) -> Result<Few<Told>, RequestError> {
    let options = &plan.write_options(None, None, None, deadline);
    let before = match are_blind(steps) {
        true => None,
        false => Some(read_before(worker, plan, options).await?),
    };
    apply(worker, plan, steps, before, options).await
}

/// What the key holds before a write with these options.
pub(super) async fn read_before(
    worker: &Worker,
    plan: &Rc<Plan>,
    options: &Options,
) -> Result<LazySet, RequestError> {
    plan.write_tally(options.level)?;
    Ok(read(worker, plan, &options.quorum()).await?.set)
}

/// Runs the steps on what was read, and writes what they change.
pub(super) async fn apply(
    worker: &Worker,
    plan: &Rc<Plan>,
    steps: &[Step],
    before: Option<LazySet>,
    options: &Options,
) -> Result<Few<Told>, RequestError> {
    if !are_light(steps, before.as_ref().map_or(0, lazy_entries)) {
        return Box::pin(apply_sliced(worker, plan, steps, before, options)).await;
    }
    let (told, order) = {
        let now_ms = worker.replica.key_now_ms();
        let before = before.map(|set| set.for_steps(steps, now_ms)).transpose()?;
        run(steps, before.as_ref(), now_ms, plan.settings.ttl)
    };
    if let Some(order) = order {
        overwrite::write(worker, plan, &mut under(plan, order), options).await?;
    }
    Ok(told)
}

/// The same for steps that may take long or need much memory. All APPENDs and SETRANGEs come here.
async fn apply_sliced(
    worker: &Worker,
    plan: &Rc<Plan>,
    steps: &[Step],
    before: Option<LazySet>,
    options: &Options,
) -> Result<Few<Told>, RequestError> {
    let _memory = reserve(worker, plan, estimate(steps, before.as_ref()), options.deadline).await?;
    let (now_ms, was_read) = (worker.replica.key_now_ms(), before.is_some());
    let (expiry_ms, mut results) =
        (default_expiry_ms(plan.settings.ttl, now_ms), Results::default());
    let begin = || {
        let set = before.map(|set| set.for_steps(steps, now_ms)).transpose()?;
        let set = set.unwrap_or_default();
        Ok((Key::of(&set, now_ms).with_value_limit(worker.value_max_bytes), set))
    };
    let take = |(key, _): &mut (Key, SiblingSet), step: &Step| {
        results.admit(step, || take(key, step, expiry_ms))
    };
    let (told, change) = match take_sliced((steps, options.deadline), begin, take).await? {
        Some(((key, set), told)) => (told, key.change(&set)),
        None => return Err(plan.expired(false)),
    };
    if let Some(change) = change {
        let mut order = under(plan, order(change, was_read));
        overwrite::write(worker, plan, &mut order, options).await?;
    }
    Ok(told)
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
    match (steps, read) {
        ([step], None) => plain_set(step, now_ms, ttl),
        _ => None,
    }
    .unwrap_or_else(|| in_turn(steps, read, now_ms, ttl))
}

/// What [`in_turn`] makes of a lone `SET` that leaves a living value. Most writes are such, and need no key to be put together.
fn plain_set(step: &Step, now_ms: u64, ttl: Option<u64>) -> Option<(Few<Told>, Option<Order>)> {
    let Step { what: What::Set(value, until), only: Only::Always, shows: false } = step else {
        return None;
    };
    let life = match (*until, ttl) {
        (Until::Ever, None) => None,
        (Until::Time(at_ms), _) if at_ms > now_ms => Some(Life::Ends(at_ms)),
        _ => return None,
    };
    let told = Told { done: true, length: value.len() as u64, ..Told::default() };
    let writes = Writes::One(Payload::Value { bytes: value.clone(), content_type: None }, life);
    Some(([told].into(), Some(blind(writes))))
}

fn in_turn(
    steps: &[Step],
    read: Option<&SiblingSet>,
    now_ms: u64,
    ttl: Option<u64>,
) -> (Few<Told>, Option<Order>) {
    let nothing = SiblingSet::new();
    let before = read.unwrap_or(&nothing);
    let mut key = Key::of(before, now_ms);
    let expiry_ms = default_expiry_ms(ttl, now_ms);
    let told = steps.iter().map(|step| take(&mut key, step, expiry_ms)).collect();
    (told, key.change(before).map(|change| order(change, read.is_some())))
}

/// When a key that is written now expires by its bucket's TTL, given in seconds.
pub(super) fn default_expiry_ms(ttl: Option<u64>, now_ms: u64) -> Option<u64> {
    ttl.map(|seconds| now_ms + seconds.saturating_mul(1_000))
}

/// Takes a step. A key that it sets or creates without a TTL expires at `expiry_ms`.
pub(super) fn take(key: &mut Key, step: &Step, expiry_ms: Option<u64>) -> Told {
    match (&step.what, expiry_ms) {
        (What::Set(value, Until::Ever), Some(end)) => {
            let what = What::Set(value.clone(), Until::Time(end));
            key.take(&Step { what, ..step.clone() })
        }
        (What::Set(_, Until::Time(_)), _) | (_, None) => key.take(step),
        (_, Some(end)) => {
            let told = key.take(step);
            if !told.present && key.ends_ms().is_none() {
                let (what, only) = (What::Live(Until::Time(end)), Only::Present);
                key.take(&Step { what, only, shows: false });
            }
            told
        }
    }
}

fn order(change: Change, exactly: bool) -> Order {
    let Change { covers, mut leaves, counts, above, timing } = change;
    if exactly {
        return Order {
            context: covers,
            writes: Writes::Change { leaves, counts, above, timing },
            over: None,
            incarnation: 0,
            timed: false,
        };
    }
    let writes = match leaves.pop() {
        Some(one) if leaves.is_empty() && counts.is_empty() => {
            Writes::One(one.payload, one.ends_ms.map(Life::Ends))
        }
        last => {
            leaves.extend(last);
            Writes::Change { leaves, counts, above, timing }
        }
    };
    blind(writes)
}

/// A write over whatever is there.
fn blind(writes: Writes) -> Order {
    Order {
        context: Context::new(),
        writes,
        over: Some(Stamp::default()),
        incarnation: 0,
        timed: false,
    }
}

/// Completes a write with what its plan decides.
fn under(plan: &Plan, order: Order) -> Order {
    Order { incarnation: plan.incarnation(), timed: plan.is_timed(), ..order }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_that_keeps_the_ttl_of_a_missing_key_gets_that_of_the_bucket() {
        let step =
            Step { what: What::Set("v".into(), Until::Kept), only: Only::Always, shows: false };
        let mut key = Key::of(&SiblingSet::new(), 100);
        for expiry_ms in [700, 900] {
            take(&mut key, &step, Some(expiry_ms));
            assert_eq!(key.ends_ms(), Some(700));
        }
    }

    #[test]
    fn a_lone_set_is_what_it_would_be_among_other_steps() {
        let untils = [Until::Ever, Until::Time(99), Until::Time(100), Until::Time(101)];
        let mut plain = 0;
        for (until, ttl) in untils.into_iter().flat_map(|until| [(until, None), (until, Some(7))]) {
            for value in ["", "milk"] {
                let step =
                    Step { what: What::Set(value.into(), until), only: Only::Always, shows: false };
                plain += usize::from(plain_set(&step, 100, ttl).is_some());
                let steps = [step];
                let (short, long) = (run(&steps, None, 100, ttl), in_turn(&steps, None, 100, ttl));
                assert_eq!(format!("{short:?}"), format!("{long:?}"));
            }
        }
        assert_eq!(plain, 6);
    }
}
