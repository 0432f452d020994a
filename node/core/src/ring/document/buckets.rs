//! Declares a bucket: turns a requested settings change into the next cluster document.
//!
//! An undeclared bucket uses the document's defaults. The first change creates its entry from the
//! defaults. Each change touches only the settings that it specifies, so changes of different
//! settings do not undo each other. Once a bucket is declared, its mode is fixed and its entry is
//! never removed, because data written under one conflict rule must not be read under another.
//!
//! Declaring is pure and idempotent: a change that is already in effect produces no document.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};

use super::check::MAX_BUCKETS;
use super::names::BucketName;
use super::{AtomicMode, BucketSettings, Document, Durability, Mode};

use crate::quorum::ConsistencyLevel;

/// The longest default TTL of a bucket: one hundred years.
pub const TTL_MAX_SECONDS: u64 = 100 * 366 * 86_400;

/// A partial update of bucket settings. Absent fields stay unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SettingsChange {
    /// Read level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub r: Option<ConsistencyLevel>,
    /// Write level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub w: Option<ConsistencyLevel>,
    /// `memory`, `periodic`, `group` or `each`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durability: Option<Durability>,
    /// Whether fallback replicas count while owners are down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sloppy: Option<bool>,
    /// The default TTL in seconds, or `null` for no expiry.
    #[serde(
        default,
        deserialize_with = "deserialize_present",
        skip_serializing_if = "Option::is_none"
    )]
    pub ttl: Option<Option<u64>>,
    /// `siblings`, `lastWriteWins`, `redis` or `serial`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,
    /// `off`, `conditional` or `all`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub atomic: Option<AtomicMode>,
}

/// Deserializes a present field as `Some`, even if it is `null`.
fn deserialize_present<'de, D: Deserializer<'de>>(
    field: D,
) -> Result<Option<Option<u64>>, D::Error> {
    Option::<u64>::deserialize(field).map(Some)
}

impl SettingsChange {
    pub fn apply_to(&self, before: &BucketSettings) -> BucketSettings {
        BucketSettings {
            r: self.r.unwrap_or(before.r),
            w: self.w.unwrap_or(before.w),
            durability: self.durability.unwrap_or(before.durability),
            sloppy: self.sloppy.unwrap_or(before.sloppy),
            ttl: self.ttl.unwrap_or(before.ttl),
            mode: self.mode.unwrap_or(before.mode),
            atomic: self.atomic.unwrap_or(before.atomic),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeclareOutcome {
    /// The document to propose.
    Child(Box<Document>),
    /// The change is already in effect.
    Unchanged,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    #[error("the mode of bucket {bucket} cannot be changed once the bucket is declared")]
    ModeFixed {
        /// The bucket's name, escaped.
        bucket: String,
        mode: Mode,
    },
    #[error(
        "the limit of {MAX_BUCKETS} declared buckets is reached: every node holds all of them in \
         the cluster document"
    )]
    TooMany,
    /// A consistency level needs more replicas than exist.
    #[error("`{field}` requires {requested} replicas, but the replication factor is {replicas}")]
    Unreachable {
        /// `r` or `w`.
        field: &'static str,
        requested: u32,
        /// Summed over all data centers.
        replicas: u32,
    },
    #[error("`ttl` is {0} seconds; it must be from 1 to {TTL_MAX_SECONDS}, or null for no expiry")]
    Ttl(u64),
    #[error("the mode `serial` is only for the buckets redis-0 to redis-15")]
    SerialIsForDatabases,
    #[error("the mode `serial` needs feature level 10. try: kvasir status")]
    SerialNeedsLevel,
}

impl BucketSettings {
    /// Whether this is a Redis database whose replies are exact or errors. One that writes at a
    /// local level has chosen to stay writable without a majority, and merges instead.
    pub fn is_exact(&self) -> bool {
        self.mode == Mode::Redis && !self.w.is_local()
    }

