//! Pagination cursors, which encode a list position for a client.
//!
//! A cursor is opaque and does not expire. It is protected by a MAC and bound to the cluster,
//! bucket and prefix of its listing, because a cursor of another listing would silently skip keys.
//!
//! ```text
//! cursor = base64url( version(1) cluster id(16) list(8) hash(8) key mac(16) )
//! list   = xxh3-64 over (length of the bucket(1), bucket, prefix)
//! mac    = first 16 bytes of HMAC-SHA256 over "kvasir list" and everything before the mac
//! ```
//! Cursors use the same secret as causal context tokens. The fixed prefix keeps a cursor from being
//! accepted as a token.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, Mac};
use sha2::Sha256;
use xxhash_rust::xxh3::Xxh3;

use super::name::NAME_MAX_BYTES;
use super::position::ListPosition;
use crate::id::ClusterId;
use crate::version::TokenKey;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 1 + 16 + 8 + 8;
const MAC_BYTES: usize = 16;
const MAC_DOMAIN: &[u8] = b"kvasir list";
pub const CURSOR_MAX_BYTES: usize = (HEADER_BYTES + NAME_MAX_BYTES + 1 + MAC_BYTES).div_ceil(3) * 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CursorError {
    /// Not a cursor, or truncated.
    #[error("the cursor was not issued by a Kvasir cluster: send it back exactly as received")]
    Malformed,
    /// Issued by a later version of Kvasir. Another node of the cluster may be able to read it.
    #[error("the cursor has version {0}, which this node does not support")]
    UnknownVersion(u8),
    #[error("the cursor was issued by another cluster")]
    Foreign,
    #[error("the cursor was issued for another bucket or prefix")]
    OtherList,
    #[error("the cursor was altered: send it back exactly as received")]
    BadMac,
}

/// Encodes and decodes the cursors of one listing.
#[derive(Debug, Clone, Copy)]
pub struct CursorCodec<'a> {
    /// The cluster's secret.
    pub key: &'a TokenKey,
    pub cluster: ClusterId,
    /// The bucket, 1 to 255 bytes; empty for all.
    pub bucket: &'a [u8],
    pub prefix: &'a [u8],
}

impl CursorCodec<'_> {
    pub fn encode(&self, position: &ListPosition) -> String {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + position.key.len() + MAC_BYTES);
        bytes.push(VERSION);
        bytes.extend_from_slice(self.cluster.as_bytes());
        bytes.extend_from_slice(&self.list_hash());
        bytes.extend_from_slice(&position.hash.to_be_bytes());
        bytes.extend_from_slice(&position.key);
        let mac = self.mac_of(&bytes).finalize().into_bytes();
        bytes.extend_from_slice(&mac[..MAC_BYTES]);
        URL_SAFE_NO_PAD.encode(&bytes)
    }

    /// Verifies a cursor of this listing and returns its position.
    pub fn decode(&self, cursor: &str) -> Result<ListPosition, CursorError> {
        if cursor.len() > CURSOR_MAX_BYTES {
            return Err(CursorError::Malformed);
        }
        let bytes = URL_SAFE_NO_PAD.decode(cursor).map_err(|_| CursorError::Malformed)?;
        match bytes.first() {
            None => return Err(CursorError::Malformed),
            Some(&VERSION) => {}
            Some(&version) => return Err(CursorError::UnknownVersion(version)),
        }
        let body = bytes.len().checked_sub(MAC_BYTES).filter(|&body| body >= HEADER_BYTES);
        let (body, mac) = bytes.split_at(body.ok_or(CursorError::Malformed)?);
        let (header, key) = body.split_at(HEADER_BYTES);
        if header[1..17] != *self.cluster.as_bytes() {
            return Err(CursorError::Foreign);
        }
        self.mac_of(body).verify_truncated_left(mac).map_err(|_| CursorError::BadMac)?;
        if header[17..25] != self.list_hash() {
            return Err(CursorError::OtherList);
        }
        let mut hash = [0; 8];
        hash.copy_from_slice(&header[25..]);
        Ok(ListPosition::new(u64::from_be_bytes(hash), key))
    }

    fn list_hash(&self) -> [u8; 8] {
        let mut hash = Xxh3::new();
        hash.update(&[self.bucket.len() as u8]);
        hash.update(self.bucket);
        hash.update(self.prefix);
        hash.digest().to_be_bytes()
    }

    fn mac_of(&self, bytes: &[u8]) -> Hmac<Sha256> {
        let mut mac = self.key.mac();
        mac.update(MAC_DOMAIN);
        mac.update(bytes);
        mac
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;
    use crate::version::{Context, Token};
    use proptest::prelude::*;

    const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);
    static SECRET: LazyLock<TokenKey> = LazyLock::new(|| TokenKey::new([9; 32]));

    fn list<'a>(bucket: &'a [u8], prefix: &'a [u8]) -> CursorCodec<'a> {
        CursorCodec { key: &SECRET, cluster: CLUSTER, bucket, prefix }
    }

    #[test]
    fn cursor_is_accepted_only_by_its_own_listing() {
        let own = list(b"b", b"cart/");
        let text = own.encode(&ListPosition::new(5, b"cart/42"));
        assert_eq!(own.decode(&text), Ok(ListPosition::new(5, b"cart/42")));
        for other in
            [list(b"c", b"cart/"), list(b"b", b"cart"), list(b"b", b""), list(b"bcart/", b"")]
        {
            assert_eq!(other.decode(&text), Err(CursorError::OtherList));
        }
        let elsewhere = CursorCodec { cluster: ClusterId::from_bytes([8; 16]), ..own };
        assert_eq!(elsewhere.decode(&text), Err(CursorError::Foreign));
        let impostor = CursorCodec { key: &TokenKey::new([8; 32]), ..own };
        assert_eq!(impostor.decode(&text), Err(CursorError::BadMac));
    }

    #[test]
    fn cursor_decoding_rejects_malformed_input() {
        let own = list(b"b", b"");
        for text in ["", "AA", "%", "milk", &"A".repeat(CURSOR_MAX_BYTES + 1)] {
            let error = own.decode(text).unwrap_err();
            assert!(
                matches!(error, CursorError::Malformed | CursorError::UnknownVersion(_)),
                "{text}"
            );
        }
        let mut later = URL_SAFE_NO_PAD.decode(own.encode(&ListPosition::START)).unwrap();
        later[0] = 2;
        let later = URL_SAFE_NO_PAD.encode(&later);
        assert_eq!(own.decode(&later), Err(CursorError::UnknownVersion(2)));
        let token = Token::encode(&SECRET, CLUSTER, 0, &Context::new()).unwrap();
        assert!(own.decode(&token).is_err());
        let longest = ListPosition::new(u64::MAX, &[0; NAME_MAX_BYTES]).after();
        assert_eq!(own.decode(&own.encode(&longest)), Ok(longest));
    }

    proptest! {
        #[test]
        fn cursor_is_rejected_when_altered(hash: u64, key in prop::collection::vec(any::<u8>(), 0..40),
                                        at in 0usize..200, flip in 1u8..=255) {
            let own = list(b"b", b"k");
            let mut bytes = URL_SAFE_NO_PAD.decode(own.encode(&ListPosition::new(hash, &key))).unwrap();
            let at = at % bytes.len();
            bytes[at] ^= flip;
            prop_assert!(own.decode(&URL_SAFE_NO_PAD.encode(&bytes)).is_err());
        }
    }
}
