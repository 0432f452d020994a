//! Control groups that limit one node's memory or slow down its disk. Uses cgroup v2 if it has the
//! controller, otherwise v1.
//!
//! A group's name contains the PID of the *launcher*, the process that created the sandbox (see
//! `netns.rs`), so that leftovers can be told from groups still in use. Dropping a group moves its
//! processes to the parent and removes it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::{Cluster, netns};
use crate::power::MissingPrerequisite;

const ROOT: &str = "/sys/fs/cgroup";
/// The prefix of group names, followed by the launcher's PID and a label.
const PREFIX: &str = "kvasir-faults-";

/// A control group with one limit.
#[derive(Debug)]
pub struct Cgroup {
    dir: PathBuf,
    unified: bool,
}

fn write_file(path: &Path, value: &str) -> Result<(), MissingPrerequisite> {
    fs::write(path, value)
        .map_err(|e| MissingPrerequisite(format!("{} <- {value}: {e}", path.display())))
}

impl Cgroup {
    fn create(controller: &str, v1: &str, label: &str) -> Result<Self, MissingPrerequisite> {
        let root = Path::new(ROOT);
        let controllers = fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
        let unified = controllers.split_whitespace().any(|name| name == controller);
        let parent = if unified { root.to_path_buf() } else { root.join(v1) };
        if !parent.join("cgroup.procs").exists() {
            return Err(MissingPrerequisite(format!(
                "this kernel has no controller `{controller}`"
            )));
        }
        if unified {
            write_file(&root.join("cgroup.subtree_control"), &format!("+{controller}"))?;
        }
        let dir = parent.join(format!("{PREFIX}{}-{label}", netns::launcher_pid()));
        fs::create_dir(&dir).map_err(|e| MissingPrerequisite(format!("{}: {e}", dir.display())))?;
        Ok(Self { dir, unified })
    }

    fn set_limit(&self, v2: (&str, &str), v1: (&str, &str)) -> Result<(), MissingPrerequisite> {
        let (file, value) = if self.unified { v2 } else { v1 };
        write_file(&self.dir.join(file), value)
    }

    /// Creates a group limited to `bytes` of memory, including page cache. Fails if the kernel
    /// lacks the controller or denies access.
    pub fn memory(label: &str, bytes: u64) -> Result<Self, MissingPrerequisite> {
        let group = Self::create("memory", "memory", label)?;
        let bytes = bytes.to_string();
        group.set_limit(("memory.max", &bytes), ("memory.limit_in_bytes", &bytes))?;
        Ok(group)
    }

    /// Limits the memory of a running process, if the current user is permitted to.
    pub fn limit_process(pid: u32, bytes: u64) -> Option<Self> {
        let group = Self::memory(&pid.to_string(), bytes);
        let group = group.and_then(|group| group.add(pid).map(|()| group));
        group
            .inspect_err(|MissingPrerequisite(reason)| println!("memory is not limited: {reason}"))
            .ok()
    }

    /// Creates a group that throttles writes to the device holding `path`.
    pub fn slow_disk(
        label: &str,
        path: &Path,
        bytes_per_s: u64,
        iops: u64,
    ) -> Result<Self, MissingPrerequisite> {
        let group = Self::create("io", "blkio", label)?;
        let device = fs::metadata(path)
            .map_err(|e| MissingPrerequisite(format!("{}: {e}", path.display())))?;
        let (major, minor) = major_minor(device.dev());
        let limits = format!("{major}:{minor} wbps={bytes_per_s} wiops={iops}");
        let bytes = format!("{major}:{minor} {bytes_per_s}");
        group.set_limit(("io.max", &limits), ("blkio.throttle.write_bps_device", &bytes))?;
        if !group.unified {
            let iops_limit = format!("{major}:{minor} {iops}");
            write_file(&group.dir.join("blkio.throttle.write_iops_device"), &iops_limit)?;
        }
        Ok(group)
    }

    /// Moves a process and all its threads into the group.
    pub fn add(&self, pid: u32) -> Result<(), MissingPrerequisite> {
        write_file(&self.procs_file(), &pid.to_string())
    }

    /// Returns the file to which a process writes its PID to join the group.
    pub fn procs_file(&self) -> PathBuf {
        self.dir.join("cgroup.procs")
    }

    /// Returns the number of bytes written through the throttle.
    pub fn bytes_written(&self) -> u64 {
        let (file, prefix) = match self.unified {
            true => ("io.stat", "wbytes="),
            false => ("blkio.throttle.io_service_bytes", "Write "),
        };
        let text = fs::read_to_string(self.dir.join(file)).unwrap_or_default();
        let count = |line: &str| line.split_once(prefix)?.1.split(' ').next()?.parse::<u64>().ok();
        text.lines().filter_map(count).sum()
    }

    pub fn memory_limit_hits(&self) -> u64 {
        if !self.unified {
            let text = fs::read_to_string(self.dir.join("memory.failcnt")).unwrap_or_default();
            return text.trim().parse().unwrap_or(0);
        }
        let text = fs::read_to_string(self.dir.join("memory.events")).unwrap_or_default();
        let max = text.lines().find_map(|line| line.strip_prefix("max "));
        max.and_then(|count| count.parse().ok()).unwrap_or(0)
    }
}

impl Cluster {
    /// Makes each node start in a group of its own with `bytes` of memory, so that it fits its
    /// budgets to that limit. The limits last until the groups are dropped.
    pub fn limit_memory(
        &mut self,
        label: &str,
        bytes: u64,
    ) -> Result<Vec<Cgroup>, MissingPrerequisite> {
        let group = |node| Cgroup::memory(&format!("{label}-{}-{node}", std::process::id()), bytes);
        let groups: Vec<_> = (0..self.nodes.len()).map(group).collect::<Result<_, _>>()?;
        for (node, group) in self.nodes.iter_mut().zip(&groups) {
            let enter = format!("echo $$ >{} && exec \"$@\"", group.procs_file().display());
            node.command_prefix = ["sh", "-c", &enter, "sh"].map(String::from).into();
        }
        Ok(groups)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        remove(&self.dir);
    }
}

/// Moves a group's processes to its parent and removes the group. After a failure, the next
/// [`remove_stale_groups`] tries again.
fn remove(dir: &Path) {
    let Some(parent) = dir.parent() else { return };
    let pids = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    for pid in pids.lines() {
        // The process may have exited in the meantime.
        let _ = fs::write(parent.join("cgroup.procs"), pid);
    }
    let _ = fs::remove_dir(dir);
}

/// Removes the groups created for this process or for processes that have exited.
pub(super) fn remove_stale_groups() {
    for parent in ["", "memory", "blkio"] {
        let Ok(entries) = fs::read_dir(Path::new(ROOT).join(parent)) else { continue };
        for entry in entries.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let Some(launcher_pid) =
                name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next())
            else {
                continue;
            };
            let own = launcher_pid == std::process::id().to_string();
            if own || !Path::new("/proc").join(launcher_pid).exists() {
                remove(&entry.path());
            }
        }
    }
}

/// Splits a device number into major and minor, using the C library's encoding.
fn major_minor(device: u64) -> (u64, u64) {
    let major = ((device >> 8) & 0xfff) | ((device >> 32) & !0xfff);
    let minor = (device & 0xff) | ((device >> 12) & !0xff);
    (major, minor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_number_splits_into_major_and_minor() {
        assert_eq!(major_minor(0x0703), (7, 3));
        assert_eq!(major_minor(0x11_032c), (259, 300));
    }
}
