//! Runs the requests of tests/clients/scenarios.py with this client: one JSON line in, one out.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use kvasir_client::{
    BatchItem, BoxError, Client, Delete, Entry, Error, ErrorKind, Level, LockOptions, Put, Result,
    Update,
};
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;

/// The scenarios write each byte as one character.
fn bytes(field: &Json) -> Vec<u8> {
    field.as_str().unwrap_or_default().chars().map(|letter| letter as u8).collect()
}

fn text(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

fn seconds(field: &Json) -> Option<Duration> {
    field.as_f64().map(Duration::from_secs_f64)
}

fn level(field: &Json) -> Option<Level> {
    let count = field.as_u64().map(|count| Level::Count(count as u32));
    count.or((field == "all").then_some(Level::All))
}

fn values(entry: &Entry) -> BTreeSet<String> {
    entry.siblings.iter().map(|value| text(&value.data)).collect()
}

fn entry_json(entry: Entry) -> Json {
    let expires = entry.expires.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let expires_ms = expires.map(|at| at.as_millis());
    json!({"values": values(&entry), "context": entry.context, "etag": entry.etag, "expires_ms": expires_ms})
}

fn error_json(error: Error) -> Json {
    let name = match error.kind() {
        ErrorKind::Other => "KvasirError".to_owned(),
        kind => format!("{kind:?}Error"),
    };
    json!({"error": name, "code": error.code(), "may_be_stored": error.may_be_stored()})
}

fn union<'a>(values: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<u8>, BoxError> {
    let words = values.into_iter().flat_map(|value| value.split(|byte| *byte == b' '));
    Ok(Vec::from_iter(BTreeSet::from_iter(words.filter(|word| !word.is_empty()))).join(&b' '))
}

fn bucket(request: &Json) -> &str {
    request["bucket"].as_str().expect("a bucket")
}

fn put<'a>(client: &'a Client, request: &Json) -> Put<'a> {
    let mut put = client.put(bucket(request), bytes(&request["key"]), bytes(&request["value"]));
    if let Some(ttl) = seconds(&request["ttl"]) {
        put = put.ttl(ttl);
    }
    if let Some(etag) = request["if_match"].as_str() {
        put = put.if_match(etag);
    }
    if request["if_absent"] == true {
        put = put.if_absent();
    }
    put.context(request["context"].as_str().map(String::from))
}

fn delete<'a>(client: &'a Client, request: &Json) -> Delete<'a> {
    let delete = client.delete(bucket(request), bytes(&request["key"]));
    let delete = request["context"].as_str().into_iter().fold(delete, Delete::context);
    request["if_match"].as_str().into_iter().fold(delete, Delete::if_match)
}

