//! Commands on a key: one after another they answer as a single copy would, wherever they run; at the same moment they
//! leave what one of them wrote.

use super::*;
use proptest::prelude::*;

pub(super) const T: u64 = 1_000_000;

pub(super) fn step(what: What, only: Only) -> Step {
    Step { what, only, shows: true }
}

pub(super) fn any_step() -> impl Strategy<Value = Step> {
    let bytes = || prop::sample::select(vec!["", "a", "bc"]).prop_map(Bytes::from);
    let until = || {
        prop_oneof![
            3 => (0_u64..40).prop_map(|ms| Until::Time(T + ms)),
            2 => Just(Until::Ever),
            1 => Just(Until::Kept),
        ]
    };
    let set_only =
        prop::sample::select(vec![Only::Always, Only::Always, Only::Absent, Only::Present]);
    let life_only = prop::sample::select(vec![
        Only::Present,
        Only::Present,
        Only::Endless,
        Only::Ending,
        Only::Later,
        Only::Earlier,
    ]);
    prop_oneof![
        Just(step(What::Look, Only::Always)),
        (bytes(), until(), set_only)
            .prop_map(|(value, until, only)| step(What::Set(value, until), only)),
        Just(step(What::Delete, Only::Always)),
        (prop::option::of(0_u64..4), bytes())
            .prop_map(|(place, value)| step(What::Write(place, value), Only::Always)),
        (until(), life_only).prop_map(|(until, only)| step(What::Live(until), only)),
    ]
}

/// Three copies whose coordinators have clocks of their own.
pub(super) struct Copies {
    pub sets: [SiblingSet; 3],
    pub minters: Vec<Minter>,
    /// What each of them counts on.
    counting: [Option<Actor>; 3],
    clocks: [HybridClock; 3],
    /// By how much each clock is ahead.
    pub ahead_ms: [u64; 3],
    pub late: Vec<(usize, SiblingSet)>,
}

impl Copies {
    pub fn new() -> Self {
        Self {
            sets: Default::default(),
            minters: (0..3).map(Minter::new).collect(),
            counting: [None; 3],
            clocks: Default::default(),
            ahead_ms: [0, 700, 1_000],
            late: vec![],
        }
    }

    /// Reads this copy and the next one, has both hold what was read, and gives it.
    pub fn read(&mut self, at: usize) -> SiblingSet {
        let both = self.sets[at].merge(&self.sets[(at + 1) % 3]);
        self.sets[at] = both.clone();
        self.sets[(at + 1) % 3] = both.clone();
        both
    }

    /// Writes a change at one copy and the one before it; the third hears of it late.
    pub fn write(&mut self, at: usize, now: u64, change: Change) {
        let wall = now + self.ahead_ms[at];
        self.clocks[at].observe(change.above, wall);
        let stamp = self.clocks[at].now(wall).max(change.above.next());
        let record = Record { set: self.sets[at].clone(), counting: self.counting[at] };
        let siblings = change.leaves.into_iter().map(|leaf| leaf.sibling(stamp));
        let minted = self.minters[at].mint_exactly(
            Some(record),
            (&change.covers, &[]),
            siblings,
            &change.counts,
        );
        let minted = minted.unwrap().timed(change.timing, stamp);
        let bytes = minted.record.encode();
        assert_eq!(Record::decode(&bytes).as_ref(), Ok(&minted.record));
        (self.sets[at], self.counting[at]) = (minted.record.set, minted.record.counting);
        self.sets[(at + 2) % 3].merge_in(&minted.delta);
        self.late.push(((at + 1) % 3, minted.delta));
    }

    /// The node starts again: it counts on under another name.
    pub fn restart(&mut self, at: usize, tag: u64) {
        (self.minters[at], self.counting[at]) = (Minter::new(tag), None);
    }

    /// The record of a node went.
    pub fn forget(&mut self, at: usize) {
        (self.sets[at], self.counting[at]) = (SiblingSet::new(), None);
    }

    pub fn deliver(&mut self, which: usize) {
        if !self.late.is_empty() {
            let (to, delta) = self.late.swap_remove(which % self.late.len());
            self.sets[to].merge_in(&delta);
        }
    }

    pub fn settled(mut self) -> SiblingSet {
        while !self.late.is_empty() {
            self.deliver(0);
        }
        let all = self.sets[0].merge(&self.sets[1]).merge(&self.sets[2]);
        assert!(SiblingSet::decode(&all.encode()).as_ref() == Ok(&all));
        assert_eq!(all.shape().latest_view(T).groups.len(), all.latest_view(T).groups.len());
        all
    }
}

pub(super) fn run(copies: &mut Copies, at: usize, now: u64, steps: &[Step]) -> Vec<Told> {
    let read = copies.read(at);
    let mut key = Key::of(&read, now);
    let told = steps.iter().map(|step| key.take(step)).collect();
    if let Some(change) = key.change(&read) {
        copies.write(at, now, change);
    }
    told
}

