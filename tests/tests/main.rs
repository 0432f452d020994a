//! The tests that link the whole node. They share one executable, so that it is linked once.

mod charts;
mod fuzz;
mod sim;

/// The nodes' allocator. With the C library's, a simulation takes 25% more CPU time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
