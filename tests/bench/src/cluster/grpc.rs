//! etcd's client API over gRPC, the native protocol that its clients use. The unary calls `Put`,
//! `Range` and `Txn` each use one HTTP/2 stream (RFC 9113), with headers compressed by the dynamic
//! table (RFC 7541). The JSON gateway would be an unfair comparison, because it is a gRPC client
//! inside the server and doubles every request.
//!
//! Response headers are not parsed. A failed unary call carries no message, so checking the message
//! is enough.

use super::protocol::{Protocol, Reply, Request, is_value_of, key};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;

/// The receive window: the largest that the protocol allows.
const MAX_WINDOW: u32 = 0x7fff_ffff;
/// The default size of a flow-control window.
const INITIAL_WINDOW: u32 = 65_535;
/// The number of received bytes that triggers a `WINDOW_UPDATE`.
const WINDOW_UPDATE_THRESHOLD: u32 = 16 << 20;

/// A header field. Its name is an index into HPACK's static table (`Ok`) or a literal (`Err`).
#[derive(Clone, Copy, PartialEq, Eq)]
struct HeaderField {
    name: Result<u8, &'static str>,
    value: &'static str,
}

const PUT_PATH: HeaderField = HeaderField { name: Ok(4), value: "/etcdserverpb.KV/Put" };
const RANGE_PATH: HeaderField = HeaderField { name: Ok(4), value: "/etcdserverpb.KV/Range" };
const TXN_PATH: HeaderField = HeaderField { name: Ok(4), value: "/etcdserverpb.KV/Txn" };
const COMMON_HEADERS: [HeaderField; 3] = [
    HeaderField { name: Ok(1), value: "etcd" },
    HeaderField { name: Ok(31), value: "application/grpc" },
    HeaderField { name: Err("te"), value: "trailers" },
];

/// An in-flight call.
struct Call {
    stream: u32,
    request: Request,
    message: Vec<u8>,
}

pub struct Grpc {
    value_bytes: usize,
    next_stream: u32,
    calls: Vec<Call>,
    /// Fields in the server's dynamic table, oldest first.
    dynamic_table: Vec<HeaderField>,
    /// Bytes that may still be sent on this connection.
    send_window: i64,
    /// Bytes received since the last `WINDOW_UPDATE`.
    unacknowledged: u32,
}

impl Grpc {
    pub fn new(value_bytes: usize) -> Self {
        let send_window = i64::from(INITIAL_WINDOW);
        Self {
            value_bytes,
            next_stream: 1,
            calls: Vec::new(),
            dynamic_table: Vec::new(),
            send_window,
            unacknowledged: 0,
        }
    }

    fn encode_headers(&mut self, path: HeaderField) -> Vec<u8> {
        // `:method: POST` and `:scheme: http` are entries 3 and 6 of the static table.
        let mut head = vec![0x83, 0x86];
        for field in std::iter::once(path).chain(COMMON_HEADERS) {
            if let Some(at) = self.dynamic_table.iter().position(|known| *known == field) {
                // The newest dynamic entry has index 62. With at most six, an index fits in a byte.
                head.push(0x80 | (61 + self.dynamic_table.len() - at) as u8);
                continue;
            }
            match field.name {
                Ok(index) => head.push(0x40 | index),
                Err(name) => {
                    head.extend_from_slice(&[0x40, name.len() as u8]);
                    head.extend_from_slice(name.as_bytes());
                }
            }
            head.push(field.value.len() as u8);
            head.extend_from_slice(field.value.as_bytes());
            self.dynamic_table.push(field);
        }
        head
    }

