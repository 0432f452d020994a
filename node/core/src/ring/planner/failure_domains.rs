//! Failure domains of a data center (zones, racks, machines): how many replicas of a partition each
//! may hold (its *cap*), and each node's weighted *share* of all replicas.
//!
//! Replicas of a partition must be on distinct machines and within the cap of each rack and zone.
//! The caps are the strictest that still fit all replicas: one, given enough racks and zones.
//! Shares are proportional to weight. A domain that reaches its cap leaves the remainder to the
//! others (water-filling), from zones down to nodes, so some partition table always realises the
//! shares.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;
use crate::ring::document::member::Member;

/// A placement goal that the cluster's topology does not allow. The plan is still usable.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum PlanWarning {
    #[error("data center {datacenter}: up to {replicas} replicas of a partition share a zone")]
    SharedZone {
        datacenter: String,
        /// The most replicas of one partition in one zone.
        replicas: u32,
    },
    #[error("data center {datacenter}: up to {replicas} replicas of a partition share a rack")]
    SharedRack {
        datacenter: String,
        /// The most replicas of one partition in one rack.
        replicas: u32,
    },
    /// A failure domain's limit is below its share by weight. Its nodes get less than their share,
    /// and all others more.
    #[error(
        "data center {datacenter}: placement rules limit {kind} {name} to {capacity} of the \
         {wanted} replicas that its weight calls for"
    )]
    Full {
        datacenter: String,
        kind: DomainKind,
        name: String,
        /// The partition replicas that its weight calls for, rounded up.
        wanted: u64,
        /// Partition replicas that it can hold.
        capacity: u64,
    },
    /// A node shares partitions with more nodes than the target, which makes it likelier that
    /// simultaneous failures take out a quorum.
    #[error(
        "data center {datacenter}: node {node} shares partitions with {partners} others, more than {target}"
    )]
    Scattered { datacenter: String, node: NodeId, partners: usize, target: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DomainKind {
    Node,
    Machine,
    Rack,
    Zone,
}

impl std::fmt::Display for DomainKind {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self {
            Self::Node => "node",
            Self::Machine => "machine",
            Self::Rack => "rack",
            Self::Zone => "zone",
        })
    }
}

/// A data center has fewer machines than replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InsufficientMachines {
    /// The number of machines that may own partitions.
    pub machines: usize,
}

/// A node, with the indexes of its failure domains.
#[derive(Clone, Debug)]
pub(crate) struct NodeLocation {
    pub id: NodeId,
    pub weight: u64,
    pub zone: usize,
    pub rack: usize,
    pub machine: usize,
}

/// The nodes of one data center, and the replica limits of its failure domains.
pub(crate) struct FailureDomains<'a> {
    pub datacenter: &'a str,
    /// First the nodes that may own partitions, by zone, rack, machine and ID, then the rest.
    pub nodes: Vec<NodeLocation>,
    /// The number of nodes that may own partitions.
    pub owners: usize,
    pub partitions: usize,
    pub replicas: u32,
    pub zone_cap: u32,
    pub rack_cap: u32,
    zones_named: bool,
    racks_named: bool,
    machine_names: Vec<&'a str>,
    rack_names: Vec<(&'a str, &'a str)>,
    zone_names: Vec<&'a str>,
}

/// Assigns consecutive indexes to names.
struct NameInterner<'a>(BTreeMap<(&'a str, &'a str), usize>);

impl<'a> NameInterner<'a> {
    fn new() -> Self {
        Self(BTreeMap::new())
    }

