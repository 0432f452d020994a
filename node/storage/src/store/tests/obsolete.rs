//! The room of a merge's inputs comes back by pieces, and at once where it is needed.

use super::*;
use crate::disk::PIECE_BYTES;
use crate::obsolete::INTERVAL_MS;
use crate::table::Compression;

/// Flushes a table of four pieces and a half, always with the same keys.
fn flush_pieces(rig: &Rig) {
    (0..45).for_each(|number| rig.put(number, &vec![1; PIECE_BYTES as usize / 10]).unwrap());
    rig.flush();
}

/// A store on a volume of so many bytes that has just merged two such tables.
fn merged(capacity: Option<u64>) -> Rig {
    merged_of(2, capacity)
}

/// The same where a merge takes so many tables.
fn merged_of(level0_tables: usize, capacity: Option<u64>) -> Rig {
    let rig = Rig::new(StoreOptions {
        level0_tables,
        level0_stop: tiny().level0_stop.max(level0_tables + 1),
        memtable_bytes: 16 << 20,
        log_buffer_bytes: 16 << 20,
        table_bytes: 16 << 20,
        level1_bytes: 64 << 20,
        compression: Compression::None,
        ..tiny()
    });
    rig.disk.set_capacity(capacity);
    (0..level0_tables).for_each(|_| flush_pieces(&rig));
    rig.work.run_all();
    assert_eq!(rig.store.stats().compactions, 1);
    rig
}

/// Pieces that wait to be freed, after a tick and what it began.
fn pieces_at(rig: &Rig, now_ms: u64) -> u64 {
    rig.store.tick(now_ms);
    rig.work.run_all();
    rig.store.stats().obsolete_bytes.div_ceil(PIECE_BYTES)
}

#[test]
fn inputs_lose_their_names_at_once_and_a_piece_in_each_interval() {
    let rig = merged(None);
    let paths = rig.disk.paths();
    assert_eq!(paths.iter().filter(|path| path.extension() == Some("table".as_ref())).count(), 1);
    let (first, mut left) = (pieces_at(&rig, 0), Vec::new());
    assert_eq!((first, pieces_at(&rig, INTERVAL_MS - 1)), (9, 9));
    left.extend((1..=10).map(|step| pieces_at(&rig, step * INTERVAL_MS)));
    assert_eq!(left, [8, 7, 6, 5, 4, 3, 2, 1, 0, 0]);
}

#[test]
fn ticks_queue_one_step_however_long_the_lane_is_busy() {
    let rig = merged(None);
    (0..10).for_each(|step| rig.store.tick(step * INTERVAL_MS));
    assert_eq!(rig.work.waiting(Lane::Compact), 1);
}

#[test]
fn each_piece_that_is_written_frees_one() {
    let rig = merged(None);
    assert_eq!(pieces_at(&rig, 0), 9);
    flush_pieces(&rig);
    assert_eq!(pieces_at(&rig, 0), 5);
}

#[test]
fn a_flush_that_updates_will_soon_wait_for_frees_nothing() {
    // Five tables are more than half of the eight that stop updates; a sixth starts no merge yet.
    let rig = merged_of(7, None);
    for number in 0..5 {
        rig.put(number, b"small").unwrap();
        rig.flush();
    }
    let waiting = pieces_at(&rig, 0);
    flush_pieces(&rig);
    assert!(waiting > 0);
    assert_eq!(pieces_at(&rig, 0), waiting);
}

#[test]
fn a_volume_with_little_room_gets_it_back_at_once() {
    let tight = merged(Some(32 << 20));
    assert!((1..4 << 20).contains(&tight.store.stats().obsolete_bytes));
    let filled = merged(None);
    filled.disk.set_capacity(Some(0));
    assert_eq!(pieces_at(&filled, 0), 0);
}

#[test]
fn a_store_that_is_closed_holds_nothing() {
    let rig = merged(None);
    assert!(rig.store.stats().obsolete_bytes > 0);
    rig.settle(rig.store.close()).unwrap();
    assert_eq!(rig.store.stats().obsolete_bytes, 0);
}
