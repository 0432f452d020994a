//! The client for Kvasir, a leaderless key-value store.
//!
//! [`Client`] handles causal contexts, failover and retries. `docs/application.md` has a shopping
//! cart, a lock and a watch.
//!
//! ```no_run
//! # async fn example() -> kvasir_client::Result<()> {
//! let client = kvasir_client::Client::from_env()?;
//! let entry = client.get("settings", "theme").await?;
//! if entry.value()?.is_none() {
//!     client.put("settings", "theme", "dark").context(entry.context).await?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! The command line and the operator also use the layers below it: [`failover`] across servers,
//! and [`Connections`] to one.

mod address;
mod batch;
mod client;
mod config;
mod connections;
mod entry;
mod error;
pub mod failover;
mod lock;
mod options;
mod pinned;
mod server_certificate;
mod settings;
mod stream;
mod tls;
mod tls_error;
mod update;
mod verifier;
mod write;

pub use address::ServerAddress;
pub use batch::BatchItem;
pub use bytes::Bytes;
pub use client::Client;
pub use config::{Config, Token};
pub use connections::{Connections, Dial, SendError, Tcp};
pub use entry::{Entry, Value, WriteResult};
pub use error::{BoxError, Error, ErrorKind, Result};
pub use lock::{Lock, LockOptions};
pub use options::{Durability, Level};
pub use server_certificate::shown_certificates;
pub use stream::Results;
pub use tls::{Stream, Tls, TlsConfigError, Wire};
pub use tls_error::TlsHandshakeError;
pub use update::Update;
pub use write::{Delete, Put};
