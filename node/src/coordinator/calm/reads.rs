//! Reads: this node's own copies, compared with the digests of as many others as the level wants.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::join;
use futures_util::stream::{FuturesUnordered, StreamExt};
use kvasir_core::id::NodeId;
use kvasir_core::quorum::Level;
use kvasir_core::version::SiblingSet;
use kvasir_storage::{ReadError, Ticket};
use smallvec::SmallVec;
use tokio::time::{Instant, timeout_at};

use super::{Calm, Others, Place};
use crate::coordinator::hedge::PATIENCE;
use crate::coordinator::seats::LOOK;
use crate::peer::{Offer, Refusal, Reply, Request, Route};
use crate::replica::{Hashing, Pass};

/// A key of which the copies are compared.
struct Comparing {
    /// Its number among all that are read.
    number: usize,
    /// What this node holds, until it is told whether enough others hold the same.
    set: Option<SiblingSet>,
    own: Option<[u8; 16]>,
    told: bool,
    /// How many others are missing that hold the same; none where it cannot be enough.
    missing: Option<usize>,
    /// How many were asked and have not answered.
    open: usize,
    /// Who was not asked, the next one last.
    others: Others,
}

impl Comparing {
    /// Whether those that were asked can still make it enough.
    fn waits(&self) -> bool {
        self.missing.is_some_and(|missing| (1..=self.open).contains(&missing))
    }

    /// Tells what is held once it is known whether enough replicas hold it.
    fn tell(&mut self, tell: &RefCell<impl FnMut(usize, Option<SiblingSet>)>) {
        if !std::mem::replace(&mut self.told, true) {
            tell.borrow_mut()(self.number, self.set.take().filter(|_| self.missing == Some(0)));
        }
    }

    /// Another owner holds what has this digest, or said nothing. Where it is another one, the sets have to be merged: the
    /// short way ends for this key, and nobody is waited for.
    fn hear(&mut self, digest: Option<Option<[u8; 16]>>) {
        self.open -= 1;
        if let Some(digest) = digest {
            let left = self.missing.map(|missing| missing.saturating_sub(1));
            self.missing = left.filter(|_| digest == self.own || self.missing == Some(0));
        }
    }
}

/// The keys of one read.
#[derive(Clone, Copy)]
struct Wanted<'a> {
    keys: &'a [&'a Place],
    levels: &'a [Level],
    /// Those of the Merkle tree before any of the keys was read, where copies are compared by them.
    leaves: Option<&'a [Option<u64>]>,
}

/// What the engine finds under a key.
type Reading = Ticket<Result<Option<Bytes>, ReadError>>;

/// Keys by their places among those that are compared, and their numbers.
type Which = Vec<(usize, usize)>;

/// The other owners of a key, the one to ask first at the end: the fastest by `class`, and of equally fast ones those who are
/// `asked` for other keys anyway, since a frame costs many times what a key in it does. The first `missing` are added to them.
fn in_order(
    others: &[NodeId],
    class: impl Fn(NodeId) -> u32,
    missing: usize,
    asked: &mut BTreeSet<NodeId>,
) -> Others {
    let ranked = others.iter().map(|node| ((class(*node), !asked.contains(node)), *node));
    let mut ranked: SmallVec<[_; 2]> = ranked.collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    asked.extend(ranked.iter().take(missing).map(|(_, node)| node));
    ranked.iter().rev().map(|(_, node)| *node).collect()
}

/// How many other owners have to hold the same for all of the levels; none where there are not so many.
fn missing(place: &Place, levels: &[Level]) -> Option<usize> {
    let mut wanted = levels.iter().map(|level| Calm::wanted(place, *level));
    wanted.try_fold(0, |most, wanted| Some(wanted?.max(most)))?.checked_sub(1)
}

/// Whom to ask next, and for which keys: so many for each as `count` says, and are left.
fn next(
    comparing: &mut [Comparing],
    count: impl Fn(&Comparing) -> usize,
) -> BTreeMap<NodeId, Which> {
    let mut asked: BTreeMap<NodeId, Which> = BTreeMap::new();
    for (at, one) in comparing.iter_mut().enumerate() {
        let from = one.others.len().saturating_sub(count(one));
        for node in one.others.drain(from..).rev() {
            one.open += 1;
            asked.entry(node).or_default().push((at, one.number));
        }
    }
    asked
}

