//! Authentication and authorization of Redis connections, with the error messages that Redis
//! clients recognize.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use kvasir_core::access::Rights;

use super::codec::RedisReply;
use super::command::CommandPlan;
use super::run::bucket;
use crate::edge::access::refusal::{AccessDenied, DenialReason};
use crate::edge::access::{Access, AccessRequest};
use crate::remote::{AuthMethod, Authentication, RemoteClient};

/// The user name that clients send when configured with only a password.
const DEFAULT_USER: &str = "default";

fn error(text: impl Into<String>) -> RedisReply {
    RedisReply::Error(text.into())
}

fn auth_required() -> RedisReply {
    error("NOAUTH Authentication required.")
}

/// The authentication state of one connection.
pub struct ClientAuth {
    remote: Rc<RemoteClient>,
    /// The token from `AUTH`, formatted as an `Authorization` header value.
    pub(super) credential: Option<Vec<u8>>,
}

impl ClientAuth {
    pub fn new(remote: Rc<RemoteClient>) -> Self {
        Self { remote, credential: None }
    }

    pub fn logged_out(&self) -> Self {
        Self::new(self.remote.clone())
    }

    /// Handles `AUTH` with a token and an optional user name. On failure, returns `WRONGPASS` and
    /// keeps the previous identity.
    pub fn log_in(
        &mut self,
        access: &Access,
        user: Option<&Bytes>,
        token: &[u8],
    ) -> Result<(), RedisReply> {
        let credential = [b"Bearer ", token].concat();
        let matches_user = |identity: &Authentication| {
            let named = user.filter(|user| ***user != *DEFAULT_USER.as_bytes());
            matches!(identity.method, AuthMethod::Token | AuthMethod::AdminToken)
                && named.is_none_or(|user| **user == *identity.user.name.as_bytes())
        };
        let denial = match access.authenticate(Some(&credential), &self.remote) {
            Ok(identity) if matches_user(&identity) => {
                self.credential = Some(credential);
                return Ok(());
            }
            Ok(_) => AccessDenied::new(
                DenialReason::TokenRefused,
                "invalid username-password pair or user is disabled.",
                "",
            ),
            Err(denial) => denial,
        };
        let access_request = AccessRequest { route: "auth", bucket: b"", rights: Rights::NONE };
        access.record_denial(&denial, (Some(&credential), &self.remote), access_request);
        Err(match denial.reason {
            DenialReason::TokenExposed => error(format!("WRONGPASS {denial}")),
            _ => error("WRONGPASS invalid username-password pair or user is disabled."),
        })
    }

    /// Fails with `NOAUTH` unless the client may send commands at all.
    pub fn check_authenticated(&self, access: &Access) -> Result<(), RedisReply> {
        if access.is_open() {
            return Ok(());
        }
        match access.authenticate(self.credential.as_deref(), &self.remote) {
            Ok(identity)
                if identity.method != AuthMethod::Anonymous || !identity.user.grants.is_empty() =>
            {
                Ok(())
            }
            _ => Err(auth_required()),
        }
    }

    /// Checks the client's rights on a database. Fails with `NOAUTH` or `NOPERM`.
    pub fn authorize(
        &self,
        access: &Access,
        command: &'static str,
        (database, rights): (u8, Rights),
    ) -> Result<(), RedisReply> {
        let bucket = bucket(database);
        let access_request = AccessRequest { route: command, bucket: &bucket, rights };
        access.authorize(self.credential.as_deref(), &self.remote, access_request).map_err(
            |denial| match denial.reason {
                DenialReason::NotAllowed => error(format!(
                    "NOPERM this user has no permissions to run the '{command}' command: {denial}"
                )),
                _ => auth_required(),
            },
        )
    }

    /// Checks the read right. Unlike [`Self::authorize`], does not count or log a denial.
    pub fn may_read(&self, access: &Access, database: u8) -> bool {
        access.can_read(self.credential.as_deref(), &self.remote, &bucket(database))
    }

    /// Like [`Self::may_read`], for the write right.
    pub fn may_write(&self, access: &Access, database: u8) -> bool {
        self.may(access, &bucket(database), Rights::WRITE)
    }

    /// Like [`Self::may_read`], for any rights on any bucket.
    pub fn may(&self, access: &Access, bucket: &[u8], rights: Rights) -> bool {
        access.allows(self.credential.as_deref(), &self.remote, bucket, rights)
    }

    pub fn address(&self) -> &str {
        &self.remote.address
    }

    pub fn identity(&self, access: &Access) -> Option<Arc<Authentication>> {
        access.authenticate(self.credential.as_deref(), &self.remote).ok()
    }

    /// Handles `ACL WHOAMI`.
    pub fn whoami(&self, access: &Access) -> RedisReply {
        if access.is_open() {
            return RedisReply::text(DEFAULT_USER);
        }
        self.identity(access)
            .map_or_else(auth_required, |one| RedisReply::text(one.user.name.clone()))
    }
}

pub fn required_rights(planned: &CommandPlan) -> Rights {
    planned.steps.iter().fold(Rights::NONE, |all, (_, step)| all | step.properties().rights)
}
