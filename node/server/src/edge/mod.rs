//! The client-facing layer: listeners ([`accept`]), access control ([`access`]), admission control
//! ([`admission`]), and the protocols, which decode requests and encode responses.

pub mod accept;
pub mod access;
pub mod admin;
pub mod admission;
pub mod bounds;
pub mod buckets;
pub mod budget;
pub mod connection_migration;
pub mod drain;
pub mod history;
pub mod http;
pub mod redis;
pub mod settings;
pub mod stats;
