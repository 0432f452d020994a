//! The Redis data types, on top of the records of [`crate::version`].
//!
//! ```text
//! record ─► resolve, index ─► RedisKey ─► commands ─► results
//!                                 └─────► KeyChange ─► a write
//! ```
//!
//! - Commands: [`command`] defines them, [`properties`] describes their rights, consistency and
//!   cost, and [`result`] is what they return.
//! - Reading a record: [`resolve`] finds its type and TTL by the rules of `expiry`, and `index` puts
//!   its elements into a `table`. `scan` pages through that.
//! - Running: [`key`] holds a `value`, and passes each operation to `string`, `hash`, `set`,
//!   [`sorted_set`] or [`list`]. Three of those share `elements`, and numbers share `cell`.
//! - Writing: `change` turns what the commands did into entries, and `timing` dates them.
//! - Other protocols: `latest` presents a key as one value, and [`json`] encodes a collection.
//!   [`stream`] is the form in which a whole stream travels.

mod cell;
mod change;
pub mod command;
mod elements;
mod execution;
pub(crate) mod expiry;
mod hash;
mod index;
mod index_range;
pub mod json;
mod json_text;
pub mod key;
mod latest;
pub mod list;
pub mod number;
mod outline;
pub mod pop;
pub mod properties;
pub mod resolve;
pub mod result;
mod scan;
mod score;
mod set;
pub mod sorted_set;
pub mod stream;
mod string;
mod table;
mod timing;
mod value;

pub use change::{KeyChange, PendingEntry};
pub use command::{Condition, Expiry, KeyCommand, KeyOp, Script};
pub use execution::{ELEMENT_OVERHEAD_BYTES, KeyLimits};
pub use index::IndexCache;
pub use index_range::IndexRange;
pub use key::RedisKey;
pub use resolve::RedisType;
pub use result::{CommandError, OpResult, Output};
pub use score::{NotANumber, Score};
pub use timing::WriteTiming;

#[cfg(test)]
pub(crate) mod tests;
