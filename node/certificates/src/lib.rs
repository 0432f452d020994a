//! X.509 certificates: a private CA that issues node and client certificates.
//!
//! Nothing here reads a file or the clock: PEM texts and times come as arguments. Only the keys are drawn from the
//! randomness of the operating system, which the cryptography insists on.
//!
//! ```
//! use std::time::SystemTime;
//! use kvasir_certificates::{Authority, Cluster, DAYS, Holder};
//!
//! let now = SystemTime::now();
//! let cluster: Cluster = "shop/demo".parse()?;
//! let authority = Authority::create(&cluster, now, 3_650 * DAYS)?;
//! let node = Holder::node(&cluster, ["demo-0.demo-peers.shop.svc", "10.0.0.7"])?;
//! let issued = authority.issue(&node, now, 90 * DAYS)?;
//! assert!(issued.certificate.starts_with("-----BEGIN CERTIFICATE-----"));
//! # Ok::<(), kvasir_certificates::Refusal>(())
//! ```

mod authority;
mod certificate;
mod error;
mod key;
mod subject;
mod text;

use std::time::Duration;

pub use authority::{Authority, Issued};
pub use certificate::{Certificate, date};
pub use error::Refusal;
pub use key::check_key;
pub use subject::{Cluster, Holder};
pub use text::pem_text;

/// One day. Lifetimes are counted in days: `90 * DAYS`.
pub const DAYS: Duration = Duration::from_secs(86_400);

#[cfg(test)]
mod tests;
