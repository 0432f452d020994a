//! Kvasir's protocols and data types as pure logic, without I/O.
//!
//! Every module is a function of its inputs and of the time it is given: no sockets, no files, no
//! clock, no ambient randomness, no async runtime (this crate's `Cargo.toml` proves it). The same
//! code therefore runs in a node, in the simulation and in a unit test of three lines.
//!
//! Reading order: names ([`id`]) and bounds ([`limits`]) first, then what is stored under a key
//! ([`version`]) and how it changes atomically ([`atomic`]), where it is stored ([`ring`]) and how all members agree on that ([`consensus`]),
//! who is alive ([`gossip`]), how many answers are enough ([`quorum`]), which keys a bucket has
//! ([`list`]) and how many ([`usage`]), how replicas that differ find and repair it ([`merkle`]), when a tombstone may go
//! ([`reclaim`]), how much work a node takes on ([`flow`]), what operators say to nodes
//! ([`admin_api`]), and who may do what ([`access`]). [`explore`] searches small models of the protocols for broken promises,
//! and [`linearizability`] checks histories.

pub mod date;
pub mod id;
pub mod limits;
pub mod version;

pub mod atomic;

pub mod ring;

pub mod consensus;

pub mod gossip;

pub mod hinted_handoff;

pub mod quorum;

pub mod list;

pub mod usage;

pub mod merkle;

pub mod reclaim;

pub mod flow;

pub mod admin_api;

pub mod access;

pub mod explore;

pub mod linearizability;
