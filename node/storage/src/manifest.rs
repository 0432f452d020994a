//! The manifest: a small, atomically replaced file that lists the store's contents.
//!
//! It lists the tables of every level, the *sidecar* file with the observer's checkpoint, and the
//! log *floor*, the sequence number up to which every change is in those tables. Any unlisted file
//! is an orphan of unfinished work. Every listed file and its directory entry are synced before the
//! manifest is replaced, so a crash never leaves it referring to a missing or incomplete file.
//!
//! It also stores the range drops not yet applied to all tables, and the ranges in which changes
//! were lost with a corrupt file. The lost ranges persistently mark the replica as needing repair.
//! See docs/internals/storage-format.md for the format.

use crate::disk::Disk;
use crate::envelope::{self, FileKind, u32_at, u64_at};
use crate::error::{Damage, IoFailure, OpenError};
use crate::meta;
use crate::options::LEVELS;
use crate::spans::{Span, Spans};
use bytes::Bytes;
use std::path::{Path, PathBuf};

const MANIFEST: FileKind = FileKind { magic: *b"KVMANI\0\n", version: 1 };
const SIDECAR: FileKind = FileKind { magic: *b"KVSIDE\0\n", version: 1 };

pub(crate) const FILE: &str = "MANIFEST";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableEntry {
    pub(crate) id: u64,
    /// The file's length. Any other length means corruption.
    pub(crate) bytes: u64,
    /// Range drops up to this sequence number have been applied to the table.
    pub(crate) swept: u64,
    pub(crate) max_seq: u64,
    /// The smallest and largest key, which bound the lost range if the file is unreadable.
    pub(crate) first: Bytes,
    pub(crate) last: Bytes,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    /// Every change up to this sequence number is in tables.
    pub(crate) floor: u64,
    /// Greater than the number of every table or sidecar ever listed.
    pub(crate) next_file: u64,
    /// The number of the sidecar that holds the observer's state at the floor.
    pub(crate) sidecar: Option<u64>,
    pub(crate) levels: Vec<Vec<TableEntry>>,
    /// Range drops up to the floor that have not been applied to every table.
    pub(crate) drops: Spans,
    /// Ranges in which any change up to the span's sequence number may be missing.
    pub(crate) lost: Spans,
}

pub(crate) fn table_path(tables: &Path, id: u64) -> PathBuf {
    tables.join(format!("{id:016x}.table"))
}

pub(crate) fn sidecar_path(tables: &Path, id: u64) -> PathBuf {
    tables.join(format!("{id:016x}.observer"))
}

/// Parses the number from a table or sidecar file name.
pub(crate) fn file_number_of(name: &str) -> Option<u64> {
    let (number, extension) = name.split_once('.')?;
    matches!(extension, "table" | "observer").then(|| meta::file_number(number)).flatten()
}

/// Writes and syncs an observer's state. Does not sync the directory.
pub(crate) fn write_sidecar(
    disk: &dyn Disk,
    tables: &Path,
    id: u64,
    state: &[u8],
) -> Result<(), IoFailure> {
    meta::write_new(disk, &sidecar_path(tables, id), &envelope::seal(&SIDECAR, id, state))
}

pub(crate) fn read_sidecar(disk: &dyn Disk, tables: &Path, id: u64) -> Result<Vec<u8>, OpenError> {
    let path = sidecar_path(tables, id);
    let missing = || Damage {
        path: path.clone(),
        offset: 0,
        detail: "listed in the manifest but missing".into(),
    };
    let bytes = meta::read_file(disk, &path)?.ok_or_else(missing)?;
    Ok(envelope::open(&path, &SIDECAR, id, &bytes)?.to_vec())
}

impl Manifest {
    pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, OpenError> {
        let path = dir.join(FILE);
        let Some(bytes) = meta::read_file(disk, &path)? else { return Ok(None) };
        let body = envelope::open(&path, &MANIFEST, 0, &bytes)?;
        let damaged =
            || Damage { path: path.clone(), offset: 0, detail: "invalid manifest body".into() };
        let manifest = Self::decode(body).ok_or_else(damaged)?;
        match manifest.levels.len() {
            0..=LEVELS => Ok(Some(manifest)),
            levels => Err(OpenError::TooManyLevels { path, levels, known: LEVELS }),
        }
    }

