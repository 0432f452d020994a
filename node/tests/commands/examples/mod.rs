//! Runs the shell examples of the README and of `docs/`.
//!
//! The examples of a page, or of a README section, form one bash script, which runs in an empty
//! directory against a new `kvasir dev`.

mod page;

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use page::Example;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::{KVASIR, ports};

/// How many pages run at a time. They mostly wait.
const WORKERS: usize = 2;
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

#[test]
fn pages_whose_programs_are_installed_run_as_shown() {
    run_pages(|name, examples| {
        let missing = missing_program(examples);
        missing
            .inspect(|program| println!("{name} is left out, since it needs {program}"))
            .is_none()
    });
}

#[test]
#[ignore = "needs curl, redis-cli, redis-server and openssl: tests/run compat"]
fn every_page_runs_as_shown() {
    run_pages(|_, _| true);
}

/// Runs the pages that `is_chosen` accepts, among those whose name begins with `KVASIR_PAGE`.
fn run_pages(is_chosen: impl Fn(&str, &[Example]) -> bool) {
    let mut pages = pages_with_examples();
    assert!(pages.len() > 5, "examples were found on only {} pages", pages.len());
    let only = std::env::var("KVASIR_PAGE").unwrap_or_default();
    pages.retain(|(name, examples)| name.starts_with(&only) && is_chosen(name, examples));
    assert!(!pages.is_empty(), "no page can be run");
    let (waiting, failures) = (Mutex::new(pages), Mutex::new(Vec::new()));
    let next = || waiting.lock().unwrap().pop();
    std::thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(|| {
                while let Some((name, examples)) = next() {
                    if let Err(error) = run(&examples) {
                        failures.lock().unwrap().push(format!("KVASIR_PAGE={name}: {error}"));
                    }
                }
            });
        }
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// Returns the name and the examples of each README section and each page that has any.
fn pages_with_examples() -> Vec<(String, Vec<Example>)> {
    let repo_root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut found = Vec::new();
    for section in fs::read_to_string(repo_root.join("README.md")).unwrap().split("\n## ") {
        let anchor = section.lines().next().unwrap().to_lowercase().replace(' ', "-");
        found.push((format!("README.md#{anchor}"), page::examples(section)));
    }
    for path in pages(&repo_root.join("docs")) {
        let name = path.strip_prefix(repo_root).unwrap().display().to_string();
        found.push((name, page::examples(&fs::read_to_string(path).unwrap())));
    }
    found.retain(|(_, examples)| !examples.is_empty());
    found
}

fn pages(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| pages(&entry.unwrap().path())).collect(),
        Err(_) if path.extension().is_some_and(|end| end == "md") => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}

fn missing_program(examples: &[Example]) -> Option<&'static str> {
    let path = std::env::var_os("PATH").unwrap();
    OPTIONAL_PROGRAMS.into_iter().find(|program| {
        examples.iter().any(|example| example.calls(program))
            && !std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
    })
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

fn run(examples: &[Example]) -> Result<(), Box<dyn std::error::Error>> {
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

#[test]
fn wrong_example_fails() {
    for (page, expected) in [
        ("```sh\nkvasir get default absent\ntrue\n```", "failed: kvasir get"),
        ("```console\n$ echo milk,bread\nm...k\n```", "but the page shows"),
    ] {
        let failed = run(&page::examples(page)).unwrap_err();
        assert!(failed.to_string().contains(expected), "{failed}");
    }
}
