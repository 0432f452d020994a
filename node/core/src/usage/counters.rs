//! The usage counters of one replica of a partition, updated by every write.
//!
//! A key expires without a write, so keys with a TTL are counted in a histogram by expiry time. A
//! record's bin depends only on the record, so removing a record decrements the bin that adding it
//! incremented.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::report::{BucketUsage, PartitionUsage, UsageQuery};
use crate::ring::{BucketName, Clears, Document, Mode};
use crate::usage::{RecordSummary, Visibility};

/// The most buckets per partition that are counted by name, since clients can create any number.
pub const BUCKETS_MAX: usize = 2_048;
/// A bin spans at most 1/64 of the TTL, which bounds how long an expired key is still counted.
const BINS_PER_TTL: u64 = 64;
const BIN_MIN_MS: u64 = 256;
/// Bins are kept for this long after they expire, in case the clock is set back.
const BIN_RETENTION_MS: u64 = 60_000;

/// Two key counts: for buckets that keep siblings, and for buckets in which the last write wins.
type KeysByMode = [i64; 2];

/// The counts of one *incarnation* of a bucket (its contents between two clears). They are signed,
/// because during a recount a record can be removed before it is added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct BucketCounts {
    records: i64,
    bytes: i64,
    persistent: KeysByMode,
    /// Records with a value and a TTL, expired or not.
    with_ttl: i64,
    /// Key counts by the end time of their bin.
    expiring: BTreeMap<u64, KeysByMode>,
}

/// The usage counters of one replica. The order of the fields is the stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// The counts of each bucket by incarnation. There is usually only one.
    buckets: BTreeMap<BucketName, Vec<(u64, BucketCounts)>>,
    /// The combined counts of the buckets beyond `BUCKETS_MAX`. While this exists, no new name is
    /// added, because that bucket may already have records counted here.
    unnamed: Option<BucketCounts>,
    /// Bins up to this time have been dropped.
    horizon_ms: u64,
    /// Whether some stored records are not counted yet.
    partial: bool,
}

impl BucketCounts {
    fn add(&mut self, summary: RecordSummary, bytes: usize, sign: i64, horizon_ms: u64) {
        self.records += sign;
        self.bytes += sign * bytes as i64;
        self.with_ttl += sign * i64::from(matches!(summary.latest, Visibility::Until { .. }));
        for (mode, visible) in [summary.any, summary.latest].into_iter().enumerate() {
            let Visibility::Until { expires_ms, ttl_ms } = visible else {
                self.persistent[mode] += sign * i64::from(visible == Visibility::Always);
                continue;
            };
            let bin = expires_ms | ((1 << (ttl_ms / BINS_PER_TTL).max(BIN_MIN_MS).ilog2()) - 1);
            if bin > horizon_ms {
                let keys = self.expiring.entry(bin).or_default();
                keys[mode] += sign;
                if *keys == [0, 0] {
                    self.expiring.remove(&bin);
                }
            }
        }
    }

    fn is_zero(&self) -> bool {
        self.records == 0 && *self == Self::default()
    }

    fn usage(&self, mode: Mode, now_ms: u64) -> BucketUsage {
        let mode = usize::from(mode != Mode::Siblings);
        let expiring: i64 =
            self.expiring.range(now_ms.saturating_add(1)..).map(|(_, keys)| keys[mode]).sum();
        let [keys, expiring, records, bytes] =
            [self.persistent[mode] + expiring, expiring, self.records, self.bytes]
                .map(|count| count.max(0) as u64);
        BucketUsage { keys, expiring, records, bytes }
    }
}

impl Counters {
    /// Creates counters for a replica whose records have yet to be counted.
    pub fn partial() -> Self {
        Self { partial: true, ..Self::default() }
    }

    pub fn mark_complete(&mut self) {
        self.partial = false;
    }

    pub fn is_complete(&self) -> bool {
        !self.partial
    }

    /// Adds a record of size `bytes` if `sign` is 1, or removes it if `sign` is -1.
    pub fn add(&mut self, bucket: &[u8], summary: RecordSummary, bytes: usize, sign: i64) {
        let horizon_ms = self.horizon_ms;
        self.change((bucket, summary.incarnation), |counts| {
            counts.add(summary, bytes, sign, horizon_ms);
        });
    }

