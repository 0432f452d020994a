//! Both READMEs show the same commands, and the first command works. `../examples/` runs the other examples.

use std::io::{BufRead, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::free_base;

pub fn top() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

pub fn readme(name: &str) -> String {
    std::fs::read_to_string(top().join(name)).unwrap()
}

/// Headings outside of code blocks.
fn headings(text: &str) -> Vec<&str> {
    let mut inside = false;
    let outside = |line: &&str| {
        inside ^= line.starts_with("```");
        !inside && line.starts_with('#')
    };
    text.lines().filter(outside).collect()
}

/// Code blocks with their fences.
fn blocks(text: &str) -> Vec<String> {
    text.split("```").skip(1).step_by(2).map(str::to_owned).collect()
}

/// The shell commands under a heading of the README.
fn commands(heading: &str) -> Vec<String> {
    let text = readme("README.md");
    shell(text.split("\n## ").find(|s| s.starts_with(heading)).unwrap())
}

/// The shell commands of a text.
pub fn shell(text: &str) -> Vec<String> {
    blocks(text).iter().filter_map(|block| Some(block.strip_prefix("sh\n")?.to_owned())).collect()
}

pub fn text_of(output: &Output) -> String {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{errors}", output.status);
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn both_languages_have_the_same_headings_and_code() {
    let (english, korean) = (readme("README.md"), readme("README.ko.md"));
    assert_eq!(headings(&english), headings(&korean));
    assert_eq!(blocks(&english), blocks(&korean));
    assert!(headings(&english).len() > 5 && blocks(&english).len() > 5);
}

/// The very first line of the page, on a free port.
#[test]
#[ignore = "builds the program again: tests/run readme"]
fn the_first_command_brings_up_three_nodes_and_the_first_curl_works() {
    let section = commands("Try it").join("");
    let command = section.lines().next().unwrap();
    assert_eq!(command, "cargo run -p kvasir -- dev");
    let base = free_base();
    let url = |node: u16| format!("127.0.0.1:{}/v1/kv/default/cart", base + node);
    let curl = format!("curl -X PUT {} -d milk && curl {}", url(0), url(1));
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{command} --base-port {base}")]).current_dir(top());
    shell.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut dev = shell.spawn().unwrap();
    let mut said = std::io::BufReader::new(dev.stdout.take().unwrap()).lines();
    let ready = said.by_ref().map_while(Result::ok).find(|line| line.contains("nodes are ready"));
    let read = Command::new("sh").args(["-euc", &curl]).output().unwrap();
    dev.stdin.take().unwrap().write_all(b"quit\n").unwrap();
    said.for_each(drop);
    assert!(dev.wait().unwrap().success());
    let ready = ready.expect("it says when the nodes are ready");
    assert!(ready.starts_with("kvasir dev: 3 nodes are ready"), "{ready}");
    assert!(text_of(&read).starts_with("milk"));
}
