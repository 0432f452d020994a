//! The effect of an update on its key.

use bytes::Bytes;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    Keep,
    Put(Bytes),
    Erase,
}
