//! Reads one page of a listing from a replica, for one bucket or for all.
//!
//! The store skips most keys of other buckets, but not keys that lack the prefix or were cleared. A
//! page is therefore limited in entries scanned as well as in rows, and includes the position to
//! resume at.
//!
//! Invariants: a page holds every key of the bucket between its start and its end, from one
//! snapshot. It always makes progress. A record that does not decode fails the page, and is never
//! skipped.

use std::sync::Arc;

use bytes::Bytes;
use kvasir_core::list::ListPosition;
use kvasir_core::ring::Clears;
use kvasir_core::version::SiblingSet;
use kvasir_storage::{Store, TableKey};
use tokio::time::Instant;

use super::error::LocalError;
use super::hint_store::decode_fallback;
use super::transfer::convert_stored;

/// Maximum entries and bytes per scan step.
const SCAN_STEP: (usize, usize) = (128, 64 << 10);
const SCAN_STEPS_MAX: usize = 128;

/// The keys to scan, and the limits of one page.
#[derive(Debug, Clone)]
pub struct ScanRange {
    /// Empty for all buckets.
    pub bucket: Bytes,
    pub prefix: Bytes,
    pub from: ListPosition,
    /// The exclusive end of the hash range; `None` at the end of the ring.
    pub end: Option<u64>,
    /// Maximum number of rows; at least one.
    pub rows: usize,
    /// Limit on the rows' total size, as reported by `make_row`. The first row may exceed it.
    pub bytes: usize,
    /// Records from before these clears are omitted.
    pub clears: Arc<Clears>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalPage<T> {
    /// The keys in ascending order, each with the row built from its sibling set.
    pub rows: Vec<(ListPosition, T)>,
    /// The position to resume at; `None` at the end of the range.
    pub next: Option<ListPosition>,
}

/// Reads one page of `range`, ending early at `deadline`. `make_row` converts a key's siblings into
/// a row and its size in bytes.
pub async fn scan_page<T: Send + 'static>(
    store: &Store,
    range: &ScanRange,
    deadline: Instant,
    make_row: impl Fn(SiblingSet) -> (T, usize) + Copy + Send + 'static,
) -> Result<LocalPage<T>, LocalError> {
    let snapshot = match range.bucket.is_empty() {
        true => store.snapshot(),
        false => store.snapshot().of_bucket(range.bucket.clone()),
    };
    let end = range.end.map(TableKey::first_of);
    let mut from = range.first_key();
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for steps in 1.. {
        let chunk = store.scan(&snapshot, &from, end.as_ref(), SCAN_STEP.0, SCAN_STEP.1).await?;
        for (key, value) in &chunk.entries {
            if !range.contains(key) {
                continue;
            }
            let position = range.position_of(key);
            if rows.len() >= range.rows || (bytes >= range.bytes && !rows.is_empty()) {
                return Ok(LocalPage { rows, next: Some(position) });
            }
            let current = range.clears.incarnation(key.bucket());
            let convert =
                move |set: SiblingSet| (set.incarnation() >= current).then(|| make_row(set));
            let Some((row, row_bytes)) =
                convert_stored(store, (key, decode_fallback(value).1), convert).await?
            else {
                continue;
            };
            bytes += row_bytes + position.key.len();
            rows.push((position, row));
        }
        let Some(next) = chunk.next else { break };
        if steps >= SCAN_STEPS_MAX || Instant::now() >= deadline {
            return Ok(LocalPage { rows, next: resume_position(range, &next) });
        }
        from = next;
        tokio::task::yield_now().await;
    }
    Ok(LocalPage { rows, next: None })
}

impl ScanRange {
    fn first_key(&self) -> TableKey {
        let ListPosition { hash, key } = &self.from;
        match self.bucket.is_empty() {
            true => TableKey::first_from(&[&hash.to_be_bytes(), &key[..]].concat()),
            false => TableKey::new(*hash, &self.bucket, key),
        }
    }

