//! A RESP2 client codec with bounded memory: oversized replies are measured and discarded.

use std::io::{Error, ErrorKind, Result};

use bytes::Bytes;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

/// Longest line that is not a bulk string.
const LINE_MAX_BYTES: u64 = 64 * 1024;
/// Bytes kept from the start of an oversized string.
const HEAD_BYTES: u64 = 128;
/// Maximum array nesting. The reply to `XINFO STREAM` is the deepest.
const DEPTH_MAX: usize = 7;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Error(String),
    Integer(i64),
    /// A simple or a bulk string.
    Text(Bytes),
    Nil,
    Array(Vec<Reply>),
    /// A reply that exceeds the limits. `bytes` is its size, and `head` is the start of a string.
    TooLarge {
        head: Bytes,
        bytes: u64,
    },
}

impl Reply {
    /// Returns a non-negative integer: a count, a size or a time.
    pub fn number(&self) -> Option<u64> {
        let Self::Integer(number) = self else { return None };
        u64::try_from(*number).ok()
    }
}

/// How much of a reply is kept.
#[derive(Debug, Clone, Copy)]
pub struct ReplyLimits {
    /// Bytes of one string.
    pub string: u64,
    /// Bytes of all strings that are kept, where each element counts as at least one.
    pub total: u64,
}

impl ReplyLimits {
    pub const fn uniform(bytes: usize) -> Self {
        Self { string: bytes as u64, total: bytes as u64 }
    }
}

/// Commands that are sent together.
#[derive(Debug, Default)]
pub struct Pipeline {
    pub bytes: Vec<u8>,
    /// The limits for each command's reply.
    pub limits: Vec<ReplyLimits>,
}

impl Pipeline {
    pub fn push(&mut self, args: &[&[u8]], limits: ReplyLimits) {
        self.bytes.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
        for arg in args {
            self.bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            self.bytes.extend_from_slice(arg);
            self.bytes.extend_from_slice(b"\r\n");
        }
        self.limits.push(limits);
    }
}

fn malformed() -> Error {
    Error::new(ErrorKind::InvalidData, "it does not speak the Redis protocol")
}

fn closed() -> Error {
    Error::new(ErrorKind::UnexpectedEof, "it closed the connection")
}

/// Reads one reply to its end.
pub async fn read(stream: &mut (impl AsyncBufRead + Unpin), limits: ReplyLimits) -> Result<Reply> {
    // Incomplete arrays, each with the number of elements still missing.
    let mut open_arrays: Vec<(Vec<Reply>, u64)> = Vec::new();
    let (mut kept, mut seen, mut line) = (0_u64, 0_u64, Vec::new());
    loop {
        line.clear();
        stream.take(LINE_MAX_BYTES).read_until(b'\n', &mut line).await?;
        let Some([kind, rest @ ..]) = line.strip_suffix(b"\r\n") else {
            let is_truncated = !line.ends_with(b"\n") && (line.len() as u64) < LINE_MAX_BYTES;
            return Err(if is_truncated { closed() } else { malformed() });
        };
        let number = std::str::from_utf8(rest).ok().and_then(|text| text.parse::<i64>().ok());
        let mut size = 0;
        let mut reply = match (kind, number) {
            (b'+' | b'-', _) => {
                size = rest.len() as u64;
                match kind {
                    b'+' => Reply::Text(Bytes::copy_from_slice(rest)),
                    _ => Reply::Error(String::from_utf8_lossy(rest).into_owned()),
                }
            }
            (b':', Some(number)) => Reply::Integer(number),
            (b'$' | b'*', Some(-1)) => Reply::Nil,
            (b'$', Some(length @ 0..)) => {
                let length = length as u64;
                size = if length <= limits.string { length } else { length.min(HEAD_BYTES) };
                seen = seen.saturating_add(length);
                string(stream, length, size).await?
            }
            (b'*', Some(0)) => Reply::Array(Vec::new()),
            (b'*', Some(count @ 1..)) if open_arrays.len() < DEPTH_MAX => {
                open_arrays.push((Vec::new(), count as u64));
                continue;
            }
            _ => return Err(malformed()),
        };
        kept = kept.saturating_add(size.max(1));
        loop {
            let Some((elements, missing)) = open_arrays.last_mut() else { return Ok(reply) };
            if kept <= limits.total {
                elements.push(reply);
            }
            *missing -= 1;
            if *missing > 0 {
                break;
            }
            reply = match open_arrays.pop() {
                Some((elements, _)) if kept <= limits.total => Reply::Array(elements),
                _ => Reply::TooLarge { head: Bytes::new(), bytes: seen },
            };
        }
    }
}

