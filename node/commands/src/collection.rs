//! One command's draft of a hash, set, sorted set, list or stream. An absent key is an empty one.
//!
//! An operation that meets an unloaded page leaves that part out, and the command goes on. Its run
//! does not count, but may find further pages to load.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use kvasir_core::version::RedisType;
use kvasir_pages::{Direction, Element, PageChange, PageRef, Pages, ROOT, Tree, Unloaded};
use smallvec::SmallVec;

use crate::call::{Call, check_key};
use crate::data::{BYTES_PER_WORK, Data, ELEMENT_WORK, LOOKUP_WORK, OPERATION_WORK};
use crate::error::{CommandError, CommandResult};
use crate::keyspace::{Entry, Missing};
use crate::trees::{header, page_name, tree_name};

/// The work is checked after this many keys of an update.
const UPDATE_KEYS: usize = 4_096;

pub(crate) struct Collection {
    key: Bytes,
    kind: RedisType,
    deadline_ms: Option<u64>,
    tree: Tree,
    /// The name of its tree, unless it is inline or new.
    name: Option<Bytes>,
    /// Whether saving it empty must delete its key.
    replaces: bool,
    is_complete: bool,
}

/// A key of an index, with its position among the caller's.
pub(crate) struct Probe {
    pub key: SmallVec<u8, 40>,
    pub position: usize,
}

impl AsRef<[u8]> for Probe {
    fn as_ref(&self) -> &[u8] {
        &self.key
    }
}

impl Probe {
    pub fn new(position: usize, start: &[u8], rest: &[u8]) -> Self {
        let mut key = SmallVec::with_capacity(start.len() + rest.len());
        [start, rest].into_iter().for_each(|part| key.extend(part));
        Self { key, position }
    }
}

pub(crate) struct Source<'a, 'b> {
    data: &'a mut Data<'b>,
    tree: &'a [u8],
    has_lost: bool,
}

impl Pages for Source<'_, '_> {
    fn get(&mut self, PageRef { number, version }: PageRef) -> Option<Bytes> {
        self.data.work += LOOKUP_WORK;
        let page = self.data.keyspace.page(page_name(self.tree, number), Some(version));
        self.has_lost |= matches!(page, Err(Missing::Lost));
        page.ok()
    }

    fn read_ahead(&mut self) -> usize {
        self.data.keyspace.read_ahead()
    }
}

fn indexes(kind: RedisType) -> usize {
    match kind {
        RedisType::SortedSet => 2,
        RedisType::Stream => crate::streams::INDEXES,
        _ => 1,
    }
}

pub(crate) fn wide(ranks: Range<usize>) -> Range<u64> {
    ranks.start as u64..ranks.end as u64
}

impl Collection {
    /// Returns an empty collection that takes the key's place when it is saved.
    pub fn replacing(call: &mut Call, key: &Bytes, kind: RedisType) -> Self {
        Self { replaces: call.peek(key).is_some(), ..Self::empty(&call.data, key, kind) }
    }

    fn empty(data: &Data, key: &Bytes, kind: RedisType) -> Self {
        let (key, tree) = (key.clone(), Tree::new(indexes(kind), data.version, data.page_bytes));
        Self { key, kind, deadline_ms: None, tree, name: None, replaces: false, is_complete: true }
    }

    /// Opens the collection that a key holds.
    pub fn of(call: &mut Call, key: &Bytes, entry: Entry) -> CommandResult<Self> {
        let (name, Entry { kind, deadline_ms, .. }, data) =
            (entry.tree(), entry.clone(), &mut call.data);
        let root = match &name {
            None => entry.value,
            Some((name, version)) => {
                match data.keyspace.page(page_name(name, ROOT), Some(*version)) {
                    Ok(root) => root,
                    Err(Missing::Lost) => return Err(CommandError::damaged(key)),
                    Err(Missing::Unloaded) => {
                        return Ok(Self { is_complete: false, ..Self::empty(data, key, kind) });
                    }
                }
            }
        };
        let (key, name) = (key.clone(), name.map(|(name, _)| name));
        let tree = Tree::open((ROOT, root), data.version, data.page_bytes);
        Ok(Self { key, kind, deadline_ms, tree, name, replaces: true, is_complete: true })
    }

    pub fn of_any(
        call: &mut Call,
        (key, kind): (&Bytes, RedisType),
        entry: Option<Entry>,
    ) -> CommandResult<Self> {
        match entry {
            Some(entry) => Self::of(call, key, entry),
            None => Ok(Self::empty(&call.data, key, kind)),
        }
    }

    /// Opens a key for a write.
    pub fn open(call: &mut Call, key: &Bytes, kind: RedisType) -> CommandResult<Self> {
        let entry = call.peek_as(key, kind)?;
        Self::of_any(call, (key, kind), entry)
    }

