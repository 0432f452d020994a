//! How commands fail, and the error texts that several of them share.

use std::borrow::Cow;

use kvasir_core::limits::KEY_MAX_BYTES;

/// Why a request was stopped halfway. Its changes must be discarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// The reply exceeds its limit.
    Reply,
    /// The copied values exceed theirs.
    Copying,
    Work,
    /// A script has exceeded a limit of its own, which this error line names.
    Script(String),
    /// The request has to be repeated with the sources of its scripts.
    UnknownScript,
}

#[derive(Debug)]
pub(crate) enum CommandError {
    /// The command's reply is this error, and the request goes on. It may quote any bytes.
    Reply(Cow<'static, [u8]>),
    /// Ends the whole request.
    Stopped(Stopped),
}

pub(crate) type CommandResult<T = ()> = Result<T, CommandError>;

impl CommandError {
    pub const SYNTAX: Self = Self::new("ERR syntax error");
    pub const NOT_AN_INTEGER: Self = Self::new("ERR value is not an integer or out of range");
    pub const NOT_A_FLOAT: Self = Self::new("ERR value is not a valid float");
    pub const NO_SUCH_KEY: Self = Self::new("ERR no such key");
    pub const WRONG_TYPE: Self =
        Self::new("WRONGTYPE Operation against a key holding the wrong kind of value");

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

    pub fn damaged(key: &[u8]) -> Self {
        Self::formatted(format!(
            "ERR the key '{}' is damaged: a part of it was lost with its replicas. try: DEL, and \
             write it again",
            key.escape_ascii()
        ))
    }

    pub fn value_too_long(max_bytes: usize) -> Self {
        Self::formatted(format!(
            "ERR value exceeds the limit of {max_bytes} bytes (redis.value_max_bytes, at most \
             16 MiB). try: split it across several keys"
        ))
    }
}
