//! A [`Disk`] that keeps space in reserve, for the writes that get a node out of a full disk.
//!
//! Space that is merely left free can be taken by another program, so the reserve is held in a file
//! that has a header and no other content. A write that finds the disk full shrinks that file and
//! is repeated. The file takes back at once what the write leaves, and what a removed file frees.
//!
//! No file system moves space from one file to another, so it is free for a moment. Tables therefore
//! get and return theirs in small *portions*, and a program that keeps writing can take only one.
//!
//! Each kind of write may go only so far (`Purpose`). The log thus leaves room for the flush and
//! the rewrite that free space, and those leave room for the small files. The caller must stop
//! ordinary writes while [`Volume::is_drawn_on`]. Those that were under way keep their space, so it
//! then has the rest divided again ([`Volume::divide_rest`]).

use crate::disk::{AppendFile, DirLock, Disk, RandomRead, Space, Unlinked};
use crate::locks::lock;
use crate::meta;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// The name of the file that holds the reserve.
pub const FILE: &str = "reserve";
/// Proves that Kvasir wrote the file. One that begins otherwise is never changed.
const HEADER: &[u8] = b"KVRSRV\0\nKvasir releases this space when the disk is full.\n";
/// The reserve is at most the volume's size divided by this.
const VOLUME_DIVISOR: u64 = 8;
/// A write is repeated at most this often, and gets at most this part of the reserve beyond its size.
const STEPS: u64 = 64;
/// What a write first gets beyond its size, for the file system's own needs. It doubles with each try.
const SLACK_BYTES: u64 = 4 << 10;
/// A portion is this part of the reserve, within these bounds.
const PORTION_DIVISOR: u64 = 256;
const PORTION_BYTES: std::ops::RangeInclusive<u64> = 4 << 10..=64 << 10;
/// A quarter of the reserve is only for small files, up to this size.
const SMALL_FILES_MAX_BYTES: u64 = 4 << 20;

/// What a write is for, which decides how much of the reserve it may use.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// A commit log may use the first quarter, or an eighth of a reserve that is partly spent.
    Log,
    /// Flushes and compactions may use all but the part of the small files.
    Table,
    /// Small files and manifests may use everything.
    SmallFile,
}

/// The volume of a data directory. Clones share one reserve.
#[derive(Clone)]
pub struct Volume(Arc<Shared>);

struct Shared {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    path: PathBuf,
    max_bytes: u64,
    /// Held across disk calls.
    reserve: Mutex<Reserve>,
    /// Copies of the reserve's state, readable without the lock.
    held: AtomicU64,
    missing: AtomicU64,
    log_bytes_left: AtomicU64,
    is_drawn_on: AtomicBool,
}

#[derive(Default)]
struct Reserve {
    /// The file's length after its header, or `None` if there is no file of ours.
    held: Option<u64>,
    target: u64,
    /// What was missing at the last [`Volume::divide_rest`], and has not come back since.
    spent: u64,
    /// What flushes and compactions have drawn since a log segment was last removed. Until then, the
    /// data of a flush takes space twice, which must not stop the log.
    lent_to_tables: u64,
}

impl Reserve {
    fn available(&self, purpose: Purpose) -> u64 {
        let size = self.target.saturating_sub(self.spent);
        let floor = match purpose {
            Purpose::Log => {
                (self.target / 4 * 3).min(size / 8 * 7).saturating_sub(self.lent_to_tables)
            }
            Purpose::Table | Purpose::SmallFile => 0,
        };
        let for_small_files = match purpose {
            Purpose::Log | Purpose::Table => (size / 4).min(SMALL_FILES_MAX_BYTES),
            Purpose::SmallFile => 0,
        };
        self.held.unwrap_or(0).saturating_sub(floor.max(for_small_files))
    }

    fn missing(&self) -> u64 {
        self.held.map_or(0, |held| self.target.saturating_sub(held))
    }
}