    /// Atomically replaces the manifest in `dir`. Fails like [`meta::replace`].
    pub(crate) fn store(&self, disk: &dyn Disk, dir: &Path) -> Result<(), IoFailure> {
        if cfg!(any(test, feature = "invariants")) {
            self.assert_invariants();
        }
        let sealed = envelope::seal(&MANIFEST, 0, &self.encode());
        meta::replace_file(disk, &dir.join(FILE), &sealed)
    }

    fn assert_invariants(&self) {
        let mut numbers = Vec::from_iter(self.file_numbers());
        numbers.sort_unstable();
        assert!(numbers.is_sorted_by(|a, b| a < b), "a file is listed twice: {self:?}");
        assert!(numbers.last() < Some(&self.next_file), "a file number can be reused: {self:?}");
        for (depth, level) in self.levels.iter().enumerate() {
            let is_disjoint = depth == 0 || level.is_sorted_by(|a, b| a.last < b.first);
            assert!(is_disjoint, "tables overlap in level {depth}: {self:?}");
            for table in level {
                assert!(table.first <= table.last, "a table has no range: {table:?}");
                assert!(
                    table.max_seq <= self.floor,
                    "a flushed change would be replayed: {self:?}"
                );
            }
        }
        assert_eq!(Self::decode(&self.encode()).as_ref(), Some(self));
    }

    pub(crate) fn file_numbers(&self) -> impl Iterator<Item = u64> {
        self.levels.iter().flatten().map(|entry| entry.id).chain(self.sidecar)
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for number in [self.floor, self.next_file, self.sidecar.unwrap_or(0)] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&(self.levels.len() as u32).to_le_bytes());
        for level in &self.levels {
            out.extend_from_slice(&(level.len() as u32).to_le_bytes());
            for entry in level {
                for number in [entry.id, entry.bytes, entry.swept, entry.max_seq] {
                    out.extend_from_slice(&number.to_le_bytes());
                }
                put_key(&mut out, &entry.first);
                put_key(&mut out, &entry.last);
            }
        }
        for spans in [&self.drops, &self.lost] {
            out.extend_from_slice(&(spans.len() as u32).to_le_bytes());
            for span in spans.iter() {
                out.extend_from_slice(&span.sequence.to_le_bytes());
                put_key(&mut out, &span.from);
                // No key is empty, so an empty bound can mean unbounded.
                put_key(&mut out, span.to.as_deref().unwrap_or_default());
            }
        }
        out
    }

    fn decode(mut body: &[u8]) -> Option<Self> {
        let floor = take_u64(&mut body)?;
        let next_file = take_u64(&mut body)?;
        let sidecar = Some(take_u64(&mut body)?).filter(|id| *id > 0);
        let mut levels = Vec::new();
        for _ in 0..take_u32(&mut body)? {
            let mut level = Vec::new();
            for _ in 0..take_u32(&mut body)? {
                level.push(TableEntry {
                    id: take_u64(&mut body)?,
                    bytes: take_u64(&mut body)?,
                    swept: take_u64(&mut body)?,
                    max_seq: take_u64(&mut body)?,
                    first: take_key(&mut body)?,
                    last: take_key(&mut body)?,
                });
            }
            levels.push(level);
        }
        let (drops, lost) = (take_spans(&mut body)?, take_spans(&mut body)?);
        body.is_empty().then_some(Self { floor, next_file, sidecar, levels, drops, lost })
    }
}

fn put_key(out: &mut Vec<u8>, key: &[u8]) {
    // The length fits, because longer keys are rejected before they are logged.
    out.extend_from_slice(&(key.len() as u32).to_le_bytes());
    out.extend_from_slice(key);
}

fn take_key(body: &mut &[u8]) -> Option<Bytes> {
    let length = take_u32(body)? as usize;
    let (head, rest) = body.split_at_checked(length)?;
    *body = rest;
    Some(Bytes::copy_from_slice(head))
}

fn take_spans(body: &mut &[u8]) -> Option<Spans> {
    let mut spans = Vec::new();
    for _ in 0..take_u32(body)? {
        let sequence = take_u64(body)?;
        let (from, to) = (take_key(body)?, take_key(body)?);
        spans.push(Span { from, to: Some(to).filter(|to| !to.is_empty()), sequence });
    }
    Spans::from_sorted(spans)
}

