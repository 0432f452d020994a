//! One page of a round, on a reader thread of the store: erases what the previous round confirmed,
//! and lists what has died since.

use std::sync::Arc;

use bytes::Bytes;
use kvasir_core::reclaim::{Erasure, Page, SpentRows, SweepRequest, fingerprint, is_dead};
use kvasir_core::ring::Mode;
use kvasir_core::version::{Dot, Record, SiblingSet};
use kvasir_storage::{Change, Interrupted, SweepEntry, Sweeper, TableKey};

use crate::planted::{Bug, Planted};
use crate::replica::local::{Replica, put};
use crate::replica::view::Formed;

/// Spent rows for which a record is rewritten.
const ROWS_MIN: usize = 8;
/// Rows of one key that go at a time.
const ROWS_MAX: usize = 256;

/// See the module.
pub struct PageScan {
    formed: Arc<Formed>,
    request: SweepRequest,
    now_ms: u64,
    planted: Planted,
    pub page: Page,
    pub findings: Findings,
}

/// What only the leader needs of a page, and so takes from its own.
#[derive(Debug, Default)]
pub struct Findings {
    /// Dead records of any age that remain, and their size.
    pub dead: u64,
    pub dead_bytes: u64,
    pub erased: u64,
    pub erased_bytes: u64,
    pub live_bytes: u64,
    /// Their proposer may be gone, and no client may ever ask again.
    pub open_proposals: Vec<TableKey>,
    /// Of live records. They need no minimum age, so a key that is written all the time loses them too.
    pub spent_rows: Vec<SpentRows>,
}

impl PageScan {
    pub(super) fn new(formed: Arc<Formed>, request: SweepRequest, replica: &Replica) -> Self {
        let (page, findings) = Default::default();
        Self {
            formed,
            request,
            now_ms: replica.now_ms(),
            planted: replica.planted(),
            page,
            findings,
        }
    }

    fn may_erase(&self, entry: &SweepEntry<'_>, set: &SiblingSet, keeps_siblings: bool) -> bool {
        let Some(Erasure { watermark, last_hash, exempt }) = &self.request.erase else {
            return false;
        };
        let is_confirmed = entry.sequence <= watermark.sequence
            && is_dead(set, keeps_siblings, watermark.cutoff_ms);
        (is_confirmed || self.planted.is(Bug::EraseUnequal))
            && entry.key.hash() <= *last_hash
            && exempt.binary_search(&entry.key.hash()).is_err()
    }

    /// A record that is not old enough to be compared, or not dead at all.
    fn note(&mut self, entry: &SweepEntry<'_>, set: &SiblingSet, keeps_siblings: bool) {
        let (findings, key) = (&mut self.findings, entry.key);
        if is_dead(set, keeps_siblings, self.now_ms) {
            findings.dead += 1;
            findings.dead_bytes += entry.bytes();
            return;
        }
        findings.live_bytes += entry.bytes();
        // The key is copied, because it shares the memory of its block.
        if set.has_open_proposal() {
            findings.open_proposals.push(TableKey::new(key.hash(), key.bucket(), key.key()));
        } else if let Some(rows) = spent_rows(set) {
            let [bucket, key] = [key.bucket(), key.key()].map(Bytes::copy_from_slice);
            findings.spent_rows.push(SpentRows { bucket, key, rows });
        }
    }
}

impl Sweeper for PageScan {
    fn visit(&mut self, entry: &SweepEntry<'_>) -> Result<(), Interrupted> {
        let Ok(mut record) = Record::decode_shared(entry.value) else { return Ok(()) };
        let keeps_siblings =
            self.formed.ring.document().settings(entry.key.bucket()).mode == Mode::Siblings;
        let list = self.request.list;
        let is_listed =
            entry.sequence <= list.sequence && is_dead(&record.set, keeps_siblings, list.cutoff_ms);
        // One from before 0.8 is rewritten, the same on every owner, and the next round lists it.
        let is_undated = is_listed && record.set.date_expired(list.cutoff_ms);
        let is_rewritten = is_undated && entry.replace(put(&record))?;
        if !is_undated
            && self.may_erase(entry, &record.set, keeps_siblings)
            && entry.replace(Change::Erase)?
        {
            self.findings.erased += 1;
            self.findings.erased_bytes += entry.bytes();
        } else if is_listed && !is_rewritten {
            self.page.dead.push((entry.key.hash(), fingerprint(record.set, list.cutoff_ms)));
            self.findings.dead += 1;
            self.findings.dead_bytes += entry.bytes();
        } else {
            self.note(entry, &record.set, keeps_siblings);
        }
        Ok(())
    }
}

/// The spent rows of a record's context, if there are enough.
fn spent_rows(set: &SiblingSet) -> Option<Vec<Dot>> {
    if set.context().vector().len() + set.context().runs().len() < ROWS_MIN {
        return None;
    }
    let rows = Vec::from_iter(set.spent_rows());
    (rows.len() >= ROWS_MIN).then(|| rows.concat())
}

impl Findings {
    /// Takes the spent rows, without those under the `tags` with which the owners write now.
    pub fn take_rows(&mut self, tags: &[u64]) -> impl Iterator<Item = SpentRows> {
        std::mem::take(&mut self.spent_rows).into_iter().filter_map(|found| {
            let rows = kvasir_core::version::prune::rows_in(&found.rows);
            let rows = rows.filter(|row| !tags.contains(&row[0].actor.tag)).take(ROWS_MAX);
            let rows = Vec::from_iter(rows);
            (rows.len() >= ROWS_MIN).then(|| rows.concat()).map(|rows| SpentRows { rows, ..found })
        })
    }
}
