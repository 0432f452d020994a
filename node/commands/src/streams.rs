//! One command's draft of a stream, which is a collection with six indexes.
//!
//! ```text
//! index      key                  value
//! ENTRIES    id                   fields and values
//! STATE      (empty)              last ID, entries added, highest deleted ID
//! GROUPS     group                last delivered ID, entries read
//! CONSUMERS  [group] consumer     seen time, active time
//! PENDING    [group] id           consumer, delivery time, deliveries
//! OWNED      [group][consumer] id (empty)
//! ```
//!
//! An ID in a key is 16 bytes that sort like it. `[name]` is its length as a varint, the name and a
//! zero. Values are in postcard's encoding. The state is always there, so a stream without entries
//! keeps its key.

mod arguments;
pub(crate) mod claims;
mod consumers;
pub(crate) mod entries;
pub(crate) mod groups;
pub(crate) mod info;
pub(crate) mod reads;
pub(crate) mod whole;

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use kvasir_core::redis::stream::StreamId;
use kvasir_core::version::RedisType;
use kvasir_pages::{Direction, Element};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::call::Call;
use crate::collection::{Collection, Probe};
use crate::data::Data;
use crate::error::CommandResult;
use crate::reply::ReplyWriter;

const ENTRIES: usize = 0;
const STATE: usize = 1;
const GROUPS: usize = 2;
const CONSUMERS: usize = 3;
const PENDING: usize = 4;
const OWNED: usize = 5;
pub(crate) const INDEXES: usize = 6;

/// An ID with its encoded fields.
type StreamEntry = (StreamId, Bytes);

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct State {
    last_id: StreamId,
    entries_added: u64,
    max_deleted_id: StreamId,
}

struct Stream {
    tree: Collection,
    state: State,
    /// The state in the tree, or `None` if the key is absent.
    stored: Option<State>,
}

fn encode(value: &(impl Serialize + ?Sized)) -> Bytes {
    postcard::to_vec(value).expect("a vector takes plain data").into()
}

fn decode<'a, T: Deserialize<'a> + Default>(value: &'a [u8]) -> T {
    postcard::from_bytes(value).unwrap_or_default()
}

fn id_probe(position: usize, prefix: &[u8], id: StreamId) -> Probe {
    Probe::new(position, prefix, &u128::from(id).to_be_bytes())
}

/// Returns the ID at the end of a key.
fn id_of(element: Element<'_>) -> StreamId {
    element.key.last_chunk().map_or(0, |id| u128::from_be_bytes(*id)).into()
}

impl Stream {
    fn of(data: &mut Data, mut tree: Collection) -> CommandResult<Self> {
        let stored = tree.run(data, |tree, pages| tree.get(pages, STATE, b""))?.flatten();
        let stored = stored.map(|state| decode(&state));
        Ok(Self { tree, state: stored.unwrap_or_default(), stored })
    }

    /// Opens a key for a write.
    fn open(call: &mut Call, key: &Bytes) -> CommandResult<Self> {
        let tree = Collection::open(call, key, RedisType::Stream)?;
        Self::of(&mut call.data, tree)
    }

    /// Opens a key for the client, which counts as a hit or a miss.
    fn view(call: &mut Call, key: &Bytes) -> CommandResult<Self> {
        let tree = Collection::view(call, key, RedisType::Stream)?;
        Self::of(&mut call.data, tree)
    }

    fn exists(&self) -> bool {
        self.stored.is_some()
    }

    fn len(&self) -> usize {
        self.tree.len()
    }

    fn get(&mut self, data: &mut Data, index: usize, key: &[u8]) -> CommandResult<Option<Bytes>> {
        Ok(self.tree.run(data, |tree, pages| tree.get(pages, index, key))?.flatten())
    }

    /// Like [`Collection::update`], but a full disk refuses only the commands that say that they add
    /// something. Consumers must still be able to work a stream off.
    fn update(
        &mut self,
        data: &mut Data,
        (index, probes): (usize, impl IntoIterator<Item = Probe>),
        change: impl FnMut(usize, &mut Option<Bytes>),
    ) -> CommandResult {
        let (has_added, mut probes) = (data.has_added, SmallVec::<_, 1>::from_iter(probes));
        let result = self.tree.update(data, (index, &mut probes), change);
        data.has_added = has_added;
        result
    }

    fn set(
        &mut self,
        data: &mut Data,
        (index, probe): (usize, Probe),
        mut new: Option<Bytes>,
    ) -> CommandResult {
        self.update(data, (index, [probe]), |_, value| *value = new.take())
    }

