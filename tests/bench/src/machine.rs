//! Describes the benchmark machine and its background load.

use std::path::Path;

fn read(file: &str) -> String {
    std::fs::read_to_string(file).unwrap_or_default()
}

fn field(file: &str, name: &str) -> String {
    let text = read(file);
    let line = text.lines().find(|line| line.starts_with(name));
    line.and_then(|line| line.split_once(':'))
        .map_or("unknown", |(_, rest)| rest.trim())
        .to_string()
}

/// Load averages over 1, 5 and 15 minutes.
pub fn load() -> String {
    read("/proc/loadavg").split_whitespace().take(3).collect::<Vec<_>>().join(" ")
}

/// The time of all CPUs since boot, in ticks.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct CpuTicks {
    total: u64,
    /// Steal time: a virtual CPU had work, but its host ran something else.
    stolen: u64,
}

impl CpuTicks {
    pub fn now() -> Self {
        Self::parse(&read("/proc/stat"))
    }

    fn parse(stat: &str) -> Self {
        // The fields after the eighth are guest time, which the first two already include.
        let fields = stat.split_whitespace().skip(1).take(8);
        let ticks: Vec<u64> = fields.map_while(|field| field.parse().ok()).collect();
        Self { total: ticks.iter().sum(), stolen: ticks.get(7).copied().unwrap_or(0) }
    }

    pub fn since(self, before: Self) -> Self {
        Self {
            total: self.total.saturating_sub(before.total),
            stolen: self.stolen.saturating_sub(before.stolen),
        }
    }

    /// Returns NaN if no tick has passed.
    pub fn percent_stolen(self) -> f64 {
        100.0 * self.stolen as f64 / self.total as f64
    }
}

/// Describes the CPU, memory, kernel and the file system of `dir`.
pub fn describe(dir: &Path) -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let memory = field("/proc/meminfo", "MemTotal");
    let kilobytes: u64 = memory.split(' ').next().and_then(|n| n.parse().ok()).unwrap_or(0);
    let kernel = read("/proc/sys/kernel/osrelease");
    format!(
        "{} x {cores}, {} GB of memory, Linux {}, {}",
        field("/proc/cpuinfo", "model name"),
        kilobytes / 1_000_000,
        kernel.trim(),
        file_system(dir)
    )
}

fn file_system(dir: &Path) -> String {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_path_buf());
    let mounts = read("/proc/self/mounts");
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((fields.next()?, fields.next()?))
    });
    let containing = mounts.filter(|(point, _)| dir.starts_with(point));
    containing.max_by_key(|(point, _)| point.len()).map_or("unknown", |(_, kind)| kind).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_description_is_complete() {
        let text = describe(&std::env::temp_dir());
        assert!(text.contains("Linux") && !text.contains("unknown"), "{text}");
        assert_eq!(load().split(' ').count(), 3);
        assert!(CpuTicks::now().total > 0);
    }

    #[test]
    fn steal_time_is_share_of_elapsed_ticks() {
        let before =
            CpuTicks::parse("cpu  100 0 50 800 10 0 10 30 7 0\ncpu0 1 1 1 1 1 1 1 1 1 1\n");
        let after =
            CpuTicks::parse("cpu  150 0 70 900 10 0 20 50 47 0\ncpu0 2 2 2 2 2 2 2 2 2 2\n");
        assert_eq!(after.since(before).percent_stolen(), 10.0);
        assert!(CpuTicks::parse("").percent_stolen().is_nan());
    }
}
