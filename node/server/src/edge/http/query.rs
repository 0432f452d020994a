//! Parses query parameters. An unknown, repeated or invalid parameter is rejected with an error
//! that names it.
//!
//! Values use form encoding: `+` is a space and `%2B` a plus sign. A parameter of another method is
//! rejected as unknown, because ignoring `w=` on a read would hide a mistake.

use std::time::Duration;

use bytes::Bytes;
use kvasir_core::limits::KEY_MAX_BYTES;
use kvasir_core::merkle::{BITS_MIN, Subtree};
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::version::{Ttl, Vtag};

use super::path::{KeyAction, unescape};
use super::problem::{Code, Problem};
use crate::coordinator::Durability;

/// The latest allowed expiry: the end of the year 9999, in Unix milliseconds.
const EXPIRES_MAX_MS: u64 = 253_402_300_799_999;
/// Smaller timestamps are presumed to be in seconds by mistake. This is the year 5138 in seconds,
/// but March 1973 in milliseconds.
const SECONDS_MAX: u64 = 100_000_000_000;
/// Maximum number of parts into which a listing may split the ring.
const PARTS_MAX: u32 = 1 << BITS_MIN;
/// One hundred years.
const TTL_MAX_MS: u64 = 100 * 366 * 86_400_000;

/// Parsed query parameters. Where one is absent, the bucket's setting applies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query {
    pub r: Option<ConsistencyLevel>,
    pub w: Option<ConsistencyLevel>,
    pub timeout: Option<Duration>,
    /// From `ttl` or `expires_ms`.
    pub ttl: Option<Ttl>,
    pub sloppy: Option<bool>,
    pub durability: Option<Durability>,
    /// Whether the response to a put includes the key's values.
    pub returnbody: bool,
    /// Selects one sibling of a read.
    pub vtag: Option<Vtag>,
    /// How long a read waits for the key to change.
    pub wait: Option<Duration>,
    /// The prefix of the keys to list; any bytes.
    pub prefix: Bytes,
    pub cursor: Option<String>,
    /// The most keys to list; at least 1.
    pub limit: Option<u64>,
    /// Whether a listing includes the values.
    pub values: bool,
    /// The part of the hash ring to list.
    pub part: Option<Subtree>,
}

/// The kind of request, which determines the allowed parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    Key(KeyAction),
    List,
    Batch,
}

