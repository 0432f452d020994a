//! Tests of the log in isolation: durability levels, segments, crashes at every call, and
//! corruption versus torn tails.

use super::*;
use crate::disk::MemoryDisk;
use crate::disk::memory::{Crash, Fault, Op};
use crate::error::OpenError;
use std::collections::BTreeSet;

const DIR: &str = "/d/log";

fn key(number: u64) -> TableKey {
    TableKey::new(number, b"bucket", b"key")
}

fn disk() -> MemoryDisk {
    let disk = MemoryDisk::new();
    disk.create_dir(Path::new(DIR)).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    disk.sync_dir(Path::new("/d")).unwrap();
    disk
}

type Fixture = (Arc<Log>, Arc<Health>);

fn log_after(disk: &MemoryDisk, segment_bytes: u64, last: u64, next_id: u64) -> Fixture {
    let health = Arc::new(Health::default());
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    (Log::new(disk, DIR.into(), segment_bytes, health.clone(), last, next_id, vec![]), health)
}

fn log(disk: &MemoryDisk) -> Fixture {
    log_after(disk, 1 << 20, 0, 1)
}

/// Appends a record and polls its ticket, as a waiting caller would.
fn put(log: &Arc<Log>, durability: Durability) -> Appended {
    let number = log.last() + 1;
    let value = Bytes::from(vec![number as u8; 50]);
    let appended = log.append(&key(number), Some(&value), durability);
    appended.durable.is_ready();
    appended
}

fn replayed(disk: &MemoryDisk, floor: u64) -> Result<(Vec<u64>, replay::Replayed), OpenError> {
    let mut sequences = Vec::new();
    let summary = replay::replay(disk, Path::new(DIR), floor, &mut |record| {
        let value = record::LoggedChange::Put(Bytes::from(vec![record.sequence as u8; 50]));
        assert_eq!((record.key, record.change), (key(record.sequence), value));
        sequences.push(record.sequence);
        Ok(())
    })?;
    Ok((sequences, summary))
}

fn up_to(last: u64) -> Vec<u64> {
    (1..=last).collect()
}

#[test]
fn group_commit_syncs_once_and_honors_each_durability() {
    let disk = disk();
    let (log, _) = log(&disk);
    let memory = put(&log, Durability::Memory);
    assert!(memory.durable.is_ready() && !memory.schedule);
    let periodic = put(&log, Durability::Periodic);
    assert!(!periodic.durable.is_ready());
    assert!(!log.run());
    assert_eq!(periodic.durable.wait(), Ok(()));
    assert_eq!(log.metrics.syncs.get(), 1, "only the segment header was synced");
    let grouped: Vec<Appended> = (0..10).map(|_| put(&log, Durability::Group)).collect();
    let keep = log.ticket(2, Durability::Group);
    assert!(!keep.is_ready(), "record 2 was written but never synced");
    assert!(!log.run());
    assert!(grouped.into_iter().all(|appended| appended.durable.wait() == Ok(())));
    assert_eq!((keep.wait(), log.metrics.syncs.get()), (Ok(()), 2));
    assert!(log.ticket(12, Durability::Each).is_ready());
    let image = disk.image(Crash::DropAll, 0);
    assert_eq!(replayed(&image, 0).unwrap().0, up_to(12));
    assert_eq!(replayed(&image, 10).unwrap().0, [11, 12]);
}

#[test]
fn segments_rotate_and_are_deleted_on_release() {
    let disk = disk();
    let (log, _) = log_after(&disk, 200, 0, 1);
    for _ in 0..20 {
        put(&log, Durability::Group);
        log.run();
    }
    let count = |disk: &MemoryDisk| replay::list_segments(disk, Path::new(DIR)).unwrap().len();
    let before = count(&disk);
    assert!(before > 4);
    log.request_new_segment();
    put(&log, Durability::Group);
    log.run();
    assert_eq!(count(&disk), before + 1);
    log.release(20);
    assert_eq!((count(&disk), replayed(&disk, 20).unwrap().0), (1, vec![21]));
    log.finish(21);
    assert_eq!((count(&disk), log.metrics.bytes_on_disk.get()), (0, 0));
}

