//! The current and the durable state of the simulated files and directories.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

#[derive(Clone, Default)]
pub(super) struct File {
    pub(super) bytes: Vec<u8>,
    /// The first `durable` bytes survive a crash.
    pub(super) durable: usize,
    /// Offset of the last append, where a torn write may begin.
    pub(super) last_append: usize,
    /// Durable bytes overwritten since the last sync, as offset and previous content, oldest first.
    pub(super) overwritten: Vec<(usize, Vec<u8>)>,
    /// The on-disk content of ranges whose sync failed, oldest first. A crash reverts the ranges to
    /// this content, even after later syncs.
    pub(super) lost_by_failed_sync: Vec<(usize, Vec<u8>)>,
    /// Space after `bytes` that was allocated without being written. It cannot be read.
    allocated: u64,
    handles: u32,
}

impl File {
    pub(super) fn len(&self) -> u64 {
        self.bytes.len() as u64 + self.allocated
    }

    pub(super) fn read(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let start = usize::try_from(offset).map_err(|_| io::ErrorKind::UnexpectedEof)?;
        let end = start.saturating_add(buf.len());
        let from = self.bytes.get(start..end).ok_or(io::ErrorKind::UnexpectedEof)?;
        buf.copy_from_slice(from);
        Ok(())
    }
}

/// A directory change that has not been synced.
#[derive(Clone, Debug)]
pub(super) enum NameChange {
    Link(PathBuf, u64),
    Unlink(PathBuf),
    Rename(PathBuf, PathBuf, u64),
    Directory(PathBuf),
}

#[derive(Clone, Default)]
pub(super) struct Tree {
    pub(super) files: BTreeMap<u64, File>,
    pub(super) names: BTreeMap<PathBuf, u64>,
    pub(super) directories: BTreeSet<PathBuf>,
    pub(super) durable_names: BTreeMap<PathBuf, u64>,
    pub(super) durable_directories: BTreeSet<PathBuf>,
    /// Unsynced changes by directory, oldest first.
    pub(super) unsynced: BTreeMap<PathBuf, Vec<NameChange>>,
    pub(super) next_id: u64,
}

fn parent(path: &Path) -> PathBuf {
    path.parent().unwrap_or(Path::new("")).to_path_buf()
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{} does not exist", path.display()))
}

impl Tree {
    pub(super) fn id(&self, path: &Path) -> io::Result<u64> {
        self.names.get(path).copied().ok_or_else(|| not_found(path))
    }

    pub(super) fn file(&self, id: u64) -> &File {
        &self.files[&id]
    }

    fn file_mut(&mut self, id: u64) -> &mut File {
        self.files.entry(id).or_default()
    }

    pub(super) fn open(&mut self, path: &Path) -> io::Result<u64> {
        let id = self.id(path)?;
        self.file_mut(id).handles += 1;
        Ok(id)
    }

    pub(super) fn close(&mut self, id: u64) {
        let file = self.file_mut(id);
        file.handles = file.handles.saturating_sub(1);
        self.drop_unnamed(id);
    }

    /// Frees a file if no current, pending or durable name and no handle refers to it.
    fn drop_unnamed(&mut self, id: u64) {
        let named = |names: &BTreeMap<PathBuf, u64>| names.values().any(|named| *named == id);
        let pending = self.unsynced.values().flatten().any(|change| match change {
            NameChange::Link(_, linked) | NameChange::Rename(_, _, linked) => *linked == id,
            NameChange::Unlink(_) | NameChange::Directory(_) => false,
        });
        let open = self.files.get(&id).is_some_and(|file| file.handles > 0);
        if !open && !pending && !named(&self.names) && !named(&self.durable_names) {
            self.files.remove(&id);
        }
    }

    fn record_change(&mut self, dir: PathBuf, change: NameChange) {
        self.unsynced.entry(dir).or_default().push(change);
    }

    pub(super) fn create(&mut self, path: &Path) -> io::Result<u64> {
        let dir = parent(path);
        if !self.directories.contains(&dir) {
            return Err(not_found(&dir));
        }
        let id = self.next_id;
        self.next_id += 1;
        self.file_mut(id).handles = 1;
        self.names.insert(path.into(), id);
        self.record_change(dir, NameChange::Link(path.into(), id));
        Ok(id)
    }

    pub(super) fn write(&mut self, id: u64, at: usize, bytes: &[u8]) {
        let file = self.file_mut(id);
        file.last_append = at;
        let end = at + bytes.len();
        if at < file.durable {
            let old = file.bytes[at..end.min(file.durable)].to_vec();
            file.overwritten.push((at, old));
        }
        if end > file.bytes.len() {
            file.bytes.resize(end, 0);
        }
        file.bytes[at..end].copy_from_slice(bytes);
    }

    pub(super) fn fill(&mut self, id: u64, length: usize) {
        let file = self.file_mut(id);
        file.bytes.resize(length.max(file.bytes.len()), 0);
    }

    pub(super) fn allocate(&mut self, id: u64, bytes: u64) {
        self.file_mut(id).allocated += bytes;
    }

    pub(super) fn sync(&mut self, id: u64) {
        let file = self.file_mut(id);
        file.durable = file.bytes.len();
        file.overwritten.clear();
    }

    /// Models a failed sync: the unsynced data is marked clean, but never reaches the disk.
    pub(super) fn forget_unsynced(&mut self, id: u64) {
        let file = self.file_mut(id);
        let zeros = vec![0; file.bytes.len() - file.durable];
        file.lost_by_failed_sync.push((file.durable, zeros));
        file.lost_by_failed_sync.append(&mut file.overwritten);
        file.durable = file.bytes.len();
    }

