//! Removes many elements without reading them, and later deletes their pages in steps.

use std::ops::Range;

use crate::balance::Changed;
use crate::node::{CHILD_BYTES, Entry, Node, Step, Target};
use crate::read::overlapping;
use crate::source::{Pages, Unloaded};
use crate::tree::Tree;

fn removal(ranks: &Range<u64>) -> Changed {
    let elements = -(ranks.end - ranks.start).cast_signed();
    Changed { elements, has_shrunk: true, end: None }
}

impl Tree {
    /// Removes the elements with these ranks, and reads only the pages at both ends. Whole branches
    /// go under a new root, which [`Self::finish`] returns.
    pub fn remove_range(
        &mut self,
        pages: &mut impl Pages,
        index: usize,
        ranks: Range<u64>,
    ) -> Result<(), Unloaded> {
        if ranks.is_empty() {
            return Ok(());
        }
        assert!(ranks.end <= self.len(index), "the ranks are beyond the end");
        let [first, last] =
            [ranks.start, ranks.end - 1].map(|rank| self.find(pages, index, Target::Rank(rank)));
        first.and(last)?;
        self.remove_below(pages, &mut self.draft.top(index), ranks.clone());
        self.balance_root(pages, index, removal(&ranks));
        Ok(())
    }

    fn remove_below(&mut self, pages: &mut impl Pages, node: &mut Node, mut ranks: Range<u64>) {
        let (old, mut covered) = (node.clone(), None::<Range<usize>>);
        let all = ranks.end - ranks.start;
        for (entry, own) in overlapping(&old, ranks.clone()) {
            // A branch with the whole range is loaded, so popping its last element needs no new root.
            if own == (0..entry.count(old.height)) && (old.height < 2 || own.end < all) {
                covered.get_or_insert(entry.at.clone()).end = entry.at.end;
                ranks.end -= own.end;
                self.unlink(&old, &entry);
            }
        }
        self.draft.splice(node, covered.unwrap_or_default(), b"");
        // At most two children are left. The first may be merged with the second meanwhile.
        while !ranks.is_empty() {
            let Step { entry, before, .. } = node.step(Target::Rank(ranks.end - 1));
            let own = ranks.start.saturating_sub(before)..ranks.end - before;
            let child = self.draft.node(pages, entry.child().page);
            let (at, mut child) = (entry.at, child.expect("both ends of the range are loaded"));
            self.remove_below(pages, &mut child, own.clone());
            self.balance(pages, (node, at), child, removal(&own));
            ranks.end -= own.end - own.start;
        }
    }

    /// Disposes of what an entry leads to, before that entry is removed.
    fn unlink(&mut self, parent: &Node, entry: &Entry<'_>) {
        match parent.height {
            0 => {}
            1 => self.draft.delete(entry.child().page.number),
            height => {
                let encoded = &parent.body()[entry.at.clone()];
                self.removed.entry(height).or_default().extend_from_slice(encoded);
            }
        }
    }

    /// Deletes this many leaves of a dead tree without reading them, and the branches that lose
    /// their last child. Returns whether the root has followed. An unloaded branch ends the step.
    ///
    /// Afterwards the tree is good only for further steps.
    pub fn dismantle(&mut self, pages: &mut impl Pages, mut leaves: usize) -> bool {
        for index in 0..self.draft.tops().count() {
            let mut top = self.draft.top(index);
            if top.height > 0 && !self.dismantle_below(pages, &mut top, &mut leaves) {
                return false;
            }
            self.draft.replace_top(&mut top, 0, b"");
        }
        self.draft.delete(self.draft.root().0);
        true
    }

    /// Returns whether all children of a branch are deleted. Otherwise it names those that are left.
    fn dismantle_below(
        &mut self,
        pages: &mut impl Pages,
        node: &mut Node,
        leaves: &mut usize,
    ) -> bool {
        let old = node.clone();
        for entry in old.entries() {
            let child = entry.child();
            let is_gone = if *leaves == 0 {
                false
            } else if old.height == 1 {
                *leaves -= 1;
                true
            } else if let Ok(mut branch) = self.draft.node(pages, child.page) {
                let before = *leaves;
                let is_gone = self.dismantle_below(pages, &mut branch, leaves);
                if !is_gone && *leaves < before {
                    let value = self.child(branch.number, child.count);
                    self.draft.splice(node, entry.at.end - CHILD_BYTES..entry.at.end, &value);
                }
                is_gone
            } else {
                false
            };
            if !is_gone {
                self.draft.splice(node, 0..entry.at.start, b"");
                return false;
            }
            self.draft.delete(child.page.number);
        }
        true
    }
}
