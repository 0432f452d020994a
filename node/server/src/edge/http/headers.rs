//! Headers of key requests: the causal context, conditions, content type and accepted formats.
//! Unsupported headers that would change the meaning of a write are rejected.

use std::array::from_fn;
use std::sync::LazyLock;

use hyper::HeaderMap;
use hyper::header::{
    ACCEPT, CONTENT_ENCODING, CONTENT_RANGE, CONTENT_TYPE, HeaderName, HeaderValue, IF_MATCH,
    IF_NONE_MATCH, IF_UNMODIFIED_SINCE,
};
use kvasir_core::limits::{CONTENT_TYPE_MAX_BYTES, TOKEN_HEADER_MAX_BYTES};

use super::problem::{Code, Problem};
use crate::coordinator::{Conditions, EntityTags};

/// The causal context, in requests and responses.
pub const CONTEXT: HeaderName = HeaderName::from_static("x-kvasir-context");
/// `true` on a put or batch that is resent because no response arrived.
pub const REPEATS: HeaderName = HeaderName::from_static("x-kvasir-repeats");
/// The id of the restore lock that a request holds.
pub const RESTORE: HeaderName = HeaderName::from_static("x-kvasir-restore");
/// `agreed/N` in read responses: how many of the N replicas agreed on the result.
pub const REPLICAS: HeaderName = HeaderName::from_static("x-kvasir-replicas");
/// `owners/N` in read responses: how many of the responding replicas were owners.
pub const OWNERS: HeaderName = HeaderName::from_static("x-kvasir-owners");
/// How the bucket treats concurrent writes, in read responses.
pub const MODE: HeaderName = HeaderName::from_static("x-kvasir-mode");
/// The bucket's `atomic` setting, in read responses.
pub const ATOMIC: HeaderName = HeaderName::from_static("x-kvasir-atomic");
/// A value's remaining TTL, with its unit, in read responses.
pub const TTL: HeaderName = HeaderName::from_static("x-kvasir-ttl");
/// When a value expires, in Unix milliseconds, in read responses.
pub const EXPIRES: HeaderName = HeaderName::from_static("x-kvasir-expires-ms");
/// The fencing number, in the response to an atomic put.
pub const FENCE: HeaderName = HeaderName::from_static("x-kvasir-fence");
/// In write responses, the acknowledgements that counted towards the consistency level.
pub const ACKS: HeaderName = HeaderName::from_static("x-kvasir-acks");

pub fn set_owners(headers: &mut HeaderMap, owners: u32, replicas: u32) {
    headers.insert(OWNERS, fraction(owners, replicas));
}

/// Formats `count/total`. Every read has two of these, so those with single digits are formatted
/// only once.
pub fn fraction(count: u32, total: u32) -> HeaderValue {
    static TEXTS: LazyLock<[[String; 10]; 10]> =
        LazyLock::new(|| from_fn(|count| from_fn(|total| format!("{count}/{total}"))));
    match TEXTS.get(count as usize).and_then(|row| row.get(total as usize)) {
        Some(text) => HeaderValue::from_static(text),
        None => format!("{count}/{total}").try_into().expect("digits are valid in a header"),
    }
}

/// Returns the encoded causal context, if the request carries one.
pub fn token(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(text) = single_value(headers, &CONTEXT, Code::BadContext)? else { return Ok(None) };
    if text.is_empty() {
        let hint = "Omit the header to write without a causal context.";
        return Err(Problem::new(Code::BadContext, "X-Kvasir-Context is empty").hint(hint));
    }
    if text.len() > TOKEN_HEADER_MAX_BYTES {
        let detail = format!(
            "X-Kvasir-Context has {} bytes; the limit is {TOKEN_HEADER_MAX_BYTES}",
            text.len()
        );
        return Err(Problem::new(Code::BadContext, detail));
    }
    Ok(Some(text.to_owned()))
}

pub fn is_retry(headers: &HeaderMap) -> Result<bool, Problem> {
    match single_value(headers, &REPEATS, Code::BadHeader)? {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(_) => Err(Problem::new(Code::BadHeader, "X-Kvasir-Repeats is neither true nor false")),
    }
}

