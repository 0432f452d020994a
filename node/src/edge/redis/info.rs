//! What a client is told of the server before and beside its work.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::ring::DATABASES;
use tokio::time::Instant;

use super::codec::Answer;
use super::stats::RedisStats;
use super::table::{ALL_COMMANDS, Command, find};
use crate::edge::stats::{Operation, OperationStats, Protocol};
use crate::glob::Matcher;

/// The version of Redis whose answers are given; clients choose by it what they send.
pub const REDIS_VERSION: &str = kvasir_script::REDIS_VERSION;

/// What stays the same while the node runs.
#[derive(Debug, Clone)]
pub struct About {
    /// Id of the node.
    pub node: String,
    /// Port that it listens on.
    pub port: String,
    /// Start of the port.
    pub started: Instant,
    /// Reads the resident memory of the process: now and at its peak.
    pub resident: fn() -> Option<(u64, u64)>,
}

impl About {
    /// A node that listens there, from now on.
    pub fn new(node: NodeId, address: &str, resident: fn() -> Option<(u64, u64)>) -> Self {
        let port = address.rsplit(':').next().unwrap_or_default().to_string();
        Self { node: node.to_string(), port, started: Instant::now(), resident }
    }
}

fn pairs(pairs: &[(&'static str, Answer)]) -> Answer {
    Answer::Map(pairs.iter().map(|(name, value)| (Answer::text(*name), value.clone())).collect())
}

/// The answer to HELLO.
pub fn hello(connection: u64, resp3: bool) -> Answer {
    pairs(&[
        ("server", Answer::text("redis")),
        ("version", Answer::text(REDIS_VERSION)),
        ("proto", Answer::Number(if resp3 { 3 } else { 2 })),
        ("id", Answer::Number(connection as i64)),
        ("mode", Answer::text("standalone")),
        ("role", Answer::text("master")),
        ("modules", Answer::List(Vec::new())),
    ])
}

/// Whether the arguments of INFO ask for a section.
pub fn is_wanted(section: &str, args: &[Bytes]) -> bool {
    let names = [section, "all", "everything", "default"];
    args.is_empty()
        || args
            .iter()
            .any(|word| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes())))
}

/// The answer to INFO, for these sections or all. All but the keyspace is about this node.
pub fn info(about: &About, stats: &RedisStats, keyspace: String, wanted: &[Bytes]) -> Answer {
    let connections = stats.connections.load(Relaxed);
    let sections: [(&str, &dyn Fn() -> String); 8] = [
        ("Server", &|| server(about)),
        ("Clients", &|| format!("connected_clients:{connections}\r\nblocked_clients:0\r\n")),
        ("Memory", &|| memory(about)),
        ("Persistence", &|| "loading:0\r\naof_enabled:1\r\n".to_string()),
        ("Stats", &|| statistics(stats)),
        ("Replication", &|| "role:master\r\nconnected_slaves:0\r\n".to_string()),
        ("Cluster", &|| "cluster_enabled:0\r\n".to_string()),
        ("Keyspace", &|| keyspace.clone()),
    ];
    let shown = sections.iter().filter(|(name, _)| is_wanted(name, wanted));
    let text: Vec<String> = shown.map(|(name, text)| format!("# {name}\r\n{}", text())).collect();
    Answer::text(text.join("\r\n"))
}

fn server(about: &About) -> String {
    let seconds = about.started.elapsed().as_secs();
    format!(
        "redis_version:{REDIS_VERSION}\r\nserver_name:kvasir\r\nkvasir_version:{}\r\nredis_mode:standalone\r\n\
         os:{}\r\narch_bits:64\r\nprocess_id:{}\r\nrun_id:{}\r\ntcp_port:{}\r\nuptime_in_seconds:{seconds}\r\n\
         uptime_in_days:{}\r\n",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
        std::process::id(),
        about.node.replace('-', ""),
        about.port,
        seconds / 86_400,
    )
}

/// Keys are on disk, so there is no limit and no eviction policy. Saying `noeviction` would make Symfony's cache use tags,
/// whose invalidation needs a script on several keys and fails silently.
fn memory(about: &About) -> String {
    let used = (about.resident)().map(|(now, peak)| {
        [("used_memory", now), ("used_memory_rss", now), ("used_memory_peak", peak)]
    });
    let line = |(name, bytes): (&str, u64)| {
        format!("{name}:{bytes}\r\n{name}_human:{:.2}M\r\n", bytes as f64 / f64::from(1 << 20))
    };
    used.into_iter().flatten().map(line).collect::<String>()
        + "maxmemory:0\r\nmaxmemory_human:0B\r\nmaxmemory_policy:none\r\n"
}

