//! Runs the shell examples of the README and of `docs/`.
//!
//! The examples of a page, or of a README section, form one bash script, which runs in an empty
//! directory against a new `kvasir dev`. A page is reported as ignored if it needs a program that
//! is not installed.

#![allow(clippy::unwrap_used)]

mod page;
#[path = "../commands/ports.rs"]
mod ports;

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use libtest_mimic::{Arguments, Failed, Trial};
use page::Example;
use rustix::process::{Pid, Signal, kill_process_group};

const KVASIR: &str = env!("CARGO_BIN_EXE_kvasir");
const OPTIONAL_PROGRAMS: [&str; 4] = ["curl", "redis-cli", "redis-server", "openssl"];
const TIMEOUT: Duration = Duration::from_secs(300);
/// Stubs out `cargo install`, since `kvasir` is already built, and makes redis-cli print as on a
/// terminal.
const PRELUDE: &str = r#"
set -eEuo pipefail
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
cargo() { [ "$1" = install ]; }
redis-cli() { command redis-cli --no-raw -e "$@"; }
"#;

fn main() -> ExitCode {
    let repo_root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut trials = Vec::new();
    for section in fs::read_to_string(repo_root.join("README.md")).unwrap().split("\n## ") {
        let anchor = section.lines().next().unwrap().to_lowercase().replace(' ', "-");
        trials.extend(trial(format!("README.md#{anchor}"), section));
    }
    for path in pages(&repo_root.join("docs")) {
        let name = path.strip_prefix(repo_root).unwrap().display().to_string();
        trials.extend(trial(name, &fs::read_to_string(path).unwrap()));
    }
    assert!(trials.len() > 5, "examples were found on only {} pages", trials.len());
    trials.push(Trial::test("wrong_example_fails", wrong_example_fails));
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

fn pages(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| pages(&entry.unwrap().path())).collect(),
        Err(_) if path.extension().is_some_and(|end| end == "md") => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}

fn trial(name: String, text: &str) -> Option<Trial> {
    let examples = page::examples(text);
    if examples.is_empty() {
        return None;
    }
    let path = std::env::var_os("PATH").unwrap();
    let missing = OPTIONAL_PROGRAMS.iter().find(|program| {
        examples.iter().any(|example| example.calls(program))
            && !std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
    });
    let name = missing.map_or(name.clone(), |program| format!("{name} (needs {program})"));
    Some(Trial::test(name, move || run(&examples)).with_ignored_flag(missing.is_some()))
}

/// Replaces the ports in the examples, which assume base ports 8100 and 9100, with ports at
/// `bases`.
fn remap_ports(text: &str, bases: [u16; 2]) -> String {
    let moved = |port: u16| {
        let (offset, base) = [(8100, bases[0]), (9100, bases[1])]
            .into_iter()
            .map(|(from, to)| (port.wrapping_sub(from), to))
            .find(|(offset, _)| *offset < 400 && offset % 100 < 9)?;
        Some((base + offset).to_string())
    };
    let words = text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    let words = words.map(|word| str::from_utf8(word).unwrap());
    words.map(|word| word.parse().ok().and_then(moved).unwrap_or_else(|| word.to_owned())).collect()
}

fn run(examples: &[Example]) -> Result<(), Failed> {
    let (work, results) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let file = |name: &str| results.path().join(name);
    let read = |name: &str| String::from_utf8_lossy(&fs::read(file(name)).unwrap()).into_owned();
    let bases = [ports::free_base(), ports::free_base()];
    let mut script = PRELUDE.to_owned();
    for (number, example) in examples.iter().enumerate() {
        script +=
            &format!("exec >\"$RESULTS/{number}\"\n{}\n", remap_ports(&example.commands, bases));
    }
    fs::write(file("script"), script)?;
    let programs = Path::new(KVASIR).parent().unwrap().display();
    let mut dev = Command::new(KVASIR);
    dev.args(["dev", "--base-port", &bases[0].to_string(), "--exec", "bash \"$RESULTS/script\""]);
    dev.env_clear().env("PATH", format!("{programs}:{}", std::env::var("PATH")?));
    dev.env("RESULTS", results.path()).env("TMPDIR", results.path()).env("HOME", work.path());
    dev.current_dir(work.path()).stdin(Stdio::null()).stderr(File::create(file("errors"))?);
    run_with_timeout(&mut dev).map_err(|error| format!("{error}\n{}", read("errors")))?;
    for (number, Example { commands, output }) in examples.iter().enumerate() {
        let actual = read(&number.to_string());
        if let Some(expected) = output
            && !page::matches(&remap_ports(expected, bases), &actual)
        {
            return Err(
                format!("{commands}printed:\n{actual}\nbut the page shows:\n{expected}").into()
            );
        }
    }
    Ok(())
}

fn run_with_timeout(command: &mut Command) -> Result<(), String> {
    let mut child = command.process_group(0).spawn().unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while child.try_wait().unwrap().is_none() {
        if Instant::now() > deadline {
            kill_process_group(Pid::from_child(&child), Signal::KILL).unwrap();
            child.wait().unwrap();
            return Err(format!("not finished after {TIMEOUT:?}"));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    let status = child.wait().unwrap();
    status.success().then_some(()).ok_or_else(|| status.to_string())
}

fn wrong_example_fails() -> Result<(), Failed> {
    for (page, expected) in [
        ("```sh\nkvasir get default absent\ntrue\n```", "failed: kvasir get"),
        ("```console\n$ echo milk,bread\nm...k\n```", "but the page shows"),
    ] {
        let failed = run(&page::examples(page)).unwrap_err();
        assert!(failed.message().unwrap().contains(expected), "{failed:?}");
    }
    Ok(())
}
