//! The value of a key, by type.

use super::cell::Cell;
use super::elements::Elements;
use super::index::IndexCache;
use super::list::List;
use super::resolve::{RedisType, ResolvedKey};
use super::string::RedisString;
use crate::version::{Payload, SiblingSet};

#[derive(Debug, Clone, Default)]
pub(super) enum Value {
    #[default]
    Missing,
    String(RedisString),
    /// A hash, set or sorted set. Like a list, it is never empty.
    Elements(Box<Elements>),
    List(List),
}

impl Value {
    /// `index` must describe `set`.
    pub fn read(set: &SiblingSet, resolved: &ResolvedKey<'_>, index: &IndexCache) -> Self {
        let text = resolved.text.map(|(_, sibling)| &sibling.payload);
        match (resolved.kind, &index.0, text) {
            (None, ..) => Self::Missing,
            (_, Some(index), _) => Self::Elements(Elements::from_index(index).into()),
            (.., Some(Payload::List { items, .. })) => Self::List(List::new(items.to_tree())),
            _ => {
                let mut cell =
                    text.and_then(Payload::value).cloned().map(Cell::new).unwrap_or_default();
                let runs = set.increments().runs().filter_map(|run| resolved.visible_run(run));
                runs.for_each(|run| cell.add(run.amount()));
                Self::String(RedisString::new(cell))
            }
        }
    }

    pub fn kind(&self) -> Option<RedisType> {
        match self {
            Self::Missing => None,
            Self::String(_) => Some(RedisType::String),
            Self::Elements(elements) => Some(elements.kind),
            Self::List(_) => Some(RedisType::List),
        }
    }

    /// Returns the bytes of a string, or the elements of a collection.
    pub fn length(&self) -> usize {
        match self {
            Self::Missing => 0,
            Self::String(string) => string.cell.length(),
            Self::Elements(elements) => elements.len(),
            Self::List(list) => list.len(),
        }
    }

    /// Returns the size to which the limits apply.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Missing => 0,
            Self::String(string) => string.cell.text.as_ref().map_or(0, |text| text.len()),
            Self::Elements(elements) => elements.bytes(),
            Self::List(list) => list.bytes(),
        }
    }

    pub fn as_string(&self) -> Option<&RedisString> {
        if let Self::String(string) = self { Some(string) } else { None }
    }

    pub fn as_elements(&self) -> Option<&Elements> {
        if let Self::Elements(elements) = self { Some(elements) } else { None }
    }
}
