//! Validates a cluster document by itself, without comparing it with the previous one.
//!
//! Size limits are checked first, so that later checks never process huge input. The table must
//! have one entry per partition, with N replica slots in every data center unless an operation is
//! changing that number. A slot's owner and its *successor*, the node that it is moving to, must be
//! members of that data center. No member may fill two slots of a partition, and at most one slot
//! of a partition may be moving. The first document must not put two replicas on one machine. Later
//! ones may, after a relocation that `crate::ring::operation::transitions` allows.

use std::collections::{BTreeMap, BTreeSet};

use super::feature_level::FeatureLevel;
use super::names::BucketName;
use super::progress::{MAX_MOVES, MAX_PROOFS, MAX_RUNNING, MoveStage, OperationProgress};
use super::record::{KEPT_OPERATIONS, OperationState};
use super::restore::MAX_RESTORES;
use super::slot::{Slot, SlotState};
use super::{Document, Mode, PartitionEntry, SealedDocument};
use crate::quorum::ConsistencyLevel;
use crate::ring::partition::{self, MAX_PARTITION_BITS};

pub const MAX_MEMBERS: usize = 2_048;
pub const MAX_DATACENTERS: usize = 16;
/// The highest replication factor (N) of a data center.
pub const MAX_REPLICATION: u32 = 16;
/// The maximum number of declared buckets. Each adds about 150 bytes to a document that is always
/// sent, stored and hashed in full.
pub const MAX_BUCKETS: usize = 1_024;
/// Longest label, cluster name or operation id, in bytes.
pub const MAX_NAME_BYTES: usize = 128;
pub const MAX_WEIGHT: u32 = 1_000_000;
pub const DOCUMENT_MAX_BYTES: usize = 16 * 1024 * 1024;

/// A document violates an invariant and is rejected as a whole.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct InvalidDocument {
    /// The location in the document, as a path of JSON field names.
    pub field: String,
    pub problem: String,
}

fn invalid(field: impl Into<String>, problem: impl Into<String>) -> InvalidDocument {
    InvalidDocument { field: field.into(), problem: problem.into() }
}

fn require(condition: bool, field: &str, problem: &str) -> Result<(), InvalidDocument> {
    if condition { Ok(()) } else { Err(invalid(field, problem)) }
}

impl SealedDocument {
    pub fn validate(&self) -> Result<(), InvalidDocument> {
        require(self.size() <= DOCUMENT_MAX_BYTES, "document", "larger than 16 MiB")?;
        Document::validate(self)
    }
}

impl Document {
    pub fn validate(&self) -> Result<(), InvalidDocument> {
        self.validate_identity()?;
        self.validate_members()?;
        self.validate_buckets()?;
        self.validate_operations()?;
        let locks = &self.restores.0;
        require(locks.len() <= MAX_RESTORES, "restores", "must have at most 16 entries")?;
        require(
            locks.keys().all(|id| *id <= self.epoch),
            "restores",
            "must not have an id above the epoch",
        )?;
        let expected = partition::count(self.partition_bits) as usize;
        if self.table.len() != expected {
            let found = self.table.len();
            return Err(invalid("table", format!("has {found} entries instead of {expected}")));
        }
        self.table
            .iter()
            .enumerate()
            .try_for_each(|(index, entry)| self.validate_entry(index, entry))?;
        self.validate_shape()?;
        self.validate_moves()
    }

    fn validate_identity(&self) -> Result<(), InvalidDocument> {
        require(!self.cluster_id.is_nil(), "clusterId", "is nil")?;
        require(is_name(&self.cluster_name), "clusterName", "must be 1 to 128 printable bytes")?;
        require(
            (FeatureLevel::UNNAMED..=FeatureLevel::LATEST).contains(&self.feature_level),
            "featureLevel",
            "is not supported by this version",
        )?;
        require(self.epoch >= 1, "epoch", "must be at least 1")?;
        require(
            self.parent_hash.is_none() == (self.epoch == 1),
            "parentHash",
            "must be absent at epoch 1 and present afterwards",
        )?;
        require(self.partition_bits <= MAX_PARTITION_BITS, "partitionBits", "must be at most 16")?;
        validate_replication(&self.replication)?;
        validate_replication(self.target_replication())
    }

