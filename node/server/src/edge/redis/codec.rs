//! The Redis wire protocol: parses array and inline commands, and encodes replies in RESP2 or
//! RESP3.
//!
//! Arguments are sliced from the input buffer without copying. Declared lengths are checked against
//! the limits before any memory is allocated.

use bytes::{Buf, Bytes, BytesMut};

/// Each further argument counts with its memory towards the size of its command.
pub const FREE_ARGUMENTS: usize = 65_536;
/// Declaring more closes the connection.
const ARGUMENTS_MAX: usize = 1 << 24;
/// The argument list grows beyond this only as arguments arrive.
const ARGUMENTS_INITIAL_CAPACITY: usize = 8;
/// Maximum length of an inline command or of a length line.
const LINE_MAX_BYTES: usize = 64 * 1024;

/// An oversized argument up to this length is read and discarded. Declaring a longer one closes the
/// connection.
const DISCARD_MAX_BYTES: usize = 512 << 20;
pub const READ_BYTES: usize = 16 << 10;

/// A framing error. It closes the connection, because the start of the next command is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Protocol error: {0}")]
pub struct ProtocolError(pub String);

fn protocol_error<T>(message: impl Into<String>) -> Result<T, ProtocolError> {
    Err(ProtocolError(message.into()))
}

/// An incremental command parser.
#[derive(Debug)]
pub struct CommandReader {
    max_bytes: usize,
    /// Arguments still expected, or `None` between commands.
    args_remaining: Option<usize>,
    /// Bytes still expected for the current argument, including its CRLF, once its length is known.
    arg_bytes_remaining: Option<usize>,
    arguments: Vec<Bytes>,
    bytes: usize,
}

impl CommandReader {
    pub fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            args_remaining: None,
            arg_bytes_remaining: None,
            arguments: Vec::new(),
            bytes: 0,
        }
    }

    pub fn is_mid_command(&self) -> bool {
        self.args_remaining.is_some()
    }

    /// Returns the memory of the current command as declared so far, or 0 if it is being discarded.
    pub fn declared_bytes(&self) -> usize {
        if self.bytes > self.max_bytes {
            0
        } else {
            let uncounted = &self.arguments[..self.arguments.len().min(FREE_ARGUMENTS)];
            (self.bytes + size_of_val(uncounted)).min(self.max_bytes)
        }
    }

    /// Removes the next command from `input`, or returns `None` if it is incomplete. An oversized
    /// command is returned with no arguments. After an error, the connection must be closed.
    pub fn next_command(
        &mut self,
        input: &mut BytesMut,
    ) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        loop {
            let Some(left) = self.args_remaining else {
                match input.first() {
                    None => return Ok(None),
                    Some(b'*') => {
                        let Some(count) = self.number(input, "invalid multibulk length")? else {
                            return Ok(None);
                        };
                        // Redis ignores empty commands.
                        self.args_remaining =
                            usize::try_from(count).ok().filter(|count| *count > 0);
                        if self.args_remaining.is_some_and(|count| count > ARGUMENTS_MAX) {
                            return protocol_error("invalid multibulk length");
                        }
                        let counted =
                            self.args_remaining.unwrap_or(0).saturating_sub(FREE_ARGUMENTS);
                        self.bytes = counted * size_of::<Bytes>();
                        self.arguments.reserve_exact(
                            self.args_remaining.unwrap_or(0).min(ARGUMENTS_INITIAL_CAPACITY),
                        );
                        continue;
                    }
                    Some(_) => match line(input, words)? {
                        None => return Ok(None),
                        Some(words) => match words {
                            words if words.is_empty() => continue,
                            // Stop web pages from sending commands in an HTTP body.
                            words if is_http(&words[0]) => {
                                return protocol_error("HTTP request sent to the Redis port");
                            }
                            words => return Ok(Some(words)),
                        },
                    },
                }
            };
            if !self.argument(input)? {
                return Ok(None);
            }
            if left > 1 {
                self.args_remaining = Some(left - 1);
                continue;
            }
            (self.args_remaining, self.bytes) = (None, 0);
            return Ok(Some(std::mem::take(&mut self.arguments)));
        }
    }

    /// Removes the next argument from `input`. Returns false if it is incomplete.
    fn argument(&mut self, input: &mut BytesMut) -> Result<bool, ProtocolError> {
        let rest = match self.arg_bytes_remaining {
            Some(rest) => rest,
            None => match input.first() {
                None => return Ok(false),
                Some(b'$') => {
                    let Some(length) = self.number(input, "invalid bulk length")? else {
                        return Ok(false);
                    };
                    let length = usize::try_from(length).ok();
                    let Some(length) = length.filter(|length| *length <= DISCARD_MAX_BYTES) else {
                        return protocol_error("invalid bulk length");
                    };
                    self.bytes = self.bytes.saturating_add(length);
                    length + 2
                }
                Some(other) => {
                    let other = char::from(*other).escape_default();
                    return protocol_error(format!("expected '$', got '{other}'"));
                }
            },
        };
        if self.bytes > self.max_bytes {
            self.arguments.clear();
            let discarded = input.len().min(rest);
            input.advance(discarded);
            self.arg_bytes_remaining = Some(rest - discarded).filter(|rest| *rest > 0);
            if self.arg_bytes_remaining.is_some() {
                return Ok(false);
            }
        } else if input.len() < rest {
            self.arg_bytes_remaining = Some(rest);
            // At most double the buffer, since the declared length is untrusted.
            input.reserve((rest - input.len()).min(input.len().max(READ_BYTES)));
            return Ok(false);
        } else {
            self.arg_bytes_remaining = None;
            self.arguments.push(input.split_to(rest - 2).freeze());
            input.advance(2);
        }
        Ok(true)
    }

    /// Consumes a line and parses the number after its type byte.
    #[inline(always)]
    fn number(&self, input: &mut BytesMut, message: &str) -> Result<Option<i64>, ProtocolError> {
        if let Some((number, bytes)) = short_number(input) {
            input.advance(bytes);
            return Ok(Some(number));
        }
        long_number(input, message)
    }
}

