//! The import table lists the components that each component of a crate may import. Any other
//! import fails, and so does a component that is missing from the table.

use crate::Source;
use crate::paths::{module_of, referenced_paths};

/// A component's name (the first path segment under `src/`) and the components that it may import.
type ImportRule = (&'static str, &'static [&'static str]);

/// `kvasir-core`: IDs and limits at the bottom, and the protocols above them, independent of each
/// other except as listed.
const CORE: &[ImportRule] = &[
    ("date", &[]),
    ("invariants", &[]),
    ("planted", &[]),
    ("id", &[]),
    ("limits", &[]),
    ("flow", &[]),
    ("cluster_time", &[]),
    ("access", &[]),
    ("version", &["id", "invariants", "limits"]),
    ("redis", &["access", "limits", "planted", "version"]),
    ("atomic", &["redis", "version"]),
    ("ring", &["id", "limits", "planted", "version", "quorum"]),
    ("consensus", &["id", "limits", "ring"]),
    ("gossip", &["id", "limits", "version", "ring", "reclaim"]),
    ("quorum", &["id", "invariants", "limits"]),
    ("hinted_handoff", &["id", "ring"]),
    ("list", &["id", "limits", "version"]),
    ("merkle", &["id", "ring", "version"]),
    ("reclaim", &["id", "redis", "version"]),
    ("usage", &["redis", "ring", "version"]),
    ("collection", &["atomic", "redis", "usage", "version"]),
];

/// `kvasir-storage`: keys, tickets and the disk and observer traits at the bottom, the store on
/// top.
const STORAGE: &[ImportRule] = &[
    ("locks", &[]),
    ("striped", &[]),
    ("durability", &[]),
    ("maintenance", &[]),
    ("read_memory", &["locks"]),
    ("ticket", &["read_memory"]),
    ("stats", &[]),
    ("key", &[]),
    ("error", &["ticket"]),
    ("health", &["error", "locks"]),
    ("disk", &["maintenance"]),
    ("observer", &["key"]),
    ("envelope", &["error"]),
    ("file_numbers", &[]),
    ("spans", &[]),
    ("meta", &["error", "disk", "envelope"]),
    ("change", &[]),
    ("version", &[]),
    ("decoded", &["change", "key", "locks", "version"]),
    ("memtable", &["locks", "key", "version"]),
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
    ("table", &["error", "key", "disk", "cache", "envelope", "locks", "striped", "version"]),
    ("options", &["error", "file_numbers", "table"]),
    ("merge", &["error", "table", "version"]),
    ("manifest", &["error", "disk", "meta", "options", "envelope", "spans"]),
    ("volume", &["disk", "locks", "meta"]),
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
            "version",
            "merge",
            "manifest",
            "table",
            "spans",
        ],
    ),
    ("migrate", &["levels", "table"]),
    ("compaction", &["error", "disk", "options", "merge", "manifest", "table", "levels", "spans"]),
    (
        "store",
        &[
            "error",
            "file_numbers",
            "key",
            "read_memory",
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
            "migrate",
            "manifest",
            "table",
            "levels",
            "obsolete",
            "compaction",
            "spans",
            "change",
            "decoded",
            "version",
        ],
    ),
];