    /// Returns the settings that apply. An exact database counts no fallback replicas and has
    /// atomic operations, whatever is stored: Redis replies have no room for a warning. One of mode
    /// `serial` is the same, and always needs a majority of a key's owners.
    #[must_use]
    pub fn effective(&self) -> Self {
        let mut settings = self.clone();
        if self.mode == Mode::Serial {
            (settings.r, settings.w) = (ConsistencyLevel::Quorum, ConsistencyLevel::Quorum);
        }
        if self.mode == Mode::Serial || self.is_exact() {
            settings.sloppy = false;
            if self.atomic.is_off() {
                settings.atomic = AtomicMode::Conditional;
            }
        }
        settings
    }

    /// Checks the TTL, and that the consistency levels are reachable with these replication
    /// factors.
    pub fn validate(&self, replication: &BTreeMap<String, u32>) -> Result<(), BucketError> {
        let replicas = replication.values().sum();
        for (field, level) in [("r", self.r), ("w", self.w)] {
            if let ConsistencyLevel::Exactly(requested) = level
                && requested > replicas
            {
                return Err(BucketError::Unreachable { field, requested, replicas });
            }
        }
        match self.ttl {
            Some(ttl) if !(1..=TTL_MAX_SECONDS).contains(&ttl) => Err(BucketError::Ttl(ttl)),
            _ => Ok(()),
        }
    }
}

/// Builds the next cluster document, in which the bucket's entry includes `change`.
pub fn declare(
    document: &Document,
    bucket: &BucketName,
    change: &SettingsChange,
) -> Result<DeclareOutcome, BucketError> {
    let entry = document.buckets.get(bucket);
    let settings = change.apply_to(entry.unwrap_or(&document.defaults));
    if let Some(before) = entry
        && settings.mode != before.mode
    {
        return Err(BucketError::ModeFixed { bucket: bucket.to_string(), mode: before.mode });
    }
    match settings.mode {
        Mode::Serial if !bucket.is_database() => return Err(BucketError::SerialIsForDatabases),
        Mode::Serial if !document.feature_level.has_10() => {
            return Err(BucketError::SerialNeedsLevel);
        }
        _ => {}
    }
    settings.validate(&document.replication)?;
    settings.validate(document.target_replication())?;
    if entry == Some(&settings) {
        return Ok(DeclareOutcome::Unchanged);
    }
    if entry.is_none() && document.buckets.len() >= MAX_BUCKETS {
        return Err(BucketError::TooMany);
    }
    let mut child = document.child();
    child.buckets.insert(bucket.clone(), settings);
    Ok(DeclareOutcome::Child(Box::new(child)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::fixtures::cluster;
    use crate::ring::{SealedDocument, check_child};

    fn name(text: &str) -> BucketName {
        BucketName::new(text.as_bytes()).unwrap()
    }

    fn child(document: &Document, bucket: &str, change: &SettingsChange) -> Document {
        match declare(document, &name(bucket), change).unwrap() {
            DeclareOutcome::Child(child) => *child,
            DeclareOutcome::Unchanged => panic!("the change is already in effect"),
        }
    }

    fn parse_change(json: &str) -> SettingsChange {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn declare_applies_change_over_defaults() {
        let first = cluster(3, 3);
        let declared = child(&first, "b", &parse_change(r#"{"w":"all","ttl":60}"#));
        let expected =
            BucketSettings { w: ConsistencyLevel::All, ttl: Some(60), ..first.defaults.clone() };
        assert_eq!(declared.settings(b"b"), &expected);
        assert_eq!(declared.settings(b"other"), &first.defaults);
        assert!(check_child(&SealedDocument::new(first), &SealedDocument::new(declared)).is_ok());
    }

    #[test]
    fn declare_keeps_settings_that_change_omits() {
        let first = child(&cluster(3, 3), "b", &parse_change(r#"{"r":"one","ttl":60}"#));
        let second = child(&first, "b", &parse_change(r#"{"sloppy":false}"#));
        assert_eq!(second.settings(b"b").ttl, Some(60));
        assert_eq!(second.settings(b"b").r, ConsistencyLevel::One);
        let third = child(&second, "b", &parse_change(r#"{"ttl":null}"#));
        assert_eq!(third.settings(b"b").ttl, None, "null is a value, absent is not");
        assert!(check_child(&SealedDocument::new(second), &SealedDocument::new(third)).is_ok());
    }

    #[test]
    fn redis_database_is_strict_and_atomic_unless_it_writes_at_a_local_level() {
        for (json, sloppy, atomic) in [
            (r#"{"mode":"redis"}"#, false, AtomicMode::Conditional),
            (r#"{"mode":"redis","w":"one","atomic":"all"}"#, false, AtomicMode::All),
            (r#"{"mode":"redis","r":"local_quorum"}"#, false, AtomicMode::Conditional),
            (r#"{"mode":"redis","w":"local_quorum"}"#, true, AtomicMode::Off),
            (r#"{"mode":"lastWriteWins"}"#, true, AtomicMode::Off),
        ] {
            let settings = parse_change(json).apply_to(&BucketSettings::default()).effective();
            assert_eq!((settings.sloppy, settings.atomic), (sloppy, atomic), "{json}");
        }
    }

    #[test]
    fn declare_is_idempotent() {
        let empty = SettingsChange::default();
        let first = child(&cluster(3, 3), "b", &empty);
        assert_eq!(first.buckets.len(), 1, "an empty change declares");
        for again in [empty, parse_change(r#"{"mode":"siblings","durability":"group"}"#)] {
            assert_eq!(declare(&first, &name("b"), &again), Ok(DeclareOutcome::Unchanged));
        }
    }

    #[test]
    fn declare_fixes_the_mode() {
        let last_write_wins = parse_change(r#"{"mode":"lastWriteWins"}"#);
        let first = child(&cluster(3, 3), "b", &last_write_wins);
        assert_eq!(declare(&first, &name("b"), &last_write_wins), Ok(DeclareOutcome::Unchanged));
        let back = declare(&first, &name("b"), &parse_change(r#"{"mode":"siblings"}"#));
        let fixed = BucketError::ModeFixed { bucket: "b".into(), mode: Mode::LastWriteWins };
        assert_eq!(back, Err(fixed));
    }

    #[test]
    fn declare_rejects_unreachable_level_and_invalid_ttl() {
        let first = cluster(3, 3);
        for (json, refused) in [
            (r#"{"r":"4"}"#, BucketError::Unreachable { field: "r", requested: 4, replicas: 3 }),
            (r#"{"w":"9"}"#, BucketError::Unreachable { field: "w", requested: 9, replicas: 3 }),
            (r#"{"ttl":0}"#, BucketError::Ttl(0)),
            (r#"{"ttl":18446744073709551615}"#, BucketError::Ttl(u64::MAX)),
        ] {
            assert_eq!(declare(&first, &name("b"), &parse_change(json)), Err(refused), "{json}");
        }
        let edge = parse_change(&format!(r#"{{"r":"3","ttl":{TTL_MAX_SECONDS}}}"#));
        let declared = child(&first, "b", &edge);
        assert!(check_child(&SealedDocument::new(first), &SealedDocument::new(declared)).is_ok());
    }

    #[test]
    fn unknown_settings_and_wrong_types_are_errors() {
        for json in [
            r#"{"n":3}"#,
            r#"{"R":"one"}"#,
            r#"{"r":"most"}"#,
            r#"{"r":"0"}"#,
            r#"{"ttl":"60s"}"#,
            r#"{"ttl":-1}"#,
            r#"{"sloppy":"yes"}"#,
            r#"{"mode":"last"}"#,
            r#"{"r":"one","r":"all"}"#,
        ] {
            assert!(serde_json::from_str::<SettingsChange>(json).is_err(), "{json}");
        }
    }

    #[test]
    fn declare_enforces_bucket_limit() {
        let mut full = cluster(3, 3);
        for number in 0..MAX_BUCKETS {
            full.buckets.insert(name(&format!("b{number}")), full.defaults.clone());
        }
        assert_eq!(full.validate(), Ok(()));
        let change = parse_change(r#"{"ttl":1}"#);
        assert_eq!(declare(&full, &name("one-more"), &change), Err(BucketError::TooMany));
        assert_eq!(child(&full, "b7", &change).settings(b"b7").ttl, Some(1));
    }
}
