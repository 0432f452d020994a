//! Runs a test again in namespaces of its own.

use std::ffi::OsString;
use std::process::Command;
use std::time::Duration;

use kvasir_tests::process::netns::{self, Sandbox};

/// Runs `body` in a sandbox. `test` is the full name of the calling test.
pub fn in_sandbox(test: &str, timeout: Duration, body: impl FnOnce()) {
    let args = ["--exact", test, "--include-ignored", "--nocapture"].map(OsString::from);
    // A run that selects no test would succeed.
    let mut list = Command::new(std::env::current_exe().expect("a test has a path"));
    let listed = list.args(&args).arg("--list").output().expect("the tests are listed").stdout;
    assert!(listed.starts_with(test.as_bytes()), "there is no test {test}");
    match netns::enter(&args, timeout) {
        Ok(Sandbox::Inside) => body(),
        Ok(Sandbox::Outside(status)) => assert!(status.success(), "the run ended with {status}"),
        Err(error) => panic!("cannot create namespaces: {}", error.0),
    }
}
