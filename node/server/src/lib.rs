//! The Kvasir node.

pub mod background;
pub mod backpressure;
pub mod batcher;
pub mod cluster;
pub mod coordinator;
pub mod diagnosis;
pub mod edge;
pub mod faults;
mod migrate;
pub mod peer;
pub mod peer_service;
pub mod planted;
pub mod pubsub;
pub mod remote;
pub mod replica;
pub mod serve;
pub mod shard;
pub mod shared;
pub mod small_files;
mod socket;
pub mod suspension;
mod time_slice;
pub mod tls;
pub mod world;

pub use kvasir_config as config;
