//! Commands of Redis that are not here, by name: why, and what to do instead.

/// Groups of commands, and why they are refused.
const GROUPS: &[(&str, &str)] = &[
    (
        "watch",
        "two clients may both be told that nothing changed: there is no lock across copies. try: one key for what \
         belongs together",
    ),
    (
        "pfadd pfcount pfmerge pfdebug pfselftest setbit getbit bitcount bitop bitpos bitfield bitfield_ro",
        "bits and estimates are not part of this version. try: a set, or a counter for each",
    ),
    (
        "lpush rpush lpop rpop lrange llen lindex lset linsert lrem ltrim lpos lmove rpoplpush lpushx rpushx lmpop \
         blpop brpop blmove brpoplpush blmpop zadd zrem zrange zrangebyscore zrangebylex zrangestore zrevrange \
         zrevrangebyscore zrevrangebylex zremrangebyrank zremrangebyscore zremrangebylex zscore zmscore zcard zcount \
         zlexcount zincrby zrank zrevrank zpopmin zpopmax bzpopmin bzpopmax zmpop bzmpop zrandmember zscan zdiff \
         zdiffstore zinter zinterstore zintercard zunion zunionstore geoadd geodist geohash geopos georadius \
         georadius_ro georadiusbymember georadiusbymember_ro geosearch geosearchstore xadd xread xreadgroup xrange \
         xrevrange xlen xdel xack xgroup xtrim xclaim xautoclaim xpending xinfo xsetid",
        "what has an order needs one server that keeps it, and here every node takes writes. try: a queue or a \
         database with a master for it",
    ),
    (
        "eval evalsha eval_ro evalsha_ro fcall fcall_ro script function",
        "a script would have to see all its keys at one moment, and no node can. try: the commands one by one, or a \
         transaction on one key",
    ),
    (
        "subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe publish spublish pubsub monitor",
        "nobody is told of changes here. try: read the key again after a while",
    ),
    (
        "rename renamenx copy move swapdb msetnx lcs sort sort_ro smove sinterstore sunionstore sdiffstore",
        "it would have to change two keys at one moment, and no node can. try: read the one and write the other",
    ),
    (
        "wait waitaof role replicaof slaveof failover psync sync replconf asking migrate",
        "there is no master and no replica: a write is answered once enough nodes have stored it. try: `kvasir status` \
         for the state of the cluster",
    ),
    (
        "dump restore save bgsave bgrewriteaof lastsave",
        "what is stored is in the form of Kvasir, and on disk when it is answered. try: `kvasir export` and `kvasir import`",
    ),
    (
        "acl debug latency lolwut randomkey shutdown",
        "it is about the inside of a Redis server. try: the metrics and the admin API of the node",
    ),
];

/// What a client is told of a command that is not here.
pub fn why(name: &[u8]) -> String {
    let shown = String::from_utf8_lossy(&name[..name.len().min(64)]).into_owned();
    let small = shown.to_ascii_lowercase();
    let group = GROUPS.iter().find(|(names, _)| names.split_whitespace().any(|one| one == small));
    match group {
        Some((_, why)) => format!("ERR {} is refused: {why}", small.to_ascii_uppercase()),
        None => format!("ERR unknown command '{shown}'"),
    }
}
