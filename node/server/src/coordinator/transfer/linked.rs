//! Runs the commands of a transaction on keys that its renames, copies and pops link.
//!
//! It locks and reads all keys, and then works in memory at one fixed time. Each destination is
//! stored before the next transfer, and the other keys at the end. So a value is never only in
//! memory, even when two keys are swapped through a third.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::pin;

use futures_util::TryStreamExt;
use kvasir_core::redis::{KeyCommand, KeyOp, OpResult};
use tokio::time::Instant;

use super::content::Snapshot;
use super::exclusive::Exclusive;
use super::held::HeldKey;
use crate::coordinator::request::InlineVec;
use crate::coordinator::request::batch::run_concurrently;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::transfer::{
    KeyName, LinkedRequest, LinkedResult, LinkedStep, TransferError, TransferOutcome,
    TransferRequest,
};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::memory::{Reservation, no_memory};

const KEYS_MAX: usize = 4_096;
/// Limit on the keys in memory and the results.
const MEMORY_MAX_BYTES: usize = 128 << 20;
const ATTEMPTS_MAX: usize = 4;

pub(crate) async fn run(
    worker: &Worker,
    request: LinkedRequest,
) -> Result<Vec<LinkedResult>, TransferError> {
    let names = request.steps.iter().flat_map(keys_of);
    let (names, mut locks) = (&Vec::from_iter(BTreeSet::from_iter(names)), Vec::new());
    if names.len() > KEYS_MAX {
        return Err(too_large());
    }
    // Once the commands have run, their results are kept whatever their size.
    if worker.serial.memory.is_backed_up() {
        return Err(no_memory().into());
    }
    for name in names {
        locks.push(Exclusive::acquire(worker, name, request.timeout).await?);
    }
    let (memory, mut needed) = (&mut worker.serial.memory.transfers.reservation(), 0);
    for lock in &locks {
        needed += lock.local_bytes().await;
    }
    for _ in 0..ATTEMPTS_MAX {
        memory.wait_for(needed, Instant::now() + request.timeout).await?;
        let (keys, lacks_memory) = Default::default();
        let mut attempt =
            Attempt { worker, keys, bytes: 0, memory, lacks_memory, has_stored: false };
        match attempt.run((names, &locks), &request.steps).await {
            Err(cause) if attempt.has_stored => {
                return Err(TransferError::Unfinished(cause.into()));
            }
            // With the whole pool, the next attempt cannot lack memory.
            Err(_) if attempt.lacks_memory => needed = MEMORY_MAX_BYTES,
            // A lease was lost, or the database was flushed.
            Err(TransferError::Contended | TransferError::Request(RequestError::Moved { .. })) => {}
            done => return done,
        }
    }
    Err(TransferError::Contended)
}

fn keys_of(step: &LinkedStep) -> [&KeyName; 2] {
    match step {
        LinkedStep::Command(name, _) | LinkedStep::Alternative(_, name, _) => [name, name],
        LinkedStep::Transfer(transfer) => [&transfer.source, &transfer.destination],
    }
}

fn too_large() -> TransferError {
    let reason = format!(
        "the keys that RENAME, COPY or pops link in this transaction exceed {KEYS_MAX} keys or {} \
         MiB. try: several transactions",
        MEMORY_MAX_BYTES >> 20
    );
    RequestError::BadValue { reason }.into()
}

struct Attempt<'a, 'pool> {
    worker: &'a Worker,
    keys: BTreeMap<KeyName, HeldKey<'a>>,
    bytes: usize,
    memory: &'a mut Reservation<'pool>,
    lacks_memory: bool,
    has_stored: bool,
}

