//! What a backup or a restore came to, for people and for programs.

use std::path::Path;
use std::time::Duration;

use kvasir_core::admin_api::ClusterIdentity;
use kvasir_core::date::rfc3339;
use serde::Serialize;

use super::manifest::{Manifest, selection};
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};
use crate::sanitize::escaped;

/// Longest report: what Kubernetes keeps of a container that ended.
const REPORT_MAX_BYTES: usize = 4_000;

/// What was done, or what it came to before it failed.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Report {
    /// `create` or `restore`.
    pub action: &'static str,
    /// The name of the backup; none where it failed before there was one.
    pub backup: Option<String>,
    /// The cluster that the backup was read from, if it is known.
    pub cluster: Option<ClusterIdentity>,
    /// The buckets that were backed up or restored; empty for all.
    pub buckets: Vec<String>,
    /// Whether everything was done.
    pub complete: bool,
    pub keys: u64,
    pub value_bytes: u64,
    /// Bytes of all its files.
    pub stored_bytes: u64,
    /// Bytes of those among them that were written for earlier backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reused_bytes: Option<u64>,
    /// When it began; of a backup that went on, when the first run did.
    pub started: String,
    /// How long this run took.
    pub seconds: f64,
    /// Backups that were removed since there were enough newer ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removed: Option<Vec<String>>,
    /// What a person should know even after a success.
    pub warnings: Vec<String>,
    /// Why it failed, and what to do.
    pub error: Option<String>,
}

impl Report {
    /// Replaces the result of the previous run, so that a killed command never leaves a success behind.
    ///
    /// # Errors
    /// The file holds something else, or cannot be written.
    pub fn begin(&self, file: Option<&Path>) -> Result<(), Failure> {
        // A pipe or a terminal holds no previous result, and expects one report.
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
        self.warnings.push(warning);
    }

    /// Records which backup it is about.
    pub fn describe(&mut self, name: &str, manifest: &Manifest) {
        self.backup = Some(name.to_owned());
        self.cluster.clone_from(&manifest.cluster);
        self.buckets.clone_from(&manifest.only);
        self.stored_bytes = manifest.bytes();
    }

    /// Records what a new backup holds.
    pub fn count(&mut self, manifest: &Manifest) {
        self.started = rfc3339(manifest.started_ms);
        self.keys = manifest.keys();
        self.value_bytes = manifest.value_bytes();
        self.reused_bytes = Some(manifest.reused_bytes());
    }

    /// Tells how it went, on standard output and in a file if one is named.
    ///
    /// # Errors
    /// What it failed with, or the report cannot be written.
    pub fn tell(
        mut self,
        outcome: Result<(), Failure>,
        elapsed: Duration,
        (format, file): (Format, Option<&Path>),
    ) -> Result<Exit, Failure> {
        self.complete = outcome.is_ok();
        self.seconds = elapsed.as_secs_f64();
        let said = |failure: &Failure| format!("{}. try: {}", failure.message, failure.next);
        self.error = outcome.as_ref().err().map(said);
        if let Some(path) = file {
            self.write(path)?;
        }
        match (format, &outcome) {
            (Format::Json, _) => output::say_json(&self)?,
            (Format::Table, Ok(())) => output::say(&self.sentence())?,
            // What failed is said once.
            (Format::Table, Err(_)) => {}
        }
        outcome.map(|()| Exit::Ok)
    }

    /// In place: the file may be one that somebody else holds open.
    fn write(&self, path: &Path) -> Result<(), Failure> {
        let mut short = self.clone();
        if let Some(removed) = &mut short.removed {
            removed.truncate(20);
        }
        if let Some(error) = &mut short.error {
            *error = error.chars().take(REPORT_MAX_BYTES / 8).collect();
        }
        let mut text = serde_json::to_vec(&short).unwrap_or_default();
        // The last bucket stays: none would mean all.
        while text.len() > REPORT_MAX_BYTES
            && (short.warnings.pop().is_some()
                || short.buckets.len() > 1 && short.buckets.pop().is_some())
        {
            text = serde_json::to_vec(&short).unwrap_or_default();
        }
        std::fs::write(path, text).map_err(|error| {
            Failure::error(
                format!("the report cannot be written to {}: {error}", path.display()),
                "pass another file to --report",
            )
        })
    }

    /// The report in one line.
    fn sentence(&self) -> String {
        let (keys, values) = (output::grouped(self.keys), output::bytes(self.value_bytes));
        let mut name = self.backup.clone().unwrap_or_default();
        if !self.buckets.is_empty() {
            name += &format!(" ({})", escaped(&selection(&self.buckets)));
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
    fn a_report_is_short_and_says_what_failed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("report");
        std::fs::write(&path, "older and longer ".repeat(500)).unwrap();
        let removed =
            Some((0..900).map(|number| format!("2025-12-23T04-30-00Z-{number}")).collect());
        let warnings = vec!["w".repeat(100); 90];
        let report = Report { action: "create", removed, warnings, ..Report::default() };
        let failure = Failure::error("no \u{1F36F} ".repeat(5_000), "wait");
        let told = report.tell(Err(failure), Duration::from_secs(2), (Format::Table, Some(&path)));
        assert!(told.is_err());
        let text = std::fs::read(&path).unwrap();
        assert!(text.len() < 4_096, "{}", text.len());
        let read: serde_json::Value = serde_json::from_slice(&text).unwrap();
        assert_eq!((&read["complete"], &read["seconds"]), (&false.into(), &2.0.into()));
        assert!(read["error"].as_str().unwrap().starts_with("no \u{1F36F}"));
    }

    #[test]
    fn people_get_a_sentence() {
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
            report.sentence(),
            "backup N: 12,345 keys, 2.0 KiB of values in 1.0 KiB, in 1.0 s"
        );
        let again =
            Report { reused_bytes: Some(512), removed: Some(vec!["M".into()]), ..report.clone() };
        assert!(again.sentence().contains("1.0 KiB (512 B reused), in 1.0 s; removed M"));
        let restored = Report { action: "restore", ..report };
        assert_eq!(restored.sentence(), "restored N: 12,345 keys, 2.0 KiB of values, in 1.0 s");
    }
}
