//! Checks the destination bucket of a Redis import: it must be in the mode `redis` or `serial`, and
//! empty unless the user allows overwriting.

use hyper::Method;
use kvasir_admin_api::{BucketResponse, routes};
use kvasir_core::ring::{DATABASES, Mode};
use serde::de::DeserializeOwned;

use super::connection::RESTART_ADVICE;
use crate::client::{ApiRequest, Client, Reply};
use crate::failure::Failure;
use crate::pages::{ListQuery, page};

/// Returns the bucket that backs this Redis database number.
pub fn default_bucket(database: u32) -> Result<&'static str, Failure> {
    DATABASES.get(database as usize).copied().ok_or_else(|| {
        Failure::usage(
            format!(
                "Kvasir has databases 0 to {}, but no database {database}",
                DATABASES.len() - 1
            ),
            "choose one of them, as in --bucket redis-1",
        )
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ExpectedContents {
    Empty,
    /// Not empty, because an earlier run stored keys.
    Keys,
    Anything,
}

/// Checks the bucket, and declares it if it is an unused Redis database. Returns its mode.
pub async fn prepare(
    client: &Client,
    bucket: &str,
    expected: ExpectedContents,
) -> Result<Mode, Failure> {
    let target = routes::fill("/v1/buckets/{bucket}", &[bucket.as_bytes()]);
    let found: BucketResponse =
        parse_reply(client, &client.send(&ApiRequest::get(&target)).await?)?;
    let is_ready = found.declared && matches!(found.settings.mode, Mode::Redis | Mode::Serial);
    if !is_ready && (found.declared || !found.bucket.is_database()) {
        return Err(Failure::usage(
            format!("bucket `{bucket}` is not in `redis` mode; nothing was imported"),
            "use a bucket from redis-0 to redis-15, or declare a new one with `kvasir bucket set \
             NAME --mode redis`",
        ));
    }
    if expected == ExpectedContents::Keys && !has_keys(client, bucket).await? {
        let message = format!("the import cannot be resumed: bucket `{bucket}` has been emptied");
        return Err(Failure::error(message, RESTART_ADVICE));
    }
    if expected == ExpectedContents::Empty && has_keys(client, bucket).await? {
        return Err(Failure::error(
            format!("bucket `{bucket}` already has keys; nothing was imported"),
            format!(
                "add --overwrite to replace keys of the same name, choose another --bucket, or \
                 empty it with `kvasir bucket clear {bucket}`"
            ),
        ));
    }
    if !is_ready {
        let body = r#"{"mode":"redis"}"#.into();
        let reply = client
            .send(&ApiRequest { method: Method::PUT, body, ..ApiRequest::get(target) })
            .await?;
        if matches!(reply.status, 401 | 403) {
            return Err(Failure::error(
                format!("bucket `{bucket}` cannot be declared: {}", Failure::from(&reply).message),
                format!("have an administrator run `kvasir bucket set {bucket} --mode redis`"),
            ));
        }
        parse_reply::<BucketResponse>(client, &reply)?;
    }
    if let Some(seconds) = found.settings.ttl {
        eprintln!("warning: keys without a TTL get that of bucket `{bucket}`, {seconds} s");
    }
    Ok(if is_ready { found.settings.mode } else { Mode::Redis })
}

fn parse_reply<T: DeserializeOwned>(client: &Client, reply: &Reply) -> Result<T, Failure> {
    let found = (reply.status == 200).then(|| client.parse_json(reply).ok());
    found.flatten().ok_or_else(|| Failure::from(reply))
}

async fn has_keys(client: &Client, bucket: &str) -> Result<bool, Failure> {
    let bucket = Some(bucket.to_owned());
    let query =
        ListQuery { bucket, part: None, prefix: None, r: None, sloppy: None, values: false };
    let mut cursor = None;
    loop {
        let page = page(client, &query, cursor.as_deref(), 100).await?;
        if !page.keys.is_empty() || page.next.is_none() {
            return Ok(!page.keys.is_empty());
        }
        cursor = page.next;
    }
}
