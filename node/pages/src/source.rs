//! What a tree needs from the cache on which it runs.

use bytes::Bytes;

/// Identifies the request that last changed a page. The tree only copies it.
pub type Version = u128;

/// A page as its parent names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageRef {
    pub number: u64,
    pub version: Version,
}

/// The stored pages of one tree.
pub trait Pages {
    /// Returns a [valid](crate::is_valid_page) page in exactly this version. Otherwise notes that it
    /// has to be loaded. An answer must not change during a request.
    fn get(&mut self, page: PageRef) -> Option<Bytes>;

    /// Is called when a leaf is unloaded. Returns how many on each side of it to ask for as well.
    fn read_ahead(&mut self) -> usize;
}

/// An operation lacked a page, and has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unloaded;
