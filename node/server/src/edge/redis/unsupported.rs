//! Unsupported Redis commands, each with the reason and an alternative.

use super::codec::RedisReply;

/// The error for subscribing to or configuring keyspace notifications.
pub(super) const KEYSPACE_EVENTS: &str = "ERR keyspace notifications are not supported: no node sees the \
     changes of all keys. try: PUBLISH after each write, or watch a key over HTTP";

const NO_MULTI_KEY: &str = "the mode redis has no atomic multi-key operations. try: a database of mode serial, or read \
     and write the keys separately";

/// Groups of commands, and why they are refused.
const GROUPS: &[(&str, &str)] = &[
    (
        "pfadd pfcount pfmerge pfdebug pfselftest",
        "Kvasir has no HyperLogLog. try: a set, or a bitmap",
    ),
    (
        "setbit getbit bitcount bitop bitpos bitfield bitfield_ro",
        "the mode redis has no bitmaps. try: a database of mode serial",
    ),
    (
        "blmove brpoplpush",
        "the mode redis cannot wait for an item and move it. try: a database of mode serial",
    ),
    (
        "xadd xread xreadgroup xrange xrevrange xlen xdel xack xgroup xtrim xclaim xautoclaim xpending xinfo xsetid",
        "the mode redis has no streams. try: a database of mode serial",
    ),
    ("xackdel xdelex", "it is newer than Redis 7.2. try: XACK and XDEL in a transaction"),
    (
        "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch \
         geosearchstore",
        "Kvasir has no geospatial indexes. try: a sorted set with geohashes as scores",
    ),
    (
        "sort sort_ro",
        "only a database of mode serial sorts a key's elements. try: a sorted set, or sort in the \
         client",
    ),
    (
        "hexpire hpexpire hexpireat hpexpireat hexpiretime hpexpiretime httl hpttl hpersist hgetex hsetex",
        "a TTL belongs to a whole key. try: EXPIRE, with a key for each field",
    ),
    ("fcall fcall_ro function", "Kvasir has no function libraries. try: EVAL with a script"),
    (
        "ssubscribe sunsubscribe spublish",
        "sharded Pub/Sub belongs to Redis Cluster. try: SUBSCRIBE and PUBLISH, which reach only nodes with subscribers",
    ),
    (
        "move smove sinterstore sunionstore sdiffstore zdiffstore zinterstore zunionstore \
         zrangestore lcs",
        NO_MULTI_KEY,
    ),
    ("swapdb", "Kvasir cannot exchange databases. try: MOVE or RENAME in a script"),
    (
        "wait",
        "the mode redis acknowledges a write once enough replicas have stored it. try: a database \
         of mode serial, which counts them",
    ),
    (
        "waitaof replicaof slaveof failover psync sync replconf asking migrate",
        "Kvasir replicates by itself, and acknowledges a write once enough replicas have stored \
         it. try: `kvasir status` for the state of the cluster",
    ),
    (
        "dump restore save bgsave bgrewriteaof lastsave",
        "Kvasir persists data continuously and does not read or write RDB, AOF or DUMP formats. \
         try: `kvasir import redis://HOST/DB` to copy from a running Redis, or `kvasir backup`",
    ),
    (
        "acl debug lolwut monitor shutdown",
        "it depends on Redis server internals. try: the node's metrics and admin API",
    ),
];

fn find(name: &[u8]) -> Option<(&'static str, &'static str)> {
    GROUPS.iter().find_map(|(names, reason)| {
        let mut names = names.split_whitespace();
        names
            .find(|candidate| name.eq_ignore_ascii_case(candidate.as_bytes()))
            .map(|candidate| (candidate, *reason))
    })
}

/// The name of a listed command, in lower case.
pub(super) fn name(name: &[u8]) -> Option<&'static str> {
    find(name).map(|(name, _)| name)
}

/// Returns the error for a command that works only if all its keys are the same.
pub(super) fn several_keys(name: &[u8]) -> String {
    let name = String::from_utf8_lossy(name).to_ascii_uppercase();
    format!("ERR {name} is not supported for several keys: {NO_MULTI_KEY}")
}

/// Whether a command was refused because it uses a second key.
pub(super) fn is_for_several_keys(reply: &RedisReply) -> bool {
    matches!(reply, RedisReply::Error(text) if text.contains("no atomic multi-key operations"))
}

pub fn error_message(name: &[u8]) -> String {
    match find(name) {
        Some((name, reason)) => {
            format!("ERR {} is not supported: {reason}", name.to_ascii_uppercase())
        }
        None => {
            format!(
                "ERR unknown command '{}'",
                String::from_utf8_lossy(&name[..name.len().min(64)])
            )
        }
    }
}
