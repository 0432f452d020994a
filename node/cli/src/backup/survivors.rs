//! A backup with `-r one`, made while some partitions have lost a majority of their owners.
//!
//! Each partition is read from all of its owners that were up when the backup began (its
//! survivors), since any of them may be the only one with an acknowledged write. If a survivor goes
//! down later, the backup fails, so that a transient fault is never mistaken for a loss.

use serde::{Deserialize, Serialize};

/// Maximum number of partition ranges listed in a warning.
const RANGES_MAX: usize = 12;

/// How many owners of each partition were up. Empty for a backup that was read at a quorum.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survivors(pub Vec<u32>);

impl Survivors {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the owners that the backup reads are up. `owners_up` is the cluster's current count,
    /// which is empty while every partition has a majority.
    pub fn are_all_up(&self, owners_up: &[u32]) -> bool {
        owners_up.is_empty() || self.0 == owners_up
    }

    /// Returns the fewest parts into which the ring can be split so that none spans two partitions.
    pub fn min_parts(&self) -> u32 {
        self.0.len().max(1) as u32
    }

    /// Returns the read level for one part of the ring, or `None` if its partition has no survivor.
    pub fn level(&self, part: u32, parts: u32) -> Option<String> {
        let partition = u64::from(part) * self.0.len() as u64 / u64::from(parts);
        match self.0.get(partition as usize) {
            None => Some("quorum".to_owned()),
            Some(0) => None,
            Some(owners) => Some(owners.to_string()),
        }
    }

    /// Returns warnings about data that the backup may lack, shown on both backup and restore.
    pub fn warnings(&self) -> Vec<String> {
        let stale = "this backup was read without a quorum: recent writes may be missing, and \
                     recently deleted keys may be present";
        let mut warnings = Vec::from_iter((!self.is_empty()).then(|| stale.to_owned()));
        let lost = Vec::from_iter((0..self.0.len()).filter(|partition| self.0[*partition] == 0));
        if lost.is_empty() {
            return warnings;
        }
        let ranges =
            lost.chunk_by(|previous, next| previous + 1 == *next).map(|range| match range {
                [first, .., last] => format!("{first}-{last}"),
                _ => range[0].to_string(),
            });
        let mut ranges = Vec::from_iter(ranges.take(RANGES_MAX + 1));
        if let Some(surplus) = ranges.get_mut(RANGES_MAX) {
            *surplus = "and the others that have 0 in the manifest's `survivors`".to_owned();
        }
        warnings.push(format!(
            "{} of {} partitions had no replica left, so their keys are not in this backup: {}",
            lost.len(),
            self.0.len(),
            ranges.join(", ")
        ));
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_level_includes_every_surviving_owner() {
        let levels = Vec::from_iter((0..8).map(|part| Survivors(vec![2, 0, 1, 3]).level(part, 8)));
        let levels = Vec::from_iter(levels.iter().map(|level| level.as_deref().unwrap_or("-")));
        assert_eq!(levels, ["2", "2", "-", "-", "1", "1", "3", "3"]);
        assert_eq!(Survivors::default().level(5, 8).as_deref(), Some("quorum"));
    }

    #[test]
    fn warnings_name_the_lost_partitions_within_a_bound() {
        assert!(Survivors::default().warnings().is_empty());
        assert_eq!(Survivors(vec![1, 2]).warnings().len(), 1);
        let lost = Survivors(vec![0, 0, 0, 1, 0, 1, 1, 1]).warnings().remove(1);
        assert!(lost.starts_with("4 of 8 partitions") && lost.ends_with(": 0-2, 4"), "{lost}");
        let many = Survivors([0, 1].repeat(32_768)).warnings().remove(1);
        assert!(many.len() < 250 && many.contains("manifest"), "{many}");
    }
}
