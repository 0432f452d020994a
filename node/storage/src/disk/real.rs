//! The operating system's files, with `flock` for the data directory and to tell that a file has readers.
//!
//! Every sync goes through [`File::sync_data`] or [`File::sync_all`]. On Linux they are `fdatasync` and `fsync`. On macOS both
//! are `F_FULLFSYNC`, which is needed there: a plain `fsync` leaves the data in the drive's cache.

mod append;
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), path = "real/linux.rs")]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), path = "real/portable.rs")]
mod os;

use super::{AppendFile, DirLock, Disk, RandomRead, Space, Unlinked, before_last_piece};
use append::Appender;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// Rights of what is made here, since it holds what clients stored and the secret of the cluster: the node's own user
/// alone, whatever the umask says. What is there already stays as it is.
const FILE: u32 = 0o600;
const DIRECTORY: u32 = 0o700;

/// Files of the machine. Has no state of its own.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

struct RealReader {
    file: File,
    length: u64,
}

struct RealUnlinked {
    file: File,
    length: u64,
}

impl RealUnlinked {
    /// None if the file has a name or a reader.
    fn claim(file: File) -> Option<Self> {
        let about = file.metadata().ok().filter(|about| about.nlink() == 0)?;
        file.try_lock().ok()?;
        Some(Self { file, length: about.len() })
    }
}

impl Unlinked for RealUnlinked {
    fn bytes(&self) -> u64 {
        self.length
    }

    fn free_piece(&mut self) -> bool {
        let cut = before_last_piece(self.length).filter(|left| self.file.set_len(*left).is_ok());
        self.length = cut.unwrap_or(self.length);
        cut.is_some()
    }
}

struct RealLock {
    _file: File,
}

impl DirLock for RealLock {}

impl Disk for RealDisk {
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn RandomRead>> {
        let file = File::open(path)?;
        // It keeps the file whole after `unlink`. Where the file system has no locks, nothing shrinks.
        let _ = file.try_lock_shared();
        let length = file.metadata()?.len();
        Ok(Arc::new(RealReader { file, length }))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn AppendFile>> {
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(FILE).open(path)?;
        Ok(Box::new(Appender::new(file)))
    }

    fn truncate(&self, path: &Path, length: u64) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path)?;
        if file.metadata()?.len() > length {
            file.set_len(length)?;
        }
        file.sync_all()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_file()
                && let Ok(name) = entry.file_name().into_string()
            {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn unlink(&self, path: &Path) -> io::Result<Option<Box<dyn Unlinked>>> {
        let file = OpenOptions::new().write(true).open(path).ok();
        // A file system that says 0 here does not count names, and cannot tell whether a checkpoint has the file too.
        let file = file.filter(|file| file.metadata().is_ok_and(|about| about.nlink() == 1));
        fs::remove_file(path)?;
        Ok(file.and_then(RealUnlinked::claim).map(|file| Box::new(file) as _))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        // The parent of a bare name is the empty path.
        File::open(Path::new(".").join(dir))?.sync_all()
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(DIRECTORY).create(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).mode(FILE).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(RealLock { _file: file })),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        let stat = rustix::fs::statvfs(dir)?;
        // ramfs and some FUSE file systems report no size. That is not a full disk.
        if stat.f_blocks == 0 {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok(Space { free: bytes(stat.f_bavail), total: bytes(stat.f_blocks) })
    }
}

impl RandomRead for RealReader {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }

    fn try_read_cached(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool> {
        os::read_cached(&self.file, offset, buf)
    }

    fn len(&self) -> u64 {
        self.length
    }
}

/// Whether the file system of temporary files takes direct writes.
#[cfg(test)]
pub(crate) fn takes_direct_writes() -> bool {
    os::set_direct(&tempfile::tempfile().unwrap(), true).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::PIECE_BYTES;

    #[test]
    fn a_directory_of_the_machine_does_what_the_seam_says() {
        let home = tempfile::tempdir().unwrap();
        let (disk, dir) = (RealDisk, home.path().join("a/b"));
        disk.create_dir(&dir).unwrap();
        let path = dir.join("f");
        let mut file = disk.create(&path).unwrap();
        file.reserve(1 << 16).unwrap();
        file.append(b"hello world").unwrap();
        file.cut(5).unwrap();
        file.append(b"!").unwrap();
        file.fill(100).unwrap();
        file.fill(50).unwrap();
        assert_eq!(disk.open_read(&path).unwrap().len(), 106);
        file.append(b"?").unwrap();
        file.cut(6).unwrap();
        file.sync().unwrap();
        disk.rename(&path, &dir.join("g")).unwrap();
        disk.sync_dir(&dir).unwrap();
        assert_eq!(disk.list(&dir).unwrap(), ["g"]);
        let reader = disk.open_read(&dir.join("g")).unwrap();
        let mut buf = [0; 6];
        reader.read_at(0, &mut buf).unwrap();
        assert_eq!((&buf, reader.len(), reader.is_empty()), (b"hello!", 6, false));
        assert!(reader.read_at(3, &mut buf).is_err(), "past the end");
        if reader.try_read_cached(0, &mut buf).unwrap() {
            assert_eq!(&buf, b"hello!");
        }
        let other = home.path().join("c");
        disk.create_dir(&other).unwrap();
        disk.link(&dir.join("g"), &other.join("h")).unwrap();
        let again = disk.link(&dir.join("g"), &other.join("h")).unwrap_err();
        assert_eq!(again.kind(), io::ErrorKind::AlreadyExists);
        disk.open_read(&other.join("h")).unwrap().read_at(0, &mut buf).unwrap();
        assert_eq!(&buf, b"hello!");
        disk.truncate(&dir.join("g"), 2).unwrap();
        assert_eq!(disk.open_read(&dir.join("g")).unwrap().len(), 2);
        assert!(matches!(disk.space(&dir), Ok(Space { free, total }) if 0 < free && free <= total));
        disk.remove(&dir.join("g")).unwrap();
        assert!(
            matches!(disk.open_read(&dir.join("g")), Err(e) if e.kind() == io::ErrorKind::NotFound)
        );
    }

    #[test]
    fn what_is_made_is_for_nobody_else_and_what_is_there_stays_as_it_is() {
        use std::os::unix::fs::PermissionsExt;
        let home = tempfile::tempdir().unwrap();
        let rights = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let (outer, inner) = (home.path().join("a"), home.path().join("a/b"));
        RealDisk.create_dir(&inner).unwrap();
        assert_eq!((rights(&outer), rights(&inner)), (0o700, 0o700));
        let (file, lock) = (inner.join("f"), inner.join("LOCK"));
        RealDisk.create(&file).unwrap();
        drop(RealDisk.lock(&lock).unwrap());
        assert_eq!((rights(&file), rights(&lock)), (0o600, 0o600));
        // As a volume whose group has access.
        fs::set_permissions(&outer, fs::Permissions::from_mode(0o770)).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o660)).unwrap();
        RealDisk.create_dir(&outer).unwrap();
        RealDisk.create(&file).unwrap();
        assert_eq!((rights(&outer), rights(&file)), (0o770, 0o660));
    }

    /// A directory with a file of several pieces, and its content.
    fn large_file() -> (tempfile::TempDir, std::path::PathBuf, Vec<u8>) {
        let home = tempfile::tempdir().unwrap();
        let (path, content) = (home.path().join("f"), vec![7; 3 * PIECE_BYTES as usize + 5]);
        fs::write(&path, &content).unwrap();
        (home, path, content)
    }

    #[test]
    fn a_file_that_is_removed_gradually_shrinks_once_its_readers_are_gone() {
        let (_home, path, _) = large_file();
        drop(RealDisk.open_read(&path).unwrap());
        let witness = File::open(&path).unwrap();
        RealDisk.remove_gradually(&path).unwrap();
        assert_eq!((path.exists(), witness.metadata().unwrap().len()), (false, PIECE_BYTES));
        assert_eq!(RealDisk.remove_gradually(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn an_unlinked_file_keeps_what_was_not_freed() {
        let (_home, path, content) = large_file();
        let witness = File::open(&path).unwrap();
        let mut file = RealDisk.unlink(&path).unwrap().unwrap();
        assert_eq!((path.exists(), file.bytes()), (false, content.len() as u64));
        assert!(file.free_piece());
        assert_eq!([file.bytes(), witness.metadata().unwrap().len()], [3 * PIECE_BYTES; 2]);
    }

    #[test]
    fn a_file_that_is_removed_gradually_stays_whole_for_its_reader() {
        let (_home, path, content) = large_file();
        let (reader, mut read) = (RealDisk.open_read(&path).unwrap(), vec![0; content.len()]);
        RealDisk.remove_gradually(&path).unwrap();
        reader.read_at(0, &mut read).unwrap();
        assert!(!path.exists() && read == content);
    }

    #[test]
    fn a_file_that_is_removed_gradually_stays_whole_under_its_other_name() {
        let (home, path, content) = large_file();
        let other = home.path().join("checkpoint");
        RealDisk.link(&path, &other).unwrap();
        RealDisk.remove_gradually(&path).unwrap();
        assert!(!path.exists() && fs::read(&other).unwrap() == content);
    }

    #[test]
    fn a_lock_has_one_holder() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("LOCK");
        let held = RealDisk.lock(&path).unwrap();
        let second = RealDisk.lock(&path);
        assert!(matches!(second, Err(e) if e.kind() == io::ErrorKind::WouldBlock));
        drop(held);
        assert!(RealDisk.lock(&path).is_ok());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_system_without_a_size_is_not_reported_as_full() {
        assert_eq!(
            RealDisk.space(Path::new("/proc")).unwrap_err().kind(),
            io::ErrorKind::Unsupported
        );
    }
}
