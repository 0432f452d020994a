//! Scans one page of a partition for reclaim, on a reader thread of the store. The scan erases the
//! dead (deleted or expired) records that the owners confirmed in the previous round, and lists
//! those that have died since. It also finds *spent rows*: a row is one actor's dots in a causal
//! context, and is spent once that actor has no sibling or increment left.

use std::sync::Arc;

use bytes::Bytes;
use kvasir_core::reclaim::{
    EndedBoots, Erasure, SpentRows, SweepPage, SweepRequest, fingerprint, is_dead,
};
use kvasir_core::ring::Mode;
use kvasir_core::version::{Record, SiblingSet};
use kvasir_storage::{Change, Interrupted, SweepEntry, Sweeper, TableKey};

use crate::planted::{Bug, is_planted};
use crate::replica::cached::put;
use crate::replica::local::Replica;
use crate::replica::pruned_rows::ROWS_MIN;
use crate::replica::view::FormedCluster;

pub struct PageScan {
    formed: Arc<FormedCluster>,
    request: SweepRequest,
    ended: Option<EndedBoots>,
    now_ms: u64,
    pub page: SweepPage,
    pub findings: PageFindings,
}

/// Results that only the round's leader needs. It takes them from its own scan of the page.
#[derive(Debug, Default)]
pub struct PageFindings {
    /// Number and size of the remaining dead records, of any age.
    pub dead: u64,
    pub dead_bytes: u64,
    pub erased: u64,
    pub erased_bytes: u64,
    pub live_bytes: u64,
    /// Keys with an undecided Paxos proposal. The leader must get it decided, because the proposer
    /// may be gone and no client may ever access the key again.
    pub open_proposals: Vec<TableKey>,
    /// Spent rows of live records. They need no minimum age, so even a constantly written key is
    /// pruned.
    pub spent_rows: Vec<SpentRows>,
    /// Keys with increments to fold.
    pub foldable: Vec<TableKey>,
}

impl PageScan {
    pub(super) fn new(
        formed: Arc<FormedCluster>,
        request: SweepRequest,
        ended: Option<EndedBoots>,
        replica: &Replica,
    ) -> Self {
        let (page, findings) = Default::default();
        Self { formed, request, ended, now_ms: replica.now_ms(), page, findings }
    }

    fn may_erase(&self, entry: &SweepEntry<'_>, set: &SiblingSet, keeps_siblings: bool) -> bool {
        let Some(Erasure { watermark, last_hash, exempt }) = &self.request.erase else {
            return false;
        };
        let is_confirmed = entry.sequence <= watermark.sequence
            && is_dead(set, keeps_siblings, watermark.cutoff_ms);
        (is_confirmed || is_planted(Bug::EraseUnequal))
            && entry.key.hash() <= *last_hash
            && exempt.binary_search(&entry.key.hash()).is_err()
    }

    /// Accounts for a record that is live, or died too recently to be compared.
    fn record_finding(&mut self, entry: &SweepEntry<'_>, set: &SiblingSet, keeps_siblings: bool) {
        let (findings, key) = (&mut self.findings, entry.key);
        if is_dead(set, keeps_siblings, self.now_ms) {
            findings.dead += 1;
            findings.dead_bytes += entry.bytes();
            return;
        }
        findings.live_bytes += entry.bytes();
        // Keys are copied, so that they do not keep their SSTable blocks in memory.
        let copy_key = || TableKey::new(key.hash(), key.bucket(), key.key());
        if set.has_open_proposal() {
            return findings.open_proposals.push(copy_key());
        }
        let Some(ended) = &self.ended else { return };
        if set.increments().runs().len() > ROWS_MIN
            && ended.foldable_runs(set, self.now_ms) >= ROWS_MIN
        {
            findings.foldable.push(copy_key());
        }
        if set.context().range_count() < ROWS_MIN {
            return;
        }
        let rows = set.obsolete_rows().filter(|row| ended.contains(row[0].actor));
        let rows = Vec::from_iter(rows);
        if rows.len() >= ROWS_MIN {
            let [bucket, key] = [key.bucket(), key.key()].map(Bytes::copy_from_slice);
            findings.spent_rows.push(SpentRows { bucket, key, rows: rows.concat() });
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
        // An expired record from before 0.8 lacks expiry times that the comparison needs. Add them,
        // identically on every owner; the next round lists the record.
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
            self.record_finding(entry, &record.set, keeps_siblings);
        }
        Ok(())
    }
}
