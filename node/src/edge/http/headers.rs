//! Request headers of key requests: the causal token, conditions, the content type, and what kinds
//! of body the client takes. What would make a write mean something else than is done is refused.

use hyper::HeaderMap;
use hyper::header::{
    ACCEPT, CONTENT_ENCODING, CONTENT_RANGE, CONTENT_TYPE, HeaderName, HeaderValue, IF_MATCH,
    IF_NONE_MATCH, IF_UNMODIFIED_SINCE,
};
use kvasir_core::limits::{CONTENT_TYPE_MAX_BYTES, TOKEN_HEADER_MAX_BYTES};

use super::problem::{Code, Problem};
use crate::coordinator::{Conditions, Tags};

/// The causal token, in requests and answers.
pub const CONTEXT: HeaderName = HeaderName::from_static("x-kvasir-context");
/// `true` in a put or a batch that was sent before and whose answer did not come.
pub const REPEATS: HeaderName = HeaderName::from_static("x-kvasir-repeats");
/// The id of the restore lock that a request holds.
pub const RESTORE: HeaderName = HeaderName::from_static("x-kvasir-restore");
/// `agreed/N` in answers to reads.
pub const REPLICAS: HeaderName = HeaderName::from_static("x-kvasir-replicas");
/// `owners/N` in answers to reads: how many of the replicas that took part were owners.
pub const OWNERS: HeaderName = HeaderName::from_static("x-kvasir-owners");
/// Life left of a value, with its unit, in answers to reads.
pub const TTL: HeaderName = HeaderName::from_static("x-kvasir-ttl");
/// The counted acknowledgements in answers to writes.
pub const ACKS: HeaderName = HeaderName::from_static("x-kvasir-acks");

/// Says how many of a key's N owners took part in a read.
pub fn put_owners(headers: &mut HeaderMap, owners: u32, replicas: u32) {
    if let Ok(value) = HeaderValue::try_from(format!("{owners}/{replicas}")) {
        headers.insert(OWNERS, value);
    }
}

