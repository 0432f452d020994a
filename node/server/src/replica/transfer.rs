//! Sends and receives records. A large one travels as a [catch-up](catch_up) if the two replicas
//! have a version in common, and is otherwise encoded and decoded on a reader thread.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kvasir_core::collection::catch_up;
use kvasir_core::id::NodeId;
use kvasir_core::version::{CodecError, Digest, Record, SiblingSet, Trailer};
use kvasir_storage::{Store, TableKey};

use super::cached::{CachedKey, INLINE_MAX_BYTES};
use super::error::LocalError;
use super::local::Replica;
use super::lookup::LocalRecord;
use crate::peer::{OFFER_MAX, Refusal};

/// The versions that a request names. A refusal is rare, and names more.
const REQUEST_OFFER: usize = 8;

/// Runs a pass over `bytes` of a large collection.
pub async fn run_pass<T: Send + 'static>(
    store: &Store,
    bytes: usize,
    pass: impl FnOnce() -> T + Send + 'static,
) -> Result<T, LocalError> {
    if bytes > INLINE_MAX_BYTES { Ok(store.compute_on(bytes, pass).await?) } else { Ok(pass()) }
}

/// Converts the sibling set of a record from a scan. Uses the cache, but adds nothing to it.
pub(super) async fn convert_stored<T: Send + 'static>(
    store: &Store,
    (key, stored): (&TableKey, Bytes),
    convert: impl FnOnce(SiblingSet) -> T + Send + 'static,
) -> Result<T, LocalError> {
    let trailer = Trailer::of(&stored);
    let cached = trailer
        .and_then(|trailer| store.decoded::<CachedKey>(key)?.collection.version(&[trailer.digest]));
    let bytes = trailer.map_or(0, |_| stored.len());
    let decode = move || Record::decode_shared(&stored).map(|record| record.set);
    Ok(run_pass(store, bytes, move || cached.map_or_else(decode, Ok).map(convert)).await??)
}

/// Whether a message holds a large collection or its changes, and so needs [`Replica::receive`].
pub fn is_large(message: &[u8]) -> bool {
    SiblingSet::is_encoded_large(message) || catch_up::base(message).is_some()
}

pub fn malformed(error: CodecError) -> Refusal {
    Refusal::Malformed(format!("record: {error}"))
}

fn unknown_base(local: &LocalRecord) -> Refusal {
    Refusal::UnknownBase {
        known: local.cached().map(|one| one.collection.offer(OFFER_MAX)).unwrap_or_default(),
    }
}

/// Encodes a whole record for a peer that probably has the version `base`. Rather than make a long
/// message, this names only the record's digest, which leads to [`Replica::resend`].
pub fn encode_from(base: &SiblingSet, set: &SiblingSet) -> Bytes {
    let digest_only =
        || (set.stored_bytes() > INLINE_MAX_BYTES).then(|| catch_up::encode(set, set))?;
    catch_up::encode(base, set).or_else(digest_only).unwrap_or_else(|| set.encode().into())
}

impl Replica {
    /// Returns the versions of a key from which a peer may send changes.
    pub fn offer(&self, key: &TableKey) -> Vec<Digest> {
        let cached = self.store().decoded::<CachedKey>(key);
        cached.map(|cached| cached.collection.offer(REQUEST_OFFER)).unwrap_or_default()
    }

    /// Like [`Self::offer`], if this node has a mirror of the key.
    pub fn offer_mirror(&self, key: &TableKey) -> Option<Vec<Digest>> {
        Some(self.collections.mirrors.get(key)?.collection.offer(REQUEST_OFFER))
    }

    /// Returns one of the `wanted` versions, from the history of the key's replica or mirror.
    pub fn version(
        &self,
        key: &TableKey,
        cached: Option<&Arc<CachedKey>>,
        wanted: &[Digest],
    ) -> Option<SiblingSet> {
        let own = cached.and_then(|cached| cached.collection.version(wanted));
        own.or_else(|| self.collections.mirrors.get(key)?.collection.version(wanted))
    }

    pub async fn encode_whole(&self, set: SiblingSet) -> Result<Bytes, LocalError> {
        let bytes = if set.is_large() { set.stored_bytes() } else { 0 };
        run_pass(self.store(), bytes, move || set.encode().into()).await
    }

