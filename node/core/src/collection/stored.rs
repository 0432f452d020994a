//! One version of a decoded collection, and how the next one is stored.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::history::{self, History};
use crate::usage::RecordSummary;
use crate::version::codec::table::has_entries;
use crate::version::pieces::{BASE, FRAGMENT};
use crate::version::reader::Reader;
use crate::version::{CodecError, Digest, Record, SiblingSet, Trailer};

/// A record that no write has marked yet is kept decoded from this size and length on.
const UNMARKED_MIN_BYTES: usize = 8 << 10;
const UNMARKED_MIN_ENTRIES: u64 = 64;
/// Fragments may take a quarter of their base, or this much.
const FRAGMENTS_MIN_BYTES: usize = 8 << 10;

/// The memory of each kind of entry with its indexes, apart from names and values.
const SIBLING_MEMORY: usize = 400;
const RUN_MEMORY: usize = 400;
const ROW_MEMORY: usize = 100;
const ITEM_MEMORY: usize = 90;

pub struct Collection {
    pub record: Record,
    /// The size of the stored base, and that of the fragments after it.
    base_bytes: usize,
    fragment_bytes: usize,
    /// The highest estimate of the size at a load or rewrite. Shrinking far below it frees space.
    peak_bytes: usize,
    /// The size of the buffer from which the record was decoded, and which its values keep alive.
    loaded_bytes: usize,
    /// The size of all patches since then.
    pub patched_bytes: usize,
    /// Shared by all versions.
    history: Arc<Mutex<History>>,
}

/// How to store a changed collection.
pub enum NextVersion {
    Append(Bytes, Collection),
    /// Replaces the base and its fragments.
    Rewrite(Bytes, Collection),
    /// So much has changed that the collection is best decoded again.
    Replace(Bytes),
}

/// Encodes any record for a replica's store.
pub fn encode(record: &Record) -> Bytes {
    match record.set.is_large() {
        true => Trailer::describing(&record.set).seal(BASE, &record.encode()).into(),
        false => record.encode().into(),
    }
}

fn fragments_max_bytes(base_bytes: usize) -> usize {
    (base_bytes / 4).max(FRAGMENTS_MIN_BYTES)
}

fn entry_memory(set: &SiblingSet) -> usize {
    let lists = set.siblings().unnamed().filter_map(|(_, one)| one.payload.positioned_items());
    SIBLING_MEMORY * set.siblings().len()
        + RUN_MEMORY * set.increments().runs().len()
        + ROW_MEMORY * set.context().range_count()
        + ITEM_MEMORY * lists.map(|items| items.len()).sum::<usize>()
        + history::max_bytes(set)
}

impl Trailer {
    pub(crate) fn describing(set: &SiblingSet) -> Self {
        Self {
            digest: set.entry_digest(),
            incarnation: set.incarnation(),
            stored_bytes: 0,
            memory_bytes: (entry_memory(set) + set.stored_bytes()).try_into().unwrap_or(u32::MAX),
            visibility: RecordSummary::encode_visibility(set),
        }
    }
}

impl Collection {
    /// If a stored record is worth keeping decoded, estimates the memory for that. Its last piece
    /// suffices.
    #[inline]
    pub fn memory_needed(stored: &[u8]) -> Option<usize> {
        if let Some(trailer) = Trailer::of(stored) {
            return Some(trailer.memory_bytes as usize);
        }
        let set = (stored.len() >= UNMARKED_MIN_BYTES).then(|| Record::set_bytes(stored))??;
        has_entries(Reader::new(set), UNMARKED_MIN_ENTRIES).ok()?.then_some(12 * stored.len())
    }

    pub fn decode(stored: &Bytes) -> Result<Self, CodecError> {
        let (record, mut reader) = (Record::decode_shared(stored)?, Reader::new(stored));
        let fragment_bytes = reader.piece(BASE).map_or(0, |_| reader.rest().len());
        Ok(Self {
            base_bytes: Trailer::of(stored).map_or(0, |_| stored.len() - fragment_bytes),
            fragment_bytes,
            peak_bytes: record.set.stored_bytes(),
            loaded_bytes: stored.len() + fragment_bytes,
            patched_bytes: 0,
            history: Arc::new(History::new(record.set.entry_digest(), record.set.clone()).into()),
            record,
        })
    }