impl Volume {
    /// Uses the reserve that `dir` has, and changes nothing until a write finds the disk full. The
    /// reserve takes at most `max_bytes`.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, max_bytes: u64) -> Self {
        let (reserve, held, missing, log_bytes_left, is_drawn_on) = Default::default();
        let (dir, path) = (dir.to_path_buf(), dir.join(FILE));
        let shared = Shared {
            disk,
            dir,
            path,
            max_bytes,
            reserve,
            held,
            missing,
            log_bytes_left,
            is_drawn_on,
        };
        shared.change(|reserve| {
            reserve.held = shared.read_length().ok().flatten();
            shared.raise_target(reserve);
        });
        Self(Arc::new(shared))
    }

    /// Creates the reserve, or brings it as close to its size as free space allows. The caller must
    /// hold the directory's lock. Fails with `AlreadyExists` if another file has its name.
    pub fn replenish(&self) -> io::Result<()> {
        let shared = &*self.0;
        shared.change(|reserve| {
            shared.is_drawn_on.store(false, Relaxed);
            shared.raise_target(reserve);
            let is_gone = |error: io::Error| error.kind() == ErrorKind::NotFound;
            if reserve.held.is_none() || shared.disk.open_read(&shared.path).is_err_and(is_gone) {
                reserve.held = None;
                reserve.held = shared.find_or_create(reserve.target)?;
            }
            if reserve.held.is_some_and(|held| held > shared.max_bytes) {
                shared.shrink(reserve, shared.max_bytes)?;
            }
            shared.grow(reserve);
            Ok(())
        })
    }

    /// Returns the bytes that the reserve holds now.
    pub fn reserved_bytes(&self) -> u64 {
        self.0.held.load(Relaxed)
    }

    /// Returns the bytes that a commit log may still take from the reserve.
    pub fn log_bytes_left(&self) -> u64 {
        self.0.log_bytes_left.load(Relaxed)
    }

    /// Gives each kind of write a part of what the reserve still holds. Call it once each time the
    /// disk fills up, after the last ordinary writes are flushed. May block on the disk.
    pub fn divide_rest(&self) {
        self.0.change(|reserve| (reserve.spent, reserve.lent_to_tables) = (reserve.missing(), 0));
    }

    /// Whether a write has found the disk full since the last [`Self::replenish`].
    pub fn is_drawn_on(&self) -> bool {
        self.0.is_drawn_on.load(Relaxed)
    }

    fn purpose(&self, path: &Path) -> Purpose {
        match path.parent().filter(|parent| *parent != self.0.dir).and_then(Path::file_name) {
            Some(name) if name == "log" => Purpose::Log,
            Some(name) if name == "tables" => Purpose::Table,
            _ => Purpose::SmallFile,
        }
    }

    /// Removes a file while the reserve is short, and moves its space there.
    fn remove_in_portions(&self, path: &Path) -> io::Result<()> {
        if let Some(mut file) = self.0.disk.unlink(path)? {
            while self.0.is_short() && file.free_now(self.0.portion()) {
                self.0.change(|reserve| self.0.grow(reserve));
            }
        }
        self.take_back(path);
        Ok(())
    }

    /// Takes back the space that the removal of `path` has freed, before another program does.
    fn take_back(&self, path: &Path) {
        if self.0.is_short() {
            self.0.change(|reserve| {
                if self.purpose(path) == Purpose::Log {
                    reserve.lent_to_tables = 0;
                }
                self.0.grow(reserve);
            });
        }
    }
}

impl Shared {
    fn change<T>(&self, change: impl FnOnce(&mut Reserve) -> T) -> T {
        let mut reserve = lock(&self.reserve);
        let out = change(&mut reserve);
        reserve.lent_to_tables = reserve.lent_to_tables.min(reserve.missing());
        reserve.spent = reserve.spent.min(reserve.missing());
        let settled = Reserve { lent_to_tables: 0, ..*reserve };
        self.log_bytes_left.store(settled.available(Purpose::Log), Relaxed);
        self.held.store(reserve.held.unwrap_or(0), Relaxed);
        self.missing.store(reserve.missing(), Relaxed);
        out
    }

