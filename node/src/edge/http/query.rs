//! Query parameters of requests: known, given once, and within their rule, or refused by name.
//!
//! Values are read as forms write them: `+` is a space, `%2B` a plus sign. A parameter that belongs to another method
//! is refused like an unknown one, because ignoring `w=` on a read would hide a mistake.

use std::time::Duration;

use bytes::Bytes;
use kvasir_core::limits::KEY_MAX_BYTES;
use kvasir_core::merkle::{BITS_MIN, Node};
use kvasir_core::quorum::Level;
use kvasir_core::version::{Life, Vtag};

use super::path::{Action, unescape};
use super::problem::{Code, Problem};
use crate::coordinator::Durability;

/// The last moment at which a value may end: that of the year 9999, in Unix milliseconds.
const EXPIRES_MAX_MS: u64 = 253_402_300_799_999;
/// Below it a moment was meant in seconds: the year 5138 as seconds, March 1973 as milliseconds.
const SECONDS_MAX: u64 = 100_000_000_000;
/// Most parts into which a list may cut the ring.
const PARTS_MAX: u32 = 1 << BITS_MIN;
/// Longest life of a value: one hundred years, in milliseconds.
const TTL_MAX_MS: u64 = 100 * 366 * 86_400_000;

/// What a query may say. Absent means the bucket's setting.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query {
    /// `r`, for reads.
    pub r: Option<Level>,
    /// `w`, for writes.
    pub w: Option<Level>,
    /// `timeout`: how long the client waits.
    pub timeout: Option<Duration>,
    /// `ttl` or `expires_ms`, for puts.
    pub life: Option<Life>,
    /// `sloppy`.
    pub sloppy: Option<bool>,
    /// `durability`, for writes.
    pub durability: Option<Durability>,
    /// `returnbody`, for puts.
    pub returnbody: bool,
    /// `vtag`, for reads.
    pub vtag: Option<Vtag>,
    /// `wait`, for reads: how long to wait for a change.
    pub wait: Option<Duration>,
    /// `prefix`, for lists; any bytes.
    pub prefix: Bytes,
    /// `cursor`, for lists.
    pub cursor: Option<String>,
    /// `limit`, for lists; at least 1.
    pub limit: Option<u64>,
    /// `values`, for lists.
    pub values: bool,
    /// `part`, for lists.
    pub part: Option<Node>,
}

/// What a query belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asked {
    /// A request for one key.
    Key(Action),
    List,
    Batch,
}