    pub fn memory_bytes(&self) -> usize {
        let set = &self.record.set;
        entry_memory(set) + self.loaded_bytes + self.patched_bytes.min(set.stored_bytes())
    }

    /// Whether the next change stores the whole record.
    pub fn is_due_for_rewrite(&self) -> bool {
        self.base_bytes == 0 || self.fragment_bytes > fragments_max_bytes(self.base_bytes)
    }

    /// Returns how to store `changed`, a changed clone of the record.
    ///
    /// The next version is built from the patch, as it would be after a restart. It thus shares
    /// nothing with the requests and messages that `changed` came from.
    pub fn next(&self, changed: &Record) -> NextVersion {
        let bytes = changed.set.stored_bytes();
        let has_halved = bytes < self.peak_bytes / 2 && self.peak_bytes > FRAGMENTS_MIN_BYTES;
        let advanced = || self.record.set.advanced_to(&changed.set, fragments_max_bytes(bytes));
        let Some((set, patch)) = (!has_halved).then(advanced).flatten() else {
            return NextVersion::Replace(encode(changed));
        };
        self.advance(changed, (set, patch), self.is_due_for_rewrite() || !changed.set.is_large())
    }

    /// Like [`Self::next`], for a record that has accepted a delete. Its fragment is small whatever
    /// the collection's size, and is appended even if a rewrite is due. Returns `None` if the
    /// record is not stored in pieces. Needs feature level 10.
    pub fn next_before_delete(&self, changed: &Record) -> Option<NextVersion> {
        let advanced = || self.record.set.advanced_to_delete(&changed.set);
        let advanced = (self.base_bytes > 0 && changed.set.is_large()).then(advanced)??;
        Some(self.advance(changed, advanced, false))
    }

    fn advance(
        &self,
        changed: &Record,
        (set, patch): (SiblingSet, Vec<u8>),
        rewrites: bool,
    ) -> NextVersion {
        let trailer = Trailer::describing(&set);
        self.history().advance(trailer.digest, set.clone());
        let mut next = Self {
            record: Record { set, current_actor: changed.current_actor },
            patched_bytes: self.patched_bytes + patch.len(),
            history: self.history.clone(),
            ..*self
        };
        if rewrites {
            let stored = encode(&next.record);
            let base_bytes = Trailer::of(&stored).map_or(0, |_| stored.len());
            let peak_bytes = changed.set.stored_bytes().max(self.peak_bytes);
            return NextVersion::Rewrite(
                stored,
                Self { base_bytes, fragment_bytes: 0, peak_bytes, ..next },
            );
        }
        let mut body = Vec::with_capacity(20 + patch.len());
        changed.put_current_actor(&mut body);
        body.extend(patch);
        let stored_bytes = (self.base_bytes + self.fragment_bytes) as u32;
        let fragment = Trailer { stored_bytes, ..trailer }.seal(FRAGMENT, &body);
        next.fragment_bytes += fragment.len();
        NextVersion::Append(fragment.into(), next)
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers what a peer has sent, if that is its whole record rather than a delta.
    pub fn remember(&self, sent: &SiblingSet) {
        if sent.is_large() && 2 * sent.stored_bytes() > self.record.set.stored_bytes() {
            let digest = sent.digest();
            self.history().add_peer_version(digest, sent);
        }
    }

    /// Returns the digests of up to `count` recent versions, newest first.
    pub fn offer(&self, count: usize) -> Vec<Digest> {
        self.history().offer(count)
    }

    /// Returns the first of the `wanted` versions that this replica remembers.
    pub fn version(&self, wanted: &[Digest]) -> Option<SiblingSet> {
        let (newest, patches) = self.history().path_to(wanted)?;
        patches.iter().try_fold(newest, |set, patch| set.patched(patch).ok())
    }
}
