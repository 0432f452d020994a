//! Small output files that a command replaces. A mistyped name must not cost the user a file.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use crate::failure::Failure;

/// How much of a file is looked at.
const HEAD_BYTES: u64 = 128 << 10;

/// Refuses a file with content, unless `is_earlier` recognises that as earlier output of `option`.
pub fn check(
    option: &str,
    path: &Path,
    is_earlier: impl FnOnce(&[u8]) -> bool,
) -> Result<(), Failure> {
    // The shell may have pointed these at a file.
    let is_stream =
        ["/dev/stdout", "/dev/stderr", "/dev/fd"].iter().any(|name| path.starts_with(name));
    if is_stream || !path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0) {
        return Ok(());
    }
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
    if read.is_ok() && is_earlier(&head) {
        return Ok(());
    }
    Err(Failure::usage(
        format!(
            "{} does not contain earlier output of {option}, and is not overwritten",
            path.display()
        ),
        format!("pass another file to {option}, or remove this one"),
    ))
}
