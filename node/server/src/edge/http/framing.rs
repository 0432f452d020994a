//! Strict HTTP/1.1 framing validation, to prevent request smuggling.
//!
//! Smuggling exploits two parsers that disagree about where a request ends. The HTTP parser is
//! lenient (bare line feeds, Content-Length with Transfer-Encoding, some folded lines), so this
//! state machine runs first and passes only unambiguous input: CRLF line endings, no control bytes,
//! one length *or* one chunked coding, plain digits. A request head is withheld until it is
//! complete and valid; the body is tracked only to find the next head. The first violation closes
//! the connection.
//!
//! No I/O: it takes bytes and returns how many may pass. Source: RFC 9112 sections 2.2, 3, 5.2, 6.3
//! and 7.1.

use hyper::Uri;

use super::problem::Code;

/// Limit for the request line and all header fields together. A 64 KiB causal context fits.
pub const HEAD_MAX_BYTES: usize = 96 * 1024;
pub const HEADERS_MAX: usize = 100;
/// Leaves room for the longest key, which takes 12 KiB when percent-encoded.
const TARGET_MAX_BYTES: usize = 60_000;
const CHUNK_LINE_MAX_BYTES: usize = 256;
const TRAILER_MAX_BYTES: usize = 8 * 1024;

/// An error that closes the connection, with the code and detail for its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FramingError {
    pub code: Code,
    /// Never quotes the request.
    pub detail: &'static str,
}

const fn malformed(detail: &'static str) -> FramingError {
    FramingError { code: Code::MalformedRequest, detail }
}

