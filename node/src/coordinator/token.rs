//! The causal contexts that clients are given, and what comes back from them.
//!
//! A key's context has a row for each counter and each node that incremented it, so a hash of
//! counters outgrows any header. Such a context is *abbreviated* to the rows of its siblings. That
//! is a subset, so a write with it never replaces an unseen value, and it still replaces the values
//! that were read. Increments need no row: a write over them reads a quorum ([`super::overwrite`]).
//!
//! An abbreviated token also has a made-up row with a digest of the whole context, so that it
//! changes whenever the context does, which a watcher relies on. As a row, it needs no new token
//! format: a node of 0.7 stores it like any obsolete row, and reclaim prunes it.

use kvasir_core::version::{Actor, Context, Dot, SiblingSet, SortedMap, Token};

use super::error::RequestError;
use super::plan::Plan;

/// Longer tokens are abbreviated. Some proxies allow only 4 KiB for all headers of a response.
const TOKEN_BYTES: usize = 2 * 1024;
/// No row takes fewer bytes of a token.
const ROW_MIN_BYTES: usize = 10;
/// Most rows of an abbreviated token where the last write wins; they fit into [`TOKEN_BYTES`].
const LAST_WRITE_ROWS: usize = 32;
/// The same where a write must name each sibling that it resolves; they fit into a header.
const SIBLING_ROWS: usize = 1_000;
/// Marks the row with the digest. No node counts that far, and atomic writes have higher serials.
const DIGEST_SERIAL: u64 = (1 << 47) - 1;

impl Plan {
    /// What the client has seen.
    ///
    /// # Errors
    /// [`RequestError::BadToken`].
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
        let whole = (rows * ROW_MIN_BYTES <= TOKEN_BYTES).then(|| self.exact_token(context));
        whole.flatten().filter(|token| token.len() <= TOKEN_BYTES).unwrap_or_else(|| {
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
    let (mut short, mut left) = (Context::new(), rows);
    for dot in kept {
        if left == 0 {
            break;
        } else if short.covers(&dot) {
            continue;
        }
        match context.contiguous(&dot.actor) {
            last if dot.count <= last => short.insert_run(dot.actor.dot(1), last),
            _ => short.insert(dot),
        }
        left -= 1;
    }
    let whole = SiblingSet::from_parts(context.clone(), SortedMap::new()).unwrap_or_default();
    let tag = whole.digest().0.first_chunk().copied().map_or(0, u64::from_be_bytes);
    short.insert(Actor { tag, serial: DIGEST_SERIAL }.dot(1));
    short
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

    /// Dots that take the most bytes, each beyond a hole.
    fn longest(count: u64) -> Vec<Dot> {
        (0..count).map(|tag| Actor { tag, serial: u64::MAX }.dot(u64::MAX - 1)).collect()
    }

    #[test]
    fn an_abbreviated_token_fits_whatever_its_rows_are() {
        let dots = longest(5_000);
        let context = Context::from_iter(dots.iter().copied());
        let length = |rows| {
            let short = abbreviate(&context, dots.iter().copied(), rows);
            Token::encode(&TokenKey::new([1; 32]), ClusterId::nil(), 1, &short).map(|t| t.len())
        };
        assert!(length(LAST_WRITE_ROWS).unwrap() <= TOKEN_BYTES);
        assert!(length(SIBLING_ROWS).is_ok());
    }

    #[test]
    fn an_abbreviated_context_covers_its_siblings_and_nothing_unseen() {
        let actor = |tag| Actor { tag, serial: 0 };
        let mut context = Context::from_iter((0..500).map(|tag| actor(tag).dot(1)));
        context.insert(actor(7).dot(2));
        context.insert(actor(8).dot(5));
        let kept = [actor(7).dot(1), actor(8).dot(5)];
        let short = abbreviate(&context, kept, SIBLING_ROWS);
        let seen = without_digest(short.clone());
        assert!(context.includes(&seen) && kept.iter().all(|dot| seen.covers(dot)));
        assert!(!seen.covers(&actor(8).dot(4)) && seen.rows().count() == 2);
        context.insert(actor(400).dot(2));
        assert_ne!(abbreviate(&context, kept, SIBLING_ROWS), short, "the digest has changed");
    }
}
