//! Why a command failed. Clients repeat a command after `TRYAGAIN` but not after `UNKNOWN`, so the
//! failure keeps its type until it is known whether any part of the command was stored.

use super::codec::Answer;
use crate::coordinator::RequestError;
use crate::edge::admission::TurnedAway;
use crate::edge::http::buckets::SettingsError;

/// The failure of a command, or of one of its keys.
#[derive(Clone, Debug)]
pub(super) enum Failure {
    Request(RequestError),
    /// The port refused it with this reply, and stored nothing.
    Refused(Answer),
    /// Its turn never came, because those that were sent with it took too long.
    NotRun,
    /// It was run, but its reply was dropped.
    ReplyTooLarge {
        wrote: bool,
    },
}

impl Failure {
    pub fn may_be_stored(&self) -> bool {
        match self {
            Self::Request(error) => error.may_be_stored(),
            Self::ReplyTooLarge { wrote } => *wrote,
            Self::Refused(_) | Self::NotRun => false,
        }
    }

    /// The reply to a command of which another part was stored, as `stored` says.
    pub fn after(self, stored: &str) -> Answer {
        let cause = match self {
            Self::Request(error) => error.to_string(),
            Self::Refused(Answer::Error(reply)) => cause_of(&reply).to_string(),
            Self::Refused(_) => "it was refused".to_string(),
            Self::NotRun => NOT_RUN.to_string(),
            Self::ReplyTooLarge { .. } => TOO_LARGE.to_string(),
        };
        Answer::Error(format!("UNKNOWN {stored}: {cause}"))
    }
}

const NOTHING_STORED: &str = "nothing was stored: ";
const NOT_RUN: &str = "the commands before this one took too long";
const TOO_LARGE: &str =
    "the replies exceed the memory limit (http.answers_max_bytes). try: ask for less at a time";

/// A reply without its code, and without the claim that no longer holds.
fn cause_of(reply: &str) -> &str {
    let text = reply.split_once(' ').map_or(reply, |(_code, text)| text);
    text.strip_prefix(NOTHING_STORED).unwrap_or(text)
}

impl From<Failure> for Answer {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Request(error) => error.into(),
            Failure::Refused(reply) => reply,
            Failure::NotRun => Self::Error(format!("TRYAGAIN {NOTHING_STORED}{NOT_RUN}")),
            Failure::ReplyTooLarge { wrote: false } => Self::Error(format!("ERR {TOO_LARGE}")),
            Failure::ReplyTooLarge { wrote: true } => {
                Self::Error(format!("UNKNOWN the command was run, but {TOO_LARGE}"))
            }
        }
    }
}

impl From<TurnedAway> for Answer {
    fn from(turned_away: TurnedAway) -> Self {
        Self::Error(format!("TRYAGAIN {turned_away}"))
    }
}

impl From<SettingsError> for Answer {
    fn from(error: SettingsError) -> Self {
        Self::Error(match error {
            SettingsError::Restore(why) => format!("LOADING {why}"),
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

/// `TRYAGAIN` says that nothing was stored, and that a retry can succeed.
impl From<RequestError> for Answer {
    fn from(error: RequestError) -> Self {
        Self::Error(match &error {
            error if error.may_be_stored() => {
                format!("UNKNOWN the outcome is not known, the write may have been stored: {error}")
            }
            RequestError::DiskFull { .. } => format!("MISCONF {NOTHING_STORED}{error}"),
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
        let refused = Failure::Refused(SettingsError::NotFormed.into());
        for failure in [Failure::Request(RequestError::NotFormed), refused] {
            assert!(!failure.may_be_stored());
            let replies = [failure.clone().into(), failure.after("some keys were written")];
            let [Answer::Error(alone), Answer::Error(after)] = replies else { panic!("no errors") };
            assert!(alone.starts_with("TRYAGAIN nothing was stored"), "{alone}");
            assert!(after.starts_with("UNKNOWN some keys were written: "), "{after}");
            assert!(
                !after.contains("TRYAGAIN") && !after.contains("nothing was stored"),
                "{after}"
            );
        }
    }
}
