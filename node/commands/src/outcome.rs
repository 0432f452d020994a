//! What a run of a request returns, and its encoding.
//!
//! ```text
//! outcome = ABORTED | REPLIED hits:u32 misses:u32 item* message*
//! item    = length:u32 resp | STAMP:u32 stamp
//! message = MESSAGE:u32 database:u8 channel payload
//! ```
//!
//! Numbers are little-endian and of fixed width, so that they can be filled in afterwards, and a
//! reply is written only once. A channel and a payload follow their lengths as varints. Receipts keep outcomes, so later versions must read this format.

use bytes::{Buf, Bytes};

use crate::error::{CommandError, CommandResult};
use crate::keyspace::Stamp;
use crate::reply::ReplyWriter;
use crate::wire::{Reader, VARINT_MAX_BYTES, put_bytes, put_stamp};

const ABORTED: u8 = 0;
const REPLIED: u8 = 1;
/// Takes the place of a reply's length. No reply is that long.
const STAMP: u32 = u32::MAX;
const MESSAGE: u32 = STAMP - 1;
const HEADER_BYTES: usize = 9;
const LENGTH_BYTES: usize = size_of::<u32>();
/// Enough for a status, a number or a short string.
const USUAL_ITEM_BYTES: usize = 48;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A required stamp did not match, and nothing ran.
    Aborted,
    Replies(Replies),
}

/// Yields one reply for each item of the request, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replies {
    /// The lookups that Redis counts in `keyspace_hits`.
    pub hits: u64,
    /// The lookups that Redis counts in `keyspace_misses`.
    pub misses: u64,
    /// The sender has to publish these before it replies.
    pub published: Vec<Published>,
    /// The items that were not yet returned. They are known to be well-formed.
    items: Bytes,
    count: usize,
}

/// A message that a script has published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    pub database: u8,
    pub channel: Bytes,
    pub payload: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A command's reply, ready for the client. It shares the outcome's buffer.
    Resp(Bytes),
    /// The stamp of a watched key.
    Stamp(Stamp),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the outcome of a Redis request is malformed")]
pub struct MalformedOutcome;

impl Outcome {
    pub fn decode(bytes: Bytes) -> Result<Self, MalformedOutcome> {
        match bytes[..] {
            [ABORTED] => Ok(Self::Aborted),
            [REPLIED, ..] => Replies::decode(bytes).map(Self::Replies).ok_or(MalformedOutcome),
            _ => Err(MalformedOutcome),
        }
    }
}

impl Replies {
    fn decode(mut bytes: Bytes) -> Option<Self> {
        let mut reader = Reader::new(&bytes);
        reader.u8()?;
        let (hits, misses) = (reader.u32()?.into(), reader.u32()?.into());
        let (mut count, mut published) = (0, Vec::new());
        while reader.remaining() > 0 {
            let length = reader.u32()?;
            if length == MESSAGE {
                let (database, channel) = (reader.database()?, reader.bytes()?);
                published.push(Published { database, channel, payload: reader.bytes()? });
                continue;
            } else if !published.is_empty() {
                return None;
            }
            reader.take(if length == STAMP { size_of::<Stamp>() } else { length as usize })?;
            count += 1;
        }
        bytes.advance(HEADER_BYTES);
        Some(Self { hits, misses, published, items: bytes, count })
    }
}

impl Iterator for Replies {
    type Item = Reply;

    fn next(&mut self) -> Option<Reply> {
        self.count = self.count.checked_sub(1)?;
        Some(match self.items.get_u32_le() {
            STAMP => Reply::Stamp(std::array::from_fn(|_| self.items.get_u64_le())),
            length => Reply::Resp(self.items.split_to(length as usize)),
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.count, Some(self.count))
    }
}

impl ExactSizeIterator for Replies {}

pub(crate) fn aborted() -> Bytes {
    Bytes::from_static(&[ABORTED])
}

/// Starts the outcome of a request that runs.
pub(crate) fn begin(items: usize, max_bytes: usize, resp3: bool) -> ReplyWriter {
    let max_bytes = max_bytes.min(MESSAGE as usize);
    let mut buffer = Vec::with_capacity(HEADER_BYTES + max_bytes.min(items * USUAL_ITEM_BYTES));
    buffer.push(REPLIED);
    buffer.resize(HEADER_BYTES, 0);
    ReplyWriter::new(buffer, max_bytes, resp3)
}

/// Starts a command's reply, and returns its position for [`end_reply`].
pub(crate) fn begin_reply(writer: &mut ReplyWriter) -> CommandResult<usize> {
    writer.reserve(LENGTH_BYTES)?;
    writer.buffer.extend_from_slice(&[0; LENGTH_BYTES]);
    Ok(writer.buffer.len())
}

/// Ends a command's reply. An error replaces whatever the command has written.
pub(crate) fn end_reply(
    writer: &mut ReplyWriter,
    start: usize,
    result: CommandResult,
) -> CommandResult {
    match result {
        Err(CommandError::Reply(text)) => {
            writer.buffer.truncate(start);
            writer.error(&text)?;
        }
        other => other?,
    }
    let length = (writer.buffer.len() - start) as u32;
    writer.buffer[start - LENGTH_BYTES..start].copy_from_slice(&length.to_le_bytes());
    Ok(())
}

pub(crate) fn add_stamp(writer: &mut ReplyWriter, stamp: Stamp) -> CommandResult {
    writer.reserve(LENGTH_BYTES + size_of::<Stamp>())?;
    writer.buffer.extend_from_slice(&STAMP.to_le_bytes());
    put_stamp(&mut writer.buffer, stamp);
    Ok(())
}

pub(crate) fn add_message(writer: &mut ReplyWriter, message: &Published) -> CommandResult {
    let Published { database, channel, payload } = message;
    writer.reserve(LENGTH_BYTES + 1 + 2 * VARINT_MAX_BYTES + channel.len() + payload.len())?;
    writer.buffer.extend_from_slice(&MESSAGE.to_le_bytes());
    writer.buffer.push(*database);
    put_bytes(&mut writer.buffer, channel);
    put_bytes(&mut writer.buffer, payload);
    Ok(())
}

pub(crate) fn finish(mut writer: ReplyWriter, hits: u32, misses: u32) -> Bytes {
    let counts = [hits, misses].map(u32::to_le_bytes);
    writer.buffer[1..HEADER_BYTES].copy_from_slice(counts.as_flattened());
    writer.buffer.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{LIMITS, MemoryKeyspace, request};

    #[test]
    fn encoding_is_stable() {
        let bytes = MemoryKeyspace::new().run(&request("get k"), LIMITS).unwrap();
        assert_eq!(bytes, b"\x01\0\0\0\0\x01\0\0\0\x05\0\0\0$-1\r\n"[..]);
        assert_eq!(Outcome::decode(Bytes::from_static(b"\0")), Ok(Outcome::Aborted));
        for malformed in [Bytes::new(), bytes.slice(..5), bytes.slice(..17), bytes.slice(1..)] {
            assert_eq!(Outcome::decode(malformed), Err(MalformedOutcome));
        }
        let publishing = request("eval redis.call('publish','c','hi') 0");
        let bytes = MemoryKeyspace::new().run(&publishing, LIMITS).unwrap();
        assert_eq!(bytes[9..], b"\x05\0\0\0$-1\r\n\xfe\xff\xff\xff\0\x01c\x02hi"[..]);
    }
}