impl From<Action> for Asked {
    fn from(action: Action) -> Self {
        Self::Key(action)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Name {
    R,
    W,
    Timeout,
    Ttl,
    ExpiresMs,
    Sloppy,
    Durability,
    Returnbody,
    Vtag,
    Wait,
    Prefix,
    Cursor,
    Limit,
    Values,
    Part,
}

const GET: Asked = Asked::Key(Action::Get);
const PUT: Asked = Asked::Key(Action::Put);
const DELETE: Asked = Asked::Key(Action::Delete);
const LIST: Asked = Asked::List;
const BATCH: Asked = Asked::Batch;

const NAMES: [(&str, Name, &[Asked]); 15] = [
    ("r", Name::R, &[GET, LIST, BATCH]),
    ("w", Name::W, &[PUT, DELETE, BATCH]),
    ("timeout", Name::Timeout, &[GET, PUT, DELETE, LIST, BATCH]),
    ("ttl", Name::Ttl, &[PUT]),
    ("expires_ms", Name::ExpiresMs, &[PUT]),
    ("sloppy", Name::Sloppy, &[GET, PUT, DELETE, LIST, BATCH]),
    ("durability", Name::Durability, &[PUT, DELETE, BATCH]),
    ("returnbody", Name::Returnbody, &[PUT]),
    ("vtag", Name::Vtag, &[GET]),
    ("wait", Name::Wait, &[GET]),
    ("prefix", Name::Prefix, &[LIST]),
    ("cursor", Name::Cursor, &[LIST]),
    ("limit", Name::Limit, &[LIST]),
    ("values", Name::Values, &[LIST]),
    ("part", Name::Part, &[LIST]),
];

/// Reads the raw query of a request. `timeout_max` bounds `timeout` and `wait`.
pub fn parse(
    raw: Option<&str>,
    asked: impl Into<Asked>,
    timeout_max: Duration,
) -> Result<Query, Problem> {
    let asked = asked.into();
    let mut query = Query::default();
    let mut seen: Vec<Name> = Vec::new();
    for pair in raw.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let value = &*value.replace('+', " ");
        let (text, name) = known(name, asked)?;
        if seen.contains(&name) {
            let detail = format!("`{text}` is given more than once");
            return Err(Problem::new(Code::RepeatedQuery, detail));
        }
        seen.push(name);
        if name == Name::Prefix {
            query.prefix = prefix(text, value)?;
            continue;
        }
        let value = unescape(value.as_bytes()).and_then(|v| String::from_utf8(v.into_owned()).ok());
        let value = value.ok_or_else(|| bad(text, "it is not percent-encoded UTF-8"))?;
        set(&mut query, (text, name), &value, timeout_max)?;
    }
    Ok(query)
}

fn known(name: &str, asked: Asked) -> Result<(&'static str, Name), Problem> {
    let row = NAMES.iter().find(|(known, ..)| *known == name);
    match row {
        Some(&(text, name, of)) if of.contains(&asked) => Ok((text, name)),
        _ => {
            let fitting = NAMES.iter().filter(|(.., of)| of.contains(&asked));
            let fitting: Vec<&str> = fitting.map(|(text, ..)| *text).collect();
            let shown: String = name.chars().take(64).collect();
            let detail = format!("unknown parameter `{shown}`; allowed: {}", fitting.join(", "));
            Err(Problem::new(Code::UnknownQuery, detail))
        }
    }
}

fn set(
    query: &mut Query,
    (text, name): (&str, Name),
    value: &str,
    timeout_max: Duration,
) -> Result<(), Problem> {
    match name {
        Name::R => query.r = Some(level(text, value)?),
        Name::W => query.w = Some(level(text, value)?),
        Name::Timeout => {
            query.timeout = Some(self::timeout(value, timeout_max)?);
        }
        Name::Ttl | Name::ExpiresMs if query.life.is_some() => {
            return Err(bad(text, "`ttl` and `expires_ms` are mutually exclusive"));
        }
        Name::Ttl => query.life = Some(Life::Lasts(duration(text, value, TTL_MAX_MS)?)),
        Name::ExpiresMs => query.life = Some(Life::Ends(moment(text, value)?)),
        Name::Sloppy => query.sloppy = Some(truth(text, value)?),
        Name::Returnbody => query.returnbody = truth(text, value)?,
        Name::Durability => {
            query.durability = Some(match value {
                "memory" => Durability::Memory,
                "periodic" => Durability::Periodic,
                "group" => Durability::Group,
                "each" => Durability::Each,
                _ => return Err(bad(text, "it must be memory, periodic, group or each")),
            });
        }
        Name::Vtag => {
            let rule = "it must be a vtag from the list of siblings: 16 hexadecimal digits";
            query.vtag = Some(value.parse().map_err(|_| bad(text, rule))?);
        }
        Name::Cursor => query.cursor = Some(value.to_owned()),
        Name::Limit => {
            let limit = value.parse().ok().filter(|limit| *limit > 0 && !value.starts_with('+'));
            query.limit = Some(limit.ok_or_else(|| bad(text, "it must be a positive integer"))?);
        }
        Name::Values => query.values = truth(text, value)?,
        Name::Part => query.part = Some(part(text, value)?),
        Name::Wait => {
            let max_ms = timeout_max.as_millis() as u64;
            query.wait = Some(Duration::from_millis(duration(text, value, max_ms)?));
        }
        // Read before it is taken for text.
        Name::Prefix => {}
    }
    Ok(())
}

/// One of so many equal parts of the ring, from 0.
fn part(name: &str, value: &str) -> Result<Node, Problem> {
    let number = |text: &str| text.parse::<u32>().ok().filter(|_| !text.starts_with('+'));
    let numbers = value.split_once('/').and_then(|(at, of)| Some((number(at)?, number(of)?)));
    let part = numbers.filter(|(at, of)| at < of && of.is_power_of_two() && *of <= PARTS_MAX);
    let part = part.map(|(index, of)| Node { depth: of.trailing_zeros() as u8, index });
    part.ok_or_else(|| {
        let rule = format!(
            "it must be INDEX/COUNT, like 3/64, where INDEX starts at 0 and COUNT is a power of \
             two up to {PARTS_MAX}"
        );
        bad(name, &rule)
    })
}

fn prefix(name: &str, value: &str) -> Result<Bytes, Problem> {
    let bytes = unescape(value.as_bytes()).ok_or_else(|| bad(name, "it is not percent-encoded"))?;
    match bytes.len() {
        length if length > KEY_MAX_BYTES => {
            let rule = format!("it has {length} bytes; at most {KEY_MAX_BYTES} are allowed");
            Err(bad(name, &rule))
        }
        _ => Ok(bytes.into_owned().into()),
    }
}

/// A life in milliseconds, written as in a query.
///
/// # Errors
/// It is no duration, or longer than a value may live.
pub fn ttl(value: &str) -> Result<u64, Problem> {
    duration("ttl", value, TTL_MAX_MS)
}

/// A moment in Unix milliseconds. One in seconds would lie in the first months of 1970, and its value be gone at once.
///
/// # Errors
/// It is none.
pub fn moment(name: &str, value: &str) -> Result<u64, Problem> {
    let digits = !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit());
    match value.parse() {
        Ok(at_ms) if digits && (SECONDS_MAX..=EXPIRES_MAX_MS).contains(&at_ms) => Ok(at_ms),
        Ok(at) if digits && (1..SECONDS_MAX).contains(&at) => {
            let rule = format!("{at} is far in the past; if it is in seconds, write {at}000");
            Err(bad(name, &rule))
        }
        _ => Err(bad(name, "it must be a Unix time in milliseconds, like 1798761600000")),
    }
}

