//! Key comparison for anti-entropy: lists this replica's keys as digests, and finds the records
//! that another replica lacks.
//!
//! Each response is bounded in keys read and bytes returned. Tombstones that all owners have agreed
//! to erase are neither listed nor sent, because an owner that has already erased one would get it
//! back.

use bytes::Bytes;
use kvasir_core::merkle::respond::DigestMatcher;
use kvasir_core::merkle::{KeyRecord, KeySpan, MerkleReply, PAGE_BYTES, RangeDigests, SpanListing};
use kvasir_storage::{Snapshot, TableKey};
use serde::{Serialize, de::DeserializeOwned};

use super::error::LocalError;
use super::local::Replica;
use super::merkle_tree::scan;
use super::transfer::convert_stored;

/// Maximum keys and value bytes per read.
const SCAN_CHUNK: (usize, usize) = (512, 1 << 20);
/// Size at which the records that wait to be sent to a peer are enough.
const READ_BYTES: usize = 1 << 20;
/// Maximum number of keys scanned for one response.
const SCANNED_KEYS_MAX: usize = 8_192;

pub fn encode<T: Serialize>(message: &T) -> Bytes {
    postcard::to_vec(message).expect("plain data of known lengths always encodes").into()
}

/// Decodes a message that fills `bytes` exactly.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match postcard::take_from_bytes(bytes) {
        Ok((message, [])) => Ok(message),
        Ok((_, rest)) => Err(format!("{} trailing bytes after the message", rest.len())),
        Err(error) => Err(error.to_string()),
    }
}

/// Decodes a position from a message into a table key. An empty position means no bound.
fn decode_position(position: &Bytes) -> Result<Option<TableKey>, LocalError> {
    if position.is_empty() {
        return Ok(None);
    }
    TableKey::from_encoded(position.clone()).map(Some).map_err(|_| LocalError::InvalidPosition)
}

impl Replica {
    /// Lists at most `remaining` keys of `spans` with their digests, omitting spans not reached.
    pub async fn list(
        &self,
        spans: &[KeySpan],
        bucket: Option<&Bytes>,
        mut remaining: usize,
    ) -> Result<Vec<SpanListing>, LocalError> {
        let snapshot = self.store().snapshot();
        let mut out = Vec::new();
        for span in spans {
            if remaining == 0 {
                break;
            }
            let listed = self.list_span(&snapshot, span, bucket, &mut remaining).await?;
            let truncated = listed.next.is_some();
            out.push(listed);
            if truncated {
                break;
            }
        }
        Ok(out)
    }

    async fn list_span(
        &self,
        snapshot: &Snapshot,
        span: &KeySpan,
        bucket: Option<&Bytes>,
        remaining: &mut usize,
    ) -> Result<SpanListing, LocalError> {
        let (mut from, to) = (decode_position(&span.from)?, decode_position(&span.to)?);
        let (mut listed, mut scanned) = (SpanListing::default(), 0);
        loop {
            let range = (from.as_ref(), to.as_ref());
            let chunk = scan(self.store(), snapshot, span.node, range, SCAN_CHUNK).await?;
            for (key, record) in chunk.entries {
                if *remaining == 0 || scanned == SCANNED_KEYS_MAX {
                    listed.next = Some(copy_key(&key));
                    *remaining = 0;
                    return Ok(listed);
                }
                scanned += 1;
                if bucket.is_none_or(|bucket| key.bucket() == bucket)
                    && !self.is_cleared(&key, &record)
                    && let Some(digest) = self.merkle().digest(key.as_bytes(), &record)
                {
                    *remaining -= 1;
                    listed.entries.push((copy_key(&key), digest));
                }
            }
            match chunk.next {
                Some(next) => from = Some(next),
                None => return Ok(listed),
            }
        }
    }

