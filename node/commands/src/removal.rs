//! One step in removing the pages under a dead root. No client can name this command.

use bytes::Bytes;
use kvasir_pages::{PageRef, Pages, Tree};

use crate::call::{Call, integer};
use crate::data::LOOKUP_WORK;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::{Keyspace, Missing};
use crate::trees::{page_name, root_owner, split_page_name};

/// A branch without children, in place of one that is lost.
const EMPTY_BRANCH: Bytes = Bytes::from_static(&[1]);

/// The branches of a dead tree, in whatever version they have.
struct Branches<'a> {
    keyspace: &'a mut dyn Keyspace,
    tree: &'a [u8],
}

impl Pages for Branches<'_> {
    fn get(&mut self, page: PageRef) -> Option<Bytes> {
        match self.keyspace.page(page_name(self.tree, page.number), None) {
            Ok(page) => Some(page),
            Err(Missing::Lost) => Some(EMPTY_BRANCH),
            Err(Missing::Unloaded) => None,
        }
    }

    fn read_ahead(&mut self) -> usize {
        0
    }
}

/// Takes the name of a root and a number of leaves, and deletes that many unless the root's key names
/// it. Replies whether any are left.
pub(crate) fn remove_pages(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (name, leaves) = (&args[1], integer(&args[2])?.unsigned_abs() as usize);
    let (_, tree_name, number) = split_page_name(name).ok_or(CommandError::SYNTAX)?;
    let root = call.data.keyspace.page(name.clone(), None).ok();
    let Some(((database, key), root)) =
        root.as_ref().and_then(|root| root_owner(name, root)).zip(root)
    else {
        return call.reply.integer(false);
    };
    call.database = database;
    if call.peek(&key).and_then(|entry| entry.root()).as_ref() == Some(name) {
        return call.reply.integer(false);
    }
    let data = &mut call.data;
    let mut tree = Tree::open((number, root), data.version, data.page_bytes);
    let is_done =
        tree.dismantle(&mut Branches { keyspace: data.keyspace, tree: tree_name }, leaves);
    for (number, change) in tree.finish() {
        data.work += LOOKUP_WORK;
        data.keyspace.put_page(page_name(tree_name, number), change);
    }
    call.reply.integer(!is_done)
}
