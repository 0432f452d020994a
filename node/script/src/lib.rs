//! The sandbox in which Kvasir runs the Lua scripts of `EVAL`.
//!
//! Scripts see what Redis 7 gives them, on Luau, a descendant of Lua 5.1 that is made for untrusted code. An
//! [`Engine`] knows nothing of keys or commands: its caller runs each `redis.call`.

mod checkpoints;
mod compile;
mod digest;
mod engine;
mod json;
mod library;
mod meter;
mod number;
mod reply;

pub use compile::SOURCE_MAX_BYTES;
pub use digest::sha1_hex;
pub use engine::Engine;
pub use library::REDIS_VERSION;
pub use meter::Aborted;
pub use reply::Reply;

#[cfg(test)]
mod tests;
