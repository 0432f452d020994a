//! A sandbox for tests that partition networks and fill disks. The program re-executes itself as
//! PID 1 of new network, mount and PID namespaces, and adds one network namespace per node.
//!
//! However PID 1 exits, the kernel removes the namespaces, mounts, loop devices and processes with
//! it. The launching process removes leftover files and control groups. Names need not be unique,
//! and no traffic can escape, because the sandbox has none of the host's interfaces.
//!
//! The nodes attach to one bridge. The clients use the bridge's own address, so a partition between
//! nodes never cuts off a client. Links are cut with iptables on the receiving side and throttled
//! with `tbf`. Delay, jitter and reordering need `netem`, which many kernels lack, so the
//! simulation covers them instead, per frame.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use super::cgroup;
use crate::power::MissingPrerequisite;
use crate::power::volume::run;

/// The environment variable with the PID of the launching process. Set only inside the sandbox.
const LAUNCHER_PID_VAR: &str = "KVASIR_OWN_WORLD_OF";
const UNSHARE_FLAGS: [&str; 5] = ["--net", "--mount", "--pid", "--mount-proc", "--fork"];
/// The required programs and the packages that provide them.
const TOOLS: [(&str, &str); 5] = [
    ("ip", "iproute2"),
    ("tc", "iproute2"),
    ("iptables", "iptables"),
    ("nsenter", "util-linux"),
    ("mkfs.ext4", "e2fsprogs"),
];
/// The bridge's name and the clients' address on it.
const BRIDGE: &str = "kvasir";
const CLIENT_ADDRESS: &str = "10.77.0.250/24";

/// Whether the current process is inside the sandbox.
#[derive(Debug)]
pub enum Sandbox {
    Inside,
    /// The launching process, with the exit status of the sandboxed run.
    Outside(ExitStatus),
}

/// Returns the PID of the process that launched the sandbox. Empty outside the sandbox.
pub(super) fn launcher_pid() -> String {
    std::env::var(LAUNCHER_PID_VAR).unwrap_or_default()
}

/// Re-executes this program with `args` in a new sandbox and waits up to `timeout` for it to exit.
/// Inside a sandbox, initializes it and returns instead. Requires root on Linux and the `TOOLS`.
pub fn enter(args: &[OsString], timeout: Duration) -> Result<Sandbox, MissingPrerequisite> {
    // Check the PID too, because `init_sandbox` must never run on the host, and a test is PID 1
    // only inside a sandbox.
    if !launcher_pid().is_empty() && std::process::id() == 1 {
        init_sandbox()?;
        return Ok(Sandbox::Inside);
    }
    let root = std::fs::metadata("/proc/self").is_ok_and(|metadata| metadata.uid() == 0);
    if !root {
        return Err(MissingPrerequisite(
            "needs root on Linux, to make network namespaces and mounts".into(),
        ));
    }
    for (tool, package) in TOOLS {
        let missing =
            |_| MissingPrerequisite(format!("{tool} is missing. try: apt-get install {package}"));
        run("sh", &["-c", &format!("command -v {tool}")]).map_err(missing)?;
    }
    run("unshare", &[&UNSHARE_FLAGS[..], &["true"]].concat())?;
    let missing =
        |context: &str, error: std::io::Error| MissingPrerequisite(format!("{context}: {error}"));
    let temp_dir = tempfile::tempdir().map_err(|e| missing("a temporary directory", e))?;
    let program = std::env::current_exe().map_err(|e| missing("this program", e))?;
    let mut command = Command::new("unshare");
    command.args(UNSHARE_FLAGS).arg("--kill-child").arg(program).args(args);
    command.env(LAUNCHER_PID_VAR, std::process::id().to_string()).env("TMPDIR", temp_dir.path());
    let status = wait(command.spawn().map_err(|e| missing("unshare", e))?, timeout);
    cgroup::remove_stale_groups();
    status.map(Sandbox::Outside).map_err(|e| missing("the world", e))
}

