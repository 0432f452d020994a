//! A write, of a value or a tombstone: mint here, send to the other owners, answer at W.
//!
//! Where the request is sloppy, stand-ins answer in the place of owners that are down, as many as W
//! needs. This node may itself be one: then its copy is minted into what it keeps for others.
//!
//! Where the last write wins, a write covers all that this node holds. A replica may hold more: it says
//! what stands above the write there, and the write is made again, covering that, before it is answered
//! (`core/version/lww.rs`). The writes that were acknowledged before this one began are known to a quorum,
//! so after the second round all of them are covered; whatever outranks a later round was written at the same time,
//! and may win. That is why the rounds are few.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::quorum::{Level, LevelError, Tally};
use kvasir_core::version::{Dot, Outranked, SiblingSet};
use kvasir_storage::{Applied, Ticket, WriteError};
use tokio::time::Instant;

use super::error::{RequestError, reached};
use super::fanout::{Answers, Asker, Stored};
use super::hedge::Metrics;
use super::plan::Plan;
use super::request::{Acks, Durability};
use super::seats::{LOOK, Seats};
use super::witnesses::Witnesses;
use super::worker::Coordinate;
use crate::peer::{Refusal, Route};
use crate::planted::{Bug, Planted};
use crate::replica::local::set_of;
use crate::replica::{Minted, Order, Views};

/// Most rounds of one write. Two end every claim from before it; the others are for replicas that took
/// no part in the first ones.
const ROUNDS_MAX: u32 = 4;

/// A write that reached its level.
pub(super) struct Written {
    /// Its name. The token of the writer is what it had seen, this and [`Self::equals`].
    pub dot: Dot,
    /// The siblings of the same value that it took the place of unseen.
    pub equals: Vec<Dot>,
    /// The coordinator's record after the write, as it is stored.
    pub record: Bytes,
    /// Who acknowledged.
    pub acks: Acks,
}

impl Written {
    /// The coordinator's set after the write.
    pub fn set(&self) -> SiblingSet {
        set_of(&self.record)
    }
}

/// What is asked of a write: its level, and whether stand-ins count; what an acknowledgement promises; and by when.
#[derive(Clone, Copy)]
pub(super) struct Asked {
    pub level: Level,
    pub sloppy: bool,
    pub durability: Durability,
    pub deadline: Instant,
}

/// Writes until no replica that was counted holds anything above it, where the last write wins; once, in
/// other buckets.
pub(super) async fn write(
    this: &Coordinate,
    plan: &Rc<Plan>,
    order: Order,
    asked: Asked,
) -> Result<Written, RequestError> {
    let first = round(this, plan, order.clone(), asked).await?;
    cover(this, plan, order, first, asked).await
}

/// Goes on with a write that was minted on this node and sent to all of its owners: `answers` brings what they say. It is
/// not sent again. A second sending would hear of writes that came after it, and be made again above them.
pub(super) async fn go_on(
    this: &Coordinate,
    plan: &Rc<Plan>,
    order: Order,
    (minted, answers): (Minted, Answers<Stored>),
    asked: Asked,
) -> Result<Written, RequestError> {
    let spread = async {
        let mut tally = plan.tally(asked.level)?;
        let seats = Seats::new(plan, asked.sloppy, true, &mut tally)?;
        let counting = Counting::new(tally, seats).of(&order, plan, asked);
        spread(this, plan.clone(), counting, (minted, Sent::All(answers)), asked).await
    };
    let first = spread.await.map_err(|error| error.after(1))?;
    cover(this, plan, order, first, asked).await
}

/// Where the last write wins: writes again while replicas that were counted hold something above it.
pub(super) async fn cover(
    this: &Coordinate,
    plan: &Rc<Plan>,
    mut order: Order,
    (mut written, mut above): (Written, Stored),
    asked: Asked,
) -> Result<Written, RequestError> {
    for _ in 1..ROUNDS_MAX {
        let claims = above.filter(|_| order.over.is_some() && !this.planted.is(Bug::OneRound));
        let Some(Outranked { dots, stamp }) = claims else { return Ok(written) };
        Metrics::count(&this.learned.figures.covering_rounds);
        this.replica.hear(stamp);
        order.over = order.over.max(Some(stamp));
        if dots.is_empty() {
            return Err(RequestError::HoldsParts { may_be_stored: true });
        }
        dots.into_iter().for_each(|dot| order.context.insert(dot));
        let outcome = round(this, plan, order.clone(), asked).await;
        // The round before is stored, so this is not "nothing was applied".
        (written, above) = outcome.map_err(|error| error.after(written.acks.count()))?;
    }
    Ok(written)
}

