//! The local replica as a Paxos acceptor (`kvasir_core::atomic`), which votes under the key's lock.
//!
//! Promises are kept in memory. Only the *ceiling*, an upper bound on all promised rounds, is
//! stored on disk, so that a restarted node cannot break a promise.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::atomic::{Promises, VoteRejection};
use kvasir_core::version::{Ballot, Record, SiblingSet};
use kvasir_storage::{Applied, Durability, OpenError, Stored, TableKey};
use tokio::time::Instant;

use super::cached::{CachedKey, OldRecord};
use super::disk_space::{IfNoRoom, adds_data};
use super::error::LocalError;
use super::local::{Replica, into_edit, merge_into};
use super::lookup::LocalRecord;
use crate::peer::Refusal;
use crate::planted::{Bug, is_planted};
use crate::small_files::SmallFiles;

/// The file that stores the ceiling.
pub const FILE: &str = "rounds";
/// Size of the promise table. A round is retried if eight keys of its set, which usually takes
/// thousands of keys, evict its promise before its accept arrives.
const PROMISE_SLOTS: usize = 1 << 15;
/// How long an accept waits on a full disk for the flush of earlier ones.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(3);

/// The Paxos acceptor; one per process.
pub struct Acceptor {
    replica: Arc<Replica>,
    promises: Arc<Mutex<Promises>>,
    files: SmallFiles,
    /// Held while the ceiling is written.
    ceiling_lock: tokio::sync::Mutex<()>,
}

