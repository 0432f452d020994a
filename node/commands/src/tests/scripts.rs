//! Scripts on any keys. The language has its own tests, in `kvasir-script`.

use kvasir_script::sha1_hex;

use super::{LIMITS, MemoryKeyspace, add, request, text};
use crate::{Limits, Request, RequestBuilder, Stopped};

#[test]
fn script_uses_undeclared_keys_and_keeps_its_writes_after_an_error() {
    let add = "local~id=redis.call('incr','ids')~redis.call('hset','job:'..id,'data',ARGV[1])~\
               return~{id,redis.call('rpush',KEYS[1],id),redis.call('hgetall','job:'..id)}";
    let mut keyspace = MemoryKeyspace::new();
    keyspace.expect(&[(&format!("eval {add} 1 queue x"), "*3 :1 :1 *2 $4 data $1 x")]);
    let failing = request("eval redis.call('set','a',1)redis.call('incr','queue') 0; get a");
    let reply = text(keyspace.replies(&failing));
    assert!(reply.starts_with("-WRONGTYPE") && reply.ends_with(" $1 1"), "{reply}");
}

#[test]
fn script_stays_within_its_databases_and_its_rights() {
    let call = |name: &str, args: &str| format!("{name} return~redis.pcall(unpack(ARGV)) 0 {args}");
    let other = "-ERR database 1 is not allowed from script: it is new, has another mode, or is \
                 being restored. try: kvasir bucket set redis-1 --mode serial";
    let read_only = "-ERR Write commands are not allowed from read-only scripts.";
    MemoryKeyspace::new().expect(&[("set k v", "+OK")]).expect_unchanged(&[
        (&call("eval", "move k 1"), other),
        (&call("eval", "copy k k db 1"), other),
        (&call("eval", "eval return 0"), "-ERR This Redis command is not allowed from script"),
        (&call("eval", "select 1"), other),
        (&call("eval_ro", "del k"), read_only),
        (&call("eval_ro", "publish c m"), read_only),
        (&call("eval_ro", "sort none store k"), read_only),
        (&call("eval_ro", "get k"), "$1 v"),
    ]);
}

#[test]
fn each_call_needs_the_rights_of_its_own_databases() {
    let mut keyspace = MemoryKeyspace::new();
    let mut run = |database: u8, command: &str| {
        let mut builder = RequestBuilder::new(false);
        for (database, may_read, may_write) in [(0, true, true), (1, true, false), (2, false, true)]
        {
            builder.grant(database, may_read, may_write);
        }
        let script = format!("redis.call('select',{database})~return~redis.pcall(unpack(ARGV))");
        add(&mut builder, 0, &format!("eval {script} 0 {command}"));
        add(&mut builder, 0, "exists k");
        text(keyspace.replies(&Request::decode(builder.finish()).unwrap()))
    };
    assert_eq!(
        [run(2, "set k v"), run(1, "get k"), run(0, "set k v")],
        ["+OK :0", "$-1 :0", "+OK :1"]
    );
    for (database, command) in [
        (2, "get k"),
        (2, "incr k"),
        (2, "keys *"),
        (1, "del k"),
        (1, "publish c m"),
        (0, "move k 1"),
    ] {
        assert!(run(database, command).starts_with("-NOPERM"), "{command}");
    }
}

#[test]
fn messages_follow_the_replies_also_after_an_error() {
    let lines = "eval return~redis.call('publish','abc','1') 0; \
                 eval redis.call('publish','d','2')error() 0; get k";
    let mut replies = MemoryKeyspace::new().replies(&request(lines));
    let published = std::mem::take(&mut replies.published);
    assert!(published.iter().map(|one| &one.payload).eq(["1", "2"]) && published[1].channel == "d");
    let text = text(replies);
    assert!(text.starts_with(":3 -ERR") && text.ends_with(" $-1"), "{text}");
}

#[test]
fn listings_go_through_all_steps_and_filter_their_keys() {
    MemoryKeyspace::new().expect(&[
        ("randomkey; mset a1 v b1 v b2 v; sadd c1 m; dbsize", "$-1 +OK :1 :4"),
        ("keys ?1; randomkey", "*3 $2 a1 $2 b1 $2 c1 $2 a1"),
        ("scan 98 match ?2; scan 99 type string", "*2 $2 99 *1 $2 b2 *2 $3 100 *0"),
        ("scan 100; scan 9007199254740992", "*2 $1 0 *0 -ERR invalid cursor"),
    ]);
}

#[test]
fn script_that_runs_out_of_memory_in_a_reply_stops_its_request() {
    let limits = Limits {
        reply_max_bytes: 64 << 20,
        copied_max_bytes: 64 << 20,
        work_max: 1 << 24,
        page_bytes: 8 << 10,
        ..LIMITS
    };
    let mut keyspace = MemoryKeyspace::new();
    let elements = String::from_iter((0..400_000).map(|number| format!(" element-{number}")));
    keyspace.run(&request(&format!("rpush l{elements}")), limits).unwrap();
    for _ in 0..4 {
        let stopped = keyspace.run(&request("eval redis.call('lrange','l',0,-1) 0"), limits);
        assert!(
            matches!(&stopped, Err(Stopped::Script(line)) if line.contains("memory limit")),
            "{stopped:?}"
        );
    }
}

#[test]
fn script_is_known_by_its_name_once_it_has_run() {
    let (mut keyspace, source) = (MemoryKeyspace::new(), "return(41+1)");
    let by_name = format!("evalsha {} 0", sha1_hex(source.as_bytes()).to_ascii_uppercase());
    assert_eq!(keyspace.run(&request(&by_name), LIMITS), Err(Stopped::UnknownScript));
    keyspace.expect(&[(&format!("eval {source} 0; {by_name}"), ":42 :42")]);
}

#[test]
fn each_script_of_a_request_has_a_later_time() {
    let time = "eval return~redis.call('time') 0";
    MemoryKeyspace::new()
        .expect(&[(&format!("{time}; {time}"), "*2 $4 1000 $1 0 *2 $4 1000 $1 1")]);
}

#[test]
fn scripts_of_one_request_share_its_limit() {
    let (script, limits) = ("eval for~i=1,4000~do~end 0", Limits { work_max: 10_000, ..LIMITS });
    let run = |count| MemoryKeyspace::new().run(&request(&vec![script; count].join("; ")), limits);
    assert!(run(2).is_ok());
    assert!(matches!(run(3), Err(Stopped::Script(line)) if line.contains("time limit")));
}

#[test]
fn script_that_waits_for_an_unloaded_key_gives_up_early() {
    let mut keyspace = MemoryKeyspace::new();
    keyspace.expect(&[(&format!("rpush l{}", " v*40".repeat(30)), ":30")]).evict_all();
    let drain = "eval repeat~redis.call('lpop','l')~until~redis.call('llen','l')==0 0";
    let wait = "eval repeat~until~redis.call('exists','l')==1 0";
    // Without the early end, this limit would take hours.
    let limits = Limits { work_max: 1 << 40, ..LIMITS };
    assert!(keyspace.run(&request(wait), limits).is_ok());
    keyspace.cold = keyspace.pages.keys().take(3).cloned().collect();
    assert!(keyspace.run(&request(drain), limits).is_ok());
    keyspace.expect(&[("exists l", ":0")]);
}
