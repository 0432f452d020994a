//! The rotation of a user's token.
//!
//! An application should never hold a token that a node rejects, so a token takes these steps:
//!
//! 1. It is stored as `next`, and its hash enters the user's status, from which [`super::access`]
//!    builds the access file.
//! 2. Once the serving nodes have its hash, it becomes `current` and enters the connection Secret.
//! 3. Once a successor is in the connection Secret, its overlap begins. At the end it is revoked.
//!
//! An overlap of 0 is for a leaked token. It is revoked before step 1, since step 2 waits for kubelets.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::access::{self, Replaced, Tokens};
use crate::crd::TokenSpec;

/// Most tokens that may be in their overlap when another rotation starts.
pub const REPLACED_MAX: usize = 8;

/// Where a user's next token comes from.
pub enum Source {
    /// Used when `spec.token.revision` rises.
    Generated(String),
    /// Used when it differs from the newest token.
    Supplied(String),
    /// The Secret of `spec.tokenFrom` cannot be used. The present tokens stay.
    Unusable,
}

/// What the spec asks of a user's tokens now.
pub struct Rotation {
    pub spec: TokenSpec,
    pub source: Source,
    pub now: Timestamp,
}

impl Rotation {
    /// The token that is to replace the newest one, if a rotation is due.
    pub fn due(&self, tokens: &Tokens) -> Option<&String> {
        let newest = tokens.next.as_ref().or(tokens.current.as_ref());
        match &self.source {
            Source::Generated(token) => {
                (newest.is_none() || self.spec.revision > tokens.revision).then_some(token)
            }
            Source::Supplied(token) => (newest != Some(token)).then_some(token),
            Source::Unusable => None,
        }
    }

    /// The tokens of a user without a token Secret. If that was lost, applications still use those
    /// with the `known` hashes, so this is a rotation.
    pub fn recover(&self, known: &[String]) -> Tokens {
        let newest = &known[known.len().saturating_sub(2 * REPLACED_MAX)..];
        let replaced = newest.iter().map(|hash| Replaced { hash: hash.clone(), since: None });
        let mut tokens = Tokens { replaced: replaced.collect(), ..Tokens::default() };
        self.begin(&mut tokens);
        tokens
    }

    pub fn overlap_end(&self, old: &Replaced) -> Option<Timestamp> {
        old.since.as_ref()?.0.checked_add(SignedDuration::from_secs(self.spec.overlap_seconds)).ok()
    }

    /// Removes the tokens that must no longer be valid. This waits for nothing.
    pub fn revoke(&self, tokens: &mut Tokens) {
        tokens.replaced.retain(|old| self.overlap_end(old).is_none_or(|end| end > self.now));
        if self.spec.overlap_seconds > 0 {
            return;
        }
        tokens.replaced.clear();
        if self.due(tokens).is_some() {
            (tokens.current, tokens.next) = (None, None);
        } else if tokens.next.is_some() {
            tokens.current = None;
        }
    }

    /// Takes the next step. `published` is in the connection Secret, and the serving nodes have the
    /// `accepted` hashes.
    pub fn advance(&self, tokens: &mut Tokens, published: Option<&String>, accepted: &[String]) {
        if published.is_some() && published == tokens.current.as_ref() {
            for old in &mut tokens.replaced {
                old.since.get_or_insert(Time(self.now));
            }
        }
        if let Some(next) = tokens.next.take_if(|next| accepted.contains(&access::hash(next))) {
            let old = tokens.current.replace(next);
            tokens
                .replaced
                .extend(old.map(|old| Replaced { hash: access::hash(&old), since: None }));
        } else if tokens.next.is_none() && tokens.replaced.len() < REPLACED_MAX {
            self.begin(tokens);
        }
        // A rollback lowers the revision and keeps the token. The next rise must rotate it again.
        if self.due(tokens).is_none() {
            tokens.revision = self.spec.revision;
        }
    }

    fn begin(&self, tokens: &mut Tokens) {
        let Some(token) = self.due(tokens) else { return };
        // A supplied token may return to an earlier value.
        tokens.replaced.retain(|old| old.hash != access::hash(token));
        (tokens.revision, tokens.next) = (self.spec.revision, Some(token.clone()));
    }
}
