//! The blocking file system abstraction, which lets the engine run both on a real directory and on
//! a simulated disk that loses, tears and delays writes.
//!
//! Callers may rely only on these guarantees:
//!
//! - Appended bytes survive a crash only after [`AppendFile::sync`].
//! - A created, renamed or removed name survives only after [`Disk::sync_dir`] of its directory.
//! - A rename is atomic.
//!
//! After a failed sync it is unknown which bytes are stored, and no later sync of that file repairs
//! this, even in a new process. Data that is still readable must be rewritten to another file.

pub mod memory;
pub mod real;

use std::io;
use std::path::Path;
use std::sync::Arc;

pub use memory::MemoryDisk;
pub use real::RealDisk;

/// The chunk size of background I/O. It is small because a log sync queues behind all earlier
/// requests to the device, and would wait a tenth of a second behind an entire table.
pub const PIECE_BYTES: u64 = 1 << 20;

/// The file system operations that the engine needs. Any call may block. Request threads call only
/// [`RandomRead::try_read_cached`].
pub trait Disk: Send + Sync + 'static {
    /// Opens a file for positioned reads. `NotFound` if it does not exist.
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn RandomRead>>;

    /// Creates an empty file, truncating any existing one. The name is durable only after
    /// [`Disk::sync_dir`] of its directory.
    fn create(&self, path: &Path) -> io::Result<Box<dyn AppendFile>>;

    /// Shortens a file to at most `length` bytes and makes the remaining content durable.
    fn truncate(&self, path: &Path, length: u64) -> io::Result<()>;

    /// Extends a file to `length` bytes that take up space. The added content is unspecified, and
    /// need not survive a crash. After an error, the file may have grown by less.
    fn allocate(&self, path: &Path, length: u64) -> io::Result<()>;

    /// Names of the files in a directory (not its subdirectories), sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Removes a file's name. Readers that are open keep reading.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Like [`Disk::remove`], but returns the file if it has no other link and no reader, so that
    /// the caller can free it in chunks. Because freeing truncates it, the file may appear
    /// shortened to a concurrent open, or after a crash that undoes the removal.
    fn unlink(&self, path: &Path) -> io::Result<Option<Box<dyn Unlinked>>> {
        self.remove(path).map(|()| None)
    }

    /// Calls [`Disk::unlink`], then frees the file in chunks without pausing.
    fn remove_gradually(&self, path: &Path) -> io::Result<()> {
        if let Some(mut file) = self.unlink(path)? {
            while file.free_piece() {}
        }
        Ok(())
    }

    /// Renames atomically within one directory, replacing any file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates a hard link in any directory of the same file system. The link is durable after
    /// [`Disk::sync_dir`] of its directory. Fails with `AlreadyExists` if `to` exists.
    fn link(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Makes creations, renames, links and removals in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Creates a directory and its missing parents. Succeeds if it already exists.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Takes the exclusive lock of a data directory until the returned value is dropped. Fails with
    /// `WouldBlock` if the lock is held.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>>;

    /// Returns the free and total space of the volume that holds `dir`.
    fn space(&self, dir: &Path) -> io::Result<Space>;
}

/// The size of a volume, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Bytes available for writing.
    pub free: u64,
    /// The volume's capacity.
    pub total: u64,
}

/// A file open for positioned reads. Safe to share, and stays readable after it is unlinked.
pub trait RandomRead: Send + Sync {
    /// Fills `buf` from `offset`. `UnexpectedEof` if the file ends before that.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;

    /// Fills `buf` only if that does not block on the device. Returns `false` if it would block,
    /// leaving the contents of `buf` unspecified.
    fn try_read_cached(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool>;

    /// Length in bytes when it was opened.
    fn len(&self) -> u64;

    /// Whether the file was empty when it was opened.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// An append-only file with a single writer.
pub trait AppendFile: Send {
    /// Appends `bytes`, overwriting any zeros that were filled in ahead. After an error the content
    /// past the previous end is undefined; repeat the append, or remove it with
    /// [`AppendFile::cut`].
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Like [`AppendFile::append`], for bytes that are about to be synced. May pad them with zeros,
    /// as [`AppendFile::fill`] does.
    fn append_before_sync(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.append(bytes)
    }

    /// Makes everything appended so far durable (fdatasync). Never retry it after an error.
    fn sync(&mut self) -> io::Result<()>;

    /// Truncates the file to `length`, which must not be past the append position. Undoes a partial
    /// append, and drops trailing zeros and reserved space. Durable with the next sync.
    fn cut(&mut self, length: u64) -> io::Result<()>;

    /// Writes at least `bytes` zeros past the append position, so that syncing later appends writes
    /// only data and no metadata. The file grows, but the append position does not move. Durable
    /// with the next sync. After an error, any part may have been written.
    fn fill(&mut self, bytes: u64) -> io::Result<()>;

    /// Preallocates space, if the file system supports it, so that appends up to `bytes` cannot run
    /// out of it. Does not change the length.
    fn reserve(&mut self, bytes: u64) -> io::Result<()>;
}

/// An unlinked file without readers. Dropping it frees its remaining space.
pub trait Unlinked: Send {
    /// Returns the current length.
    fn bytes(&self) -> u64;

    /// Truncates the last chunk. Returns `false` if only one chunk is left or the file system
    /// refuses; the rest is freed on drop.
    fn free_piece(&mut self) -> bool;

    /// Truncates the file by up to `bytes`, and makes that space available at once. Returns `false`
    /// if nothing was freed.
    fn free_now(&mut self, bytes: u64) -> bool;
}

/// Returns the offset of a file's last chunk, or `None` if it has only one.
fn last_chunk_offset(bytes: u64) -> Option<u64> {
    (bytes > PIECE_BYTES).then(|| (bytes - 1) / PIECE_BYTES * PIECE_BYTES)
}

/// The exclusive lock of a data directory; released by dropping it.
pub trait DirLock: Send + Sync {}
