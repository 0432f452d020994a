//! Reduces each node's number of *partners* (nodes that it shares a partition with) without adding
//! moves.
//!
//! `flow` finds one of many partition tables with the fewest moves, regardless of which nodes end
//! up sharing partitions. This module improves it by hill climbing, with steps that preserve the
//! number of moves, the placement rules and each node's share:
//! - A new owner takes a different partition, from the same node or from another that is above its
//!   minimum share, and the first partition stays where it was.
//! - Two new owners swap partitions.
//! - Another node that is below its maximum share takes the replica instead of the new owner.
//!
//! A step is tried if an owner of the partition has more partners than the target. It is kept if it
//! reduces the partners above the target or, failing that, leaves them equal and reduces the total.
//! Attempts are bounded and use a fixed seed, so planning is fast and deterministic.

use super::failure_domains::{FailureDomains, PlanWarning};
use super::flow::Row;
use super::partners::{self, Partners};
use super::random::SplitMix64;

/// A round tries steps for every new owner.
const ROUNDS: usize = 8;
/// Maximum attempts per new owner and round.
const TRIES: usize = 1_000;
/// Maximum attempts in total.
const BUDGET: usize = 300_000;

pub(super) struct ScatterOptimizer<'a> {
    domains: &'a FailureDomains<'a>,
    current: &'a [Row],
    bounds: &'a [(usize, usize)],
    rows: Vec<Row>,
    owned: Vec<Vec<usize>>,
    partners: Partners,
    target_partners: usize,
    rng: SplitMix64,
}

#[derive(Clone, Copy)]
struct Reassignment {
    partition: usize,
    from: usize,
    to: usize,
}

impl<'a> ScatterOptimizer<'a> {
    /// Starts from `rows`, the table planned from `current`. `bounds` holds the minimum and maximum
    /// number of partitions for each node that may own any.
    pub fn new(
        domains: &'a FailureDomains<'a>,
        current: &'a [Row],
        bounds: &'a [(usize, usize)],
        rows: Vec<Row>,
    ) -> Self {
        let mut owned = vec![Vec::new(); domains.nodes.len()];
        for (partition, row) in rows.iter().enumerate() {
            row.iter().for_each(|&node| owned[node].push(partition));
        }
        let partners = Partners::from_rows(domains.nodes.len(), rows.iter().map(|row| &row[..]));
        let (target_partners, rng) =
            (partners::target_count(domains.replicas), SplitMix64::new(rows.len() as u64));
        Self { domains, current, bounds, rows, owned, partners, target_partners, rng }
    }

    /// Returns the best table found, with a warning if a node still has too many partners.
    pub fn optimize(mut self) -> (Vec<Row>, Option<PlanWarning>) {
        let added =
            |(row, old): (&Row, &Row)| row.iter().filter(|node| !old.contains(node)).count();
        let new_owners: usize = self.rows.iter().zip(self.current).map(added).sum();
        let tries = (BUDGET / ROUNDS / new_owners.max(1)).clamp(1, TRIES);
        for _ in 0..ROUNDS {
            if !self.round(tries) {
                break;
            }
        }
        let most = (0..self.domains.owners).max_by_key(|&node| self.partners.count(node));
        let scattered = most.filter(|&node| self.partners.count(node) > self.target_partners);
        let warning = scattered.map(|node| PlanWarning::Scattered {
            datacenter: self.domains.datacenter.to_owned(),
            node: self.domains.nodes[node].id,
            partners: self.partners.count(node),
            target: self.target_partners,
        });
        (self.rows, warning)
    }

    /// Tries steps for every new owner, and returns whether any was kept.
    fn round(&mut self, tries: usize) -> bool {
        let mut improved = false;
        for partition in 0..self.rows.len() {
            for at in 0..self.rows[partition].len() {
                for attempt in 0..tries {
                    let node = self.rows[partition][at];
                    let crowded = self.rows[partition]
                        .iter()
                        .any(|&n| self.partners.count(n) > self.target_partners);
                    if self.current[partition].contains(&node) || !crowded {
                        break;
                    }
                    improved |= if attempt % 2 == 0 {
                        self.try_other_partition(partition, node)
                    } else {
                        self.try_other_node(partition, node)
                    };
                }
            }
        }
        improved
    }

