//! The life of a tree within one request.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::draft::{Draft, FIRST_NUMBER, PageChange};
use crate::root::{self, LENGTH_BYTES};
use crate::source::Version;

/// The number of a tree's own root. Any other root holds only what was removed.
pub const ROOT: u64 = 0;

/// A request's draft of a tree. Dropping it discards the changes.
///
/// Its methods panic on an index that the tree lacks, and on a rank beyond an index's end.
#[derive(Clone, Debug)]
pub struct Tree {
    pub(crate) draft: Draft,
    /// That of the request.
    pub(crate) version: Version,
    /// The usual size of a page. Pages do not record it, so it may differ between requests.
    pub(crate) page_bytes: usize,
    /// The entries of the removed branches, by the height of their former parents.
    pub(crate) removed: BTreeMap<u8, Vec<u8>>,
}

impl Tree {
    /// Creates an empty tree.
    pub fn new(indexes: usize, version: Version, page_bytes: usize) -> Self {
        let root = root::encode(FIRST_NUMBER, b"", std::iter::repeat_n((0, &[][..]), indexes));
        let mut tree = Self::open((ROOT, root.clone()), version, page_bytes);
        tree.draft.put(ROOT, root);
        tree
    }

    /// Opens the tree under a [valid](crate::is_valid_page) root with this number.
    pub fn open((number, root): (u64, Bytes), version: Version, page_bytes: usize) -> Self {
        Self { draft: Draft::new(number, root), version, page_bytes, removed: BTreeMap::new() }
    }

    /// Whether the tree has never had a page but its root, which its key's record then holds.
    pub fn is_inline(&self) -> bool {
        self.draft.next_number() == FIRST_NUMBER
    }

    /// Names the key that the tree belongs to, so that a root whose key is gone can be found.
    pub fn set_owner(&mut self, owner: &[u8]) {
        let old = root::owner_span(self.draft.root().1).expect("the root is valid");
        let new = [&root::encode_length(owner.len()), owner].concat();
        self.draft.edit_root(old.start - LENGTH_BYTES..old.end, &new);
    }

    /// Returns the changed pages by their numbers. They must be stored together, under the request's
    /// version. A new root among them has to be [dismantled](Self::dismantle) later.
    pub fn finish(mut self) -> BTreeMap<u64, PageChange> {
        if !self.removed.is_empty() {
            let owner = root::owner(self.draft.root().1).expect("the root is valid");
            let tops = self.removed.iter().map(|(height, body)| (*height, &body[..]));
            let root = root::encode(self.draft.next_number() + 1, owner, tops);
            self.draft.add(root);
        }
        self.draft.finish()
    }
}