    pub(super) fn cut(&mut self, id: u64, length: u64, durably: bool) {
        let file = self.file_mut(id);
        file.bytes.truncate(length as usize);
        file.allocated = file.allocated.min(length - file.bytes.len() as u64);
        file.durable = file.durable.min(file.bytes.len());
        file.last_append = file.last_append.min(file.bytes.len());
        let length = file.bytes.len();
        for (at, old) in file.overwritten.iter_mut().chain(&mut file.lost_by_failed_sync) {
            old.truncate(length.saturating_sub(*at));
        }
        if durably {
            file.durable = file.bytes.len();
            file.overwritten.clear();
        }
    }

    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        if !self.directories.contains(dir) {
            return Err(not_found(dir));
        }
        let within = self.names.keys().filter(|path| parent(path) == dir);
        Ok(within.filter_map(|p| p.file_name()?.to_str().map(str::to_string)).collect())
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        let id = self.names.remove(path).ok_or_else(|| not_found(path))?;
        self.record_change(parent(path), NameChange::Unlink(path.into()));
        self.drop_unnamed(id);
        Ok(())
    }

    /// Unlinks a file in the worst way that the `Disk` trait allows: its truncation is durable
    /// before its removal. Returns its length if it has no other link and no handle.
    pub(super) fn unlink(&mut self, path: &Path) -> io::Result<Option<u64>> {
        let id = self.id(path)?;
        let names = self.names.values().filter(|named| **named == id).count();
        let is_last_reference = names == 1 && self.file(id).handles == 0;
        let length = is_last_reference.then(|| self.file(id).bytes.len() as u64);
        if let Some(length) = length {
            self.cut(id, length / 2, true);
        }
        self.remove(path).map(|()| length)
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if parent(from) != parent(to) {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        let id = self.names.remove(from).ok_or_else(|| not_found(from))?;
        self.names.insert(to.into(), id);
        self.record_change(parent(to), NameChange::Rename(from.into(), to.into(), id));
        Ok(())
    }

    pub(super) fn link(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let (id, dir) = (self.id(from)?, parent(to));
        if !self.directories.contains(&dir) {
            return Err(not_found(&dir));
        }
        if self.names.contains_key(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.names.insert(to.into(), id);
        self.record_change(dir, NameChange::Link(to.into(), id));
        Ok(())
    }

    pub(super) fn create_dir(&mut self, dir: &Path) {
        for ancestor in dir.ancestors() {
            if self.directories.insert(ancestor.into()) {
                match ancestor.parent() {
                    Some(parent_dir) => self
                        .record_change(parent_dir.into(), NameChange::Directory(ancestor.into())),
                    None => _ = self.durable_directories.insert(ancestor.into()),
                }
            }
        }
    }

    pub(super) fn sync_dir(&mut self, dir: &Path) -> io::Result<()> {
        if !self.directories.contains(dir) {
            return Err(not_found(dir));
        }
        for change in self.unsynced.remove(dir).unwrap_or_default() {
            self.make_durable(change);
        }
        Ok(())
    }

    pub(super) fn make_durable(&mut self, change: NameChange) {
        let unnamed = match change {
            NameChange::Link(path, id) => self.durable_names.insert(path, id),
            NameChange::Unlink(path) => self.durable_names.remove(&path),
            NameChange::Rename(from, to, id) => {
                self.durable_names.remove(&from);
                self.durable_names.insert(to, id)
            }
            NameChange::Directory(path) => {
                self.durable_directories.insert(path);
                None
            }
        };
        if let Some(id) = unnamed {
            self.drop_unnamed(id);
        }
    }

    pub(super) fn used(&self) -> u64 {
        self.files.values().map(File::len).sum()
    }

    pub(super) fn flip_bit(&mut self, path: &Path, offset: u64, bit: u8) -> bool {
        let Ok(id) = self.id(path) else { return false };
        match self.file_mut(id).bytes.get_mut(offset as usize) {
            Some(byte) => {
                *byte ^= 1 << (bit % 8);
                true
            }
            None => false,
        }
    }

    pub(super) fn plant(&mut self, path: &Path, bytes: &[u8]) {
        let id = self.next_id;
        self.next_id += 1;
        let (bytes, durable) = (bytes.to_vec(), bytes.len());
        let file = File { bytes, durable, last_append: durable, ..File::default() };
        self.files.insert(id, file);
        self.create_dir(&parent(path));
        self.names.insert(path.into(), id);
        self.durable_names.insert(path.into(), id);
    }

    pub(super) fn paths(&self) -> Vec<PathBuf> {
        self.names.keys().cloned().collect()
    }

    /// Closes all handles, as when the process dies.
    pub(super) fn forget_handles(&mut self) {
        self.files.values_mut().for_each(|file| file.handles = 0);
        let ids: Vec<u64> = self.files.keys().copied().collect();
        ids.into_iter().for_each(|id| self.drop_unnamed(id));
    }

    /// Returns the tree as seen after a reboot, with only the durable state.
    pub(super) fn into_durable(mut self) -> Tree {
        self.unsynced.clear();
        let kept = &self.durable_directories;
        let reachable =
            |path: &Path| path.ancestors().skip(1).all(|ancestor| kept.contains(ancestor));
        self.durable_names.retain(|path, _| reachable(path));
        self.names = self.durable_names.clone();
        self.directories = kept.iter().filter(|dir| reachable(dir)).cloned().collect();
        self.durable_directories = self.directories.clone();
        let named: BTreeSet<u64> = self.names.values().copied().collect();
        self.files.retain(|id, _| named.contains(id));
        for file in self.files.values_mut() {
            file.handles = 0;
            file.durable = file.bytes.len();
            file.last_append = file.durable;
            file.overwritten.clear();
        }
        self
    }
}
