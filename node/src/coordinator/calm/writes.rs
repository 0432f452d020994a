//! Writes: minted here, sent to the other owners, done when enough have stored them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::Level;
use kvasir_core::version::Outranked;
use kvasir_storage::{Applied, Ticket, WriteError};
use smallvec::SmallVec;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::together::Outcome;
use super::{Calm, Place, unexpected};
use crate::coordinator::batch::side_by_side;
use crate::coordinator::error::RequestError;
use crate::coordinator::fanout::{Answers, Asker, Said, Stored, is_out_of_reach};
use crate::coordinator::plan::Plan;
use crate::coordinator::request::{Acks, Durability};
use crate::coordinator::seats::LOOK;
use crate::coordinator::worker::Coordinate;
use crate::coordinator::write::{self, Asked, Written, cover, go_on};
use crate::peer::{Many, Refusal, Reply, Request, Route, Told};
use crate::planted::Bug;
use crate::replica::local::{Updated, applied};
use crate::replica::{Minted, Order, Pass, View};

/// A write that has its dot.
pub(in crate::coordinator) struct Begun {
    order: Order,
    minted: Minted,
    durable: Option<Ticket<Result<(), WriteError>>>,
    /// How many have to store it.
    enough: usize,
    /// What the owners said so far, this node too.
    said: SmallVec<[Said<Stored>; 2]>,
    /// Brings what they say later, and what they said, where that is not enough yet.
    answers: Option<Answers<Stored>>,
}

impl Begun {
    /// What is told of it once enough have stored it.
    pub fn written(self, durability: Durability) -> Written {
        let acks = Acks { owners: self.stored().collect(), standins: Vec::new(), durability };
        let Minted { dot, equals, record, .. } = self.minted;
        Written { dot, equals, record, acks }
    }

    /// Who stored it.
    fn stored(&self) -> impl Iterator<Item = NodeId> {
        self.said.iter().filter(|(_, said)| said.is_ok()).map(|(node, _)| *node)
    }

    fn is_stored(&self) -> bool {
        self.stored().count() >= self.enough
    }

    /// What stands above it where it was stored.
    fn above(&self) -> Stored {
        let above = self.said.iter().filter_map(|(_, said)| said.as_ref().ok()?.clone());
        above.reduce(Outranked::and)
    }

    /// Whether enough stored it, and none of them holds anything above it where that counts.
    fn is_done(&self) -> bool {
        self.is_stored() && (self.order.over.is_none() || self.above().is_none())
    }
}

/// A write and its number, before it has a dot.
struct Wanted<'a> {
    number: usize,
    place: &'a Place,
    order: Order,
}

/// Writes that go on by themselves, by their numbers: with their dots, or none where nothing was stored.
type Left = Vec<(usize, Option<Box<Begun>>)>;

/// Writes that are in the log of this node and go to the other owners together.
struct Logged<'a> {
    numbers: Vec<usize>,
    places: Vec<&'a Place>,
    /// Each is taken away when it is done.
    begun: Vec<Option<Box<Begun>>>,
    /// Those that got no dot, and why.
    failed: Vec<(usize, RequestError)>,
}

impl<'a> Logged<'a> {
    fn with_capacity(writes: usize) -> Self {
        let (numbers, places) = (Vec::with_capacity(writes), Vec::with_capacity(writes));
        Self { numbers, places, begun: Vec::with_capacity(writes), failed: Vec::new() }
    }

    fn add(
        &mut self,
        Wanted { number, place, order }: Wanted<'a>,
        told: Updated<Minted>,
        level: Level,
    ) {
        let Applied { out: minted, durable } = match applied(told) {
            Ok(applied) => applied,
            Err(error) => return self.failed.push((number, error.into())),
        };
        let enough = Calm::wanted(place, level).unwrap_or(usize::MAX);
        let (durable, said) = (Some(durable), SmallVec::new());
        self.numbers.push(number);
        self.places.push(place);
        self.begun.push(Some(Box::new(Begun {
            order,
            minted,
            durable,
            enough,
            said,
            answers: None,
        })));
    }
}

/// What one owner is sent: the numbers of the writes, and each key with its encoded set.
type Parcel = (Vec<usize>, Vec<(Bytes, Bytes)>);