#[test]
fn failed_sync_stops_acknowledgements_permanently() {
    let disk = disk();
    let (log, health) = log(&disk);
    disk.fail(Fault::once(Some(Op::Sync), "log", 2, io::ErrorKind::Other));
    let first = put(&log, Durability::Group);
    log.run();
    assert!(matches!(first.durable.wait(), Err(WriteError::Failed(_))));
    assert!(health.failed().unwrap().contains("sync"));
    let calls = disk.total_calls();
    let second = put(&log, Durability::Group);
    assert!(!log.run());
    assert!(matches!(second.durable.wait(), Err(WriteError::Failed(_))));
    assert_eq!(disk.total_calls(), calls, "nothing is tried again");
}

#[test]
fn full_disk_keeps_batch_and_resumes_with_space() {
    let disk = disk();
    let (log, health) = log_after(&disk, 150, 0, 1);
    put(&log, Durability::Group);
    log.run();
    disk.set_capacity(Some(200));
    let failed: Vec<_> = (0..5).map(|_| put(&log, Durability::Group).durable).collect();
    assert!(!log.run());
    assert!(health.refusing().is_some() && health.failed().is_none());
    for ticket in failed {
        assert!(matches!(ticket.wait(), Err(WriteError::Full(_))));
    }
    assert_eq!(replayed(&disk.image(Crash::DropAll, 0), 0).unwrap().0, [1]);
    assert!(log.request_write(false) && !log.run(), "still full");
    disk.heal();
    assert!(log.request_write(true) && !log.run());
    assert!(health.refusing().is_none());
    assert_eq!(replayed(&disk.image(Crash::DropAll, 0), 0).unwrap().0, up_to(6));
}

#[test]
fn crash_at_any_call_keeps_acknowledged_prefix() {
    let (mut images, mut torn) = (0, 0);
    for calls in 0.. {
        let disk = disk();
        let (log, health) = log_after(&disk, 600, 0, 1);
        let before = disk.total_calls();
        disk.stop_after(calls);
        let mut acknowledged = 0;
        for batch in 0..8 {
            let tickets: Vec<_> = (0..4)
                .map(|_| put(&log, [Durability::Group, Durability::Periodic][batch % 2]).durable)
                .collect();
            log.run();
            if batch % 2 == 0 && tickets.into_iter().all(|ticket| ticket.wait().is_ok()) {
                acknowledged = log.last();
            }
        }
        for seed in 0..8 {
            for crash in [
                Crash::DropAll,
                Crash::KeepAll,
                Crash::Subset(512),
                Crash::Subset(4096),
                Crash::Torn(512),
            ] {
                let image = disk.image(crash, seed);
                let (found, summary) = replayed(&image, 0).unwrap();
                assert_eq!(found, up_to(found.len() as u64), "{calls} {crash:?} {seed}");
                assert!(found.len() as u64 >= acknowledged, "{calls} {crash:?} {seed}");
                torn += u64::from(summary.torn_bytes > 0);
                images += 1;
                let again = replayed(&image.image(Crash::DropAll, 0), 0).unwrap();
                assert_eq!((again.0, again.1.torn_bytes), (found, 0), "replay is idempotent");
            }
        }
        if health.failed().is_none() {
            assert!(calls < 200 && before < 10);
            break;
        }
    }
    assert!(images > 500 && torn > 50, "{images} {torn}");
}

#[test]
fn corruption_before_tail_is_reported_not_truncated() {
    let disk = disk();
    let (log, _) = log_after(&disk, 600, 0, 1);
    for _ in 0..12 {
        put(&log, Durability::Group);
        log.run();
    }
    let ids = replay::list_segments(&disk, Path::new(DIR)).unwrap();
    assert!(ids.len() >= 2);
    for id in &ids {
        let path = segment_path(Path::new(DIR), *id);
        let original = disk.content(&path).unwrap();
        let end = original.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        let last_record = end - record::stored_bytes(&key(1), Some(&Bytes::from(vec![0; 50])));
        for offset in 0..original.len() {
            let image = disk.image(Crash::KeepAll, 0);
            image.flip_bit(&path, offset as u64, (offset % 8) as u8);
            let in_tail = Some(id) == ids.last() && offset >= last_record;
            match replayed(&image, 0) {
                Ok((found, summary)) => {
                    assert!(in_tail, "segment {id}, byte {offset}: damage was taken for a tail");
                    // A flipped bit in the trailing zeros loses no record.
                    let last = if offset < end { 11 } else { 12 };
                    assert_eq!((found, summary.torn_bytes > 0), (up_to(last), true));
                }
                Err(OpenError::Damaged(damage)) => {
                    assert!(!in_tail && damage.path == path && damage.offset <= offset as u64);
                    assert_eq!(
                        image.content(&path).unwrap().len(),
                        original.len(),
                        "nothing was cut"
                    );
                }
                Err(OpenError::NewerVersion { .. }) => panic!("a flipped version is damage"),
                Err(other) => panic!("{other}"),
            }
        }
    }
}

