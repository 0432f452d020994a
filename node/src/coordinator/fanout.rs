//! Sends one request to several owners and hands back what they say, in order of arrival.
//!
//! Each send is a task of its own that lives until its owner answered or the deadline passed, also
//! when the request was answered before: late acknowledgements still complete the write. The number
//! of tasks is bounded by the number of owners, their time by the deadline.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use kvasir_core::version::{Digest, Outranked, SiblingSet};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::plan::Plan;
use super::request::Durability;
use super::worker::Coordinate;
use crate::peer::{Refusal, Reply, Request};
use crate::replica::Views;

/// Before an owner that was not reached is tried again.
const BACK: Duration = Duration::from_millis(200);

/// What one owner said.
pub type Said<T> = (NodeId, Result<T, Refusal>);

/// What a node said when it had stored a write: what stands above it there, if anything does.
pub type Stored = Option<Outranked>;

/// Whether a node was not reached: it stored nothing, and may be back soon.
pub fn is_out_of_reach(said: &Result<Stored, Refusal>) -> bool {
    matches!(said, Err(Refusal::NotServing(_)))
}

/// What a node said that it holds under a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Held {
    /// All of it; empty where there is nothing.
    Set(SiblingSet),
    /// The digest of it; none where there is nothing.
    Digest(Option<Digest>),
}

/// Asks nodes for one request, and brings what they say to its [`Answers`].
pub struct Asker<T> {
    sender: mpsc::UnboundedSender<Said<T>>,
    deadline: Instant,
}

impl<T> Clone for Asker<T> {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone(), deadline: self.deadline }
    }
}

impl<T: 'static> Asker<T> {
    /// When nobody is waited for any more.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Asks in a task of its own.
    pub fn ask(&self, node: NodeId, call: impl Future<Output = Result<T, Refusal>> + 'static) {
        let late = || Err(Refusal::Unknown("no response before the deadline".to_string()));
        let by = tokio::time::timeout_at(self.deadline, call);
        self.run(node, by.map(move |said| said.unwrap_or_else(|_| late())));
    }

    /// As [`Self::ask`], for a call that ends by the deadline.
    fn run(&self, node: NodeId, call: impl Future<Output = Result<T, Refusal>> + 'static) {
        let asker = self.clone();
        // Not an `async` block: that would keep room for the call twice.
        tokio::task::spawn_local(call.map(move |said| asker.tell(node, said)));
    }

    /// Brings what a node said.
    pub fn tell(&self, node: NodeId, said: Result<T, Refusal>) {
        // Nobody listens any more when the request was answered before.
        let _ = self.sender.send((node, said));
    }
}

/// Answers as they come.
pub struct Answers<T> {
    asker: Asker<T>,
    receiver: mpsc::UnboundedReceiver<Said<T>>,
    /// What this node itself will say, where nothing is lost if nobody waits for it.
    own: Option<LocalBoxFuture<'static, Said<T>>>,
}

impl<T: 'static> Answers<T> {
    /// Nobody was asked yet.
    pub fn until(deadline: Instant) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self { asker: Asker { sender, deadline }, receiver, own: None }
    }

    /// Whoever asks for this request beside its own task.
    pub fn asker(&self) -> Asker<T> {
        self.asker.clone()
    }

    /// Asks in a task of its own.
    pub fn ask(&self, node: NodeId, call: impl Future<Output = Result<T, Refusal>> + 'static) {
        self.asker.ask(node, call);
    }

    /// Waits for what this node itself will say, without a task: it is dropped with the request.
    pub fn wait(&mut self, node: NodeId, own: impl Future<Output = Result<T, Refusal>> + 'static) {
        self.own = Some(own.map(move |said| (node, said)).boxed_local());
    }

    /// As [`Self::next`]; or the epoch that somebody knows and this node did not, once its document is in
    /// force here.
    ///
    /// # Errors
    /// The epoch.
    pub async fn next_by(
        &mut self,
        until: Instant,
        views: &Views,
        newer: Option<u64>,
    ) -> Result<Option<Said<T>>, u64> {
        let Some(epoch) = newer else { return Ok(self.next(until).await) };
        tokio::select! {
            biased;
            said = self.next(until) => Ok(said),
            true = views.reach(epoch, until) => Err(epoch),
        }
    }

    /// The next answer, or nothing at the given time.
    pub async fn next(&mut self, until: Instant) -> Option<Said<T>> {
        let Self { receiver, own, .. } = self;
        let said = poll_fn(|cx| {
            if let Some(future) = own
                && let Poll::Ready(said) = future.as_mut().poll(cx)
            {
                *own = None;
                return Poll::Ready(Some(said));
            }
            receiver.poll_recv(cx)
        });
        tokio::time::timeout_at(until, said).await.ok().flatten()
    }
}

