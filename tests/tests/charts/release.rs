//! What the release script refuses. The scenario `connect` of `tests/run kube` installs what it builds.

use super::charts;
use super::render::{call, said};

#[test]
fn bad_arguments_are_refused_and_nothing_is_written() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("install.yaml"), "mine").unwrap();
    let (script, tag) = (charts().join("../.ci/release"), concat!("v", env!("CARGO_PKG_VERSION")));
    for (command, tag, registry, why) in [
        ("build", "v0.0.1", "localhost/a", "this checkout has version"),
        ("build", tag, "https://localhost/a", "is not a registry"),
        ("build", tag, "localhost/a", "is not empty"),
        ("publish", tag, "localhost/a", "has no build"),
    ] {
        let output =
            call(script.to_str().unwrap(), &[command, tag, registry, dir.path().to_str().unwrap()]);
        assert!(
            output.status.code() == Some(2) && said(&output).contains(why),
            "{}",
            said(&output)
        );
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}