    fn intern(&mut self, name: (&'a str, &'a str)) -> usize {
        let next = self.0.len();
        *self.0.entry(name).or_insert(next)
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn names(&self) -> Vec<(&'a str, &'a str)> {
        let mut names = vec![("", ""); self.0.len()];
        self.0.iter().for_each(|(name, &number)| names[number] = *name);
        names
    }
}

impl<'a> FailureDomains<'a> {
    /// Nodes of weight 0 and those in `leaving` come last and get no share.
    pub fn new(
        members: &'a BTreeMap<NodeId, Member>,
        leaving: &BTreeSet<NodeId>,
        datacenter: &'a str,
        replicas: u32,
        partitions: usize,
    ) -> Result<Self, InsufficientMachines> {
        let local = members.iter().filter(|(_, member)| member.datacenter == datacenter);
        let (mut owners, mut others): (Vec<_>, Vec<_>) =
            local.partition(|(id, member)| member.weight > 0 && !leaving.contains(id));
        // A machine is one failure domain even when its nodes disagree about its rack.
        let mut machine_location = BTreeMap::new();
        for (_, member) in owners.iter().chain(&others) {
            machine_location.entry(&*member.machine).or_insert((&*member.zone, &*member.rack));
        }
        let order =
            |(id, m): &(&NodeId, &'a Member)| (machine_location[&*m.machine], &m.machine, **id);
        owners.sort_by_key(order);
        others.sort_by_key(order);
        let (mut zones, mut racks, mut machines) =
            (NameInterner::new(), NameInterner::new(), NameInterner::new());
        let mut number = |is_owner: bool, (id, member): &(&NodeId, &'a Member)| {
            let (zone, rack) = machine_location[&*member.machine];
            NodeLocation {
                id: **id,
                weight: if is_owner { u64::from(member.weight) } else { 0 },
                zone: zones.intern((zone, "")),
                rack: racks.intern((zone, rack)),
                machine: machines.intern((&member.machine, "")),
            }
        };
        let mut nodes: Vec<_> = owners.iter().map(|node| number(true, node)).collect();
        let domain_counts = nodes.iter().fold((0, 0, 0), |most, location| {
            (
                most.0.max(location.zone + 1),
                most.1.max(location.rack + 1),
                most.2.max(location.machine + 1),
            )
        });
        if domain_counts.2 < replicas as usize || replicas == 0 {
            return Err(InsufficientMachines { machines: domain_counts.2 });
        }
        nodes.extend(others.iter().map(|node| number(false, node)));
        let named = |name: fn(&Member) -> &str| owners.iter().any(|(_, m)| !name(m).is_empty());
        let mut domains = Self {
            datacenter,
            nodes,
            owners: owners.len(),
            partitions,
            replicas,
            zone_cap: replicas,
            rack_cap: replicas,
            zones_named: named(|member| &member.zone),
            racks_named: named(|member| &member.rack),
            machine_names: machines.names().into_iter().map(|(name, _)| name).collect(),
            rack_names: racks.names(),
            zone_names: zones.names().into_iter().map(|(name, _)| name).collect(),
        };
        assert!(machines.len() >= domain_counts.2);
        domains.choose_caps(domain_counts.0, domain_counts.1);
        Ok(domains)
    }

    /// Chooses the strictest caps that still fit all replicas, giving priority to zones.
    fn choose_caps(&mut self, zones: usize, racks: usize) {
        let least = |domains: usize| self.replicas.div_ceil(domains as u32);
        let (first_zone, first_rack) = (least(zones), least(racks));
        for zone_cap in first_zone..=self.replicas {
            for rack_cap in first_rack..=zone_cap {
                (self.zone_cap, self.rack_cap) = (zone_cap, rack_cap);
                if self.tree().capacity >= u64::from(self.replicas) {
                    return;
                }
            }
        }
        (self.zone_cap, self.rack_cap) = (self.replicas, self.replicas);
    }

    pub fn warnings(&self) -> Vec<PlanWarning> {
        let mut warnings = Vec::new();
        let datacenter = || self.datacenter.to_owned();
        if self.zones_named && self.zone_cap > 1 {
            let replicas = self.zone_cap;
            warnings.push(PlanWarning::SharedZone { datacenter: datacenter(), replicas });
        }
        if self.racks_named && self.rack_cap > 1 {
            let replicas = self.rack_cap;
            warnings.push(PlanWarning::SharedRack { datacenter: datacenter(), replicas });
        }
        warnings
    }

    /// Builds the tree of zones, racks, machines and nodes, with their weights and capacities.
    fn tree(&self) -> DomainTree {
        let all: Vec<usize> = (0..self.owners).collect();
        let by_zone = DomainLevel {
            key: |location| location.zone,
            cap: self.zone_cap,
            kind: DomainKind::Zone,
        };
        let by_rack = DomainLevel {
            key: |location| location.rack,
            cap: self.rack_cap,
            kind: DomainKind::Rack,
        };
        let by_machine =
            DomainLevel { key: |location| location.machine, cap: 1, kind: DomainKind::Machine };
        let by_node = DomainLevel { key: |_| 0, cap: 1, kind: DomainKind::Node };
        let levels = [by_zone, by_rack, by_machine, by_node];
        DomainTree::build(&self.nodes, &all, self.replicas, (DomainKind::Zone, &levels))
    }

    /// Returns each owner's share in units of 2^-32 replicas, and a warning for each full domain.
    pub fn shares(&self) -> (Vec<u64>, Vec<PlanWarning>) {
        let mut allocation = ShareAllocation { shares: vec![0; self.owners], full: Vec::new() };
        let unit = (self.partitions as u64) << 32;
        self.tree().distribute(u64::from(self.replicas) * unit, unit, &mut allocation);
        let warnings = allocation.full.iter().map(|full| PlanWarning::Full {
            datacenter: self.datacenter.to_owned(),
            kind: full.kind,
            name: self.name(full.kind, full.node),
            wanted: full.wanted.div_ceil(1 << 32),
            capacity: full.capacity >> 32,
        });
        let warnings = warnings.collect();
        (allocation.shares, warnings)
    }

    pub fn name(&self, kind: DomainKind, node: usize) -> String {
        let location = &self.nodes[node];
        match kind {
            DomainKind::Node => location.id.to_string(),
            DomainKind::Machine => self.machine_names[location.machine].to_owned(),
            DomainKind::Rack => self.rack_names[location.rack].1.to_owned(),
            DomainKind::Zone => self.zone_names[location.zone].to_owned(),
        }
    }

    /// Whether `node` may hold a replica of a partition whose other replicas are on `others`.
    pub fn can_place(&self, others: impl Iterator<Item = usize> + Clone, node: usize) -> bool {
        self.is_machine_free(others.clone(), node) && self.has_rack_and_zone_capacity(others, node)
    }

    pub fn is_machine_free(&self, mut others: impl Iterator<Item = usize>, node: usize) -> bool {
        let machine = self.nodes[node].machine;
        others.all(|other| self.nodes.get(other).is_none_or(|other| other.machine != machine))
    }

    pub fn has_rack_and_zone_capacity(
        &self,
        others: impl Iterator<Item = usize>,
        node: usize,
    ) -> bool {
        let location = &self.nodes[node];
        let (mut zone, mut rack) = (1, 1);
        for other in others.filter_map(|other| self.nodes.get(other)) {
            zone += u32::from(other.zone == location.zone);
            rack += u32::from(other.rack == location.rack);
        }
        zone <= self.zone_cap && rack <= self.rack_cap
    }

    /// Returns the nodes that may own partitions, grouped by rack.
    pub fn racks(&self) -> impl Iterator<Item = Vec<usize>> {
        let numbered: Vec<usize> = (0..self.owners).collect();
        let same = |&a: &usize, &b: &usize| self.nodes[a].rack == self.nodes[b].rack;
        numbered.chunk_by(same).map(<[usize]>::to_vec).collect::<Vec<_>>().into_iter()
    }
}

/// How nodes are grouped at one depth of the tree, and the cap of each group.
#[derive(Clone, Copy)]
struct DomainLevel {
    key: fn(&NodeLocation) -> usize,
    cap: u32,
    kind: DomainKind,
}

/// A failure domain and its subdomains.
struct DomainTree {
    kind: DomainKind,
    /// The domain's first node, from which its name is looked up.
    first: usize,
    weight: u64,
    /// The number of replicas of one partition that the domain can hold.
    capacity: u64,
    /// Empty for a node.
    children: Vec<DomainTree>,
}

struct ShareAllocation {
    shares: Vec<u64>,
    full: Vec<FullDomain>,
}

struct FullDomain {
    kind: DomainKind,
    node: usize,
    wanted: u64,
    capacity: u64,
}

impl DomainTree {
    fn build(
        nodes: &[NodeLocation],
        members: &[usize],
        cap: u32,
        (kind, levels): (DomainKind, &[DomainLevel]),
    ) -> Self {
        let weight = members.iter().map(|&node| nodes[node].weight).sum();
        let (first, cap) = (members.first().copied().unwrap_or(0), u64::from(cap));
        let [level, deeper @ ..] = levels else {
            return Self { kind, first, weight, capacity: cap, children: Vec::new() };
        };
        let groups: Vec<&[usize]> = if deeper.is_empty() {
            members.chunks(1).collect()
        } else {
            members.chunk_by(|&a, &b| (level.key)(&nodes[a]) == (level.key)(&nodes[b])).collect()
        };
        let build_child = |group| Self::build(nodes, group, level.cap, (level.kind, deeper));
        let children: Vec<_> = groups.into_iter().map(build_child).collect();
        let total_capacity = children.iter().map(|domain| domain.capacity).sum::<u64>();
        Self { kind, first, weight, capacity: cap.min(total_capacity), children }
    }

