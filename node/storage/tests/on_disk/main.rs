//! Tests of the store on a real directory. `larger_than_memory.rs` is an executable of its own,
//! because it measures the memory of its process.

#![allow(clippy::unwrap_used)]

mod fixture;
mod threads;