impl Coordinate {
    /// Has an owner merge what a client wrote. If that fails for another reason than that the owner
    /// refused, a hint says that it missed the write; only an owner writes hints, since what they point
    /// at is its own record. One that was not reached is tried again as long as the request waits for others: it may come
    /// back before they answer.
    pub fn send_write(
        &self,
        plan: &Rc<Plan>,
        node: NodeId,
        delta: &Rc<SiblingSet>,
        durability: Durability,
        to: &Asker<Stored>,
    ) {
        let (this, plan, delta) = (self.clone(), plan.clone(), delta.clone());
        let (asker, deadline) = (to.clone(), to.deadline);
        to.run(node, async move {
            this.count_crossing(&plan, node);
            let asked = Instant::now();
            let call = this.merge_there(&plan, node, &delta, durability, deadline);
            let said = match tokio::time::timeout_at(deadline, call).await {
                Ok(said) => said,
                Err(_) => Err(Refusal::Unknown("no response before the deadline".to_string())),
            };
            if node != plan.view.me {
                this.learned.note_task(node, asked.elapsed());
            }
            if let Err(why) = &said {
                this.missed(&plan, node, why);
            }
            if !is_out_of_reach(&said) {
                return said;
            }
            // Who stands in for it is called at once.
            asker.tell(node, said.clone());
            let again = this.merge_later(&plan, node, &delta, durability, &asker);
            Box::pin(again).await.unwrap_or(said)
        });
    }

    /// Tries an owner that was not reached again and again. None: it did not come back while anybody waited for it.
    async fn merge_later(
        &self,
        plan: &Plan,
        node: NodeId,
        delta: &SiblingSet,
        durability: Durability,
        asker: &Asker<Stored>,
    ) -> Option<Result<Stored, Refusal>> {
        loop {
            tokio::time::sleep(BACK).await;
            if asker.sender.is_closed() || Instant::now() + BACK >= asker.deadline {
                return None;
            }
            // By what is known of it now.
            let plan = plan.anew(self.views.load()).ok()?;
            let call = self.merge_there(&plan, node, delta, durability, asker.deadline);
            let said = tokio::time::timeout_at(asker.deadline, call).await.ok()?;
            if !is_out_of_reach(&said) {
                return Some(said);
            }
        }
    }

    /// Has a stand-in keep a set.
    pub fn send_stand_in(
        &self,
        plan: &Rc<Plan>,
        node: NodeId,
        set: &Rc<SiblingSet>,
        durability: Durability,
        answers: &Answers<Stored>,
    ) {
        let (this, plan, set) = (self.clone(), plan.clone(), set.clone());
        let deadline = answers.asker.deadline;
        answers.ask(node, async move {
            let request = Request::StandIn {
                bucket: plan.bucket.clone(),
                key: plan.key.clone(),
                delta: set.encode().into(),
                durability,
            };
            this.count_crossing(&plan, node);
            stored(this.call(&plan, node, request, deadline).await?)
        });
    }

