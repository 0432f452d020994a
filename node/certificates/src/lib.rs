//! X.509 certificates: a private CA that issues node and client certificates.
//!
//! This crate reads neither files nor the clock: callers pass in PEM text and the time. Its only
//! outside input is the operating system's random number generator, for keys and signatures.
//!
//! ```
//! use std::time::SystemTime;
//! use kvasir_certificates::{Authority, Cluster, CertificateSubject, DAYS};
//!
//! let now = SystemTime::now();
//! let cluster: Cluster = "shop/demo".parse()?;
//! let authority = Authority::create(&cluster, now, 3_650 * DAYS)?;
//! let node = CertificateSubject::node(&cluster, ["demo-0.demo-peers.shop.svc", "10.0.0.7"])?;
//! let issued = authority.issue(&node, now, 90 * DAYS)?;
//! assert!(issued.certificate.starts_with("-----BEGIN CERTIFICATE-----"));
//! # Ok::<(), kvasir_certificates::CertificateError>(())
//! ```

mod authority;
mod certificate;
mod error;
mod key;
mod subject;
mod text;

use std::time::Duration;

pub use authority::{Authority, IssuedCertificate};
pub use certificate::{Certificate, format_rfc3339};
pub use error::CertificateError;
pub use key::check_key;
pub use subject::{CertificateSubject, Cluster};
pub use text::pem_text;

/// One day. Lifetimes are counted in days: `90 * DAYS`.
pub const DAYS: Duration = Duration::from_secs(86_400);

#[cfg(test)]
mod tests;
