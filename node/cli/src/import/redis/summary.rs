//! The summary printed at the end of a Redis import.

use std::path::Path;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Serialize;

use super::features::Finding;
use super::skipped::{KeyGroup, SkipReason, SkippedKey, Totals};
use crate::failure::{Exit, Failure};
use crate::import::report::ImportReport;
use crate::output;

const KEY_WIDTH: usize = 48;

#[derive(Serialize)]
pub struct Summary<'a> {
    pub source: &'a str,
    pub bucket: &'a str,
    pub dry_run: bool,
    /// Excludes work done before a resume. In a dry run, `stored` counts the importable keys.
    #[serde(flatten)]
    pub report: &'a ImportReport,
    /// Like `totals`, this includes work done before a resume.
    pub skipped: u64,
    #[serde(flatten)]
    pub totals: &'a Totals,
    pub unsupported: Vec<Finding>,
    /// The file that lists all skipped keys.
    pub skipped_file: Option<String>,
}

impl Summary<'_> {
    pub fn text(&self) -> String {
        let (Totals { groups, skipped_keys, .. }, mut parts) = (self.totals, Vec::new());
        if !groups.is_empty() {
            let rows = groups.iter().map(|group| self.group_row(group)).collect();
            parts.push(output::table(
                &["TYPE", "KEYS", "SIZE", "LARGEST", "RESULT"],
                &[1, 2, 3],
                rows,
            ));
        }
        if !skipped_keys.is_empty() {
            let rows = skipped_keys.iter().map(key_row).collect();
            let mut table = output::table(&["SKIPPED KEY", "TYPE", "SIZE", "WHY"], &[2], rows);
            if let more @ 1.. = self.skipped - skipped_keys.len() as u64 {
                table += &format!("\nand {} more", output::grouped(more));
            }
            parts.push(table);
        }
        if !self.unsupported.is_empty() {
            let row = |found: &Finding| vec![found.feature.to_owned(), found.detail.clone()];
            let rows = self.unsupported.iter().map(row).collect();
            parts.push(output::table(&["NOT SUPPORTED", "WHY"], &[], rows));
        }
        let skipped = output::grouped(self.skipped);
        parts.push(match self.dry_run {
            true => format!(
                "dry run: {} of {} keys ({}) can be imported; nothing was written",
                output::grouped(self.totals.copied()),
                output::grouped(self.totals.copied() + self.skipped),
                output::bytes(self.report.value_bytes)
            ),
            false => format!("{}, {skipped} skipped", self.report.summary_line("keys")),
        });
        parts.join("\n\n")
    }

    fn group_row(&self, group: &KeyGroup) -> Vec<String> {
        let result = match (group.reason.map(SkipReason::text), self.dry_run) {
            (None, false) => "imported".to_owned(),
            (None, true) if group.kind == "stream" => {
                "can be imported into the mode serial".to_owned()
            }
            (None, true) => "can be imported".to_owned(),
            (Some(reason), _) => format!("skipped: {reason}"),
        };
        let size = |bytes| size(Some(bytes).filter(|bytes| *bytes > 0 || group.reason.is_none()));
        let keys = output::grouped(group.keys);
        vec![group.kind.clone(), keys, size(group.bytes), size(group.largest_bytes), result]
    }

    /// Returns the exit status of a completed import.
    pub fn exit(&self) -> Result<Exit, Failure> {
        if self.skipped == 0 {
            let unusable = self.unsupported.iter().filter(|found| found.unusable_data);
            let names = Vec::from_iter(unusable.map(|found| found.feature));
            if names.is_empty() {
                return Ok(Exit::Ok);
            }
            let message = format!("the source has {}, which Kvasir lacks", names.join(" and "));
            let hint = "no key is skipped, but change the application before it uses Kvasir";
            return Err(Failure::new(Exit::Skipped, message, hint));
        }
        let total = output::grouped(self.skipped + self.totals.copied());
        let verb_phrase = if self.dry_run { "cannot be imported" } else { "could not be imported" };
        let hint = match self.skipped_file.as_deref().map(Path::new) {
            Some(path) => format!("see {} for each key and the reason", path.display()),
            None => "add --skipped FILE to list all of them".to_owned(),
        };
        let message = format!("{} of {total} keys {verb_phrase}", output::grouped(self.skipped));
        Err(Failure::new(Exit::Skipped, message, hint))
    }
}

fn size(bytes: Option<u64>) -> String {
    bytes.map_or("-".to_owned(), output::bytes)
}

fn key_row(skipped: &SkippedKey) -> Vec<String> {
    let binary = skipped.key_b64.as_ref().and_then(|text| BASE64_STANDARD.decode(text).ok());
    let key = match binary.as_deref().or(skipped.key.as_deref().map(str::as_bytes)) {
        None | Some([]) => "\"\"".to_owned(),
        Some(key) => output::preview(key, KEY_WIDTH),
    };
    vec![key, skipped.kind.clone(), size(skipped.bytes), skipped.detail.clone()]
}
