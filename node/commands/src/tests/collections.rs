//! What commands on collections cost, and what they do beyond `tests/redis/compare.py`.

use std::collections::BTreeSet;

use super::{INVALID_KEY, LIMITS, MemoryKeyspace, WRONG_TYPE, request, text};
use crate::{Limits, Stopped};

const PAGES: Limits = Limits { page_bytes: 1_024, work_max: 1 << 24, ..LIMITS };

/// Returns the keys `h`, `s`, `z` and `l` with this many elements each, which are `e0` and so on.
fn filled(count: usize) -> MemoryKeyspace {
    let mut keyspace = MemoryKeyspace::new();
    for (start, each) in
        [("hset h", "e# #"), ("sadd s", "e#"), ("zadd z", "# e#"), ("rpush l", "e#")]
    {
        let elements = Vec::from_iter((0..count).map(|at| each.replace('#', &at.to_string())));
        keyspace.run(&request(&format!("{start} {}", elements.join(" "))), PAGES).unwrap();
    }
    keyspace.expect(&[("sadd few e1 e7 other", ":3")]);
    keyspace
}

#[test]
fn command_on_a_few_elements_loads_a_few_pages() {
    let keyspace = filled(20_000);
    assert!(keyspace.pages.len() > 1_500);
    let lines = "hget h e9,hset h e9 new,hrandfield h,hscan h 99999 count 5,sismember s e9,spop s,\
        sinter s few,sdiff few s,sintercard 2 s s limit 2,zinterstore out 2 z few,zadd z 5 e9,\
        zrank z e9,zrange z 900 950 byscore limit 3 4,zcount z 5 19000,zpopmax z,\
        zremrangebyscore z 0 2,lindex l 9999,lmove l l left right,lrem l 1 e3,lpos l e19998 rank -1,\
        ltrim l 9000 9009,del h s z l,expire h 9,rename z new,zremrangebyrank z 0 -1,\
        sort l by none limit 9000 2,memory usage z";
    for line in lines.split(',') {
        let mut cold = keyspace.clone();
        cold.evict_all();
        cold.run(&request(line), PAGES).unwrap();
        let loads: usize = cold.loads.iter().sum();
        assert!(loads <= 16 && cold.work < 500, "{line}: {:?}, {}", cold.loads, cold.work);
    }
}

#[test]
fn command_on_many_elements_loads_them_in_few_rounds() {
    let keyspace = filled(5_000);
    let fields = Vec::from_iter((0..300).map(|at| format!("e{at}"))).join(" ");
    for line in ["hgetall h", &format!("hmget h {fields}"), "sunionstore out s few", "copy z new"] {
        let mut cold = keyspace.clone();
        cold.evict_all();
        cold.run(&request(line), PAGES).unwrap();
        assert!(cold.loads.len() <= 4, "{line:.20}: {:?}", cold.loads);
    }
}

#[test]
fn scan_returns_each_lasting_element_once_while_pages_split_and_merge() {
    let (mut keyspace, mut cursor, mut seen) = (filled(2_000), "0".to_string(), Vec::new());
    for step in 0.. {
        let reply = text(keyspace.replies(&request(&format!("sscan s {cursor} count 30"))));
        let mut words = reply.split(' ').filter(|word| !word.starts_with(['*', '$']));
        cursor = words.next().unwrap().to_string();
        seen.extend(words.filter(|word| word.starts_with('e')).map(str::to_string));
        assert!(cursor.parse::<u64>().unwrap() < 1 << 53);
        let others =
            |step: usize| Vec::from_iter((0..40).map(|at| format!("{step}.{at}"))).join(" ");
        keyspace.replies(&request(&format!(
            "sadd s {}; srem s {}",
            others(step),
            others(step / 2)
        )));
        if cursor == "0" {
            assert!(step > 60);
            break;
        }
    }
    assert_eq!((seen.len(), BTreeSet::from_iter(seen).len()), (2_000, 2_000));
    keyspace.expect(&[("sscan s 18446744073709551615", "*2 $1 0 *0")]);
}

