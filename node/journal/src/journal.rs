//! A journal in memory: the batches that its last one says are needed.

use std::collections::VecDeque;

use bytes::Bytes;
use kvasir_core::version::{Batch, BatchInfo, CodecError, Position};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Journal {
    batches: VecDeque<Batch>,
    bytes: usize,
}

impl Journal {
    /// Decodes a journal's record, which is empty if there is none.
    pub fn decode(record: Bytes) -> Result<Self, CodecError> {
        let batches = if record.is_empty() { Vec::new() } else { Batch::split_journal(record)? };
        Ok(batches.into_iter().collect())
    }

    /// Returns the state after the last batch.
    pub fn info(&self) -> BatchInfo {
        self.batches.back().map(|last| *last.info()).unwrap_or_default()
    }

    pub fn position(&self) -> Position {
        self.batches.back().map(|last| last.info().position).unwrap_or_default()
    }

    pub fn batches(&self) -> impl Iterator<Item = &Batch> {
        self.batches.iter()
    }

    pub fn batch(&self, number: u64) -> Option<&Batch> {
        let first = self.batches.front()?.info().position.number;
        self.batches.get(number.checked_sub(first)? as usize)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends the successor of the last batch, and drops those that it does not need.
    pub fn push(&mut self, batch: Batch) {
        let info = *batch.info();
        assert!(self.batches.is_empty() || info.predecessor() == self.position(), "a gap");
        self.bytes += batch.encoded().len();
        self.batches.push_back(batch);
        while let Some(old) =
            self.batches.pop_front_if(|old| old.info().position.number < info.first)
        {
            self.bytes -= old.encoded().len();
        }
    }

    pub fn encode(&self) -> Bytes {
        concat(self.batches.iter())
    }

    /// Encodes what a journal at `position` lacks. That is everything if this one has no successor
    /// of that position.
    pub fn encode_after(&self, position: Position) -> Bytes {
        let follows = |batch: &Batch| batch.info().predecessor() == position;
        concat(self.batches.range(self.batches.iter().rposition(follows).unwrap_or(0)..))
    }
}

impl FromIterator<Batch> for Journal {
    fn from_iter<I: IntoIterator<Item = Batch>>(batches: I) -> Self {
        let mut journal = Self::default();
        batches.into_iter().for_each(|batch| journal.push(batch));
        journal
    }
}

fn concat<'a>(mut batches: impl ExactSizeIterator<Item = &'a Batch>) -> Bytes {
    match batches.len() {
        0 | 1 => batches.next().map(|only| only.encoded().clone()).unwrap_or_default(),
        _ => Vec::from_iter(batches.map(|batch| &batch.encoded()[..])).concat().into(),
    }
}
