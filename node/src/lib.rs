//! The Kvasir node.

pub mod answers;
pub mod cluster;
pub mod coordinator;
pub mod edge;
pub mod faults;
pub mod peer;
pub mod planted;
pub mod pressure;
pub mod remote;
pub mod replica;
pub mod seam;
pub mod serve;
pub mod shared;
pub mod small_files;
mod socket;
pub mod tls;
pub mod upkeep;

pub use kvasir_config as config;
