//! Latency histograms, and the resource usage of this process and its files.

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
    pub fn add(&mut self, latency: Duration) {
        self.0.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
    }

    pub fn merge(&mut self, other: &Latencies) {
        self.0 += &other.0;
    }

    pub fn total(&self) -> u64 {
        self.0.len()
    }

    /// The latency at a quantile, in microseconds.
    pub fn at(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1_000.0
    }
}

fn read_counter(file: &str, name: &str) -> u64 {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// Returns the bytes that this process has written, including the log, flushes and compactions. The
/// first count is bytes passed to write calls. The second is the disk writes that Linux charges to
/// the process, which counts whole pages, and the same page again with each sync.
pub fn bytes_written() -> [u64; 2] {
    ["wchar:", "write_bytes:"].map(|name| read_counter("/proc/self/io", name))
}

/// Resets the peak resident size.
pub fn reset_peak() {
    // If the kernel refuses, the peak covers the whole run.
    let _ = std::fs::write("/proc/self/clear_refs", "5");
}

/// The largest resident size since the start or [`reset_peak`], in bytes.
pub fn peak_resident() -> u64 {
    read_counter("/proc/self/status", "VmHWM:") * 1_024
}

/// Returns the CPU time of this process in ticks of 10 ms.
fn ticks() -> u64 {
    let text = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let after_name = text.rsplit(')').next().unwrap_or_default();
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    let tick = |at: usize| fields.get(at).and_then(|f| f.parse::<u64>().ok()).unwrap_or(0);
    tick(11) + tick(12)
}

/// Returns the CPU time of this process, with a resolution of 10 ms.
pub fn cpu() -> Duration {
    Duration::from_millis(ticks() * 10)
}

/// Waits until this process has been idle for 0.6 s, which means that background work is done.
/// Returns `false` if it is still busy after two minutes.
pub fn wait_until_idle() -> bool {
    let (end, mut idle_samples, mut before) =
        (Instant::now() + Duration::from_secs(120), 0, ticks());
    while Instant::now() < end {
        std::thread::sleep(Duration::from_millis(200));
        let now = ticks();
        idle_samples = if now - before <= 1 { idle_samples + 1 } else { 0 };
        before = now;
        if idle_samples == 3 {
            return true;
        }
    }
    false
}

/// Returns the bytes of disk blocks allocated to all files below `dir`.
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
    fn latency_quantiles_are_within_two_percent() {
        for nanos in [1u64, 63, 64, 65, 1_000, 123_456, 7_000_000_000] {
            let mut single = Latencies::default();
            single.add(Duration::from_nanos(nanos));
            let top = (single.at(1.0) * 1_000.0).round() as u64;
            assert!(top >= nanos && top as f64 <= nanos as f64 * 1.016 + 1.0, "{nanos} {top}");
        }
        let mut all = Latencies::default();
        (1..=1_000).for_each(|micros| all.add(Duration::from_micros(micros)));
        for (quantile, micros) in [(0.5, 500.0), (0.99, 990.0), (0.999, 999.0)] {
            assert!(
                (all.at(quantile) / micros - 1.0).abs() < 0.02,
                "{quantile}: {}",
                all.at(quantile)
            );
        }
        let mut twice = all.clone();
        twice.merge(&all);
        assert_eq!((twice.total(), twice.at(0.5)), (2_000, all.at(0.5)));
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
    fn process_io_and_memory_are_measured() {
        let before = bytes_written();
        let dir = std::env::temp_dir().join(format!("kvasir-bench-test-{}", std::process::id()));
        std::fs::create_dir_all(dir.join("in")).unwrap();
        std::fs::write(dir.join("in/file"), vec![1; 100_000]).unwrap();
        assert!(bytes_written()[0] >= before[0] + 100_000 && peak_resident() > 1 << 20);
        std::fs::File::open(dir.join("in/file")).unwrap().sync_all().unwrap();
        assert!(disk_bytes(&dir) >= 100_000);
        std::fs::remove_dir_all(dir).unwrap();
    }
}
