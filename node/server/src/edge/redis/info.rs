//! Replies that describe the server: `HELLO`, `INFO`, `COMMAND`, `CONFIG` and `TIME`.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::ring::DATABASES;
use tokio::time::Instant;

use super::codec::RedisReply;
use super::stats::RedisStats;
use super::table::{ALL_COMMANDS, Command, KeyPositions, find, is_blocking};
use crate::config::SlowLogConfig;
use crate::edge::stats::{Operation, OperationStats, Protocol};
use kvasir_core::glob::Matcher;

/// The Redis version that is emulated. Clients use it to decide which commands to send.
pub const REDIS_VERSION: &str = kvasir_script::REDIS_VERSION;

/// Facts about the node that do not change while it runs.
#[derive(Debug, Clone)]
pub struct ServerInfo {
    pub node: String,
    /// That of its Redis port.
    pub address: String,
    /// When the Redis port started.
    pub started: Instant,
    /// Returns the current and peak resident memory of the process.
    pub resident_memory: fn() -> Option<(u64, u64)>,
}

impl ServerInfo {
    pub fn new(node: NodeId, address: &str, resident_memory: fn() -> Option<(u64, u64)>) -> Self {
        Self {
            node: node.to_string(),
            address: address.to_string(),
            started: Instant::now(),
            resident_memory,
        }
    }
}

fn pairs(pairs: &[(&'static str, RedisReply)]) -> RedisReply {
    RedisReply::Map(
        pairs.iter().map(|(name, value)| (RedisReply::text(*name), value.clone())).collect(),
    )
}

pub fn hello(connection: u64, resp3: bool) -> RedisReply {
    pairs(&[
        ("server", RedisReply::text("redis")),
        ("version", RedisReply::text(REDIS_VERSION)),
        ("proto", RedisReply::Number(if resp3 { 3 } else { 2 })),
        ("id", RedisReply::Number(connection as i64)),
        ("mode", RedisReply::text("standalone")),
        ("role", RedisReply::text("master")),
        ("modules", RedisReply::List(Vec::new())),
    ])
}

/// Returns whether the arguments of `INFO` select `section`.
pub fn is_requested(section: &str, args: &[Bytes]) -> bool {
    let names = [section, "all", "everything", "default"];
    args.is_empty()
        || args
            .iter()
            .any(|word| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes())))
}

pub fn names_keyspace(args: &[Bytes]) -> bool {
    args.iter().any(|word| word.eq_ignore_ascii_case(b"keyspace"))
}

/// What `INFO` says that can change.
pub struct State {
    pub keyspace: Option<String>,
    pub is_loading: bool,
    /// Whether the selected database has the mode `serial`.
    pub is_serial: bool,
}

/// Builds the reply to `INFO`. Every section except the keyspace describes only this node. An
/// unknown keyspace is left out, or refused if it was asked for by name.
pub fn info(
    server_info: &ServerInfo,
    stats: &RedisStats,
    State { keyspace, is_loading, is_serial }: State,
    requested: &[Bytes],
) -> RedisReply {
    if keyspace.is_none() && names_keyspace(requested) {
        let refusal = "TRYAGAIN too few owners have counted the keys in time. try: DBSIZE";
        return RedisReply::Error(refusal.into());
    }
    let [connections, blocked] = [&stats.connections, &stats.blocked].map(|n| n.load(Relaxed));
    let sections: [(&str, &dyn Fn() -> String); 7] = [
        ("Server", &|| server(server_info)),
        ("Clients", &|| {
            format!("connected_clients:{connections}\r\nblocked_clients:{blocked}\r\n")
        }),
        ("Memory", &|| memory(server_info, is_serial)),
        ("Persistence", &|| format!("loading:{}\r\naof_enabled:1\r\n", u8::from(is_loading))),
        ("Stats", &|| statistics(stats)),
        ("Replication", &|| "role:master\r\nconnected_slaves:0\r\n".to_string()),
        ("Cluster", &|| "cluster_enabled:0\r\n".to_string()),
    ];
    let selected = sections.iter().filter(|(name, _)| is_requested(name, requested));
    let mut text: Vec<String> =
        selected.map(|(name, text)| format!("# {name}\r\n{}", text())).collect();
    text.extend(keyspace.map(|lines| format!("# Keyspace\r\n{lines}")));
    RedisReply::text(text.join("\r\n"))
}