    /// Handles one frame from the server.
    fn handle_frame(
        &mut self,
        (kind, flags, stream): (u8, u8, u32),
        payload: &[u8],
        out: &mut Vec<u8>,
        replies: &mut Vec<(u32, Reply)>,
    ) -> Result<(), String> {
        match kind {
            DATA => {
                self.update_window(payload.len() as u32, out);
                let data = unpadded(flags, payload)?;
                if let Some(call) = self.calls.iter_mut().find(|call| call.stream == stream) {
                    call.message.extend_from_slice(data);
                }
            }
            SETTINGS if flags & ACK == 0 => frame(SETTINGS, ACK, 0, &[], out),
            PING if flags & ACK == 0 => frame(PING, ACK, 0, payload, out),
            WINDOW_UPDATE if stream == 0 => {
                self.send_window += i64::from(window_increment(payload)?)
            }
            GOAWAY => return Err("the server ends the connection".into()),
            _ => {}
        }
        let ended = flags & END_STREAM != 0 && (kind == DATA || kind == HEADERS);
        if (ended || kind == RST_STREAM)
            && let Some(at) = self.calls.iter().position(|call| call.stream == stream)
        {
            let call = self.calls.swap_remove(at);
            let done = kind != RST_STREAM && self.is_success(&call);
            replies.push((stream, if done { Reply::Done } else { Reply::Failed }));
        }
        Ok(())
    }

    /// Replenishes the connection's window. Stream windows need no updates, because they are as
    /// large as possible and responses are small.
    fn update_window(&mut self, bytes: u32, out: &mut Vec<u8>) {
        self.unacknowledged += bytes;
        if self.unacknowledged >= WINDOW_UPDATE_THRESHOLD {
            frame(WINDOW_UPDATE, 0, 0, &self.unacknowledged.to_be_bytes(), out);
            self.unacknowledged = 0;
        }
    }

    fn is_success(&self, call: &Call) -> bool {
        // A gRPC message has a compression flag (1 byte), a length (4 bytes) and the payload.
        let Some((prefix, message)) = call.message.split_first_chunk::<5>() else { return false };
        let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]);
        if prefix[0] != 0 || length as usize != message.len() {
            return false;
        }
        if call.request.conditional {
            // `TxnResponse.responses`, which only the success branch has.
            return bytes_field(message, 3).is_some();
        }
        if call.request.put {
            // `PutResponse.header`, which every response to a put has.
            return bytes_field(message, 1).is_some();
        }
        // `RangeResponse.kvs`, and in it `KeyValue.value`.
        let value = bytes_field(message, 2).and_then(|kv| bytes_field(kv, 5));
        value.is_some_and(|value| is_value_of(call.request.key, self.value_bytes, value))
    }
}

impl Protocol for Grpc {
    fn open(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        // Disable server push (2), and set the largest initial stream window (4).
        let mut settings = vec![0, 2, 0, 0, 0, 0, 0, 4];
        settings.extend_from_slice(&MAX_WINDOW.to_be_bytes());
        frame(SETTINGS, 0, 0, &settings, out);
        frame(WINDOW_UPDATE, 0, 0, &(MAX_WINDOW - INITIAL_WINDOW).to_be_bytes(), out);
    }

    fn encode_request(&mut self, request: Request, value: &[u8], out: &mut Vec<u8>) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        let path = if request.put { PUT_PATH } else { RANGE_PATH };
        let head = self.encode_headers(if request.conditional { TXN_PATH } else { path });
        frame(HEADERS, END_HEADERS, stream, &head, out);
        let mut message = vec![0; 5];
        add_bytes(1, &key(request.key), &mut message);
        if request.put {
            add_bytes(2, value, &mut message);
        }
        if request.conditional {
            let put = message.split_off(5);
            add_transaction(&key(request.key), &put, &mut message);
        }
        let length = (message.len() - 5) as u32;
        message[1..5].copy_from_slice(&length.to_be_bytes());
        frame(DATA, END_STREAM, stream, &message, out);
        self.send_window -= message.len() as i64;
        self.calls.push(Call { stream, request, message: Vec::new() });
        stream
    }

    fn decode_replies(
        &mut self,
        input: &[u8],
        out: &mut Vec<u8>,
        replies: &mut Vec<(u32, Reply)>,
    ) -> Result<usize, String> {
        let mut at = 0;
        while let Some((head, rest)) = input[at..].split_first_chunk::<9>() {
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            if rest.len() < length {
                break;
            }
            let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]) & MAX_WINDOW;
            self.handle_frame((head[3], head[4], stream), &rest[..length], out, replies)?;
            at += 9 + length;
        }
        // Sending never waits for flow control. Requests are small and each gets a response, so the
        // server should extend its window long before it runs out.
        if self.send_window < 0 {
            return Err("more was sent than the server allowed".into());
        }
        Ok(at)
    }
}

