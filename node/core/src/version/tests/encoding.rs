//! Tests that encodings round-trip, and that decoders accept only canonical bytes.

use std::sync::LazyLock;

use proptest::prelude::*;

use super::super::codec::SET_VERSION;
use super::super::codec::table::TABLE_VERSION;
use super::super::record::RECORD_VERSION;
use super::*;
use crate::id::ClusterId;
use crate::limits::TOKEN_HEADER_MAX_BYTES;

fn any_wide_set() -> impl Strategy<Value = SiblingSet> {
    let dot = (any::<u64>(), prop_oneof![0..3u64, any::<u64>()], 1..u64::MAX);
    let dot = dot.prop_map(|(tag, serial, count)| Actor { tag, serial }.dot(count));
    let payload = prop_oneof![
        Just(Payload::Tombstone),
        (prop::collection::vec(any::<u8>(), 0..300), prop::option::of(".{0,20}"))
            .prop_map(|(bytes, content_type)| Payload::Value { bytes: bytes.into(), content_type }),
    ];
    let sibling = (any::<u64>(), prop::option::of(any::<u64>()), payload).prop_map(
        |(timestamp, expires_ms, payload)| Sibling {
            timestamp: Timestamp(timestamp),
            expires_ms,
            payload,
        },
    );
    prop::collection::vec((dot, prop::option::of(sibling)), 0..6).prop_map(|dots| {
        let context = dots.iter().map(|(dot, _)| *dot).collect();
        let siblings = dots.into_iter().filter_map(|(dot, sibling)| Some((dot, sibling?)));
        SiblingSet::from_parts(context, siblings.collect()).unwrap()
    })
}

fn any_record() -> impl Strategy<Value = Record> {
    (
        prop_oneof![any_set(), any_wide_set(), any_redis_set()],
        any::<prop::sample::Index>(),
        any::<bool>(),
    )
        .prop_map(|(set, index, has_actor)| {
            let actors: Vec<Actor> =
                set.context().vector().map(|(actor, _)| actor.base()).collect();
            let current_actor =
                (has_actor && !actors.is_empty()).then(|| actors[index.index(actors.len())]);
            Record { set, current_actor }
        })
}

/// Asserts that the bytes either fail to decode, or re-encode to exactly the same bytes.
pub(super) fn assert_rejected_or_canonical(bytes: &[u8]) {
    if let Ok(record) = Record::decode(bytes) {
        assert_eq!(record.encode(), bytes);
    }
    if let Ok(set) = SiblingSet::decode(bytes) {
        assert_eq!(set.encode(), bytes);
    }
}

proptest! {
    #[test]
    fn records_round_trip(record in any_record()) {
        let bytes = record.encode();
        prop_assert_eq!(&Record::decode(&bytes).unwrap(), &record);
        prop_assert_eq!(&Record::decode_shared(&bytes.into()).unwrap(), &record);
        let digest = (!record.set.is_empty()).then(|| record.set.digest());
        let stored = record.encode();
        let stored = Record::set_bytes(&stored).filter(|set| !Record::is_empty_set(set));
        prop_assert_eq!(stored.map(crate::version::Digest::from_encoded), digest);
        let bytes = record.set.encode();
        prop_assert_eq!(&SiblingSet::decode(&bytes).unwrap(), &record.set);
        prop_assert_eq!(&SiblingSet::decode_shared(&bytes.into()).unwrap(), &record.set);
    }

    #[test]
    fn digests_distinguish_sets(a in any_set(), b in any_set()) {
        prop_assert_eq!(a == b, a.digest() == b.digest());
    }

    #[test]
    fn truncated_records_are_rejected(record in any_record()) {
        let bytes = record.encode();
        for length in 0..bytes.len() {
            prop_assert!(Record::decode(&bytes[..length]).is_err());
        }
    }

    #[test]
    fn mutated_records_are_rejected_or_canonical(
        record in any_record(),
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>(), 0..4u8), 1..6),
    ) {
        let mut bytes = record.encode();
        for (offset, byte, kind) in edits {
            let offset = offset.index(bytes.len());
            match kind {
                0 => bytes[offset] = byte,
                1 => bytes[offset] ^= 1 << (byte % 8),
                2 => bytes.insert(offset, byte),
                _ if bytes.len() > 1 => { bytes.remove(offset); }
                _ => {}
            }
            assert_rejected_or_canonical(&bytes);
        }
    }

    #[test]
    fn garbage_never_panics(mut bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        assert_rejected_or_canonical(&bytes);
        for start in [&[RECORD_VERSION, 0, SET_VERSION][..], &[RECORD_VERSION, 1], &[SET_VERSION], &[TABLE_VERSION]] {
            bytes.splice(..0, start.iter().copied());
            assert_rejected_or_canonical(&bytes);
        }
    }
}