/// Returns the ID of the restore lock that the request claims to hold.
pub fn restore(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let id = single_value(headers, &RESTORE, Code::BadHeader)?.map(str::parse).transpose();
    id.map_err(|_| Problem::new(Code::BadHeader, "X-Kvasir-Restore is not a number"))
}

pub fn content_type(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(text) = single_value(headers, &CONTENT_TYPE, Code::BadHeader)? else {
        return Ok(None);
    };
    if text.len() > CONTENT_TYPE_MAX_BYTES {
        let detail = format!("Content-Type has more than {CONTENT_TYPE_MAX_BYTES} bytes");
        return Err(Problem::new(Code::BadHeader, detail));
    }
    Ok((!text.is_empty()).then(|| text.to_owned()))
}

/// Rejects unsupported headers that change the meaning of a write. Ignoring them could delete a
/// newer value, or store a fragment or an encoded form as the value.
pub fn reject_unsupported(headers: &HeaderMap) -> Result<(), Problem> {
    let refused = |detail: &str, hint: &str| Err(Problem::new(Code::BadHeader, detail).hint(hint));
    // If-Unmodified-Since is ignored when If-Match is present (RFC 9110, 13.1.4).
    if headers.contains_key(IF_UNMODIFIED_SINCE) && !headers.contains_key(IF_MATCH) {
        let detail = "If-Unmodified-Since is not supported for writes";
        return refused(detail, "Send If-Match with the ETag of a read.");
    }
    if headers.contains_key(CONTENT_RANGE) {
        let detail = "Content-Range is not supported: a value is stored whole";
        return refused(detail, "Send the whole value, without Content-Range (curl: without -C).");
    }
    let is_plain = |coding: &HeaderValue| {
        let coding = coding.as_bytes().trim_ascii();
        coding.is_empty() || coding.eq_ignore_ascii_case(b"identity")
    };
    if !headers.get_all(CONTENT_ENCODING).iter().all(is_plain) {
        let detail = "Content-Encoding is not supported: it is not stored with the value";
        let hint =
            "Send the value unencoded, or give the encoding as its Content-Type: application/gzip.";
        return refused(detail, hint);
    }
    Ok(())
}

/// Rejects `X-Kvasir-TTL` on a request whose sender may expect it to set a TTL.
pub fn reject_ttl(headers: &HeaderMap) -> Result<(), Problem> {
    if headers.contains_key(TTL) {
        let problem =
            Problem::new(Code::BadHeader, "X-Kvasir-TTL is a response header, and sets no TTL");
        return Err(problem.hint("Use the parameter `ttl`; in a batch, the item's `ttl`."));
    }
    Ok(())
}

/// Rejects the headers of single-key writes on other routes. Ignoring a condition or context would
/// change more than the client requested.
pub fn reject_conditions(headers: &HeaderMap, route: &str) -> Result<(), Problem> {
    const CONDITION_HINT: &str =
        "Remove the header; a batch takes `if_match` and `if_none_match` in each item.";
    const CONTEXT_HINT: &str = "Remove the header; a batch takes a `context` in each item.";
    for (name, display_name, hint) in [
        (IF_MATCH, "If-Match", CONDITION_HINT),
        (IF_NONE_MATCH, "If-None-Match", CONDITION_HINT),
        (IF_UNMODIFIED_SINCE, "If-Unmodified-Since", CONDITION_HINT),
        (CONTEXT, "X-Kvasir-Context", CONTEXT_HINT),
    ] {
        if headers.contains_key(name) {
            let detail =
                format!("{display_name} is not supported for {route}; nothing was changed");
            return Err(Problem::new(Code::BadHeader, detail).hint(hint));
        }
    }
    reject_ttl(headers)?;
    reject_unsupported(headers)
}

