//! Finds the partition table that meets every placement rule with the fewest moves.
//!
//! This is a minimum-cost flow problem. Each partition sends one unit per replica down the tree of
//! failure domains to a node. A zone or rack carries up to its cap, and a machine one unit. Each
//! node passes the floor or the ceiling of its share on to the sink. A unit costs 1 if the node
//! does not currently own the partition.
//!
//! The current table is such a flow, except that some nodes have an excess or a deficit. It costs
//! nothing, so no residual cycle is negative. Successive shortest paths (Busacker, Gowen 1960;
//! potentials of Edmonds, Karp 1972) then remove the excess at exactly the minimum cost.
//!
//! Partitions and failure domains are not explicit vertices. An edge through a partition moves its
//! replica from one node to another, and exists only if the partition then still meets the rules.
//! All paths of one length are found before the potentials rise, so there is one full search per
//! path length, two or three in all.

use std::collections::VecDeque;

use super::failure_domains::FailureDomains;

/// The owners of one partition, as node indexes into [`FailureDomains`].
pub(super) type Row = Vec<usize>;

pub(super) struct MinCostFlow<'a> {
    domains: &'a FailureDomains<'a>,
    original: &'a [Row],
    rows: Vec<Row>,
    /// The sorted partitions of each node. The last entry lists the unassigned replicas.
    owned: Vec<Vec<usize>>,
    low: Vec<usize>,
    high: Vec<usize>,
    /// Each node's flow to the sink, within its bounds. It equals the replica count once solved.
    outflow: Vec<usize>,
    potential: Vec<i64>,
    /// The nodes that may own replicas, grouped by rack so that a full rack can be skipped at once.
    racks: Vec<Vec<usize>>,
}

/// The previous vertex on a path, and that edge's partition (`None` to or from the sink).
type Predecessor = Option<(usize, Option<usize>)>;

/// No table meets the rules. The choice of shares and caps should make this impossible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NoTable;

/// Returns the floor and the ceiling of a share given in units of 2^-32. A share within rounding
/// error of an integer counts as that integer.
pub(super) fn bounds(share: u64) -> (usize, usize) {
    const SLACK: u64 = 1 << 12;
    let (low, high) = ((share + SLACK) >> 32, (share.saturating_sub(SLACK)).div_ceil(1 << 32));
    (low.min(high) as usize, low.max(high) as usize)
}

impl<'a> MinCostFlow<'a> {
    /// Starts from the current table, `original`. Replicas that violate a rule start unassigned,
    /// as do missing ones. Surplus ones are left out, and cost nothing to take back.
    pub fn new(
        domains: &'a FailureDomains<'a>,
        original: &'a [Row],
        bounds: &[(usize, usize)],
    ) -> Self {
        let unassigned = domains.nodes.len();
        let mut owned = vec![Vec::<usize>::new(); unassigned + 1];
        let mut rows: Vec<Row> = Vec::with_capacity(original.len());
        for (partition, owners) in original.iter().enumerate() {
            let mut row: Row = Vec::with_capacity(owners.len());
            for &owner in owners {
                let kept = domains.can_place(row.iter().copied(), owner);
                row.push(if kept { owner } else { unassigned });
            }
            if row.len() > domains.replicas as usize {
                row.sort_by_key(|&owner| (owner >= domains.owners, owned[owner].len()));
            }
            row.resize(domains.replicas as usize, unassigned);
            row.iter().for_each(|&owner| owned[owner].push(partition));
            rows.push(row);
        }
        let bound = |vertex: usize| bounds.get(vertex).copied().unwrap_or((0, 0));
        let (low, high): (Vec<_>, Vec<_>) = (0..=unassigned).map(bound).unzip();
        let outflow = (0..=unassigned).map(|v| owned[v].len().clamp(low[v], high[v])).collect();
        let potential = vec![0; unassigned + 2];
        let racks = domains.racks().collect();
        Self { domains, original, rows, owned, low, high, outflow, potential, racks }
    }

    /// Returns the valid table nearest to the original. The owners in a row are unordered.
    pub fn solve(mut self) -> Result<Vec<Row>, NoTable> {
        while self.sources().next().is_some() {
            self.raise_potentials()?;
            while self.augment_round() {}
        }
        Ok(self.rows)
    }

    fn unassigned(&self) -> usize {
        self.domains.nodes.len()
    }

    fn sink(&self) -> usize {
        self.domains.nodes.len() + 1
    }

