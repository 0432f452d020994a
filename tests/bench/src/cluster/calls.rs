//! Counts the nodes' system calls, syncs and allocations with `perf`. Counting slows the nodes
//! down, so it runs after the timed measurement, under the same load.

use std::process::{Command, Stdio};
use std::time::Duration;

/// How long calls are counted.
pub const SAMPLE_TIME: Duration = Duration::from_secs(2);
const SYSCALL_EVENTS: [&str; 3] =
    ["raw_syscalls:sys_enter", "syscalls:sys_enter_fdatasync", "syscalls:sys_enter_fsync"];
/// The allocator entry points of a Kvasir node. Other binaries lack these symbols.
const ALLOCATORS: [&str; 3] = ["mi_malloc_aligned", "mi_zalloc_aligned", "mi_realloc_aligned"];

/// Returns system calls per second: the total, and those that sync a file. Returns `None` if `perf`
/// is missing or the kernel does not let this user count events.
pub fn syscall_rates(pids: &[u32], load: impl FnOnce()) -> Option<[f64; 2]> {
    let counts = count_during(pids, &SYSCALL_EVENTS.map(str::to_owned), load)?;
    Some([counts[0], counts[1] + counts[2]])
}

/// Returns allocations per second. Returns `None` in the same cases as [`syscall_rates`], and if
/// the binary lacks the allocator symbols.
pub fn allocation_rate(pids: &[u32], load: impl FnOnce()) -> Option<f64> {
    let program = std::fs::read_link(format!("/proc/{}/exe", pids.first()?)).ok()?;
    let probes = Uprobes(format!("kvasir_bench_{}", std::process::id()));
    let mut add_probes = perf(&["probe", "-q", "-x"]);
    add_probes.arg(program);
    for function in ALLOCATORS {
        add_probes.args(["--add", &format!("{}:{function}={function}", probes.0)]);
    }
    if !add_probes.status().ok()?.success() {
        return None;
    }
    let events = ALLOCATORS.map(|function| format!("{}:{function}", probes.0));
    Some(count_during(pids, &events, load)?.iter().sum())
}

/// A named group of `perf` probes in a binary, removed on drop.
struct Uprobes(String);

impl Drop for Uprobes {
    fn drop(&mut self) {
        // This fails harmlessly if there are no probes.
        perf(&["probe", "-q", "-d", &format!("{}:*", self.0)]).status().ok();
    }
}

fn perf(arguments: &[&str]) -> Command {
    let mut command = Command::new("perf");
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// Counts events in these processes while `load` runs, which must take longer than [`SAMPLE_TIME`].
/// Returns the rate per second of each event.
fn count_during(pids: &[u32], events: &[String], load: impl FnOnce()) -> Option<Vec<f64>> {
    let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
    let perf = perf(&["stat", "-x", ",", "-e", &events.join(","), "-p", &pids.join(",")])
        .args(["--", "sleep", &SAMPLE_TIME.as_secs().to_string()])
        .stderr(Stdio::piped())
        .spawn()
        .ok()?;
    load();
    let output = perf.wait_with_output().ok()?;
    parse(&String::from_utf8_lossy(&output.stderr), events)
}

/// Converts `perf stat` lines of the form `count,,event,...` to a rate per second for each event.
fn parse(output: &str, events: &[String]) -> Option<Vec<f64>> {
    let count = |event: &String| {
        let line = output.lines().find(|line| line.split(',').nth(2) == Some(event))?;
        let count: f64 = line.split(',').next()?.parse().ok()?;
        Some(count / SAMPLE_TIME.as_secs_f64())
    };
    events.iter().map(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn perf_output_is_parsed_and_uncounted_is_none() {
        let parse_with_total = |all: &str| {
            let events = SYSCALL_EVENTS.map(str::to_owned);
            let lines = format!(
                "{all},,raw_syscalls:sys_enter,8000,100.00,,\n30,,syscalls:sys_enter_fdatasync,8000,100.00,,\n\
                 2,,syscalls:sys_enter_fsync,8000,100.00,,\n"
            );
            parse(&lines, &events)
        };
        assert_eq!(parse_with_total("500"), Some(vec![250.0, 15.0, 1.0]));
        assert_eq!(parse_with_total("<not counted>"), None);
        assert_eq!(parse("Error: no permission", &["a".to_owned()]), None);
    }
}
