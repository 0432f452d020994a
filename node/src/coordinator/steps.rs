//! Takes the steps of a request on one key within limits on time and memory. A transaction can have
//! a million steps, and each can copy a whole hash or run a script.
//!
//! Light work, which is nearly all, runs at once. The rest runs in time slices, on a copy of the key
//! that is discarded if the deadline comes first.

use std::cell::Cell;
use std::rc::Rc;

use kvasir_core::version::{Key, LazySet, SiblingSet, Step, Told, What};
use tokio::time::Instant;

use super::error::RequestError;
use super::memory::{FREE_BYTES, Reservation};
use super::plan::{Options, Plan};
use super::read::read;
use super::request::Few;
use super::worker::Worker;
use crate::peer::frame::BODY_MAX_BYTES;
use crate::time_slice::{SLICE, in_turn};

/// Steps, names and entries that may be handled without looking at the clock.
const LIGHT_ITEMS: usize = 1_024;
/// A stored field or member takes at least about this much.
const STORED_ENTRY_BYTES: usize = 16;
/// The memory of a decoded one.
const DECODED_ENTRY_BYTES: usize = 256;
/// Of the results of one atomic request. They must fit a frame if it was forwarded.
pub(super) const RESULTS_MAX_BYTES: usize = 64 << 20;
/// Of the lists of fields or members that other steps on one key return, beside their contents.
const LISTS_MAX_BYTES: usize = 128 << 20;
/// Of the records of a batch that were read and wait for their turn.
const WAITING_MAX_BYTES: usize = 64 << 20;

pub(super) fn entries(set: &SiblingSet) -> usize {
    set.siblings().len() + set.counts().runs().len()
}

/// An upper estimate, without decoding.
pub(super) fn lazy_entries(set: &LazySet) -> usize {
    match set {
        LazySet::Decoded(set) => entries(set),
        LazySet::Encoded(bytes) => bytes.len() / STORED_ENTRY_BYTES,
    }
}

/// Whether these steps on a key with so many entries are certain to be quick and small.
pub(super) fn are_light(steps: &[Step], entries: usize) -> bool {
    let items = |step: &Step| match &step.what {
        What::Script(_) | What::Write(..) => LIGHT_ITEMS,
        What::Parts(_, None) | What::Pop(..) => entries,
        What::Parts(_, Some(names)) | What::Members(names) | What::Remove(_, names) => names.len(),
        What::Fields(fields) => fields.len(),
        _ => 0,
    };
    steps.len() <= LIGHT_ITEMS
        && entries + steps.len() + steps.iter().map(items).sum::<usize>() <= LIGHT_ITEMS
}

/// When to stop working on a request, so that its client hears in time that nothing was stored.
pub(super) fn give_up_at(deadline: Instant) -> Instant {
    deadline - deadline.saturating_duration_since(Instant::now()) / 10
}

pub(super) fn results_too_large() -> RequestError {
    let reason = format!(
        "the replies for one key exceed {} MiB; nothing was stored. try: fewer commands at a time",
        RESULTS_MAX_BYTES >> 20
    );
    RequestError::BadValue { reason }
}

/// Whether results are too long to be sent to the node that forwarded their request.
pub fn exceed_a_frame(results: &[Told]) -> bool {
    let contents = |told: &Told| told.bytes() - told.parts.len() * Told::PART_BYTES;
    results.iter().map(contents).sum::<usize>() > BODY_MAX_BYTES
}

/// Takes steps in time slices, on the state that `begin` makes. None if the time ran out.
pub(super) async fn take_sliced<S, E>(
    (steps, deadline): (&[Step], Instant),
    begin: impl FnOnce() -> Result<S, E>,
    mut take: impl FnMut(&mut S, &Step) -> Result<Told, E>,
) -> Result<Option<(S, Few<Told>)>, E> {
    let (until, mut told) = (give_up_at(deadline), Few::new());
    // Says whether it has finished.
    let mut slice = |state: &mut S| -> Result<bool, E> {
        let end = Instant::now() + SLICE;
        for step in &steps[told.len()..] {
            told.push(take(state, step)?);
            if Instant::now() >= end {
                break;
            }
        }
        Ok(told.len() == steps.len())
    };
    let is_early = || Instant::now() < until;
    // Decoding shares a turn with the first steps, or all keys of a batch would be decoded at once.
    let first = || begin().and_then(|mut state| Ok((slice(&mut state)?, state)));
    let Some((mut done, mut state)) =
        in_turn(deadline, || is_early().then(first)).await.transpose()?
    else {
        return Ok(None);
    };
    while !done {
        match in_turn(deadline, || is_early().then(|| slice(&mut state))).await {
            Some(finished) => done = finished?,
            None => return Ok(None),
        }
    }
    Ok(Some((state, told)))
}