/// A `timeout` of a request that takes no other parameter, at most `max`.
pub(super) fn timeout(value: &str, max: Duration) -> Result<Duration, Problem> {
    let max = u64::try_from(max.as_millis()).unwrap_or(u64::MAX);
    duration("timeout", value, max).map(Duration::from_millis)
}

fn bad(name: &str, rule: &str) -> Problem {
    Problem::new(Code::BadQueryValue, format!("`{name}`: {rule}"))
}

fn level(name: &str, value: &str) -> Result<Level, Problem> {
    value.parse().map_err(|error: kvasir_core::quorum::LevelError| bad(name, &error.to_string()))
}

fn truth(name: &str, value: &str) -> Result<bool, Problem> {
    match value {
        "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(bad(name, "it must be true or false")),
    }
}

/// Milliseconds of a duration, from 1 to `max`.
fn duration(name: &str, value: &str, max: u64) -> Result<u64, Problem> {
    let ms = value.parse::<crate::config::Duration>().ok().map(crate::config::Duration::as_millis);
    ms.filter(|ms| (1..=max).contains(ms)).ok_or_else(|| {
        let rule = format!(
            "it must be from 1ms to {}: a whole number and ms, s, m, h or d, like 60s; without a unit it is seconds",
            shown(max)
        );
        bad(name, &rule)
    })
}

