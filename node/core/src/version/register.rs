//! The Paxos state of a key ([`crate::atomic`]). It is stored in the key's sibling set, so that
//! read repair, anti-entropy and moves carry it, and reclaim erases it with the key's tombstone.
//!
//! ```text
//! register = ballot dot count ballot* flags(1) [clock] [length set]     flags: 1 open, 2 clock
//! ballot   = version round proposer(8, big-endian)
//! ```
//! In a large collection, a patch from the enclosing set takes the place of `set`.

use std::cmp::Ordering;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::dot::Dot;
use super::reader::{CodecError, Reader, put_dot, put_number};

pub const RECEIPTS_MAX: usize = 8;
const BALLOT_MIN_BYTES: usize = 10;
const OPEN: u8 = 1;
const CLOCK: u8 = 2;

/// Identifies and orders the attempts to change a key.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Ballot {
    /// The version of the partition's entry in the cluster document. Promises are not copied when a
    /// partition moves, so this sorts first: a ballot with the new version outranks them all.
    pub version: u64,
    /// A Lamport counter.
    pub round: u64,
    /// Drawn at random at each boot of the proposing node.
    pub proposer: u64,
}

/// `S` is the state of a key, which in turn contains its register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Register<S> {
    /// The highest accepted ballot.
    pub ballot: Ballot,
    /// The dot of the last atomic write, with count 0 before the first. Later atomic writes
    /// continue from it, even after its actor was pruned from the causal context.
    pub last: Dot,
    /// For each recent proposer, its last ballot whose commands were applied. Sorted ascending.
    pub receipts: Vec<Ballot>,
    /// The last script time or fencing number, in Unix microseconds.
    pub clock_us: Option<u64>,
    /// The proposal while it is accepted but not committed. Reads do not return it.
    pub open: Option<Arc<S>>,
}

/// A merge keeps the greater register: the one with the higher ballot, or else the committed one.
impl<S: Ord> Ord for Register<S> {
    fn cmp(&self, other: &Self) -> Ordering {
        fn rank<S: Ord>(register: &Register<S>) -> impl Ord {
            let Register { ballot, last, receipts, clock_us, open } = register;
            (ballot, open.is_none(), last, receipts, clock_us, open)
        }
        rank(self).cmp(&rank(other))
    }
}

impl<S: Ord> PartialOrd for Register<S> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<S> Register<S> {
    /// The caller encodes the proposal, which is left out if `open` is `None`.
    pub(super) fn encode_into(&self, out: &mut Vec<u8>, open: Option<Vec<u8>>) {
        put_ballot(out, &self.ballot);
        put_dot(out, &self.last);
        put_number(out, self.receipts.len() as u64);
        self.receipts.iter().for_each(|receipt| put_ballot(out, receipt));
        out.push(open.as_ref().map_or(0, |_| OPEN) | self.clock_us.map_or(0, |_| CLOCK));
        self.clock_us.into_iter().for_each(|clock_us| put_number(out, clock_us));
        if let Some(set) = &open {
            put_number(out, set.len() as u64);
            out.extend_from_slice(set);
        }
    }

    /// Returns the register without its proposal, and a reader for that.
    pub(super) fn read<'a>(
        reader: &mut Reader<'a>,
    ) -> Result<(Self, Option<Reader<'a>>), CodecError> {
        let (ballot, last) = (reader.ballot()?, reader.dot()?);
        let count = reader.count("receipts", BALLOT_MIN_BYTES)?;
        let mut receipts = Vec::with_capacity(count.min(RECEIPTS_MAX));
        for _ in 0..count {
            receipts.push(reader.ballot()?);
        }
        if receipts.len() > RECEIPTS_MAX || !receipts.is_sorted_by(|a, b| a < b) {
            return Err(CodecError::NotCanonical("a register's receipts are invalid"));
        }
        let (clock_us, is_open) = reader.register_flags()?;
        let open = is_open.then(|| reader.nested("a proposal")).transpose()?;
        Ok((Self { ballot, last, receipts, clock_us, open: None }, open))
    }

    /// Skips a register without copying its proposal, and returns its ballot.
    pub(super) fn skip(reader: &mut Reader<'_>) -> Result<Ballot, CodecError> {
        let ballot = reader.ballot()?;
        reader.fixed("an actor")?;
        reader.skip_number("an actor's serial")?;
        reader.skip_number("a count")?;
        for _ in 0..reader.count("receipts", BALLOT_MIN_BYTES)? {
            reader.skip_number("a ballot")?;
            reader.skip_number("a ballot")?;
            reader.fixed("a ballot")?;
        }
        if let (_, true) = reader.register_flags()? {
            let length = reader.count("a proposal", 1)?;
            reader.take(length, "a proposal")?;
        }
        Ok(ballot)
    }
}

fn put_ballot(out: &mut Vec<u8>, ballot: &Ballot) {
    put_number(out, ballot.version);
    put_number(out, ballot.round);
    out.extend_from_slice(&ballot.proposer.to_be_bytes());
}

impl Reader<'_> {
    /// Returns the clock, and whether a proposal follows.
    fn register_flags(&mut self) -> Result<(Option<u64>, bool), CodecError> {
        let flags = self.byte("a register")?;
        if flags & !(OPEN | CLOCK) != 0 {
            return Err(CodecError::NotCanonical("a register has unknown flags"));
        }
        Ok(((flags & CLOCK != 0).then(|| self.number("a clock")).transpose()?, flags & OPEN != 0))
    }

    fn ballot(&mut self) -> Result<Ballot, CodecError> {
        let (version, round) = (self.number("a ballot")?, self.number("a ballot")?);
        Ok(Ballot { version, round, proposer: self.fixed("a ballot")? })
    }
}