#[cold]
fn long_number(input: &mut BytesMut, message: &str) -> Result<Option<i64>, ProtocolError> {
    line(input, |line| {
        let number = std::str::from_utf8(&line[1..]).ok().and_then(|text| text.parse().ok());
        number.map_or_else(|| protocol_error(message), Ok)
    })
}

/// Fast path for the usual line of a few digits. Returns the number and the length of the line.
#[inline(always)]
fn short_number(input: &[u8]) -> Option<(i64, usize)> {
    let (mut number, mut at) = (0, 1);
    while at < 9
        && let Some(digit @ b'0'..=b'9') = input.get(at)
    {
        (number, at) = (number * 10 + i64::from(digit - b'0'), at + 1);
    }
    (at > 1 && input.get(at..at + 2) == Some(b"\r\n")).then_some((number, at + 2))
}

fn is_http(word: &[u8]) -> bool {
    [&b"post"[..], b"host:"].iter().any(|item| word.eq_ignore_ascii_case(item))
}

/// Consumes one line and passes it to `read` without its line ending.
fn line<T>(
    input: &mut BytesMut,
    read: impl FnOnce(&[u8]) -> Result<T, ProtocolError>,
) -> Result<Option<T>, ProtocolError> {
    let Some(end) = input.iter().take(LINE_MAX_BYTES).position(|byte| *byte == b'\n') else {
        return if input.len() < LINE_MAX_BYTES {
            Ok(None)
        } else {
            protocol_error("too big inline request")
        };
    };
    let line = &input[..end];
    let read = read(line.strip_suffix(b"\r").unwrap_or(line));
    input.advance(end + 1);
    read.map(Some)
}

