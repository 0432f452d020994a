//! Byte edits to one exact version of a page, which the journal keeps in place of the new one.

use std::ops::Range;

use serde::Deserialize;

/// Each edit applies to the result of the one before.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Splice {
    /// The edits in postcard's encoding, one after the other.
    encoded: Vec<u8>,
}

#[derive(Deserialize)]
struct Edit<'a> {
    at: usize,
    removed: usize,
    inserted: &'a [u8],
}

impl Splice {
    pub(crate) fn push(&mut self, range: Range<usize>, inserted: &[u8]) {
        let mut encoded = std::mem::take(&mut self.encoded);
        encoded.reserve(inserted.len() + 16);
        // Serde would visit each inserted byte.
        let head = (range.start, range.len(), inserted.len());
        self.encoded = postcard::serialize_with_flavor(&head, encoded).expect("a vector takes it");
        self.encoded.extend_from_slice(inserted);
    }

    /// Adds the edits that follow these.
    pub fn append(&mut self, later: &Self) {
        self.encoded.extend_from_slice(&later.encoded);
    }

    pub fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }

    /// Applies an [encoded](Self::encoded) splice. Fails halfway if that does not fit the page.
    pub fn apply(mut encoded: &[u8], page: &mut Vec<u8>) -> Option<()> {
        while !encoded.is_empty() {
            let edit;
            (edit, encoded) = postcard::take_from_bytes(encoded).ok()?;
            let Edit { at, removed, inserted } = edit;
            let end = at.checked_add(removed).filter(|end| *end <= page.len())?;
            page.splice(at..end, inserted.iter().copied());
        }
        Some(())
    }
}