    /// Like [`Self::add`], for a page of a collection. It is no key, so only its bytes count, until
    /// it becomes a tombstone for reclaim.
    pub fn add_page(&mut self, bucket: &[u8], summary: RecordSummary, bytes: usize, sign: i64) {
        self.change((bucket, summary.incarnation), |counts| {
            counts.records += sign * i64::from(summary.any == Visibility::Never);
            counts.bytes += sign * bytes as i64;
        });
    }

    fn change(&mut self, (bucket, of): (&[u8], u64), change: impl FnOnce(&mut BucketCounts)) {
        let has_capacity = self.unnamed.is_none() && self.buckets.len() < BUCKETS_MAX;
        let incarnations = match self.buckets.get_mut(bucket) {
            Some(incarnations) => incarnations,
            None => match BucketName::new(bucket).filter(|_| has_capacity) {
                Some(name) => self.buckets.entry(name).or_insert(Vec::with_capacity(1)),
                None => {
                    change(self.unnamed.get_or_insert_default());
                    self.unnamed.take_if(|unnamed| !self.partial && unnamed.is_zero());
                    return;
                }
            },
        };
        let at = incarnations
            .iter()
            .position(|(incarnation, _)| *incarnation == of)
            .unwrap_or_else(|| {
                incarnations.push((of, BucketCounts::default()));
                incarnations.len() - 1
            });
        change(&mut incarnations[at].1);
        if incarnations[at].1.is_zero() {
            incarnations.remove(at);
            if incarnations.is_empty() {
                self.buckets.remove(bucket);
            }
        }
    }

    /// Drops expired bins. If the clock was set back into the dropped bins, requests a recount.
    pub fn advance(&mut self, now_ms: u64) {
        self.partial |= now_ms < self.horizon_ms && self.all_counts().next().is_some();
        if now_ms < self.horizon_ms || now_ms.saturating_sub(BIN_RETENTION_MS) > self.horizon_ms {
            self.horizon_ms = now_ms.saturating_sub(BIN_RETENTION_MS);
        }
        for counts in
            self.buckets.values_mut().flatten().map(|(_, counts)| counts).chain(&mut self.unnamed)
        {
            counts.expiring.retain(|bin, _| *bin > self.horizon_ms);
        }
    }

    fn all_counts(&self) -> impl Iterator<Item = &BucketCounts> {
        self.buckets.values().flatten().map(|(_, counts)| counts).chain(&self.unnamed)
    }

    /// Returns the size of all records, including cleared ones, unless the count is incomplete.
    pub fn bytes(&self) -> Option<u64> {
        self.is_complete().then(|| self.all_counts().map(|counts| counts.bytes.max(0) as u64).sum())
    }

    /// Whether any record may hold an expired value.
    pub fn may_hold_expired(&self, now_ms: u64) -> bool {
        self.partial
            || self
                .all_counts()
                .any(|counts| counts.with_ttl > counts.usage(Mode::Redis, now_ms).expiring as i64)
    }

    /// Returns the number of deleted and expired keys at `now_ms`, unless the count is incomplete.
    pub fn dead_records(&self, document: &Document, now_ms: u64) -> Option<u64> {
        let named = self.buckets.iter().flat_map(|(name, incarnations)| {
            let mode = document.settings(name.as_bytes()).mode;
            incarnations.iter().map(move |(_, counts)| counts.usage(mode, now_ms))
        });
        let unnamed =
            self.unnamed.iter().map(|counts| counts.usage(document.defaults.mode, now_ms));
        let dead = named.chain(unnamed).map(|usage| usage.records.saturating_sub(usage.keys));
        self.is_complete().then(|| dead.sum())
    }

    /// Whether every record is counted under the name of its bucket.
    pub fn is_fully_named(&self) -> bool {
        !self.partial && self.unnamed.is_none()
    }

    /// Whether there may be a record of this or a later incarnation of the bucket.
    pub fn may_hold(&self, bucket: &[u8], incarnation: u64) -> bool {
        !self.is_fully_named()
            || self
                .buckets
                .get(bucket)
                .into_iter()
                .flatten()
                .any(|(stored, _)| *stored >= incarnation)
    }

