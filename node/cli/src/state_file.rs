//! State files, which record the progress of a long command so that a later run can resume.
//!
//! A state file is replaced atomically (written to a new file, synced, then renamed), so it stays
//! intact if the process is killed.

use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use rustix::io::Errno;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};

use crate::failure::Failure;

/// The format version of state files.
pub const FORMAT: u32 = 1;
/// Files with data from or about the cluster are readable only by their owner.
pub const PRIVATE_MODE: u32 = 0o600;
/// The maximum number of bytes covered by a [`digest`].
pub const DIGEST_WINDOW: u64 = 64 * 1024;
/// Far larger than any state file, which holds a cursor and a few totals.
const STATE_MAX_BYTES: u64 = 1 << 20;

/// Reads a state file, or returns `None` if it does not exist. `option` is as in [`unusable`].
pub fn load<State: DeserializeOwned>(
    path: &Path,
    option: &str,
    format: impl Fn(&State) -> u32,
) -> Result<Option<State>, Failure> {
    let text = match read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) if error.raw_os_error() == Some(Errno::LOOP.raw_os_error()) => {
            return Err(unusable(path, "it is a symbolic link, which is unsafe to follow", option));
        }
        Err(error) => return Err(unusable(path, &error.to_string(), option)),
    };
    let state = serde_json::from_slice(&text)
        .map_err(|error| unusable(path, &error.to_string(), option))?;
    match format(&state) {
        FORMAT => Ok(Some(state)),
        other => Err(unusable(path, &format!("format {other} is not supported"), option)),
    }
}

/// Fails if `path` exists but is not a state file, so that `--restart` cannot discard it.
pub fn check_discardable<State: DeserializeOwned>(path: &Path) -> Result<(), Failure> {
    match read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Ok(text) if text.is_empty() || serde_json::from_slice::<State>(&text).is_ok() => Ok(()),
        _ => Err(Failure::usage(
            format!(
                "{} is not a state file of this command, and is not overwritten",
                path.display()
            ),
            "pass another file to --state, or remove this one",
        )),
    }
}

/// Returns the SHA-256 of a range of a file, so that a resumed command can recognise the file.
pub fn digest(file: &mut File, from: u64, count: u64) -> std::io::Result<String> {
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    file.take(count).read_to_end(&mut bytes)?;
    Ok(hex::encode(Sha256::digest(&bytes)))
}

pub fn save(path: &Path, state: &impl Serialize) -> Result<(), Failure> {
    let replace = || -> std::io::Result<()> {
        let folder = path.parent().unwrap_or(Path::new(""));
        let mut file = tempfile::Builder::new().prefix(".kvasir-state-").tempfile_in(folder)?;
        file.write_all(&serde_json::to_vec_pretty(state)?)?;
        file.as_file().sync_data()?;
        file.persist(path)?;
        Ok(())
    };
    replace().map_err(|error| {
        Failure::error(
            format!("the state file {} cannot be written: {error}", path.display()),
            "choose a file in a writable directory with --state FILE",
        )
    })
}

/// Reads a regular file without following symlinks. An oversized one is cut, and fails to parse.
fn read(path: &Path) -> std::io::Result<Vec<u8>> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits() as i32;
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(std::io::Error::other("it is not a regular file"));
    }
    let mut text = Vec::new();
    file.take(STATE_MAX_BYTES).read_to_end(&mut text)?;
    Ok(text)
}

pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    PathBuf::from(path)
}

/// Builds the error for an unusable state file. It suggests changing the flag `option`, so that the
/// earlier progress is kept.
pub fn unusable(path: &Path, reason: &str, option: &str) -> Failure {
    Failure::error(
        format!("the state file {} cannot be used: {reason}", path.display()),
        format!("start over with --restart, or keep both by using another {option} FILE"),
    )
}
