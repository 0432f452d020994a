//! Replaces `linux.rs` on other systems, and on Linux with the `portable` feature.

use std::fs::File;
use std::io;

/// All writes go through the page cache.
pub(super) fn set_direct(_: &File, direct: bool) -> io::Result<()> {
    if direct { Err(io::ErrorKind::Unsupported.into()) } else { Ok(()) }
}

/// Space is allocated as it is written.
pub(super) fn reserve(_: &File, _bytes: u64) -> io::Result<()> {
    Ok(())
}

/// A file gets space only by being written.
pub(super) fn allocate(_: &File, _offset: u64, _bytes: u64) -> io::Result<bool> {
    Ok(false)
}

/// There is no way to detect whether a read would block, so the reader pool does all reads.
pub(super) fn read_cached(_: &File, _offset: u64, _: &mut [u8]) -> io::Result<bool> {
    Ok(false)
}