/// Splits an inline command into words, honouring quotes and backslash escapes.
fn words(line: &[u8]) -> Result<Vec<Bytes>, ProtocolError> {
    let (mut words, mut rest) = (Vec::new(), line.trim_ascii_start());
    while !rest.is_empty() {
        let (mut word, mut quote) = (Vec::new(), None);
        loop {
            let Some((&byte, after)) = rest.split_first() else {
                if quote.is_some() {
                    return protocol_error("unbalanced quotes in request");
                }
                break;
            };
            rest = after;
            match (quote, byte) {
                (None, byte) if byte.is_ascii_whitespace() => break,
                (None, b'"' | b'\'') => quote = Some(byte),
                (Some(open), byte) if open == byte => {
                    if rest.first().is_some_and(|next| !next.is_ascii_whitespace()) {
                        return protocol_error("unbalanced quotes in request");
                    }
                    quote = None;
                }
                (Some(b'"'), b'\\') => {
                    let (byte, after) = escaped(rest);
                    word.push(byte);
                    rest = after;
                }
                (Some(b'\''), b'\\') if rest.first() == Some(&b'\'') => {
                    word.push(b'\'');
                    rest = &rest[1..];
                }
                _ => word.push(byte),
            }
        }
        words.push(Bytes::from(word));
        rest = rest.trim_ascii_start();
    }
    Ok(words)
}

