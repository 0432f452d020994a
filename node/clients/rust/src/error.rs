//! The errors of [`Client`](crate::Client).

use std::fmt;

use crate::failover::{NoResponse, OWNERS_UNREACHABLE, Problem, Reply, is_transient};

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error of an application's merge or change function.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// No node served the request before the deadline, or repeating it would not be safe.
    Unavailable,
    /// A read, listing or delete reached too few owners, so it is unknown whether a key exists.
    NoOwner,
    /// `if_match` or `if_absent` did not hold, or an update lost to others. Nothing was written.
    ConditionFailed,
    /// The key has several concurrent values, and no merge function was given.
    Conflict,
    /// The lock was not acquired.
    Lock,
    /// The lock ended before its holder released it.
    LockLost,
    /// The application's merge or change function failed. Nothing was written.
    Application,
    /// The configuration or the request is invalid or not allowed, or the node has no space for it.
    Other,
}

/// A failed request.
#[derive(Debug)]
pub struct Error {
    kind: ErrorKind,
    message: String,
    code: Option<String>,
    may_be_stored: bool,
    source: Option<BoxError>,
}

impl Error {
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The error code of the HTTP API, if a node sent one.
    pub fn code(&self) -> Option<&str> {
        self.code.as_deref()
    }

    /// Whether the write may take effect despite this error.
    pub fn may_be_stored(&self) -> bool {
        self.may_be_stored
    }

    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), code: None, may_be_stored: false, source: None }
    }

    pub(crate) fn other(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Other, message)
    }

    pub(crate) fn application(source: BoxError) -> Self {
        let error = Self::new(ErrorKind::Application, "the merge or change function failed");
        Self { source: Some(source), ..error }
    }

    pub(crate) fn no_owner() -> Self {
        let message = "too few owners responded, so keys may exist: try again when nodes are back";
        Self::new(ErrorKind::NoOwner, message)
    }

    pub(crate) fn with_message(self, message: &str) -> Self {
        Self { message: message.to_owned(), ..self }
    }

    pub(crate) fn with_may_be_stored(self, may_be_stored: bool) -> Self {
        Self { may_be_stored, ..self }
    }

    pub(crate) fn from_problem(status: u16, problem: Problem, earlier_may_be_stored: bool) -> Self {
        let kind = match status {
            412 => ErrorKind::ConditionFailed,
            _ if problem.code == OWNERS_UNREACHABLE => ErrorKind::NoOwner,
            _ if is_transient(status) => ErrorKind::Unavailable,
            _ => ErrorKind::Other,
        };
        let Problem { code, detail, hint, may_be_stored } = problem;
        let own_hint = "Try again, or allow more time with with_attempt_timeout and with_timeout";
        let hint = if code == "deadline" { Some(own_hint.to_owned()) } else { hint };
        let hint = hint.map(|hint| format!(". {}", hint.trim_end_matches('.'))).unwrap_or_default();
        let message = format!("{code}: {detail}{hint}");
        let may_be_stored = earlier_may_be_stored || may_be_stored == Some(true);
        Self { kind, message, code: Some(code), may_be_stored, source: None }
    }

    /// Converts a response that the request does not expect.
    pub(crate) fn from_reply(reply: &Reply) -> Self {
        let Reply { status, server, may_be_stored, .. } = reply;
        if let Some(problem) = reply.problem().filter(|_| *status >= 400) {
            return Self::from_problem(*status, problem, *may_be_stored);
        }
        let kind = if is_transient(*status) { ErrorKind::Unavailable } else { ErrorKind::Other };
        let message = format!("status {status} from {server}, which is not Kvasir's client port");
        Self::new(kind, message).with_may_be_stored(*may_be_stored)
    }

    pub(crate) fn from_no_response(failure: &NoResponse, is_write: bool) -> Self {
        let error = match failure.tls_error {
            Some(_) => Self::other(format!("{failure}; check KVASIR_CA")),
            None => Self::new(ErrorKind::Unavailable, failure.to_string()),
        };
        error.with_may_be_stored(is_write && failure.was_sent)
    }

    /// Whether the same request may succeed later.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::NoOwner)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = if self.may_be_stored { "; the write may be stored" } else { "" };
        write!(out, "{}{outcome}", self.message)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&**self.source.as_ref()?)
    }
}
