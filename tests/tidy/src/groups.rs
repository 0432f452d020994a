//! Every check runs regularly: it is in the fixed part of `.ci/run` or in a group of
//! `tests/groups`, unless that file declares it open-ended.

use std::collections::BTreeSet;
use std::process::Command;

use crate::{assert_no_violations, repo_root, sources, tracked_files};

/// Commands of `tests/run` that only run other commands.
const AGGREGATES: [&str; 4] = ["full", "all", "group", "--help"];

fn read(path: &str) -> String {
    std::fs::read_to_string(repo_root().join(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
}

/// Returns the checks in the `case` statement that ends `tests/run`.
fn checks(run: &str) -> Vec<&str> {
    let (_, arms) = run.rsplit_once("\ncase ").expect("tests/run ends with a case statement");
    let arms = arms.lines().filter(|line| !line.starts_with("   "));
    let names = arms.filter_map(|line| line.split_once(')')?.0.rsplit(' ').next());
    names.filter(|name| *name != "*" && !AGGREGATES.contains(name)).collect()
}

/// Returns the checks on the lines of `tests/groups` that begin with `label`.
fn listed<'a>(groups: &'a str, label: &str) -> Vec<&'a str> {
    let lines = groups.lines().filter(|line| line.starts_with(label));
    lines.filter_map(|line| line.split_once(": ")).flat_map(|(_, list)| list.split(", ")).collect()
}

/// Returns the checks, with their arguments, that `.ci/run` runs for some commit.
fn scheduled<'a>(ci: &'a str, groups: &'a str) -> Vec<&'a str> {
    let fixed = ci.lines().filter_map(|line| line.trim().strip_prefix("tests/run "));
    let named = Vec::from_iter(fixed.chain(listed(groups, "group ")));
    let split = groups.lines().filter_map(|line| line.strip_prefix("all of ")?.split_once(": "));
    let whole = split.filter(|(_, parts)| parts.split(", ").all(|part| named.contains(&part)));
    let with_parts = |check| [listed(groups, &format!("part of {check}:")), vec![check]].concat();
    whole.map(|(check, _)| check).chain(named.iter().copied()).flat_map(with_parts).collect()
}

fn violations(run: &str, ci: &str, groups: &str) -> Vec<String> {
    let checks = checks(run);
    let declared = [scheduled(ci, groups), listed(groups, "open-ended:")].concat();
    let missing = checks.iter().filter(|check| !declared.contains(check));
    let exists = |entry: &str| entry.split(' ').next().is_some_and(|name| checks.contains(&name));
    let unknown = declared.iter().filter(|entry| !exists(entry));
    let unknown = unknown.map(|entry| format!("{entry} is not a check"));
    missing.map(|check| format!("{check} is in no group")).chain(unknown).collect()
}

#[test]
fn every_check_is_in_a_group_or_open_ended() {
    let (run, ci, groups) = (read("tests/run"), read(".ci/run"), read("tests/groups"));
    assert_no_violations("tests/groups does not match tests/run", violations(&run, &ci, &groups));
    let renamed = run.replace("\n  fuzz)", "\n  new)");
    assert_eq!(violations(&renamed, &ci, &groups), ["new is in no group", "fuzz is not a check"]);
    let incomplete = groups.replacen("kube --changes", "kube racks", 1);
    assert_eq!(violations(&run, &ci, &incomplete), ["kube is in no group"]);
}

#[test]
fn every_group_covers_paths_that_exist() {
    let (groups, files) = (read("tests/groups"), tracked_files());
    let names = groups.lines().filter_map(|line| line.strip_prefix("group ")?.split(':').next());
    for name in names {
        let paths = listed(&groups, &format!("paths of {name}:"));
        assert!(!paths.is_empty(), "the group {name} covers no path");
        for path in paths {
            assert!(files.iter().any(|file| file.starts_with(path)), "{name}: there is no {path}");
        }
    }
}

#[test]
fn changed_paths_choose_the_groups_and_rotation_fills_in() {
    let chosen = |changed: &str, first: &str| {
        let script = r#"set -euo pipefail; . tests/steps.sh
            for seed in $(seq 0 17 170); do printf '%s\n' $1 | choose_groups $seed "$2"; done"#;
        let mut bash = Command::new("bash");
        let output =
            bash.args(["-c", script, "-", changed, first]).current_dir(repo_root()).output();
        let output = String::from_utf8(output.expect("bash runs").stdout).expect("text");
        BTreeSet::from_iter(output.lines().map(str::to_owned))
    };
    let changed = "node/console/a.js node/console/b.js Cargo.lock";
    assert_eq!(Vec::from_iter(chosen(changed, "")), ["clients builds"]);
    assert_eq!(Vec::from_iter(chosen(changed, "jobs")), ["jobs builds", "jobs clients"]);
    assert!(chosen(changed, "unknown").is_empty());
    let rotated = chosen("LICENSE", "");
    assert!(
        BTreeSet::from_iter(rotated.iter().map(|two| two.split(' ').next())).len() > 5,
        "{rotated:?}"
    );
}

#[test]
fn ignored_tests_name_the_command_that_runs_them() {
    let (ci, groups) = (read(".ci/run"), read("tests/groups"));
    let scheduled = scheduled(&ci, &groups);
    let mut found = Vec::new();
    for source in sources() {
        for line in source.text.lines().filter(|line| line.trim().starts_with("#[ignore")) {
            if !scheduled.iter().any(|check| line.ends_with(&format!(": tests/run {check}\"]"))) {
                found.push(format!("{}: {line}", source.path));
            }
        }
    }
    assert_no_violations(
        "an ignored test whose reason does not end with a check of a group",
        found,
    );
}

#[test]
fn random_simulations_get_fresh_seeds() {
    let run = read("tests/run");
    let mut found = Vec::new();
    for source in sources().into_iter().filter(|source| source.text.contains("seeds(")) {
        let Some(path) = source.path.strip_prefix("tests/tests/sim/") else { continue };
        let module = path.trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::");
        let mut tests = run.lines().filter_map(|line| line.strip_prefix(&format!("  {module}::")));
        let draws_seeds = [" seeds(", "(seeds("].iter().any(|call| source.text.contains(call));
        if draws_seeds && !tests.any(|test| source.text.contains(&format!("fn {test}()"))) {
            found.push(source.path);
        }
    }
    assert_no_violations("missing in SEEDED_TESTS of tests/run", found);
}
