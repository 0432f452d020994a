//! Errors from issuing or parsing certificates.

/// Why something cannot be issued or read, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}; try: {remedy}")]
pub struct Refusal {
    /// What is wrong, without a full stop.
    pub cause: String,
    /// What to do next.
    pub remedy: String,
}

impl Refusal {
    /// A refusal with this cause and way out.
    pub(crate) fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause: cause.into(), remedy: remedy.into() }
    }
}
