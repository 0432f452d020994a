//! An ext4 file system in a file, mounted through a loop device, whose power can be cut.
//!
//! The cut is the shutdown ioctl without a journal flush. Nothing reaches the medium afterwards, so
//! all unsynced data is gone after the next mount. This cannot model a medium that loses data it
//! reported as flushed. The simulated disk of the engine's tests does that.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

/// `FS_IOC_SHUTDOWN` of Linux.
const SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
/// The shutdown flag that discards all pending data, including the journal.
const NO_LOG_FLUSH: u32 = 2;
/// Longest wait for the file system to be free for unmounting.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The reason why this machine cannot provide a volume.
#[derive(Debug)]
pub struct MissingPrerequisite(pub String);

/// A dedicated file system, unmounted and removed on drop.
pub struct Volume {
    temp_dir: tempfile::TempDir,
    mounted: bool,
}

/// Runs a system tool to completion. Fails if it is missing, or with its error output.
pub(crate) fn run(program: &str, args: &[&str]) -> Result<(), MissingPrerequisite> {
    let output = Command::new(program).args(args).output();
    let output =
        output.map_err(|e| MissingPrerequisite(format!("{program} cannot be run: {e}")))?;
    if output.status.success() {
        return Ok(());
    }
    let (command_line, error) = (args.join(" "), String::from_utf8_lossy(&output.stderr));
    Err(MissingPrerequisite(format!("{program} {command_line}: {}", error.trim())))
}

impl Volume {
    /// Creates and mounts an empty file system. Fails without root, a loop device or the tools, and
    /// then leaves nothing behind.
    pub fn new(megabytes: u64) -> Result<Self, MissingPrerequisite> {
        let temp_dir = tempfile::tempdir().map_err(|e| MissingPrerequisite(e.to_string()))?;
        let created = File::create(temp_dir.path().join("image"))
            .and_then(|image| image.set_len(megabytes << 20))
            .and_then(|()| std::fs::create_dir(temp_dir.path().join("mounted")));
        created.map_err(|e| MissingPrerequisite(format!("the image cannot be made: {e}")))?;
        let mut volume = Self { temp_dir, mounted: false };
        let image = volume.image();
        let image = image.to_string_lossy();
        run("mkfs.ext4", &["-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0", &image])?;
        volume.mount()?;
        Ok(volume)
    }

    fn image(&self) -> PathBuf {
        self.temp_dir.path().join("image")
    }

    /// Returns the mount point.
    pub fn path(&self) -> PathBuf {
        self.temp_dir.path().join("mounted")
    }

    /// Mounts the volume, which replays its journal. If another mount namespace still has the
    /// shut-down file system mounted, the kernel reuses it and writes fail. This retries until they
    /// succeed.
    pub fn mount(&mut self) -> Result<(), MissingPrerequisite> {
        let (image, path, end) = (self.image(), self.path(), Instant::now() + TIMEOUT);
        loop {
            run("mount", &["-o", "loop", &image.to_string_lossy(), &path.to_string_lossy()])?;
            self.mounted = true;
            let probe = File::create(self.dir("probe")).and_then(|probe| probe.sync_all());
            match probe {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() > end => {
                    return Err(MissingPrerequisite(format!(
                        "a fresh mount takes no writes: {error}"
                    )));
                }
                Err(_) => self.unmount()?,
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Cuts the power. Every later call on the volume's files fails, and unsynced data is lost.
    #[allow(unsafe_code)]
    pub fn cut(&self) -> io::Result<()> {
        let root = File::open(self.path())?;
        // SAFETY: the kernel reads one u32 for this request, which is what the setter points at,
        // and the file is open for as long as the call takes.
        unsafe { ioctl(&root, Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) }?;
        Ok(())
    }

    /// Unmounts the volume, waiting until no file on it is open.
    pub fn unmount(&mut self) -> Result<(), MissingPrerequisite> {
        let (path, end) = (self.path(), Instant::now() + TIMEOUT);
        loop {
            match run("umount", &[&path.to_string_lossy()]) {
                Ok(()) => {
                    self.mounted = false;
                    return Ok(());
                }
                Err(error) if Instant::now() > end => return Err(error),
                Err(_) => std::thread::sleep(Duration::from_millis(5)),
            }
        }
    }

    pub fn dir(&self, name: &str) -> PathBuf {
        Path::join(&self.path(), name)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        if self.mounted {
            // Unmount lazily, because files may still be open if a test failed.
            let _ = run("umount", &["-l", &self.path().to_string_lossy()]);
        }
    }
}
