//! The load generator. It is bounded in clients, operations and time, and records a history for
//! [`crate::check`]. The same code drives simulated nodes in virtual time and real processes on
//! loopback.
//!
//! - [`plan`] decides each client's next step. It is pure and seeded.
//! - [`http`] and [`resp`] talk to a node over any byte stream.
//! - [`run`] executes the steps and records the history.
//! - [`redis`] maps steps to Redis commands, and [`tally`] checks counters and Redis sets.
//! - [`retry`] retries failed steps.
//! - [`open_loop`] sends requests at a fixed rate, to measure speed and overload. It records no
//!   history.

pub mod counters;
pub mod http;
pub mod open_loop;
pub mod plan;
pub mod redis;
pub mod resp;
pub mod retry;
pub mod run;
pub mod tally;

pub use http::{Dial, HttpClient, RetryingDial, TcpDial};
pub use open_loop::{Metrics, Rate, Workload};
pub use plan::{Plan, Session, Step};
pub use resp::RedisClient;
pub use retry::RetryingClient;
pub use run::{
    Client, Clock, Recorder, drive, drive_sticky, drive_while, fill, read_and_write_all,
    read_final_state, read_final_state_with_retries,
};
