//! Runs external programs with a timeout, and polls for conditions.

use std::io::Read;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Debug)]
pub struct CommandOutput {
    pub ok: bool,
    pub out: String,
    pub err: String,
}

impl CommandOutput {
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.out).unwrap_or_else(|e| panic!("no JSON ({e}): {self:?}"))
    }
}

/// Runs a program with `input` on standard input. Panics if it cannot start or times out.
pub fn command(program: &str, arguments: &[&str], input: &str) -> CommandOutput {
    use std::io::Write;
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|e| panic!("{program}: {e}. try: eval \"$(tests/kube/up)\""));
    let mut stdin = child.stdin.take().expect("piped");
    let input = input.to_string();
    // Use threads, because a program may write a lot before it has read all its input.
    let writing = std::thread::spawn(move || stdin.write_all(input.as_bytes()));
    let out = drain(child.stdout.take().expect("piped"));
    let err = drain(child.stderr.take().expect("piped"));
    let started = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().expect("a child can be waited for") {
            break status;
        }
        if started.elapsed() > COMMAND_TIMEOUT {
            child.kill().expect("a child can be killed");
            panic!("{program} {arguments:?} did not end within {COMMAND_TIMEOUT:?}");
        }
        std::thread::sleep(Duration::from_millis(10));
    };
    // Ignore a write error, because a program may exit without reading its input.
    let _ = writing.join().expect("no panic");
    let text = |thread: std::thread::JoinHandle<Vec<u8>>| {
        String::from_utf8_lossy(&thread.join().expect("no panic")).into_owned()
    };
    CommandOutput { ok: status.success(), out: text(out), err: text(err) }
}

fn drain(mut from: impl Read + Send + 'static) -> std::thread::JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut all = Vec::new();
        // After a read error, still return the output so far.
        let _ = from.read_to_end(&mut all);
        all
    })
}

/// Runs kubectl, which may fail.
pub fn try_kubectl(arguments: &[&str], input: &str) -> CommandOutput {
    command("kubectl", arguments, input)
}

/// Runs kubectl, and panics if it fails.
pub fn kubectl(arguments: &[&str]) -> CommandOutput {
    let output = try_kubectl(arguments, "");
    assert!(output.ok, "kubectl {}: {}{}", arguments.join(" "), output.out, output.err);
    output
}

/// Runs helm, and panics if it fails.
pub fn helm(arguments: &[&str]) -> CommandOutput {
    let output = command("helm", arguments, "");
    assert!(output.ok, "helm {}: {}{}", arguments.join(" "), output.out, output.err);
    output
}

/// The time between polls. Each poll costs about 0.3 s of CPU, which competes with the cluster.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Polls until `probe` returns `Ok`. Panics with the last error after `timeout`.
pub fn wait_until<T>(
    description: &str,
    timeout: Duration,
    mut probe: impl FnMut() -> Result<T, String>,
) -> T {
    let started = Instant::now();
    loop {
        match probe() {
            Ok(found) => return found,
            Err(last_error) if started.elapsed() > timeout => {
                panic!("{description}: not within {timeout:?}; seen last: {last_error}")
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}
