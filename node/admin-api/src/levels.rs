//! Groups buckets by the replicas that their plain requests need.

use std::collections::BTreeMap;

use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::{AtomicMode, BucketName, BucketSettings, Document, Mode};

use crate::text::named;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Levels {
    pub r: ConsistencyLevel,
    pub w: ConsistencyLevel,
    pub sloppy: bool,
    /// Whether every write is atomic, and so needs a majority of all owners.
    pub all_atomic: bool,
    /// See [`BucketSettings::is_exact`].
    pub exact: bool,
    /// Whether every request also needs a majority of the journal's nodes.
    pub serial: bool,
}

impl Levels {
    /// Whether ordinary writes need a majority of all owners, whatever `w` is.
    pub fn needs_majority(self) -> bool {
        self.all_atomic || self.exact || self.serial
    }
}

impl From<&BucketSettings> for Levels {
    fn from(settings: &BucketSettings) -> Self {
        let BucketSettings { r, w, sloppy, atomic, mode, .. } = settings.effective();
        let (all_atomic, serial) = (atomic == AtomicMode::All, mode == Mode::Serial);
        Self { r, w, sloppy, all_atomic, exact: settings.is_exact(), serial }
    }
}

#[derive(Debug)]
pub struct LevelGroup<'a> {
    pub levels: Levels,
    /// Whether undeclared buckets belong to it.
    pub is_default: bool,
    pub declared: Vec<&'a BucketName>,
}

impl<'a> LevelGroup<'a> {
    pub fn all(document: &'a Document) -> Vec<Self> {
        let defaults = Levels::from(&document.defaults);
        let mut groups = BTreeMap::from([(defaults, Vec::new())]);
        for (name, settings) in &document.buckets {
            groups.entry(settings.into()).or_default().push(name);
        }
        let group = |(levels, declared)| Self { levels, is_default: levels == defaults, declared };
        groups.into_iter().map(group).collect()
    }

    /// Describes groups, as in `bucket a (r=one, w=all) and undeclared buckets (r=one, w=one)`.
    pub fn describe<'b>(groups: impl IntoIterator<Item = &'b Self>) -> String
    where
        'a: 'b,
    {
        let describe = |Self { levels, is_default, declared }: &Self| {
            let buckets = match is_default {
                true if declared.is_empty() => "undeclared buckets".to_owned(),
                true => format!("{} and undeclared ones", named("bucket", declared)),
                false => named("bucket", declared),
            };
            if levels.serial {
                return format!("{buckets} (mode=serial)");
            }
            let atomic = if levels.all_atomic { ", atomic=all" } else { "" };
            let strict = if levels.exact { ", sloppy=false" } else { "" };
            format!("{buckets} (r={}, w={}{strict}{atomic})", levels.r, levels.w)
        };
        Vec::from_iter(groups.into_iter().map(describe)).join(" and ")
    }
}
