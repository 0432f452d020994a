//! The body of a batch: the effects of its requests, one after the other in postcard's encoding.

use kvasir_core::id::NodeId;
use serde::{Deserialize, Serialize};

/// One life of a node that sends requests. A later life compares greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SenderId {
    pub node: NodeId,
    pub life: u64,
    /// Random, since a volume that was rolled back may repeat a life's number.
    pub nonce: u64,
}

/// The order of variants and fields is the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect<'a> {
    /// A key's whole record, as its owners store it.
    Change {
        database: u8,
        #[serde(serialize_with = "as_bytes")]
        key: &'a [u8],
        #[serde(serialize_with = "as_bytes")]
        record: &'a [u8],
    },
    /// Names the sender of the next receipts and floors in this batch.
    Sender(SenderId),
    /// The request has run. Its reply is empty if it was too large to keep.
    Receipt {
        number: u64,
        #[serde(serialize_with = "as_bytes")]
        reply: &'a [u8],
    },
    /// Requests below this number may have run, although they have no receipt.
    Floor(u64),
    /// Like a change, but the record's value holds the edits that lead from an earlier version.
    Splice {
        database: u8,
        #[serde(serialize_with = "as_bytes")]
        key: &'a [u8],
        #[serde(serialize_with = "as_bytes")]
        record: &'a [u8],
    },
}

/// Serde would otherwise visit each byte.
fn as_bytes<S: serde::Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// Collects the effects for the next batch.
#[derive(Clone, Debug, Default)]
pub struct Effects {
    encoded: Vec<u8>,
    sender: Option<SenderId>,
}

impl Effects {
    pub fn push(&mut self, effect: &Effect<'_>) {
        let encoded = postcard::serialize_with_flavor(effect, std::mem::take(&mut self.encoded));
        self.encoded = encoded.expect("a vector takes any effect");
    }

    /// Adds a receipt or a floor.
    pub fn push_for(&mut self, sender: SenderId, effect: &Effect<'_>) {
        if self.sender.replace(sender) != Some(sender) {
            self.push(&Effect::Sender(sender));
        }
        self.push(effect);
    }

    pub fn body(&self) -> &[u8] {
        &self.encoded
    }

    /// Starts the next batch.
    pub fn clear(&mut self) {
        self.encoded.clear();
        self.encoded.shrink_to(1 << 20);
        self.sender = None;
    }
}

/// Returns a batch's effects, each with the sender that was named last, or `None` if the body
/// is invalid.
pub fn decode(body: &[u8]) -> Option<Vec<(Option<SenderId>, Effect<'_>)>> {
    let (mut rest, mut sender, mut effects) = (body, None, Vec::new());
    while !rest.is_empty() {
        let effect;
        (effect, rest) = postcard::take_from_bytes(rest).ok()?;
        match effect {
            Effect::Sender(named) => sender = Some(named),
            effect => effects.push((sender, effect)),
        }
    }
    Some(effects)
}
