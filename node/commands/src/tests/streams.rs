//! What commands on streams cost and store, and what they do beyond `tests/redis/compare.py`.

use bytes::Bytes;
use kvasir_core::redis::stream::{WholeConsumer, WholeStream, Word};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::properties::run_as_declared;
use super::{INVALID_KEY, LIMITS, MemoryKeyspace, WRONG_TYPE, request, text, words};
use crate::{Limits, Outcome, Reply, Request, RequestBuilder, WholeKey, find, with_pinned_ids};

const PAGES: Limits = Limits { page_bytes: 1_024, work_max: 1 << 24, ..LIMITS };

/// Returns the stream `x` with the IDs from 1 to `count`. The group `g` has delivered a quarter of
/// them to `a`, and another to `b`.
fn filled(count: usize, limits: Limits) -> MemoryKeyspace {
    let mut lines = Vec::from_iter((1..=count).map(|ms| format!("xadd x {ms} f v{ms}")));
    lines.push("xgroup create x g 0".into());
    lines.extend(
        ["a", "b"].map(|one| format!("xreadgroup group g {one} count {} streams x >", count / 4)),
    );
    let mut keyspace = MemoryKeyspace::new();
    keyspace.run(&request(&lines.join("; ")), limits).unwrap();
    keyspace
}

fn only_reply(keyspace: &mut MemoryKeyspace, builder: RequestBuilder) -> Bytes {
    match keyspace.replies(&Request::decode(builder.finish()).unwrap()).next() {
        Some(Reply::Resp(reply)) => reply,
        other => panic!("{other:?}"),
    }
}

fn whole(keyspace: &mut MemoryKeyspace, key: &'static str) -> Option<WholeStream> {
    let mut builder = RequestBuilder::new(false);
    builder.read_key(0, &key.into(), true);
    WholeKey::decode(&only_reply(keyspace, builder)).unwrap().stream
}

/// Returns the value of the first field with this name in a reply.
fn field(keyspace: &mut MemoryKeyspace, line: &str, name: &str) -> String {
    let reply = text(keyspace.replies(&request(line)));
    reply.split(' ').skip_while(|word| *word != name).nth(1).unwrap().to_string()
}

