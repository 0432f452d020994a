//! What a node records to explain slow requests. All of it is bounded, in memory, and without values.

pub mod hot_keys;
pub mod slow_log;
pub mod waits;