    /// Opens a key for the client, which counts as a hit or a miss.
    pub fn view(call: &mut Call, key: &Bytes, kind: RedisType) -> CommandResult<Self> {
        let entry = call.read_as(key, kind)?;
        Self::of_any(call, (key, kind), entry)
    }

    pub fn kind(&self) -> RedisType {
        self.kind
    }

    pub fn indexes(&self) -> usize {
        indexes(self.kind)
    }

    pub fn len(&self) -> usize {
        self.index_len(0)
    }

    pub fn index_len(&self, index: usize) -> usize {
        self.tree.len(index) as usize
    }

    pub fn is_empty(&self) -> bool {
        self.tree.is_empty()
    }

    /// Whether no operation has met an unloaded page.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Runs an operation on the tree. Returns `None` if it has met an unloaded page.
    pub fn run<T>(
        &mut self,
        data: &mut Data,
        operation: impl FnOnce(&mut Tree, &mut Source) -> Result<T, Unloaded>,
    ) -> CommandResult<Option<T>> {
        data.charge(OPERATION_WORK)?;
        let mut source =
            Source { data, tree: self.name.as_deref().unwrap_or_default(), has_lost: false };
        let result = operation(&mut self.tree, &mut source).ok();
        self.is_complete &= result.is_some();
        match result {
            None if source.has_lost => Err(CommandError::damaged(&self.key)),
            result => Ok(result),
        }
    }

    /// Returns the number of elements with a lower key.
    pub fn rank(&mut self, data: &mut Data, index: usize, key: &[u8]) -> CommandResult<usize> {
        Ok(self.run(data, |tree, pages| tree.rank(pages, index, key))?.unwrap_or(0) as usize)
    }