    /// Whether `key` matches the bucket and prefix. A store's internal keys have an empty bucket
    /// and never match.
    fn contains(&self, key: &TableKey) -> bool {
        let bucket = key.bucket();
        let wanted =
            if self.bucket.is_empty() { !bucket.is_empty() } else { bucket == self.bucket };
        wanted && key.key().starts_with(&self.prefix)
    }

    /// Returns a key's position in the listing (`kvasir_core::list::name`).
    fn position_of(&self, key: &TableKey) -> ListPosition {
        match (self.bucket.is_empty(), key.bucket().is_empty()) {
            (false, _) => ListPosition::new(key.hash(), key.key()),
            (true, false) => ListPosition::new(key.hash(), &key.as_bytes()[size_of::<u64>()..]),
            // An internal key has no position, so return the one just after all internal keys.
            // Positions begin with the length of the bucket name, which is at least 1.
            (true, true) => ListPosition::new(key.hash(), &[1]),
        }
    }
}

/// Maps a key of any bucket to a position in the listing. Returns `None` past the end of the range.
fn resume_position(range: &ScanRange, key: &TableKey) -> Option<ListPosition> {
    if range.bucket.is_empty() {
        return Some(range.position_of(key))
            .filter(|position| range.end.is_none_or(|end| position.hash < end));
    }
    let order = |bucket: &[u8]| (bucket.len(), bucket.to_vec());
    let position = match order(key.bucket()).cmp(&order(&range.bucket)) {
        std::cmp::Ordering::Less => Some(ListPosition::at_hash(key.hash())),
        std::cmp::Ordering::Equal => Some(ListPosition::new(key.hash(), key.key())),
        std::cmp::Ordering::Greater => ListPosition::after_hash(key.hash()),
    };
    position.filter(|position| range.end.is_none_or(|end| position.hash < end))
}

#[cfg(test)]
mod tests {
    use kvasir_core::version::{Actor, Context, Sibling, Timestamp};
    use kvasir_storage::{Durability, MemoryDisk, NoObserver, StoreOptions, Threads};

    use super::*;
    use kvasir_core::version::Record;

    async fn put(store: &Store, hash: u64, bucket: &str, key: &str) {
        let dot = Actor { tag: 1, serial: 0 }.dot(1);
        let sibling = Sibling::value(Timestamp::from_millis(1), key.to_owned());
        let record = Record::from_set(SiblingSet::delta(Context::new(), dot, sibling));
        let key = TableKey::new(hash, bucket.as_bytes(), key.as_bytes());
        store.put(&key, record.encode().into(), Durability::Memory).await.unwrap();
    }

    fn open() -> Arc<Store> {
        let threads = Arc::new(Threads::start(1).unwrap());
        let disk = Arc::new(MemoryDisk::new());
        Store::open(StoreOptions::new("store"), disk, threads, Arc::new(NoObserver)).unwrap()
    }

    /// Scans a range page by page, and returns its keys and the number of pages. With `expired`,
    /// each page's deadline has already passed.
    async fn scan_all(
        store: &Store,
        mut range: ScanRange,
        expired: bool,
    ) -> (Vec<(u64, String)>, usize) {
        let (mut keys, mut pages) = (Vec::new(), 0);
        loop {
            let deadline =
                Instant::now() + std::time::Duration::from_secs(u64::from(!expired) * 60);
            let page =
                scan_page(store, &range, deadline, |set| ((), set.encode().len())).await.unwrap();
            let key = |position: ListPosition| {
                (position.hash, String::from_utf8(position.key.to_vec()).unwrap())
            };
            keys.extend(page.rows.into_iter().map(|(position, ())| key(position)));
            pages += 1;
            let Some(next) = page.next else { return (keys, pages) };
            assert!(next > range.from, "the scan advances");
            range.from = next;
        }
    }