impl Calm<'_> {
    /// Tells of each key by its number, as soon as it is known, what as many replicas hold as all of the levels want; none
    /// where they differ.
    pub async fn read(
        &self,
        keys: &[&Place],
        levels: &[Level],
        mut tell: impl FnMut(usize, Option<SiblingSet>),
    ) {
        let Some(pass) = self.enter().map(Rc::new) else {
            return (0..keys.len()).for_each(|number| tell(number, None));
        };
        let replica = &self.this.replica;
        let by_leaves = keys.iter().any(|place| missing(place, levels) > Some(0))
            && keys.iter().all(|place| place.tree_leaves)
            && replica.trees().is_on();
        let leaves =
            by_leaves.then(|| replica.tree_leaves(keys.iter().map(|place| &place.table_key)));
        let batch = Wanted { keys, levels, leaves: leaves.as_deref() };
        let store = replica.store();
        store.prefetch(keys.iter().map(|place| &place.table_key));
        let mut near: Vec<_> =
            keys.iter().map(|place| store.get(&place.table_key)).enumerate().collect();
        let far: Vec<_> = near.extract_if(.., |(_, read)| !read.is_ready()).collect();
        let tell = RefCell::new(tell);
        if far.is_empty() {
            return self.read_these(near, pass, batch, &tell).await;
        }
        let far = self.read_these(far, pass.clone(), batch, &tell);
        // What has to come from the disk keeps no other waiting.
        Box::pin(join(self.read_these(near, pass, batch, &tell), far)).await;
    }

    async fn read_these(
        &self,
        reading: Vec<(usize, Reading)>,
        pass: Rc<Pass>,
        Wanted { keys, levels, leaves }: Wanted<'_>,
        tell: &RefCell<impl FnMut(usize, Option<SiblingSet>)>,
    ) {
        let hash = match keys.iter().all(|place| place.keyed_digests) {
            true => Hashing::Keyed(&self.formed.tree_key),
            false => Hashing::Sha256,
        };
        let mut comparing = Vec::with_capacity(reading.len());
        let (class, mut asked) = (self.this.learned.classes(), BTreeSet::new());
        for (number, read) in reading {
            let (place, found) = (keys[number], read.await);
            let held = found.as_ref().ok().cloned().flatten();
            let set = self.this.replica.found(&place.table_key, found).ok();
            // What this node could not read is not compared.
            let missing = missing(place, levels).filter(|_| set.is_some());
            if missing.unwrap_or(0) == 0 {
                tell.borrow_mut()(number, missing.and(set));
                continue;
            }
            let compared = set.as_ref().is_some_and(|set| !set.is_empty());
            let own = held.filter(|_| compared).and_then(|held| hash.of(&held).ok()?);
            comparing.push(Comparing {
                number,
                own,
                missing,
                set,
                told: false,
                open: 0,
                others: in_order(&place.others, &class, missing.unwrap_or(0), &mut asked),
            });
        }
        let offers = leaves.map(|before| self.offers(keys, before, &comparing));
        drop(pass);
        self.compare(keys, (hash, offers.as_deref()), &mut comparing, tell).await;
        comparing.iter_mut().for_each(|one| one.tell(tell));
    }

    /// For each key that is compared its digest with its leaf, if that is as it was `before` the key was read.
    fn offers(
        &self,
        keys: &[&Place],
        before: &[Option<u64>],
        comparing: &[Comparing],
    ) -> Vec<Option<Offer>> {
        let read = comparing.iter().map(|one| &keys[one.number].table_key);
        let offer = |(one, now): (&Comparing, Option<u64>)| {
            Some(Offer { leaf: now.filter(|_| now == before[one.number])?, digest: one.own? })
        };
        comparing.iter().zip(self.this.replica.tree_leaves(read)).map(offer).collect()
    }

    /// Asks as many others as it takes for what they hold, and one more where they are slower than usual; all of them when
    /// they have been silent for long. Ends when nothing more is to be heard that would help.
    async fn compare(
        &self,
        keys: &[&Place],
        (hash, offers): (Hashing<'_>, Option<&[Option<Offer>]>),
        comparing: &mut [Comparing],
        tell: &RefCell<impl FnMut(usize, Option<SiblingSet>)>,
    ) {
        let ask = |(node, which): (NodeId, Which)| {
            let (this, view, deadline) = (self.this.clone(), self.view.clone(), self.deadline);
            let (route, request) = self.about(keys, &which, hash, offers);
            async move {
                let said = this.ask(&view, node, (route, &request), deadline).await;
                (node, digests(said), which)
            }
        };
        let first = next(comparing, |one| one.missing.unwrap_or(0));
        let began = Instant::now();
        let mut silent: BTreeSet<NodeId> = first.keys().copied().collect();
        let mut wake = began + self.this.learned.patience(silent.iter().copied());
        let mut calls: FuturesUnordered<_> = first.into_iter().map(ask).collect();
        while comparing.iter().any(Comparing::waits) && Instant::now() < self.deadline {
            match timeout_at(wake.min(self.deadline), calls.next()).await {
                Ok(Some((node, said, which))) => {
                    self.this.learned.note(node, began.elapsed());
                    silent.remove(&node);
                    let mut said = said.into_iter();
                    for (at, _) in which {
                        comparing[at].hear(said.next());
                        if !comparing[at].waits() {
                            comparing[at].tell(tell);
                        }
                    }
                }
                Ok(None) => break,
                Err(_) => {
                    silent.iter().for_each(|node| self.this.learned.note(*node, began.elapsed()));
                    let view = self.this.views.load();
                    if silent.iter().any(|node| view.rank(*node) > 0) {
                        break;
                    }
                    let hurries = began.elapsed() >= PATIENCE;
                    let most =
                        if hurries { usize::MAX } else { self.this.learned.may_hedge().into() };
                    let more = next(comparing, |one| if one.waits() { most } else { 0 });
                    silent.extend(more.keys());
                    calls.extend(more.into_iter().map(ask));
                    wake = if hurries { Instant::now() + LOOK } else { began + PATIENCE };
                }
            }
        }
        if !silent.is_empty() {
            // How slow they are is worth knowing, though nobody waits for them.
            let learned = self.this.learned.clone();
            tokio::task::spawn_local(async move {
                let until = Instant::now() + LOOK;
                while let Ok(Some((node, ..))) = timeout_at(until, calls.next()).await {
                    learned.note(node, began.elapsed());
                    silent.remove(&node);
                }
                silent.iter().for_each(|node| learned.note(*node, began.elapsed()));
            });
        }
    }

    /// What another owner is asked about some of the keys.
    fn about(
        &self,
        keys: &[&Place],
        which: &[(usize, usize)],
        hash: Hashing<'_>,
        offers: Option<&[Option<Offer>]>,
    ) -> (Option<Route>, Request) {
        let key = |number: usize| keys[number].key.clone();
        if let Some(offers) = offers {
            let offered = which.iter().map(|&(at, number)| (key(number), offers[at]));
            return (None, Request::ReadByLeaves(self.many(offered.collect())));
        }
        let many = || self.many(which.iter().map(|&(_, number)| (key(number), ())).collect());
        match (hash, which) {
            (Hashing::Keyed(_), _) => (None, Request::ReadKeyedDigests(many())),
            (Hashing::Sha256, &[(_, number)]) => {
                let one = keys[number];
                let (bucket, key) = (self.bucket.clone(), one.key.clone());
                (Some(one.route), Request::ReadDigest { bucket, key })
            }
            (Hashing::Sha256, _) => (None, Request::ReadDigests(many())),
        }
    }
}

/// The digests in an answer; none where it is another.
fn digests(said: Result<Reply, Refusal>) -> Vec<Option<[u8; 16]>> {
    match said {
        Ok(Reply::Digest(digest)) => vec![digest],
        Ok(Reply::Digests(digests)) => digests,
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes() -> [NodeId; 4] {
        [1, 2, 3, 4].map(|byte| NodeId::from_bytes([byte; 16]))
    }

    #[test]
    fn keys_that_are_read_together_ask_the_same_owners() {
        let ([a, b, c, d], mut asked) = (nodes(), BTreeSet::new());
        let first = [[b, a], [a, b], [c, d], [a, c], [d, b]]
            .map(|others| in_order(&others, |_| 0, 1, &mut asked).pop().unwrap());
        assert_eq!(first, [b, b, c, c, b]);
    }

    #[test]
    fn a_slow_owner_comes_last_though_it_is_asked_for_another_key() {
        let [slow, b, c, d] = nodes();
        let mut asked = BTreeSet::from([slow, d]);
        let order = in_order(&[slow, b, c, d], |node| u32::from(node == slow), 2, &mut asked);
        assert_eq!(order[..], [slow, c, b, d]);
        assert_eq!(asked, BTreeSet::from([slow, b, d]));
    }
}