/// What is known of a write that was minted.
struct Counting {
    tally: Tally,
    seats: Seats,
    /// Who stored it, by whichever version of the entry.
    stored: BTreeSet<NodeId>,
    /// What those hold above it.
    above: Stored,
    /// Whether it relies on being told that.
    blind: bool,
    witnesses: Witnesses,
}

impl Counting {
    fn new(tally: Tally, seats: Seats) -> Self {
        Self {
            tally,
            seats,
            stored: BTreeSet::new(),
            above: None,
            blind: false,
            witnesses: Witnesses::default(),
        }
    }

    /// The same with the read quorum that a blind write needs.
    fn of(self, order: &Order, plan: &Plan, asked: Asked) -> Self {
        match order.over {
            Some(_) => Self {
                blind: true,
                witnesses: Witnesses::new(plan, asked.level, asked.sloppy),
                ..self
            },
            None => self,
        }
    }

    /// The same write counted by a newer version of the entry. Who stored it is counted there too, if its
    /// tenure is still the same (`core/ring/moves`).
    fn under(
        mut self,
        old: &Plan,
        new: &Plan,
        (level, sloppy): (Level, bool),
    ) -> Result<Self, RequestError> {
        let mut tally = new.tally(level)?;
        let seats = Seats::new(new, sloppy, true, &mut tally)?;
        let same = |node: &NodeId| old.tenure(*node).is_some_and(|t| new.tenure(*node) == Some(t));
        self.stored.retain(same);
        if self.blind {
            // A replica that answered before it was complete may be a reader by now: its next answer counts.
            self.stored.retain(|node| old.readers().iter().any(|reader| reader.node == *node));
            self.witnesses = Witnesses::new(new, level, sloppy);
        }
        for owner in new.owners().iter().filter(|owner| self.stored.contains(&owner.node)) {
            tally.ack(owner.node)?;
            self.witnesses.answered(owner.node, true);
        }
        Ok(Self { tally, seats, ..self })
    }

    /// A node stored the write.
    fn ack(&mut self, node: NodeId, told: Stored) -> Result<(), LevelError> {
        self.above = match (self.above.take(), told) {
            (Some(one), Some(other)) => Some(one.and(other)),
            (one, other) => one.or(other),
        };
        self.stored.insert(node);
        self.witnesses.answered(node, true);
        self.tally.ack(node).map(drop)
    }
}

/// Mints on this node, sends the delta to the other owners, and waits for the level, with stand-ins in the
/// seats of owners that are down.
async fn round(
    this: &Coordinate,
    plan: &Rc<Plan>,
    order: Order,
    asked: Asked,
) -> Result<(Written, Stored), RequestError> {
    let Asked { level, sloppy, durability, deadline } = asked;
    let (mut plan, owned) = (plan.clone(), plan.owns());
    // From here to the mint nothing is stored: a plan that is overtaken is rebuilt.
    let (counting, applied) = loop {
        let mut tally = plan.tally(level)?;
        let seats = Seats::new(&plan, sloppy, false, &mut tally)?;
        match mint(this, &plan, &order, durability, (&tally, deadline)).await? {
            Ok(applied) => break (Counting::new(tally, seats).of(&order, &plan, asked), applied),
            Err(epoch) => plan = this.newer(&plan, epoch, deadline).await?,
        }
        // An owner that is none any more does not come to stand in for those that are.
        if owned && !plan.owns() {
            return Err(RequestError::Moved { epoch: plan.view.epoch() });
        }
    };
    spread(this, plan, counting, (applied.out, Sent::Here(applied.durable)), asked).await
}

