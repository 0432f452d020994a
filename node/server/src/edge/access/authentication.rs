//! Authentication by the tokens and client certificates in the access file, or by the token in
//! `admin.token_file`, which has every permission.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use kvasir_admin_api::AccessStatus;
use kvasir_core::access::token::Token;
use kvasir_core::access::{AccessRules, User};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::failures::Failures;
use super::refusal::{AccessDenied, DenialReason};
use crate::remote::{AuthMethod, Authentication, RemoteClient};

pub struct Authenticator {
    rules: Option<Mutex<Arc<AccessRules>>>,
    allow_plain: bool,
    admin: Arc<User>,
    admin_hash: Mutex<Option<[u8; 32]>>,
    /// Incremented whenever the rules or the admin token change.
    version: AtomicU64,
    is_stale: AtomicBool,
}

/// The user name in the log for an unidentified caller.
const UNKNOWN_USER: &str = "-";

/// The token in an `Authorization` header.
pub fn bearer(header: &[u8]) -> Option<&str> {
    let scheme = header.get(..7)?;
    let token = scheme.eq_ignore_ascii_case(b"bearer ").then(|| &header[7..])?;
    std::str::from_utf8(token).ok()
}

/// Returns the user that a token claims to belong to, without verifying it.
pub fn claimed_user(credentials: Option<&[u8]>) -> &str {
    let token = credentials.and_then(bearer).and_then(Token::parse);
    token.map_or(UNKNOWN_USER, |token| token.user)
}

pub fn rate_limited() -> AccessDenied {
    let detail = "this address sent too many invalid tokens within one second";
    let hint = "wait a second, and check for other clients at this address that use an old token";
    AccessDenied::new(DenialReason::TooManyRefused, detail, hint)
}

impl Authenticator {
    pub fn new(rules: Option<AccessRules>, allow_plain: bool) -> Self {
        Self {
            rules: rules.map(|rules| Mutex::new(Arc::new(rules))),
            allow_plain,
            admin: Arc::new(User::superuser("admin")),
            admin_hash: Mutex::default(),
            version: AtomicU64::new(0),
            is_stale: AtomicBool::new(false),
        }
    }

    /// Whether there is no access file.
    pub fn is_open(&self) -> bool {
        self.rules.is_none()
    }

    /// Sets the admin token, trimming whitespace. An empty token removes it. Returns whether it
    /// changed.
    pub fn replace_admin_token(&self, token: &str) -> bool {
        let token = token.trim();
        let hash = (!token.is_empty()).then(|| Sha256::digest(token).into());
        let mut current = self.admin_hash.lock().unwrap_or_else(PoisonError::into_inner);
        let changed = std::mem::replace(&mut *current, hash) != hash;
        self.version.fetch_add(u64::from(changed), Ordering::Release);
        changed
    }

    /// Replaces the rules. Does nothing if the node has no access file.
    pub fn replace_rules(&self, new: AccessRules) {
        if let Some(rules) = &self.rules {
            *rules.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Records whether the latest reload of the access file failed.
    pub fn set_stale(&self, is_stale: bool) {
        self.is_stale.store(is_stale, Ordering::Relaxed);
    }

    pub fn is_stale(&self) -> bool {
        self.is_stale.load(Ordering::Relaxed)
    }

    /// The rules in effect, for `GET /v1/status`.
    pub fn status(&self) -> AccessStatus {
        let rules = self.rules();
        AccessStatus {
            file: (!self.is_open()).then(|| rules.fingerprint().to_owned()),
            anonymous: self.is_open() || rules.anonymous().has_data_access(),
            reload_failed: self.is_stale(),
        }
    }

    fn rules(&self) -> Arc<AccessRules> {
        let current = self.rules.as_ref();
        let rules =
            current.map(|rules| rules.lock().unwrap_or_else(PoisonError::into_inner).clone());
        rules.unwrap_or_default()
    }

    /// Returns the user for requests without credentials.
    pub fn anonymous(&self) -> Arc<User> {
        self.rules().anonymous().clone()
    }

    pub fn has_admin_token(&self) -> bool {
        self.admin_hash.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    pub fn admin(&self, token: &str) -> Option<Authentication> {
        let token_hash: [u8; 32] = Sha256::digest(token).into();
        let current = *self.admin_hash.lock().unwrap_or_else(PoisonError::into_inner);
        let is_match: bool = current?.ct_eq(&token_hash).into();
        let (user, method) = (self.admin.clone(), AuthMethod::AdminToken);
        is_match.then_some(Authentication { user, method, credential: None, rules_version: 0 })
    }

    /// Authenticates the caller. The result is cached on the connection, so another request with
    /// the same credentials under the same rules costs one comparison. Fails if a user's token is
    /// wrong or was sent in plaintext from another machine.
    pub fn authenticate(
        &self,
        credentials: Option<&[u8]>,
        remote: &RemoteClient,
        failures: &Failures,
    ) -> Result<Arc<Authentication>, AccessDenied> {
        let rules_version = self.version.load(Ordering::Acquire);
        if let Some(identity) = &*remote.authentication.borrow()
            && identity.rules_version == rules_version
            && identity.credential.as_deref() == credentials
        {
            return Ok(identity.clone());
        }
        let (user, method) = self.verify(credentials, remote, failures)?;
        let identity = Arc::new(Authentication {
            user,
            method,
            credential: credentials.map(<[u8]>::to_vec),
            rules_version,
        });
        *remote.authentication.borrow_mut() =
            (method != AuthMethod::Throttled).then(|| identity.clone());
        Ok(identity)
    }

    fn verify(
        &self,
        credentials: Option<&[u8]>,
        remote: &RemoteClient,
        failures: &Failures,
    ) -> Result<(Arc<User>, AuthMethod), AccessDenied> {
        let rules = self.rules();
        // Ignore other schemes, which are meant for a proxy with its own passwords, for example.
        let Some(text) = credentials.and_then(bearer) else {
            let certified = rules.user_for_certificate(remote.names());
            let anonymous = (rules.anonymous(), AuthMethod::Anonymous);
            let (user, method) =
                certified.map_or(anonymous, |user| (user, AuthMethod::Certificate));
            return Ok((user.clone(), method));
        };
        let Some(token) = Token::parse(text) else {
            // The admin token may be guessable, so it is not checked for a rate-limited address.
            if failures.is_rate_limited(&remote.address) {
                return Ok((rules.anonymous().clone(), AuthMethod::Throttled));
            }
            let anonymous = || (rules.anonymous().clone(), AuthMethod::Unknown);
            return Ok(self
                .admin(text)
                .map_or_else(anonymous, |identity| (identity.user, identity.method)));
        };
        if !self.allow_plain && !remote.is_encrypted() && !remote.is_loopback() {
            let detail = "the token was sent from another machine over a plaintext connection and may \
                 have been intercepted";
            let hint = "use TLS and a new token, or set access.allow_plain on the nodes";
            return Err(AccessDenied::new(DenialReason::TokenExposed, detail, hint));
        }
        if let Some(user) = rules.user_for_token(token) {
            return Ok((user.clone(), AuthMethod::Token));
        }
        if failures.is_rate_limited(&remote.address) {
            return Err(rate_limited());
        }
        let detail = format!("the token does not belong to user {}", token.user);
        let hint = "use a token whose hash is in this node's access file";
        Err(AccessDenied::new(DenialReason::TokenRefused, detail, hint))
    }
}