/// Reports when it got the lock, and the last moment at which it still had it.
async fn hold(client: &Client, request: &Json) -> Result<Json> {
    let now = || UNIX_EPOCH.elapsed().expect("a clock").as_secs_f64();
    let mut options = LockOptions::default();
    options.ttl = seconds(&request["ttl"]).unwrap_or(options.ttl);
    options.timeout = seconds(&request["timeout"]).unwrap_or(options.timeout);
    let name = request["name"].as_str().unwrap_or_default();
    let wait = client.lock_as(name, bucket(request), bytes(&request["key"]), options);
    let wait_limit = seconds(&request["cancel_after"]).unwrap_or(Duration::MAX);
    let Ok(lock) = tokio::time::timeout(wait_limit, wait).await else {
        return Ok(json!({"cancelled": true}));
    };
    let lock = lock?;
    let (start, fence) = (now(), lock.fence()?);
    let mut end = start;
    let work = async {
        while end < start + request["seconds"].as_f64().expect("seconds") {
            let seen = now();
            if lock.is_held() {
                end = seen;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let was_told = tokio::select! { () = work => false, () = lock.lost() => true };
    Ok(match lock.release().await {
        Ok(()) => json!({"start": start, "end": end, "fence": fence}),
        Err(_) => json!({"start": start, "end": end, "fence": fence, "lost": was_told}),
    })
}

async fn add_one(client: Client, request: Json) -> Result<()> {
    let update = client.update_retrying(bucket(&request), bytes(&request["key"]), |old| {
        Ok((text(old.unwrap_or(b"0")).parse::<u64>()? + 1).to_string())
    });
    let update = seconds(&request["ttl"]).into_iter().fold(update, Update::ttl);
    if request["keep_ttl"] == true { update.keep_ttl() } else { update }.await.map(drop)
}

/// Increments a number from several tasks at once.
async fn add(client: &Client, request: &Json) -> Result<Json> {
    let times = 0..request["times"].as_u64().unwrap_or(1);
    let tasks = JoinSet::from_iter(times.map(|_| add_one(client.clone(), request.clone())));
    tasks.join_all().await.into_iter().collect::<Result<()>>().map(|()| json!({}))
}

async fn perform(mut client: Client, request: Json) -> Result<Json> {
    client = level(&request["r"]).map_or(client.clone(), |level| client.with_r(level));
    client = level(&request["w"]).map_or(client.clone(), |level| client.with_w(level));
    client = request["sloppy"].as_bool().map_or(client.clone(), |on| client.with_sloppy(on));
    let (name, key) = (bucket(&request), bytes(&request["key"]));
    Ok(match request["op"].as_str().expect("an operation") {
        "get" => entry_json(client.get(name, key).await?),
        "put" => json!({"etag": put(&client, &request).await?.etag}),
        "delete" => json!({"context": delete(&client, &request).await?.context}),
        "append" => {
            let word = bytes(&request["word"]);
            let append = |old: Option<&[u8]>| union(old.into_iter().chain([&*word]));
            let mut update = client.update_retrying(name, key, append);
            if request["merge"] == true {
                update = update.merge(|siblings| union(siblings.iter().map(|value| &*value.data)));
            }
            json!({"value": text(&update.await?)})
        }
        "batch" => {
            let item = |item: &Json| match item["op"].as_str() {
                Some("put") => put(&client, item).into(),
                Some("delete") => delete(&client, item).into(),
                _ => BatchItem::get(bucket(item), bytes(&item["key"])),
            };
            let items = Vec::from_iter(request["items"].as_array().into_iter().flatten().map(item));
            let results = client.batch(items).await?.into_iter();
            json!({"results": Json::from_iter(results.map(|one| one.map_or_else(error_json, entry_json)))})
        }
        "keys" => {
            let (mut keys, mut found) = (client.keys(name, bytes(&request["prefix"])), Vec::new());
            while let Some(key) = keys.try_next().await? {
                found.push(text(&key));
            }
            found.sort();
            json!({"keys": found})
        }
        "entries" => {
            let (mut all, mut found) = (client.entries(name, bytes(&request["prefix"])), json!({}));
            while let Some((key, entry)) = all.try_next().await? {
                found[text(&key)] = entry_json(entry);
            }
            found
        }
        "add" => add(&client, &request).await?,
        "holder" => json!({"name": client.lock_holder(name, key).await?}),
        "watch" => {
            let (mut watch, mut seen) = (client.watch(name, key), Vec::new());
            while let Some(entry) = watch.try_next().await? {
                seen.push(values(&entry));
                if values(&entry).iter().any(|value| request["until"] == **value) {
                    break;
                }
            }
            json!({"seen": seen})
        }
        _ => hold(&client, &request).await?,
    })
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let client = Client::from_env()?;
    for line in std::io::stdin().lines() {
        // Spawned, so that this compiles only if every future of the client is `Send`.
        let result = tokio::spawn(perform(client.clone(), serde_json::from_str(&line?)?)).await?;
        println!("{}", result.unwrap_or_else(error_json));
    }
    Ok(())
}
