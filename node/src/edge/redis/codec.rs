//! The wire of Redis: commands as arrays of byte strings or as a line of words, and answers in RESP2 or RESP3.
//!
//! An argument is taken out of what was read as it stands there, without a copy. Whatever a client claims to send is
//! held against the bounds before room is made for it.

use bytes::{Buf, Bytes, BytesMut};

/// Most arguments of a command.
pub const ARGUMENTS_MAX: usize = 65_536;
/// Room for more is made as they arrive.
const ARGUMENTS_USUAL: usize = 8;
/// Longest command that is a line of words, and longest line that names a length.
const LINE_MAX_BYTES: usize = 64 * 1024;

/// Longest argument that is read and dropped where it is too long; a client that claims more is cut off.
const DROPPED_MAX_BYTES: usize = 512 << 20;
/// Room for what is read at once.
pub const READ_BYTES: usize = 16 << 10;

/// Why a connection ends: nobody knows where the next command begins.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Protocol error: {0}")]
pub struct Fault(pub String);

fn fault<T>(why: impl Into<String>) -> Result<T, Fault> {
    Err(Fault(why.into()))
}

/// One command on its way in.
#[derive(Debug)]
pub struct Reader {
    /// Most bytes of a command.
    most: usize,
    /// Arguments that are still to come; none where the next command has not begun.
    left: Option<usize>,
    /// Bytes that are still to come of the argument under way, with the end of its line, once they are known.
    next: Option<usize>,
    arguments: Vec<Bytes>,
    bytes: usize,
}

impl Reader {
    /// Nothing was read yet. No command may be longer than `most` bytes.
    pub fn new(most: usize) -> Self {
        Self { most, left: None, next: None, arguments: Vec::new(), bytes: 0 }
    }

    /// Whether a command has begun and is not all there.
    pub fn is_amid(&self) -> bool {
        self.left.is_some()
    }

    /// Bytes that the command under way takes, those that it only says it has among them.
    pub fn claimed(&self) -> usize {
        if self.bytes > self.most { 0 } else { self.bytes }
    }

