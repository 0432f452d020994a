//! Makes the changes and receipts in an earlier leader's journal this leader's own.
//!
//! All changes count as unstored. A splice needs an earlier form of its record, from the journal or
//! from the owners. Until that is loaded, the splices pin their batch and the record is not cached.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kvasir_core::version::{Version, Versioned};
use kvasir_journal::Journal;
use kvasir_journal::effects::{self, Effect, Effects};
use kvasir_pages::Splice;

use super::loads::Loads;
use super::trimming::Pins;
use super::{Leader, UnreadableJournal};
use crate::host::{Change, Key};

/// The loads that one tick may plan.
const LOADS_PER_TICK: usize = 512;

/// Returns what the journal keeps of a record that a splice has made from the version `base`.
pub(super) fn encode_splice(record: &Versioned, base: Version, splice: &Splice) -> Bytes {
    let mut value = postcard::to_vec(&(base.epoch, base.counter)).expect("a vector takes numbers");
    value.extend_from_slice(splice.encoded());
    Versioned { value: Some(value.into()), ..*record }.encode_record()
}

/// The splices of one record, in the order of the journal. Carrying them forward repeats them.
struct Chain {
    splices: Vec<Bytes>,
    pin: u64,
}

impl Chain {
    /// Applies the splices that follow a record. Returns `None` if that is older than all of them,
    /// or absent, which it is only after a clear or an accepted loss.
    fn apply(&self, record: &Bytes) -> Option<Bytes> {
        let mut current = Versioned::decode_record(record).ok()?;
        let (mut value, mut is_known) = (None, false);
        for encoded in &self.splices {
            let next = Versioned::decode_record(encoded).ok()?;
            let ((epoch, counter), edits) = postcard::take_from_bytes(next.value.as_ref()?).ok()?;
            if current.version == (Version { epoch, counter }) {
                let old = || current.value.as_deref().unwrap_or_default().to_vec();
                Splice::apply(edits, value.get_or_insert_with(old))?;
                current = Versioned { value: None, ..next };
            }
            is_known |= current.version >= next.version;
        }
        match value {
            Some(value) => Some(Versioned { value: Some(value.into()), ..current }.encode_record()),
            None => is_known.then(|| record.clone()),
        }
    }
}

/// The splices whose records are not yet loaded.
#[derive(Default)]
pub(super) struct Inherited {
    chains: BTreeMap<Key, Chain>,
    /// Their keys, in the order in which they are loaded, and again after a failure.
    turns: VecDeque<Key>,
}

impl Inherited {
    pub fn len(&self) -> usize {
        self.chains.len()
    }

    pub fn contains(&self, key: &Key) -> bool {
        self.chains.contains_key(key)
    }

    /// Drops the splices of a record that was written whole.
    pub fn remove(&mut self, key: &Key, pins: &mut Pins) {
        self.chains.remove(key).into_iter().for_each(|chain| pins.remove(chain.pin));
    }

    /// Plans some of its loads, unless those of requests are waiting for their turn.
    pub fn plan_loads(&mut self, loads: &mut Loads) {
        let count = if loads.has_planned() { 0 } else { LOADS_PER_TICK.min(self.turns.len()) };
        for key in Vec::from_iter(self.turns.drain(..count)) {
            if self.contains(&key) {
                loads.plan(&key, None);
                self.turns.push_back(key);
            }
        }
    }

    /// Returns the batch that a record's splices pin, and their size.
    pub fn pin_of(&self, key: &Key) -> Option<(u64, usize)> {
        self.chains.get(key).map(|chain| (chain.pin, chain.splices.iter().map(Bytes::len).sum()))
    }

    /// Repeats a record's splices in the open batch.
    pub fn carry(&mut self, key: &Key, open: &mut Effects, pins: &mut Pins) {
        let chain = self.chains.get_mut(key).expect("the record has splices");
        for record in &chain.splices {
            open.push(&Effect::Splice { database: key.database, key: &key.name, record });
        }
        pins.add(pins.open());
        pins.remove(std::mem::replace(&mut chain.pin, pins.open()));
    }
}

impl Leader {
    pub(super) fn inherit(
        &mut self,
        journal: &Journal,
        now_ms: u64,
    ) -> Result<(), UnreadableJournal> {
        let own = |database, key: &[u8]| Key { database, name: Bytes::copy_from_slice(key) };
        for batch in journal.batches() {
            let (body, number) = (batch.body(), batch.info().position.number);
            for effect in effects::decode(&body).ok_or(UnreadableJournal)? {
                match effect {
                    (_, Effect::Change { database, key, record }) => {
                        let (key, record) = (own(database, key), Bytes::copy_from_slice(record));
                        self.inherited.remove(&key, &mut self.pins);
                        self.adopt(Change { key, record }, (number, false));
                    }
                    (_, Effect::Splice { database, key, record }) => {
                        let chain =
                            self.inherited.chains.entry(own(database, key)).or_insert_with(|| {
                                self.pins.add(number);
                                Chain { splices: Vec::new(), pin: number }
                            });
                        chain.splices.push(body.slice_ref(record));
                    }
                    (Some(sender), effect) => {
                        self.senders.inherit(sender, effect, (number, now_ms), &mut self.pins);
                    }
                    (None, _) => return Err(UnreadableJournal),
                }
            }
        }
        let cached = self.inherited.chains.extract_if(.., |key, _| self.cache.peek(key).is_some());
        for (key, chain) in Vec::from_iter(cached) {
            if let Some(record) = self.cache.peek(&key).and_then(|base| chain.apply(&base.record)) {
                self.adopt(Change { key, record }, (chain.pin, true));
            }
            self.pins.remove(chain.pin);
        }
        self.inherited.turns = self.inherited.chains.keys().cloned().collect();
        Ok(())
    }

    fn adopt(&mut self, change: Change, at: (u64, bool)) {
        let (change, slot) = self.cache.set(change, at, &mut self.pins);
        self.storing.add(self.first_batch, change, slot);
    }

    /// Caches a loaded record, with the inherited splices that follow it. Perhaps only one owner has
    /// it, so it is stored again even if it already contains them.
    pub(super) fn add_loaded(&mut self, key: &Key, record: Bytes) {
        let chain = self.inherited.chains.remove(key);
        match chain.as_ref().and_then(|chain| Some((chain.apply(&record)?, chain.pin))) {
            Some((record, pin)) => {
                let change = Change { key: key.clone(), record };
                let (change, _) = self.cache.set(change, (pin, true), &mut self.pins);
                self.storing.add_earliest(self.first_batch, change);
            }
            None => self.cache.add_loaded(key, record),
        }
        chain.into_iter().for_each(|chain| self.pins.remove(chain.pin));
    }
}
