//! Tests of the hint store: across a restart, at its size limit, and during delivery.

use std::sync::Arc;

use bytes::Bytes;
use kvasir_core::hinted_handoff::ByteCap;
use kvasir_core::id::NodeId;
use kvasir_core::ring::Durability;
use kvasir_core::version::{Actor, Context, DotAllocator, Payload, Sibling, Timestamp};
use kvasir_storage::{MemoryDisk, NoObserver, Store, StoreOptions, TableKey, Threads};

use super::super::write_intent::WriteContent;
use super::*;
use crate::world::Clock;

struct FrozenClock;

impl Clock for FrozenClock {
    fn wall_ms(&self) -> u64 {
        1_000
    }
}

fn store(disk: &MemoryDisk, dir: &str) -> Arc<Store> {
    let threads = Arc::new(Threads::start(1).unwrap());
    let disk = Arc::new(disk.clone());
    Store::open(StoreOptions::new(dir), disk, threads, Arc::new(NoObserver)).unwrap()
}

fn open_hint_store(disk: &MemoryDisk, tag: u64, cap: u64) -> HintStore {
    let dots = Arc::new(DotAllocator::new(tag));
    let owned = (store(disk, "store"), Arc::new(crate::replica::MerkleIndex::disabled()));
    let owned = Arc::new(Replica::new(owned, dots, Arc::new(FrozenClock)));
    owned.generation().advance_to(1);
    let (fallbacks, hints) = (ByteCap { max_bytes: cap }, ByteCap { max_bytes: 200 });
    HintStore::new(store(disk, "standins"), owned, fallbacks, hints)
}

fn write_intent(value: &'static [u8]) -> WriteIntent {
    let payload = Payload::Value { bytes: Bytes::from_static(value), content_type: None };
    WriteIntent {
        context: Context::new(),
        writes: WriteContent::Single(payload, None),
        overwrite_above: None,
        incarnation: 0,
        timed: false,
        returns_record: true,
    }
}

fn key(name: &[u8]) -> TableKey {
    TableKey::new(9 << 50, b"bucket", name)
}

#[tokio::test]
async fn fallback_survives_restart_and_is_erased_only_if_unchanged() {
    let disk = MemoryDisk::new();
    let hint_store = open_hint_store(&disk, 1, 10_000);
    let refused = hint_store.write_local(&key(b"k"), write_intent(b"v"), Durability::Group).await;
    assert!(
        matches!(refused, Err(LocalError::HintStoreLoading)),
        "writes are refused until usage is loaded"
    );
    hint_store.load_usage().await.unwrap();
    let first =
        hint_store.write_local(&key(b"k"), write_intent(b"v"), Durability::Group).await.unwrap();
    first.durable.await.unwrap();
    assert!(
        hint_store.owned.read(&key(b"k")).await.unwrap().context().is_empty(),
        "not owned data"
    );
    let range = HintRange::from_key(&key(b"k"));
    let entries = hint_store.scan_chunk(range, None).await.unwrap().entries;
    assert_eq!(entries.len(), 1);
    hint_store.store.close().await.unwrap();
    hint_store.owned.store().close().await.unwrap();

    let reopened = open_hint_store(&disk, 2, 10_000);
    reopened.load_usage().await.unwrap();
    assert_eq!(reopened.usage().totals(), hint_store.usage().totals());
    let set = reopened.read(&key(b"k")).await.unwrap();
    assert_eq!(&set, first.out.record.as_deref().unwrap());
    reopened.merge(&key(b"k"), set, 1, Durability::Group).await.unwrap().durable.await.unwrap();
    assert_eq!(
        reopened.usage().totals(),
        hint_store.usage().totals(),
        "merging the same set changes nothing"
    );
    reopened.write_local(&key(b"k"), write_intent(b"w"), Durability::Group).await.unwrap();
    let (entry_key, stored) = entries[0].clone();
    assert!(!reopened.erase_fallback(&entry_key, stored).await.unwrap(), "it grew meanwhile");
    let (entry_key, stored) = reopened.scan_chunk(range, None).await.unwrap().entries[0].clone();
    assert!(reopened.erase_fallback(&entry_key, stored).await.unwrap());
    assert_eq!(reopened.usage().totals(), Default::default());
    assert!(reopened.read(&key(b"k")).await.unwrap().context().is_empty());
}

#[tokio::test]
async fn fallback_over_the_limit_is_refused_unapplied() {
    let disk = MemoryDisk::new();
    let hint_store = open_hint_store(&disk, 1, 300);
    hint_store.load_usage().await.unwrap();
    hint_store.write_local(&key(b"a"), write_intent(b"v"), Durability::Group).await.unwrap();
    let mut refused = 0;
    for name in [b"b", b"c", b"d", b"e"] {
        match hint_store.write_local(&key(name), write_intent(b"v"), Durability::Group).await {
            Ok(_) => {}
            Err(LocalError::HintStoreFull) => {
                refused += 1;
                assert!(hint_store.read(&key(name)).await.unwrap().context().is_empty());
            }
            Err(other) => panic!("{other}"),
        }
    }
    assert!(refused > 0);
    assert!(hint_store.usage().totals().0.bytes <= 300);
    let counted = hint_store.usage().fallbacks_refused.load(std::sync::atomic::Ordering::Relaxed);
    assert_eq!(counted, refused);
}

