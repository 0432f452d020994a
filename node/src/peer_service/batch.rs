//! Batched peer requests: all keys of a frame are served under the cluster document that both nodes
//! use, or none is.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kvasir_core::ring::Durability;
use kvasir_storage::key::TableKey;

use super::{Handler, Sent, not_formed, set_of};
use crate::peer::{Many, Offer, Refusal, Reply, Told};
use crate::replica::{Hashing, Pass, local};

impl Handler {
    /// Leave to work on these keys, which this node must own as they are.
    fn enter_many<T>(&self, keys: &Many<T>) -> Result<(Vec<TableKey>, Pass), Refusal> {
        let views = &self.coordinate.views;
        let epoch = || views.load().epoch();
        let (view, pass) = views.enter_all().ok_or_else(|| Refusal::stale(epoch()))?;
        let ring = &view.formed.as_ref().ok_or_else(not_formed)?.ring;
        if ring.hash().0 != keys.document {
            return Err(Refusal::stale(ring.epoch()));
        }
        let own = |(key, _): &(Bytes, T)| {
            let (hash, partition) = ring.locate(&keys.bucket, key);
            let mut seats = ring.seats(partition).iter();
            let owns = seats.any(|s| s.reader == Some(view.me) && s.writers[..] == [view.me]);
            owns.then(|| TableKey::new(hash, &keys.bucket, key))
        };
        let own: Option<Vec<TableKey>> = keys.keys.iter().map(own).collect();
        let own = own.ok_or_else(|| Refusal::NotOwner { epoch: ring.epoch() })?;
        Ok((own, pass))
    }

    /// The digest of what is held under each key.
    pub(super) async fn digests(
        &self,
        keys: &Many<()>,
        hash: Hashing<'_>,
    ) -> Result<Reply, Refusal> {
        let (keys, _pass) = self.enter_many(keys)?;
        self.read_digests(&keys, vec![None; keys.len()], hash).await
    }

    /// Reads the keys whose digests are not `known`.
    async fn read_digests(
        &self,
        keys: &[TableKey],
        mut known: Vec<Option<[u8; 16]>>,
        hash: Hashing<'_>,
    ) -> Result<Reply, Refusal> {
        let replica = &self.coordinate.replica;
        let unknown = keys.iter().enumerate().filter(|(at, _)| known[*at].is_none());
        replica.store().prefetch(unknown.clone().map(|(_, key)| key));
        let reading: Vec<_> = unknown.map(|(at, key)| (at, replica.store().get(key))).collect();
        for (at, read) in reading {
            known[at] = replica.digest(&keys[at], read.await, hash)?;
        }
        Ok(Reply::Digests(known))
    }

    /// The same by the keyed hash, whose key is the same in every document of a cluster.
    pub(super) async fn keyed_digests(&self, keys: &Many<()>) -> Result<Reply, Refusal> {
        let formed = self.coordinate.views.load().formed.clone().ok_or_else(not_formed)?;
        self.digests(keys, Hashing::Keyed(&formed.tree_key)).await
    }

    /// The same without reading the keys whose leaves are those that were offered.
    pub(super) async fn digests_by_leaves(
        &self,
        offers: &Many<Option<Offer>>,
    ) -> Result<Reply, Refusal> {
        let formed = self.coordinate.views.load().formed.clone().ok_or_else(not_formed)?;
        let (keys, _pass) = self.enter_many(offers)?;
        let replica = &self.coordinate.replica;
        let same = |((_, offer), own): (&(Bytes, Option<Offer>), _)| {
            offer.filter(|offer| Some(offer.leaf) == own).map(|offer| offer.digest)
        };
        let known: Vec<_> =
            offers.keys.iter().zip(replica.tree_leaves(keys.iter())).map(same).collect();
        replica.trees().spared.fetch_add(known.iter().flatten().count() as u64, Relaxed);
        self.read_digests(&keys, known, Hashing::Keyed(&formed.tree_key)).await
    }

    /// Merges a set into the record of each key, and answers once all of them are as durable as was asked.
    pub(super) async fn apply_all(
        &self,
        sent: Sent,
        sets: &Many<Bytes>,
        durability: Durability,
    ) -> Result<Reply, Refusal> {
        let (keys, pass) = self.enter_many(sets)?;
        self.listed(sent.from)?;
        let replica = &self.coordinate.replica;
        replica.prefetch(keys.iter());
        // All are begun first, since old records may have to be fetched from the disk.
        let begin = |(key, (_, set)): (_, &(Bytes, Bytes))| {
            set_of(set).map(|set| replica.begin_apply(key, set, sent.stamp, durability))
        };
        let begun: Vec<_> = keys.iter().zip(&sets.keys).map(begin).collect();
        let mut applied = Vec::with_capacity(begun.len());
        for one in begun {
            applied.push(match one {
                Ok(ticket) => local::applied(ticket.await).map_err(Refusal::from),
                Err(why) => Err(why),
            });
        }
        drop(pass);
        let mut told = Vec::with_capacity(applied.len());
        for one in applied {
            told.push(match one {
                Ok(applied) => match applied.durable.await {
                    Ok(()) => Told::from(Ok(applied.out)),
                    Err(error) => Told::Refused(Refusal::Unknown(error.to_string())),
                },
                Err(why) => Told::Refused(why),
            });
        }
        Ok(Reply::AppliedAll(told))
    }
}