    fn validate_members(&self) -> Result<(), InvalidDocument> {
        let count = self.members.len();
        require((1..=MAX_MEMBERS).contains(&count), "members", "must have 1 to 2048 entries")?;
        for (id, member) in &self.members {
            let problem = if id.is_nil() {
                "has a nil id"
            } else if self.recoveries.given_up.contains(id) {
                "was given up in a recovery, and can join only with an empty data directory"
            } else if !is_name(&member.machine) || !is_name(&member.datacenter) {
                "needs a machine and a datacenter of 1 to 128 printable bytes"
            } else if [&member.rack, &member.zone].iter().any(|l| !l.is_empty() && !is_name(l)) {
                "has a rack or zone that is not 0 to 128 printable bytes"
            } else if member.weight > MAX_WEIGHT {
                "has a weight above 1000000"
            } else {
                continue;
            };
            return Err(invalid(format!("members.{id}"), problem));
        }
        Ok(())
    }

    fn validate_buckets(&self) -> Result<(), InvalidDocument> {
        require(self.buckets.len() <= MAX_BUCKETS, "buckets", "must have at most 1024 entries")?;
        require(
            self.clears.buckets.len() <= MAX_BUCKETS,
            "clears",
            "must have at most 1024 entries",
        )?;
        require(self.clears.latest() <= self.epoch, "clears", "must not name a later epoch")?;
        let may_be_serial = |name: &BucketName| name.is_database() && self.feature_level.has_10();
        require(
            self.defaults.mode != Mode::Serial
                && self
                    .buckets
                    .iter()
                    .all(|(name, one)| one.mode != Mode::Serial || may_be_serial(name)),
            "buckets",
            "the mode serial is only for Redis databases, from feature level 10",
        )?;
        let replicas =
            self.replication.values().sum::<u32>().min(self.target_replication().values().sum());
        let all = self.buckets.values().chain([&self.defaults]);
        for settings in all {
            let reachable = |level| !matches!(level, ConsistencyLevel::Exactly(count) if count == 0 || count > replicas);
            require(
                reachable(settings.r) && reachable(settings.w),
                "buckets",
                "r and w must be reachable with the replication factor",
            )?;
            require(settings.ttl != Some(0), "buckets", "ttl must be absent or at least 1 second")?;
        }
        Ok(())
    }

    fn validate_operations(&self) -> Result<(), InvalidDocument> {
        require(
            self.operations.len() <= KEPT_OPERATIONS,
            "operations",
            "must have at most 64 entries",
        )?;
        for (id, record) in &self.operations {
            let problem = if !is_name(id) {
                "has an id that is not 1 to 128 printable bytes"
            } else if record.started == 0 || record.started > self.epoch {
                "was not started between epoch 1 and this one"
            } else if match record.is_running() {
                true => record.finished != 0,
                false => record.finished < record.started || record.finished > self.epoch,
            } {
                "was not finished between its start and this epoch"
            } else {
                match &record.state {
                    OperationState::Running(progress) => self.progress_problem(progress),
                    _ => None,
                }
                .unwrap_or_default()
            };
            if !problem.is_empty() {
                return Err(invalid(format!("operations.{id}"), problem));
            }
        }
        let running = self.operations.values().filter(|record| record.is_running()).count();
        require(running <= MAX_RUNNING, "operations", "at most 8 may run at once")?;
        require(
            self.abandoned.is_empty() || running > 0,
            "abandoned",
            "needs a running operation",
        )?;
        require(
            self.abandoned_epoch.is_none_or(|at| at <= self.epoch && self.feature_level.has_10()),
            "abandonedEpoch",
            "needs feature level 10, and cannot be above `epoch`",
        )?;
        let is_sorted = self.abandoned.is_sorted_by(|(first, _), (next, _)| first < next);
        require(is_sorted, "abandoned", "must be sorted by partition")
    }