    fn is_short(&self) -> bool {
        self.missing.load(Relaxed) > 0
    }

    fn portion(&self) -> u64 {
        let target = self.held.load(Relaxed) + self.missing.load(Relaxed);
        (target / PORTION_DIVISOR).clamp(*PORTION_BYTES.start(), *PORTION_BYTES.end())
    }

    /// Follows a volume that has grown. One that has shrunk keeps its reserve.
    fn raise_target(&self, reserve: &mut Reserve) {
        let share = self.disk.space(&self.dir).map_or(0, |space| space.total / VOLUME_DIVISOR);
        let largest = reserve.target.max(share).max(reserve.held.unwrap_or(0));
        reserve.target = largest.min(self.max_bytes);
    }

    /// Returns the file's length after the header, or `None` if there is no file.
    fn read_length(&self) -> io::Result<Option<u64>> {
        let file = match self.disk.open_read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut header = [0; HEADER.len()];
        let length = file.len().checked_sub(HEADER.len() as u64);
        if length.is_some() {
            file.read_at(0, &mut header)?;
        }
        if header == HEADER { Ok(length) } else { Err(ErrorKind::AlreadyExists.into()) }
    }

    fn find_or_create(&self, target: u64) -> io::Result<Option<u64>> {
        let found = self.read_length()?;
        if found.is_some() || target == 0 {
            return Ok(found);
        }
        let created = meta::replace_file(&*self.disk, &self.path, HEADER);
        created.map(|()| Some(0)).map_err(|failure| io::Error::new(failure.kind, failure))
    }

    fn shrink(&self, reserve: &mut Reserve, bytes: u64) -> io::Result<()> {
        // This also syncs, without which a journaling file system would not reuse the blocks.
        self.disk.truncate(&self.path, HEADER.len() as u64 + bytes)?;
        reserve.held = Some(bytes);
        Ok(())
    }

    fn grow(&self, reserve: &mut Reserve) {
        let Some(held) = reserve.held.filter(|_| reserve.missing() > 0) else { return };
        let free = self.disk.space(&self.dir).map_or(0, |space| space.free);
        let bytes = held + reserve.missing().min(free);
        if bytes > held {
            reserve.held = match self.disk.allocate(&self.path, HEADER.len() as u64 + bytes) {
                Ok(()) => Some(bytes),
                // The file may have got a part of the space.
                Err(_) => self.read_length().unwrap_or(Some(held)),
            };
        }
    }

    /// Releases space for a write of `bytes`. Returns false if `purpose` has used up its part.
    fn release(&self, purpose: Purpose, bytes: u64, slack: u64) -> bool {
        self.is_drawn_on.store(true, Relaxed);
        self.change(|reserve| {
            let step = bytes + slack.min(reserve.target.div_ceil(STEPS));
            let step = step.min(reserve.available(purpose));
            let left = reserve.held.unwrap_or(0) - step;
            let is_released = step > 0 && self.shrink(reserve, left).is_ok();
            if is_released && purpose == Purpose::Table {
                reserve.lent_to_tables += step;
            }
            is_released
        })
    }

    /// Runs `write`, and repeats it with space from the reserve while it finds the disk full.
    fn drawing<T>(
        &self,
        (purpose, bytes): (Purpose, usize),
        mut write: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let is_full = |error: &io::Error| {
            matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
        };
        let mut tries = 0;
        let result = loop {
            let slack = SLACK_BYTES << tries.min(u32::BITS.into());
            match write() {
                Err(error)
                    if tries < STEPS
                        && is_full(&error)
                        && self.release(purpose, bytes as u64, slack) =>
                {
                    tries += 1;
                }
                done => break done,
            }
        };
        if tries > 0 {
            self.take_back_slack(purpose);
        }
        result
    }

