//! What is measured: latencies by operation, and what the system says of this process and its files.

use std::path::Path;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

/// Latencies in nanoseconds, to two significant digits.
#[derive(Clone)]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        Self(Histogram::new_with_max(u64::MAX, 2).expect("valid bounds"))
    }
}

impl Latencies {
    pub fn add(&mut self, took: Duration) {
        self.0.saturating_record(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Adds those of another thread.
    pub fn merge(&mut self, other: &Latencies) {
        self.0 += &other.0;
    }

    /// How many were added.
    pub fn total(&self) -> u64 {
        self.0.len()
    }

    /// The latency at a quantile, in microseconds.
    pub fn at(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1_000.0
    }
}

fn figure(file: &str, name: &str) -> u64 {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// Bytes that this process wrote since its start, log, flushes and compactions alike: those that it gave to write calls, and
/// those that Linux charges it with for the disk. That takes whole pages, and the same page again with each sync.
pub fn written() -> [u64; 2] {
    ["wchar:", "write_bytes:"].map(|name| figure("/proc/self/io", name))
}

/// Forgets the largest resident size so far.
pub fn forget_peak() {
    // Where the kernel refuses, peaks are those of the whole run.
    let _ = std::fs::write("/proc/self/clear_refs", "5");
}

/// The largest resident size since the start or [`forget_peak`], in bytes.
pub fn peak_resident() -> u64 {
    figure("/proc/self/status", "VmHWM:") * 1_024
}

/// Ticks of processor time used by all threads of this process.
fn ticks() -> u64 {
    let text = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let after = text.rsplit(')').next().unwrap_or_default();
    let fields: Vec<&str> = after.split_whitespace().collect();
    let tick = |at: usize| fields.get(at).and_then(|f| f.parse::<u64>().ok()).unwrap_or(0);
    tick(11) + tick(12)
}

/// Processor time used by all threads of this process, to a hundredth of a second.
pub fn cpu() -> Duration {
    Duration::from_millis(ticks() * 10)
}

/// Waits until this process has been idle for six tenths of a second: background work is done.
/// `false`: it was still at work after two minutes.
pub fn settle() -> bool {
    let (end, mut calm, mut before) = (Instant::now() + Duration::from_secs(120), 0, ticks());
    while Instant::now() < end {
        std::thread::sleep(Duration::from_millis(200));
        let now = ticks();
        calm = if now - before <= 1 { calm + 1 } else { 0 };
        before = now;
        if calm == 3 {
            return true;
        }
    }
    false
}

/// Bytes on disk of all files below a directory, as the file system counts blocks.
pub fn disk_bytes(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => disk_bytes(&entry.path()),
        Ok(meta) => meta.blocks() * 512,
        Err(_) => 0,
    };
    entries.flatten().map(size).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_comes_back_within_two_percent() {
        for nanos in [1u64, 63, 64, 65, 1_000, 123_456, 7_000_000_000] {
            let mut one = Latencies::default();
            one.add(Duration::from_nanos(nanos));
            let top = (one.at(1.0) * 1_000.0).round() as u64;
            assert!(top >= nanos && top as f64 <= nanos as f64 * 1.016 + 1.0, "{nanos} {top}");
        }
        let mut all = Latencies::default();
        (1..=1_000).for_each(|micros| all.add(Duration::from_micros(micros)));
        for (part, micros) in [(0.5, 500.0), (0.99, 990.0), (0.999, 999.0)] {
            assert!((all.at(part) / micros - 1.0).abs() < 0.02, "{part}: {}", all.at(part));
        }
        let mut twice = all.clone();
        twice.merge(&all);
        assert_eq!((twice.total(), twice.at(0.5)), (2_000, all.at(0.5)));
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
    fn the_system_tells_of_this_process() {
        let before = written();
        let dir = std::env::temp_dir().join(format!("kvasir-bench-test-{}", std::process::id()));
        std::fs::create_dir_all(dir.join("in")).unwrap();
        std::fs::write(dir.join("in/file"), vec![1; 100_000]).unwrap();
        assert!(written()[0] >= before[0] + 100_000 && peak_resident() > 1 << 20);
        std::fs::File::open(dir.join("in/file")).unwrap().sync_all().unwrap();
        assert!(disk_bytes(&dir) >= 100_000);
        std::fs::remove_dir_all(dir).unwrap();
    }
}