    /// Returns the ranks of the keys that are a prefix and one of these IDs.
    fn ranks(
        &mut self,
        data: &mut Data,
        (index, prefix): (usize, &[u8]),
        ids: RangeInclusive<StreamId>,
    ) -> CommandResult<Range<usize>> {
        let mut above = id_probe(0, prefix, *ids.end());
        above.key.push(0);
        // The ends of the entries need no leaf, which may be unloaded.
        let start = match *ids.start() {
            id if index == ENTRIES && id > self.state.last_id => self.len(),
            StreamId::ZERO if index == ENTRIES => 0,
            id => self.tree.rank(data, index, &id_probe(0, prefix, id).key)?,
        };
        let end = match index == ENTRIES && *ids.end() >= self.state.last_id {
            true => self.len(),
            false => self.tree.rank(data, index, &above.key)?,
        };
        Ok(if self.tree.is_complete() { start.min(end)..end } else { 0..0 })
    }

    /// Returns the ranks of the keys that are a prefix and a higher ID.
    fn ranks_after(
        &mut self,
        data: &mut Data,
        place: (usize, &[u8]),
        id: StreamId,
    ) -> CommandResult<Range<usize>> {
        id.next().map_or(Ok(0..0), |next| self.ranks(data, place, next..=StreamId::MAX))
    }

    /// Returns what `pick` takes from each element with these ranks.
    fn collect<T>(
        &mut self,
        data: &mut Data,
        (index, ranks): (usize, Range<usize>),
        pick: impl Fn(Element<'_>) -> T,
    ) -> CommandResult<Vec<T>> {
        let mut all = Vec::new();
        self.tree.read(data, index, (ranks, Direction::Forward), |element| {
            all.push(pick(element));
            Ok(())
        })?;
        Ok(all)
    }

    fn entries(&mut self, data: &mut Data, ranks: Range<usize>) -> CommandResult<Vec<StreamEntry>> {
        self.collect(data, (ENTRIES, ranks), |entry| (id_of(entry), entry.share(entry.value)))
    }

    fn first_entry(&mut self, data: &mut Data) -> CommandResult<Option<StreamEntry>> {
        Ok(self.entries(data, 0..self.len().min(1))?.pop())
    }

    fn last_entry(&mut self, data: &mut Data) -> CommandResult<Option<StreamEntry>> {
        Ok(self.entries(data, self.len().saturating_sub(1)..self.len())?.pop())
    }

    /// Returns the encoded fields of each ID that has an entry.
    fn fields_of(
        &mut self,
        data: &mut Data,
        ids: &[StreamId],
    ) -> CommandResult<Vec<Option<Bytes>>> {
        let mut all = vec![None; ids.len()];
        let probes = ids.iter().enumerate().map(|(at, id)| id_probe(at, b"", *id));
        self.update(data, (ENTRIES, probes), |at, fields| all[at].clone_from(fields))?;
        Ok(all)
    }

    fn finish(mut self, data: &mut Data) -> CommandResult<Collection> {
        if self.stored != Some(self.state) {
            let state = encode(&self.state);
            self.set(data, (STATE, Probe::new(0, b"", b"")), Some(state))?;
        }
        Ok(self.tree)
    }

    /// Writes its changes, and creates its key if that is absent.
    fn save(self, call: &mut Call) -> CommandResult {
        self.finish(&mut call.data)?.save(call)
    }

    /// Like [`Self::save`], if no entry is new, and no group has gone back or away. Waking the readers
    /// for the work of consumers would let idle ones keep each other busy.
    fn save_quietly(self, call: &mut Call) -> CommandResult {
        self.finish(&mut call.data)?.save_quietly(call)
    }
}

impl ReplyWriter {
    fn id(&mut self, id: StreamId) -> CommandResult {
        let mut digits = [core::fmt::NumBuffer::new(), core::fmt::NumBuffer::new()];
        let [ms, sequence] = &mut digits;
        let mut text = SmallVec::<u8, 41>::new();
        for part in [id.ms.format_into(ms), "-", id.sequence.format_into(sequence)] {
            text.extend(part.as_bytes());
        }
        self.bulk(&text)
    }

    /// Writes a time or a counter. One that a client has set may exceed Redis's integers.
    fn unsigned(&mut self, number: u64) -> CommandResult {
        self.integer(i64::try_from(number).unwrap_or(i64::MAX))
    }

    /// Writes an ID with its encoded fields. Those of a deleted entry are empty.
    fn entry(&mut self, id: StreamId, fields: &[u8]) -> CommandResult {
        self.array(2)?;
        self.id(id)?;
        if fields.is_empty() {
            return self.null_array();
        }
        let fields: Vec<&[u8]> = decode(fields);
        self.array(fields.len())?;
        fields.iter().try_for_each(|field| self.bulk(field))
    }

    fn entries(&mut self, entries: &[StreamEntry]) -> CommandResult {
        self.array(entries.len())?;
        entries.iter().try_for_each(|(id, fields)| self.entry(*id, fields))
    }
}
