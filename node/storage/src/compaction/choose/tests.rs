//! Tests of compaction picking: an example for each rule, and a simulation of complete workloads.

use super::*;
use bytes::Bytes;
use std::collections::BTreeMap;

const KIB: u64 = 1 << 10;

fn limits() -> Limits {
    Limits { level0_tables: 4, level0_most: 4, base_bytes: 100, ratio: 10, table_bytes: 10 }
}

fn table(id: u64, first: u8, last: u8, bytes: u64) -> TableMeta {
    TableMeta {
        id: TableId(id),
        bytes,
        entries: 10,
        erasures: 0,
        first: Bytes::from(vec![first]),
        last: Bytes::from(vec![last]),
        min_seq: 0,
        max_seq: id,
    }
}

fn levels_0_5_6(levels: [Vec<TableMeta>; 3]) -> Vec<Vec<TableMeta>> {
    let [zero, five, six] = levels;
    vec![zero, vec![], vec![], vec![], vec![], five, six]
}

fn ids(choice: &Choice) -> Vec<u64> {
    choice.inputs.iter().map(|id| id.0).collect()
}

fn choose_when_idle(levels: &[Vec<TableMeta>]) -> Option<Choice> {
    choose(levels, &limits(), &BTreeSet::new())
}

#[test]
fn choose_returns_none_within_targets() {
    assert_eq!(choose_when_idle(&[]), None);
    assert_eq!(
        choose_when_idle(&[vec![table(1, 0, 9, 50), table(2, 0, 9, 50), table(3, 0, 9, 50)]]),
        None
    );
    assert_eq!(choose_when_idle(&levels_0_5_6([vec![], vec![], vec![table(1, 0, 9, 1000)]])), None);
}

#[test]
fn level_0_merges_into_deepest_level_of_small_store() {
    let zero = vec![table(4, 0, 9, 10), table(3, 1, 8, 10), table(2, 2, 9, 10), table(1, 3, 4, 10)];
    let choice = choose_when_idle(std::slice::from_ref(&zero)).unwrap();
    assert_eq!((choice.level, choice.output_level, choice.moves), (0, 6, false));
    assert_eq!(ids(&choice), [4, 3, 2, 1]);
    let levels = levels_0_5_6([
        zero,
        vec![],
        vec![table(5, 0, 2, 60), table(6, 9, 9, 60), table(7, 10, 11, 60)],
    ]);
    let choice = choose_when_idle(&levels).unwrap();
    assert_eq!(ids(&choice), [4, 3, 2, 1, 5, 6]);
    assert_eq!((choice.output_level, choice.bytes), (6, 160));
}

#[test]
fn level_0_waits_until_it_matches_its_overlap() {
    let limits = Limits { level0_most: 8, ..limits() };
    for (overlap, due_at) in [(10, 4), (40, 4), (41, 5), (70, 7), (150, 8)] {
        for count in 1..10 {
            let zero = (0..count).map(|id| table(id, 0, 9, 10)).collect();
            let levels =
                levels_0_5_6([zero, vec![], vec![table(20, 0, 9, overlap), table(21, 10, 19, 50)]]);
            let chosen = choose(&levels, &limits, &BTreeSet::new()).is_some();
            assert_eq!(chosen, count >= due_at, "{count} tables over {overlap} bytes");
            assert_eq!(debt(&levels, &limits) > 0, chosen);
        }
    }
}

#[test]
fn base_level_moves_up_at_twice_the_minimum_size() {
    let six = |bytes| levels_0_5_6([vec![], vec![], vec![table(1, 0, 9, bytes)]]);
    assert_eq!(targets(&six(200), &limits()).base, 6);
    let small = targets(&six(201), &limits());
    assert_eq!((small.base, small.bytes[5], small.bytes[6]), (5, 100, 201));
    let opened = targets(&six(1010), &limits());
    assert_eq!((opened.base, opened.bytes[5], opened.bytes[6]), (5, 101, 1010));
    let more = targets(&six(20_000), &limits());
    assert_eq!((more.base, more.bytes[4], more.bytes[5]), (4, 200, 2000));
}

#[test]
fn level_0_never_skips_a_nonempty_level() {
    let mut levels = levels_0_5_6([vec![], vec![], vec![table(1, 0, 9, 500)]]);
    levels[0] = (10..14).map(|id| table(id, 0, 9, 10)).collect();
    levels[2] = vec![table(2, 4, 5, 10)];
    let choice = choose_when_idle(&levels).unwrap();
    assert_eq!((choice.level, choice.output_level), (0, 2));
    assert_eq!(ids(&choice), [10, 11, 12, 13, 2]);
    // Level 2 has no target, so it is emptied. Nothing overlaps below, so its table just moves.
    levels[0].clear();
    let choice = choose_when_idle(&levels).unwrap();
    assert_eq!((choice.level, choice.output_level, choice.moves), (2, 3, true));
}