    /// Returns how many records each bucket still has from before its last clear, if it has any.
    /// Pages count as at least one.
    pub fn cleared<'a>(
        &'a self,
        clears: &'a Clears,
    ) -> impl Iterator<Item = (&'a BucketName, u64)> {
        self.buckets.iter().filter_map(|(name, incarnations)| {
            let current = clears.buckets.get(name)?;
            let records: i64 = incarnations
                .iter()
                .filter(|(stored, _)| stored < current)
                .map(|(_, counts)| counts.records.max((counts.bytes > 0).into()))
                .sum();
            (records > 0).then_some((name, records as u64))
        })
    }

    /// Returns the usage of the selected buckets at `now_ms`, or `None` if the count is incomplete.
    pub fn usage(
        &self,
        document: &Document,
        selection: &UsageQuery,
        now_ms: u64,
    ) -> Option<PartitionUsage> {
        let bucket_usage = |(name, incarnations): (&BucketName, &Vec<(u64, BucketCounts)>)| {
            let current = document.clears.incarnation(name.as_bytes());
            let (_, counts) =
                incarnations.iter().find(|(incarnation, _)| *incarnation == current)?;
            Some((name.clone(), counts.usage(document.settings(name.as_bytes()).mode, now_ms)))
        };
        let unnamed =
            self.unnamed.as_ref().map(|counts| counts.usage(document.defaults.mode, now_ms));
        self.is_complete().then(|| match selection {
            UsageQuery::Buckets(names) => PartitionUsage {
                buckets: names
                    .iter()
                    .filter_map(|name| bucket_usage(self.buckets.get_key_value(name)?))
                    .collect(),
                unnamed: unnamed
                    .filter(|_| names.iter().any(|name| !self.buckets.contains_key(name))),
            },
            UsageQuery::Node | UsageQuery::AllBuckets => PartitionUsage {
                buckets: self.buckets.iter().filter_map(bucket_usage).collect(),
                unnamed,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn expiring(expires_ms: u64) -> RecordSummary {
        let visible = Visibility::Until { expires_ms, ttl_ms: HOUR };
        RecordSummary { incarnation: 0, any: visible, latest: visible }
    }

    fn keys(counters: &Counters, at_ms: u64) -> u64 {
        counters.all_counts().map(|counts| counts.usage(Mode::Redis, at_ms).keys).sum()
    }

    #[test]
    fn expired_keys_stop_counting_without_a_write_in_bounded_memory() {
        let (mut counters, times) = (Counters::default(), (0..5 * HOUR).step_by(1_000));
        for at_ms in times.clone() {
            counters.add(b"b", expiring(at_ms + HOUR), 10, 1);
            counters.advance(at_ms);
            let live = (at_ms / 1_000 + 1).min(3_600);
            assert!(
                (live..=live + 3_600 / BINS_PER_TTL).contains(&keys(&counters, at_ms)),
                "at {at_ms}"
            );
            assert!(counters.all_counts().all(|counts| counts.expiring.len() < 140));
        }
        assert!(counters.may_hold_expired(5 * HOUR));
        times.for_each(|at_ms| counters.add(b"b", expiring(at_ms + HOUR), 10, -1));
        assert!(counters.buckets.is_empty() && !counters.may_hold_expired(5 * HOUR));
    }

    #[test]
    fn clock_set_far_back_triggers_a_recount() {
        let mut counters = Counters::default();
        counters.add(b"b", expiring(HOUR), 10, 1);
        counters.advance(9 * HOUR);
        counters.advance(9 * HOUR - 1_000);
        assert!(counters.is_complete());
        counters.advance(0);
        assert!(!counters.is_complete());
    }

    #[test]
    fn bucket_beyond_the_limit_stays_entirely_unnamed() {
        let mut counters = Counters::default();
        let mut add =
            |bucket: usize, sign| counters.add(&bucket.to_be_bytes(), expiring(HOUR), 10, sign);
        (0..=BUCKETS_MAX).for_each(|bucket| add(bucket, 1));
        add(0, -1);
        add(BUCKETS_MAX, 1);
        assert_eq!(
            (counters.buckets.len(), keys(&counters, 0)),
            (BUCKETS_MAX - 1, BUCKETS_MAX as u64 + 1)
        );
        assert!(counters.may_hold(b"any", 0));
        (0..2).for_each(|_| counters.add(&BUCKETS_MAX.to_be_bytes(), expiring(HOUR), 10, -1));
        assert!(!counters.may_hold(b"any", 0));
    }
}