fn lock(promises: &Mutex<Promises>) -> MutexGuard<'_, Promises> {
    promises.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Acceptor {
    /// Loads the ceiling, blocking on the disk. Fails if the file is corrupt or unreadable.
    pub fn open(replica: Arc<Replica>, files: SmallFiles) -> Result<Self, OpenError> {
        let stored = files.load(FILE)?.unwrap_or_default();
        let ceiling = stored.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let promises = Arc::new(Mutex::new(Promises::new(ceiling, PROMISE_SLOTS)));
        Ok(Self { replica, promises, files, ceiling_lock: tokio::sync::Mutex::default() })
    }

    /// Returns a new ballot for a partition whose entry in the cluster document has this `version`.
    pub fn next_ballot(&self, version: u64) -> Ballot {
        Ballot {
            version,
            round: lock(&self.promises).next_round(),
            proposer: self.replica.dot_allocator().tag(),
        }
    }

    /// Records a round that another node has seen, so that later ballots exceed it.
    pub fn observe(&self, round: u64) {
        lock(&self.promises).observe(round);
    }

    /// Promises `ballot` and returns the key's record. May fail with `Preempted`.
    pub async fn prepare(&self, key: &TableKey, ballot: Ballot) -> Result<LocalRecord, Refusal> {
        let vote = self.prepare_vote(key, ballot).await?;
        let promise = move |bytes: Option<&Bytes>, decoded: Option<Arc<CachedKey>>| {
            let voted = vote(OldRecord { bytes, cached: decoded.as_deref() });
            into_edit(voted.map(|()| (None, bytes.cloned().map(|bytes| Stored { bytes, decoded }))))
        };
        let voted = self.replica.store().edit(key, Durability::Memory, false, promise);
        let record = voted.await.map_err(LocalError::from)?.out?;
        Ok(self.replica.local_record(key, Ok(record))?)
    }

    /// Accepts a proposal that is based on a read in reclaim generation `generation`. The vote
    /// counts only once the returned `durable` future resolves. On error, nothing was stored.
    pub async fn accept(
        &self,
        key: &TableKey,
        proposal: SiblingSet,
        generation: u64,
    ) -> Result<Applied<()>, Refusal> {
        let is_costly = self.replica.is_costly_to_merge(key, &proposal);
        // A large collection is proposed in its committed form, which is close to the local one.
        let set = if proposal.is_large() { proposal.into_open() } else { proposal };
        let (mut deadline, mut bytes) = (None, 0);
        loop {
            match self.try_accept(key, (set.clone(), is_costly), generation).await {
                Ok(Applied { out: None, durable }) => return Ok(Applied { out: (), durable }),
                Ok(Applied { out: Some(needed), .. }) => bytes = needed,
                // The log may be out of space for a moment, until an earlier vote is flushed.
                Err(Refusal::DiskFull) if deadline.is_some() => {}
                Err(refusal) => return Err(refusal),
            }
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + ROOM_WAIT_MAX);
            if !Box::pin(self.replica.disk_reserve().wait_for_turn(bytes, deadline)).await {
                return Err(Refusal::DiskFull);
            }
        }
    }

    /// Stores the vote, or stores nothing and returns the bytes for which the disk has no room.
    async fn try_accept(
        &self,
        key: &TableKey,
        (set, is_costly): (SiblingSet, bool),
        generation: u64,
    ) -> Result<Applied<Option<u64>>, Refusal> {
        let Some((register, proposal)) = set.register().zip(set.proposal()) else {
            return Err(Refusal::Malformed("proposal: it is not open".to_string()));
        };
        let (ballot, space) = (register.ballot, self.replica.disk_reserve().check_set(proposal));
        let vote = self.prepare_vote(key, ballot).await?;
        let replica = &self.replica;
        let (dots, own_generation) =
            (replica.dot_allocator().clone(), replica.generation().clone());
        let bucket_incarnation = replica.incarnation(key.bucket());
        let (owned, is_stored_as_fragment) = (replica.clone(), replica.votes_in_fragment(proposal));
        let accept = move |old: OldRecord<'_>| {
            if !own_generation.accepts(generation) {
                return Err(Refusal::OldGeneration { generation: own_generation.current() });
            }
            let epoch = old
                .bytes
                .and_then(|bytes| Record::incarnation(bytes))
                .unwrap_or(0)
                .max(bucket_incarnation);
            if epoch > set.incarnation() {
                return Err(Refusal::stale(epoch));
            }
            // A proposal that is accepted but cannot be committed would block its key.
            if let Err(error) = space
                && !set.proposal().is_some_and(|proposal| old.has_values_of(proposal))
            {
                return Err(error.into());
            }
            vote(old)?;
            let (record, changed) = merge_into(old, &dots, (&set, None))?;
            let is_new =
                || set.proposal().is_some_and(|new| adds_data(new) && !old.has_values_of(new));
            let admit = || match is_stored_as_fragment {
                true => owned.disk_reserve().admit_delete_vote((old, &record)),
                false => owned.disk_reserve().admit_record((old, &record), IfNoRoom::Waits, is_new),
            };
            match changed.then(admit).transpose() {
                Err(LocalError::NoRoomToRewrite { bytes }) => Ok((None, Some(bytes))),
                edit => Ok((edit?, None)),
            }
        };
        let voted =
            replica.store().edit(key, Durability::Group, is_costly, move |bytes, cached| {
                into_edit(accept(OldRecord { bytes, cached: cached.as_deref() }))
            });
        let Applied { out, durable } = voted.await.map_err(LocalError::from)?;
        out.map(|out| Applied { out, durable })
    }

    /// Raises the ceiling if necessary, and returns a closure that votes on the stored record.
    async fn prepare_vote(
        &self,
        key: &TableKey,
        ballot: Ballot,
    ) -> Result<impl FnOnce(OldRecord<'_>) -> Result<(), Refusal> + use<>, Refusal> {
        if lock(&self.promises).ceiling_for(ballot.round).is_some() {
            Box::pin(self.raise_ceiling(ballot.round)).await?;
        }
        let (promises, hash) = (self.promises.clone(), key.hash());
        Ok(move |old: OldRecord<'_>| {
            let accepted = match (old.cached, old.bytes) {
                (Some(cached), _) => cached.set().register().map(|register| register.ballot),
                (None, Some(bytes)) => Record::accepted_ballot(bytes).map_err(LocalError::from)?,
                (None, None) => None,
            };
            match lock(&promises).vote(hash, ballot, accepted) {
                Ok(()) => Ok(()),
                Err(_) if is_planted(Bug::IgnorePromises) => Ok(()),
                Err(VoteRejection::Preempted { round }) => Err(Refusal::Preempted { round }),
                Err(VoteRejection::AboveCeiling) => {
                    Err(Refusal::WriteFailed("the ceiling of rounds was not raised".to_string()))
                }
            }
        })
    }

    async fn raise_ceiling(&self, round: u64) -> Result<(), Refusal> {
        let _guard = self.ceiling_lock.lock().await;
        let Some(ceiling) = lock(&self.promises).ceiling_for(round) else { return Ok(()) };
        let stored = self.files.replace(FILE, ceiling.to_be_bytes().to_vec()).await;
        stored.map_err(|error| Refusal::WriteFailed(error.to_string()))?;
        lock(&self.promises).set_durable_ceiling(ceiling);
        Ok(())
    }
}