#[test]
fn choose_picks_least_overlap_and_adds_free_neighbors() {
    let five =
        vec![table(1, 0, 19, 60), table(2, 20, 22, 60), table(3, 23, 24, 60), table(4, 30, 49, 60)];
    let six: Vec<_> = (0..5).map(|i| table(10 + u64::from(i), i * 10, i * 10 + 9, 400)).collect();
    let levels = levels_0_5_6([vec![], five, six]);
    let choice = choose_when_idle(&levels).unwrap();
    assert_eq!((choice.level, choice.reason), (5, Reason::LevelSize));
    // Tables 2 and 3 overlap one table below; 1 and 4 overlap two. Adding 3 would exceed the size
    // cap.
    assert_eq!(ids(&choice), [2, 12]);
    let larger_cap = Limits { table_bytes: 100, ..limits() };
    assert_eq!(ids(&choose(&levels, &larger_cap, &BTreeSet::new()).unwrap()), [2, 3, 12]);
}

#[test]
fn choose_skips_busy_tables() {
    let zero: Vec<_> = (1..6).map(|id| table(id, 0, 9, 10)).collect();
    let levels = levels_0_5_6([zero, vec![table(20, 11, 12, 160)], vec![table(21, 0, 40, 1500)]]);
    assert_eq!(choose_when_idle(&levels).unwrap().level, 0);
    let busy = BTreeSet::from([TableId(2)]);
    assert_eq!(ids(&choose(&levels, &limits(), &busy).unwrap()), [20, 21], "level 0 is busy");
    let busy = BTreeSet::from([TableId(2), TableId(21)]);
    assert_eq!(choose(&levels, &limits(), &busy), None);
}

#[test]
fn erase_markers_in_half_a_table_trigger_compaction() {
    let mut markers = table(1, 2, 5, 10);
    markers.erasures = 5;
    let levels =
        levels_0_5_6([vec![], vec![markers, table(2, 6, 9, 10)], vec![table(3, 0, 9, 1500)]]);
    let choice = choose_when_idle(&levels).unwrap();
    assert_eq!((choice.reason, ids(&choice)), (Reason::Erasures, vec![1, 3]));
}

#[test]
fn level_0_merges_once_it_erases_a_quarter() {
    let chosen = |erasures| {
        let markers = TableMeta { entries: erasures, erasures, ..table(1, 0, 9, 10) };
        let values = TableMeta { entries: 100, ..table(2, 0, 9, 150) };
        choose_when_idle(&levels_0_5_6([vec![markers], vec![], vec![values]]))
            .map(|choice| (choice.reason, ids(&choice)))
    };
    assert_eq!([chosen(24), chosen(25)], [None, Some((Reason::Erasures, vec![1, 2]))]);
}

#[test]
fn erase_markers_are_kept_where_deeper_levels_overlap() {
    let mut levels = levels_0_5_6([(1..5).map(|id| table(id, 0, 9, 10)).collect(), vec![], vec![]]);
    levels[3] = vec![table(7, 0, 9, 10)];
    levels[5] = vec![table(8, 2, 3, 10), table(9, 6, 7, 10)];
    let choice = choose_when_idle(&levels).unwrap();
    assert_eq!(choice.output_level, 3);
    let below = Below::new(&levels, &choice);
    let covered: Vec<u8> = (0..10).filter(|key| below.may_hold(&[*key])).collect();
    assert_eq!(covered, [2, 3, 6, 7]);
}

const ENTRY_BYTES: u64 = 100;

#[derive(Clone)]
struct SimulatedTable {
    meta: TableMeta,
    /// Key to (sequence number, is a value).
    entries: BTreeMap<u32, (u64, bool)>,
}

/// A store of keys without values, for measuring a workload's write and space amplification.
struct Simulation {
    limits: Limits,
    memtable_entries: usize,
    levels: Vec<Vec<SimulatedTable>>,
    memtable: BTreeMap<u32, (u64, bool)>,
    live: BTreeMap<u32, u64>,
    seq: u64,
    next_id: u64,
    user_bytes: u64,
    written_bytes: u64,
    worst_level0: usize,
    worst_space: f64,
}

