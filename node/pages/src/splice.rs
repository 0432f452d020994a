//! Byte edits to one exact version of a page, which the journal keeps in place of the new one.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// What an edit takes in the journal, apart from its bytes.
const EDIT_BYTES: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Edit {
    at: usize,
    removed: usize,
    inserted: Bytes,
}

/// Each edit applies to the result of the one before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Splice {
    edits: Vec<Edit>,
}

impl Splice {
    pub(crate) fn push(&mut self, range: Range<usize>, inserted: &[u8]) {
        let (at, inserted) = (range.start, Bytes::copy_from_slice(inserted));
        match self.edits.last_mut() {
            Some(last) if (last.at, last.inserted.len()) == (at, range.len()) => {
                last.inserted = inserted;
            }
            _ => self.edits.push(Edit { at, removed: range.len(), inserted }),
        }
    }

    /// Returns about its encoded size.
    pub fn bytes(&self) -> usize {
        self.edits.iter().map(|edit| EDIT_BYTES + edit.inserted.len()).sum()
    }

    /// Returns the new page, or `None` if an edit lies outside the old one.
    pub fn apply(&self, base: &[u8]) -> Option<Bytes> {
        let mut page = base.to_vec();
        for Edit { at, removed, inserted } in &self.edits {
            let end = at.checked_add(*removed).filter(|end| *end <= page.len())?;
            page.splice(*at..end, inserted.iter().copied());
        }
        Some(page.into())
    }
}
