//! What an import from Redis prints at its end.

use std::path::Path;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Serialize;

use super::skipped::{Group, Reason, Skipped, Totals};
use crate::failure::{Exit, Failure};
use crate::import::report::Report;
use crate::output;

/// Characters of a key in the table.
const KEY_WIDTH: usize = 48;

#[derive(Serialize)]
pub struct Summary<'a> {
    pub source: &'a str,
    pub bucket: &'a str,
    pub dry_run: bool,
    /// Of this run. In a dry run, `stored` is what would be stored.
    #[serde(flatten)]
    pub report: &'a Report,
    /// Of all runs, like the totals.
    pub skipped: u64,
    #[serde(flatten)]
    pub totals: &'a Totals,
    /// The file that names all skipped keys.
    pub skipped_file: Option<String>,
}

impl Summary<'_> {
    pub fn text(&self) -> String {
        let (Totals { groups, skipped_keys }, mut parts) = (self.totals, Vec::new());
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
        let skipped = output::grouped(self.skipped);
        parts.push(match self.dry_run {
            true => format!(
                "dry run: {} of {} keys ({}) can be imported; nothing was written",
                output::grouped(self.totals.copied()),
                output::grouped(self.totals.copied() + self.skipped),
                output::bytes(self.report.value_bytes)
            ),
            false => format!("{}, {skipped} skipped", self.report.sentence("keys")),
        });
        parts.join("\n\n")
    }

    fn group_row(&self, group: &Group) -> Vec<String> {
        let result = match (group.reason.map(Reason::text), self.dry_run) {
            (None, false) => "imported".to_owned(),
            (None, true) => "can be imported".to_owned(),
            (Some(reason), _) => format!("skipped: {reason}"),
        };
        let size = |bytes| size(Some(bytes).filter(|bytes| *bytes > 0 || group.reason.is_none()));
        let keys = output::grouped(group.keys);
        vec![group.kind.clone(), keys, size(group.bytes), size(group.largest_bytes), result]
    }

    /// How a complete import ends.
    pub fn exit(&self) -> Result<Exit, Failure> {
        if self.skipped == 0 {
            return Ok(Exit::Ok);
        }
        let all = output::grouped(self.skipped + self.totals.copied());
        let what = if self.dry_run { "cannot be imported" } else { "could not be imported" };
        let next = match self.skipped_file.as_deref().map(Path::new) {
            Some(path) => format!("see {} for each key and the reason", path.display()),
            None => "add --skipped FILE to list all of them".to_owned(),
        };
        let message = format!("{} of {all} keys {what}", output::grouped(self.skipped));
        Err(Failure::new(Exit::Skipped, message, next))
    }
}

fn size(bytes: Option<u64>) -> String {
    bytes.map_or("-".to_owned(), output::bytes)
}

fn key_row(skipped: &Skipped) -> Vec<String> {
    let binary = skipped.key_b64.as_ref().and_then(|text| BASE64_STANDARD.decode(text).ok());
    let key = match binary.as_deref().or(skipped.key.as_deref().map(str::as_bytes)) {
        None | Some([]) => "\"\"".to_owned(),
        Some(key) => output::preview(key, KEY_WIDTH),
    };
    vec![key, skipped.kind.clone(), size(skipped.bytes), skipped.detail.clone()]
}
