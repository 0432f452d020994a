//! Rotates a user's token.
//!
//! An application should never hold a token that a node rejects, so a token takes these steps:
//!
//! 1. It is stored as `next`, and its hash enters the user's status, from which [`super::access`]
//!    builds the access file.
//! 2. Once the serving nodes have its hash, it becomes `current` and enters the connection Secret.
//! 3. Once its successor is in the connection Secret, it stays valid for an *overlap* period, and
//!    is then revoked.
//!
//! An overlap of 0 is meant for a leaked token. That token is revoked before its successor takes
//! step 1, because step 2 can take minutes.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::access::{self, ReplacedToken, UserTokens};
use crate::crd::TokenSpec;

/// No rotation starts while this many replaced tokens are still valid.
pub const REPLACED_MAX: usize = 8;

/// Where a user's next token comes from.
pub enum TokenSource {
    /// Used when `spec.token.revision` rises.
    Generated(String),
    /// Used when it differs from the newest token.
    Supplied(String),
    /// The Secret of `spec.tokenFrom` cannot be used. The current tokens stay valid.
    Unusable,
}

pub struct TokenRotation {
    pub spec: TokenSpec,
    pub source: TokenSource,
    pub now: Timestamp,
}

impl TokenRotation {
    /// Returns the token that replaces the newest one, if a rotation is due.
    pub fn due_token(&self, tokens: &UserTokens) -> Option<&String> {
        let newest = tokens.next.as_ref().or(tokens.current.as_ref());
        match &self.source {
            TokenSource::Generated(token) => {
                (newest.is_none() || self.spec.revision > tokens.revision).then_some(token)
            }
            TokenSource::Supplied(token) => (newest != Some(token)).then_some(token),
            TokenSource::Unusable => None,
        }
    }

    /// Returns the tokens of a user without a token Secret. If the Secret was lost, applications
    /// still use the old tokens, so their `known` hashes are kept as replaced tokens while a new
    /// one is issued.
    pub fn recover(&self, known: &[String]) -> UserTokens {
        let newest = &known[known.len().saturating_sub(2 * REPLACED_MAX)..];
        let replaced = newest.iter().map(|hash| ReplacedToken { hash: hash.clone(), since: None });
        let mut tokens = UserTokens { replaced: replaced.collect(), ..UserTokens::default() };
        self.begin(&mut tokens);
        tokens
    }

    pub fn overlap_end(&self, old: &ReplacedToken) -> Option<Timestamp> {
        old.since.as_ref()?.0.checked_add(SignedDuration::from_secs(self.spec.overlap_seconds)).ok()
    }

    /// Removes the tokens that must stop being valid, without waiting for the nodes.
    pub fn revoke(&self, tokens: &mut UserTokens) {
        tokens.replaced.retain(|old| self.overlap_end(old).is_none_or(|end| end > self.now));
        if self.spec.overlap_seconds > 0 {
            return;
        }
        tokens.replaced.clear();
        if self.due_token(tokens).is_some() {
            (tokens.current, tokens.next) = (None, None);
        } else if tokens.next.is_some() {
            tokens.current = None;
        }
    }

    /// Takes the next step, given the token in the connection Secret and the hashes that the
    /// serving nodes accept.
    pub fn advance(
        &self,
        tokens: &mut UserTokens,
        published: Option<&String>,
        accepted: &[String],
    ) {
        if published.is_some() && published == tokens.current.as_ref() {
            for old in &mut tokens.replaced {
                old.since.get_or_insert(Time(self.now));
            }
        }
        if let Some(next) = tokens.next.take_if(|next| accepted.contains(&access::hash(next))) {
            let old = tokens.current.replace(next);
            tokens
                .replaced
                .extend(old.map(|old| ReplacedToken { hash: access::hash(&old), since: None }));
        } else if tokens.next.is_none() && tokens.replaced.len() < REPLACED_MAX {
            self.begin(tokens);
        }
        // Follow a lowered revision (a rollback), so that the next increase rotates the token.
        if self.due_token(tokens).is_none() {
            tokens.revision = self.spec.revision;
        }
    }

    fn begin(&self, tokens: &mut UserTokens) {
        let Some(token) = self.due_token(tokens) else { return };
        // The user may supply a token that was replaced earlier, which must then not be revoked.
        tokens.replaced.retain(|old| old.hash != access::hash(token));
        (tokens.revision, tokens.next) = (self.spec.revision, Some(token.clone()));
    }
}