/// The encoded token, if the request carries one.
pub fn token(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(text) = single(headers, &CONTEXT, Code::BadContext)? else { return Ok(None) };
    if text.is_empty() {
        let next = "Omit the header to write without a causal context.";
        return Err(Problem::new(Code::BadContext, "X-Kvasir-Context is empty").next(next));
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

/// Whether the request says that it repeats an earlier one.
pub fn repeats(headers: &HeaderMap) -> Result<bool, Problem> {
    match single(headers, &REPEATS, Code::BadHeader)? {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(_) => Err(Problem::new(Code::BadHeader, "X-Kvasir-Repeats is neither true nor false")),
    }
}

/// The restore lock that the request claims to hold.
pub fn restore(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let id = single(headers, &RESTORE, Code::BadHeader)?.map(str::parse).transpose();
    id.map_err(|_| Problem::new(Code::BadHeader, "X-Kvasir-Restore is not a number"))
}

/// The content type to store, if the request names one.
pub fn content_type(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(text) = single(headers, &CONTENT_TYPE, Code::BadHeader)? else { return Ok(None) };
    if text.len() > CONTENT_TYPE_MAX_BYTES {
        let detail = format!("Content-Type has more than {CONTENT_TYPE_MAX_BYTES} bytes");
        return Err(Problem::new(Code::BadHeader, detail));
    }
    Ok((!text.is_empty()).then(|| text.to_owned()))
}

/// Refuses a write with a header that changes its meaning in a way that is not supported. Were it left out of
/// account, a newer value would be deleted, or a part or an encoded form stored as the value.
pub fn means_what_is_done(headers: &HeaderMap) -> Result<(), Problem> {
    let refused = |detail: &str, next: &str| Err(Problem::new(Code::BadHeader, detail).next(next));
    // Beside If-Match it counts for nothing (RFC 9110, 13.1.4).
    if headers.contains_key(IF_UNMODIFIED_SINCE) && !headers.contains_key(IF_MATCH) {
        let detail = "If-Unmodified-Since is not supported for writes";
        return refused(detail, "Send If-Match with the ETag of a read.");
    }
    if headers.contains_key(CONTENT_RANGE) {
        let detail = "Content-Range is not supported: a value is stored whole";
        return refused(detail, "Send the whole value, without Content-Range (curl: without -C).");
    }
    if headers.contains_key(TTL) {
        let detail = "X-Kvasir-TTL is a response header, and sets no TTL";
        return refused(detail, "Use the parameter `ttl`; in a batch, the item's `ttl`.");
    }
    let is_plain = |coding: &HeaderValue| {
        let coding = coding.as_bytes().trim_ascii();
        coding.is_empty() || coding.eq_ignore_ascii_case(b"identity")
    };
    if !headers.get_all(CONTENT_ENCODING).iter().all(is_plain) {
        let detail = "Content-Encoding is not supported: it is not stored with the value";
        let next =
            "Send the value unencoded, or give the encoding as its Content-Type: application/gzip.";
        return refused(detail, next);
    }
    Ok(())
}

/// Refuses the headers of a write to one key on a route that changes something else. Ignoring a condition or a
/// context would do more than was asked for.
pub fn unconditional(headers: &HeaderMap, route: &str) -> Result<(), Problem> {
    const CONDITION: &str =
        "Remove the header; only a PUT or DELETE of one key can be conditional.";
    const CONTEXTS: &str = "Remove the header; a batch takes a `context` in each item.";
    for (name, shown, next) in [
        (IF_MATCH, "If-Match", CONDITION),
        (IF_NONE_MATCH, "If-None-Match", CONDITION),
        (IF_UNMODIFIED_SINCE, "If-Unmodified-Since", CONDITION),
        (CONTEXT, "X-Kvasir-Context", CONTEXTS),
    ] {
        if headers.contains_key(name) {
            let detail = format!("{shown} is not supported for {route}; nothing was changed");
            return Err(Problem::new(Code::BadHeader, detail).next(next));
        }
    }
    means_what_is_done(headers)
}

/// The conditions of a list. Only a part of the ring has an ETag that `If-Match` could name.
pub fn list_conditions(headers: &HeaderMap, is_part: bool) -> Result<Conditions, Problem> {
    if is_part {
        return conditions(headers);
    }
    if headers.contains_key(IF_MATCH) {
        let problem = Problem::new(Code::BadHeader, "If-Match is not supported for a whole list");
        return Err(problem.next("Remove the header, or list one `part` of the ring."));
    }
    Ok(Conditions::default())
}

/// The only value of a header as visible ASCII.
fn single<'a>(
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

/// Reads `If-Match` and `If-None-Match`.
pub fn conditions(headers: &HeaderMap) -> Result<Conditions, Problem> {
    Ok(Conditions {
        if_match: tags(headers, &IF_MATCH)?,
        if_none_match: tags(headers, &IF_NONE_MATCH)?,
    })
}

fn tags(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Tags>, Problem> {
    let mut list = Vec::new();
    let mut any = false;
    let broken =
        || Problem::new(Code::BadHeader, format!("{name} is neither * nor a list of quoted tags"));
    let mut lines = headers.get_all(name).iter().peekable();
    if lines.peek().is_none() {
        return Ok(None);
    }
    for line in lines {
        let mut rest = line.to_str().map_err(|_| broken())?.trim();
        if rest == "*" {
            any = true;
            continue;
        }
        loop {
            // A list may have empty places (RFC 9110, 5.6.1).
            rest = rest.trim_start_matches([',', ' ', '\t']);
            if rest.is_empty() {
                break;
            }
            let (weak, quoted) = match rest.strip_prefix("W/") {
                Some(quoted) => (true, quoted),
                None => (false, rest),
            };
            let inner = quoted.strip_prefix('"').ok_or_else(broken)?;
            let (tag, after) = inner.split_once('"').ok_or_else(broken)?;
            list.push((tag.to_owned(), weak));
            rest = after.trim_start();
            if !rest.is_empty() && !rest.starts_with(',') {
                return Err(broken());
            }
        }
    }
    match (any, list.is_empty()) {
        (true, true) => Ok(Some(Tags::Any)),
        (false, false) => Ok(Some(Tags::Listed(list))),
        _ => Err(broken()),
    }
}

/// How to show several siblings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SiblingForm {
    /// 300 with a JSON list.
    Json,
    /// 300 with every body in `multipart/mixed`.
    Multipart,
    /// 409 with a problem body: the client takes neither.
    Refuse,
}

/// Chooses the form by `Accept`: the higher quality wins, then the more specific range, then JSON.
/// Without the header, or where it cannot be read, JSON.
pub fn sibling_form(headers: &HeaderMap) -> SiblingForm {
    let mut json = (0, 0);
    let mut multipart = (0, 0);
    let mut seen = false;
    for line in headers.get_all(ACCEPT) {
        for range in line.to_str().unwrap_or("*/*").split(',') {
            let mut parts = range.split(';').map(str::trim);
            let media = parts.next().unwrap_or_default().to_ascii_lowercase();
            if media.is_empty() {
                continue;
            }
            seen = true;
            let quality = parts.find_map(|part| part.strip_prefix("q=")).map_or(1_000, quality);
            let specific = match media.as_str() {
                "*/*" => 1,
                "application/*" | "multipart/*" => 2,
                _ => 3,
            };
            if matches!(media.as_str(), "*/*" | "application/*" | "application/json") {
                json = most_specific(json, (specific, quality));
            }
            if matches!(media.as_str(), "*/*" | "multipart/*" | "multipart/mixed") {
                multipart = most_specific(multipart, (specific, quality));
            }
        }
    }
    let rank = |(specific, quality): (u8, u32)| (quality, specific);
    match (json.1, multipart.1) {
        _ if !seen => SiblingForm::Json,
        (0, 0) => SiblingForm::Refuse,
        _ if rank(multipart) > rank(json) => SiblingForm::Multipart,
        _ => SiblingForm::Json,
    }
}

/// The range that decides about a type: the most specific one that names it.
fn most_specific(held: (u8, u32), new: (u8, u32)) -> (u8, u32) {
    if new.0 > held.0 { new } else { held }
}

/// `0` to `1` with up to three decimals, in thousandths; anything else counts as 1.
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
    use crate::coordinator::Verdict;
    use proptest::prelude::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in pairs {
            map.append(*name, HeaderValue::from_str(value).unwrap());
        }
        map
    }

    #[test]
    fn one_token_or_none() {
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
    fn a_request_says_whether_it_repeats_another() {
        let said = |value| repeats(&headers(&[("x-kvasir-repeats", value)]));
        assert_eq!(
            (repeats(&headers(&[])), said("false"), said("true")),
            (Ok(false), Ok(false), Ok(true))
        );
        assert_eq!(said("1").unwrap_err().code(), Code::BadHeader);
    }

    #[test]
    fn a_content_type_is_one_short_text() {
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
    fn a_header_that_changes_what_a_write_means_is_refused() {
        let date = ("if-unmodified-since", "Sun, 06 Nov 1994 08:49:37 GMT");
        for good in [
            headers(&[]),
            headers(&[("content-encoding", "Identity")]),
            headers(&[date, ("if-match", "\"a\"")]),
        ] {
            assert_eq!(means_what_is_done(&good), Ok(()), "{good:?}");
        }
        for (bad, instead) in [
            (headers(&[date]), "If-Match"),
            (headers(&[("content-range", "bytes 5-9/10")]), "whole value"),
            (headers(&[("content-encoding", "gzip")]), "application/gzip"),
            (headers(&[("content-encoding", "identity, br")]), "unencoded"),
        ] {
            let problem = means_what_is_done(&bad).unwrap_err();
            assert_eq!(problem.code(), Code::BadHeader, "{bad:?}");
            let hint = problem.body().hint.as_deref().unwrap_or_default();
            assert!(hint.contains(instead), "{hint}");
        }
    }

    #[test]
    fn conditions_judge() {
        let judge = |name: &'static str, value: &str, shown: Option<&str>| {
            conditions(&headers(&[(name, value)])).unwrap().judge(shown)
        };
        assert_eq!(judge("if-match", "\"a\"", Some("a")), Verdict::Hold);
        assert_eq!(judge("if-match", "\"b\", \"a\"", Some("a")), Verdict::Hold);
        assert_eq!(judge("if-match", ", \"b\",, \"a-json\" ,", Some("a")), Verdict::Hold);
        assert_eq!(judge("if-match", "W/\"a\"", Some("a")), Verdict::MatchFailed);
        assert_eq!(judge("if-match", "\"b\"", Some("a")), Verdict::MatchFailed);
        assert_eq!(judge("if-match", "*", Some("a")), Verdict::Hold);
        assert_eq!(judge("if-match", "*", None), Verdict::MatchFailed);
        assert_eq!(judge("if-none-match", "*", None), Verdict::Hold);
        assert_eq!(judge("if-none-match", "*", Some("a")), Verdict::NoneMatchFailed);
        assert_eq!(judge("if-none-match", "W/\"a\"", Some("a")), Verdict::NoneMatchFailed);
        assert_eq!(judge("if-none-match", "\"b\"", Some("a")), Verdict::Hold);
        assert!(conditions(&headers(&[])).unwrap().is_empty());
        for bad in ["a", "", "\"a", "\"a\" \"b\"", "*, \"a\"", "w/\"a\""] {
            let error = conditions(&headers(&[("if-match", bad)])).unwrap_err();
            assert_eq!(error.code(), Code::BadHeader, "{bad}");
        }
    }

    #[test]
    fn accept_chooses_the_form() {
        for (accept, form) in [
            ("*/*", SiblingForm::Json),
            ("application/json", SiblingForm::Json),
            ("application/json, multipart/mixed", SiblingForm::Json),
            ("multipart/mixed", SiblingForm::Multipart),
            ("multipart/mixed, */*", SiblingForm::Multipart),
            ("multipart/mixed;q=0.5, application/json;q=0.4", SiblingForm::Multipart),
            ("multipart/mixed;q=0.5, application/json", SiblingForm::Json),
            ("multipart/mixed;q=0, */*", SiblingForm::Json),
            ("application/json;q=0, */*;q=0.1", SiblingForm::Multipart),
            ("application/octet-stream", SiblingForm::Refuse),
            ("text/html", SiblingForm::Refuse),
            ("application/json;q=0", SiblingForm::Refuse),
            ("", SiblingForm::Json),
        ] {
            assert_eq!(sibling_form(&headers(&[("accept", accept)])), form, "{accept}");
        }
        assert_eq!(sibling_form(&headers(&[])), SiblingForm::Json);
    }

    proptest! {
        #[test]
        fn random_values_never_panic(value in prop::collection::vec(32u8..=255, 0..100)) {
            let Ok(value) = HeaderValue::from_bytes(&value) else { return Ok(()) };
            let mut map = HeaderMap::new();
            for name in [CONTEXT, IF_MATCH, IF_NONE_MATCH, ACCEPT, CONTENT_TYPE] {
                map.insert(name, value.clone());
            }
            let _ = (token(&map), content_type(&map), sibling_form(&map));
            let _ = conditions(&map).map(|conditions| conditions.judge(Some("a")));
        }
    }
}
