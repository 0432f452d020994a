//! The counters of one replica of a partition, which every write updates.
//!
//! A key expires without a write, so keys with a TTL are counted in a histogram by their time of expiry. A record's bin depends
//! on the record alone, so it leaves the bin that it entered.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::report::{BucketUsage, PartitionUsage, Selection};
use crate::ring::{BucketName, Clears, Document, Mode};
use crate::version::{Summary, Visible};

/// Buckets of a partition that are counted by name. Clients can make any number.
pub const BUCKETS_MAX: usize = 2_048;
/// A bin is at most one in so many of the TTL, which is for how long an expired key may still count.
const BINS_PER_TTL: u64 = 64;
const BIN_MIN_MS: u64 = 256;
/// Bins are kept for this long after they expire, in case the clock is set back.
const KEPT_MS: u64 = 60_000;

/// Keys if siblings are kept, and if the last write wins.
type Keys = [i64; 2];

/// One incarnation of one bucket. Signed, because during a recount a record can be removed before it is added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Tally {
    records: i64,
    bytes: i64,
    persistent: Keys,
    /// Records with a value and a TTL, expired or not.
    with_ttl: i64,
    /// By the end of their bin.
    expiring: BTreeMap<u64, Keys>,
}

/// See the module. The order of fields is the stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// With their incarnations, of which there is usually one.
    buckets: BTreeMap<BucketName, Vec<(u64, Tally)>>,
    /// While it exists, no name is added: the bucket may have records in here.
    unnamed: Option<Tally>,
    /// Bins up to this time are gone.
    horizon_ms: u64,
    /// Not all stored records are in it.
    partial: bool,
}