fn wait(mut sandbox: Child, timeout: Duration) -> std::io::Result<ExitStatus> {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        if let Some(status) = sandbox.try_wait()? {
            return Ok(status);
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    eprintln!("the sandbox did not exit within {timeout:?}, killing it");
    sandbox.kill()?;
    sandbox.wait()
}

/// Mounts private directories for namespace names and shared memory, and brings up loopback.
fn init_sandbox() -> Result<(), MissingPrerequisite> {
    for dir in ["/run", "/dev/shm"] {
        run("mount", &["-t", "tmpfs", "-o", "size=16m", "kvasir", dir])?;
    }
    run("ip", &["link", "set", "lo", "up"])
}

/// The network between the nodes, which lasts as long as the sandbox.
#[derive(Debug)]
pub struct Network {
    nodes: usize,
}

impl Network {
    /// Creates a namespace for each node, attached to one bridge. Call only once per sandbox.
    pub fn new(nodes: usize) -> Result<Self, MissingPrerequisite> {
        run("ip", &["link", "add", BRIDGE, "type", "bridge"])?;
        run("ip", &["addr", "add", CLIENT_ADDRESS, "dev", BRIDGE])?;
        run("ip", &["link", "set", BRIDGE, "up"])?;
        for node in 0..nodes {
            let (namespace, port) = (namespace_name(node), format!("port{node}"));
            run("ip", &["netns", "add", &namespace])?;
            let peer = ["type", "veth", "peer", "name", "eth0", "netns", &namespace];
            run("ip", &[&["link", "add", &port][..], &peer].concat())?;
            run("ip", &["link", "set", &port, "master", BRIDGE, "up"])?;
            let address = format!("{}/24", Self::address(node));
            run("ip", &["-n", &namespace, "addr", "add", &address, "dev", "eth0"])?;
            for device in ["lo", "eth0"] {
                run("ip", &["-n", &namespace, "link", "set", device, "up"])?;
            }
        }
        Ok(Self { nodes })
    }

    pub fn address(node: usize) -> String {
        format!("10.77.0.{}", node + 1)
    }

    /// Returns a command prefix that execs a program in a node's namespace, keeping its PID.
    pub fn nsenter_prefix(node: usize) -> Vec<String> {
        vec!["nsenter".to_string(), format!("--net=/run/netns/{}", namespace_name(node))]
    }

    fn run_in_namespace(node: usize, args: &[&str]) -> Result<(), MissingPrerequisite> {
        let net = format!("--net=/run/netns/{}", namespace_name(node));
        run("nsenter", &[&[net.as_str()][..], args].concat())
    }

    /// Drops all packets from `from` to `to`.
    pub fn cut(&self, from: usize, to: usize) -> Result<(), MissingPrerequisite> {
        let from = Self::address(from);
        Self::run_in_namespace(to, &["iptables", "-w", "-A", "INPUT", "-s", &from, "-j", "DROP"])
    }

    /// Drops `percent` percent of the packets that `to` receives from other nodes.
    pub fn add_packet_loss(&self, to: usize, percent: u32) -> Result<(), MissingPrerequisite> {
        let probability = format!("{:.2}", f64::from(percent.min(100)) / 100.0);
        for from in (0..self.nodes).filter(|from| *from != to) {
            let from = Self::address(from);
            let matcher =
                ["-s", &from, "-m", "statistic", "--mode", "random", "--probability", &probability];
            let rule = [&["iptables", "-w", "-A", "INPUT"][..], &matcher, &["-j", "DROP"]].concat();
            Self::run_in_namespace(to, &rule)?;
        }
        Ok(())
    }

    /// Limits a node's outgoing bandwidth to `kbit` kilobits per second. Requires `tc` and `tbf`.
    pub fn limit_bandwidth(&self, node: usize, kbit: u32) -> Result<(), MissingPrerequisite> {
        let rate = format!("{kbit}kbit");
        let bucket = ["rate", &rate, "burst", "16kb", "latency", "400ms"];
        Self::run_in_namespace(
            node,
            &[&["tc", "qdisc", "add", "dev", "eth0", "root", "tbf"][..], &bucket].concat(),
        )
    }

    /// Returns the number of packets dropped across all nodes since the faults were last cleared.
    pub fn dropped_packets(&self) -> u64 {
        let count = |line: &str| line.split_whitespace().next()?.parse::<u64>().ok();
        let dropped_at = |node| {
            let output = command_output(node, &["iptables", "-w", "-nvxL", "INPUT"]);
            output.lines().filter(|line| line.contains("DROP")).filter_map(count).sum::<u64>()
        };
        (0..self.nodes).map(dropped_at).sum()
    }

    /// Returns the number of packets that a node's bandwidth limit delayed or dropped.
    pub fn throttled_packets(&self, node: usize) -> u64 {
        let output = command_output(node, &["tc", "-s", "qdisc", "show", "dev", "eth0"]);
        let number = |label: &str| {
            let (_, rest) = output.split_once(label)?;
            let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
            digits.parse::<u64>().ok()
        };
        number("overlimits ").unwrap_or(0) + number("dropped ").unwrap_or(0)
    }

    pub fn clear_faults(&self) -> Result<(), MissingPrerequisite> {
        for node in 0..self.nodes {
            Self::run_in_namespace(node, &["iptables", "-w", "-F", "INPUT"])?;
            if command_output(node, &["tc", "qdisc", "show", "dev", "eth0"]).contains("tbf") {
                Self::run_in_namespace(node, &["tc", "qdisc", "del", "dev", "eth0", "root"])?;
            }
        }
        Ok(())
    }
}

fn namespace_name(node: usize) -> String {
    format!("node{node}")
}

/// Returns the stdout of a command in a node's namespace, or an empty string if it cannot run.
fn command_output(node: usize, args: &[&str]) -> String {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{}", namespace_name(node))).args(args);
    let out = command.output();
    out.map(|out| String::from_utf8_lossy(&out.stdout).into_owned()).unwrap_or_default()
}
