//! How much memory this process may take, and budgets that fit into it.
//!
//! A container is killed when it takes more than it may, and whatever it had admitted is lost with it; a node that
//! refuses in time loses nothing. The budgets of the configuration are for a machine with plenty, and count for each
//! worker, of which there is one for each core. So where the limit is tight, the ones that nobody set are scaled.

use std::path::Path;

use crate::config::{Config, Size};

use crate::edge::bounds::READERS;

/// What a worker takes beside its budgets.
const WORKER_BYTES: u64 = 32 << 20;
/// Of the limit, a quarter is left to what is not counted: the allocator, connections, stacks.
const PARTS: u64 = 4;

/// The lowest limit that the control groups of this process set, if any does.
pub fn limit() -> Option<u64> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    limit_in(Path::new("/sys/fs/cgroup"), &groups)
}

/// The bytes of this process that are in memory, now and at their peak; none where the system does not say.
pub fn resident() -> Option<(u64, u64)> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let bytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
    };
    bytes("VmRSS:").zip(bytes("VmHWM:"))
}

/// As [`limit`], of the hierarchies under `root`; `groups` is what `/proc/self/cgroup` says.
fn limit_in(root: &Path, groups: &str) -> Option<u64> {
    let mut lowest: Option<u64> = None;
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':');
        let (Some(_), Some(controllers), Some(path)) = (parts.next(), parts.next(), parts.next())
        else {
            continue;
        };
        let (root, file) = match controllers {
            "" => (root.to_path_buf(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => continue,
        };
        // Each group is within those above it. In a container its own is the root.
        let group = root.join(path.trim_start_matches('/'));
        for group in group.ancestors().take_while(|group| group.starts_with(&root)) {
            let text = std::fs::read_to_string(group.join(file)).unwrap_or_default();
            let bytes: Option<u64> = text.trim().parse().ok();
            lowest = [lowest, bytes].into_iter().flatten().min();
        }
    }
    // Without a limit, old kernels say one that no machine has.
    lowest.filter(|bytes| *bytes < 1 << 50)
}

/// The configuration and the number of workers for a process that may take so much memory.
pub fn fit(config: Config, workers: usize, limit: Option<u64>) -> (Config, usize) {
    let Some(limit) = limit else { return (config, workers) };
    let usable = limit - limit / PARTS;
    let default = Config::default();
    let mut fitted = config.clone();
    let most = (usable / 2 / WORKER_BYTES).max(1);
    let workers = if config.workers.count == 0 { workers.min(most as usize) } else { workers };
    let engine = |config: &Config| {
        let (storage, kept) = (&config.storage, &config.handoff);
        let kept = kept.options("".into(), storage).memory_bytes(READERS);
        storage.options("".into()).memory_bytes(READERS) + kept
    };
    // Halved until the engine takes at most half.
    for _ in 0..4 {
        if engine(&fitted) <= usable / 2 {
            break;
        }
        let (now, unset) = (&mut fitted.storage, &default.storage);
        for (size, set) in [
            (&mut now.cache_bytes, config.storage.cache_bytes != unset.cache_bytes),
            (&mut now.resident_bytes, config.storage.resident_bytes != unset.resident_bytes),
            (&mut now.memtable_bytes, config.storage.memtable_bytes != unset.memtable_bytes),
        ] {
            if !set {
                size.0 /= 2;
            }
        }
    }
    let left = usable.saturating_sub(engine(&fitted) + workers as u64 * WORKER_BYTES);
    // What clients send, what they have not read, what other nodes ask and have not read.
    let redis = config.redis.listen.as_ref().map_or(0, |_| config.redis_value_max_bytes().0);
    let largest = (2 * config.http.value_max_bytes.0).max(redis + redis / 16);
    let each = (left / workers as u64 / 4).max(largest);
    let (http, peer) = (&mut fitted.http, &mut fitted.peer);
    for (size, unset) in [
        (&mut http.bodies_max_bytes, default.http.bodies_max_bytes),
        (&mut http.answers_max_bytes, default.http.answers_max_bytes),
        (&mut peer.requests_max_bytes, default.peer.requests_max_bytes),
        (&mut peer.replies_max_bytes, default.peer.replies_max_bytes),
    ] {
        if *size == unset {
            *size = Size(size.0.min(each));
        }
    }
    if fitted != config {
        tracing::info!(
            limit_bytes = limit,
            workers,
            cache_bytes = fitted.storage.cache_bytes.0,
            memtable_bytes = fitted.storage.memtable_bytes.0,
            bodies_max_bytes = fitted.http.bodies_max_bytes.0,
            "the memory limit is low; reducing the memory budgets that are not set in the \
             configuration"
        );
    }
    (fitted, workers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_groups_counts() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let limit = |groups| limit_in(root.path(), groups);
        assert_eq!(limit("0::/pod/container\n"), None);
        write("pod/container/memory.max", "max\n");
        assert_eq!(limit("0::/pod/container\n"), None);
        write("pod/memory.max", "1073741824\n");
        assert_eq!(limit("0::/pod/container\n"), Some(1 << 30));
        write("pod/container/memory.max", "4096\n");
        assert_eq!(limit("0::/pod/container\n"), Some(4096));
        write("memory.max", "8192\n");
        assert_eq!(limit("0::/\n"), Some(8192));
        write("memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(limit("9:memory:/docker/x\n4:cpu:/\n"), None);
    }

    #[test]
    fn what_a_node_admits_fits_into_its_limit() {
        let held = |config: &Config, workers: usize| {
            let (http, peer) = (&config.http, &config.peer);
            let each = [
                http.bodies_max_bytes,
                http.answers_max_bytes,
                peer.requests_max_bytes,
                peer.replies_max_bytes,
            ];
            let kept = config.handoff.options("".into(), &config.storage).memory_bytes(READERS);
            let engine = config.storage.options("".into()).memory_bytes(READERS) + kept;
            engine + workers as u64 * (WORKER_BYTES + each.iter().map(|size| size.0).sum::<u64>())
        };
        for gib_eighths in [4, 8, 16, 64] {
            let limit = gib_eighths * (1 << 27);
            for cores in [1, 4, 16, 64] {
                let (config, workers) = fit(Config::default(), cores, Some(limit));
                assert!(
                    held(&config, workers) <= limit,
                    "{limit} {cores}: {}",
                    held(&config, workers)
                );
                assert!(config.http.bodies_max_bytes.0 >= 2 << 20);
            }
        }
        assert_eq!(fit(Config::default(), 16, None), (Config::default(), 16));
        let mut set = Config::default();
        set.http.bodies_max_bytes = Size(100 << 20);
        let (fitted, _) = fit(set, 16, Some(1 << 30));
        assert_eq!(fitted.http.bodies_max_bytes, Size(100 << 20), "who sets one keeps it");
    }

    #[test]
    fn a_tight_limit_lowers_the_number_of_workers_unless_that_is_set() {
        let mut config = Config::default();
        config.workers.pack = false;
        assert_eq!(fit(config.clone(), 64, Some(1 << 29)).1, 6);
        config.workers.count = 64;
        assert_eq!(fit(config, 64, Some(1 << 29)).1, 64);
    }
}