    fn progress_problem(&self, progress: &OperationProgress) -> Option<&'static str> {
        let is_reshaping = self.reshaping().is_some();
        if progress.moves.len() > MAX_MOVES {
            return Some("has more than 65536 moves");
        }
        progress.moves.iter().find_map(|move_record| {
            if move_record.partition.k != self.partition_bits
                || self.entry(move_record.partition).is_none()
            {
                Some("moves a partition that the ring does not have")
            } else if !self.replication.contains_key(&move_record.datacenter)
                && !is_reshaping
                && !move_record.is_over()
            {
                Some("moves a slot of an unknown data center")
            } else if move_record.proofs.len() > MAX_PROOFS {
                Some("has a move with more than 1024 proofs")
            } else {
                None
            }
        })
    }

    /// Checks that every partition has its slots, or that an operation is seeing to it.
    fn validate_shape(&self) -> Result<(), InvalidDocument> {
        let Some((_, record)) = self.reshaping() else {
            let uneven = self.table.iter().position(|entry| !entry.has_shape(&self.replication));
            let problem = "has a slot count that differs from the replication factor";
            return uneven.map_or(Ok(()), |index| Err(invalid(format!("table.{index}"), problem)));
        };
        let active = record.moves().iter().filter(|planned| planned.stage == MoveStage::Moving);
        let mut recorded = Vec::from_iter(
            active.filter_map(|planned| Some((planned.partition.index, planned.resize?))),
        );
        recorded.sort_by_key(|(index, _)| *index);
        let resizing =
            (0..).zip(&self.table).filter_map(|(index, entry)| Some((index, entry.resize?)));
        require(resizing.eq(recorded), "operations", "the recorded resizes do not match the table")
    }

    /// Checks that moving slots correspond one to one to the active moves of running operations.
    fn validate_moves(&self) -> Result<(), InvalidDocument> {
        let running = self.operations.values().filter_map(|record| match &record.state {
            OperationState::Running(progress) => Some(progress),
            _ => None,
        });
        let mut recorded: Vec<_> = running
            .flat_map(|progress| &progress.moves)
            .filter(|move_record| {
                move_record.stage == MoveStage::Moving && move_record.resize.is_none()
            })
            .map(|move_record| {
                (
                    move_record.partition.index,
                    move_record.datacenter.as_str(),
                    move_record.from,
                    move_record.to,
                )
            })
            .collect();
        recorded.sort_unstable();
        let moving = (0..).zip(&self.table).filter_map(|(index, entry)| {
            let (datacenter, slot) = entry.moving()?;
            Some((index, datacenter, slot.owner, slot.state.successor()?.node))
        });
        require(
            moving.eq(recorded),
            "operations",
            "the recorded moves do not match the moving slots",
        )
    }

    fn validate_entry(&self, index: usize, entry: &PartitionEntry) -> Result<(), InvalidDocument> {
        let fail = |problem: &str| Err(invalid(format!("table.{index}"), problem));
        if entry.version == 0 || entry.version > self.epoch {
            return fail("has a version outside 1 to the epoch");
        }
        if entry.slots.is_empty() || entry.slots.values().any(Vec::is_empty) {
            return fail("has no slots, or lists a data center without any");
        }
        if let Some(resize) = entry.resize
            && (entry.moving().is_some()
                || resize
                    .node()
                    .is_some_and(|node| !entry.contains_node(node) || entry.holders().count() < 2))
        {
            return fail("has a resize that does not fit its slots");
        }
        if entry.slots.values().flatten().filter(|slot| slot.state.is_moving()).count() > 1 {
            return fail("has more than one moving slot");
        }
        for (datacenter, slots) in &entry.slots {
            let (mut owners, mut machines) = (BTreeSet::new(), BTreeSet::new());
            for slot in slots {
                self.validate_tenures(entry, slot).or_else(fail)?;
                for node in slot.named_nodes().collect::<BTreeSet<_>>() {
                    match self.members.get(&node) {
                        None => return fail("names an owner that is not a member"),
                        Some(member) if member.datacenter != *datacenter => {
                            return fail("names an owner in another data center");
                        }
                        Some(_) if !owners.insert(node) => return fail("names one owner twice"),
                        Some(member) if !machines.insert(&member.machine) && self.epoch == 1 => {
                            return fail("puts two replicas on one machine");
                        }
                        Some(_) => {}
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks the epochs (`since`) at which the slot's nodes gained it. The successor's must be
    /// later than the owner's, and neither later than the entry's version. So no slot can move at
    /// epoch 1.
    fn validate_tenures(&self, entry: &PartitionEntry, slot: &Slot) -> Result<(), &'static str> {
        if slot.since == 0 || slot.since > entry.version {
            return Err("has a slot gained outside epoch 1 to the entry's version");
        }
        let Some(successor) = slot.state.successor() else { return Ok(()) };
        if successor.since <= slot.since || successor.since > entry.version {
            return Err("has a successor whose tenure does not begin after the owner's");
        }
        let is_copy = matches!(slot.state, SlotState::Copying(_) | SlotState::Switched(_));
        if is_copy && successor.node == slot.owner {
            return Err("moves a slot from a node to itself");
        }
        Ok(())
    }
}

pub fn validate_replication(replication: &BTreeMap<String, u32>) -> Result<(), InvalidDocument> {
    let datacenters = replication.len();
    require(
        (1..=MAX_DATACENTERS).contains(&datacenters),
        "replication",
        "must list 1 to 16 data centers",
    )?;
    for (datacenter, factor) in replication {
        require(is_name(datacenter), "replication", "has an empty or overlong name")?;
        require(
            (1..=MAX_REPLICATION).contains(factor),
            "replication",
            "must be 1 to 16 replicas in each data center",
        )?;
    }
    Ok(())
}

/// 1 to 128 bytes without control characters.
fn is_name(text: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&text.len()) && !text.chars().any(char::is_control)
}