    /// Divides `share` among the subdomains by weight, up to their capacities. The excess of a full
    /// domain goes to the others. `unit` is the share that equals one replica of every partition.
    fn distribute(&self, share: u64, unit: u64, allocation: &mut ShareAllocation) {
        if self.children.is_empty() {
            allocation.shares[self.first] = share;
            return;
        }
        let mut full = vec![false; self.children.len()];
        let (mut left, mut weight) = (share, self.weight);
        loop {
            let (before, weight_before) = (left, weight);
            for (domain, full) in self.children.iter().zip(&mut full).filter(|(_, full)| !**full) {
                let (wanted, capacity) = (
                    portion(u128::from(before), domain.weight, weight_before),
                    domain.capacity * unit,
                );
                if wanted < capacity {
                    continue;
                }
                if wanted > capacity {
                    allocation.full.push(FullDomain {
                        kind: domain.kind,
                        node: domain.first,
                        wanted,
                        capacity,
                    });
                }
                *full = true;
                left -= capacity;
                weight -= domain.weight;
            }
            if before == left {
                break;
            }
        }
        let (mut weight_so_far, mut assigned) = (0, 0);
        for (domain, full) in self.children.iter().zip(full) {
            let child_share = if full {
                domain.capacity * unit
            } else {
                // Use prefix sums, so that rounding errors do not accumulate.
                weight_so_far += domain.weight;
                let prefix_share = portion(u128::from(left), weight_so_far, weight);
                let child_share = (prefix_share - assigned).min(domain.capacity * unit);
                assigned += child_share;
                child_share
            };
            domain.distribute(child_share, unit, allocation);
        }
    }
}

fn portion(total: u128, weight: u64, total_weight: u64) -> u64 {
    (total * u128::from(weight) / u128::from(total_weight.max(1))) as u64
}