/// Appends a `TxnRequest` that runs the put if the key's version is greater than 0.
fn add_transaction(key: &[u8], put: &[u8], out: &mut Vec<u8>) {
    // Encodes `Compare { result: GREATER, version: 0 }`. Its `target` defaults to VERSION.
    let (mut compare, mut success) = (vec![1 << 3, 1, 4 << 3, 0], Vec::new());
    add_bytes(3, key, &mut compare);
    add_bytes(2, put, &mut success);
    add_bytes(1, &compare, out);
    add_bytes(2, &success, out);
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
}

fn unpadded(flags: u8, payload: &[u8]) -> Result<&[u8], String> {
    if flags & PADDED == 0 {
        return Ok(payload);
    }
    let (padding, rest) = payload.split_first().ok_or("a padded frame without padding")?;
    rest.len()
        .checked_sub(usize::from(*padding))
        .map(|end| &rest[..end])
        .ok_or_else(|| "more padding than frame".into())
}

fn window_increment(payload: &[u8]) -> Result<u32, String> {
    let bytes = payload.first_chunk().ok_or("a window without a size")?;
    Ok(u32::from_be_bytes(*bytes) & MAX_WINDOW)
}

fn add_varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends a length-delimited protobuf field.
fn add_bytes(field: u64, bytes: &[u8], out: &mut Vec<u8>) {
    add_varint(field << 3 | 2, out);
    add_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

fn varint(message: &[u8]) -> Option<(u64, &[u8])> {
    let mut number = 0;
    for (at, byte) in message.iter().enumerate().take(10) {
        number |= u64::from(byte & 0x7f).checked_shl(7 * at as u32)?;
        if byte & 0x80 == 0 {
            return Some((number, &message[at + 1..]));
        }
    }
    None
}

/// Returns the first length-delimited field with this number.
fn bytes_field(mut message: &[u8], field_number: u64) -> Option<&[u8]> {
    while !message.is_empty() {
        let (tag, rest) = varint(message)?;
        message = match tag & 7 {
            0 => varint(rest)?.1,
            1 => rest.get(8..)?,
            2 => {
                let (length, rest) = varint(rest)?;
                let (bytes, rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
                if tag >> 3 == field_number {
                    return Some(bytes);
                }
                rest
            }
            5 => rest.get(4..)?,
            _ => return None,
        };
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write_response(stream: u32, message: &[u8], out: &mut Vec<u8>) {
        let prefix = [&[0][..], &(message.len() as u32).to_be_bytes()].concat();
        frame(HEADERS, END_HEADERS, stream, &[0x88], out);
        frame(DATA, 0, stream, &[&prefix, message].concat(), out);
        frame(HEADERS, END_HEADERS | END_STREAM, stream, &[0x80], out);
    }

    fn range(value: &[u8]) -> Vec<u8> {
        let (mut kv, mut message) = (Vec::new(), Vec::new());
        add_bytes(1, b"k", &mut kv);
        // `mod_revision`, a number.
        kv.extend_from_slice(&[3 << 3, 0x81, 0x02]);
        add_bytes(5, value, &mut kv);
        add_bytes(1, b"header", &mut message);
        add_bytes(2, &kv, &mut message);
        message
    }

    #[test]
    fn headers_are_sent_once_and_then_indexed() {
        let mut grpc = Grpc::new(9);
        assert!(grpc.encode_headers(PUT_PATH).len() > 50);
        assert_eq!(
            grpc.encode_headers(PUT_PATH),
            [0x83, 0x86, 0x80 | 65, 0x80 | 64, 0x80 | 63, 0x80 | 62]
        );
        let range = grpc.encode_headers(RANGE_PATH);
        assert_eq!(range[2], 0x44);
        assert_eq!(grpc.encode_headers(RANGE_PATH)[2..4], [0x80 | 62, 0x80 | 65]);
        assert_eq!(
            grpc.encode_headers(PUT_PATH)[2..],
            [0x80 | 66, 0x80 | 65, 0x80 | 64, 0x80 | 63]
        );
    }

    #[test]
    fn responses_are_matched_by_stream_and_checked() {
        let (mut grpc, mut out) = (Grpc::new(9), Vec::new());
        let get = |key| Request { put: false, conditional: false, key };
        let tags = [
            grpc.encode_request(get(5), b"", &mut out),
            grpc.encode_request(get(6), b"", &mut out),
        ];
        let put = grpc.encode_request(
            Request { put: true, conditional: false, key: 7 },
            b"value",
            &mut out,
        );
        let value = [&5u64.to_be_bytes()[..], b"x"].concat();
        let mut input = Vec::new();
        frame(SETTINGS, 0, 0, &[], &mut input);
        write_response(tags[1], &range(&value), &mut input);
        write_response(tags[0], &range(&value), &mut input);
        // An error: headers that end the stream, without a message.
        frame(HEADERS, END_HEADERS | END_STREAM, put, &[0x80], &mut input);
        frame(PING, 0, 0, &[7; 8], &mut input);
        let (mut sent, mut replies) = (Vec::new(), Vec::new());
        let cut = input.len() - 3;
        let consumed = grpc.decode_replies(&input[..cut], &mut sent, &mut replies).unwrap();
        assert_eq!(replies, [(3, Reply::Failed), (1, Reply::Done), (5, Reply::Failed)]);
        assert_eq!(input.len() - consumed, 17, "the ping is incomplete");
        grpc.decode_replies(&input[consumed..], &mut sent, &mut replies).unwrap();
        let mut expected = Vec::new();
        frame(SETTINGS, ACK, 0, &[], &mut expected);
        frame(PING, ACK, 0, &[7; 8], &mut expected);
        assert_eq!(sent, expected);
    }

    #[test]
    fn put_succeeds_with_message_and_fails_on_reset() {
        let (mut grpc, mut replies) = (Grpc::new(9), Vec::new());
        let put = Request { put: true, conditional: false, key: 7 };
        for reset in [false, true] {
            let (stream, mut input) =
                (grpc.encode_request(put, b"value", &mut Vec::new()), Vec::new());
            match reset {
                false => write_response(stream, &[0x0a, 2, 8, 1], &mut input),
                true => frame(RST_STREAM, 0, stream, &[0; 4], &mut input),
            }
            grpc.decode_replies(&input, &mut Vec::new(), &mut replies).unwrap();
        }
        assert_eq!(replies, [(1, Reply::Done), (3, Reply::Failed)]);
        let mut input = Vec::new();
        frame(GOAWAY, 0, 0, &[0; 8], &mut input);
        assert!(grpc.decode_replies(&input, &mut Vec::new(), &mut replies).is_err());
    }

    #[test]
    fn varints_round_trip() {
        for number in [0, 1, 127, 128, 300, u64::from(u32::MAX), u64::MAX] {
            let mut out = Vec::new();
            add_varint(number, &mut out);
            assert_eq!(varint(&out), Some((number, &[][..])));
            assert_eq!(varint(&out[..out.len() - 1]), None);
        }
    }
}
