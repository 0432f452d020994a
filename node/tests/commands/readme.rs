//! Checks that the English and Korean READMEs show the same commands, and that the first command
//! works. The tests in `../examples/` run the other commands.

use std::io::{BufRead, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::free_base;

pub fn repo_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

pub fn read_doc(name: &str) -> String {
    std::fs::read_to_string(repo_root().join(name)).unwrap()
}

fn headings(text: &str) -> Vec<&str> {
    let mut in_code_block = false;
    let is_heading = |line: &&str| {
        in_code_block ^= line.starts_with("```");
        !in_code_block && line.starts_with('#')
    };
    text.lines().filter(is_heading).collect()
}

/// Returns the fenced code blocks, each starting with its language tag.
fn code_blocks(text: &str) -> Vec<String> {
    text.split("```").skip(1).step_by(2).map(str::to_owned).collect()
}

/// The shell commands under a heading of the README.
fn commands(heading: &str) -> Vec<String> {
    let text = read_doc("README.md");
    shell_blocks(text.split("\n## ").find(|s| s.starts_with(heading)).unwrap())
}

pub fn shell_blocks(text: &str) -> Vec<String> {
    code_blocks(text)
        .iter()
        .filter_map(|block| Some(block.strip_prefix("sh\n")?.to_owned()))
        .collect()
}

pub fn stdout_of(output: &Output) -> String {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{errors}", output.status);
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn readme_translations_have_same_headings_and_code() {
    let (english, korean) = (read_doc("README.md"), read_doc("README.ko.md"));
    assert_eq!(headings(&english), headings(&korean));
    assert_eq!(code_blocks(&english), code_blocks(&korean));
    assert!(headings(&english).len() > 5 && code_blocks(&english).len() > 5);
}

#[test]
#[ignore = "builds the program again: tests/run readme"]
fn readme_first_command_starts_working_cluster() {
    let section = commands("Try it").join("");
    let command = section.lines().next().unwrap();
    assert_eq!(command, "cargo run -p kvasir -- dev");
    let base = free_base();
    let url = |node: u16| format!("127.0.0.1:{}/v1/kv/default/cart", base + node);
    let curl = format!("curl -X PUT {} -d milk && curl {}", url(0), url(1));
    let mut sh = Command::new("sh");
    sh.args(["-c", &format!("{command} --base-port {base}")]).current_dir(repo_root());
    sh.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut dev = sh.spawn().unwrap();
    let mut lines = std::io::BufReader::new(dev.stdout.take().unwrap()).lines();
    let ready = lines.by_ref().map_while(Result::ok).find(|line| line.contains("nodes are ready"));
    let read = Command::new("sh").args(["-euc", &curl]).output().unwrap();
    dev.stdin.take().unwrap().write_all(b"quit\n").unwrap();
    lines.for_each(drop);
    assert!(dev.wait().unwrap().success());
    let ready = ready.expect("kvasir dev reports that the nodes are ready");
    assert!(ready.starts_with("kvasir dev: 3 nodes are ready"), "{ready}");
    assert!(stdout_of(&read).starts_with("milk"));
}
