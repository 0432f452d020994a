//! A file of results so far, so that a benchmark, which needs an idle machine for an hour, can be
//! interrupted and resumed. It has one line per outcome, written when an engine has finished all
//! rows of a data set. If an interruption truncates the lines, that engine is measured again.

use crate::report::Entry;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};

/// The result of one workload (a row of the result table), stored as a line of text.
pub trait JournalLine: Clone {
    /// Formats the result as tab-separated fields.
    fn line(&self) -> String;

    /// Parses the output of [`Self::line`]. Returns `None` for any other text.
    fn parse(line: &str) -> Option<Self>;

    /// Returns the row's name: the data set, a colon and the workload.
    fn row(&self) -> &str;
}

/// Marks that the lines of one engine and data set are complete.
const COMPLETE: &str = "complete";

/// The journal file, and its contents when it was opened.
pub struct Journal<O> {
    path: PathBuf,
    /// The run, engine and data set of each complete measurement.
    done: Vec<(u32, String, String)>,
    entries: Vec<Entry<O>>,
}

impl<O: JournalLine> Journal<O> {
    /// Reads the journal. A missing file counts as empty.
    pub fn open(path: &Path) -> Result<Self, String> {
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(format!("{}: {error}", path.display())),
        };
        let mut journal = Self { path: path.into(), done: Vec::new(), entries: Vec::new() };
        let mut pending = Vec::new();
        for line in text.lines() {
            let Some((run, engine, rest)) = fields(line) else { continue };
            if let Some(set) = rest.strip_prefix(COMPLETE) {
                journal.done.push((run, engine.clone(), set.trim().to_string()));
                let is_match = |e: &Entry<O>| e.run == run && e.engine == engine;
                journal.entries.extend(pending.extract_if(.., |e| is_match(e)));
            } else if let Some(outcome) = O::parse(rest) {
                pending.push(Entry { run, engine, outcome });
            }
        }
        Ok(journal)
    }

    /// Returns the stored results for a run, engine and data set, if they are complete.
    pub fn measured(&self, run: u32, engine: &str, set: &str) -> Option<Vec<Entry<O>>> {
        let key = (run, engine.to_string(), set.to_string());
        let prefix = format!("{set}: ");
        let is_match = |e: &&Entry<O>| {
            e.run == run && e.engine == engine && e.outcome.row().starts_with(&prefix)
        };
        self.done.contains(&key).then(|| self.entries.iter().filter(is_match).cloned().collect())
    }

    /// Appends the results and marks them complete.
    pub fn add(&self, run: u32, engine: &str, set: &str, outcomes: &[O]) -> Result<(), String> {
        let mut text = String::new();
        for outcome in outcomes {
            text += &format!("{run}\t{engine}\t{}\n", outcome.line());
        }
        text += &format!("{run}\t{engine}\t{COMPLETE} {set}\n");
        let file = OpenOptions::new().create(true).append(true).open(&self.path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(|error| format!("{}: {error}", self.path.display()))
    }
}

fn fields(line: &str) -> Option<(u32, String, &str)> {
    let (run, rest) = line.split_once('\t')?;
    let (engine, rest) = rest.split_once('\t')?;
    Some((run.parse().ok()?, engine.to_string(), rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::Outcome;

    #[test]
    fn journal_resumes_only_complete_measurements() {
        let path =
            std::env::temp_dir().join(format!("kvasir-bench-journal-{}", std::process::id()));
        let _ = std::fs::remove_file(&path);
        let outcome = |row: &str| Outcome {
            row: row.into(),
            rate: 1.0,
            micros: [1.0; 3],
            resident: 1,
            disk: 1,
            amplification: [1.0, 2.0],
            puts: 1,
            cpu: 1.0,
        };
        let journal = Journal::<Outcome>::open(&path).unwrap();
        assert!(journal.measured(0, "a", "x").is_none());
        journal.add(0, "a", "x", &[outcome("x: one"), outcome("x: two")]).unwrap();
        journal.add(0, "a", "x, LZ4", &[outcome("x, LZ4: one")]).unwrap();
        journal.add(1, "a", "x", &[outcome("x: one")]).unwrap();
        // The next measurement was interrupted while it was being written.
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, format!("{text}1\tb\t{}\n1\tb\tx: tw", outcome("x: one").line()))
            .unwrap();
        let journal = Journal::<Outcome>::open(&path).unwrap();
        let rows = |run, engine: &str, set: &str| {
            let measured = journal.measured(run, engine, set)?;
            Some(measured.into_iter().map(|e| e.outcome.row).collect::<Vec<_>>())
        };
        assert_eq!(rows(0, "a", "x").unwrap(), ["x: one", "x: two"]);
        assert_eq!(rows(0, "a", "x, LZ4").unwrap(), ["x, LZ4: one"]);
        assert_eq!(rows(1, "a", "x").unwrap(), ["x: one"]);
        assert!(rows(1, "b", "x").is_none() && rows(0, "b", "x").is_none());
        std::fs::remove_file(&path).unwrap();
    }
}
