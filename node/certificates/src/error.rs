//! Errors from issuing or parsing certificates.

/// An error from issuing or parsing a certificate, with a suggested fix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}; try: {remedy}")]
pub struct CertificateError {
    /// The problem, without a trailing full stop.
    pub cause: String,
    pub remedy: String,
}

impl CertificateError {
    pub(crate) fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause: cause.into(), remedy: remedy.into() }
    }
}
