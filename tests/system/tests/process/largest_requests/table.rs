//! The kinds of requests, and the data that they work on.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kvasir_core::limits::{VALUE_DEFAULT_MAX_BYTES, VALUE_HARD_MAX_BYTES};
use serde_json::{Value, json};

use super::wire::{Arguments, Request, http, pipeline, redis, redis_with};

/// A name, and the request of each client. Client 0 runs alone, before the others.
pub type Row = (&'static str, fn(&Values, usize) -> Request);

/// The Redis strings `s0`, `s1` and so on have the largest size. They do not fit any cache together.
const STRINGS: usize = 12;
/// The number of the largest HTTP values in bucket `values`.
const VALUES: usize = 40;
/// The number of keys in bucket `siblings`. Each has as many of those values as fit.
const SIBLING_KEYS: usize = 3;
/// The collections `hash`, `set`, `zset` and `list` reach their limit with this many elements.
const ELEMENTS: usize = 4_000;
const ELEMENT_BYTES: usize = 4_100;
const ARGUMENTS_MAX: usize = 65_536;
static NO_BODY: Bytes = Bytes::new();

/// The rows run in this order, so those that remove data come last.
#[rustfmt::skip]
pub const ROWS: &[Row] = &[
    ("HTTP GET", |_, n| http(&format!("GET /v1/kv/values/{}", n % VALUES), &NO_BODY)),
    ("HTTP GET of siblings", |_, n| http(&format!("GET {}", siblings(n)), &NO_BODY)),
    ("HTTP GET of a string", |_, n| http(&format!("GET /v1/kv/redis-0/{}", string(n)), &NO_BODY)),
    ("HTTP GET of a hash", |_, _| http("GET /v1/kv/redis-0/hash", &NO_BODY)),
    ("HTTP HEAD", |_, n| http(&format!("HEAD /v1/kv/redis-0/{}", string(n)), &NO_BODY)),
    ("HTTP watch", |_, n| http(&format!("GET {}?wait=1s", siblings(n)), &NO_BODY)),
    ("HTTP batch of reads", |values, _| http("POST /v1/batch", &values.batch_of_reads)),
    ("HTTP page of values", |_, _| http("GET /v1/kv/redis-0?values=true&limit=10000", &NO_BODY)),
    ("HTTP export", |_, _| http("GET /v1/kv/siblings?values=true\nAccept: application/x-ndjson", &NO_BODY)),
    ("HTTP usage", |_, _| http("GET /v1/usage", &NO_BODY)),
    ("HTTP PUT", |values, n| http(&format!("PUT /v1/kv/new/{n}"), &values.value)),
    ("HTTP conditional PUT", |values, n| http(&format!("PUT /v1/kv/values/{}\nIf-Match: *", n % VALUES), &values.value)),
    ("HTTP PUT that returns siblings", |_, n| http(&format!("PUT {}?returnbody=true", siblings(n)), &format!("{n}").into())),
    ("HTTP batch of writes", |values, _| http("POST /v1/batch", &values.batch_of_writes)),
    ("GET", |_, n| redis(&format!("GET {}", string(n)))),
    ("GETRANGE", |_, n| redis(&format!("GETRANGE {} 0 0", string(n)))),
    ("MGET", |_, n| redis(&format!("MGET {} {}", string(n), string(n + 1)))),
    ("EXISTS", |_, n| redis(&format!("EXISTS {}", Vec::from_iter((n..n + STRINGS).map(string)).join(" ")))),
    ("EXISTS of most keys", |values, _| redis_with("EXISTS", &values.most_keys)),
    ("STRLEN, TYPE, TTL and MEMORY USAGE", |_, n| each(&["STRLEN", "TYPE", "TTL", "MEMORY USAGE"], &string(n))),
    ("SCAN", |_, _| redis("SCAN 0 COUNT 10000")),
    ("KEYS and DBSIZE", |_, _| pipeline([redis("KEYS *"), redis("DBSIZE")])),
    ("whole collections", |_, n| redis(["HGETALL hash", "SMEMBERS set", "ZRANGE zset 0 -1", "LRANGE list 0 -1"][n % 4])),
    ("combined collections", |_, n| redis(["SUNION set set", "ZUNION 2 zset set"][n % 2])),
    ("scans and samples", |_, n| redis(["HSCAN hash 0 COUNT 100000", "SRANDMEMBER set -4000"][n % 2])),
    ("ECHO", |values, _| redis_with("ECHO", &values.string)),
    ("PUBLISH", |values, _| redis_with("PUBLISH channel", &values.string)),
    ("SUBSCRIBE", |values, _| redis_with("SUBSCRIBE", &values.channels)),
    ("SET", |values, n| redis_with(&format!("SET {}", string(n)), &values.string)),
    ("MSET", |values, _| redis_with("MSET", &values.fields)),
    ("HSET, SADD, ZADD and RPUSH", |values, n| values.fill(n % 4, &format!("new-{}", n % 8))),
    ("SETRANGE", |_, n| redis(&format!("SETRANGE range-{n} {} x", VALUE_HARD_MAX_BYTES - 1))),
    ("APPEND", |_, n| pipeline([redis(&format!("DEL range-{n}")), redis(&format!("SETRANGE range-{n} {} x", VALUE_HARD_MAX_BYTES - 2)), redis(&format!("APPEND range-{n} x"))])),
    ("EXPIRE", |_, n| redis(&format!("EXPIRE {} 100000", string(n)))),
    ("GETEX", |_, n| redis(&format!("GETEX {} PERSIST", string(n)))),
    ("GETEX that is read late", |_, n| redis(&format!("GETEX {} PERSIST", string(n))).read_late()),
    ("script", |_, n| redis(&format!("EVAL return(redis.call('GETRANGE',KEYS[1],0,4000000)) 1 {}", string(n)))),
    ("WATCH and MULTI", |_, n| pipeline([redis(&format!("WATCH {}", string(n))), transaction(&[&format!("GET {}", string(n))])])),
    ("COPY", |_, n| redis(&format!("COPY {} copy-{n} REPLACE", string(n)))),
    ("COPY in a transaction", |_, n| transaction(&[&format!("COPY {} copy-{n} REPLACE", string(n)), &format!("STRLEN copy-{n}")])),
    ("SADD of most members", |values, n| redis_with(&format!("SADD small-{}", n % 8), &values.most_members)),
    ("reads of most members", |_, n| redis(&format!("SMEMBERS small-{}", n % 8))),
    ("pops", |_, n| redis(["BLMPOP 1 1 list LEFT COUNT 4000", "SPOP set 4000", "ZPOPMIN zset 4000"][n % 3])),
    ("RENAME", |_, n| redis(&format!("RENAME {} {}", string(n), string(n + STRINGS / 2)))),
    ("DEL", |_, n| redis(&format!("DEL {} hash range-{n} copy-{n}", string(n)))),
    ("HTTP DELETE", |_, n| http(&format!("DELETE {}", siblings(n)), &NO_BODY)),
    ("HTTP clear", |_, _| http("POST /v1/buckets/values/clear", &NO_BODY)),
    ("FLUSHDB", |_, _| redis("FLUSHDB")),
];

/// The rows of [`ROWS`] that also run on a database of mode `serial`, after [`SERIAL_ROWS`].
#[rustfmt::skip]
const ALSO_SERIAL: &[&str] = &[
    "GET", "GETRANGE", "MGET", "EXISTS of most keys", "STRLEN, TYPE, TTL and MEMORY USAGE", "SCAN",
    "KEYS and DBSIZE", "SET", "MSET", "SETRANGE", "APPEND", "EXPIRE", "GETEX",
    "GETEX that is read late", "WATCH and MULTI", "COPY", "COPY in a transaction", "RENAME", "DEL",
    "whole collections", "combined collections", "scans and samples", "HSET, SADD, ZADD and RPUSH",
    "script", "SADD of most members", "reads of most members", "FLUSHDB",
];

#[rustfmt::skip]
const SERIAL_ROWS: &[Row] = &[
    ("MSETNX", |values, _| redis_with("MSETNX", &values.fields)),
    ("WATCH of most keys", |values, _| redis_with("WATCH", &values.channels)),
    ("stored combinations and copies", |_, n| redis(&["SUNIONSTORE out-# set set", "COPY hash out-# REPLACE", "SORT list ALPHA STORE out-#"][n % 3].replace('#', &(n % 8).to_string()))),
    ("pipeline of reads", |_, n| pipeline((n..n + STRINGS).map(|n| redis(&format!("STRLEN {}", string(n)))))),
    ("transaction on two strings", |_, n| transaction(&[&format!("GET {}", string(n)), &format!("EXPIRE {} 100000", string(n + 1))])),
];

pub fn serial_rows() -> Vec<Row> {
    let shared = ROWS.iter().filter(|(name, _)| ALSO_SERIAL.contains(name));
    assert_eq!(shared.clone().count(), ALSO_SERIAL.len());
    SERIAL_ROWS.iter().chain(shared).copied().collect()
}

fn string(client: usize) -> String {
    format!("s{}", client % STRINGS)
}

fn siblings(client: usize) -> String {
    format!("/v1/kv/siblings/{}", client % SIBLING_KEYS)
}

fn each(commands: &[&str], key: &str) -> Request {
    pipeline(commands.iter().map(|command| redis(&format!("{command} {key}"))))
}

fn transaction(commands: &[&str]) -> Request {
    pipeline([&["MULTI"], commands, &["EXEC"]].concat().into_iter().map(redis))
}

/// The large parts of the requests.
pub struct Values {
    /// Incompressible bytes.
    noise: Bytes,
    value: Bytes,
    batch_of_reads: Bytes,
    batch_of_writes: Bytes,
    string: Arguments,
    most_keys: Arguments,
    most_members: Arguments,
    channels: Arguments,
    members: Arguments,
    fields: Arguments,
    scored: Arguments,
}

impl Values {
    pub fn new() -> Self {
        let next =
            |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        let words = std::iter::successors(Some(1), next).take(VALUE_HARD_MAX_BYTES / 4);
        let noise = Bytes::from_iter(words.flat_map(|word| ((word >> 32) as u32).to_le_bytes()));
        let elements = || noise.chunks(ELEMENT_BYTES).take(ELEMENTS);
        let batch =
            |item: &dyn Fn(usize) -> Value| Value::from_iter((0..1_000).map(item)).to_string();
        let read = |n| json!({ "op": "get", "bucket": "values", "key": format!("{}", n % VALUES) });
        let write = |n: usize| {
            let value = STANDARD.encode(&noise[n..][..6_000]);
            json!({ "op": "put", "bucket": "batch", "key": format!("{n}"), "value_b64": value })
        };
        Self {
            value: noise.slice(..VALUE_DEFAULT_MAX_BYTES),
            batch_of_reads: batch(&read).into(),
            batch_of_writes: batch(&write).into(),
            string: Arguments::new([&noise]),
            most_keys: Arguments::new((1..ARGUMENTS_MAX).map(|n| format!("missing-{n}"))),
            most_members: Arguments::new((2..ARGUMENTS_MAX).map(|n| n.to_string())),
            channels: Arguments::new(noise.chunks(4_096).take(1_000)),
            members: Arguments::new(elements()),
            fields: Arguments::new(elements().flat_map(|element| [&element[..16], &element[16..]])),
            scored: Arguments::new(elements().flat_map(|element| [b"1", element])),
            noise,
        }
    }

    /// In the mode `serial`, a member of a sorted set counts twice towards the writes of a request.
    pub fn for_serial() -> Self {
        let values = Self::new();
        let elements = values.noise.chunks(ELEMENT_BYTES).take(ELEMENTS / 10 * 9);
        Self { scored: Arguments::new(elements.flat_map(|element| [b"1", element])), ..values }
    }

    /// Fills a hash, a set, a sorted set or a list, whatever the key held.
    fn fill(&self, kind: usize, key: &str) -> Request {
        let (command, elements) = [
            ("HSET", &self.fields),
            ("SADD", &self.members),
            ("ZADD", &self.scored),
            ("RPUSH", &self.members),
        ][kind];
        pipeline([redis(&format!("DEL {key}")), redis_with(&format!("{command} {key}"), elements)])
    }

    pub fn initial_redis_keys(&self) -> impl Iterator<Item = Request> {
        let strings = (0..STRINGS).map(|n| redis_with(&format!("SET {}", string(n)), &self.string));
        let collections = ["hash", "set", "zset", "list"].into_iter().enumerate();
        strings.chain(collections.map(|(kind, key)| self.fill(kind, key)))
    }

    pub fn initial_writes(&self) -> Vec<Request> {
        let value = |n| self.noise.slice(n..n + VALUE_DEFAULT_MAX_BYTES - 1_000);
        let values = (0..VALUES).map(|n| http(&format!("PUT /v1/kv/values/{n}"), &self.value));
        let count = SIBLING_KEYS * VALUE_HARD_MAX_BYTES / VALUE_DEFAULT_MAX_BYTES;
        let siblings = (0..count).map(|n| http(&format!("PUT {}", siblings(n)), &value(n)));
        self.initial_redis_keys().chain(values).chain(siblings).collect()
    }
}
