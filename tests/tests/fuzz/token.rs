//! Fuzzes context tokens and version sets. An accepted token is byte for byte one that was issued.
//! A decoded version set round-trips, and merging it with itself changes nothing.

use std::sync::LazyLock;

use bytes::Bytes;
use kvasir_core::id::ClusterId;
use kvasir_core::version::{
    Actor, Context, Payload, Record, Sibling, SiblingSet, Timestamp, Token, TokenKey,
};
use kvasir_tests::fuzz::{FuzzTarget, run};

const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);
static SECRET: LazyLock<TokenKey> = LazyLock::new(|| TokenKey::new([9; 32]));
const HASH: u64 = 11;

fn contexts() -> Vec<Context> {
    let actor = |tag| Actor { tag, serial: 3 };
    let mut contiguous = Context::default();
    contiguous.insert(actor(1).dot(1));
    let mut with_gaps = contiguous.clone();
    with_gaps.insert(actor(2).dot(5));
    with_gaps.insert(actor(2).dot(9));
    vec![Context::default(), contiguous, with_gaps]
}

fn issued_tokens() -> Vec<String> {
    let token = |context: &Context| Token::encode(&SECRET, CLUSTER, HASH, context).expect("short");
    contexts().iter().map(token).collect()
}

fn check_token(input: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(input) else { return String::from("no text") };
    match Token::decode(&SECRET, CLUSTER, HASH, text) {
        Ok(context) => {
            let encoded = Token::encode(&SECRET, CLUSTER, HASH, &context)
                .expect("a decoded context can be encoded");
            assert!(encoded == text && issued_tokens().contains(&encoded), "forged: {text}");
            String::from("taken")
        }
        Err(error) => format!("{error:?}").chars().take(9).collect(),
    }
}

#[test]
fn token_decoding_accepts_only_issued_tokens() {
    let mut seeds: Vec<Vec<u8>> = issued_tokens().into_iter().map(String::into_bytes).collect();
    let other = Token::encode(&TokenKey::new([8; 32]), CLUSTER, HASH, &contexts()[2]).unwrap();
    seeds.push(other.into_bytes());
    seeds.push(Token::encode(&SECRET, CLUSTER, 12, &contexts()[1]).unwrap().into_bytes());
    let words: &[&[u8]] = &[b"=", b"-_", b"AAAA"];
    let target = FuzzTarget {
        name: "token",
        seeds,
        dictionary: words,
        inputs: 20_000,
        fix_checksums: &|_| (),
        run: &check_token,
    };
    assert!(run(&target).outcomes.len() >= 6);
}

fn check_sibling_set(input: &[u8]) -> String {
    let shared = Bytes::copy_from_slice(input);
    let record = Record::decode(input).ok();
    assert_eq!(record, Record::decode_shared(&shared).ok());
    if let Some(record) = record {
        assert_eq!(Record::decode(&record.encode()), Ok(record));
    }
    match SiblingSet::decode(input) {
        Ok(decoded) => {
            assert_eq!(SiblingSet::decode_shared(&shared).as_ref(), Ok(&decoded));
            assert_eq!(SiblingSet::decode(&decoded.encode()).as_ref(), Ok(&decoded));
            assert_eq!(decoded.merge(&decoded), decoded);
            format!(
                "{} {}",
                decoded.siblings().len().min(5),
                decoded.context().rows().count().min(5)
            )
        }
        Err(error) => format!("{error:?}").chars().take(16).collect(),
    }
}

#[test]
fn sibling_sets_round_trip_and_merge_idempotently() {
    let sibling = |payload| Sibling { timestamp: Timestamp(5 << 16), expires_ms: Some(9), payload };
    let value = Payload::Value {
        bytes: Bytes::from_static(b"value"),
        content_type: Some(String::from("text/plain")),
    };
    let dot = |tag| Actor { tag, serial: 1 }.dot(4);
    let [_, contiguous, with_gaps] = &contexts()[..] else { panic!("three contexts") };
    let one = SiblingSet::delta(contiguous.clone(), dot(8), sibling(value));
    let two = SiblingSet::delta(with_gaps.clone(), dot(9), sibling(Payload::Tombstone));
    let both = one.merge(&two);
    let seeds = vec![
        one.encode(),
        two.encode(),
        both.encode(),
        Record::from_set(both).encode(),
        Vec::new(),
    ];
    let target = FuzzTarget {
        name: "set",
        seeds,
        dictionary: &[],
        inputs: 20_000,
        fix_checksums: &|_| (),
        run: &check_sibling_set,
    };
    assert!(run(&target).outcomes.len() >= 6);
}
