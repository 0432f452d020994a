//! Consistency levels and durability, and the syntax of request targets.

use std::fmt::{self, Write as _};
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// Dots are escaped too, since a proxy could resolve `..` as a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// A consistency level: how many replicas must respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    One,
    Quorum,
    All,
    LocalOne,
    LocalQuorum,
    EachQuorum,
    Count(u32),
}

impl fmt::Display for Level {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::One => "one",
            Self::Quorum => "quorum",
            Self::All => "all",
            Self::LocalOne => "local_one",
            Self::LocalQuorum => "local_quorum",
            Self::EachQuorum => "each_quorum",
            Self::Count(count) => return write!(out, "{count}"),
        })
    }
}

/// How far a write must have got before a replica acknowledges it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    Memory,
    Periodic,
    Group,
    Each,
}

impl fmt::Display for Durability {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Memory => "memory",
            Self::Periodic => "periodic",
            Self::Group => "group",
            Self::Each => "each",
        })
    }
}

/// The options of a client that apply to writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WriteOptions {
    pub w: Option<Level>,
    pub sloppy: Option<bool>,
    pub durability: Option<Durability>,
}

impl WriteOptions {
    /// Whether `other` has every option that is set here.
    pub fn are_within(self, other: Self) -> bool {
        other
            == Self {
                w: self.w.or(other.w),
                sloppy: self.sloppy.or(other.sloppy),
                durability: self.durability.or(other.durability),
            }
    }
}

pub(crate) fn format_duration(duration: Duration) -> String {
    format!("{}ms", duration.as_millis().max(1))
}

pub(crate) fn escape(bytes: &[u8]) -> impl fmt::Display {
    percent_encode(bytes, ESCAPED)
}

/// The path and query of a request.
pub(crate) struct Target(pub String);

impl Target {
    pub fn key(bucket: &str, key: &[u8]) -> Self {
        Self(format!("/v1/kv/{}/{}", escape(bucket.as_bytes()), escape(key)))
    }

    /// Adds a parameter if it has a value, which must be escaped already.
    pub fn with(mut self, name: &str, value: Option<impl fmt::Display>) -> Self {
        if let Some(value) = value {
            let separator = if self.0.contains('?') { '&' } else { '?' };
            let _ = write!(self.0, "{separator}{name}={value}");
        }
        self
    }
}
