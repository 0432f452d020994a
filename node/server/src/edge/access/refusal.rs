//! Access denials, which each port encodes in its own protocol.

use kvasir_admin_api::Problem;
use kvasir_admin_api::problem::code;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DenialReason {
    /// The request has no credentials.
    TokenRequired,
    /// The credentials are invalid.
    TokenRefused,
    /// A token was sent over a connection that others can read.
    TokenExposed,
    /// The address sent too many invalid tokens within a second.
    TooManyRefused,
    /// The authenticated user lacks the permission.
    NotAllowed,
    /// A cross-site browser request.
    ForeignPage,
}

impl DenialReason {
    pub const ALL: [Self; 6] = [
        Self::TokenRequired,
        Self::TokenRefused,
        Self::TokenExposed,
        Self::TooManyRefused,
        Self::NotAllowed,
        Self::ForeignPage,
    ];

    /// The error code, which is also the metric label.
    pub fn name(self) -> &'static str {
        match self {
            Self::TokenRequired => code::TOKEN_REQUIRED,
            Self::TokenRefused => code::TOKEN_REFUSED,
            Self::TokenExposed => code::TOKEN_EXPOSED,
            Self::TooManyRefused => code::TOO_MANY_REFUSED,
            Self::NotAllowed => code::NOT_ALLOWED,
            Self::ForeignPage => code::FOREIGN_PAGE,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{detail}. try: {hint}")]
pub struct AccessDenied {
    pub reason: DenialReason,
    pub detail: String,
    pub hint: String,
    /// The missing right and the bucket, if the denial concerns one.
    pub missing: Option<Box<(String, String)>>,
}

impl AccessDenied {
    pub fn new(reason: DenialReason, detail: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { reason, detail: detail.into(), hint: hint.into(), missing: None }
    }

    /// Converts to the admin port's error format.
    pub fn into_problem(self) -> Box<Problem> {
        Box::new(Problem::new(self.reason.name(), self.detail).hint(self.hint))
    }
}
