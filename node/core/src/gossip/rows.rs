//! The packed rows of a member list: about 11 bytes per member instead of about 30.
//!
//! A row consists of:
//! - a flag byte: bits 0-1 the member's status at the sender, bit 2 leaving, bit 3 a refutation
//!   counter follows, bits 4-7 the node state index (15 means that it follows);
//! - the 6-byte profile tag, the heartbeat counter and the rollback mark;
//! - the refutation counter and the node state index, if the flags announce them.
//!
//! Numbers are little-endian base-128 varints. The mark is sent as its zigzag-coded distance from
//! (mark at boot + counter). Both rise once a second, so the distance stays small.

use crate::gossip::message::HeartbeatState;
use crate::gossip::profile::{Profile, ProfileTag};
use crate::gossip::view::MemberStatus;
use crate::version::reader::{Reader, put_number};

pub(super) const ROW_MAX_BYTES: usize = 1 + 6 + 10 + 10 + 5 + 3;

const LEAVING: u8 = 1 << 2;
const REFUTED: u8 = 1 << 3;
const STATE_INDEX_FOLLOWS: u8 = 15;

/// A row cannot be decoded. The message is dropped and counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MalformedRow;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Row {
    pub tag: ProfileTag,
    pub status: MemberStatus,
    pub counter: u64,
    pub refutation: u32,
    pub leaving: bool,
    pub state_index: u16,
    mark_distance: u64,
}

impl Row {
    /// `state_index` points into the list's node states.
    pub fn new(
        tag: ProfileTag,
        profile: &Profile,
        heartbeat: &HeartbeatState,
        status: MemberStatus,
        state_index: u16,
    ) -> Self {
        let expected = profile.mark_at_boot.wrapping_add(heartbeat.counter);
        Self {
            tag,
            status,
            counter: heartbeat.counter,
            refutation: heartbeat.refutation,
            leaving: heartbeat.leaving,
            state_index,
            mark_distance: zigzag(heartbeat.mark.wrapping_sub(expected) as i64),
        }
    }

    /// Returns the rollback mark. `profile` must be the profile with this row's tag.
    pub fn mark(&self, profile: &Profile) -> u64 {
        let expected = profile.mark_at_boot.wrapping_add(self.counter);
        expected.wrapping_add(unzigzag(self.mark_distance) as u64)
    }

    pub fn pack(&self, out: &mut Vec<u8>) {
        let index = self.state_index.min(u16::from(STATE_INDEX_FOLLOWS)) as u8;
        let mut flags = index << 4;
        flags |= match self.status {
            MemberStatus::Alive => 0,
            MemberStatus::Suspect => 1,
            MemberStatus::Down => 2,
        };
        flags |= if self.leaving { LEAVING } else { 0 };
        flags |= if self.refutation > 0 { REFUTED } else { 0 };
        out.push(flags);
        out.extend_from_slice(&self.tag.0);
        put_number(out, self.counter);
        put_number(out, self.mark_distance);
        if self.refutation > 0 {
            put_number(out, u64::from(self.refutation));
        }
        if index == STATE_INDEX_FOLLOWS {
            put_number(out, u64::from(self.state_index));
        }
    }

    /// Decodes one row and advances `bytes` past it.
    pub fn unpack(bytes: &mut &[u8]) -> Result<Self, MalformedRow> {
        let (head, rest) = bytes.split_first_chunk::<7>().ok_or(MalformedRow)?;
        *bytes = rest;
        let [flags, a, b, c, d, e, f] = *head;
        let counter = take_varint(bytes)?;
        let mark_distance = take_varint(bytes)?;
        let refutation = if flags & REFUTED > 0 { take_varint(bytes)? } else { 0 };
        let state_index = match flags >> 4 {
            STATE_INDEX_FOLLOWS => take_varint(bytes)?,
            index => u64::from(index),
        };
        Ok(Self {
            tag: ProfileTag([a, b, c, d, e, f]),
            status: match flags & 3 {
                0 => MemberStatus::Alive,
                1 => MemberStatus::Suspect,
                2 => MemberStatus::Down,
                _ => return Err(MalformedRow),
            },
            counter,
            refutation: u32::try_from(refutation).map_err(|_| MalformedRow)?,
            leaving: flags & LEAVING > 0,
            state_index: u16::try_from(state_index).map_err(|_| MalformedRow)?,
            mark_distance,
        })
    }
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

fn take_varint(bytes: &mut &[u8]) -> Result<u64, MalformedRow> {
    let mut reader = Reader::new(bytes);
    let number = reader.number("a row").map_err(|_| MalformedRow)?;
    *bytes = reader.rest();
    Ok(number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::message::NodeState;
    use crate::gossip::profile::{Addresses, Labels};
    use crate::id::{ClusterId, NodeId};
    use proptest::prelude::*;

    fn profile(mark_at_boot: u64) -> Profile {
        Profile {
            id: NodeId::from_bytes([1; 16]),
            boot: 1,
            nonce: 1,
            revision: 0,
            cluster: ClusterId::nil(),
            mark_at_boot,
            addresses: Addresses::default(),
            labels: Labels::default(),
            version: String::new(),
        }
    }

    #[test]
    fn typical_row_packs_into_11_bytes() {
        let profile = profile(500_000);
        let heartbeat =
            HeartbeatState { counter: 86_400, mark: 586_420, ..HeartbeatState::default() };
        let mut packed = Vec::new();
        Row::new(profile.tag(), &profile, &heartbeat, MemberStatus::Alive, 0).pack(&mut packed);
        assert_eq!(packed.len(), 11);
    }

    proptest! {
        #[test]
        fn row_encoding_round_trips(
            mark_at_boot: u64, mark: u64, counter: u64, refutation: u32, leaving: bool,
            status in prop_oneof![Just(MemberStatus::Alive), Just(MemberStatus::Suspect), Just(MemberStatus::Down)],
            state_index: u16,
        ) {
            let profile = profile(mark_at_boot);
            let heartbeat =
                HeartbeatState { refutation, counter, mark, node_state: NodeState::default(), leaving };
            let row = Row::new(profile.tag(), &profile, &heartbeat, status, state_index);
            let mut packed = Vec::new();
            row.pack(&mut packed);
            prop_assert!(packed.len() <= ROW_MAX_BYTES);
            for cut in 0..packed.len() {
                prop_assert_eq!(Row::unpack(&mut &packed[..cut]), Err(MalformedRow));
            }
            packed.push(7);
            let mut bytes = packed.as_slice();
            let unpacked = Row::unpack(&mut bytes).unwrap();
            prop_assert_eq!(unpacked, row);
            prop_assert_eq!(unpacked.mark(&profile), mark);
            prop_assert_eq!(bytes, &[7][..]);
        }

        #[test]
        fn unpack_never_panics_on_garbage(bytes: Vec<u8>) {
            let mut rest = bytes.as_slice();
            while !rest.is_empty() && Row::unpack(&mut rest).is_ok() {}
        }
    }
}