/// Decodes the escape after a backslash. Returns the byte and the remaining input.
fn escaped(rest: &[u8]) -> (u8, &[u8]) {
    let digits = rest.get(1..3).and_then(|digits| std::str::from_utf8(digits).ok());
    let byte =
        digits.filter(|_| rest[0] == b'x').and_then(|text| u8::from_str_radix(text, 16).ok());
    match (byte, rest.split_first()) {
        (Some(byte), _) => (byte, &rest[3..]),
        (None, Some((byte, after))) => {
            let byte = match byte {
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'b' => 8,
                b'a' => 7,
                other => *other,
            };
            (byte, after)
        }
        (None, None) => (b'\\', rest),
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum RedisReply {
    /// A static simple string, such as `OK`.
    Simple(&'static str),
    /// A simple string from a script.
    Status(String),
    /// An upper-case error code followed by a message.
    Error(String),
    Number(i64),
    /// A floating-point number, as text. A bulk string in RESP2.
    Double(String),
    Bytes(Bytes),
    Null,
    /// A null array: `*-1` in RESP2.
    NullArray,
    List(Vec<RedisReply>),
    /// Distinct, unordered elements. An array in RESP2.
    Set(Vec<RedisReply>),
    /// Name-value pairs. A flat array in RESP2.
    Map(Vec<(RedisReply, RedisReply)>),
    /// Like `Map`, but names may repeat. An array of arrays in RESP3.
    Pairs(Vec<(RedisReply, RedisReply)>),
    /// A message to a subscriber. An array in RESP2.
    Push(Vec<RedisReply>),
    /// Several consecutive replies to one command.
    Multiple(Vec<RedisReply>),
    /// A reply that is already in the client's protocol version.
    Encoded(Bytes),
}

/// A destination for encoded replies.
pub trait ReplySink {
    /// The buffer to which the next bytes are appended.
    fn buffer(&mut self) -> &mut BytesMut;

    /// Appends a value. Implementations may avoid copying it.
    fn value(&mut self, value: &Bytes) {
        self.buffer().extend_from_slice(value);
    }
}

impl ReplySink for BytesMut {
    fn buffer(&mut self) -> &mut BytesMut {
        self
    }
}

impl RedisReply {
    pub const OK: Self = Self::Simple("OK");

    /// Returns `text` as a bulk string.
    pub fn text(text: impl Into<String>) -> Self {
        Self::Bytes(text.into().into())
    }

    pub fn bytes_or_null(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::Null, Self::Bytes)
    }

    pub fn write(&self, sink: &mut impl ReplySink, resp3: bool) {
        let out = sink.buffer();
        let mut prefix = |prefix: u8, count: usize| put_number(out, prefix, count as i64);
        match self {
            Self::Simple(word) => put_line(out, "+", word),
            // An embedded line break would end the reply early.
            Self::Status(text) => put_line(out, "+", &text.replace(['\r', '\n'], " ")),
            Self::Error(text) => put_line(out, "-", &text.replace(['\r', '\n'], " ")),
            Self::Number(number) => put_number(out, b':', *number),
            Self::Double(text) if resp3 => put_line(out, ",", text),
            Self::Double(text) => put_line(out, &format!("${}\r\n", text.len()), text),
            Self::Bytes(bytes) => {
                prefix(b'$', bytes.len());
                sink.value(bytes);
                sink.buffer().extend_from_slice(b"\r\n");
            }
            Self::Null => out.extend_from_slice(if resp3 { b"_\r\n" } else { b"$-1\r\n" }),
            Self::NullArray => out.extend_from_slice(if resp3 { b"_\r\n" } else { b"*-1\r\n" }),
            Self::Encoded(encoded) => sink.value(encoded),
            Self::Multiple(replies) => replies.iter().for_each(|item| item.write(sink, resp3)),
            Self::List(list) | Self::Set(list) | Self::Push(list) => {
                let kind = match self {
                    Self::Set(_) if resp3 => b'~',
                    Self::Push(_) if resp3 => b'>',
                    _ => b'*',
                };
                prefix(kind, list.len());
                list.iter().for_each(|item| item.write(sink, resp3));
            }
            Self::Pairs(pairs) => {
                prefix(b'*', if resp3 { pairs.len() } else { 2 * pairs.len() });
                for (name, value) in pairs {
                    if resp3 {
                        sink.buffer().extend_from_slice(b"*2\r\n");
                    }
                    name.write(sink, resp3);
                    value.write(sink, resp3);
                }
            }
            Self::Map(map) => {
                if resp3 {
                    prefix(b'%', map.len())
                } else {
                    prefix(b'*', 2 * map.len())
                }
                for (name, value) in map {
                    name.write(sink, resp3);
                    value.write(sink, resp3);
                }
            }
        }
    }
}

fn put_line(out: &mut BytesMut, prefix: &str, text: &str) {
    [prefix, text, "\r\n"].iter().for_each(|part| out.extend_from_slice(part.as_bytes()));
}

/// Writes a type byte, a number and CRLF. Avoids `write!`, because nearly every reply needs this.
fn put_number(out: &mut BytesMut, prefix: u8, number: i64) {
    let mut line = *b":-9223372036854775808\r\n";
    let (mut at, mut rest) = (line.len() - 2, number.unsigned_abs());
    let mut put = |byte| {
        at -= 1;
        line[at] = byte;
    };
    loop {
        put(b'0' + (rest % 10) as u8);
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if number < 0 {
        put(b'-');
    }
    put(prefix);
    out.extend_from_slice(&line[at..]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Parses `bytes` in reads of `read_size`. Returns all commands, or the error.
    fn read(bytes: &[u8], read_size: usize) -> Result<Vec<Vec<Bytes>>, String> {
        let (mut reader, mut input, mut found) =
            (CommandReader::new(1_000), BytesMut::new(), vec![]);
        for part in bytes.chunks(read_size.max(1)) {
            input.extend_from_slice(part);
            while let Some(command) =
                reader.next_command(&mut input).map_err(|error| error.to_string())?
            {
                found.push(command);
            }
        }
        Ok(found)
    }

    #[test]
    fn array_and_inline_commands_parse_at_any_read_size() {
        let bytes = b"*2\r\n$3\r\nGET\r\n$2\r\na\n\r\n*0\r\n\r\nPING\r\nset \"a b\" 'it\\'s' \"\\x41\\n\"\n*1\r\n$0\r\n\r\n";
        for read_size in 1..bytes.len() {
            let commands = read(bytes, read_size).unwrap();
            assert_eq!(commands[0], ["GET", "a\n"]);
            assert_eq!(commands[1], ["PING"]);
            assert_eq!(commands[2], ["set", "a b", "it's", "A\n"]);
            assert_eq!(commands[3], [""]);
        }
    }

    #[test]
    fn oversized_command_is_skipped() {
        let long =
            format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5000\r\n{}\r\nPING\r\n", "x".repeat(5_000));
        for read_size in [1, 7, 4_096, 10_000] {
            assert_eq!(
                read(long.as_bytes(), read_size).unwrap(),
                [vec![], vec![Bytes::from("PING")]]
            );
        }
    }

    #[test]
    fn command_takes_as_many_arguments_as_its_size_allows() {
        let command = |count: usize| format!("*{count}\r\n{}", "$0\r\n\r\n".repeat(count));
        for (count, kept) in [(FREE_ARGUMENTS + 31, FREE_ARGUMENTS + 31), (FREE_ARGUMENTS + 32, 0)]
        {
            let commands = read((command(count) + "PING\r\n").as_bytes(), 4_096).unwrap();
            assert_eq!(Vec::from_iter(commands.iter().map(Vec::len)), [kept, 1]);
        }
    }

    #[test]
    fn protocol_errors_use_redis_wording() {
        for (bytes, message) in [
            (&b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\nfooz\r\n"[..], "expected '$', got 'f'"),
            (b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$2000000000\r\n", "invalid bulk length"),
            (b"*1\r\n$-10\r\n", "invalid bulk length"),
            (b"*20000000\r\n", "invalid multibulk length"),
            (b"*x\r\n", "invalid multibulk length"),
            (
                b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET a 1\r\n",
                "HTTP request sent to the Redis port",
            ),
            (b"host: localhost\r\n\r\nSET a 1\r\n", "HTTP request sent to the Redis port"),
            (b"set \"a\r\n", "unbalanced quotes in request"),
            (&[b'a'; 70_000], "too big inline request"),
        ] {
            assert_eq!(read(bytes, bytes.len()), Err(format!("Protocol error: {message}")));
        }
    }

    #[test]
    fn replies_encode_in_resp2_and_resp3() {
        let map = RedisReply::Map(vec![(RedisReply::text("a"), RedisReply::Null)]);
        let all = RedisReply::List(vec![
            RedisReply::OK,
            RedisReply::Number(-1),
            RedisReply::Error("ERR a\nb".into()),
            map,
        ]);
        let written = |resp3| {
            let mut out = BytesMut::new();
            all.write(&mut out, resp3);
            String::from_utf8(out.to_vec()).unwrap()
        };
        assert_eq!(written(false), "*4\r\n+OK\r\n:-1\r\n-ERR a b\r\n*2\r\n$1\r\na\r\n$-1\r\n");
        assert_eq!(written(true), "*4\r\n+OK\r\n:-1\r\n-ERR a b\r\n%1\r\n$1\r\na\r\n_\r\n");
    }

    proptest! {
        #[test]
        fn integer_encoding_matches_display(
            number in prop_oneof![any::<i64>(), -11..1_100_i64, Just(i64::MIN), Just(i64::MAX)]
        ) {
            let mut out = BytesMut::new();
            RedisReply::Number(number).write(&mut out, false);
            prop_assert_eq!(out, format!(":{number}\r\n"));
        }

        #[test]
        fn short_number_matches_str_parse(line in "[$][-+0-9]{0,11}(\r\n|\n|\r|\r\r\n)?") {
            if let Some((number, bytes)) = short_number(line.as_bytes()) {
                prop_assert_eq!((line[1..bytes - 2].parse(), &line[bytes - 2..]), (Ok(number), "\r\n"));
            }
        }

        #[test]
        fn parsing_is_independent_of_read_size(
            bytes in prop::collection::vec(prop::sample::select(b"*$12\r\n'\"\\xa -".to_vec()), 0..60), read_size in 1_usize..9
        ) {
            prop_assert_eq!(read(&bytes, read_size), read(&bytes, bytes.len()));
        }
    }
}
