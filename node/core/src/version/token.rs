//! The token in which a client receives a causal context and sends it back.
//!
//! A token is opaque to clients, bound to its cluster and key, and protected by a MAC. A context
//! decides which values a write supersedes, so a forged one could delete values that its sender
//! never saw. Tokens do not expire: the cluster accepts every token that it has issued.
//!
//! ```text
//! token = base64url( version(1) cluster id(16) key hash(8, big-endian) context mac(16) )
//! mac   = first 16 bytes of HMAC-SHA256 over everything before it
//! ```
//! Version 1 encodes the context as in [`super::codec`]. Version 2, for contexts with gaps in their
//! increments, uses the rows of [`super::codec::table`].
//!
//! SHA-256 comes from `sha2`. `ring` is faster on CPUs without SHA instructions, but this hash is
//! only 2% of a read.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::codec::put_context;
use super::codec::table::{put_rows, read_rows};
use super::reader::Reader;
use super::version_vector::Context;
use crate::id::ClusterId;
use crate::limits::TOKEN_HEADER_MAX_BYTES;

const VERSION: u8 = 1;
const ROWS_VERSION: u8 = 2;
const HEADER_BYTES: usize = 1 + 16 + 8;
const MAC_BYTES: usize = 16;

/// The cluster's secret for tokens; part of the cluster document. Never printed.
#[derive(Clone)]
pub struct TokenKey(Hmac<Sha256>);

impl TokenKey {
    /// Precomputes the keyed state, which saves two of the five SHA-256 blocks per token.
    pub fn new(secret: [u8; 32]) -> Self {
        Self(Hmac::new_from_slice(&secret).expect("HMAC takes keys of any length"))
    }

    pub(crate) fn mac(&self) -> Hmac<Sha256> {
        self.0.clone()
    }
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKey(..)")
    }
}

/// A token was rejected or could not be issued. Nothing has changed, and a retry fails again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// Not a token at all, or cut off.
    #[error("the context was not issued by a Kvasir cluster: send it back exactly as received")]
    Malformed,
    /// Issued by a later version of Kvasir. Another node of the cluster may be able to read it.
    #[error("the context has version {0}, which this node does not support")]
    UnknownVersion(u8),
    #[error("the context was issued by another cluster")]
    Foreign,
    #[error("the context was issued for another key")]
    WrongKey,
    #[error("the context was altered: send it back exactly as received")]
    BadMac,
    /// Longer than a header may be. A node abbreviates such a context before it issues a token.
    #[error("the context has {0} bytes, more than the {TOKEN_HEADER_MAX_BYTES} allowed")]
    TooLarge(usize),
}

pub struct Token;

impl Token {
    /// Whether `text` looks like a token, for any cluster and key.
    pub fn is_well_formed(text: &[u8]) -> bool {
        URL_SAFE_NO_PAD.decode(text).is_ok_and(|bytes| {
            bytes.len() >= HEADER_BYTES + MAC_BYTES && [VERSION, ROWS_VERSION].contains(&bytes[0])
        })
    }

    /// Issues a token for `context` and the key with this hash. Fails if it would not fit in a
    /// header.
    pub fn encode(
        key: &TokenKey,
        cluster: ClusterId,
        key_hash: u64,
        context: &Context,
    ) -> Result<String, TokenError> {
        let mut bytes = Vec::with_capacity(96);
        let use_rows = context.has_increment_gaps();
        bytes.push(if use_rows { ROWS_VERSION } else { VERSION });
        bytes.extend_from_slice(cluster.as_bytes());
        bytes.extend_from_slice(&key_hash.to_be_bytes());
        match use_rows {
            true => drop(put_rows(&mut bytes, context)),
            false => put_context(&mut bytes, context),
        }
        let mac = mac_over(key, &bytes).finalize().into_bytes();
        bytes.extend_from_slice(&mac[..MAC_BYTES]);
        let token = URL_SAFE_NO_PAD.encode(&bytes);
        if token.len() > TOKEN_HEADER_MAX_BYTES {
            return Err(TokenError::TooLarge(token.len()));
        }
        Ok(token)
    }

    /// Returns the context in `token`, if this cluster issued it for the key with this hash. A
    /// token whose cluster ID was altered is reported as [`TokenError::Foreign`].
    pub fn decode(
        key: &TokenKey,
        cluster: ClusterId,
        key_hash: u64,
        token: &str,
    ) -> Result<Context, TokenError> {
        if token.len() > TOKEN_HEADER_MAX_BYTES {
            return Err(TokenError::TooLarge(token.len()));
        }
        let bytes = URL_SAFE_NO_PAD.decode(token).map_err(|_| TokenError::Malformed)?;
        match bytes.first() {
            None => return Err(TokenError::Malformed),
            Some(&(VERSION | ROWS_VERSION)) => {}
            Some(&version) => return Err(TokenError::UnknownVersion(version)),
        }
        let body = bytes.len().checked_sub(MAC_BYTES).filter(|&body| body >= HEADER_BYTES);
        let (body, mac) = bytes.split_at(body.ok_or(TokenError::Malformed)?);
        let (header, context) = body.split_at(HEADER_BYTES);
        if header[1..17] != *cluster.as_bytes() {
            return Err(TokenError::Foreign);
        }
        mac_over(key, body).verify_truncated_left(mac).map_err(|_| TokenError::BadMac)?;
        if header[17..] != key_hash.to_be_bytes() {
            return Err(TokenError::WrongKey);
        }
        let mut reader = Reader::new(context);
        let context = match header[0] {
            ROWS_VERSION => read_rows(&mut reader).map(|(context, _)| context),
            _ => reader.context(),
        };
        let context = context.map_err(|_| TokenError::Malformed)?;
        reader.end().map_err(|_| TokenError::Malformed)?;
        Ok(context)
    }
}

fn mac_over(key: &TokenKey, bytes: &[u8]) -> Hmac<Sha256> {
    let mut mac = key.mac();
    mac.update(bytes);
    mac
}