impl From<KeyAction> for RequestKind {
    fn from(action: KeyAction) -> Self {
        Self::Key(action)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Param {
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

const GET: RequestKind = RequestKind::Key(KeyAction::Get);
const PUT: RequestKind = RequestKind::Key(KeyAction::Put);
const DELETE: RequestKind = RequestKind::Key(KeyAction::Delete);
const LIST: RequestKind = RequestKind::List;
const BATCH: RequestKind = RequestKind::Batch;

const PARAMS: [(&str, Param, &[RequestKind]); 15] = [
    ("r", Param::R, &[GET, LIST, BATCH]),
    ("w", Param::W, &[PUT, DELETE, BATCH]),
    ("timeout", Param::Timeout, &[GET, PUT, DELETE, LIST, BATCH]),
    ("ttl", Param::Ttl, &[PUT]),
    ("expires_ms", Param::ExpiresMs, &[PUT]),
    ("sloppy", Param::Sloppy, &[GET, PUT, DELETE, LIST, BATCH]),
    ("durability", Param::Durability, &[PUT, DELETE, BATCH]),
    ("returnbody", Param::Returnbody, &[PUT]),
    ("vtag", Param::Vtag, &[GET]),
    ("wait", Param::Wait, &[GET]),
    ("prefix", Param::Prefix, &[LIST]),
    ("cursor", Param::Cursor, &[LIST]),
    ("limit", Param::Limit, &[LIST]),
    ("values", Param::Values, &[LIST]),
    ("part", Param::Part, &[LIST]),
];

/// Parses the raw query string. `timeout_max` bounds `timeout` and `wait`.
pub fn parse(
    raw: Option<&str>,
    kind: impl Into<RequestKind>,
    timeout_max: Duration,
) -> Result<Query, Problem> {
    let kind = kind.into();
    let mut query = Query::default();
    let mut seen: Vec<Param> = Vec::new();
    for pair in raw.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let value = &*value.replace('+', " ");
        let (text, name) = find_param(name, kind)?;
        if seen.contains(&name) {
            let detail = format!("`{text}` is given more than once");
            return Err(Problem::new(Code::RepeatedQuery, detail));
        }
        seen.push(name);
        if name == Param::Prefix {
            query.prefix = prefix(text, value)?;
            continue;
        }
        let value = unescape(value.as_bytes()).and_then(|v| String::from_utf8(v.into_owned()).ok());
        let value = value.ok_or_else(|| bad_value(text, "it is not percent-encoded UTF-8"))?;
        set_param(&mut query, (text, name), &value, timeout_max)?;
    }
    Ok(query)
}

fn find_param(name: &str, kind: RequestKind) -> Result<(&'static str, Param), Problem> {
    let row = PARAMS.iter().find(|(candidate, ..)| *candidate == name);
    match row {
        Some(&(text, name, kinds)) if kinds.contains(&kind) => Ok((text, name)),
        _ => {
            let allowed = PARAMS.iter().filter(|(.., kinds)| kinds.contains(&kind));
            let allowed: Vec<&str> = allowed.map(|(text, ..)| *text).collect();
            let truncated: String = name.chars().take(64).collect();
            let detail =
                format!("unknown parameter `{truncated}`; allowed: {}", allowed.join(", "));
            Err(Problem::new(Code::UnknownQuery, detail))
        }
    }
}

fn set_param(
    query: &mut Query,
    (text, name): (&str, Param),
    value: &str,
    timeout_max: Duration,
) -> Result<(), Problem> {
    match name {
        Param::R => query.r = Some(level(text, value)?),
        Param::W => query.w = Some(level(text, value)?),
        Param::Timeout => {
            query.timeout = Some(self::timeout(value, timeout_max)?);
        }
        Param::Ttl | Param::ExpiresMs if query.ttl.is_some() => {
            return Err(bad_value(text, "`ttl` and `expires_ms` are mutually exclusive"));
        }
        Param::Ttl => query.ttl = Some(Ttl::Relative(duration(text, value, TTL_MAX_MS)?)),
        Param::ExpiresMs => query.ttl = Some(Ttl::Absolute(unix_millis(text, value)?)),
        Param::Sloppy => query.sloppy = Some(boolean(text, value)?),
        Param::Returnbody => query.returnbody = boolean(text, value)?,
        Param::Durability => {
            query.durability = Some(match value {
                "memory" => Durability::Memory,
                "periodic" => Durability::Periodic,
                "group" => Durability::Group,
                "each" => Durability::Each,
                _ => return Err(bad_value(text, "it must be memory, periodic, group or each")),
            });
        }
        Param::Vtag => {
            let rule = "it must be a vtag from the list of siblings: 16 hexadecimal digits";
            query.vtag = Some(value.parse().map_err(|_| bad_value(text, rule))?);
        }
        Param::Cursor => query.cursor = Some(value.to_owned()),
        Param::Limit => {
            let limit = value.parse().ok().filter(|limit| *limit > 0 && !value.starts_with('+'));
            query.limit =
                Some(limit.ok_or_else(|| bad_value(text, "it must be a positive integer"))?);
        }
        Param::Values => query.values = boolean(text, value)?,
        Param::Part => query.part = Some(part(text, value)?),
        Param::Wait => {
            let max_ms = timeout_max.as_millis() as u64;
            query.wait = Some(Duration::from_millis(duration(text, value, max_ms)?));
        }
        // Handled in `parse`, because a prefix need not be UTF-8.
        Param::Prefix => {}
    }
    Ok(())
}

/// Parses `INDEX/COUNT`: one of `COUNT` equal parts of the ring, numbered from 0.
fn part(name: &str, value: &str) -> Result<Subtree, Problem> {
    let number = |text: &str| text.parse::<u32>().ok().filter(|_| !text.starts_with('+'));
    let numbers =
        value.split_once('/').and_then(|(index, count)| Some((number(index)?, number(count)?)));
    let part = numbers
        .filter(|(index, count)| index < count && count.is_power_of_two() && *count <= PARTS_MAX);
    let part = part.map(|(index, count)| Subtree { depth: count.trailing_zeros() as u8, index });
    part.ok_or_else(|| {
        let rule = format!(
            "it must be INDEX/COUNT, like 3/64, where INDEX starts at 0 and COUNT is a power of \
             two up to {PARTS_MAX}"
        );
        bad_value(name, &rule)
    })
}

fn prefix(name: &str, value: &str) -> Result<Bytes, Problem> {
    let bytes =
        unescape(value.as_bytes()).ok_or_else(|| bad_value(name, "it is not percent-encoded"))?;
    match bytes.len() {
        length if length > KEY_MAX_BYTES => {
            let rule = format!("it has {length} bytes; at most {KEY_MAX_BYTES} are allowed");
            Err(bad_value(name, &rule))
        }
        _ => Ok(bytes.into_owned().into()),
    }
}

/// Parses a TTL in query syntax into milliseconds, up to the maximum TTL.
pub fn ttl(value: &str) -> Result<u64, Problem> {
    duration("ttl", value, TTL_MAX_MS)
}

/// Parses a Unix time in milliseconds. Rejects a time that looks like seconds, which would fall in
/// early 1970 and expire the value immediately.
pub fn unix_millis(name: &str, value: &str) -> Result<u64, Problem> {
    let digits = !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit());
    match value.parse() {
        Ok(at_ms) if digits && (SECONDS_MAX..=EXPIRES_MAX_MS).contains(&at_ms) => Ok(at_ms),
        Ok(at) if digits && (1..SECONDS_MAX).contains(&at) => {
            let rule = format!("{at} is far in the past; if it is in seconds, write {at}000");
            Err(bad_value(name, &rule))
        }
        _ => Err(bad_value(name, "it must be a Unix time in milliseconds, like 1798761600000")),
    }
}

pub(super) fn timeout(value: &str, max: Duration) -> Result<Duration, Problem> {
    let max = u64::try_from(max.as_millis()).unwrap_or(u64::MAX);
    duration("timeout", value, max).map(Duration::from_millis)
}

fn bad_value(name: &str, rule: &str) -> Problem {
    Problem::new(Code::BadQueryValue, format!("`{name}`: {rule}"))
}

fn level(name: &str, value: &str) -> Result<ConsistencyLevel, Problem> {
    value
        .parse()
        .map_err(|error: kvasir_core::quorum::LevelError| bad_value(name, &error.to_string()))
}

fn boolean(name: &str, value: &str) -> Result<bool, Problem> {
    match value {
        "true" => Ok(true),
        "false" => Ok(false),
        _ => Err(bad_value(name, "it must be true or false")),
    }
}

/// Parses a duration into milliseconds, from 1 to `max`.
fn duration(name: &str, value: &str, max: u64) -> Result<u64, Problem> {
    let ms = value.parse::<crate::config::Duration>().ok().map(crate::config::Duration::as_millis);
    ms.filter(|ms| (1..=max).contains(ms)).ok_or_else(|| {
        let rule = format!(
            "it must be from 1ms to {}: a whole number and ms, s, m, h or d, like 60s; without a unit it is seconds",
            crate::config::Duration::from_millis(max)
        );
        bad_value(name, &rule)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn get(raw: &str) -> Result<Query, Code> {
        parse(Some(raw), KeyAction::Get, Duration::from_secs(60)).map_err(|p| p.code())
    }

    fn put(raw: &str) -> Result<Query, Code> {
        parse(Some(raw), KeyAction::Put, Duration::from_secs(60)).map_err(|p| p.code())
    }

    fn list(raw: &str) -> Result<Query, Code> {
        parse(Some(raw), RequestKind::List, Duration::from_secs(60)).map_err(|p| p.code())
    }

    #[test]
    fn query_parameters_are_documented() {
        let page = include_str!("../../../../../docs/reference/http.md");
        for (name, ..) in PARAMS {
            assert!(page.contains(&format!("`{name}`")), "docs/reference/http.md lacks `{name}`");
        }
    }

    #[test]
    fn openapi_lists_the_accepted_parameters() {
        let spec: serde_json::Value = serde_json::from_str(include_str!("openapi.json")).unwrap();
        let paths = &spec["paths"];
        let key = &paths["/v1/kv/{bucket}/{key}"];
        for (kind, operation) in [
            (GET, &key["get"]),
            (PUT, &key["put"]),
            (DELETE, &key["delete"]),
            (LIST, &paths["/v1/kv/{bucket}"]["get"]),
            (BATCH, &paths["/v1/batch"]["post"]),
        ] {
            let accepted = PARAMS.iter().filter(|(.., kinds)| kinds.contains(&kind));
            let documented = operation["parameters"].as_array().unwrap().iter();
            let documented = documented
                .map(|parameter| parameter["$ref"].as_str().unwrap().rsplit('/').next().unwrap());
            let parameters = &spec["components"]["parameters"];
            let mut documented: Vec<&str> =
                documented.filter(|name| parameters[*name]["in"] == "query").collect();
            let mut accepted: Vec<&str> = accepted.map(|(name, ..)| *name).collect();
            documented.sort_unstable();
            accepted.sort_unstable();
            assert_eq!(documented, accepted, "{kind:?}");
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
        assert_eq!(part("part=3/64"), Some(Subtree { depth: 6, index: 3 }));
        assert_eq!(part("part=0/1"), Some(Subtree::RING));
        assert_eq!(part("part=65535%2F65536"), Some(Subtree { depth: 16, index: 65_535 }));
        let longest = "a".repeat(4_096);
        assert_eq!(list(&format!("prefix={longest}")).unwrap().prefix.len(), 4_096);
        for raw in [
            &format!("prefix=a{longest}"),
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
        let batch = |raw| parse(Some(raw), RequestKind::Batch, Duration::from_secs(60));
        assert!(batch("r=2&w=2&sloppy=false&durability=each&timeout=9s").is_ok());
        assert_eq!(batch("limit=1").unwrap_err().code(), Code::UnknownQuery);
    }

    #[test]
    fn valid_parameters_are_parsed() {
        let query = get("r=2&timeout=500ms&sloppy=false&vtag=0123456789abcdef").unwrap();
        assert_eq!(query.r, Some(ConsistencyLevel::Exactly(2)));
        assert_eq!(query.timeout, Some(Duration::from_millis(500)));
        assert_eq!(query.sloppy, Some(false));
        assert_eq!(query.vtag.unwrap().to_string(), "0123456789abcdef");
        let query = put("w=each_quorum&ttl=2d&durability=each&returnbody=true").unwrap();
        assert_eq!(query.w, Some(ConsistencyLevel::EachQuorum));
        assert_eq!(query.ttl, Some(Ttl::Relative(172_800_000)));
        assert_eq!(query.durability, Some(Durability::Each));
        assert!(query.returnbody);
        assert_eq!(get(""), Ok(Query::default()));
        assert_eq!(get("&&r=%71uorum&").unwrap().r, Some(ConsistencyLevel::Quorum));
    }

    #[test]
    fn unknown_misplaced_and_repeated_parameters_are_rejected() {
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
    fn invalid_values_are_rejected() {
        for value in ["", "0", "-1", "+2", "1e400", "NaN", "two", "4294967296", "2.0", "%ff", "%"] {
            assert_eq!(get(&format!("r={value}")), Err(Code::BadQueryValue), "{value}");
        }
        for value in ["0", "0s", "-1", "-1s", "", "s", "18446744073709551616s", "1e9s", "NaN"] {
            assert_eq!(put(&format!("ttl={value}")), Err(Code::BadQueryValue), "{value}");
        }
        for value in ["9223372036854775807s", "18446744073709551615ms", "36601d", "1 2s", "1S"] {
            assert_eq!(put(&format!("ttl={value}")), Err(Code::BadQueryValue), "{value}");
        }
        let ttl_of = |raw: &str| put(raw).unwrap().ttl;
        assert_eq!(ttl_of("ttl=1ms"), Some(Ttl::Relative(1)));
        assert_eq!(ttl_of("ttl=90"), ttl_of("ttl=90s"));
        assert_eq!(ttl_of("ttl=2147483648s"), Some(Ttl::Relative(2_147_483_648_000)));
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
        assert_eq!(ttl_of("expires_ms=253402300799999"), Some(Ttl::Absolute(253_402_300_799_999)));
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
    fn error_detail_names_parameter_and_rule() {
        let problem =
            parse(Some("timeout=61s"), KeyAction::Get, Duration::from_secs(60)).unwrap_err();
        let text = format!("{problem:?}");
        assert!(text.contains("`timeout`: it must be from 1ms to 1m"), "{text}");
        let seconds = parse(Some("expires_ms=1798761600"), KeyAction::Put, Duration::from_secs(60));
        let text = format!("{:?}", seconds.unwrap_err());
        assert!(text.contains("if it is in seconds, write 1798761600000"), "{text}");
    }

    proptest! {
        #[test]
        fn random_queries_never_panic(raw in ".{0,200}", name in 0usize..15, value in ".{0,40}") {
            let _ = get(&raw);
            let _ = put(&format!("{}={value}", PARAMS[name].0));
            let _ = list(&format!("{}={value}", PARAMS[name].0));
        }
    }
}
