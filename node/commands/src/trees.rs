//! The names of pages, and the header by which a key names its tree.
//!
//! ```text
//! tree   = PAGE_TAG database:u8 shard:u8 epoch counter serial
//! page   = tree number
//! header = 0 root_version:u128 tree
//! ```
//!
//! Numbers without a width are varints. The value of an inline collection is a root, which never
//! begins with 0.

use bytes::Bytes;
use kvasir_core::ring::{DATABASES, PAGE_TAG};
use kvasir_core::version::RedisType;
use kvasir_pages::{ROOT, Version};

use crate::keyspace::Entry;

const HEADER: u8 = 0;
const SHARD: u8 = 0;
const VARINT_MAX_BYTES: usize = 10;

type TreeFields = (u8, u8, u8, u64, u64, u32);

/// Returns the name of a tree that a request of this version creates.
pub(crate) fn tree_name(database: u8, version: Version, serial: u32) -> Bytes {
    let fields: TreeFields =
        (PAGE_TAG, database, SHARD, (version >> 64) as u64, version as u64, serial);
    postcard::to_vec(&fields).expect("a vector takes any numbers").into()
}

pub(crate) fn page_name(tree: &[u8], number: u64) -> Bytes {
    let mut digits = [0; VARINT_MAX_BYTES];
    let number = postcard::to_slice(&number, &mut digits).expect("any number fits");
    [tree, number].concat().into()
}

/// Returns the database, the tree and the number of a page.
pub(crate) fn split_page_name(name: &[u8]) -> Option<(u8, &[u8], u64)> {
    let ((tag, database, ..), rest): (TreeFields, _) = postcard::take_from_bytes(name).ok()?;
    let is_valid = tag == PAGE_TAG && usize::from(database) < DATABASES.len();
    is_valid.then_some((
        database,
        &name[..name.len() - rest.len()],
        postcard::from_bytes(rest).ok()?,
    ))
}

/// Returns the database and the key that a page names, if it is a root. The root is dead unless that
/// key's [`Entry::root`] is its name.
pub fn root_owner(name: &[u8], page: &[u8]) -> Option<(u8, Bytes)> {
    Some((split_page_name(name)?.0, Bytes::copy_from_slice(kvasir_pages::owner(page)?)))
}

pub(crate) fn header(tree: &[u8], root_version: Version) -> Bytes {
    [&[HEADER], &root_version.to_le_bytes()[..], tree].concat().into()
}

impl Entry {
    /// Returns the name of a collection's tree and the version of its root, unless it is inline.
    pub(crate) fn tree(&self) -> Option<(Bytes, Version)> {
        let rest = self.value.strip_prefix(&[HEADER]).filter(|_| self.kind != RedisType::String)?;
        let (version, tree) = rest.split_first_chunk()?;
        Some((self.value.slice_ref(tree), Version::from_le_bytes(*version)))
    }

    /// Returns the name of its root, if it has pages.
    pub fn root(&self) -> Option<Bytes> {
        self.tree().map(|(tree, _)| page_name(&tree, ROOT))
    }

    /// Like [`Self::root`], unless the entry that replaces it has the same.
    pub fn root_unless_in(&self, new: Option<&Self>) -> Option<Bytes> {
        let ((tree, _), new) = (self.tree()?, new.and_then(Self::tree));
        new.is_none_or(|(new, _)| new != tree).then(|| page_name(&tree, ROOT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_are_fixed() {
        let tree = tree_name(3, 2 << 64 | 300, 1);
        assert_eq!(page_name(&tree, 128), b"p\x03\0\x02\xac\x02\x01\x80\x01"[..]);
        assert_eq!(split_page_name(&page_name(&tree, 128)), Some((3, &tree[..], 128)));
        assert_eq!(split_page_name(&tree), None);
        let value = header(&tree, 7);
        assert_eq!(value, [&[0, 7][..], &[0; 15], &tree].concat());
        let string = Entry::string(value, None);
        assert_eq!(string.tree(), None);
        assert_eq!(Entry { kind: RedisType::Set, ..string }.tree(), Some((tree, 7)));
    }
}
