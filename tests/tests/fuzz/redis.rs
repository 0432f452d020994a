//! The commands of Redis clients. Whatever is sent, the same commands and the same fault are read however the bytes are
//! cut, and what a client only claims to send takes no memory.

use bytes::{Bytes, BytesMut};
use kvasir::edge::redis::codec::{READ_BYTES, Reader};
use kvasir_tests::fuzz::{INPUT_MAX_BYTES, Target, run};

/// The longest command that is read: one that inputs reach, and one of which they can only claim to be.
const MOST: [usize; 2] = [1_000, 1 << 20];

/// The commands of a stream that comes in pieces, and why it ended.
fn read(input: &[u8], piece: usize, most: usize) -> (Vec<Vec<Bytes>>, Option<String>) {
    let (mut reader, mut buffer, mut commands) = (Reader::new(most), BytesMut::new(), vec![]);
    for part in input.chunks(piece) {
        buffer.extend_from_slice(part);
        loop {
            match reader.take(&mut buffer) {
                Ok(Some(command)) => {
                    let bytes: usize = command.iter().map(Bytes::len).sum();
                    assert!(bytes <= input.len(), "{bytes} bytes out of {}", input.len());
                    commands.push(command);
                }
                Ok(None) => break,
                Err(fault) => return (commands, Some(fault.to_string())),
            }
        }
        assert!(reader.claimed() <= most, "more was claimed than a command may have");
        let room = buffer.capacity();
        assert!(room <= 2 * (INPUT_MAX_BYTES + READ_BYTES), "{room} bytes of room");
    }
    (commands, None)
}

fn fed(input: &[u8]) -> String {
    let [(commands, fault), _] = MOST.map(|most| {
        let whole = read(input, usize::MAX, most);
        for piece in [1, 3, 1 + input.len() / 9] {
            assert_eq!(read(input, piece, most), whole, "in pieces of {piece} bytes");
        }
        whole
    });
    let too_long = commands.iter().filter(|command| command.is_empty()).count();
    let fault = fault.unwrap_or_default();
    let why = fault.split("got").next().unwrap_or_default();
    format!("{} {} {why}", commands.len().min(4), too_long.min(1))
}

#[test]
fn commands() {
    let long = format!("*2\r\n$3\r\nGET\r\n$1200\r\n{}\r\nPING\r\n", "x".repeat(1_200));
    let seeds = [
        &b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5\r\nvalue\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n"[..],
        b"*1\r\n$5\r\nMULTI\r\n*0\r\n*-1\r\n*1\r\n$0\r\n\r\n",
        b"PING\r\nset \"a b\" 'it\\'s' \"\\x41\\n\"\nGET a\r\n",
        b"*2\r\n$3\r\nGET\r\n$536870912\r\nabc",
        b"*2\r\n$3\r\nGET\r\n$1000000\r\nabc",
        b"GET / HTTP/1.1\r\nHost: a\r\n\r\n",
        long.as_bytes(),
    ];
    let words: &[&[u8]] = &[
        b"\r\n",
        b"\n",
        b"\r",
        b"*",
        b"$",
        b"*1\r\n",
        b"$1\r\na\r\n",
        b"$-1\r\n",
        b"*65537\r\n",
        b"$536870913\r\n",
        b"$1001\r\n",
        b"9223372036854775807",
        b"-",
        b"+1",
        b"\"",
        b"'",
        b"\\x4",
        b"\x00",
        b"\xff",
    ];
    let seeds = seeds.iter().map(|seed| seed.to_vec()).collect();
    let target =
        Target { name: "redis", seeds, words, inputs: 20_000, fix_checksums: &|_| (), run: &fed };
    assert!(run(&target).outcomes.len() >= 20);
}