/// What one owner said of the writes that it was sent: their numbers, and its answer to each.
type Answer = (NodeId, Vec<usize>, Vec<Told>);

impl Calm<'_> {
    /// Writes each key as ordered and tells of each that is done, by its number. Gives back the others: those that have
    /// their dot go on with [`Self::finish`], of the rest nothing was stored.
    pub async fn write(
        &self,
        writes: Vec<(&Place, Order)>,
        asked: Asked,
        tell: impl FnMut(usize, Result<Box<Begun>, RequestError>),
    ) -> Left {
        let none = || (0..writes.len()).map(|number| (number, None)).collect();
        if writes.iter().any(|(place, _)| Self::wanted(place, asked.level).is_none()) {
            // The long way refuses a level that cannot be met, before anything is stored.
            return none();
        }
        let Some(pass) = self.enter() else { return none() };
        let replica = &self.this.replica;
        replica.prefetch(writes.iter().map(|(place, _)| &place.table_key));
        let (mut near, mut far) = (Logged::with_capacity(writes.len()), Vec::new());
        for (number, (place, order)) in writes.into_iter().enumerate() {
            let minting = replica.begin_mint(&place.table_key, order.clone(), asked.durability);
            let write = Wanted { number, place, order };
            match minting {
                Ok(ticket) if ticket.is_ready() => near.add(write, ticket.wait(), asked.level),
                Ok(ticket) => far.push((write, ticket)),
                Err(error) => near.failed.push((number, error.into())),
            }
        }
        let tell = RefCell::new(tell);
        if far.is_empty() {
            drop(pass);
            return self.store(near, asked, &tell).await;
        }
        // Whose old record has to come from the disk keeps no other waiting.
        let far =
            async { self.store(self.logged(far, pass, asked.level).await, asked, &tell).await };
        let (mut left, later) = Box::pin(join(self.store(near, asked, &tell), far)).await;
        left.extend(later);
        left
    }

    /// Waits until writes have their dots.
    async fn logged<'a>(
        &self,
        writes: Vec<(Wanted<'a>, Ticket<Updated<Minted>>)>,
        _pass: Pass,
        level: Level,
    ) -> Logged<'a> {
        let mut logged = Logged::with_capacity(writes.len());
        for (write, ticket) in writes {
            match timeout_at(self.deadline, ticket).await {
                Ok(told) => logged.add(write, told, level),
                // Whether it will be minted is not known.
                Err(_) => logged.failed.push((write.number, RequestError::mismatch(true))),
            }
        }
        logged
    }

    /// Goes on with writes that were begun here, until enough have stored them.
    async fn store(
        &self,
        Logged { numbers, places, mut begun, failed }: Logged<'_>,
        asked: Asked,
        tell: &RefCell<impl FnMut(usize, Result<Box<Begun>, RequestError>)>,
    ) -> Left {
        let mut left = Vec::new();
        for (number, error) in failed {
            match error.may_be_stored() {
                true => tell.borrow_mut()(number, Err(error)),
                false => left.push((number, None)),
            }
        }
        let mut done = |at: usize, outcome| tell.borrow_mut()(numbers[at], outcome);
        let later = self.count(&places, &mut begun, asked.durability, &mut done).await;
        hear_on(later, &mut begun, self.deadline);
        let unfinished = numbers.into_iter().zip(begun);
        left.extend(unfinished.filter_map(|(number, one)| Some((number, Some(one?)))));
        left
    }

    /// Has the other owners store the writes. Takes away and tells of those that enough have stored, until all have or
    /// nothing more is to be heard soon. Gives back what brings later answers.
    async fn count(
        &self,
        places: &[&Place],
        begun: &mut [Option<Box<Begun>>],
        durability: Durability,
        tell: &mut impl FnMut(usize, Result<Box<Begun>, RequestError>),
    ) -> mpsc::UnboundedReceiver<Answer> {
        let mut said = self.send(places, begun, durability);
        let durable: Vec<_> = begun.iter_mut().map(|one| one.as_mut()?.durable.take()).collect();
        let mut own = pin!(synced(durable));
        let mut late = pin!(sleep_until(self.deadline.min(Instant::now() + LOOK)));
        let (mut writes, mut listens) = (true, true);
        while begun.iter().flatten().any(|one| !one.is_stored()) {
            let (node, which, told) = tokio::select! {
                biased;
                stored = &mut own, if writes => {
                    writes = false;
                    (self.view.me, (0..begun.len()).collect(), stored)
                }
                said = said.recv(), if listens => match said {
                    Some(said) => said,
                    None => {
                        listens = false;
                        continue;
                    }
                },
                () = &mut late, if writes || listens => break,
                else => break,
            };
            for (number, told) in which.into_iter().zip(told) {
                let Some(one) = begun[number].as_mut() else { continue };
                if self.this.planted.is(Bug::CountTwice) {
                    one.said.push((node, told.clone().into()));
                }
                one.said.push((node, told.into()));
                if let Some(done) = begun[number].take_if(|one| one.is_done()) {
                    tell(number, Ok(done));
                }
            }
        }
        said
    }

    /// Sends the writes to the other owners, a frame to each.
    fn send(
        &self,
        places: &[&Place],
        begun: &[Option<Box<Begun>>],
        durability: Durability,
    ) -> mpsc::UnboundedReceiver<Answer> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut frames: BTreeMap<NodeId, Parcel> = BTreeMap::new();
        let room = || (Vec::with_capacity(places.len()), Vec::with_capacity(places.len()));
        for (at, (place, begun)) in places.iter().zip(begun).enumerate() {
            let Some(begun) = begun.as_ref().filter(|_| !place.others.is_empty()) else { continue };
            let delta = Bytes::from(begun.minted.delta.encode());
            for node in &place.others {
                let (which, sets) = frames.entry(*node).or_insert_with(room);
                which.push(at);
                sets.push((place.key.clone(), delta.clone()));
            }
        }
        for (node, (which, sets)) in frames {
            let (this, view, sender) = (self.this.clone(), self.view.clone(), sender.clone());
            let (many, deadline) = (self.many(sets), self.deadline);
            let route = places[which[0]].route;
            // It goes on when the client was answered: late copies complete the write.
            tokio::task::spawn_local(async move {
                let told = this.apply_all(&view, node, (route, many), durability, deadline).await;
                let _ = sender.send((node, which, told));
            });
        }
        receiver
    }

    /// Goes on the long way with a write that has its dot.
    pub async fn finish(
        &self,
        place: &Place,
        begun: Box<Begun>,
        asked: Asked,
    ) -> Result<Written, RequestError> {
        let stored = begun.stored().count() as u32;
        // By which it was sent.
        let plan = Plan::new(self.view.clone(), self.bucket, &place.key);
        let plan = Rc::new(plan.map_err(|error| error.after(stored))?);
        let Some(answers) = begun.answers else {
            let (order, above) = (begun.order.clone(), begun.above());
            let first = (begun.written(asked.durability), above);
            return cover(self.this, &plan, order, first, asked).await;
        };
        let delta = Rc::new(begun.minted.delta.clone());
        if !begun.said.iter().any(|(node, _)| *node == self.view.me) {
            self.this.merge_own(&plan, &delta, asked.durability, &answers);
        }
        // Whom it did not reach may come back while the others are waited for.
        for (node, _) in begun.said.iter().filter(|(_, said)| is_out_of_reach(said)) {
            self.this.send_write(&plan, *node, &delta, asked.durability, &answers.asker());
        }
        go_on(self.this, &plan, begun.order, (begun.minted, answers), asked).await
    }
}

