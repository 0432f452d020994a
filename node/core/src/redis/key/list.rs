//! Runs list operations on a key.

use bytes::Bytes;

use super::{ELEMENT_OVERHEAD_BYTES, Overwrite, RedisKey};
use crate::redis::list::{ListEnd, ListOp};
use crate::redis::sorted_set::IndexRange;
use crate::redis::{CommandError, OpResult, RedisType};

pub(super) fn item_size(item: &Bytes) -> usize {
    item.len() + ELEMENT_OVERHEAD_BYTES
}

fn to_usize(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

impl RedisKey {
    /// Executes `op`. On error, the key is unchanged.
    pub(super) fn execute_on_list(
        &mut self,
        op: &ListOp,
        result: &mut OpResult,
    ) -> Result<(), CommandError> {
        self.check_type(RedisType::List)?;
        match op {
            ListOp::Length => {}
            ListOp::Range(range) => {
                let items = self.items.range(range.within(self.items.len()));
                result.elements = items.map(|item| (item.clone(), None)).collect();
            }
            ListOp::Find { item, from, depth, skip, limit } => {
                let found = self.positions(item, *from, *depth).skip(to_usize(*skip));
                let found = found.take(to_usize(*limit));
                result.elements = found.map(|index| (index.to_string().into(), None)).collect();
            }
            ListOp::Push(end, items) => {
                self.check_capacity(items.iter().map(item_size).sum())?;
                items.iter().for_each(|item| self.push(*end, item.clone()));
                result.count = items.len() as u64;
            }
            ListOp::Pop(end, count) => {
                let popped = (0..*count).map_while(|_| self.pop(*end));
                result.elements = popped.map(|item| (item, None)).collect();
                result.count = result.elements.len() as u64;
            }
            ListOp::Rotate { from, to } => {
                if let Some(item) = self.pop(*from) {
                    self.push(*to, item.clone());
                    (result.value, result.count) = (Some(item), 1);
                }
            }
            ListOp::Set(index, item) => {
                let range = IndexRange { start: *index, stop: *index };
                if let Some(index) = range.within(self.items.len()).next() {
                    let old_length = self.items[index].len();
                    self.check_capacity(item.len().saturating_sub(old_length))?;
                    self.bytes = self.bytes - old_length + item.len();
                    (self.items[index], result.count) = (item.clone(), 1);
                }
            }
            ListOp::Insert { item, pivot, side } => {
                if let Some(index) = self.items.iter().position(|other| other == pivot) {
                    self.check_capacity(item_size(item))?;
                    self.bytes += item_size(item);
                    self.items.insert(index + usize::from(*side == ListEnd::Tail), item.clone());
                    result.count = 1;
                }
            }
            ListOp::Remove { item, from, limit } => {
                result.count = self.remove_items(item, *from, *limit);
            }
            ListOp::Trim(range) => result.count = self.trim(*range),
        }
        if result.count > 0 {
            self.record_list_write();
        }
        Ok(())
    }

    /// Returns the indexes of `item` among the `depth` items nearest to one end, nearest first.
    fn positions(&self, item: &Bytes, from: ListEnd, depth: u64) -> impl Iterator<Item = usize> {
        let length = self.items.len();
        let index = move |step| if from == ListEnd::Head { step } else { length - 1 - step };
        (0..length.min(to_usize(depth))).map(index).filter(move |index| self.items[*index] == item)
    }

    fn push(&mut self, end: ListEnd, item: Bytes) {
        self.bytes += item_size(&item);
        match end {
            ListEnd::Head => self.items.push_front(item),
            ListEnd::Tail => self.items.push_back(item),
        }
    }

    fn pop(&mut self, end: ListEnd) -> Option<Bytes> {
        let item = match end {
            ListEnd::Head => self.items.pop_front(),
            ListEnd::Tail => self.items.pop_back(),
        }?;
        self.bytes -= item_size(&item);
        Some(item)
    }

    fn remove_items(&mut self, item: &Bytes, from: ListEnd, limit: u64) -> u64 {
        let found = Vec::from_iter(self.positions(item, from, u64::MAX).take(to_usize(limit)));
        let (Some(&first), Some(&last)) = (found.first(), found.last()) else { return 0 };
        let (span, mut indexes) = (first.min(last)..=first.max(last), 0..);
        self.items.retain(|other| {
            !(indexes.next().is_some_and(|index| span.contains(&index)) && other == item)
        });
        self.bytes -= found.len() * item_size(item);
        found.len() as u64
    }

    /// Keeps only the items in `range`, and returns how many were removed.
    fn trim(&mut self, range: IndexRange) -> u64 {
        let (length, kept) = (self.items.len(), range.within(self.items.len()));
        self.bytes -= self.items.drain(kept.end..).map(|item| item_size(&item)).sum::<usize>();
        self.bytes -= self.items.drain(..kept.start).map(|item| item_size(&item)).sum::<usize>();
        (length - kept.len()) as u64
    }

    /// Marks the list as rewritten, with its TTL kept. Removing the last item deletes the key.
    fn record_list_write(&mut self) {
        if self.items.is_empty() {
            return self.delete(Overwrite::All);
        }
        self.writes.overwrite = self.value_overwrite(true);
        self.kind = Some(RedisType::List);
    }
}