/// A number of milliseconds in its largest whole unit.
fn shown(ms: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    match units.iter().find(|(unit, _)| ms >= *unit && ms.is_multiple_of(*unit)) {
        Some((unit, name)) => format!("{}{name}", ms / unit),
        None => format!("{ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn get(raw: &str) -> Result<Query, Code> {
        parse(Some(raw), Action::Get, Duration::from_secs(60)).map_err(|p| p.code())
    }

    fn put(raw: &str) -> Result<Query, Code> {
        parse(Some(raw), Action::Put, Duration::from_secs(60)).map_err(|p| p.code())
    }

    fn list(raw: &str) -> Result<Query, Code> {
        parse(Some(raw), Asked::List, Duration::from_secs(60)).map_err(|p| p.code())
    }

    #[test]
    fn every_parameter_is_on_the_page_of_the_client_api() {
        let page = include_str!("../../../../docs/reference/http.md");
        for (name, ..) in NAMES {
            assert!(page.contains(&format!("`{name}`")), "docs/reference/http.md lacks `{name}`");
        }
    }

    #[test]
    fn the_description_has_every_parameter_where_it_is_taken() {
        let description: serde_json::Value =
            serde_json::from_str(include_str!("openapi.json")).unwrap();
        let paths = &description["paths"];
        let key = &paths["/v1/kv/{bucket}/{key}"];
        for (asked, operation) in [
            (GET, &key["get"]),
            (PUT, &key["put"]),
            (DELETE, &key["delete"]),
            (LIST, &paths["/v1/kv/{bucket}"]["get"]),
            (BATCH, &paths["/v1/batch"]["post"]),
        ] {
            let taken = NAMES.iter().filter(|(.., all)| all.contains(&asked));
            let told = operation["parameters"].as_array().unwrap().iter();
            let told = told.map(|it| it["$ref"].as_str().unwrap().rsplit('/').next().unwrap());
            let parameters = &description["components"]["parameters"];
            let mut told: Vec<&str> =
                told.filter(|name| parameters[*name]["in"] == "query").collect();
            let mut taken: Vec<&str> = taken.map(|(name, ..)| *name).collect();
            told.sort_unstable();
            taken.sort_unstable();
            assert_eq!(told, taken, "{asked:?}");
        }
    }

    #[test]
    fn queries_of_lists_and_batches() {
        let query = list("prefix=%ff%00a%2Fb+%2B&limit=7&cursor=AQ&values=true&r=one").unwrap();
        assert_eq!(&query.prefix[..], b"\xff\0a/b +");
        assert_eq!(
            (query.limit, query.values, query.cursor.as_deref()),
            (Some(7), true, Some("AQ"))
        );
        let part = |raw| list(raw).unwrap().part;
        assert_eq!(part("part=3/64"), Some(Node { depth: 6, index: 3 }));
        assert_eq!(part("part=0/1"), Some(Node::RING));
        assert_eq!(part("part=65535%2F65536"), Some(Node { depth: 16, index: 65_535 }));
        let edge = "a".repeat(4_096);
        assert_eq!(list(&format!("prefix={edge}")).unwrap().prefix.len(), 4_096);
        for raw in [
            &format!("prefix=a{edge}"),
            "prefix=%f",
            "limit=0",
            "limit=-1",
            "limit=+1",
            "limit=x",
            "values=1",
            "part=",
            "part=1",
            "part=3/3",
            "part=1/1",
            "part=+1/2",
            "part=0/131072",
        ] {
            assert_eq!(list(raw), Err(Code::BadQueryValue), "{raw}");
        }
        for raw in ["start=a", "reverse=true", "w=1", "ttl=1s", "vtag=0123456789abcdef", "wait=1s"]
        {
            assert_eq!(list(raw), Err(Code::UnknownQuery), "{raw}");
        }
        assert_eq!(list("prefix=a&prefix=a"), Err(Code::RepeatedQuery));
        let batch = |raw| parse(Some(raw), Asked::Batch, Duration::from_secs(60));
        assert!(batch("r=2&w=2&sloppy=false&durability=each&timeout=9s").is_ok());
        assert_eq!(batch("limit=1").unwrap_err().code(), Code::UnknownQuery);
    }

    #[test]
    fn everything_that_is_known_is_read() {
        let query = get("r=2&timeout=500ms&sloppy=false&vtag=0123456789abcdef").unwrap();
        assert_eq!(query.r, Some(Level::Exactly(2)));
        assert_eq!(query.timeout, Some(Duration::from_millis(500)));
        assert_eq!(query.sloppy, Some(false));
        assert_eq!(query.vtag.unwrap().to_string(), "0123456789abcdef");
        let query = put("w=each_quorum&ttl=2d&durability=each&returnbody=true").unwrap();
        assert_eq!(query.w, Some(Level::EachQuorum));
        assert_eq!(query.life, Some(Life::Lasts(172_800_000)));
        assert_eq!(query.durability, Some(Durability::Each));
        assert!(query.returnbody);
        assert_eq!(get(""), Ok(Query::default()));
        assert_eq!(get("&&r=%71uorum&").unwrap().r, Some(Level::Quorum));
    }

    #[test]
    fn unknown_and_foreign_and_repeated_names_are_refused() {
        for raw in ["n=3", "R=2", "w=2", "ttl=1s", "=", "=2", "r%3D=2", "durability=group", "é=1"]
        {
            assert_eq!(get(raw), Err(Code::UnknownQuery), "{raw}");
        }
        for raw in ["r=1", "vtag=0123456789abcdef", "wait=1s"] {
            assert_eq!(put(raw), Err(Code::UnknownQuery), "{raw}");
        }
        assert_eq!(get("r=2&r=2"), Err(Code::RepeatedQuery));
        assert_eq!(put("w=2&sloppy=true&w=3"), Err(Code::RepeatedQuery));
        assert_eq!(get("wait=30s").map(|query| query.wait), Ok(Some(Duration::from_secs(30))));
        assert_eq!(get("wait=1h"), Err(Code::BadQueryValue));
    }

    #[test]
    fn values_outside_their_rule_are_refused() {
        for value in ["", "0", "-1", "+2", "1e400", "NaN", "two", "4294967296", "2.0", "%ff", "%"] {
            assert_eq!(get(&format!("r={value}")), Err(Code::BadQueryValue), "{value}");
        }
        for value in ["0", "0s", "-1", "-1s", "", "s", "18446744073709551616s", "1e9s", "NaN"] {
            assert_eq!(put(&format!("ttl={value}")), Err(Code::BadQueryValue), "{value}");
        }
        for value in ["9223372036854775807s", "18446744073709551615ms", "36601d", "1 2s", "1S"] {
            assert_eq!(put(&format!("ttl={value}")), Err(Code::BadQueryValue), "{value}");
        }
        let life = |raw: &str| put(raw).unwrap().life;
        assert_eq!(life("ttl=1ms"), Some(Life::Lasts(1)));
        assert_eq!(life("ttl=90"), life("ttl=90s"));
        assert_eq!(life("ttl=2147483648s"), Some(Life::Lasts(2_147_483_648_000)));
        for value in [
            "",
            "0",
            "5",
            "1798761600",
            "-1",
            "+1",
            "1s",
            "1.5",
            "253402300800000",
            "18446744073709551616",
        ] {
            assert_eq!(put(&format!("expires_ms={value}")), Err(Code::BadQueryValue), "{value}");
        }
        assert_eq!(life("expires_ms=253402300799999"), Some(Life::Ends(253_402_300_799_999)));
        for raw in ["ttl=1s&expires_ms=5", "expires_ms=5&ttl=1s"] {
            assert_eq!(put(raw), Err(Code::BadQueryValue), "{raw}");
        }
        for raw in ["timeout=61s", "timeout=0ms", "sloppy=1", "sloppy", "sloppy=TRUE", "vtag=x"] {
            assert_eq!(get(raw), Err(Code::BadQueryValue), "{raw}");
        }
        for raw in ["durability=none", "returnbody=yes"] {
            assert_eq!(put(raw), Err(Code::BadQueryValue), "{raw}");
        }
    }

    #[test]
    fn the_detail_names_the_parameter_and_the_rule() {
        let problem = parse(Some("timeout=61s"), Action::Get, Duration::from_secs(60)).unwrap_err();
        let shown = format!("{problem:?}");
        assert!(shown.contains("`timeout`: it must be from 1ms to 1m"), "{shown}");
        let seconds = parse(Some("expires_ms=1798761600"), Action::Put, Duration::from_secs(60));
        let shown = format!("{:?}", seconds.unwrap_err());
        assert!(shown.contains("if it is in seconds, write 1798761600000"), "{shown}");
    }

    proptest! {
        #[test]
        fn random_queries_never_panic(raw in ".{0,200}", name in 0usize..15, value in ".{0,40}") {
            let _ = get(&raw);
            let _ = put(&format!("{}={value}", NAMES[name].0));
            let _ = list(&format!("{}={value}", NAMES[name].0));
        }
    }
}