/// The memory that steps allocate at most, unless they are atomic.
pub(super) fn estimate(steps: &[Step], set: Option<&LazySet>) -> usize {
    let entries = set.map_or(0, lazy_entries);
    let (mut results, mut value) = (size_of::<Told>() * steps.len(), None);
    for step in steps {
        match &step.what {
            What::Parts(_, names) => {
                results += names.as_ref().map_or(entries, Vec::len) * Told::PART_BYTES;
            }
            What::Write(at, _) => value = value.max(Some(at.unwrap_or(0).min(1 << 30) as usize)),
            _ => {}
        }
    }
    if let (Some(end), Some(LazySet::Decoded(set))) = (&mut value, set) {
        let old = set.top().and_then(|(_, newest)| newest.payload.value());
        *end = (*end).max(old.map_or(0, |old| old.len()));
    }
    // A value is copied into the log, the memtable and the frames for other owners.
    match results + 4 * value.unwrap_or(0) {
        small @ ..=FREE_BYTES => small,
        large => large + entries * DECODED_ENTRY_BYTES,
    }
}

/// Waits for the memory of steps that are not atomic.
pub(super) async fn reserve<'a>(
    worker: &'a Worker,
    plan: &Plan,
    bytes: usize,
    deadline: Instant,
) -> Result<Reservation<'a>, RequestError> {
    let mut memory = worker.serial.result_memory.reservation();
    match memory.wait_for(bytes, give_up_at(deadline)).await {
        true => Ok(memory),
        false => Err(plan.expired(false)),
    }
}

/// Counts the results of steps that are not atomic. These may come from several clients, so only
/// the reads beyond the limit fail.
#[derive(Default)]
pub(super) struct Results {
    list_bytes: usize,
    /// Values that were shown after an APPEND or SETRANGE. Each is a copy; others are shared.
    copied_bytes: Option<usize>,
}

impl Results {
    /// The result of `take`, which takes the step, if there is room for it.
    pub fn admit(
        &mut self,
        step: &Step,
        take: impl FnOnce() -> Told,
    ) -> Result<Told, RequestError> {
        match step.what {
            What::Parts(..) if self.list_bytes > LISTS_MAX_BYTES => return Ok(Told::withheld()),
            What::Write(..) => self.copied_bytes = self.copied_bytes.or(Some(0)),
            _ => {}
        }
        let told = take();
        self.list_bytes += told.parts.len() * Told::PART_BYTES;
        self.copied_bytes = self.copied_bytes.map(|bytes| bytes + told.bytes());
        match self.copied_bytes > Some(RESULTS_MAX_BYTES) {
            true => Err(results_too_large()),
            false => Ok(told),
        }
    }
}

/// The keys of one batch whose steps only read.
pub(super) struct Reader<'a> {
    worker: &'a Worker,
    options: &'a Options,
    waiting_bytes: Cell<usize>,
}

impl<'a> Reader<'a> {
    pub fn new(worker: &'a Worker, options: &'a Options) -> Self {
        Self { worker, options, waiting_bytes: Cell::new(0) }
    }

    /// For steps that [`are_light`].
    pub fn at_once(&self, set: LazySet, steps: &[Step]) -> Result<Few<Told>, RequestError> {
        let now_ms = self.worker.replica.key_now_ms();
        let mut key = Key::of(&set.for_steps(steps, now_ms)?, now_ms);
        Ok(steps.iter().map(|step| key.take(step)).collect())
    }

    /// For any steps.
    pub async fn take(
        &self,
        plan: &Rc<Plan>,
        set: Result<LazySet, RequestError>,
        steps: &[Step],
    ) -> Result<Few<Told>, RequestError> {
        let (Self { worker, options, waiting_bytes }, set) = (self, set?);
        if are_light(steps, lazy_entries(&set)) {
            return self.at_once(set, steps);
        }
        let (needed, bytes) =
            (estimate(steps, Some(&set)), lazy_entries(&set) * STORED_ENTRY_BYTES);
        // A record that would have to wait behind too many others is read again when its turn comes.
        let keeps = needed <= FREE_BYTES || waiting_bytes.get() < WAITING_MAX_BYTES;
        let set = keeps.then_some(set);
        waiting_bytes.update(|waiting| waiting + bytes);
        let memory = reserve(worker, plan, needed, options.deadline).await;
        waiting_bytes.update(|waiting| waiting - bytes);
        let _memory = memory?;
        let set = match set {
            Some(set) => set,
            None => Box::pin(read(worker, plan, options)).await?.set,
        };
        let (now_ms, mut results) = (worker.replica.key_now_ms(), Results::default());
        let begin = || Ok(Key::of(&set.for_steps(steps, now_ms)?, now_ms));
        let take = |key: &mut Key, step: &Step| results.admit(step, || key.take(step));
        let taken = take_sliced((steps, options.deadline), begin, take).await?;
        taken.map(|(_, told)| told).ok_or_else(|| plan.expired(false))
    }
}