#[test]
fn missing_segment_fails_replay_unless_flushed() {
    let disk = disk();
    let (log, _) = log_after(&disk, 200, 0, 1);
    for _ in 0..12 {
        put(&log, Durability::Group);
        log.run();
    }
    let ids = replay::list_segments(&disk, Path::new(DIR)).unwrap();
    for id in &ids[..ids.len() - 1] {
        let image = disk.image(Crash::KeepAll, 0);
        image.remove(&segment_path(Path::new(DIR), *id)).unwrap();
        assert!(matches!(replayed(&image, 0), Err(OpenError::Damaged(_))), "segment {id}");
        assert_eq!(replayed(&image, 12).unwrap().0, [], "all of it is in tables");
    }
}

#[test]
fn corrupt_segment_is_ignored_once_flushed() {
    let disk = disk();
    let (log, _) = log_after(&disk, 200, 0, 1);
    for _ in 0..12 {
        put(&log, Durability::Group);
        log.run();
    }
    let ids = replay::list_segments(&disk, Path::new(DIR)).unwrap();
    let first_sequence = |id: u64| {
        let bytes = disk.content(&segment_path(Path::new(DIR), id)).unwrap();
        crate::envelope::u64_at(&bytes, crate::envelope::FRAME_BYTES)
    };
    let (bad, next) = (ids[1], first_sequence(ids[2]));
    for offset in 0..100 {
        let image = disk.image(Crash::KeepAll, 0);
        image.flip_bit(&segment_path(Path::new(DIR), bad), offset, 1);
        assert!(matches!(replayed(&image, next - 2), Err(OpenError::Damaged(_))), "{offset}");
        let (found, summary) = replayed(&image, next - 1).unwrap();
        assert_eq!((found, summary.last), ((next..=12).collect(), 12));
    }
}

#[test]
fn corrupt_header_before_valid_records_fails_replay() {
    let disk = disk();
    let (log, _) = log(&disk);
    // Both records are in the first batch, so neither one's `synced` field proves that the header
    // was durable.
    put(&log, Durability::Memory);
    assert_eq!(put(&log, Durability::Group).durable.wait(), Ok(()));
    let path = segment_path(Path::new(DIR), 1);
    for offset in 0..segment::FIRST_RECORD_OFFSET as u64 {
        let image = disk.image(Crash::DropAll, 0);
        image.flip_bit(&path, offset, 1);
        assert!(replayed(&image, 0).is_err(), "offset {offset}");
        assert!(image.content(&path).is_some(), "a failed replay removes nothing");
    }
    assert_eq!(replayed(&disk.image(Crash::DropAll, 0), 0).unwrap().0, up_to(2));
}

#[test]
fn replay_rejects_newer_segment_version() {
    let disk = disk();
    let newer = crate::envelope::FileKind { version: 4, ..segment::SEGMENT };
    let header = crate::envelope::seal(&newer, 1, &1u64.to_le_bytes());
    disk.plant(&segment_path(Path::new(DIR), 1), &header);
    assert!(matches!(replayed(&disk, 0), Err(OpenError::NewerVersion { found: 4, .. })));
}

#[test]
fn threads_append_while_batches_are_written() {
    let disk = disk();
    let (log, _) = log_after(&disk, 4_000, 0, 1);
    let (log, acknowledged) = (&log, Mutex::new(BTreeSet::new()));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..200 {
                    let value = Bytes::from(vec![1; 50]);
                    let appended = log.append(&key(1), Some(&value), Durability::Group);
                    assert_eq!(appended.durable.wait(), Ok(()));
                    lock(&acknowledged).insert(appended.sequence);
                }
            });
        }
    });
    assert_eq!(lock(&acknowledged).len(), 800);
    assert!(log.metrics.batches.get() <= 800);
    assert_eq!(disk.image(Crash::DropAll, 0).paths().len(), disk.paths().len());
}

