//! Bodies of frames: how plain messages become bytes, and what is wrong with bytes that are none.

use serde::{Serialize, de::DeserializeOwned};

/// A body is not what its frame says it is. The connection may go on: framing is intact.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The bytes do not decode.
    #[error("undecodable body: {0}")]
    Undecodable(String),
    /// Bytes are left over behind the value.
    #[error("{0} trailing bytes after the body")]
    Trailing(usize),
    /// A bucket or key is empty or too long.
    #[error("{what} of {bytes} bytes; the length must be 1 to {limit}")]
    OutOfBounds {
        /// What breaks its bound.
        what: &'static str,
        /// Its length.
        bytes: usize,
        limit: usize,
    },
}

pub(super) fn bounded<T>(what: &'static str, bytes: &[T], limit: usize) -> Result<(), BodyError> {
    if bytes.is_empty() || bytes.len() > limit {
        return Err(BodyError::OutOfBounds { what, bytes: bytes.len(), limit });
    }
    Ok(())
}

/// Encodes any plain message.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let length = postcard::serialize_with_flavor(value, postcard::ser_flavors::Size::default());
    let bytes = length.and_then(|length| postcard::to_io(value, Vec::with_capacity(length)));
    bytes.expect("plain data of known lengths always encodes into a vector")
}

/// Decodes a plain message that fills `body` exactly.
pub(super) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, BodyError> {
    match postcard::take_from_bytes(body) {
        Ok((value, [])) => Ok(value),
        Ok((_, rest)) => Err(BodyError::Trailing(rest.len())),
        Err(error) => Err(BodyError::Undecodable(error.to_string())),
    }
}
