//! Checkers for the protocol models in `tests/`, and for the histories of simulations.

pub mod explore;
pub mod linearizability;
pub mod random;
