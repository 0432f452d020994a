//! Backups in a folder.
//!
//! A file is written under another name, synced, and only then given its own, so that none is ever there by half.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{Entry, PARTIAL};
use crate::backup::manifest::REMOVED;
use crate::failure::Failure;
use crate::state_file::beside;

/// A folder that is there.
#[derive(Debug, Clone)]
pub struct Folder(PathBuf);

impl Folder {
    /// Opens a folder, or makes it.
    ///
    /// # Errors
    /// There is none.
    pub fn open(path: &Path, make: bool) -> Result<Self, Failure> {
        if make {
            // With the folder for removed backups, for which a full disk would have no room.
            folders(&path.join(REMOVED)).map_err(|error| failed(path, "created", &error))?;
        }
        match fs::metadata(path) {
            Ok(found) if found.is_dir() => Ok(Self(path.to_owned())),
            Ok(_) => Err(missing(path, "is a file")),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Err(missing(path, "does not exist"))
            }
            Err(error) => Err(failed(path, "read", &error)),
        }
    }

    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        let path = self.0.join(name);
        self.run(name, "written", move || write(&path, &bytes)).await
    }

    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        let path = self.0.join(name);
        self.run(name, "read", move || match fs::read(&path) {
            Ok(bytes) => Ok(Some(Bytes::from(bytes))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        })
        .await
    }

    pub async fn list(&self, under: &str) -> Result<Vec<Entry>, Failure> {
        let (root, under) = (self.0.clone(), under.to_owned());
        let named = under.clone();
        self.run(&named, "read", move || {
            let entries = match fs::read_dir(root.join(&under)) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
                entries => entries?,
            };
            let mut found = Vec::new();
            for entry in entries {
                let entry = entry?;
                // Names of ours are plain text; whatever else lies there is not ours.
                let Ok(name) = entry.file_name().into_string() else { continue };
                match entry.metadata() {
                    Ok(is) if is.is_file() => {
                        found.push(Entry { name: format!("{under}/{name}"), bytes: is.len() })
                    }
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
        self.run(from, "moved", move || {
            new.parent().map_or(Ok(()), folders)?;
            match fs::rename(&old, new) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                Err(error) => Err(error),
                // The old name must not come back after a power loss, when what it named is gone.
                Ok(()) => old.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all()),
            }
        })
        .await
    }

    pub async fn delete(&self, name: &str) -> Result<(), Failure> {
        let (root, path) = (self.0.clone(), self.0.join(name));
        self.run(name, "removed", move || {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            // The folder of one backup goes with its last file. Those above it may have been there before.
            let folder =
                path.parent().filter(|folder| *folder != root && folder.parent() != Some(&root));
            folder.map_or(Ok(()), |folder| fs::remove_dir(folder).or(Ok(())))
        })
        .await
    }

    /// Off the thread that talks to the cluster: disks take their time.
    async fn run<T: Send + 'static>(
        &self,
        name: &str,
        what: &str,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let done = tokio::task::spawn_blocking(work).await;
        let done = done.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
        done.map_err(|error| failed(&self.0.join(name), what, &error))
    }
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let folder =
        path.parent().ok_or_else(|| io::Error::other("the path has no parent directory"))?;
    folders(folder)?;
    // Two commands may write the same file at once.
    let prefix = beside(path.file_name().unwrap_or_default().as_ref(), PARTIAL);
    let mut file = tempfile::NamedTempFile::with_prefix_in(prefix, folder)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    // The name is in the folder, which has to last as well.
    File::open(folder)?.sync_all()
}

fn folders(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|folder| !folder.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    // A new folder survives a power loss only once its parent is synced.
    path.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())
}

fn missing(path: &Path, why: &str) -> Failure {
    Failure::usage(
        format!("{} {why}", path.display()),
        "specify the directory that `kvasir backup create` wrote to, or s3://BUCKET/PREFIX",
    )
}

fn failed(path: &Path, what: &str, error: &io::Error) -> Failure {
    let next = match error.kind() {
        ErrorKind::StorageFull => {
            "free disk space at the destination, then run the same command to resume"
        }
        _ => "check the directory and its permissions, then run the same command to resume",
    };
    Failure::error(format!("{} cannot be {what}: {error}", path.display()), next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn files_come_and_go_whole() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        assert!(Folder::open(&path, false).unwrap_err().message.contains("does not exist"));
        let folder = Folder::open(&path, true).unwrap();
        folder.put("data/x/1", "one".into()).await.unwrap();
        folder.put("data/x/1", "two".into()).await.unwrap();
        folder.put("data/2", "".into()).await.unwrap();
        fs::write(path.join("data/x/3.new"), "half").unwrap();
        let names = |files: Vec<Entry>| files.into_iter().map(|file| file.name).collect::<Vec<_>>();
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
    async fn several_commands_may_write_and_move_the_same_file_at_once() {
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
