//! Encodes causal contexts as tokens for clients, and decodes the tokens that they send back.
//!
//! A key's context has a *row* (version vector entry) for each counter and each node that
//! incremented it, so a hash of counters outgrows any header. Such a context is *abbreviated* to
//! the rows of its siblings. That is a subset, so a write with it never replaces an unseen value,
//! and it still replaces the values that were read. Increments need no row, because a write over
//! them reads a quorum ([`super::overwrite`]).
//!
//! An abbreviated token also has a synthetic row with a digest of the whole context, so that it
//! changes whenever the context does, which a watcher relies on. As a row, it needs no new token
//! format, and reclaim prunes it like any obsolete row.

use kvasir_core::version::{Actor, Context, Dot, SiblingSet, SortedMap, Token};

use crate::coordinator::request::error::RequestError;
use crate::coordinator::worker::plan::Plan;

/// Longer tokens are abbreviated. Some proxies allow only 4 KiB for all headers of a response.
const TOKEN_BYTES: usize = 2 * 1024;
/// The minimum size of a row in a token.
const ROW_MIN_BYTES: usize = 10;
/// The most rows of an abbreviated token in a last-write-wins bucket. They fit in [`TOKEN_BYTES`].
const LAST_WRITE_ROWS: usize = 32;
/// The row limit in a bucket with siblings, where a write must cover each. They fit in a header.
const SIBLING_ROWS: usize = 1_000;
/// Marks the digest row. Ordinary serials never get this high, and atomic ones are higher.
const DIGEST_SERIAL: u64 = (1 << 47) - 1;

impl Plan {
    /// Decodes a client's token into its causal context, or fails with [`RequestError::BadToken`].
    pub fn context(&self, token: Option<&str>) -> Result<Context, RequestError> {
        let Some(token) = token else { return Ok(Context::new()) };
        let cluster = self.formed.ring.document().cluster_id;
        Token::decode(&self.formed.token_key, cluster, self.key.hash(), token)
            .map(without_digest)
            .map_err(|error| RequestError::BadToken { reason: error.to_string() })
    }

    /// The token for a read of `set`; none if nothing was ever written.
    pub fn read_token(&self, set: &SiblingSet) -> Option<String> {
        let siblings = set.siblings().keys().copied();
        (!set.context().is_empty()).then(|| self.token(set.context(), siblings))
    }

    /// The token for `context`. If it has to be abbreviated, it still covers the `kept` dots.
    pub fn token(&self, context: &Context, kept: impl IntoIterator<Item = Dot>) -> String {
        let rows = context.vector().len() + context.runs().len();
        let full = (rows * ROW_MIN_BYTES <= TOKEN_BYTES).then(|| self.exact_token(context));
        full.flatten().filter(|token| token.len() <= TOKEN_BYTES).unwrap_or_else(|| {
            let rows = if self.last_write_wins() { LAST_WRITE_ROWS } else { SIBLING_ROWS };
            self.exact_token(&abbreviate(context, kept, rows)).expect("so few rows always fit")
        })
    }

    /// The token that covers exactly `context`, unless it is too long for a header.
    pub fn exact_token(&self, context: &Context) -> Option<String> {
        let cluster = self.formed.ring.document().cluster_id;
        Token::encode(&self.formed.token_key, cluster, self.key.hash(), context).ok()
    }
}

/// At most `rows` rows of `context` that cover `kept`, and the digest row.
fn abbreviate(context: &Context, kept: impl IntoIterator<Item = Dot>, rows: usize) -> Context {
    let (mut abbreviated, mut rows_left) = (Context::new(), rows);
    for dot in kept {
        if rows_left == 0 {
            break;
        } else if abbreviated.covers(&dot) {
            continue;
        }
        match context.contiguous(&dot.actor) {
            last if dot.count <= last => abbreviated.insert_run(dot.actor.dot(1), last),
            _ => abbreviated.insert(dot),
        }
        rows_left -= 1;
    }
    let full = SiblingSet::from_parts(context.clone(), SortedMap::new()).unwrap_or_default();
    let tag = full.digest().0.first_chunk().copied().map_or(0, u64::from_be_bytes);
    abbreviated.insert(Actor { tag, serial: DIGEST_SERIAL }.dot(1));
    abbreviated
}

fn without_digest(context: Context) -> Context {
    if context.vector().all(|(actor, _)| actor.serial != DIGEST_SERIAL) {
        return context;
    }
    let rows = context.vector().filter(|(actor, _)| actor.serial != DIGEST_SERIAL);
    let mut real = Context::new();
    for (first, last) in rows.map(|(actor, last)| (actor.dot(1), last)).chain(context.runs()) {
        real.insert_run(first, last);
    }
    real
}

#[cfg(test)]
mod tests {
    use kvasir_core::id::ClusterId;
    use kvasir_core::version::TokenKey;

    use super::*;

    /// Dots with the longest encoding, each after a gap.
    fn longest(count: u64) -> Vec<Dot> {
        (0..count).map(|tag| Actor { tag, serial: u64::MAX }.dot(u64::MAX - 1)).collect()
    }

    #[test]
    fn abbreviated_token_fits_with_the_largest_rows() {
        let dots = longest(5_000);
        let context = Context::from_iter(dots.iter().copied());
        let length = |rows| {
            let abbreviated = abbreviate(&context, dots.iter().copied(), rows);
            Token::encode(&TokenKey::new([1; 32]), ClusterId::nil(), 1, &abbreviated)
                .map(|t| t.len())
        };
        assert!(length(LAST_WRITE_ROWS).unwrap() <= TOKEN_BYTES);
        assert!(length(SIBLING_ROWS).is_ok());
    }

    #[test]
    fn abbreviated_context_covers_its_siblings_and_nothing_unseen() {
        let actor = |tag| Actor { tag, serial: 0 };
        let mut context = Context::from_iter((0..500).map(|tag| actor(tag).dot(1)));
        context.insert(actor(7).dot(2));
        context.insert(actor(8).dot(5));
        let kept = [actor(7).dot(1), actor(8).dot(5)];
        let abbreviated = abbreviate(&context, kept, SIBLING_ROWS);
        let seen = without_digest(abbreviated.clone());
        assert!(context.includes(&seen) && kept.iter().all(|dot| seen.covers(dot)));
        assert!(!seen.covers(&actor(8).dot(4)) && seen.rows().count() == 2);
        context.insert(actor(400).dot(2));
        assert_ne!(abbreviate(&context, kept, SIBLING_ROWS), abbreviated, "the digest has changed");
    }
}