impl Simulation {
    fn new() -> Self {
        let limits = Limits {
            level0_tables: 4,
            level0_most: 8,
            base_bytes: 200 * KIB,
            ratio: 10,
            table_bytes: 50 * KIB,
        };
        Simulation {
            limits,
            memtable_entries: 500,
            levels: vec![Vec::new(); LEVELS],
            memtable: BTreeMap::new(),
            live: BTreeMap::new(),
            seq: 0,
            next_id: 1,
            user_bytes: 0,
            written_bytes: 0,
            worst_level0: 0,
            worst_space: 1.0,
        }
    }

    fn write(&mut self, key: u32, is_value: bool) {
        self.seq += 1;
        self.user_bytes += ENTRY_BYTES;
        self.memtable.insert(key, (self.seq, is_value));
        if is_value {
            self.live.insert(key, self.seq);
        } else {
            self.live.remove(&key);
        }
        if self.memtable.len() >= self.memtable_entries {
            self.flush();
        }
    }

    fn table(&mut self, entries: BTreeMap<u32, (u64, bool)>) -> SimulatedTable {
        let id = TableId(self.next_id);
        self.next_id += 1;
        let edge =
            |key: Option<&u32>| Bytes::from(key.copied().unwrap_or(0).to_be_bytes().to_vec());
        let erasures = entries.values().filter(|(_, value)| !value).count() as u64;
        let meta = TableMeta {
            id,
            // An erase marker takes a tenth of the space of a value.
            bytes: (entries.len() as u64 - erasures) * ENTRY_BYTES + erasures * ENTRY_BYTES / 10,
            entries: entries.len() as u64,
            erasures,
            first: edge(entries.keys().next()),
            last: edge(entries.keys().next_back()),
            min_seq: entries.values().map(|(seq, _)| *seq).min().unwrap_or(0),
            max_seq: entries.values().map(|(seq, _)| *seq).max().unwrap_or(0),
        };
        self.written_bytes += meta.bytes;
        SimulatedTable { meta, entries }
    }

    fn metas(&self) -> Vec<Vec<TableMeta>> {
        let level = |tables: &Vec<SimulatedTable>| tables.iter().map(|t| t.meta.clone()).collect();
        self.levels.iter().map(level).collect()
    }

    fn flush(&mut self) {
        let entries = std::mem::take(&mut self.memtable);
        let table = self.table(entries);
        self.levels[0].push(table);
        self.worst_level0 = self.worst_level0.max(self.levels[0].len());
        let mut steps = 0;
        while let Some(choice) = choose(&self.metas(), &self.limits, &BTreeSet::new()) {
            self.apply(&choice);
            steps += 1;
            assert!(steps < 1000, "compaction does not terminate: {choice:?}");
        }
        assert_eq!(debt(&self.metas(), &self.limits), 0);
        let stored: u64 = self.metas().iter().map(|level| size(level)).sum();
        let live = self.live.len() as u64 * ENTRY_BYTES;
        // Skip small stores, where level 0 dominates: its limit is a table count, not a share of
        // the data.
        if live > 10 * self.limits.base_bytes {
            self.worst_space = self.worst_space.max(stored as f64 / live as f64);
        }
    }

    fn apply(&mut self, choice: &Choice) {
        let below = Below::new(&self.metas(), choice);
        let mut inputs = Vec::new();
        for level in &mut self.levels {
            inputs.extend(level.extract_if(.., |table| choice.inputs.contains(&table.meta.id)));
        }
        assert_eq!(inputs.len(), choice.inputs.len());
        if choice.moves {
            self.levels[choice.output_level].extend(inputs);
        } else {
            let mut merged: BTreeMap<u32, (u64, bool)> = BTreeMap::new();
            for (key, version) in inputs.into_iter().flat_map(|table| table.entries) {
                let slot = merged.entry(key).or_insert(version);
                *slot = (*slot).max(version);
            }
            merged.retain(|key, (_, value)| *value || below.may_hold(&key.to_be_bytes()));
            let per_table = (self.limits.table_bytes / ENTRY_BYTES) as usize;
            let all: Vec<_> = merged.into_iter().collect();
            for chunk in all.chunks(per_table) {
                let table = self.table(chunk.iter().copied().collect());
                self.levels[choice.output_level].push(table);
            }
        }
        for level in &mut self.levels[1..] {
            level.sort_by(|a, b| a.meta.first.cmp(&b.meta.first));
            assert!(level.windows(2).all(|pair| pair[0].meta.last < pair[1].meta.first));
        }
    }

