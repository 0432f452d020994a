//! What a connection from outside the cluster meets: sockets ([`accept`]), who may do what ([`access`]), whether there is
//! room for it ([`admission`]), and the protocols, which turn bytes into requests and outcomes into bytes.

pub mod accept;
pub mod access;
pub mod admin;
pub mod admission;
pub mod bounds;
pub mod http;
pub mod redis;
pub mod settings;
