//! What nodes of other versions know, while a cluster is updated node by node.

/// Whether a node of this version knows what 0.2 brought: the mode `redis`, and frames of several keys.
pub(super) fn speaks_0_2(version: &str) -> bool {
    is_from(version, 2)
}

/// Whether it knows what 0.3 brought: increments, fields and members under a key.
pub(super) fn speaks_0_3(version: &str) -> bool {
    is_from(version, 3)
}

/// Whether it knows what 0.4 brought: lists of all buckets.
pub(super) fn speaks_0_4(version: &str) -> bool {
    is_from(version, 4)
}

/// Whether it knows what 0.5 brought: digests by a keyed hash.
pub(super) fn speaks_0_5(version: &str) -> bool {
    is_from(version, 5)
}

/// Whether it knows what 0.6 brought: reads that compare the leaves of the Merkle trees.
pub(super) fn speaks_0_6(version: &str) -> bool {
    is_from(version, 6)
}

fn is_from(version: &str, minor: u32) -> bool {
    let mut numbers = version.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    (numbers.next(), numbers.next()) >= (Some(0), Some(minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_version_brought_is_known_from_then_on() {
        for (version, knows) in [
            ("0.1.0", [false; 5]),
            ("0.1.9+disk-full", [false; 5]),
            ("", [false; 5]),
            ("0.2.0", [true, false, false, false, false]),
            ("0.3.0+disk-full", [true, true, false, false, false]),
            ("0.4.0", [true, true, true, false, false]),
            ("0.5.0", [true, true, true, true, false]),
            ("0.6.0", [true; 5]),
            ("1.0.0", [true; 5]),
        ] {
            let told = [speaks_0_2, speaks_0_3, speaks_0_4, speaks_0_5, speaks_0_6]
                .map(|speaks| speaks(version));
            assert_eq!(told, knows, "{version}");
        }
        assert!(speaks_0_6(env!("CARGO_PKG_VERSION")));
    }
}
