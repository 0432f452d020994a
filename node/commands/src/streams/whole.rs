//! Reads and writes a stream with all its groups, for ports that have no Redis commands.

use bytes::Bytes;
use kvasir_core::redis::stream::{WholeConsumer, WholeGroup, WholeStream, Word};
use kvasir_core::version::RedisType;

use super::consumers::{Consumer, Group, Pending};
use super::{CONSUMERS, ENTRIES, State, Stream, decode, encode, id_of, id_probe};
use crate::call::Call;
use crate::collection::{Collection, Probe};
use crate::data::Data;
use crate::error::{CommandError, CommandResult};
use crate::request::RequestBuilder;
use crate::table::PUT_STREAM;

pub(crate) fn read(data: &mut Data, tree: Collection) -> CommandResult<WholeStream> {
    let (mut stream, mut groups) = (Stream::of(data, tree)?, Vec::new());
    let entries = stream.collect(data, (ENTRIES, 0..stream.len()), |entry| {
        let fields = decode::<Vec<&[u8]>>(entry.value).into_iter();
        (id_of(entry), fields.map(|field| Word(entry.share(field))).collect())
    })?;
    for group in stream.groups(data)? {
        let mut consumers = Vec::from_iter(stream.consumers(data, &group)?.into_iter().map(
            |(name, Consumer { seen_ms, active_ms })| WholeConsumer {
                name: Word(name),
                seen_ms,
                active_ms,
                pending: Vec::new(),
            },
        ));
        let ranks = stream.pending_ranks(data, (&group, None))?;
        for Pending { consumer, delivery } in stream.pending(data, (&group, None), ranks)? {
            if let Ok(at) = consumers.binary_search_by(|one| one.name.0.cmp(&consumer)) {
                consumers[at].pending.push(delivery);
            }
        }
        let Group { name, last_id, entries_read, .. } = group;
        groups.push(WholeGroup { name: Word(name), last_id, entries_read, consumers });
    }
    let State { last_id, entries_added, max_deleted_id } = stream.state;
    Ok(WholeStream { entries, last_id, entries_added, max_deleted_id, groups })
}

impl RequestBuilder {
    /// Adds an item that replaces a key with a [validated](WholeStream::validated) stream.
    pub fn put_stream(&mut self, database: u8, key: &Bytes, stream: &WholeStream) {
        self.command(database, &PUT_STREAM, &[Bytes::new(), key.clone(), encode(stream)]);
    }
}

/// Takes a key and an encoded stream.
pub(crate) fn put_stream(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let WholeStream { entries, last_id, entries_added, max_deleted_id, groups } =
        postcard::from_bytes(&args[2]).or(Err(CommandError::SYNTAX))?;
    let tree = Collection::replacing(call, &args[1], RedisType::Stream);
    let state = State { last_id, entries_added, max_deleted_id };
    let (mut stream, data) = (Stream { tree, state, stored: None }, &mut call.data);
    let probes = entries.iter().enumerate().map(|(at, (id, _))| id_probe(at, b"", *id));
    stream.update(data, (ENTRIES, probes), |at, value| *value = Some(encode(&entries[at].1)))?;
    for WholeGroup { name, last_id, entries_read, consumers } in groups {
        let (group, mut all) = (Group::new(name.0, (last_id, entries_read)), Vec::new());
        stream.put_group(data, &group)?;
        let probes = consumers.iter().enumerate();
        let probes = probes.map(|(at, one)| Probe::new(at, &group.prefix, &one.name.0));
        stream.update(data, (CONSUMERS, probes), |at, value| {
            let WholeConsumer { seen_ms, active_ms, .. } = consumers[at];
            *value = Some(encode(&Consumer { seen_ms, active_ms }));
        })?;
        for WholeConsumer { name: Word(name), pending, .. } in consumers {
            let pending = pending.into_iter();
            all.extend(pending.map(|delivery| Pending { consumer: name.clone(), delivery }));
        }
        let ids = Vec::from_iter(all.iter().map(|one| one.delivery.id));
        stream.update_pending(data, (&group, &ids), |at, one| *one = Some(all[at].clone()))?;
    }
    data.has_added = true;
    stream.save(call)?;
    call.reply.ok()
}
