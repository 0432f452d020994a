//! Tests of the store on a real directory.

#![allow(clippy::unwrap_used)]

mod fixture;
mod larger_than_memory;
mod threads;
