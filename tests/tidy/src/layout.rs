//! Rules for the repository's top level, and for text that no file may contain.

use crate::{assert_no_violations, repo_root, tracked_files};

/// All allowed top-level entries, apart from dotfiles.
const TOP_LEVEL: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "node",
    "operator",
    "charts",
    "crds",
    "tests",
    "docs",
    "README.md",
    "README.ko.md",
    "LICENSE",
    "CHANGELOG.md",
    "SECURITY.md",
];

#[test]
fn top_level_has_only_listed_entries() {
    let mut found: Vec<String> = tracked_files()
        .iter()
        .filter_map(|p| p.split('/').next())
        .filter(|name| !TOP_LEVEL.contains(name) && !name.starts_with('.'))
        .map(str::to_string)
        .collect();
    found.dedup();
    assert_no_violations("top-level entry outside the layout", found);
}

#[test]
fn files_contain_no_machine_specific_paths() {
    let marks = [concat!("/wo", "rk/"), concat!("/ro", "ot/"), concat!("/ho", "me/")];
    let mut found = Vec::new();
    for path in tracked_files() {
        let Ok(text) = std::fs::read_to_string(repo_root().join(&path)) else { continue };
        for (number, line) in text.lines().enumerate() {
            if marks.iter().any(|m| line.contains(m)) {
                found.push(format!("{path}:{}: {}", number + 1, line.trim()));
            }
        }
    }
    assert_no_violations("a machine-specific path", found);
}

#[test]
fn lock_file_uses_only_crates_io() {
    let lock =
        std::fs::read_to_string(repo_root().join("Cargo.lock")).expect("Cargo.lock is there");
    let found = lock
        .lines()
        .filter(|l| l.starts_with("source = "))
        .filter(|l| !l.contains("registry+https://github.com/rust-lang/crates.io-index"))
        .map(str::to_string)
        .collect();
    assert_no_violations("a source other than crates.io", found);
}