fn statistics(stats: &RedisStats) -> String {
    let bytes = |of: fn(&OperationStats) -> &AtomicU64| {
        let each =
            Operation::ALL.map(|op| of(stats.requests.of(Protocol::Redis, op)).load(Relaxed));
        each.iter().sum()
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

fn described(command: &Command) -> Answer {
    let (first, last, step) = command.keys;
    let flags =
        [command.flag, "fast"].into_iter().filter(|flag| !flag.is_empty()).map(Answer::Word);
    let nothing = || Answer::List(Vec::new());
    Answer::List(vec![
        Answer::text(command.name),
        Answer::Number(command.arity),
        Answer::List(flags.collect()),
        Answer::Number(first),
        Answer::Number(last),
        Answer::Number(step),
        nothing(),
        nothing(),
        nothing(),
        nothing(),
    ])
}

/// The answer to COMMAND.
pub fn command(args: &[Bytes]) -> Answer {
    let word = args.get(1).map(|word| word.to_ascii_uppercase()).unwrap_or_default();
    match &word[..] {
        b"" => Answer::List(ALL_COMMANDS.iter().map(described).collect()),
        b"COUNT" => Answer::Number(ALL_COMMANDS.len() as i64),
        b"LIST" => Answer::List(ALL_COMMANDS.iter().map(|one| Answer::text(one.name)).collect()),
        b"INFO" if args.len() > 2 => {
            let of = |name: &Bytes| find(name).map_or(Answer::Nothing, described);
            Answer::List(args[2..].iter().map(of).collect())
        }
        b"INFO" => Answer::List(ALL_COMMANDS.iter().map(described).collect()),
        b"DOCS" => Answer::Map(Vec::new()),
        b"GETKEYS" => match args.get(2).and_then(|name| find(name)) {
            Some(command) if !command.keys_of(&args[2..]).is_empty() => {
                let keys = command.keys_of(&args[2..]);
                Answer::List(keys.into_iter().cloned().map(Answer::Bytes).collect())
            }
            _ => Answer::Error("ERR The command has no key arguments".to_string()),
        },
        _ => Answer::Error("ERR unknown subcommand. Try COMMAND INFO".to_string()),
    }
}

/// The answer to CONFIG.
pub fn config(args: &[Bytes], value_max_bytes: usize) -> Answer {
    let known = [
        ("save", String::new()),
        ("appendonly", "yes".to_string()),
        ("databases", DATABASES.len().to_string()),
        ("maxmemory", "0".to_string()),
        ("maxmemory-policy", "noeviction".to_string()),
        ("proto-max-bulk-len", value_max_bytes.to_string()),
        ("timeout", "0".to_string()),
        ("replica-read-only", "yes".to_string()),
        ("notify-keyspace-events", String::new()),
    ];
    match (&args[1].to_ascii_uppercase()[..], args.len()) {
        (b"GET", 3..) => {
            let patterns = Vec::from_iter(args[2..].iter().map(|one| one.to_ascii_lowercase()));
            let mut matcher = Matcher::default();
            let found = known
                .into_iter()
                .filter(|(name, _)| patterns.iter().any(|one| matcher.fits(one, name.as_bytes())))
                .map(|(name, value)| (Answer::text(name), Answer::text(value)))
                .collect();
            matcher.finish().map_or_else(Answer::from, |()| Answer::Map(found))
        }
        (b"RESETSTAT", 2) => Answer::OK,
        (b"SET", 3..) if args[2].eq_ignore_ascii_case(b"notify-keyspace-events") => {
            Answer::Error(super::unsupported::KEYSPACE_EVENTS.to_string())
        }
        (b"SET", _) => Answer::Error(
            "ERR a node's configuration cannot be changed with CONFIG. try: kvasir config check"
                .to_string(),
        ),
        _ => Answer::Error("ERR unknown subcommand. Try CONFIG GET".to_string()),
    }
}

/// `TIME`.
pub fn time(now_ms: u64) -> Answer {
    let parts = [now_ms / 1_000, now_ms % 1_000 * 1_000];
    Answer::List(parts.iter().map(|part| Answer::text(part.to_string())).collect())
}