fn server(server_info: &ServerInfo) -> String {
    let seconds = server_info.started.elapsed().as_secs();
    format!(
        "redis_version:{REDIS_VERSION}\r\nserver_name:kvasir\r\nkvasir_version:{}\r\nredis_mode:standalone\r\n\
         os:{}\r\narch_bits:64\r\nprocess_id:{}\r\nrun_id:{}\r\ntcp_port:{}\r\nuptime_in_seconds:{seconds}\r\n\
         uptime_in_days:{}\r\n",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
        std::process::id(),
        server_info.node.replace('-', ""),
        server_info.address.rsplit(':').next().unwrap_or_default(),
        seconds / 86_400,
    )
}

/// Builds the memory section. Keys are on disk, so there is no memory limit or eviction. The mode
/// `redis` reports the policy as `none`, because on `noeviction` Symfony's cache enables tags.
/// Invalidating those needs a multi-key script, whose refusal Symfony does not report.
fn memory(server_info: &ServerInfo, is_serial: bool) -> String {
    let used = (server_info.resident_memory)().map(|(current, peak)| {
        [("used_memory", current), ("used_memory_rss", current), ("used_memory_peak", peak)]
    });
    let line = |(name, bytes): (&str, u64)| {
        format!("{name}:{bytes}\r\n{name}_human:{:.2}M\r\n", bytes as f64 / f64::from(1 << 20))
    };
    used.into_iter().flatten().map(line).collect::<String>()
        + "maxmemory:0\r\nmaxmemory_human:0B\r\nmaxmemory_policy:"
        + if is_serial { "noeviction\r\n" } else { "none\r\n" }
}

fn statistics(stats: &RedisStats) -> String {
    let bytes = |counter: fn(&OperationStats) -> &AtomicU64| {
        let per_operation =
            Operation::ALL.map(|op| counter(stats.requests.get(Protocol::Redis, op)).load(Relaxed));
        per_operation.iter().sum()
    };
    let counts = [
        ("total_connections_received", stats.accepted.load(Relaxed)),
        ("total_commands_processed", stats.commands.load(Relaxed)),
        ("total_net_input_bytes", bytes(|stats| &stats.request_bytes)),
        ("total_net_output_bytes", bytes(|stats| &stats.response_bytes)),
        ("rejected_connections", stats.refused_connections.load(Relaxed)),
        ("evicted_keys", 0),
        ("keyspace_hits", stats.hits.load(Relaxed)),
        ("keyspace_misses", stats.misses.load(Relaxed)),
        ("pubsub_channels", stats.pubsub.channels.load(Relaxed)),
        ("pubsub_patterns", stats.pubsub.patterns.load(Relaxed)),
        ("total_error_replies", stats.errors.load(Relaxed)),
    ];
    counts.iter().map(|(name, count)| format!("{name}:{count}\r\n")).collect()
}

fn describe(command: &Command) -> RedisReply {
    let ((first, last, step), movable) = match command.keys {
        KeyPositions::Fixed(first, last, step) => ((first, last, step), ""),
        KeyPositions::Counted(_) | KeyPositions::Streams => ((0, 0, 0), "movablekeys"),
        KeyPositions::Stored => ((1, 1, 1), "movablekeys"),
    };
    let speed = if is_blocking(command.name.as_bytes()) { "blocking" } else { "fast" };
    let flags = [command.flag, speed, movable]
        .into_iter()
        .filter(|flag| !flag.is_empty())
        .map(RedisReply::Simple);
    let empty = || RedisReply::List(Vec::new());
    RedisReply::List(vec![
        RedisReply::text(command.name),
        RedisReply::Number(command.arity),
        RedisReply::List(flags.collect()),
        RedisReply::Number(first),
        RedisReply::Number(last),
        RedisReply::Number(step),
        empty(),
        empty(),
        empty(),
        empty(),
    ])
}