#[test]
fn layout_version_1_is_frozen() {
    let dot = Actor { tag: 0x0102_0304_0506_0708, serial: 300 }.dot(2);
    let cloud_dot = Actor { tag: 9, serial: 0 }.dot(4);
    let sibling = Sibling {
        timestamp: Timestamp(0x1122),
        expires_ms: Some(128),
        payload: Payload::Value { bytes: "abc".into(), content_type: Some("t/p".into()) },
    };
    let mut context = Context::from_iter([dot.actor.dot(1), dot, cloud_dot]);
    context.insert(cloud_dot);
    let set = SiblingSet::from_parts(context, vec![(dot, sibling)].into()).unwrap();
    let record = Record { set, current_actor: Some(dot.actor) };
    let expected = [
        &[1, 1, 1, 2, 3, 4, 5, 6, 7, 8, 0xac, 2][..], // record 1, current actor tag.300
        &[1, 1, 1, 2, 3, 4, 5, 6, 7, 8, 0xac, 2, 2],  // set version 1, vector: tag.300 up to 2
        &[1, 0, 0, 0, 0, 0, 0, 0, 9, 0, 4],           // one dot after a gap: 9.0:4
        &[1, 1, 2, 3, 4, 5, 6, 7, 8, 0xac, 2, 2],     // one sibling: tag.300:2
        &[0, 0, 0, 0, 0, 0, 0x11, 0x22, 7, 0x80, 1],  // timestamp, all flags, expiry 128
        &[3, b't', b'/', b'p', 3, b'a', b'b', b'c'],
    ]
    .concat();
    assert_eq!(record.encode(), expected);
}

#[test]
fn layout_version_3_is_frozen() {
    let actor = Actor { tag: 0x0102_0304_0506_0708, serial: 300 };
    let (field, dot) = (Payload::Field { name: "f".into(), value: "abc".into() }, actor.dot(2));
    let sibling = Sibling { timestamp: Timestamp(0x1122), expires_ms: None, payload: field };
    let mut context = Context::from_iter([actor.dot(1), dot]);
    context.insert_run(actor.on_lane(1).dot(1), 5);
    context.insert_run(actor.on_lane(1).dot(8), 1_000);
    let mut increments = Increments::new();
    let counter = Counter { field: Some("g".into()), is_score: false, down: true, folded: None };
    increments.add(counter::IncrementRun {
        first: actor.on_lane(1).dot(9),
        last: 1_000,
        counter: &counter,
    });
    let set = SiblingSet::from_parts(context, vec![(dot, sibling)].into()).unwrap();
    let set = set.with_increments(increments).unwrap();
    let expected = [
        &[3, 2][..],                                 // set version 3, two actors
        &[1, 2, 3, 4, 5, 6, 7, 8, 0, 0xac, 2, 2, 0], // tag, lane 0, serial 300, up to 2, no runs
        // lane 1, up to 5, a run: 8 to 1,000
        &[1, 2, 3, 4, 5, 6, 7, 8, 1, 0xac, 2, 5, 1, 2, 0xe0, 7],
        &[1, 0, 2, 0, 0, 0, 0, 0, 0, 0x11, 0x22, 33], // one field: actor 0, count 2
        &[1, b'f', 3, b'a', b'b', b'c'],
        &[1, 1, 9, 0xdf, 7, 3, 1, b'g'], // one run: actor 1, 9 + 991, down, field g
    ]
    .concat();
    assert_eq!(set.encode(), expected);
    assert_eq!(SiblingSet::decode(&expected), Ok(set));
}

