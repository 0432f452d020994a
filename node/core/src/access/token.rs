//! Client tokens, in the form `kv1.USER.SECRET`. A node stores only the hash of the secret.
//!
//! A secret has 32 random bytes, so plain SHA-256 is enough. Brute force is infeasible, and a slow
//! hash would stall the worker that checks it.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};

pub const TOKEN_PREFIX: &str = "kv1.";
const HASH_PREFIX: &str = "sha256:";

/// A parsed token that has not been verified.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Token<'a> {
    pub user: &'a str,
    pub secret: &'a str,
}

/// Omits the secret.
impl fmt::Debug for Token<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{TOKEN_PREFIX}{}.***", self.user)
    }
}

impl<'a> Token<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        // A user name may contain dots, but a secret cannot.
        let (user, secret) = text.strip_prefix(TOKEN_PREFIX)?.rsplit_once('.')?;
        (is_valid_user_name(user) && !secret.is_empty()).then_some(Self { user, secret })
    }
}

/// Builds a token from 32 random bytes. Returns `None` if the user name is invalid.
pub fn generate(user: &str, random: &[u8; 32]) -> Option<String> {
    is_valid_user_name(user)
        .then(|| format!("{TOKEN_PREFIX}{user}.{}", URL_SAFE_NO_PAD.encode(random)))
}

/// Validates a user name, whether from a token or a certificate.
pub fn is_valid_user_name(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// The SHA-256 hash of a token's secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SecretHash(pub(super) [u8; 32]);

impl SecretHash {
    /// Hashes the secret alone, without the token's prefix and user name.
    pub fn from_secret(secret: &str) -> Self {
        Self(Sha256::digest(secret).into())
    }

    /// Parses the form used in the access file: `sha256:` and 64 hexadecimal digits.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if text.starts_with(TOKEN_PREFIX) {
            return Err("this is the token itself; node files must contain only its hash");
        }
        let digits = text.strip_prefix(HASH_PREFIX).ok_or("it does not begin with `sha256:`")?;
        let mut hash = [0; 32];
        hex::decode_to_slice(digits, &mut hash)
            .map_err(|_| "it does not have 64 hexadecimal digits")?;
        Ok(Self(hash))
    }
}

impl fmt::Display for SecretHash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{HASH_PREFIX}{}", hex::encode(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_generated_parsed_and_hashed() {
        let token = generate("shop.eu", &[7; 32]).unwrap();
        let parts = Token::parse(&token).unwrap();
        assert_eq!((parts.user, parts.secret.len()), ("shop.eu", 43));
        assert!(!format!("{parts:?}").contains(parts.secret));
        let hash = SecretHash::from_secret(parts.secret);
        assert_eq!(SecretHash::parse(&hash.to_string()), Ok(hash));
        // Matches the output of `printf %s abc | sha256sum`.
        let abc = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(SecretHash::from_secret("abc").to_string(), abc);
    }

    #[test]
    fn malformed_tokens_and_hashes_are_rejected() {
        for text in ["", "kv1", "kv1.", "kv1.a", "kv1.a.", "kv1..s", "kv2.a.s", "kv1.a b.s"] {
            assert!(Token::parse(text).is_none(), "{text}");
        }
        assert!(generate("", &[0; 32]).is_none() && generate("a/b", &[0; 32]).is_none());
        for text in ["", "sha256:", "sha256:zz", "md5:00", &format!("sha256:{}", "é".repeat(32))] {
            assert!(SecretHash::parse(text).is_err(), "{text}");
        }
        let token = generate("a", &[1; 32]).unwrap();
        assert!(SecretHash::parse(&token).unwrap_err().contains("token itself"));
    }
}
