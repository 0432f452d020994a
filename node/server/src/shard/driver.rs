//! The member's loop: it takes all inputs that have arrived, polls the member once, and carries out
//! its output. So the requests of one turn share a batch, and the messages to a node share a frame.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kvasir_commands::Scripts;
use kvasir_core::id::NodeId;
use kvasir_journal::effects::SenderId;
use kvasir_journal::{Journal, Write};
use kvasir_shard::{Limits, Member, Message, TICK_MS};
use tokio::sync::{mpsc, watch};
use tokio::task::{spawn_local, yield_now};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::handle::{Client, Input, ShardHandle, ShardInbox};
use super::host::{JournalPlace, NodeHost};
use super::journal::JournalDisk;
use super::loading::FRAME_KEYS;
use super::lookups::Lookups;
use super::owners::{OwnerHealth, Owners, room_bytes};
use super::removal::{QUEUED_ROOTS_MAX, remove_pages};
use super::signs_of_life::{SuspicionLog, watch_leader};
use super::sweeper::{SweepPace, Sweeper};
use crate::coordinator::Worker;
use crate::peer::Request;
use crate::pubsub::Broker;
use crate::replica::{ClusterView, FormedCluster};
use crate::small_files::SmallFiles;
use crate::suspension::Suspensions;

/// One turn takes at most this many inputs.
const INPUTS_MAX: usize = 1_024;
/// A frame takes no further message once it has this size.
const FRAME_BYTES: usize = 1 << 20;
const LOAD_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The ticks between two probes of owners with little room.
const PROBE_TICKS: u64 = 10;

/// What the member needs from its node.
pub struct ShardTask {
    pub handle: ShardHandle,
    pub inbox: ShardInbox,
    pub worker: Worker,
    pub broker: Broker,
    pub files: SmallFiles,
    pub sender: SenderId,
    pub limits: Limits,
    pub scripts: Scripts,
    pub sweep_pace: SweepPace,
    /// Those of its worker.
    pub suspensions: Rc<Suspensions>,
    /// Turns true when the node stops.
    pub drain: watch::Receiver<bool>,
}

enum DiskResult {
    Loaded(Journal, usize),
    Synced(usize),
    Failed,
}

