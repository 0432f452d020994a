//! The feature level: which stored formats and peer messages a cluster may use.
//!
//! Level N has those of version 0.N. Code that writes a format or sends a message of level N must
//! first find at least N in the cluster document. The level rises only after every member has
//! confirmed it, and never falls.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(pub u8);

impl FeatureLevel {
    /// The level of a stored document that names none. It is part of that document's hash, so it
    /// never changes. No request is served at this level.
    pub const UNNAMED: Self = Self(8);
    /// The lowest level at which this build serves, and which its peers must support.
    pub const OLDEST: Self = Self(9);
    /// The highest level that this build supports.
    pub const LATEST: Self = Self(10);

    pub fn is_unnamed(&self) -> bool {
        *self == Self::UNNAMED
    }

    /// Whether the formats and messages of version 0.10 may be used.
    pub fn has_10(&self) -> bool {
        self.0 >= 10
    }

    /// Returns the highest level that this build and all these nodes allow. A node that has not
    /// responded (`None`) may run any version that this build talks to.
    pub fn confirmed_by(nodes: impl IntoIterator<Item = Option<LevelSupport>>) -> Self {
        let allowed =
            nodes.into_iter().map(|node| node.map_or(Self::OLDEST, LevelSupport::allowed));
        allowed.min().unwrap_or(Self::OLDEST).min(Self::LATEST)
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::UNNAMED
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// The levels that one node confirms. It is constant for the life of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelSupport {
    /// The highest level of its binary.
    pub supported: FeatureLevel,
    /// Its `node.feature_level_max`. This prevents a raise, but does not undo one.
    pub held: Option<FeatureLevel>,
}

impl LevelSupport {
    pub fn allowed(self) -> FeatureLevel {
        self.held.map_or(self.supported, |held| held.min(self.supported))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_is_confirmed_only_if_every_node_allows_it() {
        let node = |supported, held: Option<u8>| {
            Some(LevelSupport { supported: FeatureLevel(supported), held: held.map(FeatureLevel) })
        };
        for other in [node(8, None), node(9, Some(8)), node(8, Some(9))] {
            assert_eq!(FeatureLevel::confirmed_by([node(9, None), other]), FeatureLevel(8));
        }
        assert_eq!(FeatureLevel::confirmed_by([node(10, None), None]), FeatureLevel(9));
        assert_eq!(FeatureLevel::confirmed_by([node(9, Some(9)), node(10, None)]), FeatureLevel(9));
        assert_eq!(FeatureLevel::confirmed_by([node(200, None)]), FeatureLevel::LATEST);
    }
}
