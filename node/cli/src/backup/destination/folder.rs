//! A backup destination in a local directory.
//!
//! Each file is written under a temporary name, synced and then renamed, so a partial file is never
//! visible under its final name.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{FileEntry, PARTIAL_SUFFIX};
use crate::backup::manifest::REMOVED;
use crate::failure::Failure;
use crate::state_file::with_suffix;

#[derive(Debug, Clone)]
pub struct Folder(PathBuf);

impl Folder {
    pub fn open(path: &Path, create: bool) -> Result<Self, Failure> {
        if create {
            // Create `removed/` now, so that backups can be removed even when the disk is full.
            create_dirs(&path.join(REMOVED))
                .map_err(|error| io_failure(path, "created", &error))?;
        }
        match fs::metadata(path) {
            Ok(found) if found.is_dir() => Ok(Self(path.to_owned())),
            Ok(_) => Err(missing(path, "is a file")),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Err(missing(path, "does not exist"))
            }
            Err(error) => Err(io_failure(path, "read", &error)),
        }
    }

    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        let path = self.0.join(name);
        self.run_blocking(name, "written", move || write_atomically(&path, &bytes)).await
    }

    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        let path = self.0.join(name);
        self.run_blocking(name, "read", move || match fs::read(&path) {
            Ok(bytes) => Ok(Some(Bytes::from(bytes))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        })
        .await
    }

    pub async fn list(&self, dir: &str) -> Result<Vec<FileEntry>, Failure> {
        let (root, dir) = (self.0.clone(), dir.to_owned());
        let dir_name = dir.clone();
        self.run_blocking(&dir_name, "read", move || {
            let entries = match fs::read_dir(root.join(&dir)) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
                entries => entries?,
            };
            let mut found = Vec::new();
            for entry in entries {
                let entry = entry?;
                // Backup file names are UTF-8, so any other name belongs to an unrelated file.
                let Ok(name) = entry.file_name().into_string() else { continue };
                match entry.metadata() {
                    Ok(metadata) if metadata.is_file() => found.push(FileEntry {
                        name: format!("{dir}/{name}"),
                        bytes: metadata.len(),
                        stored_ms: std::os::unix::fs::MetadataExt::mtime(&metadata)
                            .saturating_mul(1_000),
                    }),
                    Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                    // Not a file, or another command has just renamed or removed it.
                    _ => {}
                }
            }
            Ok(found)
        })
        .await
    }

    pub async fn rename(&self, from: &str, to: &str) -> Result<(), Failure> {
        let (old, new) = (self.0.join(from), self.0.join(to));
        self.run_blocking(from, "moved", move || {
            new.parent().map_or(Ok(()), create_dirs)?;
            match fs::rename(&old, new) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                Err(error) => Err(error),
                // Sync, or a power loss could restore a removed manifest whose files are gone.
                Ok(()) => old.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all()),
            }
        })
        .await
    }

    pub async fn delete(&self, name: &str) -> Result<(), Failure> {
        let (root, path) = (self.0.clone(), self.0.join(name));
        self.run_blocking(name, "removed", move || {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            // Remove `data/NAME` once it is empty. Keep the root and its direct children, which may
            // have existed before the backups.
            let folder =
                path.parent().filter(|folder| *folder != root && folder.parent() != Some(&root));
            folder.map_or(Ok(()), |folder| fs::remove_dir(folder).or(Ok(())))
        })
        .await
    }

    /// Runs file I/O on a blocking thread, so that a slow disk does not stall network requests.
    async fn run_blocking<T: Send + 'static>(
        &self,
        name: &str,
        action: &str,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let result = tokio::task::spawn_blocking(work).await;
        let result = result.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
        result.map_err(|error| io_failure(&self.0.join(name), action, &error))
    }
}

fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let folder =
        path.parent().ok_or_else(|| io::Error::other("the path has no parent directory"))?;
    create_dirs(folder)?;
    // Use a random temporary name, because two commands may write the same file at once.
    let prefix = with_suffix(path.file_name().unwrap_or_default().as_ref(), PARTIAL_SUFFIX);
    let mut file = tempfile::NamedTempFile::with_prefix_in(prefix, folder)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    // Sync the directory to make the new name durable.
    File::open(folder)?.sync_all()
}

fn create_dirs(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|folder| !folder.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    // A new folder survives a power loss only once its parent is synced.
    path.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())
}

fn missing(path: &Path, reason: &str) -> Failure {
    Failure::usage(
        format!("{} {reason}", path.display()),
        "specify the directory that `kvasir backup create` wrote to, or s3://BUCKET/PREFIX",
    )
}

fn io_failure(path: &Path, action: &str, error: &io::Error) -> Failure {
    let hint = match error.kind() {
        ErrorKind::StorageFull => {
            "free disk space at the destination, then run the same command to resume"
        }
        _ => "check the directory and its permissions, then run the same command to resume",
    };
    Failure::error(format!("{} cannot be {action}: {error}", path.display()), hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn folder_stores_lists_and_deletes_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        assert!(Folder::open(&path, false).unwrap_err().message.contains("does not exist"));
        let folder = Folder::open(&path, true).unwrap();
        folder.put("data/x/1", "one".into()).await.unwrap();
        folder.put("data/x/1", "two".into()).await.unwrap();
        folder.put("data/2", "".into()).await.unwrap();
        fs::write(path.join("data/x/3.new"), "half").unwrap();
        let names =
            |files: Vec<FileEntry>| files.into_iter().map(|file| file.name).collect::<Vec<_>>();
        let mut found = names(folder.list("data/x").await.unwrap());
        found.sort();
        assert_eq!(found, ["data/x/1", "data/x/3.new"]);
        assert_eq!(names(folder.list("data").await.unwrap()), ["data/2"]);
        assert_eq!(folder.get("data/x/1").await.unwrap().as_deref(), Some(&b"two"[..]));
        assert_eq!(folder.get("data/none").await.unwrap(), None);
        fs::remove_file(path.join("data/x/3.new")).unwrap();
        for _ in 0..2 {
            folder.delete("data/x/1").await.unwrap();
        }
        assert!(!path.join("data/x").exists() && path.join("data").exists());
        assert_eq!(folder.list("other").await.unwrap(), []);
        let file = Folder::open(&path.join("data/2"), false).unwrap_err();
        assert!(file.message.contains("is a file"), "{file}");
    }

    #[tokio::test]
    async fn folder_allows_concurrent_writes_and_renames() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open(dir.path(), true).unwrap();
        let commands = (0..16).map(async |_| {
            folder.put("a/f", "x".into()).await?;
            folder.rename("a/f", "b/f").await
        });
        futures_util::future::try_join_all(commands).await.unwrap();
        assert_eq!(folder.list("a").await.unwrap(), []);
        assert_eq!(folder.get("b/f").await.unwrap().as_deref(), Some(&b"x"[..]));
    }
}
