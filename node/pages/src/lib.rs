//! Counted B+ trees on small pages, for collections of any size. No I/O and no Redis type.
//!
//! A [`Tree`] is one request's draft of a collection. It has a fixed number of *indexes*, each a
//! sequence of elements with a key and a value. An index is either sorted by its keys, or has empty
//! keys and is addressed by rank alone.
//!
//! The tree reads through [`Pages`], which may lack any page, and [finishes](Tree::finish) with the
//! changes to store. Its format is in `docs/internals/pages.md`.

mod balance;
mod draft;
mod node;
mod read;
mod removal;
mod root;
mod source;
mod splice;
mod tree;
mod write;

pub use draft::PageChange;
pub use read::{Direction, Element};
pub use root::{is_valid_page, owner};
pub use source::{PageRef, Pages, Unloaded, Version};
pub use splice::Splice;
pub use tree::{ROOT, Tree};

#[cfg(test)]
mod tests;