    /// Checks that a top-down lookup finds the newest version of every live key, and no erased key.
    fn check(&mut self) {
        self.flush();
        let mut found: BTreeMap<u32, (u64, bool)> = BTreeMap::new();
        for level in &self.levels {
            let mut here: BTreeMap<u32, (u64, bool)> = BTreeMap::new();
            for (key, version) in level.iter().flat_map(|table| &table.entries) {
                let slot = here.entry(*key).or_insert(*version);
                *slot = (*slot).max(*version);
            }
            for (key, version) in here {
                let upper = found.entry(key).or_insert(version);
                assert!(*upper >= version, "an older version lies above a newer one");
            }
        }
        found.retain(|_, (_, value)| *value);
        let found: BTreeMap<u32, u64> =
            found.into_iter().map(|(key, (seq, _))| (key, seq)).collect();
        assert!(found == self.live);
    }

    fn report(&self, name: &str) -> (f64, f64) {
        let amplification = self.written_bytes as f64 / self.user_bytes as f64;
        let used: Vec<usize> = self.levels.iter().map(Vec::len).collect();
        println!(
            "{name:<16} write amplification {amplification:5.2}, space amplification {:4.2}, level 0 at \
             most {}, tables by level {used:?}",
            self.worst_space, self.worst_level0
        );
        (amplification, self.worst_space)
    }
}

/// A small deterministic generator; the storage engine itself draws no random numbers.
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: u32) -> u32 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (((self.0 >> 32) * u64::from(bound)) >> 32) as u32
    }
}

/// Spreads keys as the ring hash does.
fn spread(key: u32) -> u32 {
    key.wrapping_mul(0x9e37_79b1)
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn amplification_is_bounded_for_each_workload() {
    let mut rng = Rng(42);

    let mut insert = Simulation::new();
    (0..150_000).for_each(|key| insert.write(spread(key), true));
    insert.check();
    let (write, space) = insert.report("insert");
    assert!(write < 14.0 && space < 1.05);

    let mut uniform = Simulation::new();
    (0..200_000).for_each(|_| uniform.write(spread(rng.below(60_000)), true));
    uniform.check();
    let (write, space) = uniform.report("overwrite");
    assert!(write < 16.0 && space < 1.35);

    let mut skewed = Simulation::new();
    (0..60_000).for_each(|key| skewed.write(spread(key), true));
    for _ in 0..140_000 {
        let bound = 1 + rng.below(60_000);
        let bound = 1 + rng.below(bound);
        skewed.write(spread(rng.below(bound)), true);
    }
    skewed.check();
    let (write, space) = skewed.report("skewed");
    assert!(write < 16.0 && space < 1.35);

    let mut mixed = Simulation::new();
    for _ in 0..200_000 {
        let key = rng.below(60_000);
        mixed.write(spread(key), rng.below(3) > 0);
    }
    mixed.check();
    let (write, space) = mixed.report("with erasures");
    assert!(write < 16.0 && space < 1.5);

    let mut emptied = Simulation::new();
    (0..60_000).for_each(|key| emptied.write(spread(key), true));
    (0..60_000).for_each(|key| emptied.write(spread(key), false));
    emptied.check();
    emptied.report("emptied");
    let left: u64 = emptied.metas().iter().map(|level| size(level)).sum();
    assert!(left < 400 * KIB, "{left} bytes remain after erasing every key");
    assert!([&insert, &uniform, &skewed, &mixed, &emptied].iter().all(|s| s.worst_level0 <= 8));
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn write_amplification_is_bounded_at_every_store_size() {
    let (mut rng, base_keys) = (Rng(7), (200 * KIB / ENTRY_BYTES) as u32);
    for (times, limit) in [(1, 2.0), (3, 3.8), (9, 8.0), (30, 10.4), (90, 14.0)] {
        let (mut store, keys) = (Simulation::new(), times * base_keys);
        (0..keys).for_each(|key| store.write(spread(key), true));
        (store.user_bytes, store.written_bytes) = (0, 0);
        (0..keys.max(50_000)).for_each(|_| store.write(spread(rng.below(keys)), true));
        let (write, _) = store.report(&format!("{times} times the base"));
        assert!(write < limit, "{write} with {times} times the base");
    }
}

#[test]
fn sequential_keys_move_without_rewriting() {
    let mut simulation = Simulation::new();
    (0..100_000).for_each(|key| simulation.write(key, true));
    simulation.check();
    let (write, _) = simulation.report("sequential");
    assert!(write < 3.0, "{write}");
}
