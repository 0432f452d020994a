//! Tokens as clients show them: `kv1.USER.SECRET`. A node keeps the hash of the secret alone.
//!
//! A secret has 32 random bytes, so a plain SHA-256 is enough: nobody can try them all, and a slow hash would hold up the
//! worker that checks it.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};

/// What every token begins with.
pub const BEGINNING: &str = "kv1.";
/// What a hash begins with where it is written down.
const SHA256: &str = "sha256:";

/// A token taken apart. Whether it is good is another question.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Token<'a> {
    /// Whose it says that it is.
    pub user: &'a str,
    /// What only that user has.
    pub secret: &'a str,
}

/// Without the secret.
impl fmt::Debug for Token<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{BEGINNING}{}.***", self.user)
    }
}

impl<'a> Token<'a> {
    /// The parts of a token; none where it has another form.
    pub fn read(text: &'a str) -> Option<Self> {
        // A name may hold dots, a secret does not.
        let (user, secret) = text.strip_prefix(BEGINNING)?.rsplit_once('.')?;
        (is_name(user) && !secret.is_empty()).then_some(Self { user, secret })
    }
}

/// A new token, of a user with a name that can be, made of 32 random bytes.
pub fn make(user: &str, random: &[u8; 32]) -> Option<String> {
    is_name(user).then(|| format!("{BEGINNING}{user}.{}", URL_SAFE_NO_PAD.encode(random)))
}

/// Whether a user can have this name. Certificates name them by the same rule.
pub fn is_name(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// The hash of a secret, all that a node keeps of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SecretHash(pub(super) [u8; 32]);

impl SecretHash {
    /// Of the secret of a token, without what stands before it.
    pub fn of(secret: &str) -> Self {
        Self(Sha256::digest(secret).into())
    }

    /// As the access file has it: `sha256:` and 64 hexadecimal digits.
    ///
    /// # Errors
    /// What it is instead.
    pub fn read(text: &str) -> Result<Self, &'static str> {
        if text.starts_with(BEGINNING) {
            return Err("this is the token itself; node files must contain only its hash");
        }
        let digits = text.strip_prefix(SHA256).ok_or("it does not begin with `sha256:`")?;
        let mut hash = [0; 32];
        if digits.len() != 64 || !digits.is_ascii() {
            return Err("it does not have 64 hexadecimal digits");
        }
        for (byte, at) in hash.iter_mut().zip((0..).step_by(2)) {
            *byte = u8::from_str_radix(&digits[at..at + 2], 16)
                .map_err(|_| "it does not have 64 hexadecimal digits")?;
        }
        Ok(Self(hash))
    }
}

impl fmt::Display for SecretHash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(SHA256)?;
        self.0.iter().try_for_each(|byte| write!(out, "{byte:02x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_made_taken_apart_and_hashed() {
        let token = make("shop.eu", &[7; 32]).unwrap();
        let parts = Token::read(&token).unwrap();
        assert_eq!((parts.user, parts.secret.len()), ("shop.eu", 43));
        assert!(!format!("{parts:?}").contains(parts.secret));
        let hash = SecretHash::of(parts.secret);
        assert_eq!(SecretHash::read(&hash.to_string()), Ok(hash));
        // As `printf %s abc | sha256sum` says it.
        let abc = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(SecretHash::of("abc").to_string(), abc);
    }

    #[test]
    fn what_has_another_form_is_none() {
        for text in ["", "kv1", "kv1.", "kv1.a", "kv1.a.", "kv1..s", "kv2.a.s", "kv1.a b.s"] {
            assert!(Token::read(text).is_none(), "{text}");
        }
        assert!(make("", &[0; 32]).is_none() && make("a/b", &[0; 32]).is_none());
        for text in ["", "sha256:", "sha256:zz", "md5:00", &format!("sha256:{}", "é".repeat(32))] {
            assert!(SecretHash::read(text).is_err(), "{text}");
        }
        let token = make("a", &[1; 32]).unwrap();
        assert!(SecretHash::read(&token).unwrap_err().contains("token itself"));
    }
}