proptest! {
    #[test]
    fn one_after_another_they_answer_as_a_single_copy_does(
        commands in prop::collection::vec(
            (0_usize..3, prop::collection::vec(any_step(), 1..4), 0_u64..6, any::<usize>()), 1..25)
    ) {
        let (mut copies, mut now) = (Copies::new(), T);
        let mut single = Key::of(&SiblingSet::new(), now);
        for (at, steps, passes, late) in commands {
            now += passes;
            single = single.later(now);
            let expected: Vec<Told> = steps.iter().map(|step| single.take(step)).collect();
            prop_assert_eq!(run(&mut copies, at, now, &steps), expected);
            copies.deliver(late);
        }
        let all = copies.settled();
        let end = Key::of(&all, now);
        let single = single.later(now);
        prop_assert_eq!((end.value(), end.ends_ms()), (single.value(), single.ends_ms()));
    }

    #[test]
    fn two_at_the_same_moment_leave_what_one_of_them_wrote(
        begin in any_step(), steps in [any_step(), any_step()], at in [0_usize..3, 0_usize..3]
    ) {
        let mut copies = Copies::new();
        run(&mut copies, 0, T, &[begin]);
        let read = [copies.read(at[0]), copies.read(at[1])];
        let before = Key::of(&read[0], T);
        let keys = [0, 1].map(|one| {
            let mut key = Key::of(&read[one], T);
            let told = key.take(&steps[one]);
            (key, told)
        });
        for ((key, _), (read, at)) in keys.iter().zip(read.iter().zip(at)) {
            if let Some(change) = key.clone().change(read) {
                copies.write(at, T, change);
            }
        }
        let end = Key::of(&copies.settled(), T);
        // A life that is over deletes the key.
        let wrote = |what: &What| matches!(what, What::Set(..) | What::Delete | What::Write(..) | What::Live(Until::Time(T)));
        let written = keys.iter().zip(&steps).filter(|((_, told), step)| told.done && wrote(&step.what));
        let written: Vec<Option<Bytes>> = written.map(|((key, _), _)| key.value()).collect();
        // A life alone never brings a value back, and never takes away one that it had not read.
        match written[..] {
            [] => prop_assert_eq!(end.value(), before.value()),
            _ => prop_assert!(written.contains(&end.value()), "{:?} of {:?}", end.value(), written),
        }
    }
}

#[test]
fn an_append_that_wins_over_a_concurrent_set_expires_with_the_ttl_that_it_kept() {
    let mut copies = Copies::new();
    run(&mut copies, 0, T, &[step(What::Set("a".into(), Until::Time(T + 50)), Only::Always)]);
    let read = copies.read(0);
    let (mut set, mut append) = (Key::of(&read, T), Key::of(&read, T));
    set.take(&step(What::Set("new".into(), Until::Ever), Only::Always));
    append.take(&step(What::Write(None, "b".into()), Only::Always));
    // Both timestamps are past the deadline, and that of the append is the later one.
    copies.write(1, T, set.change(&read).unwrap());
    copies.write(2, T, append.change(&read).unwrap());
    assert_eq!(Key::of(&copies.settled(), T).value(), None);
}

#[test]
fn a_life_that_was_not_read_outlives_a_value_that_keeps_it() {
    let mut copies = Copies::new();
    let set = step(What::Set("a".into(), Until::Time(T + 50)), Only::Always);
    run(&mut copies, 0, T, &[set]);
    let read = copies.read(0);
    let (mut append, mut expire) = (Key::of(&read, T), Key::of(&read, T));
    expire.take(&step(What::Live(Until::Time(T + 9)), Only::Present));
    append.take(&step(What::Write(None, "b".into()), Only::Always));
    copies.write(1, T, expire.change(&read).unwrap());
    copies.write(2, T, append.change(&read).unwrap());
    let end = Key::of(&copies.settled(), T);
    assert_eq!((end.value(), end.ends_ms()), (Some("ab".into()), Some(T + 9)));
}

#[test]
fn a_key_ends_with_its_life_and_is_then_erased_like_a_deleted_one() {
    let mut copies = Copies::new();
    run(&mut copies, 0, T, &[step(What::Set("a".into(), Until::Ever), Only::Always)]);
    run(&mut copies, 1, T, &[step(What::Live(Until::Time(T + 5)), Only::Present)]);
    let all = copies.settled();
    assert_eq!(all.encode()[0], 5, "other versions of Kvasir refuse what they do not know");
    assert!(!all.shows_nothing(T + 4) && all.shows_nothing(T + 5));
    assert_eq!(Key::of(&all, T + 5).value(), None);
}

#[test]
fn no_value_grows_beyond_its_limit() {
    let mut key = Key::of(&SiblingSet::new(), T);
    let far = step(What::Write(Some(u64::MAX), "a".into()), Only::Always);
    assert!(!key.take(&far).done && key.value().is_none());
    let told = key.take(&step(What::Write(Some(3), "a".into()), Only::Always));
    assert_eq!((told.done, told.length, key.value()), (true, 4, Some("\0\0\0a".into())));
}
