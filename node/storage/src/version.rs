//! One change of a key, as memtables and tables hold it.
//!
//! A change is a whole value, an erase marker, or a *fragment* that was appended to the value. A
//! fragment names its predecessor by sequence number, so a missing one is always noticed.

use bytes::Bytes;

/// Marks a fragment in the sequence number of a table's entry.
pub(crate) const FRAGMENT_BIT: u64 = 1 << 63;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) sequence: u64,
    /// `None` is an erase marker.
    pub(crate) value: Option<Bytes>,
    /// For a fragment, the sequence number of the version that it extends. Otherwise 0.
    pub(crate) predecessor: u64,
}

impl Version {
    /// The version of a key that was never stored.
    pub(crate) const ABSENT: Self = Self::whole(0, None);

    pub(crate) const fn whole(sequence: u64, value: Option<Bytes>) -> Self {
        Self { sequence, value, predecessor: 0 }
    }

    /// Stands in a [`Merge`](crate::merge::Merge) for a version whose value is too large to be held
    /// until its turn. The next item of its run is that version.
    pub(crate) const fn deferred(sequence: u64) -> Self {
        Self { sequence, value: None, predecessor: u64::MAX }
    }

    pub(crate) fn is_deferred(&self) -> bool {
        self.is_fragment() && self.value.is_none()
    }

    /// Reads the output of [`encode_fragment`]. A truncated one extends nothing that exists.
    pub(crate) fn fragment(sequence: u64, encoded: &Bytes) -> Self {
        let predecessor =
            encoded.first_chunk().map_or(u64::MAX, |first| u64::from_le_bytes(*first));
        Self { sequence, value: Some(encoded.slice(encoded.len().min(8)..)), predecessor }
    }

    #[inline]
    pub(crate) fn from_table_entry(seq: u64, value: Option<Bytes>) -> Self {
        match seq & FRAGMENT_BIT {
            0 => Self::whole(seq, value),
            _ => Self::fragment(seq & !FRAGMENT_BIT, &value.unwrap_or_default()),
        }
    }

    pub(crate) fn is_fragment(&self) -> bool {
        self.predecessor != 0
    }

    /// Prepends predecessors for as long as `older` returns the version with the sequence number
    /// that it is given. The result is still a fragment unless that reaches a whole value.
    pub(crate) fn joined(mut self, mut older: impl FnMut(u64) -> Option<Self>) -> Self {
        let mut pieces = Vec::new();
        while self.is_fragment()
            && let Some(Self { sequence, value: Some(piece), predecessor }) =
                older(self.predecessor)
            && sequence == self.predecessor
            && predecessor < sequence
        {
            pieces.push(piece);
            self.predecessor = predecessor;
        }
        if !pieces.is_empty() {
            pieces.reverse();
            pieces.extend(self.value);
            self.value = Some(pieces.concat().into());
        }
        self
    }
}

/// Returns a fragment as the log and tables store it.
pub(crate) fn encode_fragment(predecessor: u64, bytes: &[u8]) -> Vec<u8> {
    [&predecessor.to_le_bytes(), bytes].concat()
}