/// Reads a bulk string of `length` bytes, and keeps the first `keep`.
async fn string(stream: &mut (impl AsyncBufRead + Unpin), length: u64, keep: u64) -> Result<Reply> {
    let (mut head, mut end) = (vec![0; keep as usize], [0; 2]);
    let map_eof =
        |error: Error| if error.kind() == ErrorKind::UnexpectedEof { closed() } else { error };
    stream.read_exact(&mut head).await.map_err(map_eof)?;
    if keep < length {
        tokio::io::copy_buf(&mut stream.take(length - keep), &mut tokio::io::sink()).await?;
    }
    stream.read_exact(&mut end).await.map_err(map_eof)?;
    match &end {
        b"\r\n" if keep == length => Ok(Reply::Text(head.into())),
        b"\r\n" => Ok(Reply::TooLarge { head: head.into(), bytes: length }),
        _ => Err(malformed()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use proptest::prelude::*;

    fn read_all(mut bytes: &[u8], limits: ReplyLimits) -> Result<Vec<Reply>> {
        let mut replies = Vec::new();
        while !bytes.is_empty() {
            replies.push(read(&mut bytes, limits).now_or_never().unwrap()?);
        }
        Ok(replies)
    }

    #[test]
    fn resp_parses_every_reply_type() {
        let bytes = b"-NO way\r\n:-2\r\n$-1\r\n*2\r\n+0\r\n*2\r\n$2\r\n\r\n\r\n$0\r\n\r\n*0\r\n";
        let text = |text: &'static str| Reply::Text(text.into());
        let page = Reply::Array(vec![text("0"), Reply::Array(vec![text("\r\n"), text("")])]);
        let error = Reply::Error("NO way".into());
        let expected = [error, Reply::Integer(-2), Reply::Nil, page, Reply::Array(Vec::new())];
        assert_eq!(read_all(bytes, ReplyLimits::uniform(9)).unwrap(), expected);
    }

    #[test]
    fn oversized_reply_is_measured_and_next_reply_is_intact() {
        let long = format!("$1000\r\n{}\r\n", "x".repeat(1000));
        let bytes = format!("{long}*101\r\n{}:7\r\n", "$5\r\nabcde\r\n".repeat(101));
        let expected = [
            Reply::TooLarge { head: "x".repeat(128).into(), bytes: 1000 },
            Reply::TooLarge { head: Bytes::new(), bytes: 505 },
            Reply::Integer(7),
        ];
        assert_eq!(read_all(bytes.as_bytes(), ReplyLimits::uniform(500)).unwrap(), expected);
    }

    #[test]
    fn truncated_reply_is_distinguished_from_another_protocol() {
        let kind = |bytes: &[u8]| read_all(bytes, ReplyLimits::uniform(9)).unwrap_err().kind();
        for cut in [&b"+O"[..], b"$5\r\nab", b"*2\r\n:1\r\n", b"$9999999999999\r\nab"] {
            assert_eq!(kind(cut), ErrorKind::UnexpectedEof);
        }
        for other in [&b"HTTP/1.1 400\r\n"[..], b"$1\r\nabc", &b"*1\r\n".repeat(8), b"+a\n"] {
            assert_eq!(kind(other), ErrorKind::InvalidData);
        }
    }

    proptest! {
        #[test]
        fn resp_never_panics_on_arbitrary_input(text in "([*$:+-]-?[0-9]{0,19}\r\n|[a-z]{0,3}){0,12}") {
            let _ = read_all(text.as_bytes(), ReplyLimits::uniform(9));
        }
    }
}
