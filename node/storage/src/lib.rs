//! Kvasir's storage engine: a log-structured merge tree (LSM tree) of byte values under ordered
//! keys.
//!
//! The engine uses threads, not async. A call completes from memory or returns a [`Ticket`], and
//! disk work runs as a job on [`Maintenance`]. All file access goes through [`Disk`]. The engine
//! uses no clock or randomness and treats values as opaque: callers merge values in a closure
//! passed to `update`, and an [`Observer`] is notified of every change.

mod cache;
mod change;
mod compaction;
pub mod decoded;
pub mod disk;
pub mod durability;
mod envelope;
pub mod error;
mod file_numbers;
mod health;
pub mod key;
mod levels;
mod locks;
mod log;
pub mod maintenance;
mod manifest;
mod memtable;
mod merge;
pub mod meta;
mod migrate;
pub mod observer;
mod obsolete;
pub mod options;
mod read_memory;
mod spans;
pub mod stats;
pub mod store;
mod striped;
mod table;
pub mod ticket;
mod version;
pub mod volume;

pub use decoded::{Decoded, DecodedStats, Edit, Extension, Stored};
pub use disk::{AppendFile, DirLock, Disk, MemoryDisk, RandomRead, RealDisk, Space};
pub use error::{Damage, IoFailure, OpenError, ReadError, SalvageError, WriteError};
pub use key::TableKey;
pub use maintenance::{Job, Lane, Maintenance, Manual, Threads};
pub use observer::{NoObserver, Observer};
pub use options::StoreOptions;
pub use stats::StoreStats;
pub use store::{
    Applied, Change, Checkpoint, Chunk, Durability, Interrupted, LostRange, Recovery, Room,
    Salvaged, Snapshot, Store, SweepEntry, Sweeper, Swept, salvage,
};
pub use table::Compression;
pub use ticket::{Abandon, Completer, Ticket};
pub use version::shared_end_bytes;
pub use volume::Volume;
