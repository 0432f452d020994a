//! An oracle for the minimum number of moves, independent of the planner. It builds an explicit
//! flow network that starts empty, and routes one replica at a time along Bellman-Ford shortest
//! paths. It is slow.

use super::*;

struct Edge {
    to: usize,
    capacity: i64,
    cost: i64,
}

#[derive(Default)]
struct Network {
    edges: Vec<Edge>,
    out: Vec<Vec<usize>>,
}

impl Network {
    fn vertex(&mut self) -> usize {
        self.out.push(Vec::new());
        self.out.len() - 1
    }

    fn edge(&mut self, from: usize, to: usize, capacity: i64, cost: i64) {
        self.out[from].push(self.edges.len());
        self.edges.push(Edge { to, capacity, cost });
        self.out[to].push(self.edges.len());
        self.edges.push(Edge { to: from, capacity: 0, cost: -cost });
    }

    /// Sends the maximum flow, cheapest paths first. Returns the flow and its cost.
    fn min_cost_max_flow(&mut self, source: usize, sink: usize) -> (i64, i64) {
        let (mut sent, mut cost) = (0, 0);
        loop {
            let mut distance = vec![i64::MAX / 2; self.out.len()];
            let mut parent_edge = vec![None; self.out.len()];
            distance[source] = 0;
            let mut queue = std::collections::VecDeque::from([source]);
            while let Some(from) = queue.pop_front() {
                for &edge in &self.out[from] {
                    let Edge { to, capacity, cost } = self.edges[edge];
                    if capacity > 0 && distance[from] + cost < distance[to] {
                        distance[to] = distance[from] + cost;
                        parent_edge[to] = Some(edge);
                        queue.push_back(to);
                    }
                }
            }
            if parent_edge[sink].is_none() {
                return (sent, cost);
            }
            let mut at = sink;
            while let Some(edge) = parent_edge[at] {
                self.edges[edge].capacity -= 1;
                self.edges[edge ^ 1].capacity += 1;
                at = self.edges[edge ^ 1].to;
            }
            sent += 1;
            cost += distance[sink];
        }
    }
}

/// The placement rules of one data center.
pub(super) struct PlacementRules {
    pub replicas: u32,
    pub zone_cap: u32,
    pub rack_cap: u32,
    /// Floor and ceiling of the share of each node that may own something.
    pub bounds: BTreeMap<NodeId, (u64, u64)>,
}

/// Returns the minimum number of moves from `current` to a table that meets the rules, if any.
pub(super) fn optimal_moves(
    members: &BTreeMap<NodeId, Member>,
    current: &[Vec<NodeId>],
    rules: &PlacementRules,
) -> Option<i64> {
    const LOWER_BOUND_REWARD: i64 = 1_000_000;
    let mut network = Network::default();
    let (source, sink) = (network.vertex(), network.vertex());
    let nodes: BTreeMap<_, _> = rules.bounds.keys().map(|&id| (id, network.vertex())).collect();
    for (id, &(low, high)) in &rules.bounds {
        network.edge(nodes[id], sink, low as i64, -LOWER_BOUND_REWARD);
        network.edge(nodes[id], sink, (high - low) as i64, 0);
    }
    for row in current {
        let partition = network.vertex();
        network.edge(source, partition, i64::from(rules.replicas), 0);
        let mut domains: BTreeMap<Vec<&str>, usize> = BTreeMap::new();
        for (id, &node) in &nodes {
            let member = &members[id];
            let path = [&*member.zone, &*member.rack, &*member.machine];
            let capacities = [i64::from(rules.zone_cap), i64::from(rules.rack_cap), 1];
            let mut parent = partition;
            for depth in 0..3 {
                let name = path[..=depth].to_vec();
                let fresh = !domains.contains_key(&name);
                let domain = *domains.entry(name).or_insert_with(|| network.vertex());
                if fresh {
                    network.edge(parent, domain, capacities[depth], 0);
                }
                parent = domain;
            }
            network.edge(parent, node, 1, i64::from(!row.contains(id)));
        }
    }
    let required = current.len() as i64 * i64::from(rules.replicas);
    let lower_bounds: i64 = rules.bounds.values().map(|(low, _)| *low as i64).sum();
    let (sent, cost) = network.min_cost_max_flow(source, sink);
    (sent == required && cost + lower_bounds * LOWER_BOUND_REWARD < LOWER_BOUND_REWARD)
        .then_some(cost + lower_bounds * LOWER_BOUND_REWARD)
}

#[test]
fn oracle_matches_hand_computed_results() {
    let cluster = uniform_cluster(3, 3);
    let members: BTreeMap<_, _> = (0..4).map(|n| (id(n), member(n, n, n, 1))).collect();
    let current: Vec<Vec<NodeId>> = cluster
        .table
        .iter()
        .map(|row| row["dc1"].iter().map(SlotAssignment::final_owner).collect())
        .collect();
    let bounds = members.keys().map(|&id| (id, (6, 6))).collect();
    let mut rules = PlacementRules { replicas: 3, zone_cap: 1, rack_cap: 1, bounds };
    assert_eq!(optimal_moves(&members, &current, &rules), Some(6), "the fourth node gets 6 of 24");
    rules.bounds.insert(id(3), (0, 0));
    assert_eq!(optimal_moves(&members, &current, &rules), None, "capacity 18 for 24 replicas");
}
