//! Parses, runs and answers Redis commands on keys. No I/O and no clock.
//!
//! A sender looks commands up with [`find`], and packs them with a [`RequestBuilder`]. The leader
//! decodes the [`Request`], loads its [keys](Request::keys), and runs it on a [`Keyspace`]. The
//! sender decodes the [`Outcome`], and passes its replies to the client as they are.
//!
//! A command is one function in the file of its subject, and one row in `table.rs`. The function
//! makes all its checks before its first change, so a command that fails changes nothing. For
//! that, it changes a `collection` as a draft, which it saves last.

mod access;
mod bit_fields;
mod bitmaps;
mod call;
mod collection;
mod combining;
mod counters;
mod data;
mod error;
mod hashes;
mod interest;
mod introspection;
mod keys;
mod keyspace;
mod lcs;
mod listings;
mod lists;
mod named;
mod outcome;
mod pops;
mod removal;
mod reply;
mod request;
mod scores;
mod scripts;
mod sets;
mod sort;
mod sorted_sets;
mod streams;
mod strings;
mod subcommands;
mod table;
mod trees;
mod ttl;
mod whole_keys;
mod wire;

pub use access::KeyUse;
pub use call::{Context, Limits, is_valid_key};
pub use error::Stopped;
pub use interest::{Awaited, Interest};
pub use keyspace::{Entry, Keyspace, Listed, Missing, Stamp};
pub use listings::{CURSOR_END, CURSOR_SHIFT, ScanStep};
pub use outcome::{MalformedOutcome, Outcome, Published, Replies, Reply};
pub use request::{MalformedRequest, Request, RequestBuilder, RunReport};
pub use scripts::Scripts;
pub use streams::reads::{stream_key_positions, with_pinned_ids};
pub use table::{COMMANDS, Command, find};
pub use trees::root_owner;
pub use whole_keys::WholeKey;

#[cfg(test)]
mod tests;
