//! The state file of an import: where to resume, and in which input file.
//!
//! Resuming in the middle of an edited or different file would import the wrong data. The state
//! therefore identifies the input by its length and two digests: of its beginning, and of the bytes
//! just before the resume position.

use std::fs::File;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::layout::InputFormat;
use super::prefix::FilePosition;
use super::start::ImportStart;
use crate::failure::Failure;
use crate::state_file::{self, DIGEST_WINDOW, FORMAT, digest, unusable, with_suffix};

/// The flag that errors suggest, to start a new import without losing the earlier state.
const STATE_FLAG: &str = "--state";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImportState {
    format: u32,
    /// The bucket given on the command line.
    pub bucket: String,
    /// The name of the input format.
    form: String,
    /// Length of the input in bytes.
    length: u64,
    /// Digest of the beginning of the input.
    beginning: String,
    /// Digest of the bytes before the resume position.
    before: String,
    /// Where to resume.
    pub place: FilePosition,
    #[serde(default)]
    pub start: ImportStart,
    /// The options that decide how the input is read. A state file of 0.9 does not have them.
    #[serde(default)]
    pub options: Option<String>,
}

impl ImportState {
    pub fn new(
        input: &Path,
        bucket: &str,
        form: &str,
        position: FilePosition,
    ) -> std::io::Result<Self> {
        let mut file = File::open(input)?;
        let length = file.metadata()?.len();
        Ok(Self {
            format: FORMAT,
            bucket: bucket.to_owned(),
            form: form.to_owned(),
            length,
            beginning: digest(&mut file, 0, length.min(DIGEST_WINDOW))?,
            before: digest(
                &mut file,
                position.bytes.saturating_sub(DIGEST_WINDOW),
                position.bytes.min(DIGEST_WINDOW),
            )?,
            place: position,
            start: ImportStart::default(),
            options: None,
        })
    }

    pub fn of_run(self, start: &ImportStart, options: Option<String>) -> Self {
        Self { start: start.clone(), options, ..self }
    }

    /// Reads a state file. Returns `None` if it does not exist.
    pub fn load(path: &Path) -> Result<Option<Self>, Failure> {
        state_file::load(path, STATE_FLAG, |state: &Self| state.format)
    }

    /// Checks that this state belongs to an import of this file into this bucket.
    pub fn check(&self, path: &Path, input: &Path, bucket: &str) -> Result<(), Failure> {
        if self.bucket != bucket {
            let reason =
                format!("it belongs to an import into bucket `{}`, not `{bucket}`", self.bucket);
            return Err(unusable(path, &reason, STATE_FLAG));
        }
        let current = Self::new(input, bucket, &self.form, self.place).map_err(|error| {
            unusable(path, &format!("{}: {error}", input.display()), STATE_FLAG)
        })?;
        if current.of_run(&self.start, self.options.clone()) != *self {
            return Err(unusable(
                path,
                &format!("{} has changed since the previous run", input.display()),
                STATE_FLAG,
            ));
        }
        Ok(())
    }

    /// Checks that the rest of the file will be read as its beginning was.
    pub fn check_options(&self, path: &Path, options: &str) -> Result<(), Failure> {
        let reason = match self.options.as_deref().filter(|before| *before != options) {
            None => return Ok(()),
            Some("") => "the previous run had no --format, --separator, --columns or --encoding",
            Some(before) => &format!("the previous run read the file with {before}"),
        };
        let mut failure = unusable(path, reason, STATE_FLAG);
        failure.hint = format!(
            "resume with the same options, {}; with --overwrite, the new values replace those \
             that were stored",
            failure.hint
        );
        Err(failure)
    }

    /// Checks that the file was read in the same format before, so that record numbers match.
    pub fn check_format(&self, path: &Path, form: InputFormat) -> Result<(), Failure> {
        let (before, now) = (&self.form, form.name());
        if before == now {
            return Ok(());
        }
        let reason = format!("the previous run read the file as {before}, this run as {now}");
        Err(unusable(path, &reason, STATE_FLAG))
    }

    pub fn save(&self, path: &Path) -> Result<(), Failure> {
        state_file::save(path, self)
    }
}

/// Returns the default path of the state file, which is next to the input.
pub fn default_path(input: &Path) -> PathBuf {
    with_suffix(input, ".kvasir-import")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(lines: u64, bytes: u64) -> FilePosition {
        FilePosition { lines, bytes, pairs: lines }
    }

    #[test]
    fn state_round_trips_and_detects_changed_input() {
        let dir = tempfile::tempdir().unwrap();
        let input = dir.path().join("words");
        let path = default_path(&input);
        std::fs::write(&input, "a\t1\nb\t2\n").unwrap();
        assert_eq!(ImportState::load(&path).unwrap(), None);
        let state = ImportState::new(&input, "default", "tsv", place(1, 4)).unwrap();
        state.save(&path).unwrap();
        let read = ImportState::load(&path).unwrap().unwrap();
        assert_eq!(read, state);
        read.check_format(&path, InputFormat::Tsv).unwrap();
        let other = read.check_format(&path, InputFormat::Csv).unwrap_err();
        assert!(other.message.contains("read the file as tsv, this run as csv"), "{other}");
        read.check(&path, &input, "default").unwrap();
        assert!(read.check(&path, &input, "other").unwrap_err().message.contains("bucket"));
        for edited in ["a\t1\nb\t2\nc\t3\n", "a\t9\nb\t2\n"] {
            std::fs::write(&input, edited).unwrap();
            let failure = read.check(&path, &input, "default").unwrap_err();
            assert!(failure.message.contains("has changed"), "{failure}");
            assert!(failure.hint.contains("--restart"));
        }
    }

    #[test]
    fn state_symlink_is_neither_followed_nor_written_through() {
        let dir = tempfile::tempdir().unwrap();
        let (input, other) = (dir.path().join("words"), dir.path().join("precious"));
        let path = default_path(&input);
        std::fs::write(&input, "a\t1\n").unwrap();
        let state = ImportState::new(&input, "b", "tsv", FilePosition::default()).unwrap();
        state.save(&other).unwrap();
        let before = std::fs::read(&other).unwrap();
        std::os::unix::fs::symlink(&other, &path).unwrap();
        assert!(ImportState::load(&path).unwrap_err().message.contains("it is a symbolic link"));
        std::os::unix::fs::symlink(&other, with_suffix(&path, ".new")).unwrap();
        ImportState { bucket: "c".into(), ..state.clone() }.save(&path).unwrap();
        assert_eq!(std::fs::read(&other).unwrap(), before);
        assert_eq!(ImportState::load(&path).unwrap().map(|state| state.bucket), Some("c".into()));
        let permissions = std::fs::metadata(&path).unwrap().permissions();
        assert_eq!(std::os::unix::fs::PermissionsExt::mode(&permissions) & 0o777, 0o600);
    }

    #[test]
    fn state_of_another_version_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        for text in ["", "{}", "not json"] {
            std::fs::write(&path, text).unwrap();
            assert!(ImportState::load(&path).is_err(), "{text}");
        }
        let input = dir.path().join("words");
        std::fs::write(&input, "").unwrap();
        let mut state = ImportState::new(&input, "b", "tsv", FilePosition::default()).unwrap();
        state.format = 2;
        state.save(&path).unwrap();
        assert!(ImportState::load(&path).unwrap_err().message.contains("format 2"));
    }
}
