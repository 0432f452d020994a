//! The result of a backup or restore, as text or JSON.

use std::path::Path;
use std::time::Duration;

use kvasir_admin_api::ClusterIdentity;
use kvasir_core::date::rfc3339;
use serde::Serialize;

use super::manifest::{Manifest, describe_selection};
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};
use crate::sanitize::escaped;

/// Maximum report size, so that it fits in a Kubernetes termination message.
const REPORT_MAX_BYTES: usize = 4_000;

/// The result of a backup or restore command. After a failure it describes the progress made.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Report {
    /// `create` or `restore`.
    pub action: &'static str,
    /// The backup's name. `None` if the run failed before it had one.
    pub backup: Option<String>,
    /// The backup's source cluster, if known.
    pub cluster: Option<ClusterIdentity>,
    /// The buckets that were backed up or restored; empty for all.
    pub buckets: Vec<String>,
    pub complete: bool,
    pub keys: u64,
    pub value_bytes: u64,
    /// Total size of the backup's files.
    pub stored_bytes: u64,
    /// Size of the files reused from earlier backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reused_bytes: Option<u64>,
    /// The start time. A resumed backup keeps its original start time.
    pub started: String,
    /// How long this command ran.
    pub seconds: f64,
    /// Backups removed by `--keep`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed: Option<Vec<String>>,
    pub warnings: Vec<String>,
    /// The failure and its suggested fix.
    pub error: Option<String>,
}

impl Report {
    /// Overwrites the previous report, so that a killed command never leaves a stale success
    /// behind. Fails if the file exists but is not a report.
    pub fn begin(&self, file: Option<&Path>) -> Result<(), Failure> {
        // Skip pipes and terminals, which hold no old report and must receive only the final one.
        let file = file.filter(|file| file.is_file() || !file.exists());
        let Some(file) = file else { return Ok(()) };
        crate::overwrite::check("--report", file, |text| {
            serde_json::from_slice::<serde_json::Value>(text)
                .is_ok_and(|old| old["complete"].is_boolean())
        })?;
        self.write(file)
    }

    /// Prints a warning, and keeps it for the report.
    pub fn warn(&mut self, warning: String) {
        eprintln!("warning: {}", escaped(&warning));
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    pub fn record_backup(&mut self, name: &str, manifest: &Manifest) {
        self.backup = Some(name.to_owned());
        self.cluster.clone_from(&manifest.cluster);
        self.buckets.clone_from(&manifest.only);
        self.stored_bytes = manifest.bytes();
    }

    pub fn record_totals(&mut self, manifest: &Manifest) {
        self.started = rfc3339(manifest.started_ms);
        self.keys = manifest.keys();
        self.value_bytes = manifest.value_bytes();
        self.reused_bytes = Some(manifest.reused_bytes());
    }

    /// Writes the report to standard output and to `file`. Returns the failure in `outcome`, if
    /// any.
    pub fn finish(
        mut self,
        outcome: Result<(), Failure>,
        elapsed: Duration,
        (format, file): (Format, Option<&Path>),
    ) -> Result<Exit, Failure> {
        self.complete = outcome.is_ok();
        self.seconds = elapsed.as_secs_f64();
        let format_error =
            |failure: &Failure| format!("{}. try: {}", failure.message, failure.hint);
        self.error = outcome.as_ref().err().map(format_error);
        if let Some(path) = file {
            self.write(path)?;
        }
        match (format, &outcome) {
            (Format::Json, _) => output::print_json(&self)?,
            (Format::Table, Ok(())) => output::print_line(&self.summary())?,
            // The caller prints the failure.
            (Format::Table, Err(_)) => {}
        }
        outcome.map(|()| Exit::Ok)
    }

    /// Writes the file in place, because another process may hold it open.
    fn write(&self, path: &Path) -> Result<(), Failure> {
        let mut truncated = self.clone();
        if let Some(removed) = &mut truncated.removed {
            removed.truncate(20);
        }
        if let Some(error) = &mut truncated.error {
            *error = error.chars().take(REPORT_MAX_BYTES / 8).collect();
        }
        let mut text = serde_json::to_vec(&truncated).unwrap_or_default();
        // Keep at least one bucket, because an empty list means all buckets.
        while text.len() > REPORT_MAX_BYTES
            && (truncated.warnings.pop().is_some()
                || truncated.buckets.len() > 1 && truncated.buckets.pop().is_some())
        {
            text = serde_json::to_vec(&truncated).unwrap_or_default();
        }
        std::fs::write(path, text).map_err(|error| {
            Failure::error(
                format!("the report cannot be written to {}: {error}", path.display()),
                "pass another file to --report",
            )
        })
    }

    fn summary(&self) -> String {
        let (keys, values) = (output::grouped(self.keys), output::bytes(self.value_bytes));
        let mut name = self.backup.clone().unwrap_or_default();
        if !self.buckets.is_empty() {
            name += &format!(" ({})", escaped(&describe_selection(&self.buckets)));
        }
        let (stored, seconds) = (output::bytes(self.stored_bytes), self.seconds);
        if self.action == "restore" {
            return format!("restored {name}: {keys} keys, {values} of values, in {seconds:.1} s");
        }
        let reused = match self.reused_bytes.unwrap_or(0) {
            0 => String::new(),
            bytes => format!(" ({} reused)", output::bytes(bytes)),
        };
        let removed = match self.removed.as_deref().unwrap_or_default() {
            [] => String::new(),
            removed => format!("; removed {}", removed.join(", ")),
        };
        format!(
            "backup {name}: {keys} keys, {values} of values in {stored}{reused}, in {seconds:.1} s{removed}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_file_is_bounded_and_includes_the_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("report");
        std::fs::write(&path, "older and longer ".repeat(500)).unwrap();
        let removed =
            Some((0..900).map(|number| format!("2025-12-23T04-30-00Z-{number}")).collect());
        let warnings = vec!["w".repeat(100); 90];
        let report = Report { action: "create", removed, warnings, ..Report::default() };
        let failure = Failure::error("no \u{1F36F} ".repeat(5_000), "wait");
        let result =
            report.finish(Err(failure), Duration::from_secs(2), (Format::Table, Some(&path)));
        assert!(result.is_err());
        let text = std::fs::read(&path).unwrap();
        assert!(text.len() < 4_096, "{}", text.len());
        let parsed: serde_json::Value = serde_json::from_slice(&text).unwrap();
        assert_eq!((&parsed["complete"], &parsed["seconds"]), (&false.into(), &2.0.into()));
        assert!(parsed["error"].as_str().unwrap().starts_with("no \u{1F36F}"));
    }

    #[test]
    fn report_summary_is_one_readable_line() {
        let name = Some("N".to_owned());
        let (keys, value_bytes, stored_bytes) = (12_345, 2_048, 1_024);
        let report = Report {
            action: "create",
            backup: name,
            keys,
            value_bytes,
            stored_bytes,
            seconds: 1.0,
            ..Report::default()
        };
        assert_eq!(
            report.summary(),
            "backup N: 12,345 keys, 2.0 KiB of values in 1.0 KiB, in 1.0 s"
        );
        let again =
            Report { reused_bytes: Some(512), removed: Some(vec!["M".into()]), ..report.clone() };
        assert!(again.summary().contains("1.0 KiB (512 B reused), in 1.0 s; removed M"));
        let restored = Report { action: "restore", ..report };
        assert_eq!(restored.summary(), "restored N: 12,345 keys, 2.0 KiB of values, in 1.0 s");
    }
}
