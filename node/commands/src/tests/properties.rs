//! Properties of all commands, on random requests and on damaged encodings.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::{LIMITS, MemoryKeyspace, request, words};
use crate::{COMMANDS, Command, KeyUse, Limits, Outcome, Reply, Request, RequestBuilder};

const KEYS: &str = "a b n t gone none '' k*4097";
const VALUES: &str = "0 1 -1 5 1.5 1001 1000000 9223372036854775807 -9223372036854775808 v*65 '' a";
const OPTIONS: &str = "nx,XX,get,keepttl,persist,ex 5,px 0,exat 5,pxat 2000000,gt,lt,replace,db 1,\
    db 0,db 16,db,samples 1,n 1,none v,'' v,t v*65";
const SUBCOMMANDS: &str = "encoding refcount freq idletime usage help";

type RandomCall = (u8, &'static Command, Vec<Bytes>);

/// Mostly gives a command the arguments that it expects.
fn call() -> impl Strategy<Value = RandomCall> {
    let options = select(OPTIONS.split(',').map(words).collect::<Vec<_>>());
    let keys = vec(select(words(KEYS)), 2);
    let values = vec(select(words(VALUES)), 2);
    let parts = (select(words(SUBCOMMANDS)), keys, values, vec(options, 0..3));
    let commands = select(COMMANDS.iter().collect::<Vec<_>>());
    (0..2_u8, commands, parts, 0..16).prop_map(|(database, command, parts, noise)| {
        let (subcommand, keys, values, options) = parts;
        let mut args = vec![Bytes::from(command.name)];
        match command.key_positions() {
            (2, ..) => args.extend([subcommand, keys[0].clone()]),
            (_, 1, _) | (_, _, 2) => args.push(keys[0].clone()),
            _ => args.extend(keys),
        }
        let missing = (command.arity.unsigned_abs() as usize).saturating_sub(args.len());
        args.extend(values.into_iter().take(missing));
        if command.arity < 0 || noise == 0 {
            args.extend(options.concat());
        }
        args.truncate(args.len() - usize::from(noise == 1));
        (database, command, args)
    })
}

fn encode(calls: &[RandomCall], is_guarded: bool) -> Bytes {
    let mut builder = RequestBuilder::new(calls.len().is_multiple_of(2));
    for (database, command, args) in calls {
        builder.command(*database, command, args);
    }
    if is_guarded {
        builder.watch(1, &"a".into());
        builder.require(2, &"b".into(), [u64::MAX, 2, 0]);
    }
    builder.finish()
}

fn filled_keyspace() -> MemoryKeyspace {
    let mut keyspace = MemoryKeyspace::new();
    keyspace.replies(&request("mset a a b 1.5 n 5; setex t 5 1; psetex gone 1 v; copy a n db 1"));
    MemoryKeyspace { now_ms: keyspace.now_ms + 2, entries: keyspace.entries, ..Default::default() }
}

/// Runs a request, and checks that it keeps to what [`Request::keys`] says.
fn run_as_declared(request: &Request, keyspace: &mut MemoryKeyspace) -> Outcome {
    keyspace.reads.clear();
    keyspace.puts.clear();
    let outcome = keyspace.outcome(request);
    let declared = |allows: fn(&KeyUse) -> bool| -> Vec<_> {
        request.keys().filter(allows).map(|used| (used.database, used.key)).collect()
    };
    let (loaded, writable) = (declared(|used| used.needs_load), declared(|used| used.may_write));
    assert!(keyspace.reads.iter().all(|key| loaded.contains(key)), "{request:?}");
    assert!(keyspace.puts.iter().all(|key| writable.contains(key)), "{request:?}");
    assert!(request.keys().all(|used| crate::is_valid_key(&used.key)), "{request:?}");
    assert!(request.may_write() || writable.is_empty(), "{request:?}");
    outcome
}

proptest! {
    #[test]
    fn commands_keep_to_their_declared_keys_and_fail_without_changes(calls in vec(call(), 1..40)) {
        let (mut keyspace, mut singly) = (filled_keyspace(), Vec::new());
        for call in &calls {
            let request = Request::decode(encode(std::slice::from_ref(call), false)).unwrap();
            let Outcome::Replies(mut replies) = run_as_declared(&request, &mut keyspace) else {
                panic!("aborted without a condition")
            };
            let Some(Reply::Resp(reply)) = replies.next() else { panic!("no reply") };
            prop_assert!(reply.ends_with(b"\r\n") && replies.next().is_none());
            prop_assert!(reply[0] != b'-' || keyspace.puts.is_empty(), "{call:?}");
            singly.push(Reply::Resp(reply));
        }
        // Together they do the same. An odd number of calls is in RESP2, as a single one is.
        let mut together = filled_keyspace();
        let request = Request::decode(encode(&calls, true)).unwrap();
        let Outcome::Replies(replies) = run_as_declared(&request, &mut together) else {
            panic!("aborted although the condition holds")
        };
        prop_assert_eq!(together.entries, keyspace.entries);
        prop_assert_eq!(replies.len(), calls.len() + 1);
        prop_assert!(calls.len().is_multiple_of(2) || replies.take(calls.len()).eq(singly));
    }

    #[test]
    fn outcome_never_exceeds_its_limit(calls in vec(call(), 1..4), reply_max_bytes in 0..200_usize) {
        let request = Request::decode(encode(&calls, false)).unwrap();
        let limited = request.run(&mut filled_keyspace(), Limits { reply_max_bytes, ..LIMITS });
        let whole = request.run(&mut filled_keyspace(), LIMITS).unwrap();
        prop_assert_eq!(limited.ok(), (whole.len() <= reply_max_bytes).then_some(whole));
    }

    #[test]
    fn damaged_encodings_never_panic(
        calls in vec(call(), 0..4),
        damages in vec((any::<Index>(), prop_oneof![0..50_u8, any::<u8>()], 0..3), 20),
    ) {
        let request = encode(&calls, true);
        let decoded = Request::decode(request.clone()).unwrap();
        let outcome = decoded.run(&mut filled_keyspace(), LIMITS).unwrap();
        for (position, byte, kind) in damages {
            let [request, outcome] = [&request, &outcome].map(|bytes| {
                let (mut bytes, position) = (bytes.to_vec(), position.index(bytes.len()));
                match kind {
                    0 => bytes[position] = byte,
                    1 => bytes.insert(position, byte),
                    _ => bytes.truncate(position),
                }
                Bytes::from(bytes)
            });
            if let Ok(request) = Request::decode(request) {
                run_as_declared(&request, &mut filled_keyspace());
            }
            if let Ok(Outcome::Replies(replies)) = Outcome::decode(outcome) {
                prop_assert_eq!(replies.len(), replies.count());
            }
        }
    }
}