    /// Returns a vertex's inflow minus its outflow. A negative value is a deficit.
    fn excess(&self, vertex: usize) -> i64 {
        if vertex == self.sink() {
            let required = self.domains.partitions * self.domains.replicas as usize;
            return self.outflow.iter().sum::<usize>() as i64 - required as i64;
        }
        self.owned[vertex].len() as i64 - self.outflow[vertex] as i64
    }

    fn sources(&self) -> impl Iterator<Item = usize> {
        (0..=self.sink()).filter(|&vertex| self.excess(vertex) > 0)
    }

    fn cost(&self, partition: usize, node: usize) -> i64 {
        i64::from(node != self.unassigned() && !self.original[partition].contains(&node))
    }

    /// Returns the partition's other owners, which constrain the choice of a replacement for
    /// `from`.
    fn other_owners(&self, partition: usize, from: usize) -> impl Iterator<Item = usize> + Clone {
        let row = &self.rows[partition];
        let at = row.iter().position(|&owner| owner == from);
        row.iter().enumerate().filter(move |(position, _)| Some(*position) != at).map(|(_, &o)| o)
    }

    /// Returns the reduced cost of an edge, which is never negative if the edge exists.
    fn reduced_cost(&self, partition: usize, from: usize, to: usize) -> i64 {
        self.cost(partition, to) - self.cost(partition, from) + self.potential[from]
            - self.potential[to]
    }

    fn can_raise_outflow(&self, node: usize) -> bool {
        node < self.unassigned() && self.outflow[node] < self.high[node]
    }

    fn leads_to_sink(&self, node: usize) -> bool {
        self.can_raise_outflow(node) && self.potential[node] == self.potential[self.sink()]
    }

    fn can_lower_outflow(&self, node: usize) -> bool {
        node < self.unassigned() && self.outflow[node] > self.low[node]
    }

