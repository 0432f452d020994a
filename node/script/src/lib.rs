//! The sandbox in which Kvasir runs the Lua scripts of `EVAL`.
//!
//! Scripts get the environment of Redis 7, on Luau, a descendant of Lua 5.1 that is designed for
//! untrusted code. An [`Engine`] does not handle keys or commands; its caller runs each
//! `redis.call`.

mod builder;
mod checkpoints;
mod compile;
mod digest;
mod engine;
mod json;
mod library;
mod meter;
mod msgpack;
mod number;
mod reply;
mod structs;

pub use compile::SOURCE_MAX_BYTES;
pub use digest::sha1_hex;
pub use engine::Engine;
pub use library::REDIS_VERSION;
pub use meter::Aborted;
pub use number::exact as format_double;
pub use reply::Reply;

#[cfg(test)]
mod tests;