    fn range(bucket: &'static str, rows: usize) -> ScanRange {
        let (bucket, prefix) = (Bytes::from_static(bucket.as_bytes()), Bytes::new());
        ScanRange {
            bucket,
            prefix,
            from: ListPosition::START,
            end: None,
            rows,
            bytes: 1 << 20,
            clears: Arc::default(),
        }
    }

    #[tokio::test]
    async fn scan_finds_one_bucket_at_any_page_size() {
        let store = open();
        let mut expected = Vec::new();
        for hash in (0..600).chain([u64::MAX - 1, u64::MAX]) {
            // Shorter, equally long and longer bucket names, which sort before and after the
            // scanned bucket.
            for bucket in ["a", "bb", "bc", "ccc"] {
                put(&store, hash, bucket, &format!("{bucket}-{hash}")).await;
            }
            if hash % 3 == 0 {
                put(&store, hash, "bb", "x/second").await;
            }
        }
        for hash in (0..600).chain([u64::MAX - 1, u64::MAX]) {
            expected.push((hash, format!("bb-{hash}")));
            if hash % 3 == 0 {
                expected.push((hash, "x/second".to_string()));
            }
        }
        for rows in [1, 7, 10_000] {
            for expired in [false, true] {
                assert_eq!(
                    scan_all(&store, range("bb", rows), expired).await.0,
                    expected,
                    "{rows} {expired}"
                );
            }
        }
        assert_eq!(scan_all(&store, range("b", 10), true).await, (Vec::new(), 1));
        let (none, pages) = scan_all(
            &store,
            ScanRange { prefix: Bytes::from_static(b"y"), ..range("bb", 10) },
            true,
        )
        .await;
        assert!(none.is_empty() && pages > 3, "{pages} pages, each with a resume position");
        let some =
            ScanRange { prefix: Bytes::from_static(b"x/"), end: Some(300), ..range("bb", 9) };
        assert_eq!(scan_all(&store, some, true).await.0.len(), 100);
    }

    #[tokio::test]
    async fn scan_of_all_buckets_skips_internal_keys() {
        let store = open();
        let mut expected = Vec::new();
        for hash in (0..300).chain([u64::MAX]) {
            // An internal key, like a hint in the hint store.
            put(&store, hash, "", &"note".repeat(1 + hash as usize % 3)).await;
            for (bucket, key) in [("a", "k"), ("b", ""), ("b", "k"), ("aa", "k")] {
                put(&store, hash, bucket, key).await;
                expected.push((hash, format!("{}{bucket}{key}", char::from(bucket.len() as u8))));
            }
        }
        for rows in [1, 3, 10_000] {
            for expired in [false, true] {
                let found = self::scan_all(&store, range("", rows), expired).await.0;
                assert_eq!(found, expected, "{rows} {expired}");
            }
        }
        let some = ScanRange { prefix: Bytes::from_static(b"k"), end: Some(100), ..range("", 9) };
        assert_eq!(self::scan_all(&store, some, true).await.0.len(), 300);
    }

    #[tokio::test]
    async fn scan_limits_page_bytes_and_fails_on_corrupt_record() {
        let store = open();
        for hash in 0..20 {
            put(&store, hash, "b", &"k".repeat(1_000)).await;
        }
        let (keys, pages) =
            scan_all(&store, ScanRange { bytes: 5_000, ..range("b", 100) }, false).await;
        assert_eq!((keys.len(), pages), (20, 7), "three of 2,000 bytes each");
        let corrupt = TableKey::new(7, b"b", b"broken");
        store.put(&corrupt, Bytes::from_static(b"?"), Durability::Memory).await.unwrap();
        let deadline = Instant::now() + std::time::Duration::from_secs(60);
        let failed = scan_page(&store, &range("b", 100), deadline, |_| ((), 0)).await;
        assert!(matches!(failed, Err(LocalError::Record(_))));
    }
}
