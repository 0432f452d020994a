//! The bucket that a Redis database is copied into: it must be in `redis` mode, and empty unless the user says otherwise.

use hyper::Method;
use kvasir_core::admin_api::{BucketAnswer, BucketList, routes};
use kvasir_core::ring::{DATABASES, Mode};
use serde::de::DeserializeOwned;

use super::connection::START_OVER;
use crate::client::{Ask, Client, Reply};
use crate::failure::Failure;
use crate::pages::{Wanted, page};

/// The bucket that Redis clients get with this database number.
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

/// What the bucket must hold for an import to go ahead.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    Empty,
    /// An earlier run has stored some.
    Keys,
    Anything,
}

/// The id of the cluster, by which a resumed import knows that it writes to the same one.
pub async fn cluster_id(client: &Client) -> Result<Option<String>, Failure> {
    let list: BucketList = read(client, &client.ask(&Ask::get("/v1/buckets")).await?)?;
    Ok(list.cluster.map(|cluster| cluster.id.to_string()))
}

/// Checks the bucket, and declares it if it is a database that nobody has used yet.
pub async fn prepare(client: &Client, bucket: &str, expected: Expected) -> Result<(), Failure> {
    let target = routes::fill("/v1/buckets/{bucket}", &[bucket.as_bytes()]);
    let found: BucketAnswer = read(client, &client.ask(&Ask::get(&target)).await?)?;
    let is_ready = found.declared && found.settings.mode == Mode::Redis;
    if !is_ready && (found.declared || !found.bucket.is_database()) {
        return Err(Failure::usage(
            format!("bucket `{bucket}` is not in `redis` mode; nothing was imported"),
            "use a bucket from redis-0 to redis-15, or declare a new one with `kvasir bucket set \
             NAME --mode redis`",
        ));
    }
    if expected == Expected::Keys && !has_keys(client, bucket).await? {
        let message = format!("the import cannot be resumed: bucket `{bucket}` has been emptied");
        return Err(Failure::error(message, START_OVER));
    }
    if expected == Expected::Empty && has_keys(client, bucket).await? {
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
        let reply = client.ask(&Ask { method: Method::PUT, body, ..Ask::get(target) }).await?;
        if matches!(reply.status, 401 | 403) {
            return Err(Failure::error(
                format!("bucket `{bucket}` cannot be declared: {}", reply.failure().message),
                format!("have an administrator run `kvasir bucket set {bucket} --mode redis`"),
            ));
        }
        read::<BucketAnswer>(client, &reply)?;
    }
    if let Some(seconds) = found.settings.ttl {
        eprintln!("warning: keys without a TTL get that of bucket `{bucket}`, {seconds} s");
    }
    Ok(())
}

fn read<T: DeserializeOwned>(client: &Client, reply: &Reply) -> Result<T, Failure> {
    let found = (reply.status == 200).then(|| client.read(reply).ok());
    found.flatten().ok_or_else(|| reply.failure())
}

async fn has_keys(client: &Client, bucket: &str) -> Result<bool, Failure> {
    let bucket = Some(bucket.to_owned());
    let wanted = Wanted { bucket, part: None, prefix: None, r: None, sloppy: None, values: false };
    let mut cursor = None;
    loop {
        let page = page(client, &wanted, cursor.as_deref(), 100).await?;
        if !page.keys.is_empty() || page.next.is_none() {
            return Ok(!page.keys.is_empty());
        }
        cursor = page.next;
    }
}