impl<'a> Attempt<'a, '_> {
    async fn run(
        &mut self,
        (names, locks): (&[&KeyName], &'a [Exclusive<'a>]),
        steps: &[LinkedStep],
    ) -> Result<Vec<LinkedResult>, TransferError> {
        let now_us = self.worker.replica.key_now_us();
        let mut reads = pin!(run_concurrently(locks, |lock| HeldKey::read(lock, now_us)));
        while let Some(key) = reads.try_next().await? {
            self.reserve(key.bytes())?;
            self.keys.insert(names[self.keys.len()].clone(), key);
        }
        let uses =
            steps.iter().zip(0..).flat_map(|(step, at)| keys_of(step).map(|name| (name, at)));
        let last_use = HashMap::<_, usize>::from_iter(uses);
        let (mut results, mut last_transfer, mut decided) = (Vec::new(), None, None);
        for part in steps.split_inclusive(|step| !matches!(step, LinkedStep::Command(..))) {
            results.extend(self.run_commands(part).await?.into_values().map(LinkedResult::Command));
            if let Some(LinkedStep::Alternative(group, name, command)) = part.last() {
                let mut result = OpResult::default();
                if decided != Some(group) {
                    result = self.run_on(name, [command.clone()]).await?.remove(0);
                    decided = result.was_present().then_some(group);
                }
                self.reserve(result.bytes())?;
                results.push(LinkedResult::Command(result));
            } else if let Some(LinkedStep::Transfer(transfer)) = part.last() {
                if let Some(previous) = last_transfer.replace(transfer) {
                    self.store(&previous.destination).await?;
                    let is_done = |name: &KeyName, key: &HeldKey<'_>| {
                        last_use[name] < results.len() && !key.is_changed()
                    };
                    for name in [&previous.source, &previous.destination] {
                        if self.keys.get(name).is_some_and(|key| is_done(name, key)) {
                            self.bytes -= self.keys.remove(name).map_or(0, |key| key.bytes());
                        }
                    }
                }
                results.push(LinkedResult::Transfer(match self.transfer(transfer).await {
                    Err(TransferError::TooLarge(error)) => Err(error),
                    outcome => Ok(outcome?),
                }));
            }
        }
        for name in last_transfer.map(|transfer| &transfer.destination).iter().chain(names) {
            self.store(name).await?;
        }
        Ok(results)
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), TransferError> {
        self.bytes += bytes;
        if self.bytes > MEMORY_MAX_BYTES {
            return Err(too_large());
        }
        // Once a key is stored, the transaction cannot start over.
        self.lacks_memory = !self.memory.try_grow(self.bytes) && !self.has_stored;
        if self.lacks_memory { Err(no_memory().into()) } else { Ok(()) }
    }

    /// Runs the commands among `steps` key by key, and returns their results by position.
    async fn run_commands(
        &mut self,
        steps: &[LinkedStep],
    ) -> Result<BTreeMap<usize, OpResult>, TransferError> {
        let mut by_key = BTreeMap::<_, (Vec<_>, InlineVec<_>)>::new();
        for (position, step) in steps.iter().enumerate() {
            if let LinkedStep::Command(name, command) = step {
                by_key.entry(name).or_default().extend([(position, command.clone())]);
            }
        }
        let mut all = BTreeMap::new();
        for (name, (positions, commands)) in by_key {
            let results = self.run_on(name, commands).await?;
            self.reserve(results.iter().map(OpResult::bytes).sum())?;
            all.extend(positions.into_iter().zip(results));
        }
        Ok(all)
    }

    async fn run_on(
        &mut self,
        name: &KeyName,
        commands: impl IntoIterator<Item = KeyCommand>,
    ) -> Result<InlineVec<OpResult>, TransferError> {
        let key = self.keys.get_mut(name).expect("a key is held until its last use");
        self.bytes -= key.bytes();
        let results = key.run(self.worker, commands.into_iter().collect()).await?;
        let bytes = key.bytes();
        self.reserve(bytes).map(|()| results)
    }

    async fn transfer(
        &mut self,
        transfer: &TransferRequest,
    ) -> Result<TransferOutcome, TransferError> {
        let TransferRequest { source, destination, .. } = transfer;
        let snapshot = Snapshot::from_results(self.run_on(source, Snapshot::commands(true)).await?);
        let Some(content) = snapshot.content else { return Ok(TransferOutcome::NoSource) };
        let exists =
            self.run_on(destination, [KeyCommand::from(KeyOp::Get)]).await?[0].was_present();
        if source == destination || (exists && !transfer.replaces) {
            return Ok(TransferOutcome::Exists);
        }
        content.check_limits(self.worker.key_limits())?;
        self.run_on(destination, content.commands()).await?;
        if transfer.deletes_source {
            self.run_on(source, [KeyCommand::from(KeyOp::Delete)]).await?;
        }
        Ok(TransferOutcome::Done)
    }

    async fn store(&mut self, name: &KeyName) -> Result<(), TransferError> {
        if let Some(key) = self.keys.get_mut(name) {
            self.has_stored |= key.store().await?;
        }
        Ok(())
    }
}
