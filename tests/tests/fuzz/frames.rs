//! Fuzzes peer frames. However the stream is split, it yields the same frames and the same final
//! error. Every decoded frame round-trips.

use bytes::BytesMut;
use kvasir::peer::frame::{
    Class, Frame, FrameKind, HEADER_BYTES, Header, PREFIX_BYTES, encode, take,
};
use kvasir::peer::{CloseReason, Hello, Reply, Request};
use kvasir_core::id::NodeId;
use kvasir_tests::fuzz::{FuzzTarget, crc32c, run};

fn fix_checksums(input: &mut [u8]) {
    let mut offset = 0;
    while input.len() >= offset + HEADER_BYTES {
        let claimed = u32::from_be_bytes([
            input[offset + 4],
            input[offset + 5],
            input[offset + 6],
            input[offset + 7],
        ]);
        let rest = input.len() - offset - PREFIX_BYTES;
        let length = match claimed as usize {
            valid @ 48.. if valid <= rest => valid,
            _ => rest,
        };
        input[offset..offset + 4].copy_from_slice(b"KVF1");
        input[offset + 4..offset + 8].copy_from_slice(&(length as u32).to_be_bytes());
        let checksum =
            crc32c::checksum(&input[offset + PREFIX_BYTES..offset + PREFIX_BYTES + length]);
        input[offset + 8..offset + 12].copy_from_slice(&checksum.to_be_bytes());
        offset += PREFIX_BYTES + length;
    }
}

fn decode_all(input: &[u8], chunk_size: usize) -> (Vec<Frame>, String) {
    let (mut buffer, mut frames) = (BytesMut::new(), Vec::new());
    for chunk in input.chunks(chunk_size) {
        buffer.extend_from_slice(chunk);
        loop {
            match take(&mut buffer) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, error.code().to_string()),
            }
        }
    }
    (frames, String::from("more"))
}

fn check_frame(frame: &Frame) -> String {
    let encoded = encode(&frame.header, &frame.body).expect("a decoded frame can be encoded");
    let decoded = take(&mut BytesMut::from(&encoded[..]));
    assert_eq!(decoded, Ok(Some(frame.clone())));
    match frame.header.kind {
        FrameKind::Hello | FrameKind::Close => match Hello::parse(frame) {
            Ok(hello) => {
                let encoded = take(&mut BytesMut::from(&hello.frame(hello.class)[..]));
                assert_eq!(
                    Hello::parse(&encoded.expect("a frame").expect("a whole one")),
                    Ok(hello)
                );
                String::from("hello")
            }
            Err(close_reason) => close_reason.code().to_string(),
        },
        FrameKind::Request | FrameKind::Notice => match Request::decode(&frame.body) {
            Ok(request) => {
                assert_eq!(Request::decode(&request.encode()).as_ref(), Ok(&request));
                request.name().to_string()
            }
            Err(_) => String::from("no request"),
        },
        FrameKind::Reply => match Reply::decode(&frame.body) {
            Ok(reply) => {
                assert_eq!(Reply::decode(&reply.encode()).as_ref(), Ok(&reply));
                reply.name().to_string()
            }
            Err(_) => String::from("no reply"),
        },
    }
}

fn check_input(input: &[u8]) -> String {
    let (frames, end) = decode_all(input, usize::MAX);
    for chunk_size in [1, 7, 61] {
        assert_eq!(
            decode_all(input, chunk_size),
            (frames.clone(), end.clone()),
            "in chunks of {chunk_size}"
        );
    }
    let outcomes: Vec<String> = frames.iter().take(3).map(check_frame).collect();
    format!("{} {end}", outcomes.join(" "))
}

#[test]
fn frames_decode_identically_for_any_chunking() {
    let header =
        |kind| Header { request_id: 7, deadline_left_ms: 900, ..Header::plain(kind, Class::Data) };
    let request = Request::FetchDocument { have_epoch: 3 }.encode();
    let hello = Hello::blank(NodeId::from_bytes([3; 16]), 4, 5).frame(Class::Control);
    let apply = Request::Apply {
        bucket: bytes::Bytes::from_static(b"bucket"),
        key: bytes::Bytes::from_static(b"key"),
        delta: bytes::Bytes::from_static(b"delta"),
        durability: kvasir_core::ring::Durability::Group,
    };
    let batch = Request::Batch(vec![kvasir::peer::BatchItem {
        key: kvasir_storage::TableKey::new(1, b"bucket", b"key"),
        route: kvasir::peer::Route {
            partition: kvasir_core::ring::Partition { k: 1, index: 0 },
            version: 1,
            entry_hash: 2,
        },
        operation: kvasir::peer::Operation::ReadDigest(None),
    }]);
    let seeds = vec![
        encode(&header(FrameKind::Request), &batch.encode()).unwrap().to_vec(),
        hello.to_vec(),
        CloseReason::Busy.frame(Class::Data).to_vec(),
        encode(&header(FrameKind::Request), &request).unwrap().to_vec(),
        encode(&header(FrameKind::Request), &apply.encode()).unwrap().to_vec(),
        [hello, encode(&header(FrameKind::Reply), &Reply::Applied.encode()).unwrap()].concat(),
    ];
    let target = FuzzTarget {
        name: "frames",
        seeds,
        dictionary: &[b"KVF1"],
        inputs: 12_000,
        fix_checksums: &fix_checksums,
        run: &check_input,
    };
    assert!(run(&target).outcomes.len() > 25);
}
