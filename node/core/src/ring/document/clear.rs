//! Clears a bucket of any size with a change of the cluster document.
//!
//! A clear begins a new *incarnation* of the bucket, numbered by the epoch of its document. Every
//! record carries the incarnation in which it was written. Replicas hide earlier incarnations and
//! erase them in the background, so no clock is involved.
//!
//! - A clear raises the routing version of all partitions. A node that has the clear rejects
//!   requests from a node that does not, which then fetches the document and retries.
//! - The client gets its response once the members that may lack the clear are too few to
//!   acknowledge a write.
//! - A Paxos proposal that only a minority accepted can be completed by any later ballot, so a
//!   failed clear could take effect weeks later. A clear must therefore directly follow a document
//!   that *announces* it, and members cancel an unused announcement with an empty change.

use super::names::BucketName;
use super::slot::Slot;
use super::{Document, PartitionEntry};
use crate::quorum::ConsistencyLevel;
use crate::ring::moves::Resize;

impl Document {
    /// Returns the next document, which announces a clear. `nonce` identifies the request.
    #[must_use]
    pub fn with_clear_announced(&self, nonce: u32) -> Self {
        let mut child = self.child();
        (child.clears.announced, child.clears.nonce, child.clears.base) =
            (child.epoch, nonce, self.base_epoch());
        child
    }

    pub fn announces_clear(&self) -> bool {
        self.clears.announced == self.epoch
    }

    /// Returns the next document, with the bucket cleared, provided that this one announces a
    /// clear.
    pub fn with_bucket_cleared(&self, bucket: &BucketName) -> Option<Self> {
        let mut child = self.announces_clear().then(|| self.child())?;
        child.clears.buckets.insert(bucket.clone(), child.epoch);
        Some(child)
    }

    /// Raises the floor of fencing numbers, if the feature level has it.
    #[must_use]
    pub fn with_fence_floor(mut self, floor_us: u64) -> Self {
        if self.feature_level.has_10() {
            self.fence_floor_us = self.fence_floor_us.max(floor_us);
        }
        self
    }

    /// Returns the epoch of the last change other than a clear or its announcement. Reclaim uses it
    /// instead of the epoch, because frequent clears would otherwise invalidate all its batches.
    pub fn base_epoch(&self) -> u64 {
        match self.announces_clear() || self.clears.latest() == self.epoch {
            true => self.clears.base,
            false => self.epoch,
        }
    }

    /// Whether `child` leaves the clears unchanged, or is exactly an announcement or a clear.
    pub(crate) fn allows_clears_of(&self, child: &Self) -> bool {
        let cleared = || child.clears.buckets.iter().find(|(_, epoch)| **epoch == child.epoch);
        let clear = |(bucket, _)| {
            Some(self.with_bucket_cleared(bucket)?.with_fence_floor(child.fence_floor_us))
        };
        child.clears == self.clears
            || *child == self.with_clear_announced(child.clears.nonce)
            || cleared().and_then(clear).as_ref() == Some(child)
    }

    /// The fewest nodes that can acknowledge a write at the bucket's consistency level.
    pub fn min_write_acks(&self, bucket: &[u8]) -> u32 {
        let acks = self.table.iter().map(|entry| self.write_acks(entry, bucket));
        acks.min().unwrap_or(1)
    }

