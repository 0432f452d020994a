//! The real file system. Uses `flock` to lock the data directory and to detect whether a file has
//! readers.
//!
//! Every sync goes through [`File::sync_data`] or [`File::sync_all`]. On Linux they are `fdatasync`
//! and `fsync`. On macOS both are `F_FULLFSYNC`, which is needed because a plain `fsync` leaves the
//! data in the drive's cache.

mod append;
#[cfg_attr(all(target_os = "linux", not(feature = "portable")), path = "real/linux.rs")]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), path = "real/portable.rs")]
mod os;

use super::{
    AppendFile, DirLock, Disk, PIECE_BYTES, RandomRead, Space, Unlinked, last_chunk_offset,
};
use append::Appender;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// New files and directories hold client data and the cluster secret, so only the node's user may
/// access them, regardless of the umask. Existing ones keep their permissions.
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

/// The operating system's file system. Stateless.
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
    /// Returns `None` if the file still has a link or a reader.
    fn claim(file: File) -> Option<Self> {
        let metadata = file.metadata().ok().filter(|metadata| metadata.nlink() == 0)?;
        file.try_lock().ok()?;
        Some(Self { file, length: metadata.len() })
    }
}

impl Unlinked for RealUnlinked {
    fn bytes(&self) -> u64 {
        self.length
    }

    fn free_piece(&mut self) -> bool {
        let cut = last_chunk_offset(self.length).filter(|left| self.file.set_len(*left).is_ok());
        self.length = cut.unwrap_or(self.length);
        cut.is_some()
    }

    fn free_now(&mut self, bytes: u64) -> bool {
        let left = self.length.saturating_sub(bytes);
        // A journaling file system reuses the blocks only after a sync.
        let is_freed = self.file.set_len(left).and_then(|()| self.file.sync_all()).is_ok();
        is_freed && std::mem::replace(&mut self.length, left) > left
    }
}

struct RealLock {
    _file: File,
}

impl DirLock for RealLock {}

impl Disk for RealDisk {
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn RandomRead>> {
        let file = File::open(path)?;
        // The shared lock stops `unlink` from truncating the file. Failure is harmless: on a file
        // system without locks, `unlink` cannot lock the file either, and so does not truncate it.
        let _ = file.try_lock_shared();
        let length = file.metadata()?.len();
        Ok(Arc::new(RealReader { file, length }))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn AppendFile>> {
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(FILE_MODE).open(path)?;
        Ok(Box::new(Appender::new(file)))
    }

    fn truncate(&self, path: &Path, length: u64) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path)?;
        if file.metadata()?.len() > length {
            file.set_len(length)?;
        }
        file.sync_all()
    }

    fn allocate(&self, path: &Path, length: u64) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path)?;
        let start = file.metadata()?.len();
        if start >= length || os::allocate(&file, start, length - start)? {
            return Ok(());
        }
        let zeros = vec![0; PIECE_BYTES as usize];
        (start..length).step_by(zeros.len()).try_for_each(|at| {
            file.write_all_at(&zeros[..(length - at).min(PIECE_BYTES) as usize], at)
        })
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
        // Require exactly one link. If the file system does not count links and reports 0, a
        // checkpoint might share the file, so it must not be truncated.
        let file = file.filter(|file| file.metadata().is_ok_and(|metadata| metadata.nlink() == 1));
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
        // Prefix `.`, because `dir` is the empty path when it is the parent of a bare file name.
        File::open(Path::new(".").join(dir))?.sync_all()
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).mode(FILE_MODE).open(path)?;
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

/// Whether the file system of the temporary directory supports direct I/O.
#[cfg(test)]
pub(crate) fn supports_direct_io() -> bool {
    os::set_direct(&tempfile::tempfile().unwrap(), true).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn real_disk_follows_the_disk_contract() {
        let temp_dir = tempfile::tempdir().unwrap();
        let (disk, dir) = (RealDisk, temp_dir.path().join("a/b"));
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
        let other = temp_dir.path().join("c");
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
    fn permissions_are_private_for_new_files_only() {
        use std::os::unix::fs::PermissionsExt;
        let temp_dir = tempfile::tempdir().unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let (outer, inner) = (temp_dir.path().join("a"), temp_dir.path().join("a/b"));
        RealDisk.create_dir(&inner).unwrap();
        assert_eq!((mode(&outer), mode(&inner)), (0o700, 0o700));
        let (file, lock) = (inner.join("f"), inner.join("LOCK"));
        RealDisk.create(&file).unwrap();
        drop(RealDisk.lock(&lock).unwrap());
        assert_eq!((mode(&file), mode(&lock)), (0o600, 0o600));
        // Simulate a volume with group access.
        fs::set_permissions(&outer, fs::Permissions::from_mode(0o770)).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o660)).unwrap();
        RealDisk.create_dir(&outer).unwrap();
        RealDisk.create(&file).unwrap();
        assert_eq!((mode(&outer), mode(&file)), (0o770, 0o660));
    }

    /// Creates a file of several chunks. Returns its directory, path and content.
    fn large_file() -> (tempfile::TempDir, std::path::PathBuf, Vec<u8>) {
        let temp_dir = tempfile::tempdir().unwrap();
        let (path, content) = (temp_dir.path().join("f"), vec![7; 3 * PIECE_BYTES as usize + 5]);
        fs::write(&path, &content).unwrap();
        (temp_dir, path, content)
    }

    #[test]
    fn gradual_removal_shrinks_file_without_readers() {
        let (_temp_dir, path, _) = large_file();
        drop(RealDisk.open_read(&path).unwrap());
        let observer = File::open(&path).unwrap();
        RealDisk.remove_gradually(&path).unwrap();
        assert_eq!((path.exists(), observer.metadata().unwrap().len()), (false, PIECE_BYTES));
        assert_eq!(RealDisk.remove_gradually(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn unlinked_file_is_freed_one_chunk_at_a_time() {
        let (_temp_dir, path, content) = large_file();
        let observer = File::open(&path).unwrap();
        let mut file = RealDisk.unlink(&path).unwrap().unwrap();
        assert_eq!((path.exists(), file.bytes()), (false, content.len() as u64));
        assert!(file.free_piece());
        assert_eq!([file.bytes(), observer.metadata().unwrap().len()], [3 * PIECE_BYTES; 2]);
    }

    #[test]
    fn gradual_removal_leaves_open_file_intact() {
        let (_temp_dir, path, content) = large_file();
        let (reader, mut read) = (RealDisk.open_read(&path).unwrap(), vec![0; content.len()]);
        RealDisk.remove_gradually(&path).unwrap();
        reader.read_at(0, &mut read).unwrap();
        assert!(!path.exists() && read == content);
    }

    #[test]
    fn gradual_removal_leaves_hard_link_intact() {
        let (temp_dir, path, content) = large_file();
        let other = temp_dir.path().join("checkpoint");
        RealDisk.link(&path, &other).unwrap();
        RealDisk.remove_gradually(&path).unwrap();
        assert!(!path.exists() && fs::read(&other).unwrap() == content);
    }

    #[test]
    fn lock_is_exclusive() {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path().join("LOCK");
        let lock = RealDisk.lock(&path).unwrap();
        let second = RealDisk.lock(&path);
        assert!(matches!(second, Err(e) if e.kind() == io::ErrorKind::WouldBlock));
        drop(lock);
        assert!(RealDisk.lock(&path).is_ok());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn space_is_unsupported_on_sizeless_file_system() {
        assert_eq!(
            RealDisk.space(Path::new("/proc")).unwrap_err().kind(),
            io::ErrorKind::Unsupported
        );
    }
}