    fn random_partner(&mut self, node: usize) -> Option<usize> {
        let count = self.partners.count(node).max(1);
        let at = self.rng.below(count);
        self.partners.partners_of(node).nth(at)
    }

    /// Tries giving the new owner `node` a partition of one of its partners instead of `first`.
    fn try_other_partition(&mut self, first: usize, node: usize) -> bool {
        let Some(partner) = self.random_partner(node) else { return false };
        let at = self.rng.below(self.owned[partner].len());
        let second = self.owned[partner][at];
        let at = self.rng.below(self.rows[second].len());
        let donor = self.rows[second][at];
        let has_node = |row: &[usize]| row.contains(&node);
        if donor == partner || has_node(&self.rows[second]) || has_node(&self.current[second]) {
            return false;
        }
        let restored = if self.current[second].contains(&donor) {
            let removed: Vec<usize> = self.removed_owners(first);
            if removed.is_empty() {
                return false;
            }
            let restored = removed[self.rng.below(removed.len())];
            if restored != donor && !(self.has_room(restored) && self.can_give_up(donor)) {
                return false;
            }
            restored
        } else {
            donor
        };
        if self.rows[first].contains(&restored) {
            return false;
        }
        let changes = [
            Reassignment { partition: first, from: node, to: restored },
            Reassignment { partition: second, from: donor, to: node },
        ];
        self.try_reassignments(&changes)
    }

    /// Tries giving the replica of the new owner `node` to a partner of another owner.
    fn try_other_node(&mut self, partition: usize, node: usize) -> bool {
        let at = self.rng.below(self.rows[partition].len());
        let co_owner = self.rows[partition][at];
        let Some(other) = self.random_partner(co_owner) else { return false };
        let stays =
            self.rows[partition].contains(&other) || self.current[partition].contains(&other);
        if co_owner == node || stays || !self.has_room(other) || !self.can_give_up(node) {
            return false;
        }
        self.try_reassignments(&[Reassignment { partition, from: node, to: other }])
    }

    /// Returns the current owners that the plan removes from the partition.
    fn removed_owners(&self, partition: usize) -> Vec<usize> {
        let row = &self.rows[partition];
        self.current[partition].iter().copied().filter(|owner| !row.contains(owner)).collect()
    }

    fn has_room(&self, node: usize) -> bool {
        self.bounds.get(node).is_some_and(|&(_, high)| self.owned[node].len() < high)
    }

    fn can_give_up(&self, node: usize) -> bool {
        self.bounds.get(node).is_none_or(|&(low, _)| self.owned[node].len() > low)
    }

    /// Sums, over `nodes`, the partners above the target and all partners.
    fn cost(&self, nodes: &[usize]) -> (usize, usize) {
        let counts = nodes.iter().map(|&node| self.partners.count(node));
        counts.fold((0, 0), |(beyond, all), count| {
            (beyond + count.saturating_sub(self.target_partners), all + count)
        })
    }

    /// Applies the changes if they meet every rule, and keeps them if they lower the cost.
    fn try_reassignments(&mut self, changes: &[Reassignment]) -> bool {
        for change in changes {
            let others = self.rows[change.partition].iter().copied().filter(|&n| n != change.from);
            if !self.domains.can_place(others, change.to) {
                return false;
            }
        }
        let mut touched: Vec<usize> = changes
            .iter()
            .flat_map(|change| self.rows[change.partition].iter().copied().chain([change.to]))
            .collect();
        touched.sort_unstable();
        touched.dedup();
        let before = self.cost(&touched);
        changes.iter().for_each(|change| self.reassign(*change));
        if self.cost(&touched) < before {
            return true;
        }
        for change in changes.iter().rev() {
            self.reassign(Reassignment {
                partition: change.partition,
                from: change.to,
                to: change.from,
            });
        }
        false
    }

    fn reassign(&mut self, Reassignment { partition, from, to }: Reassignment) {
        let row = &mut self.rows[partition];
        if let Some(at) = row.iter().position(|&owner| owner == from) {
            self.partners.replace(row, at, to);
        }
        if let Ok(at) = self.owned[from].binary_search(&partition) {
            self.owned[from].remove(at);
        }
        let at = self.owned[to].partition_point(|&other| other < partition);
        self.owned[to].insert(at, partition);
    }
}
