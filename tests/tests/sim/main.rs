//! Runs complete nodes on one thread in virtual time, injects network, disk, clock and process
//! faults, and checks every invariant. All simulations share one test binary, because each binary
//! links the whole node. `cargo test --test sim chaos::` runs one file.

mod all_buckets;
mod anti_entropy;
mod atomic;
mod backup;
mod backup_sequences;
mod basic;
mod batching;
mod beyond_limits;
mod blocking_pops;
mod bucket_modes;
mod buckets;
mod chaos;
mod clear;
mod cloned_volume;
mod combined;
mod context_rows;
mod counts;
mod cut_off;
mod database;
mod datacenters;
mod deadlines;
mod disks;
mod documents;
mod expiry;
mod feature_level;
mod fences;
mod folding;
mod full_disks;
mod handover;
mod hinted_handoff;
mod ignored_headers;
mod kill_one;
mod large_collections;
mod last_write;
mod late_requests;
mod latency;
mod lifetimes;
mod lists;
mod movers;
mod moves;
mod named;
mod not_serving;
mod overload;
mod owners;
mod planted;
mod promises;
mod pubsub;
mod rate_limit;
mod read_repair;
mod reads;
mod rebuild;
mod reclaim;
mod redis;
mod redis_bounds;
mod redis_errors;
mod redis_limits;
mod redis_lists;
mod redis_order;
mod redis_sorted_sets;
mod relocate;
mod rename;
mod rename_races;
mod sequential;
mod shapes;
mod siblings;
mod slow_clock;
mod transactions;
mod ttl;
mod two_failures;
mod verdict;
mod watch;

/// The nodes' allocator. With the C library's, a simulation takes 25% more CPU time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