/// Parses a listing's conditions. Only a listing of one part of the ring has an ETag.
pub fn list_conditions(headers: &HeaderMap, is_part: bool) -> Result<Conditions, Problem> {
    if is_part {
        return conditions(headers);
    }
    if headers.contains_key(IF_MATCH) {
        let problem = Problem::new(Code::BadHeader, "If-Match is not supported for a whole list");
        return Err(problem.hint("Remove the header, or list one `part` of the ring."));
    }
    Ok(Conditions::default())
}

/// Returns a header's value, which must occur at most once and be visible ASCII.
fn single_value<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
    code: Code,
) -> Result<Option<&'a str>, Problem> {
    let mut values = headers.get_all(name).iter();
    let Some(first) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(Problem::new(code, format!("{name} is given more than once")));
    }
    match first.to_str() {
        Ok(text) => Ok(Some(text.trim())),
        Err(_) => Err(Problem::new(code, format!("{name} is not visible ASCII"))),
    }
}

pub fn conditions(headers: &HeaderMap) -> Result<Conditions, Problem> {
    Ok(Conditions {
        if_match: tags(headers, &IF_MATCH)?,
        if_none_match: tags(headers, &IF_NONE_MATCH)?,
    })
}

fn tags(headers: &HeaderMap, name: &HeaderName) -> Result<Option<EntityTags>, Problem> {
    if !headers.contains_key(name) {
        return Ok(None);
    }
    let lines: Option<Vec<&str>> = headers.get_all(name).iter().map(|l| l.to_str().ok()).collect();
    let malformed =
        || Problem::new(Code::BadHeader, format!("{name} is neither * nor a list of quoted tags"));
    lines.and_then(|lines| entity_tags(&lines)).map(Some).ok_or_else(malformed)
}

/// Parses the lines of `If-Match` or `If-None-Match`.
pub fn entity_tags(lines: &[&str]) -> Option<EntityTags> {
    let mut list = Vec::new();
    let mut any = false;
    for line in lines {
        let mut rest = line.trim();
        if rest == "*" {
            any = true;
            continue;
        }
        loop {
            // A list may have empty elements (RFC 9110, 5.6.1).
            rest = rest.trim_start_matches([',', ' ', '\t']);
            if rest.is_empty() {
                break;
            }
            let (weak, quoted) = match rest.strip_prefix("W/") {
                Some(quoted) => (true, quoted),
                None => (false, rest),
            };
            let inner = quoted.strip_prefix('"')?;
            let (tag, after) = inner.split_once('"')?;
            list.push((tag.to_owned(), weak));
            rest = after.trim_start();
            if !rest.is_empty() && !rest.starts_with(',') {
                return None;
            }
        }
    }
    match (any, list.is_empty()) {
        (true, true) => Some(EntityTags::Any),
        (false, false) => Some(EntityTags::Listed(list)),
        _ => None,
    }
}

/// The response format for a key with several siblings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SiblingFormat {
    /// 300 with a JSON list.
    Json,
    /// 300 with every body in `multipart/mixed`.
    Multipart,
    /// 409 with a problem body: the client accepts neither format.
    Refuse,
}

/// Chooses the format by `Accept`: the higher quality wins, then the more specific range, then
/// JSON. Defaults to JSON if the header is missing or unreadable.
pub fn sibling_format(headers: &HeaderMap) -> SiblingFormat {
    let mut json = (0, 0);
    let mut multipart = (0, 0);
    let mut seen = false;
    for (media, quality) in accepted(headers) {
        seen = true;
        let specificity = match media.as_str() {
            "*/*" => 1,
            "application/*" | "multipart/*" => 2,
            _ => 3,
        };
        if matches!(media.as_str(), "*/*" | "application/*" | "application/json") {
            json = most_specific(json, (specificity, quality));
        }
        if matches!(media.as_str(), "*/*" | "multipart/*" | "multipart/mixed") {
            multipart = most_specific(multipart, (specificity, quality));
        }
    }
    let rank = |(specificity, quality): (u8, u32)| (quality, specificity);
    match (json.1, multipart.1) {
        _ if !seen => SiblingFormat::Json,
        (0, 0) => SiblingFormat::Refuse,
        _ if rank(multipart) > rank(json) => SiblingFormat::Multipart,
        _ => SiblingFormat::Json,
    }
}

