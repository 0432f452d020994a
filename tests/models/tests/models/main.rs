//! The models of all protocols, in one test program. They run the code of the pure crates.

#![allow(clippy::unwrap_used)] // a failed call fails the test

mod model_atomic;
mod model_ballots;
mod model_dots;
mod model_eras;
mod model_expiry;
mod model_fold;
mod model_hinted_handoff;
mod model_journal;
mod model_lww;
mod model_moves;
mod model_reclaim;
mod model_resize;
mod model_ttl;

/// Searches spend much of their time allocating states.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