#[test]
fn sync_happens_only_on_request() {
    let disk = disk();
    let (log, _) = log(&disk);
    let value = Bytes::from_static(b"v");
    let unpolled = log.append(&key(1), Some(&value), Durability::Group);
    assert!(!unpolled.schedule && !log.run());
    assert_eq!(log.metrics.syncs.get(), 1, "only the segment header was synced");
    assert!(log.request_write(true) && !log.run());
    assert_eq!((log.metrics.syncs.get(), unpolled.durable.is_ready()), (2, true));
    let waited = log.append(&key(2), Some(&value), Durability::Group);
    assert_eq!((waited.durable.wait(), log.metrics.syncs.get()), (Ok(()), 3), "by this thread");
}

#[test]
fn writer_thread_wakes_waiting_tasks() {
    struct Flag(std::sync::atomic::AtomicBool);
    impl std::task::Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let disk = disk();
    let (log, _) = log(&disk);
    let mut first = log.append(&key(1), None, Durability::Group).durable;
    let flag = Arc::new(Flag(false.into()));
    let waker = flag.clone().into();
    let mut context = std::task::Context::from_waker(&waker);
    assert!(std::pin::Pin::new(&mut first).poll(&mut context).is_pending());
    let second = log.append(&key(2), None, Durability::Group).durable;
    assert_eq!((second.wait(), flag.0.load(Ordering::SeqCst)), (Ok(()), true));
    assert_eq!(std::pin::Pin::new(&mut first).poll(&mut context), std::task::Poll::Ready(Ok(())));
}

#[test]
fn group_commit_expects_tasks_of_previous_sync() {
    let (log, _) = log(&disk());
    let poll_tickets = |count: usize, durability| {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        for _ in 0..count {
            let mut durable = put(&log, durability).durable;
            assert!(std::pin::Pin::new(&mut durable).poll(&mut context).is_pending());
        }
        log.expects_tasks()
    };
    assert!(!poll_tickets(8, Durability::Group), "nothing is known yet");
    log.run();
    assert!(poll_tickets(7, Durability::Group), "one is missing");
    assert!(!poll_tickets(1, Durability::Group), "all are there");
    log.run();
    assert!(!poll_tickets(0, Durability::Group), "no task waits for a sync");
    assert!(!poll_tickets(1, Durability::Each), "it is not delayed for others");
    log.run();
    assert!(!poll_tickets(0, Durability::Group), "a single task is not a group");
}

#[test]
fn finish_abandons_only_unsynced_tickets() {
    let disk = disk();
    let (log, _) = log(&disk);
    put(&log, Durability::Group);
    log.run();
    let (stored, lost) = (log.ticket(1, Durability::Group), put(&log, Durability::Group).durable);
    log.finish(0);
    assert_eq!((stored.wait(), lost.wait()), (Ok(()), Err(WriteError::Abandoned)));
    assert_eq!(replayed(&disk.image(Crash::DropAll, 0), 0).unwrap().0, [1]);
}

#[test]
fn abandon_fails_pending_tickets() {
    let disk = disk();
    let (log, _) = log(&disk);
    let ticket = log.append(&key(1), None, Durability::Group).durable;
    log.abandon(None);
    assert_eq!(ticket.wait(), Err(WriteError::Abandoned));
}

#[test]
fn segment_is_zero_filled_and_truncated_on_close() {
    let disk = disk();
    let (log, _) = log_after(&disk, 4_000, 0, 1);
    for _ in 0..60 {
        put(&log, Durability::Group);
        log.run();
    }
    let ids = replay::list_segments(&disk, Path::new(DIR)).unwrap();
    let content = |id: &u64| disk.content(&segment_path(Path::new(DIR), *id)).unwrap();
    let (last, closed) = ids.split_last().unwrap();
    assert!(closed.len() == 1 && content(&closed[0]).last() != Some(&0));
    assert!(content(last).len() == 4_000 && content(last).last() == Some(&0));
    assert_eq!(disk.calls(Op::Fill), 2, "once for each segment");
    let (found, summary) = replayed(&disk.image(Crash::DropAll, 0), 0).unwrap();
    assert_eq!((found, summary.torn_bytes), (up_to(60), 0));
}
