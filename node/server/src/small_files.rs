//! Small durable files of the control tasks, such as Paxos state and rollback marks. They are
//! replaced atomically on the engine's `Meta` lane, so that no worker waits for the disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvasir_core::ring::FeatureLevel;
use kvasir_storage::disk::DirLock;
use kvasir_storage::{Disk, IoFailure, Lane, Maintenance, OpenError, Space, meta};
use tokio::sync::oneshot;

#[derive(Clone)]
pub struct SmallFiles {
    disk: Arc<dyn Disk>,
    maintenance: Arc<dyn Maintenance>,
    dir: PathBuf,
    /// The format version of the files that are written.
    version: u32,
}

/// A file's replacement failed, and may or may not be durable.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SmallFileError {
    /// The disk failed. The file has either its old or its new content.
    #[error("{0}")]
    Io(#[from] IoFailure),
    /// The job was dropped because the node is stopping.
    #[error("the node is stopping")]
    Stopping,
}

/// Takes the lock of the store in `store`, so that small files can be changed before it is opened.
pub fn lock_store(disk: &dyn Disk, store: &Path) -> Result<Box<dyn DirLock>, OpenError> {
    let lock = store.join("LOCK");
    disk.create_dir(store).and_then(|()| disk.lock(&lock)).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => OpenError::Locked(store.into()),
        _ => IoFailure::new(&lock, "lock", &error).into(),
    })
}

impl SmallFiles {
    /// `dir` must exist.
    pub fn new(disk: Arc<dyn Disk>, maintenance: Arc<dyn Maintenance>, dir: &Path) -> Self {
        Self { disk, maintenance, dir: dir.to_path_buf(), version: 1 }
    }

    /// Returns a handle whose files are refused by binaries that do not support `level`.
    pub fn at_level(&self, level: FeatureLevel) -> Self {
        Self { version: level.0.into(), ..self.clone() }
    }

    /// Returns a file's content, or `None` if it was never written. Fails if it is corrupt or
    /// unreadable. Blocks, so use it only at startup.
    pub fn load(&self, name: &str) -> Result<Option<Vec<u8>>, OpenError> {
        meta::load_versioned(&*self.disk, &self.dir.join(name), FeatureLevel::LATEST.0.into())
    }

    /// Replaces a file on the calling thread. After an error, the file has either its old or its
    /// new content. Blocks, so use it only at startup.
    pub fn replace_blocking(&self, name: &str, content: &[u8]) -> Result<(), IoFailure> {
        meta::replace_versioned(self.disk.as_ref(), &self.dir.join(name), self.version, content)
    }

    /// Returns the volume's free and total space, if the disk reports them.
    pub async fn space(&self) -> Option<Space> {
        let (disk, dir) = (self.disk.clone(), self.dir.clone());
        self.run(move || disk.space(&dir)).await?.ok()
    }

    /// Runs a job that blocks on the disk. Returns `None` if the node is stopping.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        self.maintenance.submit(Lane::Meta, Box::new(move || drop(sender.send(job()))));
        receiver.await.ok()
    }

    /// Replaces a file. On success, the new content is durable.
    pub async fn replace(&self, name: &str, content: Vec<u8>) -> Result<(), SmallFileError> {
        let (disk, path, version) = (self.disk.clone(), self.dir.join(name), self.version);
        let job = move || meta::replace_versioned(disk.as_ref(), &path, version, &content);
        Ok(self.run(job).await.ok_or(SmallFileError::Stopping)??)
    }
}
