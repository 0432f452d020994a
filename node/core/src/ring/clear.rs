//! Clearing a bucket by one change of the cluster document, whatever it holds.
//!
//! A clear begins a new *incarnation* of the bucket, numbered by the epoch of its document. Every record names the incarnation
//! that it was written in. Replicas hide earlier ones and erase them in the background, so no clock is involved.
//!
//! - A clear raises the version under which all partitions are routed. A node that knows of it refuses the requests of one that
//!   does not, which then fetches the document and starts over.
//! - The client is answered once the members that may not know of it are too few to acknowledge a write.
//! - A proposal that only a minority accepted can be completed by any later ballot, even weeks later. So a clear must directly
//!   follow an *announcement*, and members end an announcement that stays open with an empty change.

use super::document::Document;
use super::names::BucketName;
use crate::quorum::Level;

impl Document {
    /// The child that lets a clear follow. `nonce` tells it from that of any other request.
    #[must_use]
    pub fn announcing_clear(&self, nonce: u32) -> Self {
        let mut child = self.child();
        (child.clears.announced, child.clears.nonce, child.clears.base) =
            (child.epoch, nonce, self.base_epoch());
        child
    }

    pub fn announces_clear(&self) -> bool {
        self.clears.announced == self.epoch
    }

    /// The child in which the bucket is empty; none unless this document announces it.
    pub fn clearing(&self, bucket: &BucketName) -> Option<Self> {
        let mut child = self.announces_clear().then(|| self.child())?;
        child.clears.buckets.insert(bucket.clone(), child.epoch);
        Some(child)
    }

    /// The epoch since which nothing but clears has changed. Reclaim goes by it, or frequent clears would abort all its batches.
    pub fn base_epoch(&self) -> u64 {
        match self.announces_clear() || self.clears.latest() == self.epoch {
            true => self.clears.base,
            false => self.epoch,
        }
    }

    /// Whether the child leaves the clears alone, or is one of the two steps above and nothing else.
    pub(super) fn allows_clears_of(&self, child: &Self) -> bool {
        let cleared = || child.clears.buckets.iter().find(|(_, epoch)| **epoch == child.epoch);
        child.clears == self.clears
            || *child == self.announcing_clear(child.clears.nonce)
            || cleared().and_then(|(bucket, _)| self.clearing(bucket)).as_ref() == Some(child)
    }

    /// The fewest nodes that can acknowledge a write at the bucket's consistency level.
    pub fn fewest_writers(&self, bucket: &[u8]) -> u32 {
        let all: u32 = self.replication.values().sum();
        let majorities = self.replication.values().map(|replicas| replicas / 2 + 1);
        match self.settings(bucket).w {
            Level::One | Level::LocalOne => 1,
            Level::Exactly(count) => count,
            Level::LocalQuorum => majorities.min().unwrap_or(1),
            Level::EachQuorum => majorities.sum(),
            Level::Quorum => all / 2 + 1,
            Level::All => all,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{ClusterId, NodeId};
    use crate::ring::transitions::{IllegalChange, legal_child};
    use crate::ring::{
        BucketSettings, Member, MemberState, NewCluster, Partition, Ring, Sealed, TokenSecret,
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
    fn a_clear_follows_its_announcement_and_is_never_undone() {
        let judge = |parent: &Document, child: &Document| {
            legal_child(&Sealed::new(parent.clone()), &Sealed::new(child.clone()))
        };
        let (first, bucket) = (first(), BucketName::new(b"b").unwrap());
        let announced = first.announcing_clear(7);
        let cleared = announced.clearing(&bucket).unwrap();
        assert_eq!((judge(&first, &announced), judge(&announced, &cleared)), (Ok(()), Ok(())));
        assert_eq!([b"b", b"c"].map(|name| cleared.clears.incarnation(name)), [3, 0]);
        assert_eq!(announced.child().clearing(&bucket), None);

        let (mut unannounced, mut undone, mut more) =
            (cleared.child(), cleared.child(), cleared.clone());
        unannounced.clears.buckets.insert(bucket, 4);
        undone.clears.buckets.clear();
        more.defaults.sloppy = false;
        for (parent, child) in [(&cleared, unannounced), (&cleared, undone), (&announced, more)] {
            assert_eq!(judge(parent, &child), Err(IllegalChange::Clear));
        }
    }

    #[test]
    fn clears_change_the_routes_but_not_the_base_epoch() {
        let clear = |document: &Document| {
            document.announcing_clear(7).clearing(&BucketName::new(b"b").unwrap()).unwrap()
        };
        let twice = clear(&clear(&first()));
        assert_eq!(
            [&twice, &twice.child(), &clear(&twice.child())].map(Document::base_epoch),
            [1, 6, 6]
        );
        let ring = Ring::new(Sealed::new(twice.child()));
        assert_eq!(ring.version(Partition { k: 0, index: 0 }).unwrap().0, 5);
        assert!(
            !String::from_utf8(first().canonical()).unwrap().contains("clears"),
            "0.6 could not read it"
        );
    }
}
