//! A text that is another one whenever something in a part of the ring is: for whoever read it before and would read it
//! again only then.
//!
//! It comes from the sums of the Merkle trees, which are no cryptographic hash: a keyed one of them leaves the cluster.

use hmac::Mac;

use super::position::Node;
use crate::id::ClusterId;
use crate::version::TokenKey;

const WORDS: &[u8] = b"kvasir part";
const STATE_BYTES: usize = 16;

/// The text for a part of the ring whose trees have this sum.
pub fn state(key: &TokenKey, cluster: ClusterId, part: Node, sum: u64) -> String {
    let mut mac = key.mac();
    mac.update(WORDS);
    mac.update(cluster.as_bytes());
    mac.update(&[part.depth]);
    mac.update(&part.index.to_be_bytes());
    mac.update(&sum.to_be_bytes());
    let bytes = mac.finalize().into_bytes();
    bytes[..STATE_BYTES].iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_sum_part_or_cluster_is_another_state() {
        let (key, cluster) = (TokenKey::new([1; 32]), ClusterId::from_bytes([2; 16]));
        let part = Node { depth: 3, index: 5 };
        let one = state(&key, cluster, part, 7);
        assert_eq!(one, state(&key, cluster, part, 7));
        assert!(one.len() == 32 && one.bytes().all(|byte| byte.is_ascii_hexdigit()));
        for other in [
            state(&key, cluster, part, 8),
            state(&key, cluster, Node { depth: 4, ..part }, 7),
            state(&key, cluster, Node { index: 4, ..part }, 7),
            state(&key, ClusterId::from_bytes([3; 16]), part, 7),
            state(&TokenKey::new([2; 32]), cluster, part, 7),
        ] {
            assert_ne!(one, other);
        }
    }
}