/// `kvasir`: `serve -> edge, peer_service -> coordinator -> replica -> peer`. Cluster management
/// and background tasks are on the coordinator's level.
const NODE: &[ImportRule] = &[
    ("planted", &[]),
    ("small_files", &[]),
    ("migrate", &["small_files"]),
    ("suspension", &["planted"]),
    ("backpressure", &["suspension"]),
    ("remote", &[]),
    ("diagnosis", &["config"]),
    ("socket", &[]),
    ("tls", &["remote", "socket", "config"]),
    ("world", &["remote", "tls"]),
    ("faults", &["world", "config"]),
    ("peer", &["diagnosis", "world", "remote", "tls", "config", "backpressure", "suspension"]),
    ("replica", &["migrate", "world", "planted", "config", "peer", "small_files"]),
    ("batcher", &[]),
    ("glob", &[]),
    ("time_slice", &["diagnosis"]),
    ("pubsub", &["diagnosis", "glob", "time_slice", "peer", "replica"]),
    ("cluster", &["migrate", "world", "planted", "config", "peer", "replica", "small_files"]),
    ("background", &["batcher", "world", "planted", "config", "peer", "replica", "small_files"]),
    (
        "coordinator",
        &[
            "diagnosis",
            "batcher",
            "time_slice",
            "suspension",
            "world",
            "planted",
            "config",
            "peer",
            "replica",
        ],
    ),
    ("shard", &["coordinator", "peer", "replica", "small_files"]),
    ("edge/access", &["remote", "config"]),
    ("edge/admission", &["backpressure", "coordinator"]),
    ("edge/stats", &["diagnosis"]),
    ("edge/connection_migration", &["remote"]),
    ("edge/budget", &[]),
    ("edge/drain", &["replica"]),
    ("edge/buckets", &["suspension", "coordinator"]),
    ("edge/history", &["edge/stats"]),
    (
        "edge/http",
        &[
            "edge/connection_migration",
            "diagnosis",
            "world",
            "remote",
            "config",
            "backpressure",
            "suspension",
            "coordinator",
            "edge/accept",
            "edge/access",
            "edge/admission",
            "edge/buckets",
            "edge/drain",
            "edge/budget",
            "edge/stats",
        ],
    ),
    (
        "edge/redis",
        &[
            "shard",
            "edge/connection_migration",
            "config",
            "diagnosis",
            "remote",
            "backpressure",
            "suspension",
            "coordinator",
            "edge/access",
            "edge/accept",
            "edge/admission",
            "edge/buckets",
            "edge/drain",
            "edge/budget",
            "batcher",
            "glob",
            "planted",
            "time_slice",
            "pubsub",
            "edge/stats",
        ],
    ),
    ("edge/accept", &["world", "remote"]),
    (
        "edge/bounds",
        &["config", "backpressure", "peer", "pubsub", "edge/admission", "edge/http", "edge/redis"],
    ),
    ("edge/settings", &["cluster", "shard", "coordinator", "replica", "edge/buckets"]),
    (
        "shared",
        &[
            "shard",
            "diagnosis",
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
            "edge/budget",
            "edge/http",
            "edge/redis",
            "edge/stats",
        ],
    ),
    (
        "peer_service",
        &[
            "shard",
            "batcher",
            "planted",
            "peer",
            "pubsub",
            "replica",
            "cluster",
            "coordinator",
            "edge/http",
        ],
    ),
    (
        "serve",
        &[
            "shard",
            "migrate",
            "diagnosis",
            "edge/connection_migration",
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
            "edge/drain",
            "edge/http",
            "edge/redis",
            "edge/settings",
            "edge/stats",
        ],
    ),
];

/// `kvasir-certificates`: subjects and keys at the bottom, certificates and the CA above them.
const CERTIFICATES: &[ImportRule] = &[
    ("error", &[]),
    ("verifier", &[]),
    ("subject", &["error"]),
    ("text", &["error"]),
    ("key", &["error"]),
    ("certificate", &["error", "subject", "key"]),
    ("authority", &["error", "subject", "key", "certificate"]),
];

const JOURNAL: &[ImportRule] = &[
    ("effects", &[]),
    ("journal", &[]),
    ("message", &[]),
    ("planted", &[]),
    ("quorum", &[]),
    ("acceptor", &["journal", "message", "planted"]),
    ("replication", &["journal", "message", "quorum"]),
    ("candidate", &["journal", "message", "planted", "quorum", "replication"]),
];

const SHARD: &[ImportRule] = &[
    ("liveness", &[]),
    ("message", &[]),
    ("host", &["message"]),
    ("sender", &["host", "message"]),
    ("leader", &["host", "message"]),
    ("member", &["host", "leader", "liveness", "message", "sender"]),
];

/// `kvasir-script`: limits and conversions at the bottom, a script's globals above them, and the
/// engine on top.
const SCRIPT: &[ImportRule] = &[
    ("checkpoints", &[]),
    ("digest", &[]),
    ("meter", &[]),
    ("number", &[]),
    ("compile", &["checkpoints"]),
    ("json", &["meter", "number"]),
    ("msgpack", &["meter", "number"]),
    ("structs", &["meter", "number"]),
    ("reply", &["meter", "number"]),
    ("library", &["digest", "meter", "json", "msgpack", "structs"]),
    ("engine", &["digest", "meter", "compile", "reply", "library"]),
];

/// `kvasir-config`: no component imports another, since a configuration is checked as a whole.
const CONFIG: &[ImportRule] = &[
    ("security", &[]),
    ("units", &[]),
    ("redis", &[]),
    ("slow_log", &[]),
    ("check", &[]),
    ("fault_injection", &[]),
    ("load", &[]),
    ("users", &[]),
];

