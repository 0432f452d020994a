//! Checks last-write-wins for every small case of clock skew and quorums, and checks that a read
//! must pick the newest sibling before it drops dead ones.
//!
//! Runs the production dot allocator, sibling sets and clocks. The tests count the cases in which a
//! rule loses the later of two writes: some under each of two weakened rules, none in production.

use kvasir_core::version::{
    Context, Dot, DotAllocator, HybridClock, Record, Sibling, SiblingSet, Timestamp,
};

const NODES: usize = 3;

/// A node whose clock has a constant offset.
struct Node {
    wall_ms: u64,
    clock: HybridClock,
    allocator: DotAllocator,
    record: Option<Record>,
}

impl Node {
    fn set(&self) -> SiblingSet {
        self.record.clone().unwrap_or_default().set
    }

    fn accept(&mut self, incoming: &SiblingSet) {
        for sibling in incoming.siblings().values() {
            self.clock.observe(sibling.timestamp, self.wall_ms);
        }
        let accepted = self.allocator.accept(self.record.take(), incoming);
        self.record = Some(accepted.expect("replica traffic is accepted").0);
    }
}

struct Cluster {
    nodes: Vec<Node>,
    /// Whether a coordinator writes again, with a higher timestamp, when a replica reports a
    /// sibling that outranks its write.
    covering_round: bool,
}

impl Cluster {
    fn new(wall_clocks: [u64; NODES], covering_round: bool) -> Self {
        let node = |(tag, &wall_ms): (usize, &u64)| Node {
            wall_ms,
            clock: HybridClock::new(),
            allocator: DotAllocator::new(tag as u64),
            record: None,
        };
        Self { nodes: wall_clocks.iter().enumerate().map(node).collect(), covering_round }
    }

    /// Runs one quorum write to completion.
    fn write(&mut self, coordinator: usize, quorum: [usize; 2], value: &'static str) {
        let mut floor = Timestamp::default();
        let mut covers = self.nodes[coordinator].set().context().clone();
        loop {
            let node = &mut self.nodes[coordinator];
            let stored = node.record.as_ref().map(|record| &record.set);
            let timestamp = node.clock.now(node.wall_ms).max(floor.next());
            let timestamp = stored.map_or(timestamp, |set| set.timestamp_above(timestamp));
            let sibling = Sibling::value(timestamp, value);
            let local_write = node.allocator.write(node.record.take(), &covers, sibling);
            let local_write =
                local_write.expect("the coordinator's own dots, and those of replicas");
            node.record = Some(local_write.record);
            let mut higher = None;
            for replica in quorum.into_iter().filter(|&replica| replica != coordinator) {
                self.nodes[replica].accept(&local_write.delta);
                higher = self.nodes[replica].set().outranks(&local_write.delta);
            }
            let Some(outranked) = higher.filter(|_| self.covering_round) else { return };
            covers.join(local_write.delta.context());
            outranked.dots.iter().for_each(|dot| covers.insert(*dot));
            let node = &mut self.nodes[coordinator];
            node.clock.observe(outranked.timestamp, node.wall_ms);
            floor = outranked.timestamp;
        }
    }

    fn read(&self, quorum: [usize; 2]) -> Vec<u8> {
        let merged = self.nodes[quorum[0]].set().merge(&self.nodes[quorum[1]].set());
        let sibling = merged.latest(0).expect("something was written").sibling;
        sibling.payload.value().map(|bytes| bytes.to_vec()).unwrap_or_default()
    }
}

const QUORUMS: [[usize; 2]; 3] = [[0, 1], [0, 2], [1, 2]];
const SKEWS: [[u64; 3]; 6] =
    [[0, 10, 20], [0, 20, 10], [10, 0, 20], [10, 20, 0], [20, 0, 10], [20, 10, 0]];

/// Returns how many reads miss the later of two sequential writes, and the total number of reads.
fn lost_updates(covering_round: bool) -> (usize, usize) {
    let (mut lost, mut all) = (0, 0);
    for wall_clocks in SKEWS {
        for (first, second) in (0..NODES).flat_map(|a| (0..NODES).map(move |b| (a, b))) {
            for first_quorum in QUORUMS.into_iter().filter(|quorum| quorum.contains(&first)) {
                for second_quorum in QUORUMS.into_iter().filter(|quorum| quorum.contains(&second)) {
                    for read_quorum in QUORUMS {
                        let mut cluster = Cluster::new(wall_clocks, covering_round);
                        cluster.write(first, first_quorum, "first");
                        cluster.write(second, second_quorum, "second");
                        all += 1;
                        lost += usize::from(cluster.read(read_quorum) != b"second");
                    }
                }
            }
        }
    }
    (lost, all)
}

#[test]
fn lww_without_covering_round_loses_writes_under_skew() {
    assert_eq!(lost_updates(false), (108, 648));
}

#[test]
fn lww_with_covering_round_loses_no_write() {
    assert_eq!(lost_updates(true), (0, 648));
}

/// Compares the general read rule (drop dead siblings, then take the newest) with the
/// last-write-wins rule (take the newest, then check whether it is dead), for every pair of an
/// older and a newer sibling.
#[test]
fn lww_filtering_dead_siblings_first_resurrects_deleted_values() {
    let kinds = |timestamp: u64| {
        let value = Sibling::value(Timestamp(timestamp), timestamp.to_string());
        let expired = Sibling { expires_ms: Some(1), ..value.clone() };
        [
            ("live", value),
            ("tombstone", Sibling::tombstone(Timestamp(timestamp))),
            ("expired", expired),
        ]
    };
    let now_ms = 2;
    let mut differ = Vec::new();
    for (old_kind, old) in kinds(1) {
        for (new_kind, new) in kinds(2) {
            let allocator = DotAllocator::new(1);
            let write = |record, sibling| {
                allocator.write(record, &Context::new(), sibling).expect("nothing to refuse")
            };
            let record = write(None, old.clone()).record;
            let set = write(Some(record), new).record.set;
            let general: Option<Dot> = set
                .live(now_ms)
                .max_by_key(|(dot, sibling)| (sibling.timestamp, *dot))
                .map(|(dot, _)| dot);
            if general != set.latest(now_ms).map(|group| group.dots[0]) {
                differ.push((old_kind, new_kind));
            }
        }
    }
    assert_eq!(differ, [("live", "tombstone"), ("live", "expired")]);
}
