//! What blocking requests wait for, and how their items go back.

use super::{MemoryKeyspace, request, text, words};
use crate::{Interest, Reply, Request, RequestBuilder, Stamp, find};

/// Returns the reply and the stamp of a blocking request.
fn block(keyspace: &mut MemoryKeyspace, line: &str, resp3: bool) -> (bytes::Bytes, Stamp) {
    let (args, mut builder) = (words(line), RequestBuilder::new(resp3));
    builder.blocking(0, find(&args[0]).unwrap(), &args);
    let replies = Vec::from_iter(keyspace.replies(&Request::decode(builder.finish()).unwrap()));
    let [Reply::Resp(reply), Reply::Stamp(stamp)] = &replies[..] else { panic!("{replies:?}") };
    (reply.clone(), *stamp)
}

#[test]
fn only_a_blocking_request_that_finds_nothing_waits_for_its_sources() {
    let mut keyspace = MemoryKeyspace::new();
    keyspace.expect(&[("rpush full v; set text v; brpoplpush a b 0; blpop a 0", ":1 +OK $-1 *-1")]);
    keyspace.expect(&[("xgroup create x g $ mkstream; xread block 0 streams x 0", "+OK *-1")]);
    assert_eq!(keyspace.awaited, None);
    for (line, expected) in [
        ("blpop a b 0", Some("a:list b:list")),
        ("bzmpop 0 1 z max", Some("z:zset")),
        ("blmove a full left left 0", Some("a:list")),
        ("xread block 0 streams x a 5 +", Some("x:5-0 a:0-0")),
        ("xreadgroup group g c block 0 streams x >", Some("x:g")),
        ("xreadgroup group g c block 0 streams x 0", None),
        ("xreadgroup group none c block 0 streams x >", None),
        ("blpop a text 0", None),
        ("blpop a full 0", None),
    ] {
        let (reply, _) = block(&mut keyspace, line, false);
        let name = |one: &crate::Awaited| {
            let interest = match &one.interest {
                Interest::Element(kind) => kind.name().to_string(),
                Interest::EntryAfter(id) => id.to_string(),
                Interest::Group(name) => name.escape_ascii().to_string(),
            };
            format!("{}:{interest}", one.key.escape_ascii())
        };
        let awaited =
            keyspace.awaited.as_ref().map(|all| Vec::from_iter(all.iter().map(name)).join(" "));
        assert_eq!(
            (awaited.as_deref(), reply == "*-1\r\n"),
            (expected, expected.is_some()),
            "{line}"
        );
    }
}

#[test]
fn popped_items_go_back_with_their_ttl_unless_a_flush_came_between() {
    let contents = request("lrange l 0 -1; zrange z 0 -1 withscores; pexpiretime l");
    let lines = "blpop no l 0,brpop l 0,blmpop 0 1 l left count 2,blmpop 0 1 l right count 9,\
                 bzpopmin z 0,bzpopmax z 0,bzmpop 0 2 no z max count 2,blpop no 0,brpoplpush l m 0";
    for (line, resp3) in lines.split(',').flat_map(|line| [(line, false), (line, true)]) {
        for is_flushed in [false, true] {
            let mut keyspace = MemoryKeyspace::new();
            keyspace.expect(&[("rpush l a b c; zadd z 0.1 a 2 b inf c; expire l 99", ":3 :3 :1")]);
            let before = text(keyspace.replies(&contents));
            let (reply, mut stamp) = block(&mut keyspace, line, resp3);
            let after = text(keyspace.replies(&contents));
            stamp[0] -= u64::from(is_flushed);
            let (args, mut builder) = (words(line), RequestBuilder::new(false));
            builder.give_back(0, (find(&args[0]).unwrap(), &args), (reply, stamp));
            keyspace.replies(&Request::decode(builder.finish()).unwrap());
            let expected = if is_flushed || line.contains("push") { after } else { before };
            assert_eq!(text(keyspace.replies(&contents)), expected, "{line}");
        }
    }
}
