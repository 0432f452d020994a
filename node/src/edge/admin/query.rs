//! Query parameters that carry a value.

use bytes::Bytes;
use kvasir_core::admin_api::activity::STEP_MAX_SECONDS;
use kvasir_core::admin_api::problem::code;
use kvasir_core::admin_api::{Answered, Problem};
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};

use crate::edge::http::path::unescape;

/// Five minutes in all.
const STEP_DEFAULT_SECONDS: u32 = 5;

pub(super) fn bad_query(detail: String) -> Box<Problem> {
    Box::new(Problem::new(code::BAD_QUERY, detail))
}

/// The decoded value of each of `names`. Unknown and repeated parameters are refused.
fn values<const N: usize>(query: Option<&str>, names: [&str; N]) -> Answered<[Option<Bytes>; N]> {
    let mut values = [const { None }; N];
    for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let Some(at) = names.iter().position(|known| *known == name) else {
            let names = names.join("` and `");
            return Err(bad_query(format!("unknown parameter; this route accepts only `{names}`")));
        };
        let value = value.replace('+', " ");
        let value = unescape(value.as_bytes())
            .ok_or_else(|| bad_query(format!("`{name}` has invalid percent-encoding")))?;
        if values[at].replace(Bytes::from(value.into_owned())).is_some() {
            return Err(bad_query(format!("`{name}` is given more than once")));
        }
    }
    Ok(values)
}

fn sized(name: &str, value: Option<Bytes>, max: usize) -> Answered<Bytes> {
    let value = value.filter(|value| (1..=max).contains(&value.len()));
    value.ok_or_else(|| bad_query(format!("`{name}` must be 1 to {max} bytes")))
}

/// `?step=SECONDS`, optional.
pub(super) fn step(query: Option<&str>) -> Answered<u32> {
    let [Some(step)] = values(query, ["step"])? else { return Ok(STEP_DEFAULT_SECONDS) };
    let step = std::str::from_utf8(&step).ok().and_then(|text| text.parse().ok());
    step.filter(|step| (1..=STEP_MAX_SECONDS).contains(step))
        .ok_or_else(|| bad_query(format!("`step` must be 1 to {STEP_MAX_SECONDS} (seconds)")))
}

/// `?bucket=NAME`, optional.
pub(super) fn bucket(query: Option<&str>) -> Answered<Option<Bytes>> {
    let [bucket] = values(query, ["bucket"])?;
    bucket.map(|bucket| sized("bucket", Some(bucket), BUCKET_MAX_BYTES)).transpose()
}

/// `?bucket=NAME&key=KEY`. A browser would normalise a key such as `..` in a path.
pub(super) fn bucket_and_key(query: Option<&str>) -> Answered<(Bytes, Bytes)> {
    let [bucket, key] = values(query, ["bucket", "key"])?;
    Ok((sized("bucket", bucket, BUCKET_MAX_BYTES)?, sized("key", key, KEY_MAX_BYTES)?))
}
