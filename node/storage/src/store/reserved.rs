//! Runs reads on reader threads, with memory reserved before a large block is loaded.
//!
//! A read starts with a small limit on its blocks. If it meets a larger one, it stops, reserves that
//! much ([`crate::read_memory`]) and starts over. The memory stays reserved until the caller takes
//! the result, so results cannot pile up either. A caller with several tickets must therefore wait
//! for all of them at once.

use super::engine::Engine;
use crate::error::ReadError;
use crate::maintenance::Lane;
use crate::options::READ_AHEAD_BYTES;
use crate::read_memory::ReadPermit;
use crate::table::ReadMode;
use crate::ticket::{Completer, Ticket};
use std::sync::Arc;

/// How the memory of a read follows from the size of its blocks.
#[derive(Clone, Copy)]
pub(super) struct ReadCost {
    /// Blocks up to this size need no reservation.
    free_bytes: usize,
    /// How many blocks it usually holds at once.
    blocks: usize,
    /// A larger block fails the read.
    max_bytes: usize,
}

impl ReadCost {
    pub const LOOKUP: Self = Self::lookup_up_to(usize::MAX);
    /// A scan holds one block of each table that it merges.
    pub const SCAN: Self = Self { free_bytes: READ_AHEAD_BYTES, blocks: 4, max_bytes: usize::MAX };

    pub const fn lookup_up_to(max_bytes: usize) -> Self {
        Self { free_bytes: 16 << 10, blocks: 1, max_bytes }
    }
}

/// Work that begins with a read, which can be repeated.
pub(super) trait ReadJob: Send + 'static {
    type Found;

    fn read(&self, engine: &Engine, mode: ReadMode) -> Result<Self::Found, ReadError>;

    fn finish(
        self,
        engine: &Arc<Engine>,
        found: Result<Self::Found, ReadError>,
        permit: Option<ReadPermit>,
    );
}

/// A read whose result goes to a ticket.
struct TicketRead<T, F>(Completer<Result<T, ReadError>>, F);

impl<T: Send + 'static, F> ReadJob for TicketRead<T, F>
where
    F: Fn(&Engine, ReadMode) -> Result<T, ReadError> + Send + 'static,
{
    type Found = T;

    /// Reads whose callers have given up would otherwise delay those that came later.
    fn read(&self, engine: &Engine, mode: ReadMode) -> Result<T, ReadError> {
        if self.0.is_awaited() { (self.1)(engine, mode) } else { Err(ReadError::Abandoned) }
    }

    fn finish(self, _: &Arc<Engine>, found: Result<T, ReadError>, permit: Option<ReadPermit>) {
        self.0.complete_holding(found, permit);
    }
}

impl Engine {
    /// Fails with `Overloaded` if too many reads are waiting.
    pub(super) fn read_on_reader<T: Send + 'static>(
        self: &Arc<Self>,
        cost: ReadCost,
        read: impl Fn(&Self, ReadMode) -> Result<T, ReadError> + Send + 'static,
    ) -> Ticket<Result<T, ReadError>> {
        let (ticket, completer) = Ticket::pair();
        let run = move |engine: &Arc<Self>, job| engine.run_read(job, cost, cost.free_bytes, None);
        if let Err(job) = self.submit_read(TicketRead(completer, read), run) {
            job.finish(self, Err(ReadError::Overloaded), None);
        }
        ticket
    }

    /// Runs a job on this reader thread, or on another once there is memory for it.
    pub(super) fn run_lookup(self: &Arc<Self>, job: impl ReadJob) {
        self.run_read(job, ReadCost::LOOKUP, ReadCost::LOOKUP.free_bytes, None);
    }

    /// `permit` covers blocks of `block_bytes`.
    fn run_read(
        self: &Arc<Self>,
        job: impl ReadJob,
        cost: ReadCost,
        block_bytes: usize,
        permit: Option<ReadPermit>,
    ) {
        let is_alone = permit.as_ref().is_some_and(ReadPermit::is_exclusive);
        let limit = if is_alone { cost.max_bytes } else { block_bytes.min(cost.max_bytes) };
        let block_bytes = match job.read(self, ReadMode::UpTo(limit)) {
            Err(ReadError::OverLimit { bytes }) if bytes <= cost.max_bytes => {
                bytes.next_power_of_two()
            }
            found => return job.finish(self, self.inspect_read_result(found), permit),
        };
        let (bytes, has_had_turn) = (block_bytes.saturating_mul(cost.blocks), permit.is_some());
        drop(permit);
        if let Some(permit) = self.read_memory.try_reserve(bytes) {
            self.run_read(job, cost, block_bytes, Some(permit));
        } else if self.read_memory.usage().1 >= self.options.waiting_reads_max {
            job.finish(self, Err(ReadError::Overloaded), None);
        } else {
            self.submit_reserved((bytes, has_had_turn), move |engine, permit| {
                engine.run_read(job, cost, block_bytes, Some(permit));
            });
        }
    }

    /// Runs `work` on `bytes` that its caller holds in memory. It goes ahead of the waiting reads,
    /// which would bring more.
    pub(super) fn compute<T: Send + 'static>(
        self: &Arc<Self>,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Ticket<Result<T, ReadError>> {
        let (ticket, completer) = Ticket::pair();
        let refused = self.submit_read(completer, move |engine, completer| {
            if bytes <= READ_AHEAD_BYTES {
                completer.complete(Ok(work()));
            } else if engine.read_memory.usage().1 >= engine.options.waiting_reads_max {
                completer.complete(Err(ReadError::Overloaded));
            } else {
                engine.submit_reserved((bytes, true), move |_, permit| {
                    if completer.is_awaited() {
                        completer.complete_holding(Ok(work()), Some(permit));
                    }
                });
            }
        });
        if let Err(completer) = refused {
            completer.complete(Err(ReadError::Overloaded));
        }
        ticket
    }

    fn submit_reserved(
        self: &Arc<Self>,
        request: (usize, bool),
        run: impl FnOnce(&Arc<Self>, ReadPermit) + Send + 'static,
    ) {
        let engine = Arc::downgrade(self);
        self.read_memory.reserve_then(request, move |permit| {
            if let Some(engine) = engine.upgrade() {
                engine.submit(Lane::Read, move |engine| run(engine, permit));
            }
        });
    }
}