    fn write_acks(&self, entry: &PartitionEntry, bucket: &[u8]) -> u32 {
        // A slot that is being added may be unknown to a coordinator.
        let is_known = |slot: &&Slot| entry.resize != Some(Resize::Adding(slot.owner));
        let sizes = entry.slots.values().map(|slots| slots.iter().filter(is_known).count() as u32);
        let all: u32 = sizes.clone().sum();
        let majorities = sizes.filter(|size| *size > 0).map(ConsistencyLevel::majority);
        match self.settings(bucket).w {
            ConsistencyLevel::One | ConsistencyLevel::LocalOne => 1,
            ConsistencyLevel::Exactly(count) => count,
            ConsistencyLevel::LocalQuorum => majorities.min().unwrap_or(1),
            ConsistencyLevel::EachQuorum => majorities.sum(),
            ConsistencyLevel::Quorum => all / 2 + 1,
            ConsistencyLevel::All => all,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{ClusterId, NodeId};
    use crate::ring::operation::transitions::{IllegalChange, check_child};
    use crate::ring::{
        BucketSettings, Member, MemberState, NewCluster, Partition, Ring, SealedDocument,
        TokenSecret,
    };

    fn first() -> Document {
        let (machine, datacenter, state) = ("m".into(), "dc".into(), MemberState::Active);
        let member = Member {
            machine,
            rack: String::new(),
            zone: String::new(),
            datacenter,
            weight: 1,
            state,
        };
        let cluster = NewCluster {
            members: [(NodeId::from_bytes([1; 16]), member)].into(),
            replication: [("dc".into(), 1)].into(),
            cluster_id: ClusterId::from_bytes([1; 16]),
            cluster_name: "c".into(),
            partition_bits: 0,
            token_secret: TokenSecret([1; 32]),
            seed: 1,
            defaults: BucketSettings::default(),
        };
        Document::first(cluster).unwrap().0
    }

    #[test]
    fn clear_requires_announcement_and_cannot_be_undone() {
        let check = |parent: &Document, child: &Document| {
            check_child(&SealedDocument::new(parent.clone()), &SealedDocument::new(child.clone()))
        };
        let (first, bucket) = (first(), BucketName::new(b"b").unwrap());
        let announced = first.with_clear_announced(7);
        let cleared = announced.with_bucket_cleared(&bucket).unwrap();
        assert_eq!((check(&first, &announced), check(&announced, &cleared)), (Ok(()), Ok(())));
        assert_eq!([b"b", b"c"].map(|name| cleared.clears.incarnation(name)), [3, 0]);
        assert_eq!(announced.child().with_bucket_cleared(&bucket), None);

        let (mut unannounced, mut undone, mut with_other_change) =
            (cleared.child(), cleared.child(), cleared.clone());
        unannounced.clears.buckets.insert(bucket, 4);
        undone.clears.buckets.clear();
        with_other_change.defaults.sloppy = false;
        for (parent, child) in
            [(&cleared, unannounced), (&cleared, undone), (&announced, with_other_change)]
        {
            assert_eq!(check(parent, &child), Err(IllegalChange::Clear));
        }
    }

    #[test]
    fn clear_raises_the_fence_floor_from_level_10_and_nothing_lowers_it() {
        let check = |parent: &Document, child: &Document| {
            check_child(&SealedDocument::new(parent.clone()), &SealedDocument::new(child.clone()))
        };
        for (level, floor_us) in [(9, 0), (10, 70)] {
            let feature_level = crate::ring::FeatureLevel(level);
            let announced = Document { feature_level, ..first() }.with_clear_announced(7);
            let cleared = announced.with_bucket_cleared(&BucketName::new(b"b").unwrap()).unwrap();
            let cleared = cleared.with_fence_floor(70).with_fence_floor(60);
            assert_eq!((cleared.fence_floor_us, check(&announced, &cleared)), (floor_us, Ok(())));
            let other = Document { fence_floor_us: 60, ..cleared.child() };
            assert_eq!(check(&cleared, &other), Err(IllegalChange::Clear));
        }
    }

    #[test]
    fn clears_change_the_routes_but_not_the_base_epoch() {
        let clear = |document: &Document| {
            document
                .with_clear_announced(7)
                .with_bucket_cleared(&BucketName::new(b"b").unwrap())
                .unwrap()
        };
        let twice = clear(&clear(&first()));
        assert_eq!(
            [&twice, &twice.child(), &clear(&twice.child())].map(Document::base_epoch),
            [1, 6, 6]
        );
        let ring = Ring::new(SealedDocument::new(twice.child()));
        assert_eq!(ring.version(Partition { k: 0, index: 0 }).unwrap().0, 5);
        assert!(
            !String::from_utf8(first().canonical()).unwrap().contains("clears"),
            "0.6 could not read it"
        );
    }
}