    /// A program that keeps writing would otherwise get what each write leaves, and so all of it.
    fn take_back_slack(&self, purpose: Purpose) {
        self.change(|reserve| {
            let missing = reserve.missing();
            self.grow(reserve);
            if purpose == Purpose::Table {
                let regained = missing.saturating_sub(reserve.missing());
                reserve.lent_to_tables = reserve.lent_to_tables.saturating_sub(regained);
            }
        });
    }
}

impl Disk for Volume {
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn RandomRead>> {
        self.0.disk.open_read(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn AppendFile>> {
        let purpose = self.purpose(path);
        let file = self.0.drawing((purpose, 0), || self.0.disk.create(path))?;
        Ok(Box::new(DrawingFile { file, purpose, shared: self.0.clone() }))
    }

    fn truncate(&self, path: &Path, length: u64) -> io::Result<()> {
        self.0.disk.truncate(path, length)
    }

    fn allocate(&self, path: &Path, length: u64) -> io::Result<()> {
        self.0.disk.allocate(path, length)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.disk.list(dir)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        // A table that a crash brings back shortened is in no manifest.
        if self.0.is_short() && self.purpose(path) == Purpose::Table {
            return self.remove_in_portions(path);
        }
        self.0.disk.remove(path).inspect(|()| self.take_back(path))
    }

    fn unlink(&self, path: &Path) -> io::Result<Option<Box<dyn Unlinked>>> {
        match self.0.is_short() {
            true => self.remove_in_portions(path).map(|()| None),
            false => self.0.disk.unlink(path),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.drawing((Purpose::SmallFile, 0), || self.0.disk.rename(from, to))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.drawing((Purpose::SmallFile, 0), || self.0.disk.link(from, to))
    }

    /// The space of a file that was replaced or removed may be free only after this.
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.disk.sync_dir(dir).inspect(|()| self.take_back(&self.0.path))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.drawing((Purpose::SmallFile, 0), || self.0.disk.create_dir(dir))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        self.0.disk.lock(path)
    }

    /// What the reserve lacks does not count as free.
    fn space(&self, dir: &Path) -> io::Result<Space> {
        let Space { free, total } = self.0.disk.space(dir)?;
        Ok(Space { free: free.saturating_sub(self.0.missing.load(Relaxed)), total })
    }
}

/// A file whose appends may use the reserve. Its preallocations, which only save time, may not.
struct DrawingFile {
    file: Box<dyn AppendFile>,
    purpose: Purpose,
    shared: Arc<Shared>,
}

impl AppendFile for DrawingFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        // A failed append to a table is never repeated, so it may leave a part.
        let in_portions = self.purpose == Purpose::Table && self.shared.is_short();
        let portion = if in_portions { self.shared.portion() as usize } else { usize::MAX };
        bytes.chunks(portion).try_for_each(|part| {
            self.shared.drawing((self.purpose, part.len()), || self.file.append(part))
        })
    }

    fn append_before_sync(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.shared.drawing((self.purpose, bytes.len()), || self.file.append_before_sync(bytes))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync()
    }

    fn cut(&mut self, length: u64) -> io::Result<()> {
        self.file.cut(length)
    }