pub fn command(args: &[Bytes]) -> RedisReply {
    let word = args.get(1).map(|word| word.to_ascii_uppercase()).unwrap_or_default();
    match &word[..] {
        b"" => RedisReply::List(ALL_COMMANDS.iter().map(describe).collect()),
        b"COUNT" => RedisReply::Number(ALL_COMMANDS.len() as i64),
        b"LIST" => RedisReply::List(
            ALL_COMMANDS.iter().map(|entry| RedisReply::text(entry.name)).collect(),
        ),
        b"INFO" if args.len() > 2 => {
            let describe_by_name = |name: &Bytes| find(name).map_or(RedisReply::Null, describe);
            RedisReply::List(args[2..].iter().map(describe_by_name).collect())
        }
        b"INFO" => RedisReply::List(ALL_COMMANDS.iter().map(describe).collect()),
        b"DOCS" => RedisReply::Map(Vec::new()),
        b"GETKEYS" => match args.get(2).and_then(|name| find(name)) {
            // Its destination has no fixed position.
            Some(command) if command.name == "sort" && args.len() > 3 => {
                let store =
                    args[4..].windows(2).rfind(|pair| pair[0].eq_ignore_ascii_case(b"store"));
                let keys = [&args[3]].into_iter().chain(store.map(|pair| &pair[1]));
                RedisReply::List(keys.cloned().map(RedisReply::Bytes).collect())
            }
            Some(command) if !command.keys_of(&args[2..]).is_empty() => {
                let keys = command.keys_of(&args[2..]);
                RedisReply::List(keys.into_iter().cloned().map(RedisReply::Bytes).collect())
            }
            _ => RedisReply::Error("ERR The command has no key arguments".to_string()),
        },
        _ => RedisReply::Error("ERR unknown subcommand. Try COMMAND INFO".to_string()),
    }
}

pub fn config(args: &[Bytes], value_max_bytes: usize, slow_log: &SlowLogConfig) -> RedisReply {
    let parameters = [
        ("save", String::new()),
        ("appendonly", "yes".to_string()),
        ("databases", DATABASES.len().to_string()),
        ("maxmemory", "0".to_string()),
        ("maxmemory-policy", "noeviction".to_string()),
        ("proto-max-bulk-len", value_max_bytes.to_string()),
        ("timeout", "0".to_string()),
        ("slowlog-log-slower-than", slow_log.threshold.0.as_micros().to_string()),
        ("slowlog-max-len", slow_log.entries.to_string()),
        ("replica-read-only", "yes".to_string()),
        ("notify-keyspace-events", String::new()),
    ];
    match (&args[1].to_ascii_uppercase()[..], args.len()) {
        (b"GET", 3..) => {
            let patterns =
                Vec::from_iter(args[2..].iter().map(|pattern| pattern.to_ascii_lowercase()));
            let mut matcher = Matcher::default();
            let found = parameters
                .into_iter()
                .filter(|(name, _)| {
                    patterns.iter().any(|pattern| matcher.is_match(pattern, name.as_bytes()))
                })
                .map(|(name, value)| (RedisReply::text(name), RedisReply::text(value)))
                .collect();
            matcher.finish().map_or_else(RedisReply::from, |()| RedisReply::Map(found))
        }
        (b"RESETSTAT", 2) => RedisReply::OK,
        (b"SET", 3..) if args[2].eq_ignore_ascii_case(b"notify-keyspace-events") => {
            RedisReply::Error(super::unsupported::KEYSPACE_EVENTS.to_string())
        }
        (b"SET", _) => RedisReply::Error(
            "ERR a node's configuration cannot be changed with CONFIG. try: kvasir config check"
                .to_string(),
        ),
        _ => RedisReply::Error("ERR unknown subcommand. Try CONFIG GET".to_string()),
    }
}

pub fn time(now_us: u64) -> RedisReply {
    let parts = [now_us / 1_000_000, now_us % 1_000_000];
    RedisReply::List(parts.iter().map(|part| RedisReply::text(part.to_string())).collect())
}
