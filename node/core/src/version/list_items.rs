//! The items of a Redis list, which is a single sibling.
//!
//! ```text
//! items     = (length item)*
//! positions = step*         in a large list: the distance from the previous position, or from 0
//! ```
//! Numbers are LEB128. A step is rotated right by 16 bits, so that the usual one takes a byte.

use bytes::Bytes;

use super::reader::{CodecError, Reader, put_bytes, put_number};
use super::sorted::{SortedMap, Summary};

const SPACING_BITS: u32 = 16;
/// The distance between the positions of pushed items, which leaves room for inserts.
pub(crate) const SPACING: i64 = 1 << SPACING_BITS;

/// Positions only order the items. An item's index is its rank.
pub type ItemTree = SortedMap<i64, Bytes, ItemBytes>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ListItems {
    Packed(Bytes),
    /// In a large collection. An item keeps its position from one version of the list to the next,
    /// so two versions differ only in what was pushed or popped.
    Positioned(ItemTree),
}

#[derive(Clone, Copy, Default)]
pub struct ItemBytes(pub usize);

impl Summary<i64, Bytes> for ItemBytes {
    fn of(_: &i64, item: &Bytes) -> Self {
        Self(item.len())
    }

    fn join(self, other: Self) -> Self {
        Self(self.0 + other.0)
    }
}

pub(crate) fn evenly_spaced(items: impl Iterator<Item = Bytes>) -> ItemTree {
    (0..).map(|index| index * SPACING).zip(items).collect()
}

pub(crate) fn pack<'a>(items: impl Iterator<Item = &'a Bytes> + Clone) -> Bytes {
    let mut out = Vec::with_capacity(items.clone().map(|item| item.len() + 2).sum());
    items.for_each(|item| put_bytes(&mut out, item));
    out.into()
}

pub(super) fn encode_positions(items: &ItemTree) -> Vec<u8> {
    let (mut out, mut previous) = (Vec::with_capacity(items.len() + 10), 0);
    for &position in items.keys() {
        put_number(&mut out, (position.wrapping_sub(previous) as u64).rotate_right(SPACING_BITS));
        previous = position;
    }
    out
}

impl ListItems {
    pub fn to_tree(&self) -> ItemTree {
        match self {
            Self::Packed(packed) => {
                let mut reader = Reader::shared(packed);
                evenly_spaced(std::iter::from_fn(|| reader.value("a list").ok()))
            }
            Self::Positioned(items) => items.clone(),
        }
    }

    /// Returns about the size of the packed items.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Packed(packed) => packed.len(),
            Self::Positioned(items) => items.len() + items.summary().0,
        }
    }

    pub(super) fn read_positioned(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let (mut steps, mut packed) = (reader.nested("positions")?, reader.nested("a list")?);
        let (mut items, mut position) = (Vec::new(), 0_i64);
        while !steps.rest().is_empty() {
            position =
                position.wrapping_add(steps.number("a position")?.rotate_left(SPACING_BITS) as i64);
            items.push((position, packed.value("a list")?));
        }
        packed.end()?;
        match items.is_sorted_by(|a, b| a.0 < b.0) {
            true => Ok(Self::Positioned(items.into())),
            false => Err(CodecError::NotCanonical("the positions of a list are not in order")),
        }
    }
}
