//! The import table: which room may name which other room. A back arrow fails; so does a room that the table does not
//! know.

use crate::Source;
use crate::paths::{module_of, named};

/// One room: its name (the first path segment under `src/`) and the rooms it may import.
type Row = (&'static str, &'static [&'static str]);

/// `kvasir-core`: ids and limits below, the protocols side by side above them, never each other except as listed.
const CORE: &[Row] = &[
    ("date", &[]),
    ("id", &[]),
    ("limits", &[]),
    ("explore", &[]),
    ("linearizability", &[]),
    ("flow", &[]),
    ("version", &["id", "limits"]),
    ("atomic", &["version"]),
    ("ring", &["id", "limits", "version", "quorum"]),
    ("consensus", &["id", "limits", "ring"]),
    ("gossip", &["id", "limits", "ring", "reclaim"]),
    ("quorum", &["id", "limits"]),
    ("hinted_handoff", &["id", "ring"]),
    ("list", &["id", "limits", "version"]),
    ("merkle", &["id", "ring", "version"]),
    ("reclaim", &["id", "version"]),
    ("usage", &["ring", "version"]),
    (
        "admin_api",
        &["id", "limits", "version", "ring", "gossip", "quorum", "usage", "hinted_handoff"],
    ),
    ("access", &[]),
];

/// `kvasir-storage`: keys, tickets and the two seams at the bottom; the store on top.
const STORAGE: &[Row] = &[
    ("locks", &[]),
    ("striped", &[]),
    ("durability", &[]),
    ("maintenance", &[]),
    ("ticket", &[]),
    ("stats", &[]),
    ("key", &[]),
    ("error", &["ticket"]),
    ("health", &["error", "locks"]),
    ("disk", &["maintenance"]),
    ("observer", &["key"]),
    ("envelope", &["error"]),
    ("numbers", &[]),
    ("spans", &[]),
    ("meta", &["error", "disk", "envelope"]),
    ("memtable", &["locks", "key"]),
    (
        "log",
        &[
            "error",
            "key",
            "ticket",
            "disk",
            "durability",
            "locks",
            "health",
            "stats",
            "envelope",
            "meta",
        ],
    ),
    ("cache", &["striped"]),
    ("table", &["error", "key", "disk", "cache", "envelope", "striped"]),
    ("options", &["error", "numbers", "table"]),
    ("merge", &["error", "memtable", "table"]),
    ("manifest", &["error", "disk", "meta", "options", "envelope", "spans"]),
    ("obsolete", &["disk", "locks", "stats"]),
    (
        "levels",
        &[
            "obsolete",
            "error",
            "key",
            "disk",
            "maintenance",
            "options",
            "memtable",
            "merge",
            "manifest",
            "table",
            "spans",
        ],
    ),
    ("compaction", &["error", "disk", "options", "merge", "manifest", "table", "levels", "spans"]),
    (
        "store",
        &[
            "error",
            "numbers",
            "key",
            "ticket",
            "disk",
            "durability",
            "locks",
            "health",
            "maintenance",
            "observer",
            "options",
            "stats",
            "envelope",
            "meta",
            "log",
            "memtable",
            "merge",
            "manifest",
            "table",
            "levels",
            "obsolete",
            "compaction",
            "spans",
        ],
    ),
];

/// `kvasir`: `serve -> edge, answers -> coordinator -> replica -> peer`, with what keeps the cluster and its copies
/// beside the coordinator.
const NODE: &[Row] = &[
    ("planted", &[]),
    ("backpressure", &[]),
    ("remote", &[]),
    ("socket", &[]),
    ("tls", &["remote", "socket", "config"]),
    ("world", &["planted", "remote", "tls"]),
    ("faults", &["world", "config"]),
    ("peer", &["world", "remote", "tls", "config", "backpressure"]),
    ("replica", &["world", "planted", "config", "peer", "small_files"]),
    ("small_files", &[]),
    ("batcher", &[]),
    ("glob", &[]),
    ("time_slice", &[]),
    ("pubsub", &["glob", "time_slice", "peer", "replica"]),
    ("cluster", &["world", "planted", "config", "peer", "replica", "small_files"]),
    ("background", &["batcher", "world", "planted", "config", "peer", "replica", "small_files"]),
    ("coordinator", &["batcher", "time_slice", "world", "planted", "config", "peer", "replica"]),
    ("edge/access", &["remote", "config"]),
    ("edge/admission", &["backpressure", "coordinator"]),
    ("edge/stats", &[]),
    ("edge/history", &["edge/stats"]),
    (
        "edge/http",
        &[
            "world",
            "remote",
            "config",
            "backpressure",
            "coordinator",
            "edge/access",
            "edge/admission",
            "edge/stats",
        ],
    ),
    (
        "edge/redis",
        &[
            "remote",
            "backpressure",
            "coordinator",
            "edge/access",
            "edge/admission",
            "edge/http",
            "batcher",
            "glob",
            "time_slice",
            "pubsub",
            "edge/stats",
        ],
    ),
    ("edge/accept", &["world", "remote", "edge/http"]),
    ("edge/bounds", &["config", "backpressure", "peer", "pubsub", "edge/http", "edge/redis"]),
    ("edge/settings", &["cluster", "coordinator", "replica", "edge/http"]),
    (
        "shared",
        &[
            "tls",
            "config",
            "backpressure",
            "peer",
            "replica",
            "cluster",
            "background",
            "coordinator",
            "pubsub",
            "edge/access",
            "edge/history",
            "edge/http",
            "edge/redis",
        ],
    ),
    (
        "edge/admin",
        &[
            "config",
            "remote",
            "tls",
            "backpressure",
            "peer",
            "replica",
            "cluster",
            "background",
            "coordinator",
            "shared",
            "edge/access",
            "edge/bounds",
            "edge/http",
            "edge/redis",
            "edge/stats",
        ],
    ),
    (
        "peer_service",
        &["batcher", "planted", "peer", "pubsub", "replica", "cluster", "coordinator", "edge/http"],
    ),
    (
        "serve",
        &[
            "world",
            "remote",
            "tls",
            "planted",
            "config",
            "backpressure",
            "faults",
            "peer",
            "replica",
            "small_files",
            "socket",
            "cluster",
            "background",
            "coordinator",
            "peer_service",
            "pubsub",
            "shared",
            "edge/accept",
            "edge/access",
            "edge/admin",
            "edge/bounds",
            "edge/http",
            "edge/redis",
            "edge/settings",
            "edge/stats",
        ],
    ),
    ("main", &["config", "faults", "serve"]),
];

/// `kvasir-certificates`: whom a certificate is for and how keys are read below, what it says and the CA above.
const CERTIFICATES: &[Row] = &[
    ("error", &[]),
    ("subject", &["error"]),
    ("text", &["error"]),
    ("key", &["error"]),
    ("certificate", &["error", "subject", "key"]),
    ("authority", &["error", "subject", "key", "certificate"]),
];

/// `kvasir-script`: limits and conversions below, the globals of a script above them, the engine on top.
const SCRIPT: &[Row] = &[
    ("checkpoints", &[]),
    ("digest", &[]),
    ("meter", &[]),
    ("number", &[]),
    ("compile", &["checkpoints"]),
    ("json", &["meter", "number"]),
    ("reply", &["meter", "number"]),
    ("library", &["digest", "meter", "json"]),
    ("engine", &["digest", "meter", "compile", "reply", "library"]),
];

/// `kvasir-config`: one room, since a configuration is read and checked as a whole.
const CONFIG: &[Row] = &[
    ("security", &[]),
    ("units", &[]),
    ("redis", &[]),
    ("check", &[]),
    ("fault_injection", &[]),
    ("load", &[]),
    ("users", &[]),
];

/// `kvasir-cli`: how a command ends and what it prints below, the client above, the commands side by side.
const CLI: &[Row] = &[
    ("sanitize", &[]),
    ("failure", &["sanitize"]),
    ("output", &["failure", "sanitize"]),
    ("progress", &["output"]),
    ("credentials", &["failure"]),
    ("servers", &["failure"]),
    ("overwrite", &["failure"]),
    ("state_file", &["failure"]),
    ("owners", &["failure"]),
    ("client", &["failure", "owners", "sanitize", "servers"]),
    ("configuration", &["failure", "output"]),
    ("plugin", &["failure", "output"]),
    ("recover", &["failure", "output"]),
    ("siblings", &["failure", "output"]),
    ("simulate", &["overwrite", "failure", "output"]),
    ("token", &["failure", "output"]),
    ("cert", &["failure", "credentials", "sanitize", "output", "servers"]),
    ("buckets", &["failure", "output", "progress", "client", "sanitize"]),
    ("cluster", &["failure", "sanitize", "output", "client", "simulate"]),
    ("values", &["overwrite", "failure", "owners", "output", "client", "siblings"]),
    (
        "dev",
        &["failure", "output", "cert", "credentials", "servers", "client", "siblings", "cluster"],
    ),
    ("watch", &["failure", "owners", "sanitize", "output", "client", "siblings", "values"]),
    (
        "import",
        &[
            "overwrite",
            "credentials",
            "failure",
            "output",
            "client",
            "pages",
            "progress",
            "state_file",
            "values",
        ],
    ),
    ("pages", &["failure", "owners", "client", "values"]),
    ("repair", &["failure", "output", "client", "cluster"]),
    ("export", &["failure", "owners", "output", "client", "pages", "progress", "state_file"]),
    (
        "backup",
        &[
            "overwrite",
            "sanitize",
            "credentials",
            "failure",
            "output",
            "client",
            "buckets",
            "export",
            "import",
            "pages",
            "progress",
            "state_file",
            "values",
        ],
    ),
    ("ls", &["failure", "owners", "output", "pages"]),
];

/// `kvasir-operator`: observe (reads only) -> plan (pure) -> apply (the only writer).
const OPERATOR: &[Row] = &[
    ("crd", &[]),
    ("certificates", &["crd"]),
    ("access", &["certificates", "crd"]),
    ("snapshot", &["access", "certificates", "crd"]),
    ("render", &["access", "certificates", "crd", "snapshot"]),
    ("plan", &["access", "certificates", "crd", "snapshot", "render"]),
    ("node_admin", &[]),
    ("observe", &["access", "certificates", "crd", "snapshot", "render", "node_admin"]),
    (
        "apply",
        &["access", "certificates", "crd", "snapshot", "render", "plan", "node_admin", "observe"],
    ),
    ("events", &["crd"]),
    ("metrics", &[]),
    ("lease", &[]),
    ("server", &["metrics"]),
    ("reconcile", &["access", "crd", "snapshot", "plan", "observe", "apply", "events", "metrics"]),
    (
        "controller",
        &["crd", "snapshot", "render", "plan", "observe", "apply", "metrics", "reconcile"],
    ),
    (
        "main",
        &[
            "snapshot",
            "render",
            "node_admin",
            "apply",
            "lease",
            "metrics",
            "server",
            "reconcile",
            "controller",
        ],
    ),
    ("bin", &["crd"]),
];

/// Crates and the other crates of this workspace that they may name.
const CRATES: &[(&str, &str, &[Row], &[&str])] = &[
    ("node/core/src/", "kvasir_core", CORE, &[]),
    ("node/storage/src/", "kvasir_storage", STORAGE, &[]),
    (
        "node/src/",
        "kvasir",
        NODE,
        &[
            "kvasir_certificates",
            "kvasir_core",
            "kvasir_storage",
            "kvasir_config",
            "kvasir_cli",
            "kvasir_script",
        ],
    ),
    ("node/certificates/src/", "kvasir_certificates", CERTIFICATES, &[]),
    ("node/script/src/", "kvasir_script", SCRIPT, &[]),
    ("node/config/src/", "kvasir_config", CONFIG, &["kvasir_core", "kvasir_storage"]),
    (
        "node/cli/src/",
        "kvasir_cli",
        CLI,
        &["kvasir_certificates", "kvasir_client", "kvasir_core", "kvasir_storage", "kvasir_config"],
    ),
    (
        "operator/src/",
        "kvasir_operator",
        OPERATOR,
        &["kvasir_certificates", "kvasir_client", "kvasir_config", "kvasir_core"],
    ),
];

/// Every violation of the table, one line each.
pub fn violations(sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for (root, name, table, crates) in CRATES {
        for source in sources.iter().filter(|s| s.path.starts_with(root)) {
            let room = room_of(&module_of(root, &source.path));
            if room.is_empty()
                || source.path.ends_with("tests.rs")
                || source.path.ends_with("/mod.rs") && room == "edge"
            {
                continue;
            }
            let Some((_, allowed)) = table.iter().find(|(r, _)| *r == room) else {
                let what =
                    format!("{}: room `{room}` of {name} is not in the import table", source.path);
                found.push(what);
                continue;
            };
            let (inside, others) = named((root, name), source);
            for to in inside.iter().map(|path| room_of(path)) {
                let known = table.iter().any(|(r, _)| *r == to);
                if known && to != room && !allowed.contains(&to.as_str()) {
                    found.push(format!("{}: `{room}` must not import `{to}`", source.path));
                }
            }
            for to in others.iter().filter(|to| !crates.contains(&to.as_str())) {
                found.push(format!("{}: {name} must not import {to}", source.path));
            }
        }
    }
    found.sort();
    found.dedup();
    found
}

/// The room of a module: its first name, and the second one at the edge, which has a room for each protocol.
fn room_of(module: &[String]) -> String {
    let names = if module.first().is_some_and(|first| first == "edge") { 2 } else { 1 };
    module[..module.len().min(names)].join("/")
}
