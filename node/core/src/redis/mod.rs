//! The Redis data types, on top of the records of [`crate::version`].

pub mod command;
pub mod excerpt;
pub(crate) mod expiry;
pub mod json;
pub mod key;
mod latest;
pub mod list;
pub mod number;
#[cfg(feature = "planted-bugs")]
pub mod planted;
pub mod resolve;
pub mod sorted_set;
mod timing;

pub use command::{CommandError, Condition, Expiry, KeyCommand, KeyOp, OpResult, Script};
pub use excerpt::LazySet;
pub use key::{KeyChange, KeyLimits, PendingEntry, RedisKey};
pub use resolve::RedisType;
pub use timing::WriteTiming;

#[cfg(test)]
pub(crate) mod tests;