/// The position of the next byte within a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FramingState {
    /// In a request head, none of which has been passed on yet.
    Head,
    /// In a body of known length, with this many bytes left.
    Body(u64),
    /// In a chunk-size line, `seen` bytes in.
    ChunkLine {
        seen: usize,
        size: u64,
        digits: u8,
        extension: bool,
    },
    /// The line feed that ends the chunk line.
    ChunkLineEnd {
        size: u64,
    },
    ChunkData(u64),
    /// The CR, then the LF after the data of a chunk.
    ChunkDataCr,
    ChunkDataLf,
    /// In the trailer: `seen` bytes in total, `line` on this line, `cr` if the last byte was CR.
    Trailer {
        seen: usize,
        line: usize,
        cr: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Framing {
    Length(u64),
    Chunked,
}

/// The state machine for one connection. Must be fed every byte in order.
#[derive(Debug)]
pub struct FramingValidator {
    state: FramingState,
    /// Bytes of the current head already scanned for its end.
    scanned: usize,
    /// Whether an empty line preceded this head. Old clients send one after a body, so one is fine.
    saw_empty_line: bool,
    complete_requests: u64,
}

impl Default for FramingValidator {
    fn default() -> Self {
        Self::new()
    }
}

impl FramingValidator {
    pub fn new() -> Self {
        Self { state: FramingState::Head, scanned: 0, saw_empty_line: false, complete_requests: 0 }
    }

    /// Whether the next byte begins or continues a head, rather than a body.
    pub fn in_head(&self) -> bool {
        self.state == FramingState::Head
    }

    /// Returns how many requests have been received completely, including their bodies.
    pub fn complete_requests(&self) -> u64 {
        self.complete_requests
    }

    /// Validates `bytes`, the part of the stream not yet passed on, and returns how many may pass.
    /// The rest is an incomplete head and must be submitted again with more data. On an error, only
    /// the valid bytes before it are counted.
    pub fn validate(&mut self, bytes: &[u8]) -> (usize, Option<FramingError>) {
        let mut passed = 0;
        loop {
            let rest = &bytes[passed..];
            if rest.is_empty() {
                return (passed, None);
            }
            if self.state == FramingState::Head && !self.saw_empty_line && rest.starts_with(b"\r\n")
            {
                (self.saw_empty_line, self.scanned) = (true, 0);
                passed += 2;
                continue;
            }
            let step = if self.state == FramingState::Head {
                self.scan_head(rest)
            } else {
                self.scan_body(rest)
            };
            match step {
                Ok(0) => return (passed, None),
                Ok(count) => {
                    passed += count;
                    self.complete_requests += u64::from(self.state == FramingState::Head);
                }
                Err(fault) => return (passed, Some(fault)),
            }
        }
    }

    /// Returns the length of the head at the start of `bytes`, or 0 if it is incomplete.
    fn scan_head(&mut self, bytes: &[u8]) -> Result<usize, FramingError> {
        let window = &bytes[..bytes.len().min(HEAD_MAX_BYTES)];
        let Some(end) = find_head_end(window, self.scanned)? else {
            if bytes.len() >= HEAD_MAX_BYTES {
                let detail = "the request line and headers together exceed 96 KiB";
                return Err(FramingError { code: Code::HeaderTooLarge, detail });
            }
            self.scanned = bytes.len();
            return Ok(0);
        };
        let framing = validate_head(&bytes[..end])?;
        (self.saw_empty_line, self.scanned) = (false, 0);
        self.state = match framing {
            Framing::Length(0) => FramingState::Head,
            Framing::Length(length) => FramingState::Body(length),
            Framing::Chunked => CHUNK_START,
        };
        Ok(end)
    }

    /// Returns how many of `bytes` belong to the current part of the body; at least 1.
    fn scan_body(&mut self, bytes: &[u8]) -> Result<usize, FramingError> {
        match self.state {
            FramingState::Body(left) => {
                let count = take(bytes, left);
                let left = left - count as u64;
                self.state = if left == 0 { FramingState::Head } else { FramingState::Body(left) };
                Ok(count)
            }
            FramingState::ChunkData(left) => {
                let count = take(bytes, left);
                let left = left - count as u64;
                self.state = if left == 0 {
                    FramingState::ChunkDataCr
                } else {
                    FramingState::ChunkData(left)
                };
                Ok(count)
            }
            state => {
                self.state = chunk_byte(state, bytes[0])?;
                Ok(1)
            }
        }
    }
}

const CHUNK_START: FramingState =
    FramingState::ChunkLine { seen: 0, size: 0, digits: 0, extension: false };

fn take(bytes: &[u8], left: u64) -> usize {
    usize::try_from(left).map_or(bytes.len(), |left| left.min(bytes.len()))
}

/// Advances the chunked-encoding state by one byte.
fn chunk_byte(state: FramingState, byte: u8) -> Result<FramingState, FramingError> {
    let invalid = malformed("the body has invalid chunked encoding");
    match (state, byte) {
        (FramingState::ChunkLine { digits: 1.., size, .. }, b'\r') => {
            Ok(FramingState::ChunkLineEnd { size })
        }
        (FramingState::ChunkLine { seen, size, digits, extension }, byte) => {
            let seen = seen + 1;
            if seen > CHUNK_LINE_MAX_BYTES {
                return Err(invalid);
            }
            if extension || (byte == b';' && digits > 0) {
                let is_valid = byte == b'\t' || (0x20..0x7f).contains(&byte);
                let state = FramingState::ChunkLine { seen, size, digits, extension: true };
                return is_valid.then_some(state).ok_or(invalid);
            }
            let digit = char::from(byte).to_digit(16).ok_or(invalid)?;
            if digits == 16 {
                return Err(invalid);
            }
            let size = size << 4 | u64::from(digit);
            Ok(FramingState::ChunkLine { seen, size, digits: digits + 1, extension })
        }
        (FramingState::ChunkLineEnd { size: 0 }, b'\n') => {
            Ok(FramingState::Trailer { seen: 0, line: 0, cr: false })
        }
        (FramingState::ChunkLineEnd { size }, b'\n') => Ok(FramingState::ChunkData(size)),
        (FramingState::ChunkDataCr, b'\r') => Ok(FramingState::ChunkDataLf),
        (FramingState::ChunkDataLf, b'\n') => Ok(CHUNK_START),
        (FramingState::Trailer { line: 0, cr: true, .. }, b'\n') => Ok(FramingState::Head),
        (FramingState::Trailer { seen, cr: true, .. }, b'\n') => {
            Ok(FramingState::Trailer { seen: seen + 1, line: 0, cr: false })
        }
        (FramingState::Trailer { seen, line, cr: false }, byte) if seen < TRAILER_MAX_BYTES => {
            match byte {
                b'\r' => Ok(FramingState::Trailer { seen: seen + 1, line, cr: true }),
                b'\t' | 0x20..=0x7e | 0x80.. => {
                    Ok(FramingState::Trailer { seen: seen + 1, line: line + 1, cr: false })
                }
                _ => Err(invalid),
            }
        }
        _ => Err(invalid),
    }
}

/// Returns the length of the head including its empty line, skipping bytes already scanned. Rejects
/// control bytes as soon as they appear.
fn find_head_end(bytes: &[u8], scanned: usize) -> Result<Option<usize>, FramingError> {
    // The last three bytes scanned may be the start of the terminator.
    let from = scanned.saturating_sub(3);
    for (index, &byte) in bytes.iter().enumerate().skip(from) {
        match byte {
            b'\n' => {
                if index == 0 || bytes[index - 1] != b'\r' {
                    return Err(malformed("a line ends in a bare line feed"));
                }
                if index < 2 {
                    return Err(malformed("empty lines precede the request line"));
                }
                if index >= 3 && bytes[index - 2] == b'\n' {
                    return Ok(Some(index + 1));
                }
            }
            _ if index > 0 && bytes[index - 1] == b'\r' => {
                return Err(malformed("a line contains a bare carriage return"));
            }
            b'\r' | b'\t' | 0x20..=0x7e | 0x80.. => {}
            _ => {
                return Err(malformed("the request line or a header contains a control character"));
            }
        }
    }
    Ok(None)
}

/// Validates a complete head, and returns how its body is framed.
fn validate_head(head: &[u8]) -> Result<Framing, FramingError> {
    let mut lines = head.split(|&byte| byte == b'\n').map(|line| &line[..line.len().max(1) - 1]);
    let version_minor = request_line(lines.next().unwrap_or_default())?;
    let (mut length, mut chunked, mut hosts, mut count) = (None, false, 0, 0);
    for line in lines.take_while(|line| !line.is_empty()) {
        let (name, value) = field(line)?;
        count += 1;
        if count > HEADERS_MAX {
            let detail = "the request has more than 100 header fields";
            return Err(FramingError { code: Code::HeaderTooLarge, detail });
        }
        if name.eq_ignore_ascii_case(b"content-length") {
            if length.replace(content_length(value)?).is_some() {
                return Err(malformed("Content-Length is given more than once"));
            }
        } else if name.eq_ignore_ascii_case(b"transfer-encoding") {
            if chunked || !value.eq_ignore_ascii_case(b"chunked") || version_minor == 0 {
                return Err(malformed(
                    "Transfer-Encoding is not exactly one `chunked` in HTTP/1.1",
                ));
            }
            chunked = true;
        } else if name.eq_ignore_ascii_case(b"host") {
            hosts += 1;
        }
    }
    match (length, chunked) {
        _ if hosts > 1 => Err(malformed("Host is given more than once")),
        (Some(_), true) => Err(malformed("Content-Length and Transfer-Encoding are both given")),
        (None, true) => Ok(Framing::Chunked),
        (length, false) => Ok(Framing::Length(length.unwrap_or(0))),
    }
}

/// Validates `METHOD SP target SP HTTP/1.x`, and returns the minor version x.
fn request_line(line: &[u8]) -> Result<u8, FramingError> {
    let bad_format = malformed("the request line is not `METHOD target HTTP/1.1`");
    let mut parts = line.split(|&byte| byte == b' ');
    let (Some(method), Some(target), Some(version), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(bad_format);
    };
    if method.is_empty() || !method.iter().all(|&byte| is_token(byte)) || target.is_empty() {
        return Err(bad_format);
    }
    if target.len() > TARGET_MAX_BYTES {
        let detail = "the request target has more than 60,000 bytes";
        return Err(FramingError { code: Code::UriTooLong, detail });
    }
    if target.contains(&b'#') {
        return Err(malformed("the request target contains `#`; in a key, encode it as %23"));
    }
    let plain =
        |&byte: &u8| byte.is_ascii_alphanumeric() || b"-._~%/?&=:@!$'()*+,;".contains(&byte);
    if (target[0] != b'/' || !target.iter().all(plain)) && Uri::try_from(target).is_err() {
        return Err(malformed("the request target contains bytes that must be percent-encoded"));
    }
    match version {
        b"HTTP/1.1" => Ok(1),
        b"HTTP/1.0" => Ok(0),
        _ => Err(malformed("the version is not HTTP/1.1 or HTTP/1.0")),
    }
}

/// Splits a header line into its name and trimmed value.
fn field(line: &[u8]) -> Result<(&[u8], &[u8]), FramingError> {
    if line[0] == b' ' || line[0] == b'\t' {
        return Err(malformed("a header is folded over two lines"));
    }
    let colon = line.iter().position(|&byte| byte == b':');
    let colon = colon.ok_or(malformed("a header line has no colon"))?;
    let (name, value) = (&line[..colon], &line[colon + 1..]);
    if name.is_empty() || !name.iter().all(|&byte| is_token(byte)) {
        return Err(malformed("a header name contains invalid characters"));
    }
    let blank = |byte: &u8| *byte == b' ' || *byte == b'\t';
    let start = value.iter().position(|byte| !blank(byte)).unwrap_or(value.len());
    let end = value.iter().rposition(|byte| !blank(byte)).map_or(start, |last| last + 1);
    Ok((name, &value[start..end]))
}

fn content_length(value: &[u8]) -> Result<u64, FramingError> {
    let digits = !value.is_empty() && value.iter().all(u8::is_ascii_digit);
    let text = if digits { std::str::from_utf8(value).ok() } else { None };
    let length = text.and_then(|text| text.parse().ok());
    length.ok_or(malformed("Content-Length is not a plain number of bytes"))
}

fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Feeds `bytes` in reads of `read_size`; returns the bytes that passed and the first error.
    fn feed(bytes: &[u8], read_size: usize) -> (Vec<u8>, Option<FramingError>) {
        let mut validator = FramingValidator::new();
        let (mut pending, mut passed) = (Vec::new(), Vec::new());
        for part in bytes.chunks(read_size.max(1)) {
            pending.extend_from_slice(part);
            let (count, fault) = validator.validate(&pending);
            passed.extend(pending.drain(..count));
            if fault.is_some() {
                return (passed, fault);
            }
        }
        (passed, None)
    }

    fn fault(bytes: &[u8]) -> Option<FramingError> {
        let (_, at_once) = feed(bytes, bytes.len());
        let (_, bytewise) = feed(bytes, 1);
        assert_eq!(at_once, bytewise, "the read size must not matter");
        at_once
    }

    #[test]
    fn valid_requests_pass_at_any_read_size() {
        for request in [
            &b"GET /v1/kv/b/k HTTP/1.1\r\nHost: x\r\n\r\n"[..],
            b"GET / HTTP/1.0\r\n\r\n",
            b"\r\nGET / HTTP/1.1\r\n\r\n\r\nGET / HTTP/1.1\r\n\r\n",
            b"PUT /k HTTP/1.1\r\nContent-Length: 3\r\n\r\na\n\0GET / HTTP/1.1\r\n\r\n",
            b"PUT /k HTTP/1.1\r\nTransfer-Encoding: Chunked\r\n\r\n\
              5;a=b\r\nhello\r\n0A\r\n0123456789\r\n0\r\nX: y\r\n\r\nGET / HTTP/1.1\r\n\r\n",
            b"GET /%00 HTTP/1.1\r\nX:\t y \t\r\nZ:\r\n\r\n",
            "GET /v1/kv/b/\u{1F36F} HTTP/1.1\r\n\r\n".as_bytes(),
            b"OPTIONS * HTTP/1.1\r\n\r\n",
            b"GET http://x/v1/kv/b/k HTTP/1.1\r\n\r\n",
        ] {
            for read_size in [1, 2, 3, 7, request.len()] {
                let (passed, fault) = feed(request, read_size);
                assert_eq!((passed.as_slice(), fault), (request, None));
            }
        }
    }

    #[test]
    fn ambiguous_framing_is_refused() {
        let put = |headers: &str| format!("PUT /k HTTP/1.1\r\n{headers}\r\n\r\n0\r\n\r\n");
        for headers in [
            "Content-Length: 5\r\nTransfer-Encoding: chunked",
            "Transfer-Encoding: chunked\r\nContent-Length: 5",
            "Content-Length: 5\r\nContent-Length: 6",
            "Content-Length: 5\r\nContent-Length: 5",
            "Content-Length: 5, 5",
            "Content-Length: +5",
            "Content-Length: -5",
            "Content-Length: 0x5",
            "Content-Length: 5 5",
            "Content-Length:",
            "Content-Length: 18446744073709551616",
            "Content-Length : 5",
            "Transfer-Encoding: chunked, chunked",
            "Transfer-Encoding: gzip, chunked",
            "Transfer-Encoding: identity",
            "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
            "Transfer-Encoding: \"chunked\"",
            "X: a\r\n b",
            "X: a\n",
            "X: a\0b",
            "X: a\x7fb",
            "X: a\rb",
            "X a",
            ": a",
            "X\u{e9}: a",
            "Host: a\r\nHost: b",
        ] {
            let fault = fault(put(headers).as_bytes()).unwrap_or_else(|| panic!("{headers:?}"));
            assert_eq!(fault.code, Code::MalformedRequest, "{headers:?}");
        }
        let old = b"PUT /k HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert!(fault(old).is_some(), "HTTP/1.0 has no chunked coding");
    }

    #[test]
    fn broken_request_lines_are_refused() {
        for line in [
            "\r\n",
            "GET",
            "GET /",
            "GET  / HTTP/1.1",
            "GET / HTTP/1.1 ",
            " GET / HTTP/1.1",
            "GET /a b HTTP/1.1",
            "GET / HTTP/2.0",
            "GET / http/1.1",
            "G\u{e9}T / HTTP/1.1",
            "GET /a#b HTTP/1.1",
            "GET /\t HTTP/1.1",
            "GET a/b HTTP/1.1",
            "GET a/b HTTP/1.1",
            "GET /<> HTTP/1.1",
        ] {
            let bytes = format!("{line}\r\nHost: x\r\n\r\n");
            assert!(fault(bytes.as_bytes()).is_some(), "{line:?}");
        }
        assert!(fault(b"GET /\xff HTTP/1.1\r\n\r\n").is_some());
        assert!(fault(b"GET / HTTP/1.1\n\n").is_some());
        assert!(fault(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").is_some());
    }

    #[test]
    fn broken_chunks_are_refused() {
        for body in [
            "5\nhello\r\n0\r\n\r\n",
            "g\r\n",
            "\r\n",
            " 5\r\nhello\r\n",
            "5 \r\nhello\r\n",
            "-5\r\n",
            "0x5\r\n",
            "10000000000000000\r\n",
            "5\r\nhelloX\r\n",
            "5\r\nhello\n",
            "5;a\0\r\n",
            "0\r\nX: \0\r\n\r\n",
            "0\r\n\n",
            "0\r\nX\n\r\n",
            "5\r\nhello\rX",
        ] {
            let bytes = format!("PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{body}");
            assert!(fault(bytes.as_bytes()).is_some(), "{body:?}");
        }
        let long = "a".repeat(CHUNK_LINE_MAX_BYTES);
        for body in [format!("5;{long}\r\n"), format!("0\r\n{}", "X: y\r\n".repeat(2_000))] {
            let bytes = format!("PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{body}");
            assert!(fault(bytes.as_bytes()).is_some());
        }
    }

    #[test]
    fn head_size_limits_are_enforced() {
        let token = "a".repeat(64 * 1024);
        let head = format!("GET / HTTP/1.1\r\nX-Kvasir-Context: {token}\r\n\r\n");
        assert_eq!(fault(head.as_bytes()), None);
        let head = format!("GET / HTTP/1.1\r\nX: {token}\r\nY: {token}\r\n\r\n");
        assert_eq!(fault(head.as_bytes()).unwrap().code, Code::HeaderTooLarge);
        let head = format!("GET / HTTP/1.1\r\n{}\r\n", "X: y\r\n".repeat(HEADERS_MAX + 1));
        assert_eq!(fault(head.as_bytes()).unwrap().code, Code::HeaderTooLarge);
        let head = format!("GET /{} HTTP/1.1\r\n\r\n", "k".repeat(TARGET_MAX_BYTES));
        assert_eq!(fault(head.as_bytes()).unwrap().code, Code::UriTooLong);
        let endless = vec![b'a'; HEAD_MAX_BYTES];
        assert_eq!(feed(&endless, 4_096).1.unwrap().code, Code::HeaderTooLarge);
    }

    #[test]
    fn requests_before_an_error_pass() {
        let first = b"GET / HTTP/1.1\r\n\r\n";
        let bytes = [&first[..], b"GET / HTTP/9\r\n\r\n"].concat();
        let (passed, fault) = feed(&bytes, bytes.len());
        assert_eq!(passed, first);
        assert!(fault.is_some());
    }

    fn lines() -> impl Strategy<Value = Vec<u8>> {
        let fragment = prop_oneof![
            Just(b"PUT /k HTTP/1.1\r\n".to_vec()),
            Just(b"Content-Length: 4\r\n".to_vec()),
            Just(b"Transfer-Encoding: chunked\r\n".to_vec()),
            Just(b"\r\n".to_vec()),
            Just(b"4\r\nabcd\r\n".to_vec()),
            Just(b"0\r\n\r\n".to_vec()),
            prop::collection::vec(any::<u8>(), 0..6),
        ];
        prop::collection::vec(fragment, 0..20).prop_map(|fragments| fragments.concat())
    }

    proptest! {
        #[test]
        fn validation_is_independent_of_read_size(bytes in lines(), read_size in 1usize..20) {
            let (whole, fault) = feed(&bytes, bytes.len());
            let (cut, cut_fault) = feed(&bytes, read_size);
            prop_assert!(bytes.starts_with(&whole));
            prop_assert_eq!((whole, fault), (cut, cut_fault));
        }
    }
}
