//! Finds a key's value in the form that an operation needs: whole, or decoded ([`crate::decoded`]).

use super::engine::Engine;
use crate::decoded::{Decoded, Found};
use crate::error::ReadError;
use crate::key::TableKey;
use crate::locks::shared;
use crate::maintenance::Lane;
use crate::table::ReadMode;
use bytes::Bytes;
use std::sync::Arc;

/// A value up to this size may be part of a larger buffer, which the cache must not keep alive.
const SHARED_VALUE_MAX_BYTES: usize = 64 << 10;

/// What an operation needs of its key's value.
#[derive(Clone, Copy, Default)]
pub(crate) struct Access {
    decoder: Option<Decoder>,
    /// Whether the operation works while the store rejects writes.
    pub is_read: bool,
    /// Whether it takes too long for the caller's thread.
    is_costly: bool,
    /// Whether the last fragment of the value suffices.
    needs_only_end: bool,
}

#[derive(Clone, Copy)]
struct Decoder {
    applies_to: fn(&[u8]) -> bool,
    decode: fn(&Bytes) -> Option<Arc<dyn Decoded>>,
}

impl Access {
    pub fn edit<D: Decoded>(is_costly: bool) -> Self {
        let decode = |value: &Bytes| Some(Arc::new(D::decode(value)?) as Arc<dyn Decoded>);
        Self {
            decoder: Some(Decoder { applies_to: D::applies_to, decode }),
            is_read: false,
            is_costly,
            needs_only_end: false,
        }
    }

    pub fn extend() -> Self {
        Self { needs_only_end: true, ..Self::default() }
    }

    pub fn read<D: Decoded>() -> Self {
        Self { is_read: true, ..Self::edit::<D>(false) }
    }

    fn needs_loading(self, Found { version, decoded }: &Found) -> bool {
        let applies = |(decoder, value): (Decoder, &Bytes)| (decoder.applies_to)(value);
        decoded.is_none()
            && !self.needs_only_end
            && (version.is_fragment()
                || self.decoder.zip(version.value.as_ref()).is_some_and(applies))
    }
}

impl Engine {
    /// Returns the cached form, or else the newest version by itself, which a splice is not.
    /// `None` if that needs the disk.
    #[inline]
    pub(super) fn peek(&self, key: &TableKey, mode: ReadMode) -> Result<Option<Found>, ReadError> {
        match self.decoded.get(key) {
            Some(cached) => self.resolve_cached(key, cached).map(Some),
            None => match self.lookup(key, mode)? {
                Some(version) if version.is_splice() => match mode {
                    ReadMode::CachedOnly => Ok(None),
                    _ => Ok(Some(self.lookup_whole(key, mode)?.into())),
                },
                found => Ok(found.map(Found::from)),
            },
        }
    }

    fn resolve_cached(&self, key: &TableKey, cached: Found) -> Result<Found, ReadError> {
        Ok(Found {
            version: self.state.load().ranges.resolve(key.as_bytes(), cached.version)?,
            ..cached
        })
    }

    /// Returns `None` if the operation must continue on a reader thread.
    #[inline]
    pub(super) fn find_cached(
        &self,
        key: &TableKey,
        access: Access,
    ) -> Result<Option<Found>, ReadError> {
        let found = match access.decoder {
            _ if access.is_costly => None,
            Some(_) => self.peek(key, ReadMode::CachedOnly)?,
            None => self.lookup(key, ReadMode::CachedOnly)?.map(Found::from),
        };
        let is_costly = |decoded: &dyn Decoded| !access.is_read && decoded.is_costly_to_change();
        Ok(found.filter(|found| {
            !access.needs_loading(found) && !found.decoded.as_deref().is_some_and(is_costly)
        }))
    }

    /// Blocks on the disk. The caller holds the key's lock.
    pub(super) fn find_blocking(
        &self,
        key: &TableKey,
        access: Access,
        mode: ReadMode,
    ) -> Result<Found, ReadError> {
        if access.needs_only_end {
            return self.lookup(key, mode)?.map(Found::from).ok_or(ReadError::Abandoned);
        }
        let Some(decoder) = access.decoder else {
            return self.lookup_whole(key, mode).map(Found::from);
        };
        if let Some(cached) = self.decoded.get(key) {
            return self.resolve_cached(key, cached);
        }
        let range_drops = self.decoded.range_drops();
        let mut version = self.lookup_whole(key, mode)?;
        let Some(value) = version.value.as_mut().filter(|value| (decoder.applies_to)(value)) else {
            return Ok(version.into());
        };
        // Decoding takes memory even if the value is in a memtable.
        if mode.forbids(value.len()) {
            return Err(ReadError::OverLimit { bytes: value.len() });
        }
        if value.len() <= SHARED_VALUE_MAX_BYTES {
            *value = Bytes::copy_from_slice(value);
        }
        let found = Found { decoded: (decoder.decode)(value), version };
        self.decoded.count_load();
        // A range drop takes no key locks, and may have removed the value meanwhile.
        let gate = shared(&self.gate);
        if self.decoded.range_drops() != range_drops {
            drop(gate);
            let newest = self.lookup(key, ReadMode::Blocking)?.ok_or(ReadError::Abandoned)?;
            return Ok(if newest.value.is_some() { found } else { newest.into() });
        }
        let evicted = found
            .decoded
            .as_ref()
            .map(|decoded| self.decoded.insert(key, found.clone(), decoded.memory_bytes()));
        drop((gate, evicted));
        Ok(found)
    }

    /// Frees decoded values on a reader thread, since each may have a million allocations.
    #[inline]
    pub(super) fn discard(&self, removed: Vec<Found>) {
        if !removed.is_empty() {
            self.maintenance.submit(Lane::Read, Box::new(move || drop(removed)));
        }
    }
}
