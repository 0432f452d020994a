//! Completes a scanned key: finds its values, and reads it if the replicas' rows do not suffice.

use kvasir_core::list::{MergedKey, SentRecord, name};
use kvasir_core::version::SiblingSet;

use super::scan::{CHUNK_BYTES, Scanner};
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{GetRequest, Responders};
use crate::coordinator::route::{self, leader};
use crate::replica::LocalError;
use crate::replica::transfer::run_pass;

pub(super) struct ResolvedRow {
    pub key: MergedKey,
    /// Present if values were requested.
    pub set: Option<SiblingSet>,
    /// Present if the key was read.
    pub responders: Option<Responders>,
}

impl Scanner<'_> {
    pub(super) async fn resolve(
        self,
        key: MergedKey,
        sent: Vec<SentRecord>,
        now_ms: u64,
    ) -> Result<ResolvedRow, RequestError> {
        // The record of a collection in the mode `serial` has only a part of its value.
        let needs_leader = self.request.values && key.shape.as_set().versioned_kind().is_some();
        if !key.needs_read && !needs_leader {
            let set = self.sent_values(&key, sent, now_ms).await?;
            if set.is_some() || !self.request.values {
                return Ok(ResolvedRow { key, set, responders: None });
            }
        }
        Box::pin(self.read(key, now_ms)).await
    }

    async fn sent_values(
        self,
        key: &MergedKey,
        sent: Vec<SentRecord>,
        now_ms: u64,
    ) -> Result<Option<SiblingSet>, LocalError> {
        let mut sets = Vec::with_capacity(sent.len());
        for record in sent {
            match record {
                SentRecord::Decoded(set) => sets.push(set),
                SentRecord::Outlined(record) => {
                    let (store, bytes) = (self.worker.replica.store(), record.len());
                    let render =
                        move || SiblingSet::decode_shared(&record).map(|set| set.rendered(now_ms));
                    return Ok(Some(run_pass(store, bytes, render).await??));
                }
            }
        }
        Ok(if sets.is_empty() { None } else { key.shape.with_values(&sets) })
    }

    async fn read(self, key: MergedKey, now_ms: u64) -> Result<ResolvedRow, RequestError> {
        let (bucket, name) = name::split(&self.request.bucket, &key.position.key)
            .ok_or_else(|| RequestError::unexpected_reply(false))?;
        let request = GetRequest {
            bucket,
            key: name,
            r: Some(self.level),
            sloppy: Some(self.sloppy),
            deadline: self.request.deadline,
        };
        let (worker, plan) = (self.worker, self.worker.plan(&request.bucket, &request.key)?);
        let outcome = match plan.has_leader() {
            // A backup must hold nothing that cannot be restored.
            true if self.request.values => {
                leader::get(worker, &plan, request.deadline, worker.collection_max_bytes).await?
            }
            true => {
                let set =
                    worker.read_majority(&request.bucket, &request.key, request.deadline).await?;
                let key = MergedKey { shape: set.shape(), ..key };
                return Ok(ResolvedRow { key, set: None, responders: None });
            }
            false => route::get(worker, request).await?,
        };
        outcome.responders.confirm_absence(self.request.sloppy, outcome.replicas)?;
        let (set, values) = (outcome.set, self.request.values);
        if values && outcome.memory.bytes() > CHUNK_BYTES as usize {
            self.memory.add(set.stored_bytes())?;
        }
        let bytes = if set.is_large() { set.stored_bytes() } else { 0 };
        let describe = move || match set.outline() {
            Some(outline) => (outline, values.then(|| set.rendered(now_ms))),
            None => (set.shape(), values.then_some(set)),
        };
        let (shape, set) = run_pass(self.worker.replica.store(), bytes, describe).await?;
        Ok(ResolvedRow {
            key: MergedKey { shape, ..key },
            set,
            responders: Some(outcome.responders),
        })
    }
}