#[test]
fn picks_reach_all_elements_and_repeat_only_on_request() {
    let mut keyspace = filled(200);
    let mut pick = |line: &str| {
        let reply = text(keyspace.replies(&request(line)));
        Vec::from_iter(reply.split(' ').filter(|word| word.starts_with('e')).map(str::to_string))
    };
    for (line, count, different) in
        [("srandmember s 150", 150, 150), ("hrandfield h -9000", 9_000, 200)]
    {
        let picked = pick(line);
        assert_eq!((picked.len(), BTreeSet::from_iter(picked).len()), (count, different));
    }
    assert!(BTreeSet::from_iter((0..400).flat_map(|_| pick("zrandmember z"))).len() > 150);
}

#[test]
fn request_that_would_take_too_long_is_stopped_and_names_its_remedy() {
    let (keyspace, limits) = (filled(2_000), Limits { work_max: 1_500, ..PAGES });
    for (line, remedy) in [
        ("hgetall h", "HSCAN"),
        ("sunionstore out s few", "SSCAN"),
        ("zremrangebyscore z 1 +inf", "ZREMRANGEBYRANK"),
        ("lrem l 0 none", "LRANGE"),
        ("move z 1", "ZSCAN"),
        ("sort l alpha", "ZRANGE"),
    ] {
        assert_eq!(keyspace.clone().run(&request(line), limits), Err(Stopped::Work), "{line}");
        assert!(request(line).remedy().contains(remedy), "{line}");
    }
}

#[test]
fn large_elements_count_by_their_bytes() {
    let limits = Limits { value_max_bytes: 1 << 20, work_max: 100_000, ..PAGES };
    let mut keyspace = MemoryKeyspace::new();
    keyspace.run(&request("sadd s x*500000; rpush l x*500000"), limits).unwrap();
    let (unions, patterns) = (" s".repeat(100), " get w*".repeat(100));
    for line in [
        format!("sunion{unions}"),
        format!("sort l by none{patterns}"),
        ["lpos l x"; 100].join("; "),
    ] {
        assert_eq!(keyspace.run(&request(&line), limits), Err(Stopped::Work), "{line:.20}");
    }
}

#[test]
fn search_loads_no_large_element_beyond_its_result() {
    let mut keyspace = MemoryKeyspace::new();
    let limits = Limits { value_max_bytes: 1 << 20, ..PAGES };
    keyspace.run(&request(&format!("rpush l a{}", " x*2000".repeat(20))), limits).unwrap();
    keyspace.evict_all();
    assert_eq!(keyspace.expect(&[("lpos l a", ":0")]).loads, [1, 1, 1]);
}

#[test]
fn lost_page_fails_the_commands_that_reach_it_and_the_key_can_be_deleted() {
    let mut keyspace = MemoryKeyspace::new();
    keyspace.expect(&[(&format!("rpush l{}", " v*40".repeat(100)), ":100")]);
    let is_leaf = |page: &[u8]| page[0] == 0;
    let lost = keyspace.pages.iter().find(|(_, (_, page))| is_leaf(page)).unwrap().0.clone();
    keyspace.pages.remove(&lost);
    let damaged = "-ERR the key 'l' is damaged: a part of it was lost with its replicas. try: DEL, \
                   and write it again";
    keyspace.expect_unchanged(&[("lrange l 0 -1", damaged), ("lpop l 100", damaged)]);
    keyspace.expect(&[("llen l; del l", ":100 :1")]).remove_dead_pages();
    assert!(keyspace.pages.is_empty());
}

#[test]
fn root_that_its_key_names_is_not_removed() {
    let mut keyspace = filled(200);
    keyspace.expect(&[("rename h new; move l 1", "+OK :1")]);
    assert_eq!(keyspace.dead_roots.len(), 2);
    keyspace.remove_dead_pages();
    keyspace.expect(&[("hget new e7; llen l", "$1 7 :0")]);
}

#[test]
fn commands_on_two_keys_change_neither_if_they_fail() {
    filled(200).expect(&[("set text 1", "+OK")]).expect_unchanged(&[
        ("lmove l text left left", WRONG_TYPE),
        ("smove s text e1", WRONG_TYPE),
        ("zunionstore z 2 z text", WRONG_TYPE),
        ("rpoplpush l ''", INVALID_KEY),
        ("smove s '' e1", INVALID_KEY),
        ("sunionstore '' s", INVALID_KEY),
        ("rename h ''", INVALID_KEY),
        ("hset h e1 1; sadd s e1; zadd z 1 e1; lset l 0 e0; ltrim l 0 -1", ":0 :0 :0 +OK +OK"),
    ]);
}
