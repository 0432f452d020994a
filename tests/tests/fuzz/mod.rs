//! Fuzzes every parser of external input: peer frames, context tokens, HTTP requests, Redis
//! commands, cursors, batches, configuration, the cluster document, and the commit log after a
//! crash.

mod config;
mod document;
mod frames;
mod http;
mod list;
mod log_recovery;
mod redis;
mod token;
