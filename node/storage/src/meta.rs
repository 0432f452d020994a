//! Small files that are replaced atomically: a crash leaves either the old or the new content.
//!
//! The steps are to write a temporary file, sync it, rename it over the old one, and sync the
//! directory. The content is framed and checksummed, so that loading detects corruption.

use crate::disk::{Disk, PIECE_BYTES};
use crate::envelope::{self, FileKind};
use crate::error::{IoFailure, OpenError};
use std::io;
use std::path::{Path, PathBuf};

const META: FileKind = FileKind { magic: *b"KVMETA\0\n", version: 1 };

/// The suffix of temporary files, which are garbage after a crash.
pub const TEMPORARY_SUFFIX: &str = ".new";

/// Replaces a small file. On `Ok`, the new content is durable.
///
/// # Errors
/// If [`IoFailure::is_full`], the old content remains and a retry may help. After any other failure
/// the file may hold either content, and the node should stop.
pub fn replace(disk: &dyn Disk, path: &Path, content: &[u8]) -> Result<(), IoFailure> {
    replace_versioned(disk, path, META.version, content)
}

/// Like [`replace`], with a format version of the caller's. [`load`] refuses any above 1.
pub fn replace_versioned(
    disk: &dyn Disk,
    path: &Path,
    version: u32,
    content: &[u8],
) -> Result<(), IoFailure> {
    replace_file(disk, path, &envelope::seal(&FileKind { version, ..META }, 0, content))
}

/// Returns the stored content, or `None` if there is no file. Fails if it is unreadable or corrupt.
pub fn load(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, OpenError> {
    load_versioned(disk, path, META.version)
}

/// Like [`load`], but accepts format versions up to `version`.
pub fn load_versioned(
    disk: &dyn Disk,
    path: &Path,
    version: u32,
) -> Result<Option<Vec<u8>>, OpenError> {
    let kind = FileKind { version, ..META };
    match read_file(disk, path)? {
        Some(bytes) => Ok(Some(envelope::open(path, &kind, 0, &bytes)?.to_vec())),
        None => Ok(None),
    }
}

/// Parses a file number only in the store's own format, so that foreign files are left alone.
pub(crate) fn file_number(stem: &str) -> Option<u64> {
    u64::from_str_radix(stem, 16).ok().filter(|number| format!("{number:016x}") == stem)
}

pub(crate) fn read_file(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, IoFailure> {
    let reader = match disk.open_read(path) {
        Ok(reader) => reader,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(IoFailure::new(path, "open", &error)),
    };
    let mut bytes = vec![0; reader.len() as usize];
    reader.read_at(0, &mut bytes).map_err(|error| IoFailure::new(path, "read", &error))?;
    Ok(Some(bytes))
}

/// Like [`replace`], but writes `bytes` without an envelope.
pub(crate) fn replace_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<(), IoFailure> {
    let temporary_file = temporary_path(path);
    if let Err(failure) = write_new(disk, &temporary_file, bytes) {
        // A leftover is harmless; the next startup removes it.
        let _ = disk.remove(&temporary_file);
        return Err(failure);
    }
    // From here on the new content may be visible, so no failure may be reported as "disk full".
    let indeterminate = |operation: &str, error: io::Error| IoFailure {
        kind: io::ErrorKind::Other,
        ..IoFailure::new(path, operation, &error)
    };
    disk.rename(&temporary_file, path)
        .map_err(|error| indeterminate("rename into place", error))?;
    let dir = path.parent().unwrap_or(Path::new(""));
    disk.sync_dir(dir).map_err(|error| indeterminate("sync the directory", error))
}

/// Creates a file with `bytes`, syncing after each chunk. Does not sync the directory. A failed
/// sync is never reported as "disk full", because the state of the file is then unknown.
pub(crate) fn write_new(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<(), IoFailure> {
    let mut file = disk.create(path).map_err(|error| IoFailure::new(path, "create", &error))?;
    let mut rest = bytes;
    loop {
        let (chunk, tail) = rest.split_at(rest.len().min(PIECE_BYTES as usize));
        file.append(chunk).map_err(|error| IoFailure::new(path, "append", &error))?;
        file.sync().map_err(|error| IoFailure {
            kind: io::ErrorKind::Other,
            ..IoFailure::new(path, "sync", &error)
        })?;
        if tail.is_empty() {
            return Ok(());
        }
        rest = tail;
    }
}

/// Returns a temporary name next to `path`, which recovery never reads.
pub(crate) fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_os_string();
    name.push(TEMPORARY_SUFFIX);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemoryDisk;
    use crate::disk::memory::{Crash, Fault, Op};

    const FILE: &str = "/d/file";

    fn disk_with(content: &[u8]) -> MemoryDisk {
        let disk = MemoryDisk::new();
        disk.create_dir(Path::new("/d")).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        replace(&disk, Path::new(FILE), content).unwrap();
        disk
    }

    fn load_str(disk: &MemoryDisk) -> String {
        String::from_utf8(load(disk, Path::new(FILE)).unwrap().unwrap()).unwrap()
    }

    #[test]
    fn replace_is_atomic_under_crashes() {
        let path = Path::new(FILE);
        for calls in 0.. {
            let disk = disk_with(b"old");
            disk.stop_after(calls);
            let done = replace(&disk, path, b"new").is_ok();
            for seed in 0..32 {
                for crash in [Crash::DropAll, Crash::KeepAll, Crash::Subset(512), Crash::Torn(512)]
                {
                    let found = load_str(&disk.image(crash, seed));
                    assert!(found == "new" || (!done && found == "old"), "{calls} {crash:?}");
                }
            }
            if done {
                assert_eq!(calls, 5, "create, append, sync, rename, sync the directory");
                return;
            }
        }
    }

    #[test]
    fn replace_reports_full_only_if_old_content_remains() {
        let full = io::ErrorKind::StorageFull;
        for op in [Op::Create, Op::Append, Op::Sync, Op::Rename, Op::SyncDir] {
            let disk = disk_with(b"old");
            disk.fail(Fault::once(Some(op), "", 1, full));
            let failure = replace(&disk, Path::new(FILE), b"new").unwrap_err();
            assert_eq!(failure.is_full(), matches!(op, Op::Create | Op::Append), "{op:?}");
            if failure.is_full() {
                assert_eq!(load_str(&disk.image(Crash::KeepAll, 0)), "old");
            }
        }
    }

    #[test]
    fn replace_ignores_leftover_and_load_detects_corruption() {
        let disk = disk_with(b"one");
        disk.plant(Path::new("/d/file.new"), b"half");
        replace(&disk, Path::new(FILE), b"two").unwrap();
        assert_eq!(load_str(&disk), "two");
        assert!(load(&disk, Path::new("/d/none")).unwrap().is_none());
        assert!(disk.flip_bit(Path::new(FILE), 30, 1));
        assert!(matches!(load(&disk, Path::new(FILE)), Err(OpenError::Damaged(_))));
    }
}
