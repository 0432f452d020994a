//! The rarely changing state of a member: its addresses, labels and boot number.
//!
//! A profile is identified by a short tag, so that member lists need not carry it. Profiles of one
//! node are ordered by (boot, nonce, revision). The random nonce only breaks ties between two
//! processes with the same node ID and boot number, which means that a volume was cloned.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::id::{ClusterId, NodeId};

pub const TEXT_MAX_BYTES: usize = 255;
/// Appended to a node's version, as semver build metadata, while its disk is full. Older releases
/// display it as part of the version.
pub const DISK_FULL_SUFFIX: &str = "+disk-full";
pub const VERSION_MAX_BYTES: usize = 64;

/// A node's addresses, each as `host:port`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    pub http: String,
    pub peer: String,
    pub admin: String,
}

/// A node's self-reported location and weight.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Labels {
    /// The physical machine. Two replicas never share one.
    pub machine: String,
    pub rack: String,
    pub zone: String,
    pub datacenter: String,
    /// The node's share of the data, relative to other nodes.
    pub weight: u32,
}

/// Orders a member's heartbeats. The larger is newer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HeartbeatVersion {
    pub boot: u64,
    /// The number of suspicions refuted in this boot.
    pub refutation: u32,
    /// Incremented every interval.
    pub counter: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// Stored on the node's volume.
    pub id: NodeId,
    /// Incremented and fsynced at every start.
    pub boot: u64,
    /// Chosen randomly at every start.
    pub nonce: u64,
    /// Incremented when the profile changes within one boot.
    pub revision: u32,
    /// Nil until the node belongs to a cluster.
    pub cluster: ClusterId,
    /// The rollback mark at boot. Member lists encode the current mark relative to it.
    pub mark_at_boot: u64,
    pub addresses: Addresses,
    pub labels: Labels,
    /// The version of the node's binary.
    pub version: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProfileError {
    #[error("a member needs a node id")]
    NilId,
    #[error("`{field}` of a member is {bytes} bytes long; the limit is {bound}")]
    TooLong { field: &'static str, bytes: usize, bound: usize },
}

/// A 6-byte hash of a whole profile. Among 4,096 profiles, a collision has a probability of about 3
/// in 10^8. The later profile would then stay unknown until one of the two changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProfileTag(pub [u8; 6]);

impl std::fmt::Debug for ProfileTag {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl Profile {
    pub fn tag(&self) -> ProfileTag {
        let mut bytes = Vec::with_capacity(256);
        bytes.extend_from_slice(self.id.as_bytes());
        bytes.extend_from_slice(self.cluster.as_bytes());
        for number in [self.boot, self.nonce, u64::from(self.revision), self.mark_at_boot] {
            bytes.extend_from_slice(&number.to_be_bytes());
        }
        bytes.extend_from_slice(&self.labels.weight.to_be_bytes());
        for (_, text, _) in self.strings() {
            bytes.extend_from_slice(&(text.len() as u64).to_be_bytes());
            bytes.extend_from_slice(text.as_bytes());
        }
        let [a, b, c, d, e, f, ..] = xxh3_64(&bytes).to_be_bytes();
        ProfileTag([a, b, c, d, e, f])
    }

    /// Returns the key that orders the profiles of one node. The larger is newer.
    pub fn sort_key(&self) -> (u64, u64, u32) {
        (self.boot, self.nonce, self.revision)
    }

    pub fn check(&self) -> Result<(), ProfileError> {
        if self.id.is_nil() {
            return Err(ProfileError::NilId);
        }
        for (field, text, bound) in self.strings() {
            if text.len() > bound {
                return Err(ProfileError::TooLong { field, bytes: text.len(), bound });
            }
        }
        Ok(())
    }

    /// Returns an upper bound of the encoded size.
    pub(super) fn size_bound(&self) -> usize {
        // 112 bytes cover the IDs, the varints (up to 10 bytes each) and the strings' 2-byte
        // lengths.
        112 + self.strings().iter().map(|(_, text, _)| text.len()).sum::<usize>()
    }

    fn strings(&self) -> [(&'static str, &str, usize); 8] {
        [
            ("http address", &self.addresses.http, TEXT_MAX_BYTES),
            ("peer address", &self.addresses.peer, TEXT_MAX_BYTES),
            ("admin address", &self.addresses.admin, TEXT_MAX_BYTES),
            ("machine", &self.labels.machine, TEXT_MAX_BYTES),
            ("rack", &self.labels.rack, TEXT_MAX_BYTES),
            ("zone", &self.labels.zone, TEXT_MAX_BYTES),
            ("datacenter", &self.labels.datacenter, TEXT_MAX_BYTES),
            ("version", &self.version, VERSION_MAX_BYTES),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile() -> Profile {
        Profile {
            id: NodeId::from_bytes([1; 16]),
            boot: 3,
            nonce: 4,
            revision: 0,
            cluster: ClusterId::nil(),
            mark_at_boot: 10,
            addresses: Addresses::default(),
            labels: Labels::default(),
            version: "0.1.0".to_owned(),
        }
    }

    #[test]
    fn profile_tag_changes_with_each_field() {
        let base = profile();
        assert_eq!(base.tag(), profile().tag());
        let mut others = vec![profile(); 6];
        others[0].boot = 4;
        others[1].addresses.http = "a".to_owned();
        others[2].addresses.peer = "a".to_owned();
        others[3].labels.weight = 1;
        others[4].cluster = ClusterId::from_bytes([1; 16]);
        others[5].revision = 1;
        let mut tags: Vec<ProfileTag> =
            others.iter().map(Profile::tag).chain([base.tag()]).collect();
        tags.sort_unstable();
        tags.dedup();
        assert_eq!(tags.len(), 7);
    }

    #[test]
    fn long_texts_and_nil_ids_are_refused() {
        let mut long = profile();
        long.labels.rack = "r".repeat(256);
        assert!(long.check().unwrap_err().to_string().contains("`rack`"));
        let mut nil = profile();
        nil.id = NodeId::nil();
        assert_eq!(nil.check(), Err(ProfileError::NilId));
    }

    #[test]
    fn heartbeats_compare_by_boot_then_refutation_then_counter() {
        let beat = |boot, refutation, counter| HeartbeatVersion { boot, refutation, counter };
        assert!(beat(2, 0, 0) > beat(1, 9, 9));
        assert!(beat(1, 1, 0) > beat(1, 0, 9));
        assert!(beat(1, 1, 2) > beat(1, 1, 1));
    }
}