/// `kvasir-cli`: errors and output at the bottom, the client above them, and the commands on top.
const CLI: &[ImportRule] = &[
    ("sanitize", &[]),
    ("failure", &["sanitize"]),
    ("output", &["failure", "sanitize"]),
    ("progress", &["output"]),
    ("credentials", &["failure"]),
    ("servers", &["failure"]),
    ("overwrite", &["failure"]),
    ("state_file", &["failure"]),
    ("owners", &["failure"]),
    ("client", &["failure", "sanitize", "servers"]),
    ("configuration", &["failure", "output"]),
    ("plugin", &["failure", "output"]),
    ("recover", &["failure", "output"]),
    ("siblings", &["failure", "output", "servers"]),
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
    ("top", &["cluster", "failure", "output"]),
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
const OPERATOR: &[ImportRule] = &[
    ("crd", &[]),
    ("certificates", &["crd"]),
    ("access", &["certificates", "crd"]),
    ("snapshot", &["access", "certificates", "crd"]),
    ("migrate", &["certificates", "crd"]),
    ("render", &["access", "certificates", "crd", "migrate", "snapshot"]),
    ("planted", &[]),
    ("plan", &["access", "certificates", "crd", "migrate", "snapshot", "render", "planted"]),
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
    (
        "reconcile",
        &["access", "crd", "migrate", "snapshot", "plan", "observe", "apply", "events", "metrics"],
    ),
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

/// Each crate's source root, name and import table, and the workspace crates that it may import.
const CRATES: &[(&str, &str, &[ImportRule], &[&str])] = &[
    ("node/core/src/", "kvasir_core", CORE, &[]),
    ("node/storage/src/", "kvasir_storage", STORAGE, &[]),
    (
        "node/server/src/",
        "kvasir",
        NODE,
        &[
            "kvasir_admin_api",
            "kvasir_certificates",
            "kvasir_core",
            "kvasir_storage",
            "kvasir_config",
            "kvasir_client",
            "kvasir_script",
            "kvasir_commands",
            "kvasir_journal",
            "kvasir_shard",
        ],
    ),
    ("node/certificates/src/", "kvasir_certificates", CERTIFICATES, &[]),
    ("node/script/src/", "kvasir_script", SCRIPT, &[]),
    ("node/journal/src/", "kvasir_journal", JOURNAL, &["kvasir_core"]),
    (
        "node/shard/src/",
        "kvasir_shard",
        SHARD,
        &["kvasir_commands", "kvasir_core", "kvasir_journal"],
    ),
    (
        "node/config/src/",
        "kvasir_config",
        CONFIG,
        &["kvasir_admin_api", "kvasir_core", "kvasir_storage"],
    ),
    (
        "node/cli/src/",
        "kvasir_cli",
        CLI,
        &[
            "kvasir_admin_api",
            "kvasir_certificates",
            "kvasir_client",
            "kvasir_core",
            "kvasir_storage",
            "kvasir_config",
        ],
    ),
    (
        "operator/src/",
        "kvasir_operator",
        OPERATOR,
        &[
            "kvasir_admin_api",
            "kvasir_certificates",
            "kvasir_client",
            "kvasir_config",
            "kvasir_core",
        ],
    ),
];

/// Returns one line for each violation of the table.
pub fn violations(sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for (root, name, table, crates) in CRATES {
        for source in sources.iter().filter(|s| s.path.starts_with(root)) {
            let component = component_of(&module_of(root, &source.path));
            if component.is_empty()
                || source.path.ends_with("tests.rs")
                || source.path.ends_with("/mod.rs") && component == "edge"
            {
                continue;
            }
            let Some((_, allowed)) = table.iter().find(|(r, _)| *r == component) else {
                let message = format!(
                    "{}: component `{component}` of {name} is not in the import table",
                    source.path
                );
                found.push(message);
                continue;
            };
            let (inside, others) = referenced_paths((root, name), source);
            for to in inside.iter().map(|path| component_of(path)) {
                let known = table.iter().any(|(r, _)| *r == to);
                if known && to != component && !allowed.contains(&to.as_str()) {
                    found.push(format!("{}: `{component}` must not import `{to}`", source.path));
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

/// Returns a module's component: its first path segment, or the first two under `edge`, which has a
/// component for each protocol.
fn component_of(module: &[String]) -> String {
    let names = if module.first().is_some_and(|first| first == "edge") { 2 } else { 1 };
    module[..module.len().min(names)].join("/")
}
