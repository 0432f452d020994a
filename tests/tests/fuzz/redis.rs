//! Fuzzes the Redis protocol reader. However the stream is split, it yields the same commands and
//! the same error. A length that a client only declares must not allocate memory.

use bytes::{Bytes, BytesMut};
use kvasir::edge::redis::codec::{CommandReader, READ_BYTES};
use kvasir_tests::fuzz::{FuzzTarget, INPUT_MAX_BYTES, run};

/// Command size limits. Fuzz inputs can exceed the first with actual bytes, but the second only
/// with a declared length.
const COMMAND_SIZE_LIMITS: [usize; 2] = [1_000, 1 << 20];

/// Feeds `input` to a reader in chunks. Returns the commands and the error that ended the stream,
/// if any.
fn read_commands(
    input: &[u8],
    chunk_size: usize,
    max_bytes: usize,
) -> (Vec<Vec<Bytes>>, Option<String>) {
    let (mut reader, mut buffer, mut parsed) =
        (CommandReader::new(max_bytes), BytesMut::new(), vec![]);
    for chunk in input.chunks(chunk_size) {
        buffer.extend_from_slice(chunk);
        loop {
            match reader.next_command(&mut buffer) {
                Ok(Some(command)) => {
                    let bytes: usize = command.iter().map(Bytes::len).sum();
                    assert!(bytes <= input.len(), "{bytes} bytes out of {}", input.len());
                    parsed.push(command);
                }
                Ok(None) => break,
                Err(error) => return (parsed, Some(error.to_string())),
            }
        }
        assert!(reader.declared_bytes() <= max_bytes, "more was claimed than a command may have");
        let capacity = buffer.capacity();
        assert!(capacity <= 2 * (INPUT_MAX_BYTES + READ_BYTES), "{capacity} bytes of capacity");
    }
    (parsed, None)
}

fn check_input(input: &[u8]) -> String {
    let [(parsed, error), _] = COMMAND_SIZE_LIMITS.map(|max_bytes| {
        let unsplit = read_commands(input, usize::MAX, max_bytes);
        for chunk_size in [1, 3, 1 + input.len() / 9] {
            assert_eq!(
                read_commands(input, chunk_size, max_bytes),
                unsplit,
                "in chunks of {chunk_size} bytes"
            );
        }
        unsplit
    });
    let too_long = parsed.iter().filter(|command| command.is_empty()).count();
    let error = error.unwrap_or_default();
    let reason = error.split("got").next().unwrap_or_default();
    format!("{} {} {reason}", parsed.len().min(4), too_long.min(1))
}

#[test]
fn redis_commands_parse_identically_for_any_chunking() {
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
    let target = FuzzTarget {
        name: "redis",
        seeds,
        dictionary: words,
        inputs: 20_000,
        fix_checksums: &|_| (),
        run: &check_input,
    };
    assert!(run(&target).outcomes.len() >= 20);
}
