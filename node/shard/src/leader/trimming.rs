//! Decides from which batch on the journal is needed.
//!
//! Each unstored change and each unconfirmed receipt *pins* the batch that holds it, and the journal
//! begins with the oldest pinned one. What pins an old batch for long is *carried forward* into the
//! open one. So an unreachable owner or sender holds only its own effects in the journal, and an
//! acceptor never looks into a batch.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use kvasir_journal::effects::{self, Effect, SenderId};
use kvasir_journal::planted::{Bug, is_planted};

use super::Leader;
use super::senders::Receipt;
use super::storing::PAGE_DELAY_MS;
use crate::host::{Change, Host, Key};

/// A batch that is still pinned after this long is examined, at most once in this time.
const CARRY_AFTER_MS: u64 = 500;
/// An idle leader commits an empty batch after this long, if that shortens the journal.
const IDLE_TRIM_MS: u64 = 100;
/// A receipt of this age gives way to a floor. Its sender has given up long before.
const RECEIPT_MAX_MS: u64 = 5_000;

#[derive(Clone, Copy, Default)]
struct Pinned {
    count: usize,
    body_bytes: usize,
    sealed_ms: u64,
}

pub(super) struct Pins {
    /// The number of the oldest pinned batch, or else of the open one.
    first: u64,
    /// From there to the open batch.
    batches: VecDeque<Pinned>,
    needed_bytes: usize,
    /// Whether the journal still has effects before `first`.
    has_slack: bool,
    sealed_ms: u64,
    examined_ms: u64,
}

impl Pins {
    /// Covers inherited batches, which stay until [`Self::seal`] finds them unpinned.
    pub fn new(first: u64, body_bytes: impl Iterator<Item = usize>, now_ms: u64) -> Self {
        let inherited =
            body_bytes.map(|body_bytes| Pinned { count: 0, body_bytes, sealed_ms: now_ms });
        let batches = VecDeque::from_iter(inherited.chain([Pinned::default()]));
        let needed_bytes = batches.iter().map(|batch| batch.body_bytes).sum();
        Self {
            first,
            batches,
            needed_bytes,
            has_slack: false,
            sealed_ms: now_ms,
            examined_ms: now_ms,
        }
    }

    pub fn open(&self) -> u64 {
        self.first + self.batches.len() as u64 - 1
    }

    pub fn needed_bytes(&self) -> usize {
        self.needed_bytes
    }

    pub fn add(&mut self, batch: u64) {
        self.batches[(batch - self.first) as usize].count += 1;
    }

    pub fn remove(&mut self, batch: u64) {
        // Only a planted bug trims a pinned batch.
        if let Some(index) = batch.checked_sub(self.first) {
            self.batches[index as usize].count -= 1;
        }
    }

    /// Lets go of the oldest batches if nothing pins them.
    pub fn advance(&mut self) {
        while self.batches.len() > 1
            && let Some(old) =
                self.batches.pop_front_if(|old| old.count == 0 || is_planted(Bug::TrimEarly))
        {
            self.first += 1;
            self.needed_bytes -= old.body_bytes;
            self.has_slack |= old.body_bytes > 0;
        }
    }

    pub fn is_worth_trimming(&self, now_ms: u64) -> bool {
        self.has_slack && now_ms >= self.sealed_ms + IDLE_TRIM_MS
    }

    /// Closes the open batch, and returns the first one that the journal then needs.
    pub fn seal(&mut self, body_bytes: usize, now_ms: u64) -> u64 {
        self.advance();
        let open = self.batches.back_mut().expect("there is an open batch");
        (open.body_bytes, open.sealed_ms) = (body_bytes, now_ms);
        self.batches.push_back(Pinned::default());
        self.needed_bytes += body_bytes;
        (self.has_slack, self.sealed_ms) = (false, now_ms);
        self.first
    }

    /// Returns the batches of at least this age, and their size, if it is time to look.
    fn overdue(&mut self, now_ms: u64, age_ms: u64) -> Option<(Range<u64>, usize)> {
        let sealed = self.batches.range(..self.batches.len() - 1);
        let old = sealed.take_while(|batch| now_ms >= batch.sealed_ms + age_ms);
        let bytes = old.clone().map(|batch| batch.body_bytes).sum();
        if bytes == 0 || now_ms < self.examined_ms + CARRY_AFTER_MS {
            return None;
        }
        self.examined_ms = now_ms;
        Some((self.first..self.first + old.count() as u64, bytes))
    }
}

