//! Parses the admin port's query parameters, other than boolean flags.

use bytes::Bytes;
use kvasir_admin_api::activity::STEP_MAX_SECONDS;
use kvasir_admin_api::problem::code;
use kvasir_admin_api::top::{LIMIT_DEFAULT, LIMIT_MAX};
use kvasir_admin_api::{ApiResult, Problem};
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};

use crate::edge::http::path::unescape;

/// With this step, the activity report covers five minutes.
const STEP_DEFAULT_SECONDS: u32 = 5;

pub(super) fn bad_query(detail: String) -> Box<Problem> {
    Box::new(Problem::new(code::BAD_QUERY, detail))
}

/// Returns the decoded value of each of `names`. Rejects unknown and repeated parameters.
fn values<const N: usize>(query: Option<&str>, names: [&str; N]) -> ApiResult<[Option<Bytes>; N]> {
    let mut values = [const { None }; N];
    for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let Some(index) = names.iter().position(|candidate| *candidate == name) else {
            let names = names.join("` and `");
            return Err(bad_query(format!("unknown parameter; this route accepts only `{names}`")));
        };
        let value = value.replace('+', " ");
        let value = unescape(value.as_bytes())
            .ok_or_else(|| bad_query(format!("`{name}` has invalid percent-encoding")))?;
        if values[index].replace(Bytes::from(value.into_owned())).is_some() {
            return Err(bad_query(format!("`{name}` is given more than once")));
        }
    }
    Ok(values)
}

fn require_length(name: &str, value: Option<Bytes>, max: usize) -> ApiResult<Bytes> {
    let value = value.filter(|value| (1..=max).contains(&value.len()));
    value.ok_or_else(|| bad_query(format!("`{name}` must be 1 to {max} bytes")))
}

pub(super) fn step(query: Option<&str>) -> ApiResult<u32> {
    let [Some(step)] = values(query, ["step"])? else { return Ok(STEP_DEFAULT_SECONDS) };
    let step = std::str::from_utf8(&step).ok().and_then(|text| text.parse().ok());
    step.filter(|step| (1..=STEP_MAX_SECONDS).contains(step))
        .ok_or_else(|| bad_query(format!("`step` must be 1 to {STEP_MAX_SECONDS} (seconds)")))
}

pub(super) fn limit(query: Option<&str>) -> ApiResult<usize> {
    let [Some(limit)] = values(query, ["limit"])? else { return Ok(LIMIT_DEFAULT) };
    let limit = std::str::from_utf8(&limit).ok().and_then(|text| text.parse().ok());
    limit
        .filter(|limit| (1..=LIMIT_MAX).contains(limit))
        .ok_or_else(|| bad_query(format!("`limit` must be 1 to {LIMIT_MAX}")))
}

pub(super) fn bucket(query: Option<&str>) -> ApiResult<Option<Bytes>> {
    let [bucket] = values(query, ["bucket"])?;
    bucket.map(|bucket| require_length("bucket", Some(bucket), BUCKET_MAX_BYTES)).transpose()
}

/// Parses `?bucket=NAME&key=KEY`. The key is not in the path, where a browser would normalise `..`.
pub(super) fn bucket_and_key(query: Option<&str>) -> ApiResult<(Bytes, Bytes)> {
    let [bucket, key] = values(query, ["bucket", "key"])?;
    Ok((
        require_length("bucket", bucket, BUCKET_MAX_BYTES)?,
        require_length("key", key, KEY_MAX_BYTES)?,
    ))
}
