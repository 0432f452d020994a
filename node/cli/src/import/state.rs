//! The state file of an import: where to resume, and in which file.
//!
//! It names the input by length and by two digests, one of the
//! beginning and one of the bytes just before the place, so that another file of the same name, or
//! one that was edited, is refused instead of being continued in the middle.

use std::fs::File;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::layout::Form;
use super::prefix::Place;
use crate::failure::Failure;
use crate::state_file::{self, FORMAT, WINDOW, beside, digest, unusable};

/// With another one of these both are kept.
const KEEP: &str = "--state";

/// What a state file holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct State {
    format: u32,
    /// Bucket of the command.
    pub bucket: String,
    /// The name of its form; none in states of earlier versions that had read no line.
    form: Option<String>,
    /// Length of the input in bytes.
    length: u64,
    /// Digest of the beginning of the input.
    beginning: String,
    /// Digest of the bytes before the place.
    before: String,
    /// Where to resume.
    pub place: Place,
}

impl State {
    /// The state of an import of `input` that has come to `place`.
    pub fn of(
        input: &Path,
        bucket: &str,
        form: Option<&str>,
        place: Place,
    ) -> std::io::Result<Self> {
        let mut file = File::open(input)?;
        let length = file.metadata()?.len();
        Ok(Self {
            format: FORMAT,
            bucket: bucket.to_owned(),
            form: form.map(str::to_owned),
            length,
            beginning: digest(&mut file, 0, length.min(WINDOW))?,
            before: digest(&mut file, place.bytes.saturating_sub(WINDOW), place.bytes.min(WINDOW))?,
            place,
        })
    }

    /// Reads a state file; none when there is none.
    pub fn load(path: &Path) -> Result<Option<Self>, Failure> {
        state_file::load(path, KEEP, |state: &Self| state.format)
    }

    /// Checks that this state belongs to an import of this file into this bucket.
    pub fn check(&self, path: &Path, input: &Path, bucket: &str) -> Result<(), Failure> {
        if self.bucket != bucket {
            let why =
                format!("it belongs to an import into bucket `{}`, not `{bucket}`", self.bucket);
            return Err(unusable(path, &why, KEEP));
        }
        let now = Self::of(input, bucket, self.form.as_deref(), self.place)
            .map_err(|error| unusable(path, &format!("{}: {error}", input.display()), KEEP))?;
        if now != *self {
            return Err(unusable(
                path,
                &format!("{} has changed since the previous run", input.display()),
                KEEP,
            ));
        }
        Ok(())
    }

    /// Checks that the records before the place were counted as they are now.
    pub fn check_form(&self, path: &Path, form: Form) -> Result<(), Failure> {
        match &self.form {
            Some(before) if before != form.name() => {
                let why = format!(
                    "the previous run read the file as {before}, this run as {}",
                    form.name()
                );
                Err(unusable(path, &why, KEEP))
            }
            _ => Ok(()),
        }
    }

    /// Replaces the state file.
    pub fn save(&self, path: &Path) -> Result<(), Failure> {
        state_file::save(path, self)
    }
}

/// Where the state file of an input is unless another is named: beside it.
pub fn default_path(input: &Path) -> PathBuf {
    beside(input, ".kvasir-import")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(lines: u64, bytes: u64) -> Place {
        Place { lines, bytes, pairs: lines }
    }

    #[test]
    fn a_state_is_saved_found_and_checked() {
        let dir = tempfile::tempdir().unwrap();
        let input = dir.path().join("words");
        let path = default_path(&input);
        std::fs::write(&input, "a\t1\nb\t2\n").unwrap();
        assert_eq!(State::load(&path).unwrap(), None);
        let state = State::of(&input, "default", Some("tsv"), place(1, 4)).unwrap();
        state.save(&path).unwrap();
        let read = State::load(&path).unwrap().unwrap();
        assert_eq!(read, state);
        read.check_form(&path, Form::Tsv).unwrap();
        let other = read.check_form(&path, Form::Csv).unwrap_err();
        assert!(other.message.contains("read the file as tsv, this run as csv"), "{other}");
        read.check(&path, &input, "default").unwrap();
        assert!(read.check(&path, &input, "other").unwrap_err().message.contains("bucket"));
        for edited in ["a\t1\nb\t2\nc\t3\n", "a\t9\nb\t2\n"] {
            std::fs::write(&input, edited).unwrap();
            let failure = read.check(&path, &input, "default").unwrap_err();
            assert!(failure.message.contains("has changed"), "{failure}");
            assert!(failure.next.contains("--restart"));
        }
    }

    #[test]
    fn a_link_in_the_place_of_a_state_is_neither_followed_nor_written_through() {
        let dir = tempfile::tempdir().unwrap();
        let (input, other) = (dir.path().join("words"), dir.path().join("precious"));
        let path = default_path(&input);
        std::fs::write(&input, "a\t1\n").unwrap();
        let state = State::of(&input, "b", None, Place::default()).unwrap();
        state.save(&other).unwrap();
        let before = std::fs::read(&other).unwrap();
        std::os::unix::fs::symlink(&other, &path).unwrap();
        assert!(State::load(&path).unwrap_err().message.contains("it is a symbolic link"));
        std::os::unix::fs::symlink(&other, beside(&path, ".new")).unwrap();
        State { bucket: "c".into(), ..state.clone() }.save(&path).unwrap();
        assert_eq!(std::fs::read(&other).unwrap(), before);
        assert_eq!(State::load(&path).unwrap().map(|state| state.bucket), Some("c".into()));
        let rights = std::fs::metadata(&path).unwrap().permissions();
        assert_eq!(std::os::unix::fs::PermissionsExt::mode(&rights) & 0o777, 0o600);
    }

    #[test]
    fn a_state_of_another_version_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        for text in ["", "{}", "not json"] {
            std::fs::write(&path, text).unwrap();
            assert!(State::load(&path).is_err(), "{text}");
        }
        let input = dir.path().join("words");
        std::fs::write(&input, "").unwrap();
        let mut state = State::of(&input, "b", None, Place::default()).unwrap();
        state.format = 2;
        state.save(&path).unwrap();
        assert!(State::load(&path).unwrap_err().message.contains("format 2"));
    }
}
