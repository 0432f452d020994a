//! Measures the volume's free space, restores its reserve, and tells the stores how much room they
//! have. Nothing here waits for a write to succeed, so it goes on while the disk is full.

use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

use kvasir_storage::{Room, Ticket, WriteError, volume};
use tokio::time::{Instant, sleep};

use super::control::Control;

/// The time between two measurements, unless the disk is full or writes are filling it.
const INTERVAL: Duration = Duration::from_secs(1);
const URGENT_INTERVAL: Duration = Duration::from_millis(50);

/// Where the values are that the node took before its disk was full.
enum LastValues {
    Unflushed,
    Flushing(Ticket<Result<(), WriteError>>),
    InTables,
}

pub(super) async fn run(control: Rc<Control>) {
    let (reserve, mut has_warned) = (control.replica.disk_reserve(), false);
    let mut last_values = LastValues::Unflushed;
    loop {
        if let Some(volume) = reserve.volume().cloned()
            && let Some(Err(error)) = control.files.run(move || volume.replenish()).await
            && error.kind() == ErrorKind::AlreadyExists
            && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!(
                "no disk space is set aside, because this node did not write the file `{}` in its \
                 data directory. try: move that file away",
                volume::FILE
            );
        }
        measure(&control).await;
        last_values = settle(&control, last_values).await;
        let next = Instant::now() + INTERVAL;
        sleep(URGENT_INTERVAL).await;
        while Instant::now() < next && !reserve.needs_update() {
            sleep(URGENT_INTERVAL).await;
        }
    }
}

/// Values that were under way when another program filled the disk are stored in the reserve. Once
/// they are flushed, the rest of it is divided again, or the log would have no part for deletes.
async fn settle(control: &Control, last_values: LastValues) -> LastValues {
    let reserve = control.replica.disk_reserve();
    let Some(volume) = reserve.volume().filter(|_| reserve.is_low()).cloned() else {
        return LastValues::Unflushed;
    };
    match last_values {
        LastValues::Unflushed => LastValues::Flushing(control.replica.store().flush()),
        LastValues::Flushing(flush) => match flush.try_take() {
            Err(flush) => LastValues::Flushing(flush),
            Ok(Err(_)) => LastValues::Unflushed,
            Ok(Ok(())) => {
                control.files.run(move || volume.divide_rest()).await;
                LastValues::InTables
            }
        },
        LastValues::InTables => LastValues::InTables,
    }
}

async fn measure(control: &Control) {
    let (reserve, space) = (control.replica.disk_reserve(), control.files.space().await);
    let store = control.replica.store();
    control.disk_free.set(space.map(|space| space.free));
    reserve.set_blocked(store.refusing().is_some() || store.lacks_room());
    if let Some(space) = space {
        reserve.set_unflushed(store.stats().memtable_bytes);
        reserve.update(space);
    }
    if reserve.take_is_room_awaited() && store.refusing().is_none() {
        drop(store.flush());
    }
    let room = Room { bytes: reserve.room(), only_deletes: reserve.is_low() };
    store.set_room(room);
    control.hint_store.store().set_room(room);
}