/// Has the writes that too few have stored hear what is still said of them.
fn hear_on(
    mut later: mpsc::UnboundedReceiver<Answer>,
    begun: &mut [Option<Box<Begun>>],
    deadline: Instant,
) {
    let mut askers: BTreeMap<usize, Asker<Stored>> = BTreeMap::new();
    for (number, one) in begun.iter_mut().enumerate() {
        let Some(one) = one.as_mut().filter(|one| !one.is_stored()) else { continue };
        let answers = Answers::until(deadline);
        let asker = answers.asker();
        one.said.iter().for_each(|(node, said)| asker.tell(*node, said.clone()));
        askers.insert(number, asker);
        one.answers = Some(answers);
    }
    if askers.is_empty() {
        return;
    }
    tokio::task::spawn_local(async move {
        while let Some((node, which, told)) = later.recv().await {
            for (number, told) in which.into_iter().zip(told) {
                if let Some(asker) = askers.get(&number) {
                    asker.tell(node, told.into());
                }
            }
        }
    });
}

/// Writes one key: the short way if nothing disturbs it, else the long one.
pub(in crate::coordinator) async fn write(
    this: &Coordinate,
    plan: &Rc<Plan>,
    order: Order,
    asked: Asked,
) -> Result<Written, RequestError> {
    if let Some((calm, place)) = Calm::alone(this, plan, asked.deadline) {
        let done = calm.write_together(&place, order.clone(), asked);
        match timeout_at(asked.deadline, done).await {
            Ok(Ok(Outcome::Done(outcome))) => {
                return outcome.map(|begun| begun.written(asked.durability));
            }
            Ok(Ok(Outcome::Left(Some(begun)))) => {
                return Box::pin(calm.finish(&place, begun, asked)).await;
            }
            // Nothing was stored.
            Ok(Ok(Outcome::Left(None))) => {}
            Ok(Err(_)) => return Err(RequestError::mismatch(true)),
            Err(_) => return Err(RequestError::late(&plan.tally(asked.level)?, true)),
        }
    }
    Box::pin(write::write(this, plan, order, asked)).await
}

