//! Fuzzes list cursors and batch bodies. Only cursors issued for the same listing are accepted.
//! Each batch item is either valid or rejected.

use std::sync::LazyLock;
use std::time::Duration;

use kvasir::coordinator::KeyRequest;
use kvasir::edge::http::batch::{BatchOptions, items};
use kvasir::edge::http::limits::HttpLimits;
use kvasir::edge::http::query::Query;
use kvasir_core::id::ClusterId;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use kvasir_core::list::{CursorCodec, ListPosition};
use kvasir_core::version::TokenKey;
use kvasir_tests::fuzz::{FuzzTarget, run};
use tokio::time::Instant;

static SECRET: LazyLock<TokenKey> = LazyLock::new(|| TokenKey::new([9; 32]));

fn cursor_for(bucket: &'static [u8], prefix: &'static [u8]) -> CursorCodec<'static> {
    CursorCodec { key: &SECRET, cluster: ClusterId::from_bytes([7; 16]), bucket, prefix }
}

fn issued_cursors() -> Vec<String> {
    let positions = [
        ListPosition::START,
        ListPosition::new(5, b"cart/42").after(),
        ListPosition::at_hash(u64::MAX),
    ];
    positions.iter().map(|position| cursor_for(b"b", b"cart/").encode(position)).collect()
}

fn check_cursor(input: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(input) else { return String::from("no text") };
    match cursor_for(b"b", b"cart/").decode(text) {
        Ok(position) => {
            let encoded = cursor_for(b"b", b"cart/").encode(&position);
            assert!(encoded == text && issued_cursors().contains(&encoded), "forged: {text}");
            String::from("taken")
        }
        Err(error) => format!("{error:?}").chars().take(9).collect(),
    }
}

#[test]
fn cursor_decoding_accepts_only_issued_cursors() {
    let mut seeds: Vec<Vec<u8>> = issued_cursors().into_iter().map(String::into_bytes).collect();
    seeds.push(cursor_for(b"c", b"cart/").encode(&ListPosition::new(1, b"k")).into_bytes());
    let other_cluster =
        CursorCodec { cluster: ClusterId::from_bytes([8; 16]), ..cursor_for(b"b", b"cart/") };
    seeds.push(other_cluster.encode(&ListPosition::new(1, b"k")).into_bytes());
    let words: &[&[u8]] = &[b"=", b"-_", b"AAAA"];
    let target = FuzzTarget {
        name: "cursor",
        seeds,
        dictionary: words,
        inputs: 20_000,
        fix_checksums: &|_| (),
        run: &check_cursor,
    };
    assert!(run(&target).outcomes.len() >= 6);
}

fn check_batch(input: &[u8]) -> String {
    let (form, items) = match items(input) {
        Ok(items) => items,
        Err(problem) => return problem.code().name().to_string(),
    };
    let deadline = Instant::now() + Duration::from_secs(5);
    let limits = HttpLimits { value_max_bytes: 64, ..HttpLimits::default() };
    let options =
        BatchOptions { query: Query::default(), limits, deadline, is_retry: false, restore: None };
    let mut outcome = format!("{form:?}");
    for item in items.into_iter().take(2) {
        outcome += match item.parse(&options) {
            Ok(item) => {
                let (bucket, key) = match &item {
                    KeyRequest::Update(_) => unreachable!("no item of a batch has steps"),
                    KeyRequest::Get(get) => (&get.bucket, &get.key),
                    KeyRequest::Put(put) => (&put.bucket, &put.key),
                    KeyRequest::Delete(delete) => (&delete.bucket, &delete.key),
                };
                assert!((1..=BUCKET_MAX_BYTES).contains(&bucket.len()));
                assert!((1..=KEY_MAX_BYTES).contains(&key.len()));
                " used"
            }
            Err(problem) => problem.code().name(),
        };
    }
    outcome
}

#[test]
fn batch_items_are_valid_or_rejected() {
    let seeds = [
        &br#"[{"op":"get","bucket":"b","key":"k"},{"op":"delete","bucket":"b","key_b64":"AP8="}]"#[..],
        br#"{"op":"put","bucket":"b","key":"k","value":"v","ttl":"60s","content_type":"a/b"}"#,
        b"{\"op\":\"put\",\"bucket\":\"b\",\"key\":\"k\",\"value_b64\":\"AAE=\",\"context\":\"t\"}\n{}\n",
        br#"[{"op":"incr","bucket":"","key":""}, 7, null, []]"#,
    ];
    let words: &[&[u8]] = &[
        b"\"op\":",
        b"\"key\":",
        b"\"key_b64\":",
        b"\"value\":",
        b"\"n\":1",
        b"{",
        b"}",
        b"[",
        b"]",
        b",",
        b"\n",
        b"\\u0000",
        b"\\ud800",
        b"1e999",
        b"null",
        b"\"0s\"",
        b"\"\"",
    ];
    let seeds = seeds.iter().map(|seed| seed.to_vec()).collect();
    let target = FuzzTarget {
        name: "batch",
        seeds,
        dictionary: words,
        inputs: 20_000,
        fix_checksums: &|_| (),
        run: &check_batch,
    };
    assert!(run(&target).outcomes.len() >= 6);
}
