//! Checks each package for forbidden dependencies, in the graph that cargo resolves for this
//! machine.

use std::process::Command;

use crate::{assert_no_violations, repo_root};

/// Each package, with the name prefixes of crates that it must not depend on, even transitively.
const FORBIDDEN: &[(&str, &[&str])] = &[
    (
        "kvasir-core",
        &["tokio", "hyper", "mio", "async-", "futures", "kube", "k8s-", "kvasir-storage"],
    ),
    (
        "kvasir-storage",
        &["tokio", "hyper", "mio", "async-", "futures", "kube", "k8s-", "kvasir-core"],
    ),
    ("kvasir", &["kube", "k8s-", "openssl"]),
];

fn transitive_dependencies(package: &str) -> Vec<String> {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_string());
    let out = Command::new(cargo)
        .args(["tree", "--package", package, "--edges", "normal", "--prefix", "none", "--locked"])
        .current_dir(repo_root())
        .output()
        .expect("cargo runs");
    assert!(out.status.success(), "cargo tree: {}", String::from_utf8_lossy(&out.stderr));
    let text = String::from_utf8_lossy(&out.stdout).into_owned();
    let mut names: Vec<String> =
        text.lines().filter_map(|l| l.split(' ').next()).map(str::to_string).collect();
    names.sort();
    names.dedup();
    names
}

#[test]
fn packages_have_no_forbidden_dependencies() {
    let mut found = Vec::new();
    for (package, forbidden) in FORBIDDEN {
        let names = transitive_dependencies(package);
        assert!(names.iter().any(|n| n == package), "{package} is not in its own tree");
        for name in names.iter().filter(|n| *n != package) {
            if forbidden.iter().any(|prefix| name.starts_with(prefix)) {
                found.push(format!("{package} reaches {name}"));
            }
        }
    }
    assert_no_violations("a dependency that must not be there", found);
}
