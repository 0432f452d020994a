//! Properties of all commands, on random requests and on damaged encodings.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::{LIMITS, Location, MemoryKeyspace, request, text, words};
use crate::{
    COMMANDS, Command, Entry, KeyUse, Limits, Outcome, Reply, Request, RequestBuilder, find,
};

const KEYS: &str = "a b n t gone none '' k*4097 h h2 s s2 z z2 l l2";
const VALUES: &str = "0 1 -1 5 1.5 1001 1000000 9223372036854775807 -9223372036854775808 v*65 '' a \
    0 1 2 -1 -2 3 17 e3 e9 e21 -inf +inf - + [e2 (e5 left right min max before";
const OPTIONS: &str = "nx,XX,get,keepttl,persist,ex 5,px 0,exat 5,pxat 2000000,gt,lt,replace,db 1,\
    db 0,db 16,db,samples 1,n 1,none v,'' v,t v*65,2,30,-3,e1 e2 e30 e31,4 e4 5 e40,withscores,rev,\
    byscore,limit 1 5,count 9,left,min,alpha,by e*,get #,store l2";
const SUBCOMMANDS: &str = "encoding refcount freq idletime usage help";

type RandomCall = (u8, &'static Command, Vec<Bytes>);

/// Mostly gives a command the arguments that it expects, and keys of its type.
fn call() -> impl Strategy<Value = RandomCall> {
    let options = select(OPTIONS.split(',').map(words).collect::<Vec<_>>());
    let keys = vec(select(words(KEYS)), 2);
    let values = vec(select(words(VALUES)), 3);
    let parts = (select(words(SUBCOMMANDS)), keys, values, vec(options, 0..3));
    let commands = COMMANDS.iter().filter(|command| {
        // Those on streams have a grammar of their own, in `streams.rs`.
        !command.is_script() && !command.is_keyless() && !command.name.starts_with('x')
    });
    let commands = select(Vec::from_iter(commands));
    (0..9_u8, commands, parts, 0..16_usize).prop_map(|(database, command, parts, noise)| {
        let ((subcommand, mut keys, values, options), name) = (parts, command.name);
        let kind = name.trim_start_matches(['b', 'r']).replace("pop", "l").replace("push", "l");
        if noise > 3 && kind.starts_with(['h', 's', 'z', 'l']) {
            keys = words(&format!("{0} {0}2", &kind[..1]));
            keys.rotate_left(noise % 2);
        }
        let shape = match name {
            "object" | "memory" => "S K",
            "bitop" => "xor K K",
            "bitfield" => "K incrby u5 #3 9",
            "blmpop" | "bzmpop" => "0 2 K K",
            "zunionstore" | "zinterstore" | "zdiffstore" => "none 2 K K",
            "zunion" | "zinter" | "zdiff" | "lmpop" | "zmpop" | "sintercard" | "zintercard" => {
                "2 K K"
            }
            "mset" | "msetnx" | "move" => "K",
            _ if command
                .key_uses(
                    0,
                    &vec![
                        Bytes::new();
                        command.arity.unsigned_abs() as usize + usize::from(command.arity < 0)
                    ],
                )
                .count()
                > 1 =>
            {
                "K K"
            }
            _ => "K",
        };
        let mut keys = keys.into_iter();
        let mut args = Vec::from_iter(words(&format!("{name} {shape}")).into_iter().map(|word| {
            match &word[..] {
                b"K" => keys.next().unwrap(),
                b"S" => subcommand.clone(),
                _ => word,
            }
        }));
        let missing = (command.arity.unsigned_abs() as usize).saturating_sub(args.len());
        args.extend(values.into_iter().take(missing));
        if command.arity < 0 || noise == 0 {
            args.extend(options.concat());
        }
        args.truncate(args.len() - usize::from(noise == 1));
        (database / 8, command, args)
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

fn filled_with(limits: Limits) -> MemoryKeyspace {
    let mut keyspace = MemoryKeyspace::new();
    let mut lines = "mset a a b 1.5 n 5; setex t 5 1; psetex gone 1 v; copy a n db 1".to_string();
    for number in 0..40 {
        let end = if number % 4 == 0 { "2" } else { "" };
        let (name, score) = (format!("e{}", number % 31), number % 7);
        lines += &format!("; hset h{end} {name} {number}; sadd s{end} {name}");
        lines += &format!("; zadd z{end} {score} {name}; rpush l{end} {name}");
    }
    keyspace.run(&request(&lines), limits).unwrap();
    (keyspace.now_ms, keyspace.puts) = (keyspace.now_ms + 2, Vec::new());
    keyspace
}

fn filled_keyspace() -> MemoryKeyspace {
    filled_with(LIMITS)
}

/// Returns what clients can read of all keys.
fn contents(keyspace: &mut MemoryKeyspace) -> Vec<(Location, Option<u64>, String)> {
    let entries = keyspace.entries.clone();
    let read = |((database, key), entry): (Location, Entry)| {
        let mut builder = RequestBuilder::new(false);
        for line in
            ["get", "hgetall", "smembers", "zrange 0 -1 withscores", "zscan 0", "lrange 0 -1"]
        {
            let mut args = words(line);
            args.insert(1, key.clone());
            builder.command(database, find(&args[0]).unwrap(), &args);
        }
        (
            (database, key),
            entry.deadline_ms,
            text(keyspace.replies(&Request::decode(builder.finish()).unwrap())),
        )
    };
    entries.into_iter().map(read).collect()
}

/// Runs a request, and checks that it keeps to what [`Request::keys`] says.
pub fn run_as_declared(request: &Request, keyspace: &mut MemoryKeyspace) -> Outcome {
    keyspace.reads.clear();
    keyspace.puts.clear();
    let outcome = keyspace.outcome(request);
    let declared = |allows: fn(&KeyUse) -> bool| -> Vec<_> {
        request.keys().filter(allows).map(|used| (used.database, used.key)).collect()
    };
    let (loaded, writable) = (declared(|used| used.needs_load), declared(|used| used.may_write));
    let sorts = format!("{request:?}").contains("name: \"sort");
    assert!(sorts || keyspace.reads.iter().all(|key| loaded.contains(key)), "{request:?}");
    assert!(sorts || keyspace.puts.iter().all(|key| writable.contains(key)), "{request:?}");
    assert!(request.may_write() || keyspace.puts.is_empty(), "{request:?}");
    assert!(request.keys().all(|used| crate::is_valid_key(&used.key)), "{request:?}");
    assert!(request.may_write() || writable.is_empty(), "{request:?}");
    outcome
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..Default::default() })]

    #[test]
    fn small_pages_and_evictions_change_no_reply_and_leave_no_page(
        steps in vec((vec(call(), 1..4), vec(any::<Index>(), 0..30)), 1..30),
        page_bytes in 64..300_usize,
    ) {
        let [inline, paged] = [1 << 20, page_bytes].map(|page_bytes| Limits { page_bytes, ..LIMITS });
        let (mut reference, mut keyspace) = (filled_with(inline), filled_with(paged));
        for (mut calls, evictions) in steps {
            // These tell how a key is kept.
            calls.retain(|call| !["object", "memory"].contains(&call.1.name));
            let keys = keyspace.entries.keys().map(|(_, key)| key);
            let names = Vec::from_iter(keys.chain(keyspace.pages.keys()).cloned());
            keyspace.cold.extend(evictions.iter().map(|pick| pick.get(&names).clone()));
            let request = Request::decode(encode(&calls, false)).unwrap();
            prop_assert_eq!(keyspace.run(&request, paged), reference.run(&request, inline), "{:?}", calls);
        }
        keyspace.remove_dead_pages();
        prop_assert_eq!(contents(&mut keyspace), contents(&mut reference));
        for (database, key) in keyspace.entries.clone().into_keys() {
            crate::Keyspace::put(&mut keyspace, database, &key, None, None);
        }
        keyspace.remove_dead_pages();
        prop_assert_eq!(keyspace.pages.len(), 0);
    }

    #[test]
    fn commands_keep_to_their_declared_keys_and_fail_without_changes(calls in vec(call(), 1..40)) {
        // Their choices depend on their place in a request.
        let is_random = |name: &str| name.contains("rand") || name == "spop";
        let calls = Vec::from_iter(calls.into_iter().filter(|call| !is_random(call.1.name)));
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
        prop_assert_eq!(contents(&mut together), contents(&mut keyspace));
        prop_assert_eq!(replies.len(), calls.len() + 1);
        prop_assert!(calls.len().is_multiple_of(2) || replies.take(calls.len()).eq(singly));
    }

    #[test]
    fn outcome_never_exceeds_its_limit(calls in vec(call(), 1..4), reply_max_bytes in 0..200_usize) {
        let request = Request::decode(encode(&calls, false)).unwrap();
        let limited = filled_keyspace().run(&request, Limits { reply_max_bytes, ..LIMITS });
        let whole = filled_keyspace().run(&request, LIMITS).unwrap();
        prop_assert_eq!(limited.ok(), (whole.len() <= reply_max_bytes).then_some(whole));
    }

    #[test]
    fn damaged_encodings_never_panic(
        calls in vec(call(), 0..4),
        damages in vec((any::<Index>(), prop_oneof![0..50_u8, any::<u8>()], 0..3), 20),
    ) {
        let request = encode(&calls, true);
        let decoded = Request::decode(request.clone()).unwrap();
        let outcome = filled_keyspace().run(&decoded, LIMITS).unwrap();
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