    /// Encodes the local record for a peer that has asked for it whole, or for its changes since
    /// one of the `known` versions.
    pub async fn encode_reply(
        &self,
        local: LocalRecord,
        known: Option<&[Digest]>,
    ) -> Result<Bytes, Refusal> {
        let Some(cached) = local.cached().filter(|cached| cached.set().is_large()) else {
            return Ok(local.into_encoded().map_err(LocalError::from)?);
        };
        let base = known.and_then(|known| cached.collection.version(known));
        match base.and_then(|base| catch_up::encode(&base, cached.set())) {
            Some(changes) => Ok(changes),
            None if known.is_some()
                && cached.set().stored_bytes() > self.collections.threshold_bytes =>
            {
                Err(unknown_base(&local))
            }
            None => Ok(self.encode_whole(cached.set().clone()).await?),
        }
    }

    /// Returns exactly the sibling set that a peer has sent, or refuses with `UnknownBase`.
    pub async fn receive(&self, key: &TableKey, message: Bytes) -> Result<SiblingSet, Refusal> {
        let Some(base) = catch_up::base(&message) else {
            return self.receive_from(key, None, message).await;
        };
        let local = self.load(key).await?;
        let base = self.version(key, local.cached(), &[base]);
        self.receive_from(key, Some(base.ok_or_else(|| unknown_base(&local))?), message).await
    }

    /// Like [`Self::receive`], given the version on which the message builds if it is a catch-up.
    pub async fn receive_from(
        &self,
        key: &TableKey,
        base: Option<SiblingSet>,
        message: Bytes,
    ) -> Result<SiblingSet, Refusal> {
        let (store, bytes) = (self.store(), message.len());
        let set = if let Some(base) = base.filter(|_| catch_up::base(&message).is_some()) {
            self.collections.catch_ups.fetch_add(1, Relaxed);
            run_pass(store, bytes, move || catch_up::apply(base, &message)).await?
        } else if bytes > INLINE_MAX_BYTES && is_large(&message) {
            self.collections.whole_records.fetch_add(1, Relaxed);
            let cached = store.decoded(key).or_else(|| self.collections.mirrors.get(key));
            run_pass(store, bytes, move || {
                let set = SiblingSet::decode_shared(&message)?;
                let set =
                    cached.iter().fold(set, |set, cached| catch_up::rebase(cached.set(), set));
                // The trees remember their hashes, which a worker would otherwise compute.
                set.digest();
                Ok(set)
            })
            .await?
        } else {
            SiblingSet::decode_shared(&message)
        };
        set.map_err(malformed)
    }

    /// Sends `set` again after a peer has refused it, and named the versions that are `known` there.
    pub async fn resend<T>(
        &self,
        (key, peer): (&TableKey, NodeId),
        (set, known): (&SiblingSet, &[Digest]),
        send: impl AsyncFn(Bytes) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let base = self.version(key, self.store().decoded(key).as_ref(), known);
        let attempt = async |base: Option<SiblingSet>| {
            let message = match base {
                Some(base) => catch_up::encode(&base, set)
                    .ok_or(Refusal::UnknownBase { known: Vec::new() })?,
                None => self.encode_whole(set.clone()).await?,
            };
            Ok((send(message).await?, set.clone()))
        };
        Ok(self.with_common_base((key, peer), base, attempt).await?.0)
    }

    /// Runs `attempt` on `base`. If the peer does not know that, runs it on `None`, which stands for
    /// a whole transfer. It returns its result with the record that was transferred.
    ///
    /// All requests for a busy key get here at once when a replica has lagged. Only one transfers
    /// the whole record, and the others then use that as their base. The caller sets a deadline.
    pub async fn with_common_base<T>(
        &self,
        (key, peer): (&TableKey, NodeId),
        mut base: Option<SiblingSet>,
        attempt: impl AsyncFn(Option<SiblingSet>) -> Result<(T, SiblingSet), Refusal>,
    ) -> Result<(T, SiblingSet), Refusal> {
        let transfer = self.collections.transfers.get((key.clone(), peer));
        loop {
            let tried = base.as_ref().map(SiblingSet::digest);
            if base.is_some() {
                match attempt(base).await {
                    Err(Refusal::UnknownBase { .. }) => {}
                    done => return done,
                }
            }
            let mut transferred = transfer.lock().await;
            base = transferred.clone().filter(|set| Some(set.digest()) != tried);
            if base.is_none() {
                return attempt(None).await.inspect(|(_, set)| *transferred = Some(set.clone()));
            }
        }
    }
}
