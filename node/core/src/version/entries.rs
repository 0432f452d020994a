//! The entries of a record, each encoded by itself, and the digest of a large collection.
//!
//! That digest must follow a change without a pass over the record. Each of the record's maps
//! therefore contributes the *sum* of its entries' hashes, which its subtrees remember. The sum does
//! not depend on the shape of the tree, and so not on the order of the changes.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::codec::table::{put_counter, read_counter};
use super::codec::{Digest, ORDERED_VERSION, put_sibling};
use super::counter::Counter;
use super::dot::{Actor, Dot};
use super::list_items::{ItemTree, ListItems};
use super::reader::{CodecError, Reader, put_actor, put_bytes, put_dot, put_number};
use super::set::SiblingSet;
use super::sibling::{Payload, Sibling};
use super::sorted::SortedMap;
use super::timeline::{LaneTimes, TtlDetails};

/// The key or value of an entry. A map nested in it is not part of its encoding.
pub(super) trait EntryPart: Clone + PartialEq {
    fn put(&self, out: &mut Vec<u8>);

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError>;

    /// Returns the [`hash_sum`] of the nested map, if there is one.
    fn nested_sum(&self) -> Option<u128> {
        None
    }
}

pub(super) fn hash_sum<K: EntryPart, V: EntryPart, S>(map: &SortedMap<K, V, S>) -> u128 {
    let mut bytes = Vec::new();
    map.hash_sum(|key, value| {
        bytes.clear();
        bytes.reserve(128);
        key.put(&mut bytes);
        value.put(&mut bytes);
        value.nested_sum().into_iter().for_each(|sum| bytes.extend(sum.to_be_bytes()));
        xxh3_128(&bytes)
    })
}

impl SiblingSet {
    /// Appends all that is not in a map or the proposal.
    pub(super) fn put_scalars(&self, out: &mut Vec<u8>) {
        let flags = [self.is_large(), self.register().is_some(), self.has_open_proposal()];
        out.push(flags.iter().rev().fold(0, |bits, flag| bits << 1 | u8::from(*flag)));
        put_number(out, self.incarnation());
        self.timeline().put_head(out);
        self.register().into_iter().for_each(|register| register.encode_into(out, None));
    }

    pub(crate) fn entry_digest(&self) -> Digest {
        let sums = [
            hash_sum(&self.context.vector),
            hash_sum(&self.context.cloud),
            hash_sum(&self.siblings),
            hash_sum(self.increments.map()),
            hash_sum(&self.timeline().lanes),
            hash_sum(&self.timeline().ttls),
        ];
        let mut bytes = Vec::with_capacity(256);
        bytes.extend(sums.map(u128::to_be_bytes).as_flattened());
        self.put_scalars(&mut bytes);
        self.proposal().into_iter().for_each(|proposal| bytes.extend(proposal.entry_digest().0));
        Digest(xxh3_128(&bytes).to_be_bytes())
    }

    /// Verifies the result of patches.
    pub(crate) fn check_digest(&self, expected: &[u8]) -> Result<(), CodecError> {
        let mismatch = CodecError::NotCanonical("a large collection does not match its digest");
        (self.entry_digest().0 == expected).then_some(()).ok_or(mismatch)
    }
}

impl EntryPart for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        put_number(out, *self);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        reader.number("a count")
    }
}

impl EntryPart for i64 {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.to_be_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(reader.fixed("a position")? as i64)
    }
}

impl EntryPart for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        reader.value("an item")
    }
}

impl EntryPart for Actor {
    fn put(&self, out: &mut Vec<u8>) {
        put_actor(out, self);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        reader.actor()
    }
}

impl EntryPart for Dot {
    fn put(&self, out: &mut Vec<u8>) {
        put_dot(out, self);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        reader.dot()
    }
}

impl EntryPart for (u64, Counter) {
    fn put(&self, out: &mut Vec<u8>) {
        put_number(out, self.0);
        put_counter(out, &self.1);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok((reader.number("a count")?, read_counter(reader)?))
    }
}

impl EntryPart for LaneTimes {
    fn put(&self, out: &mut Vec<u8>) {
        put_number(out, self.written_ms);
        put_number(out, self.expired_count);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self { written_ms: reader.number("a time")?, expired_count: reader.number("a count")? })
    }
}

impl EntryPart for TtlDetails {
    fn put(&self, out: &mut Vec<u8>) {
        put_number(out, self.since_ms.map_or(0, |ms| ms + 1));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self { since_ms: reader.number("a time")?.checked_sub(1), ..Self::default() })
    }

    fn nested_sum(&self) -> Option<u128> {
        Some(hash_sum(&self.seen))
    }
}

impl EntryPart for Sibling {
    fn put(&self, out: &mut Vec<u8>) {
        let Payload::List { items: ListItems::Positioned(_), keeps_ttl } = self.payload else {
            return put_sibling(out, self);
        };
        let payload = Payload::List { items: ListItems::Positioned(ItemTree::new()), keeps_ttl };
        put_sibling(out, &Self { payload, ..*self });
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        reader.sibling(ORDERED_VERSION)
    }

    fn nested_sum(&self) -> Option<u128> {
        self.payload.positioned_items().map(hash_sum)
    }
}