#[tokio::test]
async fn hint_renewed_during_delivery_is_kept() {
    let disk = MemoryDisk::new();
    let hint_store = open_hint_store(&disk, 1, 10_000);
    hint_store.load_usage().await.unwrap();
    let target = NodeId::from_bytes([7; 16]);
    let owned_key = key(b"k");
    hint_store.add_hint(target, &owned_key);
    let (entry_key, old) =
        hint_store.scan_chunk(HintRange::from_key(&owned_key), None).await.unwrap().entries[0]
            .clone();
    assert_eq!(
        HintStoreEntry::from_key(&entry_key),
        Some(HintStoreEntry::Hint { target, data_key: owned_key.clone() })
    );
    assert_eq!(HintValue::decode(&old).unwrap().since_ms, 1_000);
    hint_store.add_hint(target, &owned_key);
    assert!(!hint_store.erase_hint(&entry_key, old).await.unwrap());
    let (entry_key, new) =
        hint_store.scan_chunk(HintRange::from_key(&owned_key), None).await.unwrap().entries[0]
            .clone();
    // The limit in these tests allows one hint.
    hint_store.add_hint(target, &key(b"another"));
    assert_eq!(hint_store.usage().totals().1.entries, 1);
    let dropped = &hint_store.usage().hints_overflowed;
    assert_eq!(dropped.load(std::sync::atomic::Ordering::Relaxed), 1);
    assert!(hint_store.erase_hint(&entry_key, new).await.unwrap());
    assert_eq!(hint_store.usage().totals(), Default::default());
}

fn delta_at(timestamp_ms: u64, serial: u64, seen: Context) -> SiblingSet {
    let dot = Actor { tag: 99, serial }.dot(1);
    SiblingSet::delta(seen, dot, Sibling::value(Timestamp::from_millis(timestamp_ms), "v"))
}

#[tokio::test]
async fn merge_reports_outranking_siblings() {
    let disk = MemoryDisk::new();
    let hint_store = open_hint_store(&disk, 1, 10_000);
    hint_store.load_usage().await.unwrap();
    // The test clock stands at one second, so a timestamp of five minutes is too far ahead to
    // adopt.
    let high = delta_at(300_000, 1, Context::new());
    let low = delta_at(1_100, 2, Context::new());
    let dot = Actor { tag: 99, serial: 1 }.dot(1);
    let stored = hint_store.merge(&key(b"k"), high.clone(), 0, Durability::Group).await.unwrap();
    assert_eq!(stored.out, None);
    let stored = hint_store.merge(&key(b"k"), low.clone(), 0, Durability::Group).await.unwrap();
    let outranked = stored.out.expect("the first write outranks it");
    assert_eq!((outranked.dots, outranked.timestamp.millis()), (vec![dot], 300_000));
    let covering = delta_at(1_200, 3, high.context().clone());
    let stored = hint_store.merge(&key(b"k"), covering, 0, Durability::Group).await.unwrap();
    assert_eq!(stored.out, None);
    // An owner's replica reports outranking siblings in the same way.
    let owner = &hint_store.owned;
    owner.apply(&key(b"k"), high, 0, Durability::Group).await.unwrap();
    let stored = owner.apply(&key(b"k"), low, 0, Durability::Group).await.unwrap();
    assert_eq!(stored.out.map(|outranked| outranked.dots), Some(vec![dot]));
    assert_eq!(
        owner.clock_stats(),
        (2, 200),
        "far timestamps are counted, and near ones advance the clock"
    );
}

#[tokio::test]
async fn overwrite_covers_and_outranks_all_stored_siblings() {
    let disk = MemoryDisk::new();
    let hint_store = open_hint_store(&disk, 1, 10_000);
    hint_store.load_usage().await.unwrap();
    let owner = &hint_store.owned;
    let (high, low) = (delta_at(300_000, 1, Context::new()), delta_at(500, 2, Context::new()));
    for set in [&high, &low] {
        owner.apply(&key(b"k"), set.clone(), 0, Durability::Group).await.unwrap();
    }
    let overwrite = |timestamp_ms| WriteIntent {
        overwrite_above: Some(Timestamp::from_millis(timestamp_ms)),
        ..write_intent(b"w")
    };
    let first = owner.write_local(&key(b"k"), overwrite(0), Durability::Group).await.unwrap().out;
    assert_eq!(first.record.as_deref().unwrap().siblings().len(), 1, "no other sibling is left");
    assert_eq!(
        first.record.as_deref().unwrap().siblings()[&first.dot].timestamp,
        Timestamp::from_millis(300_000).next()
    );
    let second =
        owner.write_local(&key(b"k"), overwrite(900_000), Durability::Group).await.unwrap().out;
    assert_eq!(
        second.record.as_deref().unwrap().siblings()[&second.dot].timestamp,
        Timestamp::from_millis(900_000).next()
    );
    let blind =
        owner.write_local(&key(b"k"), write_intent(b"x"), Durability::Group).await.unwrap().out;
    assert_eq!(
        blind.record.as_deref().unwrap().siblings().len(),
        2,
        "in other buckets a blind write covers nothing"
    );
    assert_eq!(blind.record.as_deref().unwrap().siblings()[&blind.dot].timestamp.millis(), 1_000);
}
