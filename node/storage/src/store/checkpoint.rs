//! Checkpoints for backups: a point-in-time copy of the store, made of hard links.
//!
//! Everything applied before the call is flushed first, so the copy needs no log. Tables are
//! immutable, so a hard link is as good as a copy. The steps are to create the directories, link
//! the tables and the observer's state, sync the directories, and write the manifest. A checkpoint
//! interrupted by a crash has no manifest and does not open. The live manifest is locked while
//! linking, so that none of its files is removed meanwhile.

use super::engine::Engine;
use super::flush::FlushWaiter;
use crate::error::{IoFailure, WriteError};
use crate::locks::lock;
use crate::maintenance::Lane;
use crate::manifest::{Manifest, sidecar_path, table_path};
use crate::ticket::Ticket;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A summary of a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checkpoint {
    /// The checkpoint holds exactly the changes up to this sequence number.
    pub sequence: u64,
    pub tables: u64,
    /// Total size of the tables. The store shares them until it compacts them away.
    pub bytes: u64,
}

impl Engine {
    pub(crate) fn checkpoint(
        self: &Arc<Self>,
        dir: &Path,
    ) -> Ticket<Result<Checkpoint, WriteError>> {
        let (ticket, completer) = Ticket::pair();
        if let Err(error) = self.health.check() {
            completer.complete(Err(error));
            return ticket;
        }
        let dir: PathBuf = dir.into();
        let on_flushed: FlushWaiter = Box::new(move |engine, flushed| match flushed {
            Err(error) => completer.complete(Err(error)),
            Ok(()) => engine.submit(Lane::Idle, move |engine| {
                completer.complete(engine.link_into(&dir).map_err(WriteError::Checkpoint));
            }),
        });
        self.flush_then(on_flushed);
        ticket
    }

    fn link_into(&self, dir: &Path) -> Result<Checkpoint, IoFailure> {
        let disk = &*self.disk;
        let failed = |path: &Path, operation: &'static str| {
            let path = path.to_path_buf();
            move |error: io::Error| IoFailure::new(&path, operation, &error)
        };
        let (tables_dir, log_dir) = (dir.join("tables"), dir.join("log"));
        for directory in [dir, &tables_dir, &log_dir] {
            disk.create_dir(directory).map_err(failed(directory, "create the directory"))?;
        }
        for directory in [dir, &tables_dir, &log_dir] {
            let existing = disk.list(directory).map_err(failed(directory, "list"))?;
            if !existing.is_empty() {
                let error =
                    io::Error::new(io::ErrorKind::AlreadyExists, "the directory is not empty");
                return Err(IoFailure::new(directory, "make a checkpoint", &error));
            }
        }
        let manifest = lock(&self.manifest);
        let named = || manifest.levels.iter().flatten();
        let link = |from: PathBuf, to: PathBuf| disk.link(&from, &to).map_err(failed(&to, "link"));
        for id in named().map(|named| named.id) {
            link(table_path(&self.tables_dir, id), table_path(&tables_dir, id))?;
        }
        if let Some(id) = manifest.sidecar {
            link(sidecar_path(&self.tables_dir, id), sidecar_path(&tables_dir, id))?;
        }
        let copy = Manifest::clone(&manifest);
        drop(manifest);
        for directory in [&tables_dir, &log_dir, dir] {
            disk.sync_dir(directory).map_err(failed(directory, "sync the directory"))?;
        }
        for ancestor in dir.ancestors().skip(1).filter(|ancestor| !ancestor.as_os_str().is_empty())
        {
            // Ignore errors: only the ancestors just created need a sync, and those permit it.
            let _ = disk.sync_dir(ancestor);
        }
        copy.store(disk, dir)?;
        let named = || copy.levels.iter().flatten();
        Ok(Checkpoint {
            sequence: copy.floor,
            tables: named().count() as u64,
            bytes: named().map(|named| named.bytes).sum(),
        })
    }
}
