//! Reads a stream with its groups from the reply to `XINFO STREAM key FULL COUNT 0`.
//!
//! Fields are found by name, since each version of Redis has added some.

use kvasir_core::redis::stream::{
    Delivery, StreamId, WholeConsumer, WholeGroup, WholeStream, Word,
};

use super::resp::Reply;

fn list<T>(reply: &Reply, parse: impl Fn(&Reply) -> Option<T>) -> Option<Vec<T>> {
    items(reply)?.iter().map(parse).collect()
}

fn items(reply: &Reply) -> Option<&[Reply]> {
    if let Reply::Array(items) = reply { Some(items) } else { None }
}

fn word(reply: &Reply) -> Option<Word> {
    if let Reply::Text(text) = reply { Some(Word(text.clone())) } else { None }
}

fn id(reply: &Reply) -> Option<StreamId> {
    StreamId::parse(&word(reply)?.0, 0)
}

fn field<'a>(map: &'a Reply, name: &str) -> Option<&'a Reply> {
    let mut pairs = items(map)?.as_chunks().0.iter();
    pairs.find(|[key, _]| matches!(key, Reply::Text(key) if key == name)).map(|[_, value]| value)
}

fn entry(reply: &Reply) -> Option<(StreamId, Vec<Word>)> {
    let [entry_id, fields] = items(reply)? else { return None };
    Some((id(entry_id)?, list(fields, word)?))
}

fn delivery(reply: &Reply) -> Option<Delivery> {
    let [entry_id, ms, count, ..] = items(reply)? else { return None };
    Some(Delivery { id: id(entry_id)?, delivered_ms: ms.number()?, deliveries: count.number()? })
}

fn consumer(reply: &Reply) -> Option<WholeConsumer> {
    let seen_ms = field(reply, "seen-time")?.number()?;
    Some(WholeConsumer {
        name: word(field(reply, "name")?)?,
        seen_ms,
        active_ms: field(reply, "active-time").map_or(Some(seen_ms), Reply::number),
        pending: list(field(reply, "pending")?, delivery)?,
    })
}

fn group(reply: &Reply) -> Option<WholeGroup> {
    Some(WholeGroup {
        name: word(field(reply, "name")?)?,
        last_id: id(field(reply, "last-delivered-id")?)?,
        entries_read: field(reply, "entries-read").and_then(Reply::number),
        consumers: list(field(reply, "consumers")?, consumer)?,
    })
}

pub(super) fn parse_stream(reply: &Reply) -> Option<WholeStream> {
    Some(WholeStream {
        entries: list(field(reply, "entries")?, entry)?,
        last_id: id(field(reply, "last-generated-id")?)?,
        entries_added: field(reply, "entries-added").and_then(Reply::number).unwrap_or(0),
        max_deleted_id: field(reply, "max-deleted-entry-id").and_then(id).unwrap_or_default(),
        groups: list(field(reply, "groups")?, group)?,
    })
}