fn take_u32(body: &mut &[u8]) -> Option<u32> {
    let (head, rest) = body.split_at_checked(4)?;
    *body = rest;
    Some(u32_at(head, 0))
}

fn take_u64(body: &mut &[u8]) -> Option<u64> {
    let (head, rest) = body.split_at_checked(8)?;
    *body = rest;
    Some(u64_at(head, 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemoryDisk;
    use proptest::prelude::*;

    fn manifest() -> impl Strategy<Value = Manifest> {
        let key = || prop::collection::vec(any::<u8>(), 1..5).prop_map(Bytes::from);
        let entry = (1..99u64, any::<u64>(), any::<u64>(), any::<u64>(), key(), key()).prop_map(
            |(id, bytes, swept, max_seq, first, last)| TableEntry {
                id,
                bytes,
                swept,
                max_seq,
                first,
                last,
            },
        );
        let levels = prop::collection::vec(prop::collection::vec(entry, 0..4), 0..4);
        let spans = || {
            prop::collection::vec((key(), prop::option::of(key()), any::<u64>()), 0..4).prop_map(
                |raises| {
                    raises.iter().fold(Spans::default(), |spans, (from, to, sequence)| {
                        spans.raised(from, to.as_ref(), *sequence)
                    })
                },
            )
        };
        (any::<u64>(), any::<u64>(), prop::option::of(1..99u64), levels, spans(), spans()).prop_map(
            |(floor, next_file, sidecar, levels, drops, lost)| Manifest {
                floor,
                next_file,
                sidecar,
                levels,
                drops,
                lost,
            },
        )
    }

    proptest! {
        #[test]
        fn manifest_round_trips(manifest in manifest()) {
            let body = manifest.encode();
            prop_assert_eq!(Manifest::decode(&body), Some(manifest));
            for cut in 0..body.len() {
                prop_assert_eq!(Manifest::decode(&body[..cut]), None);
            }
        }
    }

    #[test]
    #[should_panic(expected = "a file number can be reused")]
    fn manifest_that_breaks_an_invariant_is_not_stored() {
        let manifest = Manifest { next_file: 2, sidecar: Some(2), ..Manifest::default() };
        manifest.store(&MemoryDisk::new(), Path::new("/d")).unwrap();
    }

    #[test]
    fn manifest_load_detects_every_bit_flip() {
        let (disk, dir) = (MemoryDisk::new(), Path::new("/d"));
        disk.create_dir(dir).unwrap();
        assert_eq!(Manifest::load(&disk, dir), Ok(None));
        let stored = Manifest {
            floor: 5,
            next_file: 2,
            levels: vec![vec![TableEntry {
                id: 1,
                bytes: 2,
                swept: 3,
                max_seq: 4,
                first: Bytes::from_static(b"a"),
                last: Bytes::from_static(b"b"),
            }]],
            drops: Spans::default().raised(&Bytes::from_static(b"a"), None, 9),
            ..Default::default()
        };
        stored.store(&disk, dir).unwrap();
        assert_eq!(Manifest::load(&disk, dir), Ok(Some(stored)));
        let path = dir.join(FILE);
        for offset in 0..disk.content(&path).unwrap().len() as u64 {
            for bit in 0..8 {
                disk.flip_bit(&path, offset, bit);
                assert!(Manifest::load(&disk, dir).is_err(), "byte {offset} bit {bit}");
                disk.flip_bit(&path, offset, bit);
            }
        }
        let deep = Manifest { levels: vec![Vec::new(); LEVELS + 1], ..Default::default() };
        deep.store(&disk, dir).unwrap();
        let refused = Manifest::load(&disk, dir).unwrap_err();
        assert!(matches!(refused, OpenError::TooManyLevels { levels: 8, known: 7, .. }));
        assert!(refused.to_string().contains("8 SSTable levels"), "{refused}");
        write_sidecar(&disk, dir, 7, b"state").unwrap();
        assert_eq!(read_sidecar(&disk, dir, 7), Ok(b"state".to_vec()));
        assert!(matches!(read_sidecar(&disk, dir, 8), Err(OpenError::Damaged(_))));
        assert_eq!(
            (file_number_of("00000000000000ff.table"), file_number_of("x.tmp")),
            (Some(255), None)
        );
    }
}
