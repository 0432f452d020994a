//! The local replica as a Paxos acceptor (`kvasir_core::atomic`): votes under the key's lock, and keeps the ceiling on disk.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kvasir_core::atomic::{Promises, Rejected};
use kvasir_core::version::{Ballot, Record, SiblingSet};
use kvasir_storage::{Applied, Change, Durability, OpenError, TableKey};

use super::error::LocalError;
use super::local::{Replica, merge_into};
use crate::peer::Refusal;
use crate::planted::Bug;
use crate::small_files::SmallFiles;

/// Holds the ceiling.
pub const FILE: &str = "rounds";
/// Promises that are kept. Of a hundred rounds in flight, one in three hundred loses its promise to another and is retried.
const PROMISES: usize = 1 << 15;

/// One per process.
pub struct Acceptor {
    replica: Arc<Replica>,
    promises: Arc<Mutex<Promises>>,
    files: SmallFiles,
    /// Held while the ceiling is written.
    raising: tokio::sync::Mutex<()>,
}

fn lock(promises: &Mutex<Promises>) -> MutexGuard<'_, Promises> {
    promises.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Acceptor {
    /// Reads the ceiling. Blocks on the disk.
    ///
    /// # Errors
    /// The file is damaged or unreadable.
    pub fn open(replica: Arc<Replica>, files: SmallFiles) -> Result<Self, OpenError> {
        let stored = files.load(FILE)?.unwrap_or_default();
        let ceiling = stored.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let promises = Arc::new(Mutex::new(Promises::new(ceiling, PROMISES)));
        Ok(Self { replica, promises, files, raising: tokio::sync::Mutex::default() })
    }

    /// A new ballot under this version of a partition's entry.
    pub fn next_ballot(&self, version: u64) -> Ballot {
        Ballot {
            version,
            round: lock(&self.promises).next_round(),
            proposer: self.replica.minter().tag(),
        }
    }

    /// Hears of a round that another node has seen.
    pub fn observe(&self, round: u64) {
        lock(&self.promises).observe(round);
    }

    /// Promises a ballot, and returns the key's encoded set.
    ///
    /// # Errors
    /// [`Refusal::Preempted`], or a failure of the disk.
    pub async fn prepare(&self, key: &TableKey, ballot: Ballot) -> Result<Bytes, Refusal> {
        let vote = self.ballot_box(key, ballot).await?;
        let voted = self.replica.store().update(key, Durability::Memory, move |old| {
            (Change::Keep, vote(old).map(|()| old.map(Bytes::copy_from_slice)))
        });
        let record = voted.await.map_err(LocalError::from)?.out?;
        Ok(self.replica.encoded_set(key, Ok(record))?)
    }

    /// Stores an open proposal that was read under `generation`. The vote counts once the ticket says that it is durable.
    ///
    /// # Errors
    /// As [`Self::prepare`]; nothing was stored.
    pub async fn accept(
        &self,
        key: &TableKey,
        proposal: &Bytes,
        generation: u64,
    ) -> Result<Applied<()>, Refusal> {
        let (ballot, set) = self.admit(proposal)?;
        let vote = self.ballot_box(key, ballot).await?;
        let replica = &self.replica;
        let (minter, own, planted) =
            (replica.minter().clone(), replica.generation().clone(), replica.planted());
        let cleared = replica.incarnation(key.bucket());
        let accept = move |old: Option<&[u8]>| {
            if !own.takes(generation) {
                return Err(Refusal::OldGeneration { generation: own.now() });
            }
            let epoch = old.and_then(Record::incarnation).unwrap_or(0).max(cleared);
            if epoch > set.incarnation() {
                return Err(Refusal::stale(epoch));
            }
            vote(old)?;
            Ok(merge_into(old, &minter, (&set, None), planted)?.1)
        };
        let voted = replica.store().update(key, Durability::Group, move |old| match accept(old) {
            Ok(record) => (record.map_or(Change::Keep, Change::Put), Ok(())),
            Err(why) => (Change::Keep, Err(why)),
        });
        let Applied { out, durable } = voted.await.map_err(LocalError::from)?;
        out.map(|out| Applied { out, durable })
    }

    /// A proposal that could not be committed would block its key, so it is checked now.
    fn admit(&self, proposal: &Bytes) -> Result<(Ballot, SiblingSet), Refusal> {
        let malformed =
            |why: &dyn std::fmt::Display| Refusal::Malformed(format!("proposal: {why}"));
        let set = SiblingSet::decode_shared(proposal).map_err(|error| malformed(&error))?;
        let open =
            set.register().and_then(|register| Some((register.ballot, register.open.as_ref()?)));
        let (ballot, open) = open.ok_or_else(|| malformed(&"it is not open"))?;
        self.replica
            .room()
            .for_set(&SiblingSet::decode_shared(open).map_err(|error| malformed(&error))?)?;
        Ok((ballot, set))
    }

    /// Raises the ceiling if necessary, and returns the vote to cast on the stored record.
    async fn ballot_box(
        &self,
        key: &TableKey,
        ballot: Ballot,
    ) -> Result<impl FnOnce(Option<&[u8]>) -> Result<(), Refusal> + use<>, Refusal> {
        if lock(&self.promises).ceiling_for(ballot.round).is_some() {
            Box::pin(self.raise_ceiling(ballot.round)).await?;
        }
        let (promises, hash, planted) = (self.promises.clone(), key.hash(), self.replica.planted());
        Ok(move |record: Option<&[u8]>| {
            let accepted = record.map(Record::accepted).transpose().map_err(LocalError::from)?;
            match lock(&promises).vote(hash, ballot, accepted.flatten()) {
                Ok(()) => Ok(()),
                Err(_) if planted.is(Bug::IgnorePromises) => Ok(()),
                Err(Rejected::Preempted { round }) => Err(Refusal::Preempted { round }),
                Err(Rejected::AboveCeiling) => {
                    Err(Refusal::WriteFailed("the ceiling of rounds was not raised".to_string()))
                }
            }
        })
    }

    async fn raise_ceiling(&self, round: u64) -> Result<(), Refusal> {
        let _alone = self.raising.lock().await;
        let Some(ceiling) = lock(&self.promises).ceiling_for(round) else { return Ok(()) };
        let stored = self.files.replace(FILE, ceiling.to_be_bytes().to_vec()).await;
        stored.map_err(|error| Refusal::WriteFailed(error.to_string()))?;
        lock(&self.promises).raised(ceiling);
        Ok(())
    }
}
