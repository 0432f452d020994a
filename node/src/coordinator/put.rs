//! A put: what the client wants stored under the key, and what it is answered.

use std::rc::Rc;

use kvasir_core::ring::Mode;
use kvasir_core::version::{Life, Payload, Stamp, Timing, collection};

use super::error::RequestError;
use super::overwrite;
use super::plan::{Options, Plan};
use super::request::{GetOutcome, PutOutcome, PutRequest};
use super::worker::Worker;
use crate::planted::Bug;
use crate::replica::local::set_of;
use crate::replica::{Order, Writes};

/// What a request writes: its value, or the hash or set that a read showed as one.
pub(super) fn writes(
    worker: &Worker,
    plan: &Plan,
    request: &PutRequest,
) -> Result<Writes, RequestError> {
    let life = request.life.or(plan.settings.ttl.map(|s| Life::Lasts(s.saturating_mul(1_000))));
    let life = life.filter(|life| *life != Life::UNLIMITED);
    let (bytes, content_type) = (request.value.clone(), request.content_type.clone());
    if content_type.as_deref() != Some(collection::MEDIA_TYPE) {
        return Ok(Writes::One(Payload::Value { bytes, content_type }, life));
    }
    let refused = |reason: String| RequestError::BadValue { reason };
    if plan.settings.mode != Mode::Redis {
        let bucket = String::from_utf8_lossy(&request.bucket);
        return Err(refused(format!(
            "a hash or a set requires a bucket in `redis` mode, and `{bucket}` has another mode. \
             try: kvasir bucket set redis-0 --sloppy true"
        )));
    }
    let ends_ms = life.map(|life| life.end_ms(Stamp::from_millis(worker.replica.key_now_ms())));
    let leaves = collection::read(&bytes, ends_ms).map_err(|error| refused(error.to_string()))?;
    Ok(Writes::Change {
        leaves,
        counts: Vec::new(),
        above: Stamp::default(),
        timing: Timing::default(),
    })
}

/// Stores one value with this node as the coordinator, be it an owner or a stand-in.
pub(super) async fn put(
    worker: &Worker,
    plan: &Rc<Plan>,
    request: &PutRequest,
) -> Result<PutOutcome, RequestError> {
    let options = &Options {
        keeps_record: request.return_set || worker.planted.is(Bug::CoordinatorToken),
        ..plan.write_options(request.w, request.sloppy, request.durability, request.deadline)
    };
    let mut order = Order {
        context: plan.context(request.token.as_deref())?,
        writes: writes(worker, plan, request)?,
        over: plan.last_write_wins().then_some(Stamp::default()),
        incarnation: plan.incarnation(),
        timed: plan.is_timed(),
    };

    let mut context = order.context.clone();
    let written = overwrite::write(worker, plan, &mut order, options).await?;
    let (acks, minted) = (written.acks(options.durability), written.minted);
    context.insert(minted.dot);
    minted.equals.iter().for_each(|dot| context.insert(*dot));
    if worker.planted.is(Bug::CoordinatorToken) {
        context.join(set_of(&minted.record).context());
    }
    let returned = request.return_set.then(|| {
        let set = set_of(&minted.record);
        GetOutcome {
            token: plan.read_token(&set),
            set,
            showing: plan.showing(),
            agreed: acks.count(),
            responders: Default::default(),
            replicas: plan.replicas(),
            now_ms: worker.replica.now_ms(),
        }
    });
    Ok(PutOutcome { token: plan.token(&context, [minted.dot]), acks, returned, etag: None })
}
