//! The load generator: bounded in clients, operations and time; writes a history for [`crate::check`].
//!
//! [`open`] sends requests at a rate whatever becomes of them, for figures of speed and overload; the rest is
//! for histories. [`plan`] decides what each client does next (pure, seeded), [`http`] and [`resp`] speak to a node over
//! any byte stream, [`run`] joins them and records what happened; [`redis`] says which commands a step takes, [`tally`] counts, [`patient`] which are
//! repeated. The same generator drives simulated nodes in virtual time and real processes on loopback.

pub mod http;
pub mod open;
pub mod patient;
pub mod plan;
pub mod redis;
pub mod resp;
pub mod run;
pub mod tally;

pub use http::{Dial, HttpClient, PatientDial, TcpDial};
pub use open::{Metrics, Rate, Volley};
pub use patient::Patient;
pub use plan::{Plan, Session, Step};
pub use resp::RedisClient;
pub use run::{
    Client, Clock, Recorder, drive, drive_at_home, drive_while, fill, settle, settle_patiently,
    write_calmly,
};
