//! The ledger of soak tests: a persistent file with one JSON line per run.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// Returns the path of `name` in the user's cache directory, or else in the temporary directory.
pub fn cache_path(name: &str) -> PathBuf {
    let home = || std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache"));
    let base = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(home);
    base.unwrap_or_else(std::env::temp_dir).join("kvasir").join(name)
}

/// Appends a line, creating the file and its directory if needed. An error may leave a partial
/// line.
pub fn append(ledger: &Path, line: &Value) -> io::Result<()> {
    if let Some(dir) = ledger.parent() {
        fs::create_dir_all(dir)?;
    }
    let mut file = OpenOptions::new().create(true).append(true).open(ledger)?;
    writeln!(file, "{line}")
}

/// Returns `git describe` of the checkout, or an empty string outside one.
pub fn commit() -> String {
    let out = Command::new("git").args(["describe", "--always", "--dirty"]).output();
    out.ok().map(|out| String::from_utf8_lossy(&out.stdout).trim().to_string()).unwrap_or_default()
}
