//! How commands fail, and the error texts that several of them share.

use std::borrow::Cow;

use kvasir_core::limits::KEY_MAX_BYTES;

/// The limit at which a request was stopped halfway. Its changes must be discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exceeded {
    #[error("the reply exceeds its limit")]
    Reply,
    #[error("the copied values exceed their limit")]
    Copying,
}

#[derive(Debug)]
pub(crate) enum CommandError {
    /// The command's reply is this error, and the request goes on. It may quote any bytes.
    Reply(Cow<'static, [u8]>),
    /// Ends the whole request.
    Exceeded(Exceeded),
}

pub(crate) type CommandResult<T = ()> = Result<T, CommandError>;

impl CommandError {
    pub const SYNTAX: Self = Self::new("ERR syntax error");
    pub const NOT_AN_INTEGER: Self = Self::new("ERR value is not an integer or out of range");

    pub const fn new(text: &'static str) -> Self {
        Self::Reply(Cow::Borrowed(text.as_bytes()))
    }

    pub fn formatted(text: String) -> Self {
        Self::Reply(text.into_bytes().into())
    }

    /// Quotes an argument up to its first zero byte, as Redis does.
    pub fn quoting(before: &str, argument: &[u8], after: &str) -> Self {
        let argument = argument.split(|byte| *byte == 0).next().unwrap_or_default();
        Self::Reply([before.as_bytes(), argument, after.as_bytes()].concat().into())
    }

    pub fn wrong_arity(command: &str) -> Self {
        Self::formatted(format!("ERR wrong number of arguments for '{command}' command"))
    }

    pub fn invalid_key() -> Self {
        Self::formatted(format!("ERR a key must be 1 to {KEY_MAX_BYTES} bytes"))
    }

    pub fn value_too_long(max_bytes: usize) -> Self {
        Self::formatted(format!(
            "ERR value exceeds the limit of {max_bytes} bytes (redis.value_max_bytes, at most \
             16 MiB). try: split it across several keys"
        ))
    }
}