struct Driver {
    member: Member<Client>,
    owners: Owners,
    lookups: Rc<Lookups>,
    scripts: Rc<Scripts>,
    dead_roots: mpsc::Sender<Bytes>,
    disk: Rc<JournalDisk>,
    started: Instant,
    view: Arc<ClusterView>,
    formed: Arc<FormedCluster>,
    place: JournalPlace,
    acceptors: Vec<NodeId>,
    drain: watch::Receiver<bool>,
    is_stopping: bool,
    /// The one job on the disk, and whether its result still counts.
    disk_job: Option<(LocalBoxFuture<'static, DiskResult>, bool)>,
    needs_load: bool,
    writes: Vec<Write>,
    ticks: u64,
    suspicions: SuspicionLog,
}

impl ShardTask {
    pub async fn run(self) {
        let Self { handle, inbox: ShardInbox { inputs, promise }, worker, files, .. } = self;
        let views = worker.views.clone();
        views.wait_until(|| views.peek(|view| view.serial_databases() != 0)).await;
        let view = views.load();
        let Some(formed) = view.formed.clone() else { return };
        let place = JournalPlace::new(&view, &formed.ring);
        let routing = place.routing(&view, &formed.ring, false);
        let watching = watch_leader(handle.clone(), views.clone(), worker.peers.clone());
        let ((dead_roots, queue), pace) = (mpsc::channel(QUEUED_ROOTS_MAX), self.sweep_pace);
        spawn_local(remove_pages(handle.clone(), queue));
        let sweeper = Sweeper {
            worker: worker.clone(),
            handle: handle.clone(),
            dead_roots: dead_roots.clone(),
            pace,
        };
        spawn_local(sweeper.run());
        let driver = Driver {
            scripts: Rc::new(self.scripts),
            lookups: Rc::new(Lookups::new(worker.clone(), self.broker, handle.clone())),
            dead_roots,
            acceptors: routing.acceptors.writers().to_vec(),
            member: Member::new(self.sender, promise, self.limits, routing, 0),
            disk: Rc::new(JournalDisk { replica: worker.replica.clone(), views, files }),
            owners: Owners { worker, handle, health: Rc::<RefCell<OwnerHealth>>::default() },
            started: Instant::now(),
            view,
            formed,
            place,
            drain: self.drain,
            is_stopping: false,
            disk_job: None,
            needs_load: true,
            writes: Vec::new(),
            ticks: 0,
            suspicions: SuspicionLog::default(),
        };
        spawn_local(watching);
        driver.run(inputs, &self.suspensions).await;
    }
}

impl Driver {
    async fn run(mut self, mut inputs: mpsc::UnboundedReceiver<Input>, suspensions: &Suspensions) {
        let (mut tick, mut arrived) = (interval(Duration::from_millis(TICK_MS)), Vec::new());
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_busy = false;
        loop {
            let next_turn = poll_fn(|cx| {
                let is_tick = tick.poll_tick(cx).is_ready();
                let has_disk_result = self.poll_disk(cx);
                let has_inputs = inputs.poll_recv_many(cx, &mut arrived, INPUTS_MAX).is_ready();
                let is_due = is_tick || has_disk_result || has_inputs || is_busy;
                if is_due { Poll::Ready(is_tick) } else { Poll::Pending }
            });
            let is_tick = next_turn.await;
            is_busy = self.turn(&mut arrived, is_tick);
            if is_busy {
                yield_now().await;
                suspensions.end_series().await;
            }
        }
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Votes count only under the view of after a request's arrival, so the view is read last.
    /// Returns whether the leader has used up the turn.
    fn turn(&mut self, inputs: &mut Vec<Input>, is_tick: bool) -> bool {
        self.refresh_view();
        let (formed, health) = (self.formed.clone(), self.owners.health.clone());
        let (replica, scripts) = (&self.disk.replica, self.scripts.clone());
        let (view, lookups) = (self.view.clone(), self.lookups.clone());
        let host = NodeHost {
            ring: &formed.ring,
            view: &view,
            peers: &lookups.worker.peers,
            lookups: &lookups,
            health: &health,
            scripts: &scripts,
            now_ms: self.now_ms(),
            time_ms: replica.now_ms(),
            generation: replica.generation().current(),
        };
        inputs.drain(..).for_each(|input| self.take(input, &host));
        let out = self.member.poll(&host, is_tick);
        send(&self.owners.worker, &self.view, &mut out.messages);
        // A client may have left.
        out.answers.drain(..).for_each(|(client, answer)| drop(client.send(answer)));
        self.writes.append(&mut out.writes);
        for loads in std::mem::take(&mut out.loads).chunks(FRAME_KEYS) {
            spawn_local(self.owners.clone().load(
                loads.to_vec(),
                self.view.clone(),
                formed.clone(),
            ));
        }
        lookups.begin(&mut out.lookups);
        // The sweeper finds those that do not fit.
        out.dead_roots.drain(..).for_each(|root| drop(self.dead_roots.try_send(root)));
        for store in out.stores.drain(..) {
            spawn_local(self.owners.clone().store(store, self.view.clone(), formed.clone()));
        }
        out.suspicion.take().into_iter().for_each(|one| self.suspicions.write(one));
        let is_busy = out.is_busy;
        self.start_disk_job();
        if is_tick {
            self.tick();
        }
        is_busy
    }

    fn take(&mut self, input: Input, host: &NodeHost<'_>) {
        let ms = |time: Instant| time.saturating_duration_since(self.started).as_millis() as u64;
        match input {
            Input::Request { client, request, may_write, arrived } => {
                self.member.submit(client, request, may_write, ms(arrived));
            }
            Input::Blocking { client, request, number, arrived } => {
                number.store(self.member.submit(client, request, true, ms(arrived)), Relaxed);
            }
            Input::Withdraw(number) => self.member.withdraw(number.load(Relaxed), host.now_ms),
            Input::Task(task) => drop(spawn_local(task)),
            Input::Found(all) => {
                all.into_iter().for_each(|(lookup, found)| self.member.found(lookup, found, host))
            }
            Input::Messages { from, messages, bytes } => {
                self.owners.handle.release(bytes);
                messages.into_iter().for_each(|message| self.member.receive(from, message, host));
            }
            Input::ConnectionLost(node) => self.member.lost(node, host.now_ms),
            Input::NoLeaderAnswers => self.member.find_leader(host.now_ms),
            Input::Loaded(all) => {
                all.into_iter().for_each(|(load, record)| self.member.loaded(&load, record, host))
            }
            Input::Stored { ticket, changes, is_stored } => {
                for change in changes {
                    let key = change.key.clone();
                    if self.member.stored(ticket, change, is_stored) || is_stored {
                        host.health.borrow_mut().note_store(host.ring, &key, is_stored);
                    }
                }
            }
        }
    }

    fn refresh_view(&mut self) {
        let is_stopping = *self.drain.borrow();
        let is_same = self.disk.views.peek(|view| Arc::ptr_eq(view, &self.view));
        if is_same && is_stopping == self.is_stopping {
            return;
        }
        (self.view, self.is_stopping) = (self.disk.views.load(), is_stopping);
        self.formed = self.view.formed.clone().unwrap_or_else(|| self.formed.clone());
        let place = JournalPlace::new(&self.view, &self.formed.ring);
        let routing = place.routing(&self.view, &self.formed.ring, is_stopping);
        self.acceptors = routing.acceptors.writers().to_vec();
        if std::mem::replace(&mut self.place, place) != self.place {
            self.unload();
        }
        self.member.reroute(routing, self.now_ms());
    }

    fn unload(&mut self) {
        self.member.unload();
        self.writes.clear();
        self.needs_load = true;
        self.disk_job.iter_mut().for_each(|(_, counts)| *counts = false);
    }

    fn start_disk_job(&mut self) {
        if self.disk_job.is_some() || !(self.needs_load || !self.writes.is_empty()) {
            return;
        }
        let (disk, place) = (self.disk.clone(), self.place.clone());
        let (loads, writes) =
            (std::mem::take(&mut self.needs_load), std::mem::take(&mut self.writes));
        let job = async move {
            let count = writes.len();
            let result = match loads {
                true if !(place.standing.reads || place.standing.stores) => {
                    Ok(DiskResult::Loaded(Journal::default(), 0))
                }
                true => disk.load(&place).await.map(|(all, bytes)| DiskResult::Loaded(all, bytes)),
                false => disk.write(&place, writes).await.map(|()| DiskResult::Synced(count)),
            };
            if let Err(reason) = &result {
                tracing::debug!(reason, "the journal is loaded again");
                sleep(if loads { LOAD_RETRY_PAUSE } else { Duration::ZERO }).await;
            }
            result.unwrap_or(DiskResult::Failed)
        };
        self.disk_job = Some((job.boxed_local(), true));
    }

    /// Returns whether a job has ended.
    fn poll_disk(&mut self, cx: &mut std::task::Context<'_>) -> bool {
        let Some((job, counts)) = &mut self.disk_job else { return false };
        let (Poll::Ready(result), counts) = (job.poll_unpin(cx), *counts) else { return false };
        self.disk_job = None;
        match result {
            _ if !counts => {}
            DiskResult::Loaded(journal, bytes) => {
                self.member.load(self.place.standing, journal, bytes)
            }
            DiskResult::Synced(count) => self.member.synced(count),
            DiskResult::Failed => self.unload(),
        }
        true
    }

    fn tick(&mut self) {
        self.ticks += 1;
        let (status, me) = (self.member.status(), self.view.me);
        // A new leader gets a burst of requests before its first probe returns.
        self.owners.health.borrow_mut().set_room(me, room_bytes(&self.disk.replica));
        let others = || self.acceptors.iter().copied().filter(|node| *node != me).collect();
        let heartbeat = self.member.heartbeat().map(|message| (message, others(), Instant::now()));
        let mut published = self.owners.handle.published();
        published.heartbeat = heartbeat;
        let before = std::mem::replace(&mut published.status, status).leader;
        let news = status.leader.filter(|_| status.leader != before);
        let is_other = news.is_some_and(|(node, _)| before.is_none_or(|(old, _)| old != node));
        published.leader_changes += u64::from(is_other && before.is_some());
        drop(published);
        if let Some((node, ballot)) = news {
            self.owners.health.borrow_mut().failing.clear();
            if is_other {
                tracing::info!(leader = %node, "the Redis journal has a new leader");
            }
            let members = self.view.members.keys().filter(|other| node == me && **other != me);
            let mut news = Vec::from_iter(members.map(|to| (*to, Message::Leads { node, ballot })));
            send(&self.owners.worker, &self.view, &mut news);
            if node == me {
                spawn_local(self.owners.clone().probe(self.acceptors.clone(), self.view.clone()));
            }
        }
        let is_due = status.leading.is_some() && self.ticks.is_multiple_of(PROBE_TICKS);
        if is_due && self.owners.has_little_room() {
            spawn_local(self.owners.clone().probe(Vec::new(), self.view.clone()));
        }
    }
}

/// Sends the messages for each node in as few frames as their size allows.
fn send(worker: &Worker, view: &ClusterView, messages: &mut Vec<(NodeId, Message)>) {
    while let Some(&(node, _)) = messages.first() {
        let mut bytes = 0;
        let fits = |(to, message): &mut (NodeId, Message)| {
            let is_first = bytes == 0;
            bytes += if *to == node { 1 + message.bytes() } else { 0 };
            *to == node && (is_first || bytes <= FRAME_BYTES)
        };
        let frame = Vec::from_iter(messages.extract_if(.., fits).map(|(_, message)| message));
        if let Some(member) = view.members.get(&node) {
            let request = Request::Shard { epoch: view.epoch(), messages: frame };
            worker.peers.notify(node, &member.peer_address, request);
        }
    }
}