/// Returns the media ranges of `Accept` in lower case, each with its quality in thousandths. An
/// unreadable header accepts everything.
pub fn accepted(headers: &HeaderMap) -> impl Iterator<Item = (String, u32)> {
    let lines = headers.get_all(ACCEPT).into_iter().map(|line| line.to_str().unwrap_or("*/*"));
    lines.flat_map(|line| line.split(',')).filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let media = parts.next().filter(|media| !media.is_empty())?.to_ascii_lowercase();
        Some((media, parts.find_map(|part| part.strip_prefix("q=")).map_or(1_000, quality)))
    })
}

/// Returns the more specific of two `(specificity, quality)` media ranges.
fn most_specific(current: (u8, u32), new: (u8, u32)) -> (u8, u32) {
    if new.0 > current.0 { new } else { current }
}

/// Parses a quality value (up to three decimals) into thousandths. Invalid values count as 1.0.
fn quality(text: &str) -> u32 {
    let (whole, decimals) = text.split_once('.').unwrap_or((text, ""));
    let digits = decimals.len() <= 3 && decimals.bytes().all(|b| b.is_ascii_digit());
    match whole {
        "0" if digits => format!("{decimals:0<3}").parse().unwrap_or(1_000),
        _ => 1_000,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::ConditionResult;
    use proptest::prelude::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in pairs {
            map.append(*name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        map
    }

    #[test]
    fn context_header_is_optional_and_single() {
        assert_eq!(token(&headers(&[])), Ok(None));
        assert_eq!(token(&headers(&[("x-kvasir-context", "abc")])), Ok(Some("abc".to_owned())));
        let long = "a".repeat(TOKEN_HEADER_MAX_BYTES);
        assert_eq!(token(&headers(&[("x-kvasir-context", &long)])), Ok(Some(long.clone())));
        for bad in [
            headers(&[("x-kvasir-context", "")]),
            headers(&[("x-kvasir-context", "a"), ("x-kvasir-context", "a")]),
            headers(&[("x-kvasir-context", &format!("{long}a"))]),
            headers(&[("x-kvasir-context", "\u{e9}")]),
        ] {
            assert_eq!(token(&bad).unwrap_err().code(), Code::BadContext);
        }
    }

    #[test]
    fn repeats_header_is_a_boolean() {
        let parse = |value| is_retry(&headers(&[("x-kvasir-repeats", value)]));
        assert_eq!(
            (is_retry(&headers(&[])), parse("false"), parse("true")),
            (Ok(false), Ok(false), Ok(true))
        );
        assert_eq!(parse("1").unwrap_err().code(), Code::BadHeader);
    }

    #[test]
    fn content_type_is_single_and_bounded() {
        assert_eq!(
            content_type(&headers(&[("content-type", "text/plain")])),
            Ok(Some("text/plain".to_owned()))
        );
        assert_eq!(content_type(&headers(&[("content-type", "")])), Ok(None));
        let twice = headers(&[("content-type", "a/b"), ("content-type", "a/b")]);
        assert_eq!(content_type(&twice).unwrap_err().code(), Code::BadHeader);
        let long = headers(&[("content-type", &"a".repeat(256))]);
        assert_eq!(content_type(&long).unwrap_err().code(), Code::BadHeader);
    }

    #[test]
    fn unsupported_write_headers_are_rejected() {
        let date = ("if-unmodified-since", "Sun, 06 Nov 1994 08:49:37 GMT");
        for good in [
            headers(&[]),
            headers(&[("content-encoding", "Identity")]),
            headers(&[date, ("if-match", "\"a\"")]),
        ] {
            assert_eq!(reject_unsupported(&good), Ok(()), "{good:?}");
        }
        for (bad, expected_hint) in [
            (headers(&[date]), "If-Match"),
            (headers(&[("content-range", "bytes 5-9/10")]), "whole value"),
            (headers(&[("content-encoding", "gzip")]), "application/gzip"),
            (headers(&[("content-encoding", "identity, br")]), "unencoded"),
        ] {
            let problem = reject_unsupported(&bad).unwrap_err();
            assert_eq!(problem.code(), Code::BadHeader, "{bad:?}");
            let hint = problem.body().hint.as_deref().unwrap_or_default();
            assert!(hint.contains(expected_hint), "{hint}");
        }
    }

    #[test]
    fn conditions_are_parsed_and_evaluated() {
        let evaluate = |name: &'static str, value: &str, etag: Option<&str>| {
            conditions(&headers(&[(name, value)])).unwrap().evaluate(etag)
        };
        assert_eq!(evaluate("if-match", "\"a\"", Some("a")), ConditionResult::Satisfied);
        assert_eq!(evaluate("if-match", "\"b\", \"a\"", Some("a")), ConditionResult::Satisfied);
        assert_eq!(
            evaluate("if-match", ", \"b\",, \"a-json\" ,", Some("a")),
            ConditionResult::Satisfied
        );
        assert_eq!(evaluate("if-match", "W/\"a\"", Some("a")), ConditionResult::MatchFailed);
        assert_eq!(evaluate("if-match", "\"b\"", Some("a")), ConditionResult::MatchFailed);
        assert_eq!(evaluate("if-match", "*", Some("a")), ConditionResult::Satisfied);
        assert_eq!(evaluate("if-match", "*", None), ConditionResult::MatchFailed);
        assert_eq!(evaluate("if-none-match", "*", None), ConditionResult::Satisfied);
        assert_eq!(evaluate("if-none-match", "*", Some("a")), ConditionResult::NoneMatchFailed);
        assert_eq!(
            evaluate("if-none-match", "W/\"a\"", Some("a")),
            ConditionResult::NoneMatchFailed
        );
        assert_eq!(evaluate("if-none-match", "\"b\"", Some("a")), ConditionResult::Satisfied);
        assert!(conditions(&headers(&[])).unwrap().is_empty());
        for bad in ["a", "", "\"a", "\"a\" \"b\"", "*, \"a\"", "w/\"a\""] {
            let error = conditions(&headers(&[("if-match", bad)])).unwrap_err();
            assert_eq!(error.code(), Code::BadHeader, "{bad}");
        }
    }

    #[test]
    fn accept_selects_the_sibling_format() {
        for (accept, format) in [
            ("*/*", SiblingFormat::Json),
            ("application/json", SiblingFormat::Json),
            ("application/json, multipart/mixed", SiblingFormat::Json),
            ("multipart/mixed", SiblingFormat::Multipart),
            ("multipart/mixed, */*", SiblingFormat::Multipart),
            ("multipart/mixed;q=0.5, application/json;q=0.4", SiblingFormat::Multipart),
            ("multipart/mixed;q=0.5, application/json", SiblingFormat::Json),
            ("multipart/mixed;q=0, */*", SiblingFormat::Json),
            ("application/json;q=0, */*;q=0.1", SiblingFormat::Multipart),
            ("application/octet-stream", SiblingFormat::Refuse),
            ("text/html", SiblingFormat::Refuse),
            ("application/json;q=0", SiblingFormat::Refuse),
            ("", SiblingFormat::Json),
        ] {
            assert_eq!(sibling_format(&headers(&[("accept", accept)])), format, "{accept}");
        }
        assert_eq!(sibling_format(&headers(&[])), SiblingFormat::Json);
    }

    proptest! {
        #[test]
        fn random_values_never_panic(value in prop::collection::vec(32u8..=255, 0..100)) {
            let Ok(value) = HeaderValue::from_bytes(&value) else { return Ok(()) };
            let mut map = HeaderMap::new();
            for name in [CONTEXT, IF_MATCH, IF_NONE_MATCH, ACCEPT, CONTENT_TYPE] {
                map.insert(name, value.clone());
            }
            let _ = (token(&map), content_type(&map), sibling_format(&map));
            let _ = conditions(&map).map(|conditions| conditions.evaluate(Some("a")));
        }
    }
}
