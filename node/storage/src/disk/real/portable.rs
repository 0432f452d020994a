//! What takes the place of `linux.rs` on other systems, and on Linux with the feature `portable`.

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

/// Nothing tells whether a read would wait, so the reader pool does them all.
pub(super) fn read_cached(_: &File, _offset: u64, _: &mut [u8]) -> io::Result<bool> {
    Ok(false)
}
