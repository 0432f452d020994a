//! Encoding and decoding of frame bodies.

use serde::{Serialize, de::DeserializeOwned};

/// A frame's body is invalid. Framing is intact, so the connection can stay open.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    #[error("undecodable body: {0}")]
    Undecodable(String),
    #[error("{0} trailing bytes after the body")]
    Trailing(usize),
    /// A bucket name, key or list is empty or too long.
    #[error("{field} of {bytes} bytes; the length must be 1 to {limit}")]
    OutOfBounds { field: &'static str, bytes: usize, limit: usize },
}

pub(super) fn check_length<T>(
    field: &'static str,
    bytes: &[T],
    limit: usize,
) -> Result<(), BodyError> {
    if bytes.is_empty() || bytes.len() > limit {
        return Err(BodyError::OutOfBounds { field, bytes: bytes.len(), limit });
    }
    Ok(())
}

pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let length = postcard::serialized_size(value);
    encode_with_capacity(value, length.unwrap_or(0))
}

pub(super) fn encode_with_capacity<T: Serialize>(value: &T, capacity: usize) -> Vec<u8> {
    let bytes = postcard::serialize_with_flavor(value, Vec::with_capacity(capacity));
    bytes.expect("plain data of known lengths always encodes into a vector")
}

/// Decodes a message that fills `body` exactly.
pub(super) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, BodyError> {
    match postcard::take_from_bytes(body) {
        Ok((value, [])) => Ok(value),
        Ok((_, rest)) => Err(BodyError::Trailing(rest.len())),
        Err(error) => Err(BodyError::Undecodable(error.to_string())),
    }
}
