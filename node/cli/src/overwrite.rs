//! Keeps a mistyped output file name from overwriting an unrelated file.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use crate::failure::Failure;

/// How much of a file is inspected.
const HEAD_BYTES: u64 = 128 << 10;

/// Rejects a non-empty file, unless `is_own_output` recognises it as earlier output of `option`.
pub fn check(
    option: &str,
    path: &Path,
    is_own_output: impl FnOnce(&[u8]) -> bool,
) -> Result<(), Failure> {
    // Exempt standard streams, which look like regular files if the shell has redirected them.
    let is_stream =
        ["/dev/stdout", "/dev/stderr", "/dev/fd"].iter().any(|name| path.starts_with(name));
    if is_stream || !path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0) {
        return Ok(());
    }
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
    if read.is_ok() && is_own_output(&head) {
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
