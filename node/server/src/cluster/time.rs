//! Measures the members' clocks, and sets this node's [cluster time](kvasir_core::cluster_time).
//! Also keeps the fence clock on disk.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use kvasir_core::cluster_time::{Round, Sample};
use kvasir_core::id::NodeId;
use kvasir_core::ring::Document;
use kvasir_storage::OpenError;
use tokio::time::{Instant, sleep, sleep_until};

use super::control::Control;
use super::identity::FENCES_FILE;
use super::publish::publish;
use crate::peer::{Reply, Request};
use crate::small_files::SmallFiles;

const INTERVAL: Duration = Duration::from_secs(1);
/// Lengthens the interval in a large cluster, and is the interval while the node waits for the time.
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(50);
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// Replaces [`ASK_TIMEOUT`] while the node still has no agreed time after its first seconds.
const SLOW_ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// How far the stored fence clock is ahead, to cover the numbers until the next write.
const FENCE_RESERVE_US: u64 = 2_000_000;

pub(super) async fn run(control: Rc<Control>) {
    let clock = control.replica.clock();
    loop {
        let epoch = control.views.load().epoch();
        let Some(document) = control.newest().filter(|_| !clock.is_local()) else {
            control.views.wait_for_epoch(epoch + 1, Instant::now() + INTERVAL).await;
            continue;
        };
        let was_settled = clock.is_settled();
        measure(&control, &document).await;
        if !was_settled {
            publish(&control);
        }
        let end =
            Instant::now() + INTERVAL.max(INTERVAL_PER_MEMBER * document.members.len() as u32);
        pause(&control, &document, end).await;
    }
}

/// Sleeps until `end`, but only briefly if this node waits for the time.
async fn pause(control: &Control, document: &Document, end: Instant) {
    while !control.replica.clock().is_settled() && Instant::now() < end {
        sleep(INTERVAL_PER_MEMBER).await;
        if control.awaits_time(document) {
            return;
        }
    }
    sleep_until(end).await;
}

async fn measure(control: &Control, document: &Document) {
    let (clock, me, began_ms) = (control.replica.clock(), control.identity.node, control.now_ms());
    let peers = control.peers_up(document);
    let is_overdue = !clock.is_settled() && control.timekeeping.borrow().has_waited;
    let deadline = Instant::now() + if is_overdue { SLOW_ASK_TIMEOUT } else { ASK_TIMEOUT };
    let asks = peers.iter().map(|(node, address)| ask(control, *node, address, deadline));
    let answers = BTreeMap::from_iter(join_all(asks).await.into_iter().flatten());

    let mut state = control.timekeeping.borrow_mut();
    state.record(began_ms, answers.keys().copied());

    let (own, last) = (clock.wall_origin(), clock.time());
    let round = Round {
        members: document.members.len(),
        own,
        is_member: document.members.contains_key(&me),
        samples: &Vec::from_iter(answers.values().copied()),
        has_waited: state.has_waited,
    };
    let time = last.after(&round);
    // A dispute does not end because the other side has fallen silent.
    if !answers.is_empty() {
        state.is_disputed = round.is_disputed();
    }
    clock.set(time);
    if let Some(step_us) = last.error_of_own(time.origin).filter(|_| last.is_agreed) {
        tracing::warn!(step_ms = step_us / 1_000, "cluster time jumped to the members' clocks");
    }

    let errors = answers.iter().map(|(node, sample)| (*node, time.error_of_peer(sample)));
    let errors = errors.chain([(me, time.error_of_own(own))]).filter(|_| time.is_agreed);
    let wrong = BTreeMap::from_iter(errors.filter_map(|(node, us)| Some((node, us? / 1_000))));
    match (state.wrong_clocks.contains_key(&me), wrong.get(&me)) {
        (false, Some(ahead_ms)) => {
            tracing::warn!(ahead_ms, "this machine's clock is wrong; using the cluster time");
        }
        (true, None) => tracing::info!("this machine's clock agrees with the cluster time again"),
        _ => {}
    }
    state.wrong_clocks = wrong;
}

async fn ask(
    control: &Control,
    node: NodeId,
    address: &str,
    deadline: Instant,
) -> Option<(NodeId, Sample)> {
    let clock = control.replica.clock();
    let sent_us = clock.monotonic_us();
    let reply = control.peers.call(node, address, None, Request::Time, deadline).await;
    let Ok(Reply::Time(reading)) = reply else { return None };
    clock.raise_fences(reading.fence_us);
    Some((node, Sample { reading, sent_us, received_us: clock.monotonic_us() }))
}

/// Returns the fence clock of the previous boot, or 0.
pub fn load_fences(files: &SmallFiles) -> Result<u64, OpenError> {
    let stored = files.load(FENCES_FILE)?;
    Ok(stored.and_then(|bytes| Some(u64::from_be_bytes(bytes.try_into().ok()?))).unwrap_or(0))
}

/// Stores the fence clock while fencing numbers are being issued, or are ahead of the time.
pub(super) async fn store_fences(control: Rc<Control>) {
    let clock = control.replica.clock();
    loop {
        sleep(INTERVAL).await;
        if clock.is_local() || clock.fence_us().saturating_add(FENCE_RESERVE_US) < clock.now_us() {
            continue;
        }
        // Numbers that were issued by a provisional time have raised the fence clock themselves.
        let floor_us = if clock.is_settled() { clock.fence_floor_us() } else { clock.fence_us() };
        let content = floor_us.saturating_add(FENCE_RESERVE_US).to_be_bytes().to_vec();
        if let Err(error) = control.files.replace(FENCES_FILE, content).await {
            tracing::debug!(%error, "cannot store the fence clock; the other members have it too");
        }
    }
}