    fn fill(&mut self, bytes: u64) -> io::Result<()> {
        if self.shared.is_short() {
            Err(ErrorKind::StorageFull.into())
        } else {
            self.file.fill(bytes)
        }
    }

    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        if self.shared.is_short() { Ok(()) } else { self.file.reserve(bytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{MemoryDisk, RealDisk};

    const RESERVE: u64 = 64_000;

    /// Returns a volume whose last free byte another program has taken.
    fn full_volume() -> (MemoryDisk, Volume) {
        let disk = MemoryDisk::new();
        ["d/log", "d/tables"].iter().for_each(|dir| disk.create_dir(Path::new(dir)).unwrap());
        let volume = Volume::open(Arc::new(disk.clone()), Path::new("d"), RESERVE);
        volume.replenish().unwrap();
        disk.use_up_space();
        (disk, volume)
    }

    /// Returns how many bytes fit into a new file.
    fn fill(volume: &Volume, path: &str) -> u64 {
        let mut file = volume.create(Path::new(path)).unwrap();
        std::iter::repeat_with(|| file.append(&[1; 100])).take_while(Result::is_ok).count() as u64
            * 100
    }

    #[test]
    fn each_kind_of_write_leaves_room_for_the_next() {
        let (_, volume) = full_volume();
        assert!(!volume.is_drawn_on());
        let written = ["d/log/a", "d/tables/a", "d/member"].map(|path| fill(&volume, path));
        assert_eq!(written, [RESERVE / 4, RESERVE / 2, RESERVE / 4]);
        assert!(volume.is_drawn_on() && volume.reserved_bytes() == 0);
        volume.remove(Path::new("d/tables/a")).unwrap();
        volume.sync_dir(Path::new("d/tables")).unwrap();
        assert_eq!(volume.reserved_bytes(), RESERVE / 2);
    }

    #[test]
    fn log_keeps_its_part_until_the_segment_of_a_flush_is_removed() {
        let (_, volume) = full_volume();
        let write = |path, bytes| volume.create(Path::new(path))?.append(&vec![1; bytes]);
        write("d/log/a", 10_000).unwrap();
        write("d/tables/a", 10_000).unwrap();
        write("d/tables/checkpoint", 0).unwrap();
        volume.remove(Path::new("d/tables/checkpoint")).unwrap();
        assert!(write("d/log/b", 3_000).is_ok());
    }

    #[test]
    fn rest_of_a_spent_reserve_is_divided_until_the_space_comes_back() {
        let (_, volume) = full_volume();
        assert_eq!(fill(&volume, "d/tables/value"), RESERVE / 4 * 3);
        volume.divide_rest();
        let written = ["d/log/a", "d/tables/a", "d/member"].map(|path| fill(&volume, path));
        assert_eq!(written, [2_000, 10_000, 4_000]);
        for path in ["d/tables/value", "d/log/a", "d/tables/a", "d/member"].map(Path::new) {
            volume.remove(path).and_then(|()| volume.sync_dir(path.parent().unwrap())).unwrap();
        }
        assert_eq!(volume.log_bytes_left(), RESERVE / 4);
    }

    #[test]
    fn small_files_fit_although_another_program_keeps_taking_the_free_space() {
        let (disk, volume) = full_volume();
        for round in 0..200 {
            meta::replace(&volume, Path::new("d/member"), &[round; 5_000]).unwrap();
            disk.use_up_space();
        }
        assert!(volume.reserved_bytes() > RESERVE - 6_000);
    }

    #[test]
    fn program_that_keeps_writing_gets_nothing_of_what_a_log_draws() {
        let (disk, volume) = full_volume();
        let mut log = volume.create(Path::new("d/log/a")).unwrap();
        for _ in 0..100 {
            log.append(&[1; 100]).unwrap();
            disk.use_up_space();
        }
        assert_eq!(volume.reserved_bytes(), RESERVE - 100 * 100);
    }

    #[test]
    fn reserve_is_found_again_and_a_foreign_file_is_left_alone() {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path().join(FILE);
        let open = |bytes| Volume::open(Arc::new(RealDisk), temp_dir.path(), bytes);
        let volume = open(RESERVE);
        volume.replenish().unwrap();
        assert_eq!(open(RESERVE).reserved_bytes(), RESERVE);
        std::fs::remove_file(&path).unwrap();
        volume.replenish().unwrap();
        open(100).replenish().unwrap();
        assert_eq!(std::fs::read(&path).unwrap().len(), HEADER.len() + 100);
        std::fs::write(&path, [7; 500]).unwrap();
        assert_eq!(open(100).replenish().unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read(&path).unwrap(), [7; 500]);
    }
}
