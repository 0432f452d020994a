//! LSM compaction: merges SSTables to limit read amplification and drop superseded entries.
//!
//! [`choose`] picks the next compaction as a pure function of the levels, `run` executes it, and
//! [`pace`] decides when it pauses for foreground reads.

pub mod choose;
pub mod pace;
pub(crate) mod run;
