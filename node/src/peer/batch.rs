//! Request batching: several keys of one bucket in one frame, so a pipeline costs a replica about
//! as much as one request.
//!
//! Both nodes must use the same cluster document, so that no key needs to name its partition entry.
//! Otherwise the receiver refuses the whole frame and the keys are requested one by one.

use bytes::Bytes;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use serde::{Deserialize, Serialize};

use super::body::{BodyError, bounded};

/// Most keys of a frame.
pub const MANY_MAX: usize = 1024;

/// Keys of one bucket, each with what is to be done with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Many<T> {
    /// Hash of the cluster document by which the sender chose the receiver.
    pub document: [u8; 32],
    /// The bucket, 1 to 255 bytes.
    pub bucket: Bytes,
    /// Keys of 1 to 4,096 bytes, at most [`MANY_MAX`].
    pub keys: Vec<(Bytes, T)>,
}

/// What the owner that asks holds under a key, and the leaf of its Merkle tree at that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Of the key and its neighbours.
    pub leaf: u64,
    /// Of the set, by the keyed hash.
    pub digest: [u8; 16],
}

impl<T> Many<T> {
    pub(super) fn check(&self) -> Result<(), BodyError> {
        bounded("bucket", &self.bucket, BUCKET_MAX_BYTES)?;
        if self.keys.len() > MANY_MAX {
            let bytes = self.keys.len();
            return Err(BodyError::OutOfBounds { what: "keys", bytes, limit: MANY_MAX });
        }
        self.keys.iter().try_for_each(|(key, _)| bounded("key", key, KEY_MAX_BYTES))
    }
}
