//! Detects the process's memory limit, and fits the memory budgets into it.
//!
//! A container that exceeds its limit is killed and loses all admitted requests, whereas a node
//! that refuses requests in time loses nothing. The default budgets assume plenty of memory, and
//! some are per worker, that is per core. Under a tight limit, the budgets that are not configured
//! explicitly are therefore scaled down.

use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::config::{Config, Size};

use crate::edge::bounds::READER_THREADS;

/// Memory that a worker uses in addition to its budgets.
const WORKER_BYTES: u64 = 32 << 20;
/// A quarter of the limit is left for untracked memory: the allocator, connections and stacks.
const HEADROOM_DIVISOR: u64 = 4;
const COLLECTIONS_DIVISOR: u64 = 4;
/// About how fast a process can touch new memory.
const GROWTH_BYTES_PER_MS: u64 = 2 << 20;

/// Returns the lowest memory limit of this process's cgroups, if any.
pub fn limit() -> Option<u64> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    limit_in(Path::new("/sys/fs/cgroup"), &groups)
}

/// Returns the current and peak resident set size in bytes.
#[cfg(target_os = "linux")]
pub fn resident() -> Option<(u64, u64)> {
    let status = procfs::process::Process::myself().ok()?.status().ok()?;
    Some((status.vmrss? << 10, status.vmhwm? << 10))
}

#[cfg(not(target_os = "linux"))]
pub fn resident() -> Option<(u64, u64)> {
    None
}

/// Starts a thread that tells `set_scarce` whether the process takes more than half of `limit`.
///
/// The allocator keeps freed memory for a while, which makes it cheap to use again. With values of
/// many MiB, that is hundreds of MiB, and the limit counts them.
pub fn return_freed_near(limit: u64, set_scarce: fn(bool)) -> std::io::Result<()> {
    let watch = move || {
        loop {
            let headroom = resident().map_or(limit, |(bytes, _)| (limit / 2).saturating_sub(bytes));
            set_scarce(headroom == 0);
            thread::sleep(Duration::from_millis((headroom / GROWTH_BYTES_PER_MS).max(25)));
        }
    };
    thread::Builder::new().name("memory".to_owned()).spawn(watch).map(drop)
}

/// Like [`limit`], under `root`. `groups` is the content of `/proc/self/cgroup`.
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
        // The limits of all ancestor groups apply too. In a container, its own group is the root.
        let group = root.join(path.trim_start_matches('/'));
        for group in group.ancestors().take_while(|group| group.starts_with(&root)) {
            let text = std::fs::read_to_string(group.join(file)).unwrap_or_default();
            let bytes: Option<u64> = text.trim().parse().ok();
            lowest = [lowest, bytes].into_iter().flatten().min();
        }
    }
    // Old kernels report "no limit" as a huge number.
    lowest.filter(|bytes| *bytes < 1 << 50)
}