#[test]
fn stored_form_is_fixed() {
    let mut keyspace = MemoryKeyspace::new();
    let lines = "xadd x 1-2 f v; xadd x 3 f w; xdel x 3; xgroup create x g 0 entriesread 0; \
                 xreadgroup group g c streams x >";
    keyspace.run(&request(lines), PAGES).unwrap();
    let (id, time) = (&(1_u128 << 64 | 2).to_be_bytes()[..], &b"\xc0\x84\x3d"[..]);
    type Parts<'a> = &'a [&'a [u8]];
    let indexes: [(Parts, Parts); 6] = [
        (&[id], &[b"\x02\x01f\x01v"]),
        (&[], &[b"\x03\0\x02\x03\0"]),
        (&[b"g"], &[b"\x01\x02\0"]),
        (&[b"\x01g\0c"], &[time, b"\x01", time]),
        (&[b"\x01g\0", id], &[b"\x01c", time, b"\x01"]),
        (&[b"\x01g\0\x01c\0", id], &[]),
    ];
    let mut root = b"\xff\x01\0\0\0\0\0\0\0\0\0\0\0".to_vec();
    for (key, value) in indexes.map(|(key, value)| (key.concat(), value.concat())) {
        root.extend([0, 2 + (key.len() + value.len()) as u8, 0, 0, 0, key.len() as u8]);
        root.extend([key, vec![value.len() as u8], value].concat());
    }
    let entry = &keyspace.entries[&(0, "x".into())];
    assert_eq!((entry.kind as u8, &entry.value[..]), (5, &root[..]));
}

#[test]
fn command_on_a_few_entries_loads_a_few_pages() {
    let keyspace = filled(20_000, PAGES);
    assert!(keyspace.pages.len() > 1_000);
    let lines = "xadd x maxlen 9000 * f v,xtrim x minid 15000,xdel x 77,xrevrange x 9000 - count 3,\
        xread count 2 streams x 9000,xreadgroup group g a count 2 streams x >,xack x g 5000 9000,\
        xreadgroup group g b count 2 streams x 0,xpending x g,xpending x g - + 2 b,xinfo stream x,\
        xclaim x g a 0 7000,xautoclaim x g a 0 7000 count 2,xinfo groups x,xinfo consumers x g,\
        xgroup destroy x g,xsetid x 30000,rename x y,memory usage x";
    for line in lines.split(',') {
        let mut cold = keyspace.clone();
        cold.evict_all();
        let outcome = cold.run(&request(line), PAGES).unwrap();
        let loads: usize = cold.loads.iter().sum();
        assert_ne!(outcome[13], b'-', "{line}");
        assert!(loads <= 32 && cold.work < 1_200, "{line}: {:?}, {}", cold.loads, cold.work);
    }
}

#[test]
fn whole_stream_costs_little_for_each_idle_consumer() {
    let (mut keyspace, mut builder) = (filled(40, LIMITS), RequestBuilder::new(false));
    let mut stream = whole(&mut keyspace, "x").unwrap();
    let idle = WholeConsumer { pending: Vec::new(), ..stream.groups[0].consumers[0].clone() };
    let named = |number| WholeConsumer { name: Word(format!("c{number}").into()), ..idle.clone() };
    stream.groups[0].consumers.extend((10_000..15_000).map(named));
    builder.put_stream(0, &"y".into(), &stream);
    keyspace.run(&Request::decode(builder.finish()).unwrap(), PAGES).unwrap();
    let written = keyspace.work;
    assert_eq!(whole(&mut keyspace, "y"), Some(stream));
    assert!(written.max(keyspace.work) < 5_000 * 8, "{written} {}", keyspace.work);
}

#[test]
fn approximate_trimming_keeps_less_than_a_block_too_many() {
    let limits = Limits { value_max_bytes: 5_000, ..PAGES };
    for (value, most) in [("v", 109), ("v*1000", 13), ("v*5000", 10)] {
        let (mut keyspace, mut lengths) = (MemoryKeyspace::new(), Vec::new());
        for _ in 0..300 {
            let mut add = RequestBuilder::new(false);
            let mut args = words(&format!("xadd x maxlen about 10 * f {value}"));
            args[3] = "~".into();
            add.command(0, find(b"xadd").unwrap(), &args);
            keyspace.run(&Request::decode(add.finish()).unwrap(), limits).unwrap();
            lengths.push(text(keyspace.replies(&request("xlen x")))[1..].parse::<usize>().unwrap());
        }
        assert_eq!((lengths[20..].iter().min(), lengths.iter().max()), (Some(&10), Some(&most)));
    }
}

#[test]
fn lag_is_exact_after_deletions_and_trimming() {
    let mut keyspace = filled(40, LIMITS);
    for (line, lag, entries_read) in [
        ("xlen x", ":20", ":20"),
        ("xdel x 3 30", ":19", ":20"),
        ("xreadgroup group g a count 2 streams x >", ":17", "$-1"),
        ("xtrim x maxlen 5", ":5", "$-1"),
        ("xreadgroup group g a count 2 streams x >", ":3", ":37"),
    ] {
        keyspace.replies(&request(line));
        let found =
            ["lag", "entries-read"].map(|name| field(&mut keyspace, "xinfo groups x", name));
        assert_eq!(found, [lag, entries_read], "{line}");
    }
}

#[test]
fn consumer_that_finds_nothing_is_noted_once_a_second() {
    let (mut keyspace, poll) = (MemoryKeyspace::new(), ("xreadgroup group g c streams x >", "*-1"));
    keyspace.expect(&[("xgroup create x g $ mkstream", "+OK"), poll]).now_ms += 999;
    keyspace.expect_unchanged(&[poll]);
    assert_eq!(field(&mut keyspace, "xinfo consumers x g", "idle"), ":999");
    keyspace.now_ms += 1;
    assert_eq!(field(keyspace.expect(&[poll]), "xinfo consumers x g", "idle"), ":0");
    assert_eq!(field(&mut keyspace, "xinfo consumers x g", "inactive"), ":-1");
}

#[test]
fn only_new_entries_groups_and_consumers_need_free_disk_space() {
    let adding = "xadd x * f v,xgroup create x h 0,xgroup createconsumer x g c";
    let consuming = "xreadgroup group g c streams x >,xack x g 1,xautoclaim x g c 0 0,xdel x 2,\
        xtrim x maxlen 1,xgroup delconsumer x g a,xgroup destroy x g";
    for (lines, adds) in [(adding, true), (consuming, false)] {
        for line in lines.split(',') {
            let mut keyspace = filled(40, LIMITS);
            keyspace.puts.clear();
            keyspace.replies(&request(line));
            assert_eq!((keyspace.has_added, keyspace.puts.len()), (adds, 1), "{line}");
        }
    }
}

#[test]
fn only_changes_that_can_end_a_wait_wake_the_readers() {
    let waking = "xadd x * f v,xgroup setid x g 0,xgroup destroy x g,rename x y";
    let quiet = "xreadgroup group g c streams x >,xack x g 1,xautoclaim x g c 0 0,xdel x 2,\
        xtrim x maxlen 1,xgroup delconsumer x g a,xgroup create x h 0,expire x 99";
    for (lines, quiet_puts) in [(waking, 0), (quiet, 1)] {
        for line in lines.split(',') {
            let mut keyspace = filled(40, LIMITS);
            keyspace.quiet_puts = 0;
            keyspace.replies(&request(line));
            assert_eq!(keyspace.quiet_puts, quiet_puts, "{line}");
        }
    }
}

#[test]
fn refused_commands_change_nothing() {
    let long = "-ERR the name of a group or consumer is limited to 4096 bytes. try: a shorter one";
    filled(40, LIMITS).expect(&[("set text 1", "+OK")]).expect_unchanged(&[
        ("xreadgroup group g a streams x text > >", WRONG_TYPE),
        ("sort x by nosort store x", WRONG_TYPE),
        ("zunionstore x 1 x", WRONG_TYPE),
        ("sunionstore x x", WRONG_TYPE),
        ("xadd '' * f v", INVALID_KEY),
        ("xgroup create '' g 0 mkstream", INVALID_KEY),
        ("xgroup create x g*4097 0", long),
        ("xreadgroup group g c*4097 streams x >", long),
        ("xclaim x g c*4097 0 1", long),
        (
            "xtrim none maxlen 0; xdel none 1; xack none g 1; xack x g 99; xdel x 99",
            ":0 :0 :0 :0 :0",
        ),
    ]);
}

#[test]
fn only_the_dollars_among_the_ids_are_pinned() {
    let (args, mut builder) =
        (words("xread block 0 streams x $ x $ $ 7"), RequestBuilder::new(false));
    builder.pin_ids(0, find(b"xread").unwrap(), &words("xread block 0 streams $ 0"));
    assert!(builder.is_empty());
    builder.pin_ids(0, find(b"xread").unwrap(), &args);
    let pinned = with_pinned_ids(&args, only_reply(&mut filled(40, LIMITS), builder));
    assert_eq!(pinned, words("xread block 0 streams x $ x 40-0 0-0 7"));
}

/// In these, `K` is a key, `G` a group, `C` a consumer, `I` an ID, `N` a count and `T` a time.
const SHAPES: &str = "xadd K * f v*30,xadd K maxlen N * f v,xadd K minid I I f v,xtrim K maxlen N,\
    xtrim K minid I,xdel K I I I,xsetid K I,xrange K I + count N,xrevrange K I I,\
    xread count N streams K K I I,xreadgroup group G C count N streams K >,\
    xreadgroup group G C count N streams K K > >,xreadgroup group G C noack count N streams K >,\
    xreadgroup group G C count N streams K I,xgroup create K G I mkstream,xgroup setid K G I,\
    xgroup destroy K G,xgroup delconsumer K G C,xgroup createconsumer K G C,xack K G I I I,\
    xpending K G,xpending K G idle T - + N,xpending K G I + N C,xclaim K G C T I I I,\
    xclaim K G C 0 I I force justid,xautoclaim K G C T I count N,xinfo stream K full count N,\
    xinfo groups K,xinfo consumers K G,copy x y replace,rename y x,del y";

fn random_line() -> impl Strategy<Value = String> {
    (select(Vec::from_iter(SHAPES.split(','))), vec(0..240_usize, 12)).prop_map(|(shape, picks)| {
        let fill = |(word, pick): (&str, usize)| match word {
            "K" => ["x", "x", "x", "y"][pick % 4].to_string(),
            "G" => ["g", "g", "g", "gg", "''"][pick % 5].to_string(),
            "C" => ["a", "b", "ab", "''"][pick % 4].to_string(),
            "I" => (pick % 80).to_string(),
            "N" => [1, 2, 7, 50][pick % 4].to_string(),
            "T" => (pick % 8 * 500).to_string(),
            _ => word.to_string(),
        };
        Vec::from_iter(shape.split(' ').zip(picks).map(fill)).join(" ")
    })
}

/// The index by consumer must hold what the index by ID holds.
fn check_pending(keyspace: &mut MemoryKeyspace, key: &'static str) {
    for group in whole(keyspace, key).into_iter().flat_map(|stream| stream.groups) {
        let count: usize = group.consumers.iter().map(|consumer| consumer.pending.len()).sum();
        let summary = text(
            keyspace
                .replies(&request(&format!("xpending {key} ''{}", group.name.0.escape_ascii()))),
        );
        assert_eq!(summary.split(' ').nth(1), Some(&*format!(":{count}")));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..Default::default() })]

    #[test]
    fn small_pages_and_evictions_change_no_reply_and_leave_no_page(
        steps in vec((random_line(), vec(any::<Index>(), 0..30)), 1..50),
        page_bytes in 64..400_usize,
    ) {
        let [inline, paged] = [1 << 20, page_bytes].map(|page_bytes| Limits { page_bytes, ..LIMITS });
        let (mut reference, mut keyspace) = (filled(70, inline), filled(70, paged));
        for (line, evictions) in steps {
            let keys = keyspace.entries.keys().map(|(_, key)| key);
            let names = Vec::from_iter(keys.chain(keyspace.pages.keys()).cloned());
            keyspace.cold.extend(evictions.iter().map(|pick| pick.get(&names).clone()));
            (keyspace.now_ms, reference.now_ms) = (keyspace.now_ms + 400, keyspace.now_ms + 400);
            let request = request(&line);
            prop_assert_eq!(keyspace.run(&request, paged), reference.run(&request, inline), "{}", line);
        }
        keyspace.remove_dead_pages();
        for key in ["x", "y"] {
            prop_assert_eq!(whole(&mut keyspace, key), whole(&mut reference, key));
            check_pending(&mut keyspace, key);
        }
        keyspace.replies(&request("del x y"));
        keyspace.remove_dead_pages();
        prop_assert_eq!(keyspace.pages.len(), 0);
    }

    #[test]
    fn commands_keep_to_their_keys_and_what_they_build_can_be_written_whole(
        lines in vec((random_line(), any::<Index>(), 0..8), 1..40),
    ) {
        let mut keyspace = filled(70, LIMITS);
        for (line, position, noise) in lines {
            let mut words = Vec::from_iter(line.split(' '));
            if noise == 0 {
                words.remove(1 + position.index(words.len() - 1));
            }
            let outcome = run_as_declared(&request(&words.join(" ")), &mut keyspace);
            let Outcome::Replies(replies) = outcome else { panic!("aborted") };
            prop_assert!(!text(replies).starts_with('-') || keyspace.puts.is_empty(), "{:?}", words);
        }
        let (stream, mut builder) = (whole(&mut keyspace, "x").unwrap(), RequestBuilder::new(false));
        builder.put_stream(0, &"y".into(), &stream.validated().unwrap());
        only_reply(&mut keyspace, builder);
        let [x, y] = ["x", "y"].map(|key| text(keyspace.replies(&request(&format!("xinfo stream {key} full count 0")))));
        prop_assert_eq!(x, y);
    }
}