    /// Computes shortest distances from all sources (Dial 1969, since lengths are small) and adds
    /// them to the potentials, capped at the distance of the nearest vertex with a deficit.
    fn raise_potentials(&mut self) -> Result<(), NoTable> {
        let sink = self.sink();
        let mut distance = vec![i64::MAX; sink + 1];
        let mut buckets = vec![self.sources().collect::<Vec<_>>()];
        buckets[0].iter().for_each(|&source| distance[source] = 0);
        let (mut finalized, mut reached) = (vec![false; sink + 1], None);
        let mut length = 0;
        'buckets: while length < buckets.len() {
            while let Some(from) = buckets[length].pop() {
                if std::mem::replace(&mut finalized[from], true) {
                    continue;
                }
                // All remaining vertices are at least this far, so their distances are capped
                // anyway.
                if self.excess(from) < 0 {
                    reached = Some(length as i64);
                    break 'buckets;
                }
                self.relax(from, length as i64, &mut distance, &mut buckets);
            }
            length += 1;
        }
        let reached = reached.ok_or(NoTable)?;
        for (potential, distance) in self.potential.iter_mut().zip(distance) {
            *potential += distance.min(reached);
        }
        Ok(())
    }

    fn relax(&self, from: usize, length: i64, distance: &mut [i64], buckets: &mut Vec<Vec<usize>>) {
        let mut offer = |to: usize, cost: i64, edge_exists: &dyn Fn() -> bool| {
            let offered = length + cost;
            // Compare distances first, because checking that the edge exists is more expensive.
            if offered < distance[to] && edge_exists() {
                distance[to] = offered;
                if buckets.len() <= offered as usize {
                    buckets.resize(offered as usize + 1, Vec::new());
                }
                buckets[offered as usize].push(to);
            }
        };
        let sink = self.sink();
        if from == sink {
            for node in (0..self.unassigned()).filter(|&node| self.can_lower_outflow(node)) {
                offer(node, self.potential[sink] - self.potential[node], &|| true);
            }
            return;
        }
        if self.can_raise_outflow(from) {
            offer(sink, self.potential[from] - self.potential[sink], &|| true);
        }
        for &partition in &self.owned[from] {
            let other_owners = self.other_owners(partition, from);
            for rack in &self.racks {
                if !self.domains.has_rack_and_zone_capacity(other_owners.clone(), rack[0]) {
                    continue;
                }
                for &to in rack {
                    let cost = self.reduced_cost(partition, from, to);
                    offer(to, cost, &|| self.domains.is_machine_free(other_owners.clone(), to));
                }
            }
        }
    }

    /// Augments along paths of zero reduced cost from each source. Returns whether any was found.
    fn augment_round(&mut self) -> bool {
        let mut dead = vec![false; self.sink() + 1];
        let mut augmented = false;
        for source in 0..=self.sink() {
            while self.excess(source) > 0 && !dead[source] {
                let Some(path) = self.search(source, &mut dead) else { break };
                path.into_iter().for_each(|(from, through, to)| self.push_unit(from, through, to));
                augmented = true;
            }
        }
        augmented
    }

    /// Searches breadth first for a path of zero reduced cost from `source` to a vertex with a
    /// deficit. If there is none, marks all visited vertices dead for this round.
    fn search(
        &self,
        source: usize,
        dead: &mut [bool],
    ) -> Option<Vec<(usize, Option<usize>, usize)>> {
        let sink = self.sink();
        let mut predecessors: Vec<Predecessor> = vec![None; sink + 1];
        let mut unvisited = self.racks.clone();
        for rack in &mut unvisited {
            rack.retain(|&node| node != source && !dead[node]);
        }
        let mut sink_visited = source == sink || dead[sink];
        let sink_has_deficit = !sink_visited && self.excess(sink) < 0;
        let mut queue = VecDeque::from([source]);
        let mut visited = vec![source];
        while let Some(from) = queue.pop_front() {
            let mut found = Vec::new();
            if from == sink {
                for rack in &mut unvisited {
                    rack.retain(|&to| {
                        let has_zero_cost = self.potential[sink] == self.potential[to];
                        let reachable = has_zero_cost && self.can_lower_outflow(to);
                        if reachable {
                            found.push((to, None));
                        }
                        !reachable
                    });
                }
            } else {
                if !sink_visited && self.leads_to_sink(from) {
                    sink_visited = true;
                    found.push((sink, None));
                }
                self.visit_neighbors(from, sink_has_deficit, &mut unvisited, &mut found);
            }
            for (to, through) in found {
                predecessors[to] = Some((from, through));
                if self.excess(to) < 0 {
                    return Some(trace(&predecessors, source, to));
                }
                if sink_has_deficit && self.leads_to_sink(to) {
                    predecessors[sink] = Some((to, None));
                    return Some(trace(&predecessors, source, sink));
                }
                visited.push(to);
                queue.push_back(to);
            }
        }
        visited.into_iter().for_each(|vertex| dead[vertex] = true);
        None
    }

    /// Moves the nodes that are reachable at zero reduced cost from `unvisited` to `found`,
    /// stopping at the first that can end the path.
    fn visit_neighbors(
        &self,
        from: usize,
        sink_has_deficit: bool,
        unvisited: &mut Vec<Vec<usize>>,
        found: &mut Vec<(usize, Option<usize>)>,
    ) {
        let ends = |to| self.excess(to) < 0 || sink_has_deficit && self.leads_to_sink(to);
        unvisited.retain(|rack| !rack.is_empty());
        let mut done = false;
        for &partition in &self.owned[from] {
            let other_owners = self.other_owners(partition, from);
            for rack in unvisited.iter_mut() {
                let full = |&to: &usize| {
                    !self.domains.has_rack_and_zone_capacity(other_owners.clone(), to)
                };
                if rack.first().is_none_or(full) {
                    continue;
                }
                rack.retain(|&to| {
                    let reachable = !done
                        && self.reduced_cost(partition, from, to) == 0
                        && self.domains.is_machine_free(other_owners.clone(), to);
                    if reachable {
                        found.push((to, Some(partition)));
                        done = ends(to);
                    }
                    !reachable
                });
                if done {
                    return;
                }
            }
        }
    }

    fn push_unit(&mut self, from: usize, through: Option<usize>, to: usize) {
        let Some(partition) = through else {
            if to == self.sink() {
                self.outflow[from] += 1;
            } else {
                self.outflow[to] -= 1;
            }
            return;
        };
        let row = &mut self.rows[partition];
        if let Some(owner) = row.iter_mut().find(|owner| **owner == from) {
            *owner = to;
        }
        if let Ok(at) = self.owned[from].binary_search(&partition) {
            self.owned[from].remove(at);
        }
        let at = self.owned[to].partition_point(|&other| other < partition);
        self.owned[to].insert(at, partition);
    }
}

fn trace(
    predecessors: &[Predecessor],
    source: usize,
    to: usize,
) -> Vec<(usize, Option<usize>, usize)> {
    let (mut path, mut at) = (Vec::new(), to);
    while at != source {
        let Some((from, through)) = predecessors[at] else { break };
        path.push((from, through, at));
        at = from;
    }
    path.reverse();
    path
}
