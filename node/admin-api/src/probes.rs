//! Health probes: `/livez`, `/readyz`, `/startupz`.
//!
//! A probe responds in plain text: 200 with `ok` and any details on further lines, or 503 with the
//! first failing check. With `?verbose`, it returns JSON with the same status.
//!
//! Liveness never depends on peers. A node whose partitions have lost their quorum stays live,
//! because it still serves `r=1`, and restarting it would worsen the outage. It also stays ready,
//! unless other nodes can probably serve its clients.

use serde::{Deserialize, Serialize};

/// Checks that the process's event loops are running. Used by `/livez`.
pub const CHECK_LOOPS: &str = "loops";
/// Checks that the store is open and its disk has not failed.
pub const CHECK_STORAGE: &str = "storage";
/// Checks that a cluster document is loaded and lists this node.
pub const CHECK_RING: &str = "ring";
/// Checks that the node is not shutting down.
pub const CHECK_NOT_DRAINING: &str = "not_draining";
/// Checks that the node is not cut off from the other members.
pub const CHECK_PEERS: &str = "peers";
/// Checks that the store has finished recovery.
pub const CHECK_RECOVERY: &str = "recovery";
/// The only check of a node that was told to stay stopped. It fails for `/readyz`.
pub const CHECK_STOPPED: &str = "stopped";

/// Response of a probe with `?verbose`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Probe {
    pub status: ProbeStatus,
    pub checks: Vec<ProbeCheck>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ProbeStatus {
    Ok,
    Failing,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProbeCheck {
    /// One of the `CHECK_` constants.
    pub name: String,
    pub ok: bool,
    /// The cause of a failure, or the progress of startup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// Startup progress, from 0 to 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub percent: Option<u8>,
}

impl ProbeCheck {
    pub fn new(name: &str, ok: bool) -> Self {
        Self { name: name.to_owned(), ok, detail: None, percent: None }
    }

    pub fn detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = Some(detail.into());
        self
    }
}

impl Probe {
    pub fn from_checks(checks: Vec<ProbeCheck>) -> Self {
        let ok = checks.iter().all(|check| check.ok);
        Self { status: if ok { ProbeStatus::Ok } else { ProbeStatus::Failing }, checks }
    }

    pub fn http_status(&self) -> u16 {
        if self.status == ProbeStatus::Ok { 200 } else { 503 }
    }

    /// Returns the body without `?verbose`: `ok` and any details, or the first failing check.
    pub fn plain_text(&self) -> String {
        match self.checks.iter().find(|check| !check.ok) {
            None => {
                let details =
                    self.checks.iter().filter_map(|check| Some((check, check.detail.as_ref()?)));
                let details = details.map(|(check, detail)| format!("{}: {detail}\n", check.name));
                format!("ok\n{}", details.collect::<String>())
            }
            Some(check) => match &check.detail {
                Some(detail) => format!("{}: {detail}\n", check.name),
                None => format!("{}: failing\n", check.name),
            },
        }
    }
}
