//! Parses, runs and answers Redis commands on keys. No I/O and no clock.
//!
//! A sender looks commands up with [`find`], and packs them with a [`RequestBuilder`]. The leader
//! decodes the [`Request`], loads its [keys](Request::keys), and runs it on a [`Keyspace`]. The
//! sender decodes the [`Outcome`], and passes its replies to the client as they are.
//!
//! A command is one function in the file of its subject, and one row in `table.rs`. The function
//! makes all its checks before its first change, so a command that fails changes nothing.

mod access;
mod call;
mod counters;
mod error;
mod introspection;
mod keys;
mod keyspace;
mod outcome;
mod reply;
mod request;
mod strings;
mod table;
mod ttl;
mod wire;

pub use access::KeyUse;
pub use call::{Limits, is_valid_key};
pub use error::Exceeded;
pub use keyspace::{Entry, Keyspace, Stamp};
pub use outcome::{MalformedOutcome, Outcome, Replies, Reply};
pub use request::{MalformedRequest, Request, RequestBuilder};
pub use table::{COMMANDS, Command, find};

#[cfg(test)]
mod tests;