/// Changes one byte of a record with a single sibling, and decodes the result.
fn decode_edited(offset: usize, byte: u8) -> Result<Record, CodecError> {
    let dot = actor(1).dot(1);
    let set = SiblingSet::delta(Context::new(), dot, Sibling::value(Timestamp(1), "abc"));
    let mut bytes = Record { set, current_actor: None }.encode();
    bytes[offset] = byte;
    Record::decode(&bytes)
}

#[test]
fn layout_7_is_frozen() {
    let folded =
        Some(counter::Folded { runs: 3, sum: -5, absorbed: vec![(actor(1).dot(2), 4)] }.into());
    let counter = &Counter { field: Some("g".into()), is_score: true, down: false, folded };
    let (first, mut increments) = (actor(0).on_lane(1).dot(1), Increments::new());
    increments.add(counter::IncrementRun { first, last: 1, counter });
    let set = SiblingSet::from_parts(Context::from_iter([first]), Siblings::new()).unwrap();
    let (rows, runs) = (b"\x01\0\0\0\0\0\0\0\xa0\x01\0\x01\0", b"\x01\0\x01\0\x0e\x01g\x03\x09\0");
    let absorbed = [1, 0, 0, 0, 0, 0, 0, 0, 0xa1, 1, 2, 4].as_slice();
    let bytes = [&[7, 0, 0][..], rows, &[0], runs, absorbed, &[0, 0]].concat();
    assert_eq!(SiblingSet::decode(&bytes).ok(), set.with_increments(increments));
}

#[test]
fn decode_errors_name_the_problem() {
    assert!(decode_edited(0, RECORD_VERSION).is_ok());
    let unknown = decode_edited(0, 7).unwrap_err();
    assert_eq!(
        unknown.to_string(),
        "stored record has version 7, but this node supports only version 1"
    );
    let unknown = decode_edited(2, 10).unwrap_err();
    assert_eq!(unknown, CodecError::UnknownVersion { item: "set", found: 10, known: 9 });
    let unneeded = "a record uses a newer format version than it needs";
    assert_eq!(decode_edited(2, 2), Err(CodecError::NotCanonical(unneeded)));
    assert_eq!(decode_edited(1, 2), Err(CodecError::NotCanonical("a record has unknown flags")));
    assert_eq!(decode_edited(3, 100), Err(CodecError::Truncated("the version vector")));
    assert_eq!(decode_edited(3, 0), Err(CodecError::NotCanonical("trailing bytes")));
    assert_eq!(
        Record::decode(&[]),
        Err(CodecError::Truncated("stored record")),
        "empty input is not an empty record"
    );
}

#[test]
fn non_canonical_encodings_are_rejected() {
    let row = |count: u8| [0, 0, 0, 0, 0, 0, 0, 1, 0, count];
    let bytes = |vector: &[[u8; 10]], cloud: &[[u8; 10]]| {
        let mut out = vec![SET_VERSION, vector.len() as u8];
        out.extend(vector.concat());
        out.push(cloud.len() as u8);
        out.extend(cloud.concat());
        out.push(0);
        out
    };
    let refused = |vector: &[[u8; 10]], cloud: &[[u8; 10]]| {
        let result = SiblingSet::decode(&bytes(vector, cloud));
        assert!(matches!(result, Err(CodecError::NotCanonical(_))), "{result:?}");
    };
    assert!(SiblingSet::decode(&bytes(&[row(2)], &[row(4), row(5)])).is_ok());
    refused(&[row(0)], &[]);
    refused(&[row(2), row(2)], &[]);
    refused(&[row(2)], &[row(3)]);
    refused(&[row(2)], &[row(2)]);
    refused(&[], &[row(1)]);
    refused(&[], &[row(0)]);
    refused(&[], &[row(5), row(4)]);
    let mut trailing = bytes(&[], &[]);
    trailing.push(0);
    assert!(matches!(SiblingSet::decode(&trailing), Err(CodecError::NotCanonical(_))));
    let long_zero = [SET_VERSION, 0x80, 0, 0, 0];
    assert!(matches!(SiblingSet::decode(&long_zero), Err(CodecError::NotCanonical(_))));
    let huge = [&[SET_VERSION][..], &[0xff; 9], &[2, 0, 0]].concat();
    assert!(matches!(SiblingSet::decode(&huge), Err(CodecError::NotCanonical(_))));
}