    /// Visits the elements with these ranks, until `visit` fails.
    pub fn read(
        &mut self,
        data: &mut Data,
        index: usize,
        (ranks, direction): (Range<usize>, Direction),
        mut visit: impl FnMut(Element<'_>) -> CommandResult,
    ) -> CommandResult {
        data.charge(ranks.len())?;
        let (mut result, mut bytes, max_bytes) = (Ok(()), 0, data.bytes_left());
        self.run(data, |tree, pages| {
            tree.read(pages, index, (wide(ranks), direction), |element| {
                bytes += element.key.len() + element.value.len();
                if result.is_ok() && bytes <= max_bytes {
                    result = visit(element);
                }
            })
        })?;
        result.and(data.charge(bytes.div_ceil(BYTES_PER_WORK)))
    }

    /// Like [`Self::read`], but leaf by leaf, for a caller that may stop early. At an unloaded leaf, it
    /// asks for as many elements as it has visited. `visit` also gets the rank.
    pub fn search(
        &mut self,
        data: &mut Data,
        index: usize,
        (mut ranks, direction): (Range<usize>, Direction),
        mut visit: impl FnMut(usize, Element<'_>) -> ControlFlow<()>,
    ) -> CommandResult {
        let (mut visited, mut is_done) = (0, false);
        while !ranks.is_empty() && !is_done {
            let next = take(&mut ranks.clone(), 1, direction).start;
            let leaf = self.run(data, |tree, pages| tree.leaf_ranks(pages, index, next as u64))?;
            let Some(leaf) = leaf.filter(|_| self.is_complete) else {
                return self.read(
                    data,
                    index,
                    (take(&mut ranks, visited, direction), direction),
                    |_| Ok(()),
                );
            };
            let in_leaf =
                (leaf.end as usize).min(ranks.end) - (leaf.start as usize).max(ranks.start);
            let mut part = take(&mut ranks, in_leaf, direction);
            self.read(data, index, (part.clone(), direction), |element| {
                visited += 1;
                is_done = is_done || visit(take(&mut part, 1, direction).start, element).is_break();
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Lets `change` read and replace the value of each key, given its position. Equal keys keep
    /// their order.
    pub fn update(
        &mut self,
        data: &mut Data,
        (index, probes): (usize, &mut [Probe]),
        mut change: impl FnMut(usize, &mut Option<Bytes>),
    ) -> CommandResult {
        data.charge(probes.iter().map(|probe| probe.key.len()).sum::<usize>() / BYTES_PER_WORK)?;
        if !probes.is_sorted_by(|one, next| one.key[..] <= next.key[..]) {
            data.charge(ELEMENT_WORK * probes.len())?;
            probes.sort_unstable_by(|a, b| (&a.key[..], a.position).cmp(&(&b.key[..], b.position)));
        }
        for probes in probes.chunks(UPDATE_KEYS) {
            data.charge(ELEMENT_WORK * probes.len())?;
            let mut has_added = false;
            self.run(data, |tree, pages| {
                tree.update(pages, (index, probes), |at, value| {
                    let old = value.as_ref().map(|old| old.as_ptr_range());
                    change(probes[at].position, value);
                    has_added |= value.as_ref().is_some_and(|new| Some(new.as_ptr_range()) != old);
                })
            })?;
            data.has_added |= has_added;
        }
        Ok(())
    }

    /// Inserts elements into a list, so that the first has this rank, or else at its end.
    pub fn insert<'a>(
        &mut self,
        data: &mut Data,
        rank: Option<usize>,
        values: impl ExactSizeIterator<Item = &'a Bytes> + Clone,
    ) -> CommandResult {
        data.charge(ELEMENT_WORK * values.len())?;
        data.copy(values.clone().map(Bytes::len).sum())?;
        data.has_added |= values.len() > 0;
        let values = values.map(|value| &value[..]);
        self.run(data, |tree, pages| {
            tree.insert_at(pages, (0, rank.map(|rank| rank as u64)), values)
        })
        .map(drop)
    }

    pub fn remove_range(
        &mut self,
        data: &mut Data,
        index: usize,
        ranks: Range<usize>,
    ) -> CommandResult {
        self.run(data, |tree, pages| tree.remove_range(pages, index, wide(ranks))).map(drop)
    }

    /// Removes all elements without reading them.
    pub fn clear(&mut self, data: &Data) {
        (self.tree, self.name) = (Tree::new(self.indexes(), data.version, data.page_bytes), None);
    }

    /// Saves it under another key. The caller deletes the old one.
    pub fn rename(mut self, call: &mut Call, key: &Bytes) -> CommandResult {
        self.tree.set_owner(key);
        Self { key: key.clone(), ..self }.save(call)
    }

    /// Saves a copy under another key.
    pub fn copy(mut self, call: &mut Call, key: &Bytes) -> CommandResult {
        let mut copy =
            Self { deadline_ms: self.deadline_ms, ..Self::replacing(call, key, self.kind) };
        for index in 0..self.indexes() {
            let (mut probes, mut values) = (Vec::new(), Vec::new());
            self.read(
                &mut call.data,
                index,
                (0..self.index_len(index), Direction::Forward),
                |one| {
                    probes.push(Probe::new(values.len(), one.key, b""));
                    values.push(one.share(one.value));
                    Ok(())
                },
            )?;
            match self.kind {
                RedisType::List => copy.insert(&mut call.data, None, values.iter())?,
                _ => copy.update(&mut call.data, (index, &mut probes), |at, value| {
                    *value = Some(std::mem::take(&mut values[at]));
                })?,
            }
        }
        copy.save(call)
    }

    /// Writes its changes. An empty collection leaves no key.
    pub fn save(self, call: &mut Call) -> CommandResult {
        self.write(call, false)
    }

    /// Like [`Self::save`], for changes that no blocked client has to look at.
    pub fn save_quietly(self, call: &mut Call) -> CommandResult {
        self.write(call, true)
    }

    fn write(self, call: &mut Call, is_quiet: bool) -> CommandResult {
        let Self { key, kind, deadline_ms, mut tree, name, replaces, is_complete } = self;
        if !is_complete || (tree.is_empty() && !replaces) {
            return Ok(());
        } else if tree.is_empty() {
            return call.overwrite(&key, None);
        }
        check_key(&key)?;
        let (database, data) = (call.database, &mut call.data);
        let name = name.or_else(|| {
            (!tree.is_inline()).then(|| {
                tree.set_owner(&key);
                tree_name(database, data.version, data.keyspace.next_tree())
            })
        });
        let (changes, mut saved) = (tree.finish(), None);
        for (number, change) in changes {
            let page = if let PageChange::Put { page, .. } = &change { &page[..] } else { &[] };
            data.work += LOOKUP_WORK + page.len() / BYTES_PER_WORK;
            match (&name, number != ROOT && kvasir_pages::owner(page).is_some(), change) {
                (None, _, PageChange::Put { page, splice }) => saved = Some((page, splice)),
                (None, _, PageChange::Delete) => unreachable!("an inline tree has only its root"),
                (Some(name), is_further_root, change) => {
                    data.keyspace.put_page(page_name(name, number), change);
                    if is_further_root {
                        data.keyspace.abandon(page_name(name, number));
                    }
                    saved.get_or_insert_with(|| (header(name, data.version), None));
                }
            }
        }
        if let Some((value, splice)) = saved {
            let entry = Entry { kind, value, deadline_ms };
            match is_quiet {
                true => data.keyspace.put_quietly(database, &key, entry, splice),
                false => data.keyspace.put(database, &key, Some(entry), splice),
            }
        }
        data.charge(0)
    }
}

/// Splits off up to `count` ranks, from the start or from the end.
pub(crate) fn take(ranks: &mut Range<usize>, count: usize, direction: Direction) -> Range<usize> {
    let count = count.min(ranks.len());
    match direction {
        Direction::Forward => {
            ranks.start += count;
            ranks.start - count..ranks.start
        }
        Direction::Backward => {
            ranks.end -= count;
            ranks.end..ranks.end + count
        }
    }
}