impl Tally {
    fn add(&mut self, summary: Summary, bytes: usize, sign: i64, horizon_ms: u64) {
        self.records += sign;
        self.bytes += sign * bytes as i64;
        self.with_ttl += sign * i64::from(matches!(summary.latest, Visible::Until { .. }));
        for (mode, visible) in [summary.any, summary.latest].into_iter().enumerate() {
            let Visible::Until { expires_ms, ttl_ms } = visible else {
                self.persistent[mode] += sign * i64::from(visible == Visible::Always);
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
    /// For records that are still to be counted.
    pub fn partial() -> Self {
        Self { partial: true, ..Self::default() }
    }

    /// All records have been added.
    pub fn complete(&mut self) {
        self.partial = false;
    }

    pub fn is_complete(&self) -> bool {
        !self.partial
    }

    /// Adds a record of so many bytes with `sign` 1, or removes it with -1.
    pub fn add(&mut self, bucket: &[u8], summary: Summary, bytes: usize, sign: i64) {
        let has_room = self.unnamed.is_none() && self.buckets.len() < BUCKETS_MAX;
        let tallies = match self.buckets.get_mut(bucket) {
            Some(tallies) => tallies,
            None => match BucketName::new(bucket).filter(|_| has_room) {
                Some(name) => self.buckets.entry(name).or_insert(Vec::with_capacity(1)),
                None => {
                    self.unnamed.get_or_insert_default().add(summary, bytes, sign, self.horizon_ms);
                    self.unnamed.take_if(|unnamed| !self.partial && unnamed.is_zero());
                    return;
                }
            },
        };
        let at = tallies
            .iter()
            .position(|(incarnation, _)| *incarnation == summary.incarnation)
            .unwrap_or_else(|| {
                tallies.push((summary.incarnation, Tally::default()));
                tallies.len() - 1
            });
        tallies[at].1.add(summary, bytes, sign, self.horizon_ms);
        if tallies[at].1.is_zero() {
            tallies.remove(at);
            if tallies.is_empty() {
                self.buckets.remove(bucket);
            }
        }
    }

    /// Drops the bins of the past. If the clock was set back beyond those that are left, a recount is needed.
    pub fn advance(&mut self, now_ms: u64) {
        self.partial |= now_ms < self.horizon_ms && self.tallies().next().is_some();
        if now_ms < self.horizon_ms || now_ms.saturating_sub(KEPT_MS) > self.horizon_ms {
            self.horizon_ms = now_ms.saturating_sub(KEPT_MS);
        }
        for tally in
            self.buckets.values_mut().flatten().map(|(_, tally)| tally).chain(&mut self.unnamed)
        {
            tally.expiring.retain(|bin, _| *bin > self.horizon_ms);
        }
    }

    fn tallies(&self) -> impl Iterator<Item = &Tally> {
        self.buckets.values().flatten().map(|(_, tally)| tally).chain(&self.unnamed)
    }

    /// Of all records, cleared ones included; none unless complete.
    pub fn bytes(&self) -> Option<u64> {
        self.is_complete().then(|| self.tallies().map(|tally| tally.bytes.max(0) as u64).sum())
    }

    /// Whether any record may hold an expired value.
    pub fn may_hold_expired(&self, now_ms: u64) -> bool {
        self.partial
            || self
                .tallies()
                .any(|tally| tally.with_ttl > tally.usage(Mode::Redis, now_ms).expiring as i64)
    }

    /// How many records show no value at `now_ms`: deleted and expired keys. None unless complete.
    pub fn dead_records(&self, document: &Document, now_ms: u64) -> Option<u64> {
        let named = self.buckets.iter().flat_map(|(name, tallies)| {
            let mode = document.settings(name.as_bytes()).mode;
            tallies.iter().map(move |(_, tally)| tally.usage(mode, now_ms))
        });
        let unnamed = self.unnamed.iter().map(|tally| tally.usage(document.defaults.mode, now_ms));
        let dead = named.chain(unnamed).map(|usage| usage.records.saturating_sub(usage.keys));
        self.is_complete().then(|| dead.sum())
    }

    /// Whether every record is counted under the name of its bucket.
    pub fn names_all(&self) -> bool {
        !self.partial && self.unnamed.is_none()
    }

    /// Whether there may be a record of this incarnation of the bucket.
    pub fn may_hold(&self, bucket: &[u8], incarnation: u64) -> bool {
        !self.names_all()
            || self.buckets.get(bucket).into_iter().flatten().any(|(of, _)| *of >= incarnation)
    }

    /// The buckets that still have records from before their last clear, and how many.
    pub fn cleared<'a>(
        &'a self,
        clears: &'a Clears,
    ) -> impl Iterator<Item = (&'a BucketName, u64)> {
        self.buckets.iter().filter_map(|(name, tallies)| {
            let current = clears.buckets.get(name)?;
            let records: i64 =
                tallies.iter().filter(|(of, _)| of < current).map(|(_, tally)| tally.records).sum();
            (records > 0).then_some((name, records as u64))
        })
    }

    /// What the selected buckets hold at `now_ms`; none unless complete.
    pub fn usage(
        &self,
        document: &Document,
        selection: &Selection,
        now_ms: u64,
    ) -> Option<PartitionUsage> {
        let one = |(name, tallies): (&BucketName, &Vec<(u64, Tally)>)| {
            let current = document.clears.incarnation(name.as_bytes());
            let (_, tally) = tallies.iter().find(|(incarnation, _)| *incarnation == current)?;
            Some((name.clone(), tally.usage(document.settings(name.as_bytes()).mode, now_ms)))
        };
        let unnamed =
            self.unnamed.as_ref().map(|tally| tally.usage(document.defaults.mode, now_ms));
        self.is_complete().then(|| match selection {
            Selection::Buckets(names) => PartitionUsage {
                buckets: names
                    .iter()
                    .filter_map(|name| one(self.buckets.get_key_value(name)?))
                    .collect(),
                unnamed: unnamed
                    .filter(|_| names.iter().any(|name| !self.buckets.contains_key(name))),
            },
            Selection::Node | Selection::AllBuckets => {
                PartitionUsage { buckets: self.buckets.iter().filter_map(one).collect(), unnamed }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn expiring(expires_ms: u64) -> Summary {
        let visible = Visible::Until { expires_ms, ttl_ms: HOUR };
        Summary { incarnation: 0, any: visible, latest: visible }
    }

    fn keys(counters: &Counters, at_ms: u64) -> u64 {
        counters.tallies().map(|tally| tally.usage(Mode::Redis, at_ms).keys).sum()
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
            assert!(counters.tallies().all(|tally| tally.expiring.len() < 140));
        }
        assert!(counters.may_hold_expired(5 * HOUR));
        times.for_each(|at_ms| counters.add(b"b", expiring(at_ms + HOUR), 10, -1));
        assert!(counters.buckets.is_empty() && !counters.may_hold_expired(5 * HOUR));
    }

    #[test]
    fn a_clock_that_is_set_back_far_asks_for_a_recount() {
        let mut counters = Counters::default();
        counters.add(b"b", expiring(HOUR), 10, 1);
        counters.advance(9 * HOUR);
        counters.advance(9 * HOUR - 1_000);
        assert!(counters.is_complete());
        counters.advance(0);
        assert!(!counters.is_complete());
    }

    #[test]
    fn a_bucket_beyond_the_limit_is_never_counted_by_half() {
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