/// What pins a batch.
enum Pin {
    Change(Change),
    /// Inherited splices whose record is not yet loaded.
    Splices(Key),
    Receipt(SenderId, u64),
    Floor(SenderId),
}

impl Leader {
    /// Replaces stale receipts with floors. Moves what else pins the old batches, if that is less
    /// than half of them.
    pub(super) fn carry_forward(&mut self, host: &impl Host) {
        let now_ms = host.now_ms();
        let age_ms = CARRY_AFTER_MS + if self.storing.delays_pages() { PAGE_DELAY_MS } else { 0 };
        let Some((batches, old_bytes)) = self.pins.overdue(now_ms, age_ms) else { return };
        for (sender, floor) in self.senders.stale_floors(now_ms.saturating_sub(RECEIPT_MAX_MS)) {
            self.add_floor(sender, floor);
        }
        let (end, mut seen) = (batches.end, BTreeSet::new());
        let pins =
            Vec::from_iter(batches.flat_map(|number| self.pins_of((number, end), &mut seen)));
        if 2 * pins.iter().map(|(_, bytes)| bytes).sum::<usize>() >= old_bytes {
            return;
        }
        for (pin, _) in pins {
            match pin {
                Pin::Change(change) => self.record(change, None),
                Pin::Splices(key) => self.inherited.carry(&key, &mut self.open, &mut self.pins),
                Pin::Receipt(sender, number) => {
                    let old = &self.senders.get_mut(sender.node).receipts[&number];
                    let (reply, batch) = (old.reply.clone(), self.pins.open());
                    let receipt = Receipt { reply, batch, since_ms: old.since_ms };
                    self.add_receipt((sender.node, number), receipt);
                }
                Pin::Floor(sender) => {
                    let floor = self.senders.get_mut(sender.node).floor;
                    self.add_floor(sender, floor);
                }
            }
        }
    }

    fn add_floor(&mut self, sender: SenderId, floor: u64) {
        self.open.push_for(sender, &Effect::Floor(floor));
        let batch = Some(self.pins.open());
        self.senders.get_mut(sender.node).raise_floor(floor, batch, &mut self.pins);
        self.drop_below((sender.node, floor));
    }

    /// Returns the effects in a batch that pin one before `end`, each with about its size. It leaves
    /// out the records that were `seen` before.
    fn pins_of(&self, (number, end): (u64, u64), seen: &mut BTreeSet<Key>) -> Vec<(Pin, usize)> {
        const OVERHEAD_BYTES: usize = 48;
        let Some(body) = self.journal().batch(number).map(|batch| batch.body()) else {
            return Vec::new();
        };
        let pin = |(sender, effect): (Option<SenderId>, Effect<'_>)| {
            let state = sender.and_then(|id| self.senders.get(id.node).filter(|one| one.id == id));
            match effect {
                Effect::Change { database, key, .. } | Effect::Splice { database, key, .. } => {
                    let key = Key { database, name: body.slice_ref(key) };
                    let (batch, pin, bytes) = match self.inherited.pin_of(&key) {
                        Some((batch, bytes)) => (batch, Pin::Splices(key.clone()), bytes),
                        None => {
                            let cached = self.cache.peek(&key)?;
                            let (batch, record) = (cached.pin?, cached.record.clone());
                            let name = Bytes::copy_from_slice(&key.name);
                            let change = Change { key: Key { database, name }, record };
                            (batch, Pin::Change(change), cached.record.len())
                        }
                    };
                    let bytes = key.name.len() + bytes;
                    (batch < end && seen.insert(key)).then_some((pin, bytes))
                }
                Effect::Receipt { number: request, reply } => {
                    let is_pinned = state?.receipts.get(&request)?.batch == number;
                    is_pinned.then_some((Pin::Receipt(sender?, request), reply.len()))
                }
                Effect::Floor(_) => (state?.floor_batch == Some(number))
                    .then_some((Pin::Floor(sender?), OVERHEAD_BYTES)),
                Effect::Sender(_) => None,
            }
        };
        let effects = effects::decode(&body).expect("the leader has read or written its batches");
        effects.into_iter().filter_map(pin).collect()
    }
}
