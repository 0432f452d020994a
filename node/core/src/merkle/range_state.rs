//! An opaque string that changes whenever the data in a range of the ring changes, so that a client
//! can skip rereading an unchanged range.
//!
//! It is derived from the XOR of the range's Merkle leaves (`sum`). That is not a cryptographic
//! hash, so only an HMAC of it leaves the cluster.

use hmac::Mac;

use super::position::Subtree;
use crate::id::ClusterId;
use crate::version::TokenKey;

const MAC_DOMAIN: &[u8] = b"kvasir part";
const STATE_BYTES: usize = 16;

pub fn range_state(key: &TokenKey, cluster: ClusterId, subtree: Subtree, sum: u64) -> String {
    let mut mac = key.mac();
    mac.update(MAC_DOMAIN);
    mac.update(cluster.as_bytes());
    mac.update(&[subtree.depth]);
    mac.update(&subtree.index.to_be_bytes());
    mac.update(&sum.to_be_bytes());
    let bytes = mac.finalize().into_bytes();
    hex::encode(&bytes[..STATE_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_state_depends_on_sum_subtree_cluster_and_key() {
        let (key, cluster) = (TokenKey::new([1; 32]), ClusterId::from_bytes([2; 16]));
        let subtree = Subtree { depth: 3, index: 5 };
        let base = range_state(&key, cluster, subtree, 7);
        assert_eq!(base, range_state(&key, cluster, subtree, 7));
        assert!(base.len() == 32 && base.bytes().all(|byte| byte.is_ascii_hexdigit()));
        for other in [
            range_state(&key, cluster, subtree, 8),
            range_state(&key, cluster, Subtree { depth: 4, ..subtree }, 7),
            range_state(&key, cluster, Subtree { index: 4, ..subtree }, 7),
            range_state(&key, ClusterId::from_bytes([3; 16]), subtree, 7),
            range_state(&TokenKey::new([2; 32]), cluster, subtree, 7),
        ] {
            assert_ne!(base, other);
        }
    }
}
