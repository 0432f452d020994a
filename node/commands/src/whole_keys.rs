//! Reads a key of any type with its version, for ports that have no Redis commands.

use bytes::Bytes;
use kvasir_core::redis::stream::WholeStream;
use kvasir_core::version::{RedisType, Version, Versioned};
use kvasir_pages::Direction::Forward;

use crate::call::{Call, check_key};
use crate::collection::Collection;
use crate::counters::integer_text;
use crate::error::CommandResult;
use crate::keyspace::Stamp;
use crate::request::RequestBuilder;
use crate::scores::decode_score;
use crate::streams;
use crate::table::READ_KEY;

/// Begins a reply that is no error.
const FOUND: u8 = 0;

/// The stamp, the time of the last write, the type and deadline, and the elements. A stream follows.
type Encoded = (Stamp, Option<u64>, Option<(RedisType, Option<u64>)>, Vec<Bytes>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WholeKey {
    pub stamp: Stamp,
    /// `None` if not even a tombstone is left. A value in it is empty.
    pub record: Option<Versioned>,
    /// A string by itself, or the items or members of a collection. A field is followed by its value,
    /// and a member of a sorted set by its [encoded](kvasir_core::redis::Score::encode) score.
    pub elements: Vec<Bytes>,
    pub stream: Option<WholeStream>,
}

impl RequestBuilder {
    /// Adds an item whose reply is a [`WholeKey`], which has elements only `with_value`.
    pub fn read_key(&mut self, database: u8, key: &Bytes, with_value: bool) {
        let args = [Bytes::new(), key.clone(), integer_text(with_value.into())];
        self.command(database, &READ_KEY, &args);
    }
}

impl WholeKey {
    /// Returns `None` if the reply is an error.
    pub fn decode(reply: &[u8]) -> Option<Self> {
        let (encoded, rest): (Encoded, _) =
            postcard::take_from_bytes(reply.strip_prefix(&[FOUND])?).ok()?;
        let stream = (!rest.is_empty()).then(|| postcard::from_bytes(rest)).transpose().ok()?;
        let (stamp @ [incarnation, epoch, counter], written_ms, live, elements) = encoded;
        let record = written_ms.map(|written_ms| Versioned {
            incarnation,
            version: Version { epoch, counter },
            written_ms,
            deadline_ms: live.and_then(|(_, deadline_ms)| deadline_ms),
            kind: live.map_or(RedisType::String, |(kind, _)| kind),
            value: live.map(|_| Bytes::new()),
        });
        Some(Self { stamp, record, elements, stream })
    }
}

fn elements(call: &mut Call, mut collection: Collection) -> CommandResult<Vec<Bytes>> {
    let (data, all) = (&mut call.data, (0..collection.len(), Forward));
    Ok(match collection.kind() {
        RedisType::List => collection.elements(data, all)?,
        RedisType::Set => collection.all_named(data)?.into_iter().map(|one| one.0).collect(),
        RedisType::SortedSet => {
            let members = collection.all_named(data)?.into_iter();
            members.flat_map(|(name, score)| [name, decode_score(&score).encode()]).collect()
        }
        _ => collection.all_named(data)?.into_iter().flat_map(<[Bytes; 2]>::from).collect(),
    })
}

/// Takes a key, and 1 or 0 for whether to read its value.
pub(crate) fn read_key(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let key = &args[1];
    check_key(key)?;
    let entry = call.peek(key);
    let live = entry.as_ref().map(|entry| (entry.kind, entry.deadline_ms));
    let mut stream = None;
    let elements = match entry.filter(|_| args[2] == "1") {
        None => Vec::new(),
        Some(entry) if entry.kind == RedisType::String => vec![entry.value],
        Some(entry) if entry.kind == RedisType::Stream => {
            let tree = Collection::of(call, key, entry)?;
            stream = Some(streams::whole::read(&mut call.data, tree)?);
            Vec::new()
        }
        Some(entry) => Collection::of(call, key, entry).and_then(|all| elements(call, all))?,
    };
    call.reply.reserve(elements.iter().map(|element| 1 + element.len()).sum())?;
    let written_ms = call.data.keyspace.written_ms(call.database, key);
    let encoded: Encoded = (call.stamp(key), written_ms, live, elements);
    call.reply.buffer.push(FOUND);
    call.reply.buffer.append(&mut postcard::to_vec(&encoded).expect("a vector takes plain data"));
    if let Some(stream) = stream {
        call.reply.reserve(stream.words().map(Bytes::len).sum())?;
        call.reply
            .buffer
            .append(&mut postcard::to_vec(&stream).expect("a vector takes plain data"));
    }
    call.reply.reserve(0)
}