/// What became of each write in the log of this node.
async fn synced(durable: Vec<Option<Ticket<Result<(), WriteError>>>>) -> Vec<Told> {
    let mut told = Vec::with_capacity(durable.len());
    for ticket in durable {
        let failed = |why: String| Told::Refused(Refusal::Unknown(why));
        told.push(match ticket {
            Some(ticket) => ticket.await.map_or_else(|e| failed(e.to_string()), |()| Told::Stored),
            None => failed("the record was not written".to_string()),
        });
    }
    told
}

impl Coordinate {
    /// Has another owner store writes; one answer for each. Hints are left for those that it missed. `route` is that of
    /// the first.
    async fn apply_all(
        &self,
        view: &View,
        node: NodeId,
        (route, sets): (Route, Many<Bytes>),
        durability: Durability,
        deadline: Instant,
    ) -> Vec<Told> {
        let (asked, bucket, keys) = (Instant::now(), sets.bucket.clone(), sets.keys.clone());
        let (route, request) = match &keys[..] {
            [(key, delta)] => {
                let (bucket, key, delta) = (bucket.clone(), key.clone(), delta.clone());
                (Some(route), Request::Apply { bucket, key, delta, durability })
            }
            _ => (None, Request::ApplyAll { sets, durability }),
        };
        let said = self.ask(view, node, (route, &request), deadline).await;
        self.learned.note_task(node, asked.elapsed());
        let refused = |why| vec![Told::Refused(why); keys.len()];
        let told = match said {
            Ok(Reply::AppliedAll(told)) if told.len() == keys.len() => told,
            Ok(Reply::Applied) => vec![Told::Stored],
            Ok(Reply::Outranked { dots, stamp }) => vec![Told::Outranked { dots, stamp }],
            Ok(other) => refused(unexpected(&other)),
            Err(why) => refused(why),
        };
        if !told.iter().any(|told| matches!(told, Told::Refused(_))) {
            return told;
        }
        let told = side_by_side(keys.iter().zip(told), |((key, set), told)| {
            let bucket = &bucket;
            async move {
                let Told::Refused(why) = told else { return told };
                let plan = match Plan::new(self.views.load(), bucket, key) {
                    Ok(plan) => plan,
                    Err(error) => return Told::Refused(Refusal::Unknown(error.to_string())),
                };
                // Another document is in force there. The entry of this key may be the same by both.
                let other =
                    matches!(why, Refusal::StaleEntry { .. } | Refusal::BehindSender { .. });
                let said = match other {
                    true => self.apply_there(&plan, node, set.clone(), durability, deadline).await,
                    false => Err(why),
                };
                if let Err(why) = &said {
                    self.missed(&plan, node, why);
                }
                said.into()
            }
        });
        Box::pin(told.collect()).await
    }
}
