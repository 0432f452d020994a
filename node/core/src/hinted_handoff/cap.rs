//! The size limit of a fallback node's hint store. It rejects growth, but never evicts.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ByteCap {
    pub max_bytes: u64,
}

impl ByteCap {
    /// Whether an entry may change from `before` bytes (0 if new) to `after` bytes. `used` is the
    /// total, including `before`. A change that does not grow the entry is always allowed.
    pub const fn allows(self, used: u64, before: u64, after: u64) -> bool {
        after <= before || used.saturating_sub(before).saturating_add(after) <= self.max_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn byte_cap_is_never_exceeded(
            max_bytes in 0_u64..100,
            steps in prop::collection::vec((0_u8..6, 0_u64..40), 0..60),
        ) {
            let cap = ByteCap { max_bytes };
            let mut sizes: BTreeMap<u8, u64> = BTreeMap::new();
            for (key, after) in steps {
                let (total, before) = (sizes.values().sum(), sizes.get(&key).copied().unwrap_or(0));
                if cap.allows(total, before, after) {
                    sizes.insert(key, after);
                } else {
                    prop_assert!(total - before + after > max_bytes && after > before);
                }
                prop_assert!(sizes.values().sum::<u64>() <= max_bytes);
            }
        }
    }
}
