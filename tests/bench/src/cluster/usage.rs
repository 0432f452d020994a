//! Resource usage of processes. The kernel's counters stay meaningful even on a busy machine.

use crate::machine::CpuTicks;
use std::time::Duration;

/// Totals over a set of processes since they started.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Usage {
    /// Processor time, user and system.
    pub cpu: Duration,
    /// Bytes written to storage.
    pub written: u64,
    /// Voluntary context switches.
    pub context_switches: u64,
    /// Current resident memory in bytes.
    pub resident: u64,
    /// CPU ticks of the whole machine.
    pub machine: CpuTicks,
}

fn read_counter(file: &str, name: &str) -> u64 {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// Returns a process's CPU time in ticks of 10 ms.
fn ticks(pid: u32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let after_name = text.rsplit(')').next().unwrap_or_default();
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    let tick = |at: usize| fields.get(at).and_then(|f| f.parse::<u64>().ok()).unwrap_or(0);
    tick(11) + tick(12)
}

/// Counts the voluntary context switches of a process's threads, except those that have exited.
fn context_switches(pid: u32) -> u64 {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else { return 0 };
    let status = |thread: std::fs::DirEntry| {
        let file = thread.path().join("status");
        read_counter(&file.to_string_lossy(), "voluntary_ctxt_switches:")
    };
    threads.flatten().map(status).sum()
}

/// Returns the usage of these processes so far. A dead process adds nothing.
pub fn measure(pids: &[u32]) -> Usage {
    let mut sum = Usage { machine: CpuTicks::now(), ..Usage::default() };
    for pid in pids {
        let io = format!("/proc/{pid}/io");
        sum.cpu += Duration::from_millis(ticks(*pid) * 10);
        sum.written += read_counter(&io, "write_bytes:");
        sum.context_switches += context_switches(*pid);
        sum.resident += read_counter(&format!("/proc/{pid}/status"), "VmRSS:") * 1_024;
    }
    sum
}

impl Usage {
    /// Returns the usage since `before`. Resident memory is the current value.
    pub fn since(&self, before: &Usage) -> Usage {
        Usage {
            cpu: self.cpu.saturating_sub(before.cpu),
            written: self.written.saturating_sub(before.written),
            context_switches: self.context_switches.saturating_sub(before.context_switches),
            resident: self.resident,
            machine: self.machine.since(before.machine),
        }
    }
}

/// Waits until the processes use at most 5% of a core for one second, which means that their
/// background work is done. Returns `false` on timeout.
pub fn wait_until_idle(pids: &[u32], timeout: Duration) -> bool {
    let (end, mut before) = (std::time::Instant::now() + timeout, measure(pids).cpu);
    while std::time::Instant::now() < end {
        std::thread::sleep(Duration::from_secs(1));
        let now = measure(pids).cpu;
        if now.saturating_sub(before) <= Duration::from_millis(50) {
            return true;
        }
        before = now;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_covers_live_processes_and_ignores_missing_ones() {
        let mine = measure(&[std::process::id()]);
        assert!(mine.resident > 1 << 20, "{mine:?}");
        let twice = measure(&[std::process::id(); 2]);
        assert!(
            twice.resident > mine.resident && twice.context_switches >= 2 * mine.context_switches
        );
        assert!(twice.since(&mine).context_switches >= mine.context_switches);
        let none = measure(&[u32::MAX]);
        assert_eq!(none, Usage { machine: none.machine, ..Usage::default() });
    }
}