/// Adjusts the configuration and the number of workers to a memory limit.
pub fn fit(config: Config, workers: usize, limit: Option<u64>) -> (Config, usize) {
    let Some(limit) = limit else { return (config, workers) };
    let usable = limit - limit / HEADROOM_DIVISOR;
    let default = Config::default();
    let mut fitted = config.clone();
    let workers_max = (usable / 2 / WORKER_BYTES).max(1);
    let workers =
        if config.workers.count == 0 { workers.min(workers_max as usize) } else { workers };
    // Halve the engine's budgets until it uses at most half of the memory.
    for _ in 0..4 {
        if engine_bytes(&fitted) <= usable / 2 {
            break;
        }
        let (fitted_storage, default_value) = (&mut fitted.storage, &default.storage);
        for (size, is_configured) in [
            (
                &mut fitted_storage.cache_bytes,
                config.storage.cache_bytes != default_value.cache_bytes,
            ),
            (
                &mut fitted_storage.resident_bytes,
                config.storage.resident_bytes != default_value.resident_bytes,
            ),
            (
                &mut fitted_storage.memtable_bytes,
                config.storage.memtable_bytes != default_value.memtable_bytes,
            ),
        ] {
            if !is_configured {
                size.0 /= 2;
            }
        }
    }
    let cache = config.redis.collection_cache_bytes.unwrap_or(Size(limit / COLLECTIONS_DIVISOR));
    // Without the Redis port, a node seldom has collections.
    let collections = config.redis.listen.as_ref().map_or(0, |_| cache.0);
    let remaining =
        usable.saturating_sub(engine_bytes(&fitted) + collections + workers as u64 * WORKER_BYTES);
    // Four budgets per worker: request bodies, unread responses, peer requests and unread peer
    // replies.
    let redis_value_max =
        config.redis.listen.as_ref().map_or(0, |_| config.redis_value_max_bytes().0);
    let largest = (2 * config.http.value_max_bytes.0).max(redis_value_max + redis_value_max / 16);
    let per_budget = (remaining / workers as u64 / 4).max(largest);
    let (http, peer) = (&mut fitted.http, &mut fitted.peer);
    for (size, default_value) in [
        (&mut http.bodies_max_bytes, default.http.bodies_max_bytes),
        (&mut http.answers_max_bytes, default.http.answers_max_bytes),
        (&mut peer.requests_max_bytes, default.peer.requests_max_bytes),
        (&mut peer.replies_max_bytes, default.peer.replies_max_bytes),
    ] {
        if *size == default_value {
            *size = Size(size.0.min(per_budget));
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
    fitted.redis.collection_cache_bytes = Some(cache);
    (fitted, workers)
}

fn engine_bytes(config: &Config) -> u64 {
    let (storage, hint_store) = (&config.storage, &config.handoff);
    let hint_store = hint_store.options("".into(), storage).memory_bytes(READER_THREADS);
    storage.options("".into()).memory_bytes(READER_THREADS) + hint_store
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_limit_is_the_lowest_of_all_cgroups() {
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
    fn memory_budgets_fit_the_limit() {
        let memory_used = |config: &Config, workers: usize| {
            let (http, peer) = (&config.http, &config.peer);
            let budgets = [
                http.bodies_max_bytes,
                http.answers_max_bytes,
                peer.requests_max_bytes,
                peer.replies_max_bytes,
            ];
            let hint_store =
                config.handoff.options("".into(), &config.storage).memory_bytes(READER_THREADS);
            let engine =
                config.storage.options("".into()).memory_bytes(READER_THREADS) + hint_store;
            engine
                + workers as u64 * (WORKER_BYTES + budgets.iter().map(|size| size.0).sum::<u64>())
        };
        for gib_eighths in [4, 8, 16, 64] {
            let limit = gib_eighths * (1 << 27);
            for cores in [1, 4, 16, 64] {
                let (config, workers) = fit(Config::default(), cores, Some(limit));
                assert!(
                    memory_used(&config, workers) <= limit,
                    "{limit} {cores}: {}",
                    memory_used(&config, workers)
                );
                assert!(config.http.bodies_max_bytes.0 >= 2 << 20);
                assert_eq!(config.redis.collection_cache_bytes() as u64, limit / 4);
            }
        }
        assert_eq!(fit(Config::default(), 16, None), (Config::default(), 16));
        let mut configured = Config::default();
        configured.http.bodies_max_bytes = Size(100 << 20);
        let (fitted, _) = fit(configured, 16, Some(1 << 30));
        assert_eq!(fitted.http.bodies_max_bytes, Size(100 << 20), "a configured budget is kept");
    }

    #[test]
    fn memory_limit_lowers_worker_count_unless_configured() {
        let mut config = Config::default();
        config.workers.pack = false;
        assert_eq!(fit(config.clone(), 64, Some(1 << 29)).1, 6);
        config.workers.count = 64;
        assert_eq!(fit(config, 64, Some(1 << 29)).1, 64);
    }
}