/// Where a write is that was minted here.
enum Sent {
    /// In the log of this node, once the ticket says so.
    Here(Ticket<Result<(), WriteError>>),
    /// On its way to all owners, who are heard here.
    All(Answers<Stored>),
    /// By an older version of the partition's entry, with owners that may be none any more.
    Before,
}

/// Has the owners store what was minted here, until the level is reached. Where a newer version of the partition's entry is
/// needed, the same delta is sent again to the owners that it names.
async fn spread(
    this: &Coordinate,
    mut plan: Rc<Plan>,
    mut counting: Counting,
    (minted, mut sent): (Minted, Sent),
    Asked { level, sloppy, durability, deadline }: Asked,
) -> Result<(Written, Stored), RequestError> {
    let Minted { dot, equals, record, delta } = minted;
    let delta = Rc::new(delta);
    loop {
        let answers = match std::mem::replace(&mut sent, Sent::Before) {
            Sent::All(answers) => answers,
            sent => {
                let mut answers: Answers<Stored> = Answers::until(deadline);
                match sent {
                    Sent::Here(durable) => answers.wait(plan.view.me, async move {
                        durable.await.map(|()| None).map_err(|e| Refusal::Unknown(e.to_string()))
                    }),
                    _ if plan.stores() => this.merge_own(&plan, &delta, durability, &answers),
                    _ => {}
                }
                this.send_to_owners(&plan, &delta, (level, durability), &answers.asker());
                answers
            }
        };
        let call = |node, answers: &Answers<Stored>| {
            this.send_stand_in(&plan, node, &delta, durability, answers);
        };
        let outside = (call, &*this.views, this.planted);
        let newer = collect(&mut counting, plan.route, answers, deadline, outside).await?;
        let Some(epoch) = newer else {
            let owners = counting.tally.owner_acks().collect();
            let standins = counting.tally.stand_in_acks().collect();
            let acks = Acks { owners, standins, durability };
            return Ok((Written { dot, equals, record, acks }, counting.above));
        };
        // The value is stored here by now, whatever becomes of the request.
        let next = this.newer(&plan, epoch, deadline).await;
        let next = next.map_err(|_| RequestError::late(&counting.tally, true))?;
        counting = counting.under(&plan, &next, (level, sloppy))?;
        plan = next;
    }
}

impl Coordinate {
    /// Has this node's own copy merge what was minted here.
    pub(super) fn merge_own(
        &self,
        plan: &Rc<Plan>,
        delta: &Rc<SiblingSet>,
        durability: Durability,
        answers: &Answers<Stored>,
    ) {
        let (this, plan, delta) = (self.clone(), plan.clone(), delta.clone());
        answers.ask(plan.view.me, async move {
            this.merge_here(&plan, &delta, durability).await.map(|()| None)
        });
    }

    /// Has all owners but this node merge what a client wrote: each of this data center by itself, another data
    /// center as a whole unless owners there are suspected.
    fn send_to_owners(
        &self,
        plan: &Rc<Plan>,
        delta: &Rc<SiblingSet>,
        (level, durability): (Level, Durability),
        to: &Asker<Stored>,
    ) {
        let view = &plan.view;
        let mut centers: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
        for owner in plan.owners().iter().filter(|owner| owner.node != view.me) {
            match owner.datacenter != view.datacenter && view.rank(owner.node) == 0 {
                true => centers.entry(&owner.datacenter).or_default().push(owner.node),
                false => self.send_write(plan, owner.node, delta, durability, to),
            }
        }
        for center in centers {
            self.cross(plan, center, delta, (level, durability), to);
        }
    }
}