    /// Compares the requester's digests with this replica. Returns the records that the requester
    /// lacks, and the digests that this replica lacks.
    pub async fn compare(
        &self,
        ranges: &[RangeDigests],
        bucket: Option<&Bytes>,
    ) -> Result<MerkleReply, LocalError> {
        let snapshot = self.store().snapshot();
        let mut page = ResponsePage::default();
        for (index, range_digests) in (0..).zip(ranges) {
            let mut matcher = DigestMatcher::new(&range_digests.digests);
            let cut = self
                .compare_range(&snapshot, (range_digests, bucket), &mut matcher, &mut page)
                .await?;
            page.wanted
                .extend(matcher.into_unmatched().into_iter().map(|position| (index, position)));
            if let Some(resume_at) = cut {
                return Ok(page.into_response(Some((index, resume_at))));
            }
        }
        Ok(page.into_response(None))
    }

    /// Compares one key range. Returns the position at which the page became full, if it did.
    async fn compare_range(
        &self,
        snapshot: &Snapshot,
        (range_digests, bucket): (&RangeDigests, Option<&Bytes>),
        matcher: &mut DigestMatcher,
        page: &mut ResponsePage,
    ) -> Result<Option<Bytes>, LocalError> {
        let (mut from, to) =
            (decode_position(&range_digests.from)?, decode_position(&range_digests.to)?);
        loop {
            let range = (from.as_ref(), to.as_ref());
            let chunk = scan(self.store(), snapshot, range_digests.node, range, SCAN_CHUNK).await?;
            for (key, record) in chunk.entries {
                if page.is_full() {
                    return Ok(Some(copy_key(&key)));
                }
                page.scanned += 1;
                if bucket.is_some_and(|bucket| key.bucket() != bucket) {
                    continue;
                }
                let digest = self.merkle().digest(key.as_bytes(), &record);
                let lacks = digest.is_some_and(|digest| matcher.requester_lacks(digest));
                if lacks && !self.is_cleared(&key, &record) {
                    let set =
                        convert_stored(self.store(), (&key, record), |set| set.encode().into());
                    page.add(key_record(&key, &set.await?));
                }
            }
            match chunk.next {
                Some(next) => from = Some(next),
                None => return Ok(None),
            }
        }
    }

    /// Returns the records at `positions`, skipping absent keys, until they take about 1 MiB.
    /// Also returns the positions that are left.
    pub async fn records_at<'a>(
        &self,
        mut positions: &'a [Bytes],
    ) -> Result<(Vec<(Bytes, KeyRecord)>, &'a [Bytes]), LocalError> {
        let (mut out, mut bytes) = (Vec::new(), 0);
        while bytes < READ_BYTES
            && let Some(position) = positions.split_off_first()
        {
            let Some(key) = decode_position(position)? else { continue };
            let set = self.read(&key).await?;
            if !set.is_empty() {
                let encoded = self.encode_whole(set).await?;
                bytes += encoded.len();
                out.push((position.clone(), key_record(&key, &encoded)));
            }
        }
        Ok((out, positions))
    }
}

/// Copies the key, because a scanned key would keep its whole SSTable block in memory.
fn copy_key(key: &TableKey) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

fn key_record(key: &TableKey, set: &Bytes) -> KeyRecord {
    let (bucket, name) = (Bytes::copy_from_slice(key.bucket()), Bytes::copy_from_slice(key.key()));
    KeyRecord { bucket, key: name, set: set.clone() }
}

#[derive(Default)]
struct ResponsePage {
    sets: Vec<KeyRecord>,
    wanted: Vec<(u32, u32)>,
    bytes: usize,
    scanned: usize,
}

impl ResponsePage {
    fn is_full(&self) -> bool {
        self.bytes >= PAGE_BYTES || self.scanned >= SCANNED_KEYS_MAX
    }

    fn add(&mut self, record: KeyRecord) {
        self.bytes += record.bytes();
        self.sets.push(record);
    }

