//! Whose connection it is, and what they may: `AUTH`, and the refusals in the words by which clients of Redis know them.

use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::access::Rights;
use kvasir_core::version::{Only, What};

use super::codec::Answer;
use super::command::Planned;
use super::run::bucket;
use crate::edge::access::refusal::{Reason, Refusal};
use crate::edge::access::{Access, Wish};
use crate::remote::{Known, Proof, Remote};

/// What clients send for a user where they were given a password alone.
const DEFAULT: &str = "default";

fn error(text: impl Into<String>) -> Answer {
    Answer::Error(text.into())
}

fn required() -> Answer {
    error("NOAUTH Authentication required.")
}

/// The client of one connection.
pub struct Caller {
    remote: Rc<Remote>,
    /// The token that it logged in with, as a header would have it.
    shown: Option<Vec<u8>>,
}

impl Caller {
    /// One that showed no token yet.
    pub fn new(remote: Rc<Remote>) -> Self {
        Self { remote, shown: None }
    }

    /// The same connection, whose client is to show its token anew.
    pub fn anew(&self) -> Self {
        Self::new(self.remote.clone())
    }

    /// `AUTH`: a token, whose user may be named beside it. Whoever fails stays who they were.
    ///
    /// # Errors
    /// `WRONGPASS`.
    pub fn log_in(
        &mut self,
        access: &Access,
        user: Option<&Bytes>,
        token: &[u8],
    ) -> Result<(), Answer> {
        let shown = [b"Bearer ", token].concat();
        let fits = |known: &Known| {
            let named = user.filter(|user| ***user != *DEFAULT.as_bytes());
            matches!(known.proof, Proof::Token | Proof::AdminToken)
                && named.is_none_or(|user| **user == *known.user.name.as_bytes())
        };
        let refusal = match access.who(Some(&shown), &self.remote) {
            Ok(known) if fits(&known) => {
                self.shown = Some(shown);
                return Ok(());
            }
            Ok(_) => Refusal::new(
                Reason::TokenRefused,
                "invalid username-password pair or user is disabled.",
                "",
            ),
            Err(refusal) => refusal,
        };
        let wish = Wish { route: "auth", bucket: b"", rights: Rights::NONE };
        access.tell(&refusal, (Some(&shown), &self.remote), wish);
        Err(match refusal.reason {
            Reason::TokenExposed => error(format!("WRONGPASS {refusal}")),
            _ => error("WRONGPASS invalid username-password pair or user is disabled."),
        })
    }

    /// Whether the client may send commands at all.
    ///
    /// # Errors
    /// `NOAUTH`.
    pub fn is_known(&self, access: &Access) -> Result<(), Answer> {
        if access.is_open() {
            return Ok(());
        }
        match access.who(self.shown.as_deref(), &self.remote) {
            Ok(known) if known.proof != Proof::Nothing || !known.user.grants.is_empty() => Ok(()),
            _ => Err(required()),
        }
    }

    /// Whether it may do something with a database.
    ///
    /// # Errors
    /// `NOAUTH`, `NOPERM`.
    pub fn may(
        &self,
        access: &Access,
        command: &'static str,
        (database, rights): (u8, Rights),
    ) -> Result<(), Answer> {
        let bucket = bucket(database);
        let wish = Wish { route: command, bucket: &bucket, rights };
        access.may(self.shown.as_deref(), &self.remote, wish).map_err(|refusal| {
            match refusal.reason {
                Reason::NotAllowed => error(format!(
                    "NOPERM this user has no permissions to run the '{command}' command: {refusal}"
                )),
                _ => required(),
            }
        })
    }

    /// Unlike a refusal by [`Self::may`], a no is neither counted nor logged.
    pub fn may_read(&self, access: &Access, database: u8) -> bool {
        access.shows(self.shown.as_deref(), &self.remote, &bucket(database))
    }

    /// The same for writing.
    pub fn may_write(&self, access: &Access, database: u8) -> bool {
        access.allows(self.shown.as_deref(), &self.remote, &bucket(database), Rights::WRITE)
    }

    /// `ACL WHOAMI`.
    pub fn name(&self, access: &Access) -> Answer {
        if access.is_open() {
            return Answer::text(DEFAULT);
        }
        let known = access.who(self.shown.as_deref(), &self.remote);
        known.map_or_else(|_| required(), |known| Answer::text(known.user.name.clone()))
    }
}

/// What a command on keys takes. One that tells of what was there before, or depends on it, reads as well.
pub fn rights(planned: &Planned) -> Rights {
    planned.steps.iter().fold(Rights::NONE, |all, (_, step)| {
        all | match step.what {
            What::Look | What::Parts(..) | What::Watch | What::Unchanged(_) => Rights::READ,
            What::Script(ref script) if !script.may_write => Rights::READ,
            _ if step.shows || step.only != Only::Always => Rights::READ | Rights::WRITE,
            _ => Rights::WRITE,
        }
    })
}
