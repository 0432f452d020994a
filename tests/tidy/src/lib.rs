//! The repository's conventions as tests. Each test reads the tracked files and lists every
//! violation of one rule: the top-level layout, the import table, file and function lengths,
//! headers, module names, `unsafe`, markers of unfinished work, and each package's allowed
//! dependencies.
//!
//! This is a separate package that builds no part of Kvasir, so it runs within seconds of an edit.

#![cfg(test)]

mod budgets;
mod cycles;
mod docs;
mod graph;
mod groups;
mod imports;
mod layout;
mod paths;
mod promises;
mod vocabulary;

use std::path::{Path, PathBuf};
use std::process::Command;

pub struct Source {
    /// Path relative to the repository root, with `/` separators.
    pub path: String,
    pub text: String,
}

impl Source {
    /// Parses the file. Parsing dominates a rule's run time, so line-based rules avoid it.
    pub fn syntax(&self) -> syn::File {
        syn::parse_file(&self.text).unwrap_or_else(|e| panic!("{}: {e}", self.path))
    }
}

pub fn repo_root() -> PathBuf {
    let repo_root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    repo_root.expect("tests/tidy is inside the repository").to_path_buf()
}

/// Returns all tracked paths, plus untracked ones that are not ignored, so that a new file is
/// checked before it is committed.
pub fn tracked_files() -> Vec<String> {
    let out = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(repo_root())
        .output()
        .expect("git runs");
    assert!(out.status.success(), "git ls-files: {}", String::from_utf8_lossy(&out.stderr));
    let mut paths: Vec<String> = String::from_utf8_lossy(&out.stdout)
        .lines()
        .map(str::to_string)
        .filter(|p| repo_root().join(p).is_file())
        .collect();
    paths.sort();
    paths.dedup();
    assert!(paths.len() > 20, "only {} files: not a checkout", paths.len());
    paths
}

pub fn sources() -> Vec<Source> {
    tracked_files()
        .into_iter()
        .filter(|p| p.ends_with(".rs"))
        .map(|path| {
            let text = std::fs::read_to_string(repo_root().join(&path))
                .expect("a tracked file is readable");
            Source { path, text }
        })
        .collect()
}

/// Returns whether an item is compiled only in test builds.
pub fn is_test(attrs: &[syn::Attribute]) -> bool {
    attrs.iter().any(|a| {
        if a.path().is_ident("test") {
            return true;
        }
        a.path().is_ident("cfg") && a.parse_args::<syn::Path>().is_ok_and(|p| p.is_ident("test"))
    })
}

/// Returns whether a file is production code rather than a test or benchmark.
pub fn is_production(path: &str) -> bool {
    let file = path.rsplit('/').next().unwrap_or(path);
    !(path.contains("/tests/") || file == "tests.rs")
}

pub fn assert_no_violations(rule: &str, found: Vec<String>) {
    assert!(found.is_empty(), "{rule}:\n  {}", found.join("\n  "));
}

#[test]
fn imports_follow_the_layering() {
    assert_no_violations("an import that violates the layering", imports::violations(&sources()));
}

#[test]
fn imports_within_a_folder_are_acyclic() {
    assert_no_violations("an import cycle", cycles::find_cycles(&sources()));
}
