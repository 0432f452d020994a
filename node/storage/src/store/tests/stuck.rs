//! Hung disk calls. Requests that can be served from memory complete immediately, and the others
//! resume when the call returns. Uses real threads and a disk that blocks calls until released.

use std::io;
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use super::*;
use crate::disk::{AppendFile, DirLock, Disk, RandomRead, Space};
use crate::maintenance::Threads;
use crate::observer::NoObserver;

/// Maximum wall-clock wait for a disk call to block at the [`Gate`].
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
enum CallKind {
    Read,
    Sync,
}

#[derive(Default)]
struct GateState {
    blocked_call: Option<CallKind>,
    blocked_count: usize,
}

/// Blocks calls of one kind while closed.
#[derive(Default)]
struct Gate(Mutex<GateState>, Condvar);

impl Gate {
    fn close(&self, call: CallKind) {
        lock(&self.0).blocked_call = Some(call);
    }

    fn open(&self) {
        lock(&self.0).blocked_call = None;
        self.1.notify_all();
    }

    fn pass(&self, call: CallKind) {
        let mut state = lock(&self.0);
        if state.blocked_call != Some(call) {
            return;
        }
        state.blocked_count += 1;
        self.1.notify_all();
        let state = self.1.wait_while(state, |state| state.blocked_call == Some(call)).unwrap();
        drop(state);
    }

    /// Waits until a total of `count` calls have blocked.
    fn wait_for_blocked(&self, count: usize) {
        let state = lock(&self.0);
        let (state, waited) =
            self.1.wait_timeout_while(state, TIMEOUT, |state| state.blocked_count < count).unwrap();
        assert!(!waited.timed_out(), "{} calls are held, not {count}", state.blocked_count);
    }
}

/// A simulated disk behind a gate, without a page cache.
struct GatedDisk(MemoryDisk, Arc<Gate>);

struct GatedReader(Arc<dyn RandomRead>, Arc<Gate>);

impl RandomRead for GatedReader {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.1.pass(CallKind::Read);
        self.0.read_at(offset, buf)
    }

    fn try_read_cached(&self, _offset: u64, _buf: &mut [u8]) -> io::Result<bool> {
        Ok(false)
    }

    fn len(&self) -> u64 {
        self.0.len()
    }
}

struct GatedWriter(Box<dyn AppendFile>, Arc<Gate>);

impl AppendFile for GatedWriter {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.append(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.1.pass(CallKind::Sync);
        self.0.sync()
    }

    fn cut(&mut self, length: u64) -> io::Result<()> {
        self.0.cut(length)
    }

    fn fill(&mut self, bytes: u64) -> io::Result<()> {
        self.0.fill(bytes)
    }

    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        self.0.reserve(bytes)
    }
}

impl Disk for GatedDisk {
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn RandomRead>> {
        Ok(Arc::new(GatedReader(self.0.open_read(path)?, self.1.clone())))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn AppendFile>> {
        Ok(Box::new(GatedWriter(self.0.create(path)?, self.1.clone())))
    }

    fn truncate(&self, path: &Path, length: u64) -> io::Result<()> {
        self.0.truncate(path, length)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.link(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        self.0.lock(path)
    }

    fn allocate(&self, path: &Path, length: u64) -> io::Result<()> {
        self.0.allocate(path, length)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.0.space(dir)
    }
}

fn open_store(disk: &MemoryDisk, gate: &Arc<Gate>) -> Arc<Store> {
    let options = StoreOptions { memtable_bytes: 64 << 10, ..StoreOptions::new(DIR) };
    let disk = Arc::new(GatedDisk(disk.clone(), gate.clone()));
    let threads = Arc::new(Threads::start(1).unwrap());
    Store::open(options, disk, threads, Arc::new(NoObserver)).unwrap()
}

fn put(store: &Store, number: u64) -> Ticket<Result<(), WriteError>> {
    let change = Change::Put(vec![number as u8; 20].into());
    let applied = store.update(&key(number), Durability::Group, |_| (change, ()));
    assert!(applied.is_ready(), "a write is applied in memory before anything is synced");
    applied.wait().unwrap().durable
}

/// Reads a key, and asserts that the result is ready immediately.
fn get_from_memory(store: &Store, number: u64) -> Option<Bytes> {
    let ticket = store.get(&key(number));
    assert!(ticket.is_ready(), "key {number} is in memory");
    ticket.wait().unwrap()
}

#[test]
fn hung_sync_blocks_acknowledgements_but_not_reads() {
    let (disk, gate) = (MemoryDisk::new(), Arc::new(Gate::default()));
    let store = open_store(&disk, &gate);
    put(&store, 1).wait().unwrap();
    gate.close(CallKind::Sync);
    let pending: Vec<_> = (2..6).map(|number| put(&store, number)).collect();
    std::thread::scope(|scope| {
        let waits: Vec<_> =
            pending.into_iter().map(|pending| scope.spawn(|| pending.wait())).collect();
        gate.wait_for_blocked(1);
        for number in 1..6 {
            assert_eq!(get_from_memory(&store, number), Some(vec![number as u8; 20].into()));
        }
        assert_eq!(get_from_memory(&store, 9), None);
        assert!(waits.iter().all(|wait| !wait.is_finished()), "nothing is durable yet");
        gate.open();
        waits.into_iter().for_each(|wait| wait.join().unwrap().unwrap());
    });
}

#[test]
fn hung_flush_does_not_block_reads() {
    let (disk, gate) = (MemoryDisk::new(), Arc::new(Gate::default()));
    let store = open_store(&disk, &gate);
    for number in 0..8 {
        put(&store, number).wait().unwrap();
    }
    gate.close(CallKind::Sync);
    let flushed = store.flush();
    gate.wait_for_blocked(1);
    for number in 0..8 {
        assert_eq!(get_from_memory(&store, number), Some(vec![number as u8; 20].into()));
    }
    assert!(!flushed.is_ready());
    gate.open();
    flushed.wait().unwrap();
}

#[test]
fn hung_disk_read_does_not_block_memory_reads() {
    let (disk, gate) = (MemoryDisk::new(), Arc::new(Gate::default()));
    let store = open_store(&disk, &gate);
    for number in 0..8 {
        put(&store, number).wait().unwrap();
    }
    store.flush().wait().unwrap();
    store.close().wait().unwrap();
    drop(store);
    let store = open_store(&disk, &gate);
    put(&store, 20).wait().unwrap();
    gate.close(CallKind::Read);
    let cold: Vec<_> = (0..8).map(|number| store.get(&key(number))).collect();
    gate.wait_for_blocked(1);
    assert!(cold.iter().all(|ticket| !ticket.is_ready()), "they wait for the disk");
    assert_eq!(get_from_memory(&store, 20), Some(vec![20; 20].into()));
    assert_eq!(get_from_memory(&store, 21), None, "the filter excludes the key");
    put(&store, 22).wait().unwrap();
    assert_eq!(get_from_memory(&store, 22), Some(vec![22; 20].into()));
    gate.open();
    for (number, ticket) in cold.into_iter().enumerate() {
        assert_eq!(ticket.wait().unwrap(), Some(vec![number as u8; 20].into()));
    }
}
