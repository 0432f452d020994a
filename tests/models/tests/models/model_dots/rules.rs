//! The rule variants and the bounds of one search.
//!
//! A dot is an *actor* (a node and a *serial* number) plus a counter. A *row* is the dots of one
//! actor in a causal context. A *token* is the causal context that a client gets and passes back.

/// Selects the actor whose counter a coordinator increments for the next dot.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ActorChoice {
    /// Any actor in the stored causal context that appears to belong to this boot of the node.
    AnyOwnRow,
    HighestOwnRow,
    /// The actor that is stored with the record, if it is still valid.
    NamedByRecord,
}

/// Where the next serial is stored.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Serials {
    /// In memory, under a random tag per boot, so that a serial is never reused.
    FreshPerBoot,
    /// On the volume, which may be restored from an old snapshot.
    LeasedOnVolume,
}

/// Which incoming causal contexts a node rejects as invalid.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RejectRule {
    /// None. This shows which violations the choice of actor prevents by itself.
    Nothing,
    /// Those with a serial that the node never allocated, or with a counter for the record's active
    /// actor above the stored one.
    NeverAssigned,
    /// Those with a counter above the stored one for any of the node's actors, active or not.
    AboveOwnRecord,
}

/// What the token returned for a write covers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum TokenCovers {
    /// The client's context and the write's own dot.
    SeenAndOwnDot,
    /// The coordinator's whole causal context.
    CoordinatorContext,
}

/// Which siblings a write that repeats a value replaces, besides those that its client has seen.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Replaces {
    Nothing,
    /// The coordinator's siblings with the same value.
    SameValue,
    /// All of the coordinator's siblings, if one of them has the same value.
    All,
}

#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub actor_choice: ActorChoice,
    pub serials: Serials,
    pub reject: RejectRule,
    pub token_covers: TokenCovers,
    /// Whether the coordinator's local write joins the client's context into the stored one.
    pub joins_client_context: bool,
    /// Whether a node retires its actors when quarantining a corrupt file exposes an older version
    /// of the record. The real store never reads such a version.
    pub quarantine_retires_actors: bool,
    /// Whether reclaim keeps the rows of actors that their node may still use.
    pub keeps_own_rows: bool,
    pub replaces: Replaces,
}

impl Rules {
    pub const PRODUCTION: Rules = Rules {
        actor_choice: ActorChoice::NamedByRecord,
        serials: Serials::FreshPerBoot,
        reject: RejectRule::NeverAssigned,
        token_covers: TokenCovers::SeenAndOwnDot,
        joins_client_context: true,
        quarantine_retires_actors: true,
        keeps_own_rows: true,
        replaces: Replaces::SameValue,
    };
}

/// The maximum number of each kind of event on one path through the model.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub nodes: usize,
    pub writes: usize,
    pub tokens: usize,
    pub crashes: u8,
    pub restores: u8,
    pub regains: u8,
    pub quarantines: u8,
    pub erases: u8,
    pub folds: u8,
    pub fallback: bool,
    /// Whether later writes may repeat the value of the first write.
    pub repeats: bool,
}

impl Bounds {
    /// Three nodes, four writes, one token, no faults.
    pub const FAULT_FREE: Bounds = Bounds {
        nodes: 3,
        writes: 4,
        tokens: 1,
        crashes: 0,
        restores: 0,
        regains: 0,
        quarantines: 0,
        erases: 0,
        folds: 0,
        fallback: false,
        repeats: false,
    };
}