/// Mints the write on this node, under the version that was planned with; or says the epoch of the
/// newer document. What waited past its deadline is not begun: nobody waits for it any more.
async fn mint(
    this: &Coordinate,
    plan: &Plan,
    order: &Order,
    durability: Durability,
    (tally, deadline): (&Tally, Instant),
) -> Result<Result<Applied<Minted>, u64>, RequestError> {
    if deadline <= Instant::now() {
        return Err(RequestError::late(tally, false));
    }
    let key = &plan.table_key;
    let minting = async {
        match plan.owns() {
            true => {
                let pass = match this.enter(plan) {
                    Ok(pass) => pass,
                    Err(Refusal::StaleEntry { epoch, .. }) => return Ok(Err(epoch)),
                    Err(_) => return Ok(Err(0)),
                };
                let minted = this.replica.mint(key, order.clone(), durability).await;
                drop(pass);
                minted.map(Ok)
            }
            false => this.standins.mint(key, order.clone(), durability).await.map(Ok),
        }
    };
    match tokio::time::timeout_at(deadline, minting).await {
        Ok(minted) => Ok(minted?),
        // The read of the old record is still under way: whether it will be minted is not known.
        Err(_) => Err(RequestError::late(tally, true)),
    }
}

/// Waits for the level, calling upon stand-ins where it needs them. None once it is reached; else the epoch
/// of a newer document that is in force here, and without which the level is not reached: an owner that
/// refuses, since it knows one, holds nobody up while the others are enough, and is waited for no longer
/// than until the document came. The value is in this node's log by now, so no failure here is "not stored".
async fn collect(
    counting: &mut Counting,
    by: Route,
    mut answers: Answers<Stored>,
    deadline: Instant,
    (call, views, planted): (impl Fn(NodeId, &Answers<Stored>), &Views, Planted),
) -> Result<Option<u64>, RequestError> {
    let (mut failures, mut newer) = (Vec::new(), None::<u64>);
    let mut next_look = Instant::now() + LOOK;
    loop {
        let Counting { tally, seats, witnesses, .. } = counting;
        for node in seats.call(tally)? {
            call(node, &answers);
        }
        match reached(tally, true).and_then(|stored| Ok(stored && witnesses.suffice()?)) {
            Ok(true) => return Ok(None),
            Ok(false) => {}
            Err(error) => match views.overtook(by.partition, by.version, by.entry_hash) {
                Some(epoch) => return Ok(Some(epoch)),
                None => return Err(RequestError::shared(&failures, true).unwrap_or(error)),
            },
        }
        let until = if seats.looks() { deadline.min(next_look) } else { deadline };
        let said = match answers.next_by(until, views, newer).await {
            Ok(said) => said,
            Err(epoch) => return Ok(Some(epoch)),
        };
        match said {
            Some((node, Ok(told))) => {
                if planted.is(Bug::CountTwice)
                    && let Some(other) = tally.outstanding().into_iter().find(|o| *o != node)
                {
                    tally.ack(other)?;
                }
                counting.ack(node, told)?;
            }
            Some((_, Err(Refusal::StaleEntry { epoch, .. }))) => newer = newer.max(Some(epoch)),
            Some((node, Err(why))) => {
                tally.fail(node)?;
                seats.failed(node, &why);
                witnesses.answered(node, false);
                failures.push(why);
            }
            None if Instant::now() >= deadline => {
                return Err(RequestError::late(witnesses.awaited(tally), true));
            }
            None => {
                next_look = Instant::now() + LOOK;
                seats.look(&views.load(), tally)?;
                witnesses.give_up_suspects(&views.load());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use kvasir_core::id::ClusterId;
    use kvasir_core::quorum::Progress;
    use kvasir_core::ring::{
        BucketSettings, Document, Member, MemberState, NewCluster, Partition, Sealed, SlotState,
        Successor, TokenSecret,
    };
    use kvasir_core::version::Stamp;

    use super::*;
    use crate::replica::{Formed, View};

    const BY: Route = Route { partition: Partition { k: 1, index: 0 }, version: 1, entry_hash: 1 };

    /// One owner acknowledges, the other two fail with the given reasons.
    async fn collected(reasons: [Refusal; 2]) -> Result<Option<u64>, RequestError> {
        let owners = [1, 2, 3].map(|n| (NodeId::from_bytes([n; 16]), "a"));
        let tally = Tally::new(Level::Quorum, &owners, "a").unwrap();
        let deadline = Instant::now() + Duration::from_secs(1);
        let answers = Answers::until(deadline);
        answers.ask(owners[0].0, async { Ok(None) });
        for ((node, _), reason) in owners[1..].iter().zip(reasons) {
            answers.ask(*node, async move { Err(reason) });
        }
        let views = Views::new(View::blank(owners[0].0, "a"));
        let nobody = |_, _: &Answers<Stored>| panic!("the request is strict");
        let outside = (nobody, &views, Planted::default());
        let mut counting = Counting::new(tally, Seats::strict());
        collect(&mut counting, BY, answers, deadline, outside).await
    }

    #[tokio::test(start_paused = true)]
    async fn an_owner_that_knows_a_newer_document_holds_up_nobody() {
        let local = tokio::task::LocalSet::new();
        local
            .run_until(async {
                let owners = [1, 2, 3].map(|n| (NodeId::from_bytes([n; 16]), "a"));
                for (epoch, last) in [(0, 0), (7, 100), (7, 5_000)] {
                    let tally = Tally::new(Level::Quorum, &owners, "a").unwrap();
                    let deadline = Instant::now() + Duration::from_secs(1);
                    let answers = Answers::until(deadline);
                    answers.ask(owners[0].0, async { Ok(None) });
                    answers.ask(owners[1].0, async move { Err(Refusal::stale(epoch)) });
                    answers.ask(owners[2].0, async move {
                        tokio::time::sleep(Duration::from_millis(last)).await;
                        Ok(None)
                    });
                    let views = Views::new(View::blank(owners[0].0, "a"));
                    let nobody = |_, _: &Answers<Stored>| panic!("the request is strict");
                    let outside = (nobody, &views, Planted::default());
                    let mut counting = Counting::new(tally, Seats::strict());
                    let said = collect(&mut counting, BY, answers, deadline, outside).await;
                    match (epoch, last) {
                        (_, 5_000) => {
                            assert!(matches!(said, Err(RequestError::Deadline { acks: 1, .. })));
                        }
                        _ => assert_eq!(said.unwrap(), None, "the other two are enough"),
                    }
                }
            })
            .await;
    }

    /// Two partitions of three copies among four members.
    fn document() -> Document {
        let place = |n: u8| Member {
            machine: format!("m{n}"),
            rack: String::new(),
            zone: String::new(),
            datacenter: "dc1".into(),
            weight: 1,
            state: MemberState::Active,
        };
        let new = NewCluster {
            cluster_id: ClusterId::from_bytes([1; 16]),
            cluster_name: "test".into(),
            seed: 1,
            token_secret: TokenSecret([1; 32]),
            partition_bits: 1,
            members: (1..=4).map(|n| (NodeId::from_bytes([n; 16]), place(n))).collect(),
            replication: BTreeMap::from([("dc1".into(), 3)]),
            defaults: BucketSettings::default(),
        };
        Document::first(new).expect("four machines are enough for three copies").0
    }

    /// The plan of the first partition, with `me` as the coordinator.
    fn plan(document: &Document, me: NodeId) -> Plan {
        let formed = Some(Arc::new(Formed::new(Sealed::new(document.clone()))));
        let view = Arc::new(View { formed, ..View::blank(me, "dc1") });
        Plan::of_partition(view, &Bytes::from_static(b"b"), BY.partition).unwrap()
    }

    #[test]
    fn who_stored_a_write_counts_by_a_newer_version_unless_its_tenure_ended() {
        let first = document();
        let owners: Vec<NodeId> = first.table[0].owners().map(|o| o.node).collect();
        let next = first.members.keys().find(|node| !owners.contains(node)).copied().unwrap();
        // The second copy is on its way to the fourth member, and the third is rebuilt.
        let mut second = first.child();
        let slots = second.table[0].slots.get_mut("dc1").unwrap();
        slots[1].state = SlotState::Copying(Successor { node: next, since: 2 });
        slots[2].since = 2;
        let owners: Vec<NodeId> = slots.iter().map(|slot| slot.owner).collect();
        second.table[0].version = 2;
        let (old, new) = (plan(&first, owners[0]), plan(&second, owners[0]));
        let level = (Level::All, false);
        let mut counting = Counting::new(old.tally(level.0).unwrap(), Seats::strict());
        for owner in &owners[..2] {
            counting.ack(*owner, None).unwrap();
        }
        counting.ack(owners[2], Some(Outranked { dots: vec![], stamp: Stamp::default() })).unwrap();
        assert_eq!(counting.tally.progress(), Progress::Done);
        let mut counting = counting.under(&old, &new, level).unwrap();
        assert!(counting.above.is_some(), "what was told stays told");
        assert_eq!(
            counting.tally.acks(),
            &owners[..1],
            "a copy that is on its way counts with its successor"
        );
        counting.ack(next, None).unwrap();
        assert_eq!(counting.tally.counted(), 2);
        assert_eq!(counting.tally.progress(), Progress::NeedMore, "the third began anew");
        counting.ack(owners[2], None).unwrap();
        assert_eq!(counting.tally.progress(), Progress::Done);
    }

    #[test]
    fn a_blind_write_does_not_keep_the_answer_of_a_replica_that_was_incomplete() {
        let mut before = document();
        let owners: Vec<NodeId> = before.table[0].owners().map(|o| o.node).collect();
        let next = before.members.keys().find(|node| !owners.contains(node)).copied().unwrap();
        let mut after = before.child();
        before.table[0].slots.get_mut("dc1").unwrap()[1].state =
            SlotState::Copying(Successor { node: next, since: 1 });
        after.table[0].slots.get_mut("dc1").unwrap()[1].owner = next;
        let (old, new) = (plan(&before, owners[0]), plan(&after, owners[0]));
        for (blind, expected) in [(false, Progress::Done), (true, Progress::NeedMore)] {
            let mut counting = Counting {
                blind,
                ..Counting::new(old.tally(Level::Quorum).unwrap(), Seats::strict())
            };
            counting.ack(owners[0], None).unwrap();
            counting.ack(next, None).unwrap();
            assert_eq!(
                counting.under(&old, &new, (Level::Quorum, false)).unwrap().tally.progress(),
                expected
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_full_disks_are_reported_as_a_full_disk() {
        let local = tokio::task::LocalSet::new();
        local
            .run_until(async {
                let full = collected([Refusal::DiskFull, Refusal::DiskFull]).await;
                assert!(matches!(full, Err(RequestError::DiskFull { may_be_stored: true })));
                let mixed = collected([Refusal::DiskFull, Refusal::Unknown("gone".into())]).await;
                assert!(matches!(
                    mixed,
                    Err(RequestError::QuorumNotReached { acks: 1, may_be_stored: true, .. })
                ));
                let newer = collected([Refusal::stale(7), Refusal::DiskFull]).await;
                let late = matches!(newer, Err(RequestError::Deadline { acks: 1, .. }));
                assert!(late, "the document that an owner knows did not come: {newer:?}");
            })
            .await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_level_that_needs_the_newer_document_waits_for_it() {
        let local = tokio::task::LocalSet::new();
        local
            .run_until(async {
                let owners = [1, 2, 3].map(|n| (NodeId::from_bytes([n; 16]), "a"));
                let begun = Instant::now();
                let deadline = begun + Duration::from_secs(5);
                let answers = Answers::until(deadline);
                answers.ask(owners[0].0, async { Ok(None) });
                answers.ask(owners[1].0, async { Err(Refusal::stale(1)) });
                answers.ask(owners[2].0, async { Err(Refusal::DiskFull) });
                let views = Arc::new(Views::new(View::blank(owners[0].0, "a")));
                let later = views.clone();
                tokio::task::spawn_local(async move {
                    tokio::time::sleep(Duration::from_millis(300)).await;
                    later.store(View::clone(&plan(&document(), owners[0].0).view));
                });
                let nobody = |_, _: &Answers<Stored>| panic!("the request is strict");
                let outside = (nobody, &*views, Planted::default());
                let tally = Tally::new(Level::Quorum, &owners, "a").unwrap();
                let mut counting = Counting::new(tally, Seats::strict());
                let said = collect(&mut counting, BY, answers, deadline, outside).await;
                assert_eq!(said, Ok(Some(1)));
                assert_eq!(begun.elapsed(), Duration::from_millis(300));
                assert_eq!(counting.stored, BTreeSet::from([owners[0].0]), "it is not lost");
            })
            .await;
    }
}