    /// Takes the next command out of what was read; none where it is not all there. One that is too long has no words
    /// left.
    ///
    /// # Errors
    /// [`Fault`]; the connection is of no use any more.
    pub fn take(&mut self, input: &mut BytesMut) -> Result<Option<Vec<Bytes>>, Fault> {
        loop {
            let Some(left) = self.left else {
                match input.first() {
                    None => return Ok(None),
                    Some(b'*') => {
                        let Some(count) = self.number(input, "invalid multibulk length")? else {
                            return Ok(None);
                        };
                        // Redis takes an empty command for none.
                        self.left = usize::try_from(count).ok().filter(|count| *count > 0);
                        if self.left.is_some_and(|count| count > ARGUMENTS_MAX) {
                            return fault("invalid multibulk length");
                        }
                        self.arguments.reserve_exact(self.left.unwrap_or(0).min(ARGUMENTS_USUAL));
                        continue;
                    }
                    Some(_) => match line(input, words)? {
                        None => return Ok(None),
                        Some(words) => match words {
                            words if words.is_empty() => continue,
                            // A page in a browser can send such lines, with commands in the body behind them.
                            words if is_http(&words[0]) => {
                                return fault("HTTP request sent to the Redis port");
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
                self.left = Some(left - 1);
                continue;
            }
            (self.left, self.bytes) = (None, 0);
            return Ok(Some(std::mem::take(&mut self.arguments)));
        }
    }

    /// Takes the next argument out of what was read; false where it is not all there.
    fn argument(&mut self, input: &mut BytesMut) -> Result<bool, Fault> {
        let rest = match self.next {
            Some(rest) => rest,
            None => match input.first() {
                None => return Ok(false),
                Some(b'$') => {
                    let Some(length) = self.number(input, "invalid bulk length")? else {
                        return Ok(false);
                    };
                    let length = usize::try_from(length).ok();
                    let Some(length) = length.filter(|length| *length <= DROPPED_MAX_BYTES) else {
                        return fault("invalid bulk length");
                    };
                    self.bytes = self.bytes.saturating_add(length);
                    length + 2
                }
                Some(other) => {
                    let other = char::from(*other).escape_default();
                    return fault(format!("expected '$', got '{other}'"));
                }
            },
        };
        if self.bytes > self.most {
            self.arguments.clear();
            let gone = input.len().min(rest);
            input.advance(gone);
            self.next = Some(rest - gone).filter(|rest| *rest > 0);
            if self.next.is_some() {
                return Ok(false);
            }
        } else if input.len() < rest {
            self.next = Some(rest);
            // As much again as there is: memory follows what arrived, not what was claimed.
            input.reserve((rest - input.len()).min(input.len().max(READ_BYTES)));
            return Ok(false);
        } else {
            self.next = None;
            self.arguments.push(input.split_to(rest - 2).freeze());
            input.advance(2);
        }
        Ok(true)
    }

    /// The number behind the mark that a line begins with.
    fn number(&self, input: &mut BytesMut, why: &str) -> Result<Option<i64>, Fault> {
        if let Some((number, bytes)) = short_number(input) {
            input.advance(bytes);
            return Ok(Some(number));
        }
        line(input, |line| {
            let number = std::str::from_utf8(&line[1..]).ok().and_then(|text| text.parse().ok());
            number.map_or_else(|| fault(why), Ok)
        })
    }
}

/// The same where it is a few digits, as nearly all are: with the bytes of its line.
fn short_number(input: &[u8]) -> Option<(i64, usize)> {
    let mut number = 0;
    for (at, byte) in input.iter().enumerate().take(10).skip(1) {
        match byte {
            b'0'..=b'9' => number = number * 10 + i64::from(byte - b'0'),
            b'\r' if at > 1 && input.get(at + 1) == Some(&b'\n') => return Some((number, at + 2)),
            _ => break,
        }
    }
    None
}

fn is_http(word: &[u8]) -> bool {
    [&b"post"[..], b"host:"].iter().any(|one| word.eq_ignore_ascii_case(one))
}

/// Takes a line away, and gives what is read of it without its end.
fn line<T>(
    input: &mut BytesMut,
    read: impl FnOnce(&[u8]) -> Result<T, Fault>,
) -> Result<Option<T>, Fault> {
    let Some(end) = input.iter().take(LINE_MAX_BYTES).position(|byte| *byte == b'\n') else {
        return if input.len() < LINE_MAX_BYTES {
            Ok(None)
        } else {
            fault("too big inline request")
        };
    };
    let line = &input[..end];
    let read = read(line.strip_suffix(b"\r").unwrap_or(line));
    input.advance(end + 1);
    read.map(Some)
}

/// The words of a line; quotes hold spaces together, and between double ones a backslash stands for what follows.
fn words(line: &[u8]) -> Result<Vec<Bytes>, Fault> {
    let (mut words, mut rest) = (Vec::new(), line.trim_ascii_start());
    while !rest.is_empty() {
        let (mut word, mut quote) = (Vec::new(), None);
        loop {
            let Some((&byte, after)) = rest.split_first() else {
                if quote.is_some() {
                    return fault("unbalanced quotes in request");
                }
                break;
            };
            rest = after;
            match (quote, byte) {
                (None, byte) if byte.is_ascii_whitespace() => break,
                (None, b'"' | b'\'') => quote = Some(byte),
                (Some(open), byte) if open == byte => {
                    if rest.first().is_some_and(|next| !next.is_ascii_whitespace()) {
                        return fault("unbalanced quotes in request");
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

/// The byte that an escape stands for, and what follows it.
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

/// An answer.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// A short word, as `OK`.
    Word(&'static str),
    /// The same from a script.
    Status(String),
    /// Something went wrong: a code in capitals, and what.
    Error(String),
    /// A whole number.
    Number(i64),
    /// A floating-point number from a script, as text; a byte string before RESP3.
    Double(String),
    /// A byte string.
    Bytes(Bytes),
    /// There is nothing.
    Nothing,
    /// The same in the place of a list.
    NoList,
    /// Several.
    List(Vec<Answer>),
    /// Several that are all different, in no order; a list before RESP3.
    Set(Vec<Answer>),
    /// Names with values; a list of both before RESP3.
    Map(Vec<(Answer, Answer)>),
    /// The same where a name may come twice: a list of lists in RESP3.
    Pairs(Vec<(Answer, Answer)>),
    /// What a subscriber is told; a list before RESP3.
    Push(Vec<Answer>),
    /// Several answers to one command, one after the other.
    Several(Vec<Answer>),
}

/// Where answers are encoded to.
pub trait Sink {
    /// The buffer to which the next bytes are appended.
    fn buffer(&mut self) -> &mut BytesMut;

    /// Appends a byte string, which need not be copied.
    fn value(&mut self, value: &Bytes) {
        self.buffer().extend_from_slice(value);
    }
}

impl Sink for BytesMut {
    fn buffer(&mut self) -> &mut BytesMut {
        self
    }
}

impl Answer {
    /// The answer of a command that did what it was told.
    pub const OK: Self = Self::Word("OK");

    /// Text as a byte string.
    pub fn text(text: impl Into<String>) -> Self {
        Self::Bytes(text.into().into())
    }

    /// A byte string, or nothing.
    pub fn maybe(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::Nothing, Self::Bytes)
    }

    /// Appends it in the version of the protocol that the client speaks.
    pub fn write(&self, sink: &mut impl Sink, resp3: bool) {
        let out = sink.buffer();
        let mut mark = |mark: u8, count: usize| put_number(out, mark, count as i64);
        match self {
            Self::Word(word) => put_line(out, "+", word),
            // A line ends where it ends.
            Self::Status(text) => put_line(out, "+", &text.replace(['\r', '\n'], " ")),
            Self::Error(what) => put_line(out, "-", &what.replace(['\r', '\n'], " ")),
            Self::Number(number) => put_number(out, b':', *number),
            Self::Double(text) if resp3 => put_line(out, ",", text),
            Self::Double(text) => put_line(out, &format!("${}\r\n", text.len()), text),
            Self::Bytes(bytes) => {
                mark(b'$', bytes.len());
                sink.value(bytes);
                sink.buffer().extend_from_slice(b"\r\n");
            }
            Self::Nothing => out.extend_from_slice(if resp3 { b"_\r\n" } else { b"$-1\r\n" }),
            Self::NoList => out.extend_from_slice(if resp3 { b"_\r\n" } else { b"*-1\r\n" }),
            Self::Several(answers) => answers.iter().for_each(|one| one.write(sink, resp3)),
            Self::List(list) | Self::Set(list) | Self::Push(list) => {
                let kind = match self {
                    Self::Set(_) if resp3 => b'~',
                    Self::Push(_) if resp3 => b'>',
                    _ => b'*',
                };
                mark(kind, list.len());
                list.iter().for_each(|one| one.write(sink, resp3));
            }
            Self::Pairs(pairs) => {
                mark(b'*', if resp3 { pairs.len() } else { 2 * pairs.len() });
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
                    mark(b'%', map.len())
                } else {
                    mark(b'*', 2 * map.len())
                }
                for (name, value) in map {
                    name.write(sink, resp3);
                    value.write(sink, resp3);
                }
            }
        }
    }
}

fn put_line(out: &mut BytesMut, mark: &str, text: &str) {
    [mark, text, "\r\n"].iter().for_each(|part| out.extend_from_slice(part.as_bytes()));
}

/// Nearly every answer has such a line, so it is put together without the indirect calls of `write!`.
fn put_number(out: &mut BytesMut, mark: u8, number: i64) {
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
    put(mark);
    out.extend_from_slice(&line[at..]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// All commands of some bytes that come in pieces, or the fault.
    fn read(bytes: &[u8], piece: usize) -> Result<Vec<Vec<Bytes>>, String> {
        let (mut reader, mut input, mut found) = (Reader::new(1_000), BytesMut::new(), vec![]);
        for part in bytes.chunks(piece.max(1)) {
            input.extend_from_slice(part);
            while let Some(command) = reader.take(&mut input).map_err(|fault| fault.to_string())? {
                found.push(command);
            }
        }
        Ok(found)
    }

    #[test]
    fn both_forms_of_a_command_are_read_however_they_come() {
        let bytes = b"*2\r\n$3\r\nGET\r\n$2\r\na\n\r\n*0\r\n\r\nPING\r\nset \"a b\" 'it\\'s' \"\\x41\\n\"\n*1\r\n$0\r\n\r\n";
        for piece in 1..bytes.len() {
            let commands = read(bytes, piece).unwrap();
            assert_eq!(commands[0], ["GET", "a\n"]);
            assert_eq!(commands[1], ["PING"]);
            assert_eq!(commands[2], ["set", "a b", "it's", "A\n"]);
            assert_eq!(commands[3], [""]);
        }
    }

    #[test]
    fn a_command_that_is_too_long_is_dropped_and_the_next_one_read() {
        let long =
            format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5000\r\n{}\r\nPING\r\n", "x".repeat(5_000));
        for piece in [1, 7, 4_096, 10_000] {
            assert_eq!(read(long.as_bytes(), piece).unwrap(), [vec![], vec![Bytes::from("PING")]]);
        }
    }

    #[test]
    fn what_is_no_command_says_why_in_the_words_of_redis() {
        for (bytes, why) in [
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
            assert_eq!(read(bytes, bytes.len()), Err(format!("Protocol error: {why}")));
        }
    }

    #[test]
    fn answers_in_both_versions() {
        let map = Answer::Map(vec![(Answer::text("a"), Answer::Nothing)]);
        let all = Answer::List(vec![
            Answer::OK,
            Answer::Number(-1),
            Answer::Error("ERR a\nb".into()),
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
        fn numbers_are_written_as_everybody_does(
            number in prop_oneof![any::<i64>(), -11..1_100_i64, Just(i64::MIN), Just(i64::MAX)]
        ) {
            let mut out = BytesMut::new();
            Answer::Number(number).write(&mut out, false);
            prop_assert_eq!(out, format!(":{number}\r\n"));
        }

        #[test]
        fn a_short_number_is_what_its_line_says(line in "[$][-+0-9]{0,11}(\r\n|\n|\r|\r\r\n)?") {
            if let Some((number, bytes)) = short_number(line.as_bytes()) {
                prop_assert_eq!((line[1..bytes - 2].parse(), &line[bytes - 2..]), (Ok(number), "\r\n"));
            }
        }

        #[test]
        fn any_bytes_are_commands_or_refused_however_they_come(
            bytes in prop::collection::vec(prop::sample::select(b"*$12\r\n'\"\\xa -".to_vec()), 0..60), piece in 1_usize..9
        ) {
            prop_assert_eq!(read(&bytes, piece), read(&bytes, bytes.len()));
        }
    }
}
