//! Authentication by the tokens and client certificates in the access file, or by the token in
//! `admin.token_file`, which has every permission.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use kvasir_core::access::token::Token;
use kvasir_core::access::{Rules, User};
use kvasir_core::admin_api::AccessStatus;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::failures::Failures;
use super::refusal::{Reason, Refusal};
use crate::remote::{Known, Proof, Remote};

/// What a node knows of its users.
pub struct Proofs {
    /// Those of the access file; none: there is no such file.
    rules: Option<Mutex<Arc<Rules>>>,
    allow_plain: bool,
    admin: Arc<User>,
    admin_hash: Mutex<Option<[u8; 32]>>,
    /// Rises with each change of what is above.
    number: AtomicU64,
    is_stale: AtomicBool,
}

/// What the log calls somebody of whom nothing is known.
const NOBODY: &str = "-";

/// The token in an `Authorization` header.
pub fn bearer(header: &[u8]) -> Option<&str> {
    let scheme = header.get(..7)?;
    let token = scheme.eq_ignore_ascii_case(b"bearer ").then(|| &header[7..])?;
    std::str::from_utf8(token).ok()
}

/// Whose token somebody says that it is.
pub fn claimed(shown: Option<&[u8]>) -> &str {
    let token = shown.and_then(bearer).and_then(Token::read);
    token.map_or(NOBODY, |token| token.user)
}

/// What an address is told that showed too much that was wrong.
pub fn slowed() -> Refusal {
    let detail = "this address sent too many invalid tokens within one second";
    let hint = "wait a second, and check for other clients at this address that use an old token";
    Refusal::new(Reason::TooManyRefused, detail, hint)
}

impl Proofs {
    /// Without an admin token yet.
    pub fn new(rules: Option<Rules>, allow_plain: bool) -> Self {
        Self {
            rules: rules.map(|rules| Mutex::new(Arc::new(rules))),
            allow_plain,
            admin: Arc::new(User::almighty("admin")),
            admin_hash: Mutex::default(),
            number: AtomicU64::new(0),
            is_stale: AtomicBool::new(false),
        }
    }

    /// Whether there is no access file.
    pub fn is_open(&self) -> bool {
        self.rules.is_none()
    }

    /// Takes this admin token from now on, without surrounding blanks; after an empty one there is none. True when it is
    /// another than before.
    pub fn replace_admin_token(&self, token: &str) -> bool {
        let token = token.trim();
        let hash = (!token.is_empty()).then(|| Sha256::digest(token).into());
        let mut held = self.admin_hash.lock().unwrap_or_else(PoisonError::into_inner);
        let changed = std::mem::replace(&mut *held, hash) != hash;
        self.number.fetch_add(u64::from(changed), Ordering::Release);
        changed
    }

    /// Takes these rules from now on, in the place of those of an access file.
    pub fn replace_rules(&self, new: Rules) {
        if let Some(rules) = &self.rules {
            *rules.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
            self.number.fetch_add(1, Ordering::Release);
        }
    }

    /// Says whether the access file has become one that cannot be used.
    pub fn set_stale(&self, is_stale: bool) {
        self.is_stale.store(is_stale, Ordering::Relaxed);
    }

    /// Whether the rules in force are older than their file.
    pub fn is_stale(&self) -> bool {
        self.is_stale.load(Ordering::Relaxed)
    }

    /// The rules in effect, for `GET /v1/status`.
    pub fn status(&self) -> AccessStatus {
        let rules = self.rules();
        AccessStatus {
            file: (!self.is_open()).then(|| rules.fingerprint().to_owned()),
            anonymous: self.is_open() || rules.anonymous().reaches_data(),
            reload_failed: self.is_stale(),
        }
    }

    fn rules(&self) -> Arc<Rules> {
        let held = self.rules.as_ref();
        let rules = held.map(|rules| rules.lock().unwrap_or_else(PoisonError::into_inner).clone());
        rules.unwrap_or_default()
    }

    /// Whoever shows nothing.
    pub fn anonymous(&self) -> Arc<User> {
        self.rules().anonymous().clone()
    }

    /// Whether there is an admin token.
    pub fn has_admin_token(&self) -> bool {
        self.admin_hash.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Whoever has the admin token, if this is it.
    pub fn admin(&self, token: &str) -> Option<Known> {
        let shown: [u8; 32] = Sha256::digest(token).into();
        let held = *self.admin_hash.lock().unwrap_or_else(PoisonError::into_inner);
        let is_it: bool = held?.ct_eq(&shown).into();
        let (user, proof) = (self.admin.clone(), Proof::AdminToken);
        is_it.then_some(Known { user, proof, shown: None, rules: 0 })
    }

    /// Who asks, by what they show now. What was found out last stays with the connection: another request that shows the
    /// same under the same rules costs a comparison.
    ///
    /// # Errors
    /// A token of the access file that is wrong, or came where others can read it.
    pub fn who(
        &self,
        shown: Option<&[u8]>,
        remote: &Remote,
        failures: &Failures,
    ) -> Result<Arc<Known>, Refusal> {
        let rules = self.number.load(Ordering::Acquire);
        if let Some(known) = &*remote.known.borrow()
            && known.rules == rules
            && known.shown.as_deref() == shown
        {
            return Ok(known.clone());
        }
        let (user, proof) = self.prove(shown, remote, failures)?;
        let known = Arc::new(Known { user, proof, shown: shown.map(<[u8]>::to_vec), rules });
        *remote.known.borrow_mut() = (proof != Proof::Unseen).then(|| known.clone());
        Ok(known)
    }

    fn prove(
        &self,
        shown: Option<&[u8]>,
        remote: &Remote,
        failures: &Failures,
    ) -> Result<(Arc<User>, Proof), Refusal> {
        let rules = self.rules();
        // Another scheme is for somebody on the way, such as a proxy with passwords of its own.
        let Some(text) = shown.and_then(bearer) else {
            let certified = rules.of_certificate(remote.names());
            let nobody = (rules.anonymous(), Proof::Nothing);
            let (user, proof) = certified.map_or(nobody, |user| (user, Proof::Certificate));
            return Ok((user.clone(), proof));
        };
        let Some(token) = Token::read(text) else {
            // The admin token may be a word that can be guessed, so it is not even looked at where somebody guesses.
            if failures.is_slowed(&remote.address) {
                return Ok((rules.anonymous().clone(), Proof::Unseen));
            }
            let nobody = || (rules.anonymous().clone(), Proof::Unknown);
            return Ok(self.admin(text).map_or_else(nobody, |known| (known.user, known.proof)));
        };
        if !self.allow_plain && !remote.is_encrypted() && !remote.is_here() {
            let detail = "the token was sent from another machine over a plaintext connection and may \
                 have been intercepted";
            let hint = "use TLS and a new token, or set access.allow_plain on the nodes";
            return Err(Refusal::new(Reason::TokenExposed, detail, hint));
        }
        if let Some(user) = rules.of_token(token) {
            return Ok((user.clone(), Proof::Token));
        }
        if failures.is_slowed(&remote.address) {
            return Err(slowed());
        }
        let detail = format!("the token does not belong to user {}", token.user);
        let hint = "use a token whose hash is in this node's access file";
        Err(Refusal::new(Reason::TokenRefused, detail, hint))
    }
}
