//! Whole nodes in one thread and in virtual time, under faults of networks, disks, clocks and processes, judged by
//! every rule. One program for all of it, since each links the whole node: `cargo test --test sim
//! chaos::` runs one file.

mod all_buckets;
mod anti_entropy;
mod atomic;
mod backup;
mod backup_sequences;
mod batching;
mod beyond_limits;
mod bucket_modes;
mod buckets;
mod chaos;
mod clear;
mod combined;
mod counts;
mod database;
mod datacenters;
mod deadlines;
mod disks;
mod documents;
mod expiry;
mod full_disks;
mod handover;
mod hinted_handoff;
mod ignored_headers;
mod kill_one;
mod last_write;
mod lifetimes;
mod lists;
mod main_job;
mod movers;
mod moves;
mod named;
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
mod redis_order;
mod relocate;
mod rename;
mod rename_races;
mod rows;
mod siblings;
mod slow_clock;
mod ttl;
mod twins;
mod unfit;
mod verdict;
mod watch;

/// The allocator that nodes run with: with that of the C library a simulation takes a quarter more processor time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
