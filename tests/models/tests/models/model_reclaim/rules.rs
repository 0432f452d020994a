//! The rule variants and the bounds of one search.
//!
//! A *holder* is an owner of the key. It *confirms* that it stores a dead record, and may erase the
//! record some generations after all holders have confirmed the same one.

use kvasir_core::reclaim::GenerationMargins;

/// The generation that a relay attaches to data that it reads from one holder and sends to another.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RelayGeneration {
    /// The relay's generation before the read.
    BeforeReading,
    /// The relay's generation at the time of sending.
    WhenSending,
}

/// The rules of a search. Every deviation from the production rules must cause a violation.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub margins: GenerationMargins,
    pub relay_generation: RelayGeneration,
    /// Whether reclaim assumes that a handoff may have been sent as late as the last generation in
    /// which the fallback node held its replica.
    pub counts_handoffs: bool,
    /// Whether the wait starts at the highest generation of the confirmations, or at the lowest.
    pub highest_confirmation: bool,
    /// Whether a record is synced before it is confirmed.
    pub syncs_before_confirming: bool,
    /// Whether a restart invalidates the holder's earlier confirmation.
    pub restart_voids_confirmation: bool,
    /// Whether a restarted holder confirms nothing until its generation has advanced.
    pub waits_after_restart: bool,
    /// Whether a member that is two generations behind discards its data and is rebuilt.
    pub rebuilds_when_behind: bool,
    /// Whether a relay rejects replies from too old a generation, as it does other replica data.
    pub rejects_old_replies: bool,
    /// Whether data is rejected from nodes that the cluster document does not list.
    pub rejects_unlisted: bool,
    /// Whether a record is erased only if it still equals the confirmed one.
    pub erases_only_if_unchanged: bool,
    /// Whether a member, to advance its generation, ignores the generations that peers reached
    /// under a newer cluster document than its own.
    pub advances_by_document: bool,
    /// Whether a joining member rejects data until it has a generation.
    pub joiner_waits: bool,
    /// Whether an erase needs the confirmations of all holders, rather than all but one.
    pub needs_all_holders: bool,
    /// Whether a holder confirms a row (see [`Bounds::folds`]) only if it has received that row.
    pub confirms_only_received_rows: bool,
}

impl Rules {
    pub const PRODUCTION: Rules = Rules {
        margins: GenerationMargins::RULE,
        relay_generation: RelayGeneration::BeforeReading,
        counts_handoffs: true,
        highest_confirmation: true,
        syncs_before_confirming: true,
        restart_voids_confirmation: true,
        waits_after_restart: true,
        rebuilds_when_behind: true,
        rejects_old_replies: true,
        rejects_unlisted: true,
        erases_only_if_unchanged: true,
        advances_by_document: true,
        joiner_waits: true,
        needs_all_holders: true,
        confirms_only_received_rows: true,
    };
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum InitialState {
    /// Nothing is written yet.
    Blank,
    /// The value was written and deleted. The holders' records vary, and the member that is no
    /// holder may be a generation ahead.
    Deleted,
    /// Like `Deleted`, with a message that carries the value still in flight.
    DeletedAndLate,
}

/// The maximum number of each kind of event on one path through the model.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub start: InitialState,
    /// Whether the value was overwritten instead of deleted. Reclaim then only prunes the value's
    /// dots (its *row*) from the causal contexts.
    pub folds: bool,
    pub holders: usize,
    /// The number of data messages that may be sent. They stay in flight forever, so they can
    /// arrive late, repeatedly and in any order.
    pub messages: usize,
    pub generations: u8,
    /// Confirmations happen up to this generation.
    pub confirm_until: u8,
    pub fallback: bool,
    pub relay: bool,
    /// Whether there is a third write, by a client with a causal context from before the delete.
    pub rewrite: bool,
    /// Whether disks lag behind memory.
    pub lagging_disks: bool,
    pub crashes: u8,
    pub restores: u8,
    pub quarantines: u8,
    /// Whether the member that is no holder leaves the cluster.
    pub leaves: bool,
    /// Whether the member that is no holder joins the cluster.
    pub joins: bool,
}

impl Bounds {
    /// Two holders and one other member, with one message and no faults.
    pub const FAULT_FREE: Bounds = Bounds {
        start: InitialState::Deleted,
        folds: false,
        holders: 2,
        messages: 1,
        generations: 6,
        confirm_until: 2,
        fallback: false,
        relay: false,
        rewrite: false,
        lagging_disks: false,
        crashes: 0,
        restores: 0,
        quarantines: 0,
        leaves: false,
        joins: false,
    };
}