static KEY: LazyLock<TokenKey> = LazyLock::new(|| TokenKey::new([7; 32]));

fn cluster() -> ClusterId {
    ClusterId::from_bytes([3; 16])
}

fn token_of(context: &Context) -> String {
    Token::encode(&KEY, cluster(), 42, context).unwrap()
}

fn decode_token(token: &str) -> Result<Context, TokenError> {
    Token::decode(&KEY, cluster(), 42, token)
}

/// Clients keep tokens across upgrades. This one was built by hand, using Python's HMAC.
#[test]
fn token_layout_is_frozen() {
    let token = "AQMDAwMDAwMDAwMDAwMDAwMAAAAAAAAAKgEAAAAAAAAABQYBAEbGPFq_NCOZzqFNXPJ183w";
    let mut context = Context::new();
    context.insert(Actor { tag: 5, serial: 6 }.dot(1));
    assert_eq!(token_of(&context), token);
    assert_eq!(decode_token(token), Ok(context));
}

proptest! {
    #[test]
    fn tokens_round_trip(context in prop_oneof![
        any_context(),
        any_wide_set().prop_map(|set| set.context().clone()),
        any_redis_set().prop_map(|set| set.context().clone()),
    ]) {
        prop_assert_eq!(decode_token(&token_of(&context)), Ok(context));
    }

    #[test]
    fn altered_tokens_are_rejected(context in any_context()) {
        let token = token_of(&context);
        for offset in 0..token.len() {
            prop_assert!(decode_token(&token[..offset]).is_err(), "cut at {}", offset);
            for other in b"Aa0-_=Zz9 " {
                let mut bytes = token.clone().into_bytes();
                bytes[offset] = *other;
                let altered = String::from_utf8(bytes).unwrap();
                prop_assert!(altered == token || decode_token(&altered).is_err(), "{}", altered);
            }
        }
        for more in ["A", "="] {
            prop_assert!(decode_token(&(token.clone() + more)).is_err());
        }
    }
}

#[test]
fn token_errors_name_the_problem() {
    let token = token_of(&Context::from_iter([actor(1).dot(1)]));
    let elsewhere = ClusterId::from_bytes([4; 16]);
    assert_eq!(Token::decode(&KEY, elsewhere, 42, &token), Err(TokenError::Foreign));
    assert_eq!(Token::decode(&KEY, cluster(), 43, &token), Err(TokenError::WrongKey));
    let other_secret = TokenKey::new([8; 32]);
    assert_eq!(Token::decode(&other_secret, cluster(), 42, &token), Err(TokenError::BadMac));
    assert_eq!(decode_token("not a token"), Err(TokenError::Malformed));
    assert_eq!(decode_token(""), Err(TokenError::Malformed));
    assert_eq!(decode_token("AQ"), Err(TokenError::Malformed));
    assert_eq!(decode_token("Aw"), Err(TokenError::UnknownVersion(3)));
    let long = "A".repeat(TOKEN_HEADER_MAX_BYTES + 1);
    assert_eq!(decode_token(&long), Err(TokenError::TooLarge(long.len())));
    assert_eq!(format!("{:?}", *KEY), "TokenKey(..)");
}

#[test]
fn token_too_large_for_its_header_is_not_issued() {
    let rows = |count: u64| (0..count).map(|tag| Actor { tag, serial: 1 }.dot(1)).collect();
    assert!(Token::encode(&KEY, cluster(), 1, &rows(4_900)).is_ok());
    let refused = Token::encode(&KEY, cluster(), 1, &rows(5_000));
    assert!(matches!(refused, Err(TokenError::TooLarge(_))), "{refused:?}");
}
