//! Small files that say how far a long command came, so that the next one goes on there.
//!
//! One is replaced atomically (a new file, synced, renamed over the old one), so that it is whole at any moment at which
//! the process is killed.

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

/// Version of the files.
pub const FORMAT: u32 = 1;
/// Files with data of the cluster, or about it, are for whoever runs the command alone.
pub const PRIVATE: u32 = 0o600;
/// How many bytes a [`digest`] is taken over, at most.
pub const WINDOW: u64 = 64 * 1024;
/// More than any state has: a cursor and a few numbers.
const STATE_MAX_BYTES: u64 = 1 << 20;

/// Reads one; none when there is none. `option` as in [`unusable`].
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

/// Refuses to discard a file that `--state` names and that holds no state: `--restart` is no licence for that.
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

/// SHA-256 of a range of a file, by which a state recognises that file.
pub fn digest(file: &mut File, from: u64, count: u64) -> std::io::Result<String> {
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    file.take(count).read_to_end(&mut bytes)?;
    Ok(Sha256::digest(&bytes).iter().fold(String::new(), |out, byte| out + &format!("{byte:02x}")))
}

/// Replaces one.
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

/// The whole file, where it is one. Anything longer than a state can be is cut off, and so refused as no JSON.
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

/// A file beside another, whose name goes on like this.
pub fn beside(path: &Path, ending: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(ending);
    PathBuf::from(path)
}

/// A state that does not belong to this command; with another file for `option` both can be kept.
pub fn unusable(path: &Path, why: &str, option: &str) -> Failure {
    Failure::error(
        format!("the state file {} cannot be used: {why}", path.display()),
        format!("start over with --restart, or keep both by using another {option} FILE"),
    )
}
