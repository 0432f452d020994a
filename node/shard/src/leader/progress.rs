//! The requests that wait until earlier changes are stored, or have reached more acceptors.

use bytes::Bytes;

use super::Leader;
use super::admission::WAIT_MAX_MS;
use super::waiting::RequestId;
use crate::host::Host;
use crate::message::{Refusal, Reply, Verdict};

/// A request that waits until the changes up to a batch are stored.
pub(super) struct Settling {
    pub id: RequestId,
    copy: u64,
    pub batch: u64,
    arrived_ms: u64,
}

/// A request that waits until a batch has enough copies.
pub(super) struct Counting {
    id: RequestId,
    copy: u64,
    batch: u64,
    wanted: u8,
    until_ms: u64,
}

impl Leader {
    pub(super) fn settle(&mut self, id: RequestId, copy: u64, arrived_ms: u64) {
        self.settling.push(Settling { id, copy, batch: self.pins.open(), arrived_ms });
    }

    pub(super) fn await_copies(&mut self, (id, copy): (RequestId, u64), wanted: u8, until_ms: u64) {
        let batch = self.replication.committed().max(self.first_batch);
        self.counting.push(Counting { id, copy, batch, wanted, until_ms });
    }

    fn answer(&mut self, id: RequestId, copy: u64, reply: Bytes) {
        let (verdict, round) = (Verdict::read(reply), self.replication.confirm(false));
        self.reply(id, Reply { number: id.1, copy, verdict, load_ms: 0 }, 0, round);
    }

    pub(super) fn answer_settled(&mut self, host: &impl Host) {
        for Settling { id, copy, batch, arrived_ms } in std::mem::take(&mut self.settling) {
            if self.storing.is_settled(batch) && self.inherited.len() == 0 {
                self.answer(id, copy, Bytes::new());
            } else if host.now_ms() >= arrived_ms + WAIT_MAX_MS {
                self.refuse(id, copy, Refusal::Unwritable);
            } else {
                self.settling.push(Settling { id, copy, batch, arrived_ms });
            }
        }
    }

    pub(super) fn answer_counted(&mut self, host: &impl Host) {
        for one in std::mem::take(&mut self.counting) {
            let (copies, acceptors) = self.replication.copies(one.batch);
            match copies >= acceptors.min(one.wanted.into()) || host.now_ms() >= one.until_ms {
                true => self.answer(one.id, one.copy, vec![copies as u8].into()),
                false => self.counting.push(one),
            }
        }
    }
}
