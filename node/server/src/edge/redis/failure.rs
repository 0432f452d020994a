//! Command failures. Clients may retry after `TRYAGAIN` (nothing was stored) but not after
//! `UNKNOWN`. A failure becomes a reply only once it is known whether any part of the command was
//! stored.

use super::codec::RedisReply;
use crate::coordinator::{RequestError, TransferError};
use crate::edge::admission::Rejected;
use crate::edge::buckets::SettingsError;
use crate::suspension::Overdue;

/// The failure of a command, or of one of its keys.
#[derive(Clone, Debug)]
pub(super) enum CommandFailure {
    Request(RequestError),
    /// Rejected by the port with this reply; nothing was stored.
    Rejected(RedisReply),
    /// Never started, because earlier commands of the pipeline took too long.
    NotRun,
    /// Of the keys that a transaction links, only some were stored. Holds the cause.
    Unfinished(String),
    /// The command ran, but its reply was dropped.
    ReplyTooLarge {
        wrote: bool,
    },
}

impl CommandFailure {
    pub fn may_be_stored(&self) -> bool {
        match self {
            Self::Request(error) => error.may_be_stored(),
            Self::ReplyTooLarge { wrote } => *wrote,
            Self::Unfinished(_) => true,
            Self::Rejected(_) | Self::NotRun => false,
        }
    }

    /// Returns the `UNKNOWN` reply for a command that was partly stored, as `stored` describes.
    pub fn after_partial_write(self, stored: &str) -> RedisReply {
        let cause = match self {
            Self::Request(error) => error.to_string(),
            Self::Rejected(RedisReply::Error(reply)) => cause_of(&reply).to_string(),
            Self::Rejected(_) => "it was refused".to_string(),
            Self::Unfinished(cause) => cause,
            Self::NotRun => NOT_RUN.to_string(),
            Self::ReplyTooLarge { .. } => TOO_LARGE.to_string(),
        };
        RedisReply::Error(format!("UNKNOWN {stored}: {cause}"))
    }
}

const NOTHING_STORED: &str = "nothing was stored: ";
const NOT_RUN: &str = "the commands before this one took too long";
const TOO_LARGE: &str =
    "the replies exceed the memory limit (http.answers_max_bytes). try: ask for less at a time";

/// Strips the error code and the "nothing was stored" prefix from a reply.
fn cause_of(reply: &str) -> &str {
    let text = reply.split_once(' ').map_or(reply, |(_code, text)| text);
    text.strip_prefix(NOTHING_STORED).unwrap_or(text)
}

impl From<CommandFailure> for RedisReply {
    fn from(failure: CommandFailure) -> Self {
        match failure {
            CommandFailure::Request(error) => error.into(),
            CommandFailure::Rejected(reply) => reply,
            CommandFailure::Unfinished(_) => {
                failure.after_partial_write("only some keys of a RENAME, COPY or pop were written")
            }
            CommandFailure::NotRun => Self::Error(format!("TRYAGAIN {NOTHING_STORED}{NOT_RUN}")),
            CommandFailure::ReplyTooLarge { wrote: false } => {
                Self::Error(format!("ERR {TOO_LARGE}"))
            }
            CommandFailure::ReplyTooLarge { wrote: true } => {
                Self::Error(format!("UNKNOWN the command was run, but {TOO_LARGE}"))
            }
        }
    }
}

impl From<TransferError> for CommandFailure {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::Request(error) => Self::Request(error),
            TransferError::Unfinished(cause) => Self::Unfinished(cause.to_string()),
            other => Self::Rejected(RedisReply::Error(format!("TRYAGAIN {NOTHING_STORED}{other}"))),
        }
    }
}

impl From<Rejected> for RedisReply {
    fn from(rejected: Rejected) -> Self {
        Self::Error(format!("TRYAGAIN {rejected}"))
    }
}

impl From<Overdue> for RedisReply {
    fn from(overdue: Overdue) -> Self {
        Self::Error(format!("TRYAGAIN {NOTHING_STORED}{overdue}"))
    }
}

impl From<SettingsError> for RedisReply {
    fn from(error: SettingsError) -> Self {
        Self::Error(match error {
            SettingsError::Restore(reason) => format!("LOADING {reason}"),
            SettingsError::Refused(_)
            | SettingsError::HasKeys { .. }
            | SettingsError::Illegal { .. }
            | SettingsError::Internal(_) => {
                format!("ERR the database's bucket cannot be used: {error}")
            }
            _ => format!("TRYAGAIN {NOTHING_STORED}{error}"),
        })
    }
}

/// `TRYAGAIN` means that nothing was stored and that a retry can succeed.
impl From<RequestError> for RedisReply {
    fn from(error: RequestError) -> Self {
        Self::Error(match &error {
            error if error.may_be_stored() => {
                format!("UNKNOWN the outcome is not known, the write may have been stored: {error}")
            }
            RequestError::DiskFull { .. } => {
                format!("MISCONF {NOTHING_STORED}{error}. try: delete keys, or clear the bucket")
            }
            RequestError::Level(_)
            | RequestError::TooManySiblings { .. }
            | RequestError::BadValue { .. }
            | RequestError::BadToken { .. }
            | RequestError::BadCursor { .. }
            | RequestError::ConditionFailed { .. } => format!("ERR {error}"),
            _ => format!("TRYAGAIN {NOTHING_STORED}{error}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_after_a_write_never_says_that_nothing_was_stored() {
        let refused = CommandFailure::Rejected(SettingsError::NotFormed.into());
        for failure in [CommandFailure::Request(RequestError::NotFormed), refused] {
            assert!(!failure.may_be_stored());
            let replies =
                [failure.clone().into(), failure.after_partial_write("some keys were written")];
            let [RedisReply::Error(alone), RedisReply::Error(after)] = replies else {
                panic!("no errors")
            };
            assert!(alone.starts_with("TRYAGAIN nothing was stored"), "{alone}");
            assert!(after.starts_with("UNKNOWN some keys were written: "), "{after}");
            assert!(
                !after.contains("TRYAGAIN") && !after.contains("nothing was stored"),
                "{after}"
            );
        }
    }
}