    fn into_response(self, resume_at: Option<(u32, Bytes)>) -> MerkleReply {
        MerkleReply::Keys { sets: self.sets, wanted: self.wanted, resume_at }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_core::merkle::{KeyDigest, MerkleRequest, MerkleTree, Subtree, respond};
    use kvasir_core::ring::Durability;
    use kvasir_core::version::{Actor, Context, DotAllocator, Sibling, SiblingSet, Timestamp};
    use kvasir_storage::{Manual, MemoryDisk, Store, StoreOptions};
    use proptest::prelude::*;
    use std::sync::Arc;

    use crate::replica::MerkleIndex;

    struct FrozenClock;

    impl crate::world::Clock for FrozenClock {
        fn wall_ms(&self) -> u64 {
            1_800_000_000_000
        }
    }

    #[tokio::test]
    async fn records_for_a_peer_are_read_in_bounded_steps() {
        let merkle = Arc::new(MerkleIndex::new(true, 16, Some([7; 32])));
        let (options, disk) = (StoreOptions::new("db"), Arc::new(MemoryDisk::new()));
        let store = Store::open(options, disk, Manual::new(), merkle.clone()).unwrap();
        let dots = Arc::new(DotAllocator::new(1));
        let replica = Replica::new((store, merkle), dots, Arc::new(FrozenClock));
        replica.generation().advance_to(1);
        let keys = [1, 2, 3, 4, 5].map(|number| TableKey::new(number, b"b", b"k"));
        for key in &keys {
            let value = Sibling::value(Timestamp(1), vec![0; READ_BYTES / 2]);
            let set = SiblingSet::delta(Context::new(), Actor { tag: 2, serial: 0 }.dot(1), value);
            replica.merge(key, set, 1, Durability::Memory).await.unwrap();
        }
        let positions = keys.map(|key| copy_key(&key));
        let (records, unread) = replica.records_at(&positions).await.unwrap();
        assert_eq!((records.len(), unread), (2, &positions[2..]));
    }

    fn node() -> impl Strategy<Value = Subtree> {
        (0..40_u8, any::<u32>()).prop_map(|(depth, index)| Subtree { depth, index: index % 3_000 })
    }

    fn request() -> impl Strategy<Value = MerkleRequest> {
        let positions = prop::collection::vec(any::<u8>(), 0..12).prop_map(Bytes::from);
        let sums = (
            any::<u8>(),
            0..30_u8,
            0..6_u8,
            prop::collection::vec(0..70_000_u32, 0..9),
            0..40_usize,
        );
        let range = (node(), positions.clone(), positions.clone(), 0..9_usize);
        let range = range.prop_map(|(node, from, to, digests)| RangeDigests {
            node,
            from,
            to,
            digests: vec![KeyDigest([7; 16]); digests],
        });
        prop_oneof![
            sums.prop_map(|(bits, depth, step, parents, sums)| {
                // Often use the valid number of sums.
                let sums = if sums % 2 == 0 { parents.len() << step } else { sums };
                MerkleRequest::Sums {
                    bits: bits % 32,
                    depth,
                    step,
                    parents,
                    sums: vec![[1; 8]; sums],
                }
            }),
            (prop::option::of(positions), prop::collection::vec(range, 0..4))
                .prop_map(|(bucket, ranges)| MerkleRequest::Keys { bucket, ranges }),
        ]
    }

    proptest! {
        #[test]
        fn merkle_message_decode_never_panics_on_arbitrary_bytes(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(request) = decode::<MerkleRequest>(&bytes) {
                prop_assert_eq!(decode(&encode(&request)), Ok(request.clone()));
                let _ = request.check();
            }
            let _ = decode::<MerkleReply>(&bytes);
        }

        /// Any request is either rejected or gets one verdict per sum.
        #[test]
        fn merkle_request_is_rejected_or_gets_all_verdicts(request in request()) {
            prop_assert_eq!(decode(&encode(&request)), Ok(request.clone()));
            let mut longer = encode(&request).to_vec();
            longer.push(0);
            prop_assert!(decode::<MerkleRequest>(&longer).is_err(), "trailing bytes");
            let response = respond::sums(&MerkleTree::new(16), &request, |_| true);
            match &request {
                MerkleRequest::Sums { sums, .. } if request.check().is_ok() => {
                    let Ok(MerkleReply::Sums { verdicts, .. }) = response else { panic!("{response:?}") };
                    prop_assert_eq!(verdicts.len(), sums.len().div_ceil(4));
                }
                _ => prop_assert!(response.is_err()),
            }
        }
    }
}
