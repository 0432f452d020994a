//! Tests the release script's argument checks. The script's output is tested by the `connect`
//! scenario of `tests/run kube`, which installs it.

use super::charts_dir;
use super::render::{combined_output, run_command};

#[test]
fn release_script_rejects_bad_arguments_without_writing() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("install.yaml"), "mine").unwrap();
    let (script, tag) =
        (charts_dir().join("../.ci/release"), concat!("v", env!("CARGO_PKG_VERSION")));
    for (command, tag, registry, expected_error) in [
        ("build", "v0.0.1", "localhost/a", "this checkout has version"),
        ("build", tag, "https://localhost/a", "is not a registry"),
        ("build", tag, "localhost/a", "is not empty"),
        ("publish", tag, "localhost/a", "has no build"),
    ] {
        let output = run_command(
            script.to_str().unwrap(),
            &[command, tag, registry, dir.path().to_str().unwrap()],
        );
        assert!(
            output.status.code() == Some(2) && combined_output(&output).contains(expected_error),
            "{}",
            combined_output(&output)
        );
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}
