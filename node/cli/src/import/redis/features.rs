//! What the source uses that Kvasir lacks, apart from the types of keys: functions, commands on
//! ordinary keys, and settings.

use serde::{Deserialize, Serialize};

use super::connection::{Connection, SMALL_REPLY_LIMITS, ServerInfo};
use super::resp::{Pipeline, Reply};
use crate::failure::Failure;
use crate::output;

const EXAMPLES_MAX: usize = 3;
const EXAMPLE_WIDTH: usize = 48;
/// The names of Redis's geospatial and bitmap commands, for its command statistics.
const GEO_COMMANDS: &str = "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember \
    georadiusbymember_ro geosearch geosearchstore";
const BITMAP_COMMANDS: &str = "setbit getbit bitcount bitop bitpos bitfield bitfield_ro";

/// The sorted sets whose scores all look like geohashes. Times in microseconds look the same, so
/// these keys are copied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GeohashKeys {
    keys: u64,
    examples: Vec<String>,
}

impl GeohashKeys {
    pub fn is_empty(&self) -> bool {
        self.keys == 0
    }

    pub fn add(&mut self, key: &[u8]) {
        self.keys += 1;
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(output::preview(key, EXAMPLE_WIDTH));
        }
    }
}

/// Something that will not work after the import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub feature: &'static str,
    pub detail: String,
    /// Whether the source is known to hold data of this kind. The import then does not succeed.
    pub unusable_data: bool,
}

pub struct SourceFeatures {
    libraries: u64,
    eviction_policy: Option<String>,
    /// The value of `notify-keyspace-events`, or `None` if the source does not reveal it.
    notifications: Option<String>,
    /// The commands that the source has run since it started, for any database.
    statistics: ServerInfo,
}

impl SourceFeatures {
    pub async fn read(source: &mut Connection) -> Result<Self, Failure> {
        let mut pipeline = Pipeline::default();
        pipeline.push(&[b"INFO", b"commandstats"], SMALL_REPLY_LIMITS);
        pipeline.push(&[b"CONFIG", b"GET", b"notify-keyspace-events"], SMALL_REPLY_LIMITS);
        let replies = source.execute(&pipeline).await?;
        let text = |reply: Option<&Reply>| match reply {
            Some(Reply::Text(text)) => Some(String::from_utf8_lossy(text).into_owned()),
            _ => None,
        };
        let notifications = match replies.last() {
            Some(Reply::Array(pair)) => text(pair.get(1)),
            _ => None,
        };
        let statistics = ServerInfo::parse(&text(replies.first()).unwrap_or_default());
        Ok(Self::new(&source.info, statistics, notifications))
    }

    fn new(info: &ServerInfo, statistics: ServerInfo, notifications: Option<String>) -> Self {
        let libraries = info.get("number_of_libraries").and_then(|count| count.parse().ok());
        let policy = info.get("maxmemory_policy").filter(|policy| *policy != "noeviction");
        let eviction_policy = policy.map(|policy| policy.escape_debug().to_string());
        Self { libraries: libraries.unwrap_or(0), eviction_policy, notifications, statistics }
    }

    fn has_run(&self, commands: &str) -> bool {
        commands.split(' ').any(|name| self.statistics.get(&format!("cmdstat_{name}")).is_some())
    }

    pub fn findings(&self, geohashes: &GeohashKeys) -> Vec<Finding> {
        let mut all = Vec::new();
        let mut add = |feature, unusable_data, detail: &str| {
            all.push(Finding { feature, detail: detail.to_owned(), unusable_data });
        };
        if self.libraries > 0 {
            let detail = format!(
                "the source's libraries ({}) are not copied, and FCALL fails; use EVAL",
                self.libraries
            );
            add("functions", true, &detail);
        }
        if !geohashes.is_empty() {
            let detail = format!(
                "sorted sets with scores like geohashes ({}, such as {}) are copied, but GEO \
                 commands fail",
                output::grouped(geohashes.keys),
                geohashes.examples.join(", ")
            );
            add("geospatial indexes", self.has_run(GEO_COMMANDS), &detail);
        }
        if self.has_run(BITMAP_COMMANDS) {
            let detail = "the source has run bit commands; the strings are copied, but these need \
                          a database of mode serial";
            add("bitmaps", false, detail);
        }
        let notifications = match &self.notifications {
            Some(flags) if !flags.contains(['K', 'E']) => None,
            Some(_) => Some("the source sends them, and Kvasir does not; PUBLISH after each write"),
            None => Some("the source refused CONFIG GET, so check that nothing relies on them"),
        };
        if let Some(detail) = notifications {
            add("keyspace notifications", false, detail);
        }
        if let Some(policy) = &self.eviction_policy {
            let detail = format!(
                "the source has maxmemory-policy {policy}, and Kvasir never evicts; set TTLs"
            );
            add("eviction", false, &detail);
        }
        all
    }
}