    /// Asks a stand-in, which may be this node, for what it keeps.
    pub fn send_stand_in_read(&self, plan: &Rc<Plan>, node: NodeId, answers: &Answers<Held>) {
        let (this, plan) = (self.clone(), plan.clone());
        let deadline = answers.asker.deadline;
        answers.ask(node, async move {
            if node == plan.view.me {
                let read = this.standins.read(&plan.table_key).await;
                return Ok(Held::Set(read?));
            }
            let (bucket, key) = (plan.bucket.clone(), plan.key.clone());
            let request = Request::ReadStandIn { bucket, key };
            set_of(this.call(&plan, node, request, deadline).await?).map(Held::Set)
        });
    }

    /// Has an owner merge a set.
    pub fn send_merge(
        &self,
        plan: &Rc<Plan>,
        node: NodeId,
        set: &Rc<SiblingSet>,
        durability: Durability,
        answers: &Answers<()>,
    ) {
        let (this, plan, set) = (self.clone(), plan.clone(), set.clone());
        let deadline = answers.asker.deadline;
        answers.ask(node, async move {
            if node == plan.view.me {
                return this.merge_here(&plan, &set, durability).await;
            }
            this.merge_there(&plan, node, &set, durability, deadline).await.map(drop)
        });
    }

    async fn merge_there(
        &self,
        plan: &Plan,
        node: NodeId,
        set: &SiblingSet,
        durability: Durability,
        deadline: Instant,
    ) -> Result<Stored, Refusal> {
        self.apply_there(plan, node, set.encode().into(), durability, deadline).await
    }

    /// Has another owner merge an encoded set.
    pub(super) async fn apply_there(
        &self,
        plan: &Plan,
        node: NodeId,
        delta: Bytes,
        durability: Durability,
        deadline: Instant,
    ) -> Result<Stored, Refusal> {
        let (bucket, key) = (plan.bucket.clone(), plan.key.clone());
        let request = Request::Apply { bucket, key, delta, durability };
        stored(self.call(plan, node, request, deadline).await?)
    }

    pub(super) async fn merge_here(
        &self,
        plan: &Plan,
        set: &SiblingSet,
        durability: Durability,
    ) -> Result<(), Refusal> {
        let pass = self.enter(plan)?;
        let merged = self.replica.merge(&plan.table_key, set.clone(), plan.stamp, durability).await;
        drop(pass);
        let applied = merged?;
        applied.durable.await.map_err(|e| Refusal::Unknown(e.to_string()))
    }

    /// Asks an owner for its set or, if not `whole`, for the digest of it. This node's own is always whole:
    /// it costs no bytes on the wire.
    pub fn send_read(&self, plan: &Rc<Plan>, node: NodeId, whole: bool, answers: &Answers<Held>) {
        let (this, plan) = (self.clone(), plan.clone());
        let deadline = answers.asker.deadline;
        answers.ask(node, async move {
            if node == plan.view.me {
                let _pass = this.enter(&plan)?;
                let read = this.replica.read(&plan.table_key).await;
                return Ok(Held::Set(read?));
            }
            let (bucket, key) = (plan.bucket.clone(), plan.key.clone());
            let request = match whole {
                true => Request::Read { bucket, key },
                false => Request::ReadDigest { bucket, key },
            };
            let asked = Instant::now();
            let reply = this.call(&plan, node, request, deadline).await;
            this.learned.note(node, asked.elapsed());
            match reply? {
                Reply::Digest(digest) => Ok(Held::Digest(digest.map(Digest))),
                reply => set_of(reply).map(Held::Set),
            }
        });
    }
}

/// What the answer to a write says.
fn stored(reply: Reply) -> Result<Stored, Refusal> {
    match reply {
        Reply::Applied => Ok(None),
        Reply::Outranked { dots, stamp } => Ok(Some(Outranked { dots, stamp })),
        other => Err(Refusal::Unknown(format!("unexpected response {}", other.name()))),
    }
}

/// The set in the answer to a read.
fn set_of(reply: Reply) -> Result<SiblingSet, Refusal> {
    match reply {
        Reply::Set(bytes) => SiblingSet::decode(&bytes)
            .map_err(|e| Refusal::ReadFailed(format!("cannot decode the record: {e}"))),
        other => Err(Refusal::ReadFailed(format!("unexpected response {}", other.name()))),
    }
}
