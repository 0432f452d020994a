//! The Redis types that can be imported: how each is read, and how its reply becomes a value.

use bytes::Bytes;
use kvasir_core::redis::ELEMENT_OVERHEAD_BYTES;
use kvasir_core::redis::Score;
use kvasir_core::redis::json;
use kvasir_core::redis::stream::WholeStream;
use kvasir_core::version::RedisType;

use super::resp::{Reply, ReplyLimits};
use super::stream::parse_stream;
use crate::import::line::ImportValue;

/// Returns the type with this reply of `TYPE`, if it can be imported.
pub(super) fn parse_type(name: &str) -> Option<RedisType> {
    RedisType::ALL.into_iter().find(|kind| kind.name() == name)
}

pub(super) fn length_command(kind: RedisType, key: &[u8]) -> Vec<&[u8]> {
    let name: &[u8] = match kind {
        RedisType::String => b"STRLEN",
        RedisType::Hash => b"HLEN",
        RedisType::Set => b"SCARD",
        RedisType::SortedSet => b"ZCARD",
        RedisType::List => b"LLEN",
        RedisType::Stream => b"XLEN",
    };
    vec![name, key]
}

pub(super) fn read_command(kind: RedisType, key: &[u8]) -> Vec<&[u8]> {
    match kind {
        RedisType::String => vec![b"GET", key],
        RedisType::Hash => vec![b"HGETALL", key],
        RedisType::Set => vec![b"SMEMBERS", key],
        RedisType::SortedSet => vec![b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
        RedisType::List => vec![b"LRANGE", key, b"0", b"-1"],
        RedisType::Stream => vec![b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"],
    }
}

/// Returns how much of the reply to [`read_command`] is needed for a key of up to this size.
pub(super) fn read_limits(kind: RedisType, max_bytes: usize) -> ReplyLimits {
    // That of a stream has IDs as text, and the names of its own fields.
    ReplyLimits::uniform(if kind == RedisType::Stream { 1_024 + 3 * max_bytes } else { max_bytes })
}

pub(super) enum KeyContent {
    Value {
        bytes: u64,
        value: ImportValue,
        fields: Vec<Bytes>,
        has_geohashes: bool,
    },
    /// A string that only the `PF` commands can read.
    HyperLogLog(u64),
    TooLarge(u64),
    Gone,
    Other(Reply),
}

/// Returns the command that reads enough of a string to recognize a HyperLogLog.
pub(super) fn head_command(key: &[u8]) -> Vec<&[u8]> {
    vec![b"GETRANGE", key, b"0", b"15"]
}

/// Parses the replies to a string's length command and [`head_command`], which a dry run sends.
pub(super) fn parse_string_head(length: Reply, head: Reply) -> KeyContent {
    match (length, head) {
        (Reply::Integer(length @ 0..), Reply::Text(head)) => string(length as u64, head),
        (Reply::Integer(_), other) | (other, _) => KeyContent::Other(other),
    }
}

fn string(bytes: u64, value: Bytes) -> KeyContent {
    // The header of a HyperLogLog has 16 bytes: a name, an encoding, three zeros and a count.
    if value.len() >= 16 && matches!(value[..8], [b'H', b'Y', b'L', b'L', 0 | 1, 0, 0, 0]) {
        return KeyContent::HyperLogLog(bytes);
    }
    let value = ImportValue::plain(value);
    KeyContent::Value { bytes, value, fields: Vec::new(), has_geohashes: false }
}

/// Whether a score could be a geohash: an integer of up to 52 bits. Those below 2^44 would lie in the
/// Southern Ocean, and are far more likely to be counts or times in milliseconds.
fn is_geohash(score: &[u8]) -> bool {
    let score = std::str::from_utf8(score).ok().and_then(|text| text.parse::<f64>().ok());
    score.is_some_and(|score| {
        score.fract() == 0.0 && (1_u64 << 44..1_u64 << 52).contains(&(score as u64))
    })
}

/// Parses the reply to a key's read command.
pub(super) fn parse_content(kind: RedisType, reply: Reply, max_bytes: usize) -> KeyContent {
    match (kind, reply) {
        (_, Reply::TooLarge { bytes, .. }) => KeyContent::TooLarge(bytes),
        (RedisType::String, Reply::Nil) => KeyContent::Gone,
        (RedisType::String, Reply::Text(value)) => string(value.len() as u64, value),
        (RedisType::Stream, Reply::Error(message)) if message == "ERR no such key" => {
            KeyContent::Gone
        }
        (RedisType::Stream, reply @ Reply::Array(_)) => stream(&reply, max_bytes),
        (kind, Reply::Array(elements)) if kind != RedisType::String => {
            parse_collection(kind, elements, max_bytes)
        }
        (_, other) => KeyContent::Other(other),
    }
}

fn collection(json: Bytes) -> ImportValue {
    ImportValue { content_type: Some(json::MEDIA_TYPE.to_owned()), ..ImportValue::plain(json) }
}

fn stream(reply: &Reply, max_bytes: usize) -> KeyContent {
    let stream = match parse_stream(reply).map(WholeStream::validated) {
        Some(Ok(stream)) => stream,
        Some(Err(cause)) => return KeyContent::Other(Reply::Error(cause)),
        None => return KeyContent::Other(Reply::Nil),
    };
    let bytes = stream.words().map(|word| word.len() as u64).sum();
    if stream.counted_bytes() > max_bytes {
        return KeyContent::TooLarge(bytes);
    }
    let value = collection(json::encode_stream(stream));
    KeyContent::Value { bytes, value, fields: Vec::new(), has_geohashes: false }
}

fn parse_collection(kind: RedisType, elements: Vec<Reply>, max_bytes: usize) -> KeyContent {
    let (mut texts, mut bytes) = (Vec::with_capacity(elements.len()), 0);
    let is_score = |index: usize| kind == RedisType::SortedSet && index % 2 == 1;
    let (count, mut is_complete) = (elements.len(), true);
    for (index, element) in elements.into_iter().enumerate() {
        match element {
            Reply::Text(text) => {
                bytes += if is_score(index) { Score::BYTES } else { text.len() } as u64;
                texts.push(text);
            }
            Reply::TooLarge { bytes: more, .. } => (bytes, is_complete) = (bytes + more, false),
            other => return KeyContent::Other(other),
        }
    }
    let count =
        if matches!(kind, RedisType::Hash | RedisType::SortedSet) { count / 2 } else { count };
    if !is_complete || bytes + (count * ELEMENT_OVERHEAD_BYTES) as u64 > max_bytes as u64 {
        return KeyContent::TooLarge(bytes);
    }
    let (pairs, mut fields) = (texts.as_chunks::<2>().0.iter(), Vec::new());
    let has_geohashes = kind == RedisType::SortedSet && pairs.clone().all(|p| is_geohash(&p[1]));
    let value = match kind {
        _ if count == 0 => return KeyContent::Gone,
        RedisType::Hash => {
            fields.extend(texts.iter().step_by(2).cloned());
            let pairs = pairs.map(|pair| (pair[0].clone(), pair[1].clone()));
            json::encode_hash(&pairs.collect::<Vec<_>>())
        }
        RedisType::SortedSet => {
            let members = pairs.map(|pair| Some((Score::parse(&pair[1])?, &pair[0])));
            let Some(members) = members.collect::<Option<Vec<_>>>() else {
                return KeyContent::Other(Reply::Nil);
            };
            json::encode_sorted_set(members.into_iter())
        }
        RedisType::List => json::encode_list(texts.iter()),
        _ => json::encode_set(texts.iter()),
    };
    KeyContent::Value { bytes, value: collection(value), fields, has_geohashes }
}
