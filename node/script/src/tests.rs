//! Tests scripts as clients send them. Expected texts match Redis 7.2, except where noted.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use crate::{Aborted, Engine, Reply, SOURCE_MAX_BYTES, sha1_hex};

/// Replies to `echo` with its arguments, and to a few other commands with one kind of reply each.
fn host(command: Vec<Bytes>) -> Result<Reply, String> {
    Ok(match &command[0][..] {
        b"echo" => Reply::Array(command[1..].iter().cloned().map(Reply::Bulk).collect()),
        b"status" => Reply::Status("OK".into()),
        b"integer" => Reply::Integer(1_767_000_000_000),
        b"wrong" => Reply::Error("WRONGTYPE not a list".into()),
        b"refuse" => return Err("CROSSSLOT another key".into()),
        _ => Reply::Nil,
    })
}

fn run_on(engine: &Engine, source: &str) -> Result<Reply, Aborted> {
    engine.run(source.as_bytes(), &["key".into()], &["one".into(), "2".into()], 7, &mut host)
}

fn run(source: &str) -> Result<Reply, Aborted> {
    run_on(&Engine::default(), source)
}

/// Renders a reply compactly, without the script position at the end of an error.
fn render(reply: &Reply) -> String {
    match reply {
        Reply::Nil => "nil".into(),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into(),
        Reply::Status(line) => format!("+{line}"),
        Reply::Error(line) => format!("-{}", line.split(" script: ").next().unwrap()),
        Reply::Array(items) => {
            format!("[{}]", items.iter().map(render).collect::<Vec<_>>().join(" "))
        }
        resp3 => render(&resp3.to_resp2()),
    }
}

#[track_caller]
fn expect(cases: &[(&str, &str)]) {
    let engine = Engine::default();
    for (source, expected) in cases {
        let rendered = run_on(&engine, source).map(|reply| render(&reply));
        assert_eq!(rendered.as_deref(), Ok(*expected), "{source}");
    }
}

#[track_caller]
fn expect_abort(expected: &Aborted, sources: &[&str]) {
    let engine = Engine::default();
    for source in sources {
        assert_eq!(run_on(&engine, source).as_ref().err(), Some(expected), "{source:.200}");
        assert_eq!(run_on(&engine, "return 1"), Ok(Reply::Integer(1)), "after {source:.200}");
    }
}

#[track_caller]
fn expect_error(source: &str, fragment: &str) {
    let reply = run(source);
    assert!(matches!(&reply, Ok(Reply::Error(line)) if line.contains(fragment)), "{reply:?}");
}

#[test]
fn results_become_replies() {
    expect(&[
        ("return", "nil"),
        ("return {KEYS[1], ARGV[1], ARGV[2] + 1, #ARGV}", "[key one :3 :2]"),
        ("return {true, false, 3.9, -3.9, 1e15, type}", "[:1 nil :3 :-3 :1000000000000000 nil]"),
        ("return {1, {2, {}}, nil, 4}", "[:1 [:2 []]]"),
        ("return {{ok = 'a\\r\\nb'}, {err = 'MY fault'}}", "[+a  b -MY fault]"),
        ("return {{double = 1.5}, {map = {a = 1}}, {set = {b = 1}}}", "[1.5 [a :1] [b]]"),
        ("return setmetatable({}, {__index = function() return 1 end})", "[]"),
        ("return 1, 2", ":1"),
    ]);
}

#[test]
fn strings_are_bytes() {
    let value = Bytes::from_iter(0..=255);
    let source = b"return redis.call('echo', ARGV[1])[1]";
    let reply = Engine::default().run(source, &[], std::slice::from_ref(&value), 0, &mut host);
    assert_eq!(reply, Ok(Reply::Bulk(value)));
}

#[test]
fn redis_call_returns_replies_and_raises_errors() {
    expect(&[
        ("return {redis.call('get') == false, redis.call('status').ok}", "[:1 OK]"),
        ("return redis.call('integer') + 1", ":1767000000001"),
        ("redis.call('wrong') return 1", "-WRONGTYPE not a list"),
        ("return redis.pcall('wrong').err", "WRONGTYPE not a list"),
        ("return {pcall(redis.call, 'wrong')}", "[nil WRONGTYPE not a list]"),
        ("return {xpcall(function() redis.call('wrong') end, type)}", "[nil table]"),
        ("redis.call()", "-ERR Please specify at least one argument for this redis lib call"),
        (
            "return redis.pcall('get', {})",
            "-ERR Lua redis lib command arguments must be strings or integers",
        ),
    ]);
}

#[test]
fn rejected_command_aborts_the_script() {
    for source in [
        "redis.pcall('refuse') redis.call('get')",
        "pcall(redis.call, 'refuse') redis.call('get')",
        "xpcall(redis.call, function() redis.call('get') end, 'refuse')",
    ] {
        let mut calls = 0;
        let outcome = Engine::default().run(source.as_bytes(), &[], &[], 0, &mut |command| {
            calls += 1;
            host(command)
        });
        assert_eq!(outcome.unwrap_err().to_string(), "CROSSSLOT another key");
        assert_eq!(calls, 1);
    }
}

#[test]
fn host_panic_is_not_caught_by_pcall() {
    let engine = Engine::default();
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        engine.run(b"pcall(redis.call, 'get') return 1", &[], &[], 0, &mut |_| panic!("planned"))
    }));
    assert!(panicked.is_err());
    assert_eq!(run_on(&engine, "return 1"), Ok(Reply::Integer(1)));
}

#[test]
fn numbers_are_written_as_by_redis() {
    expect(&[
        (
            "return redis.call('echo', 1767000000000, 1e15, 2^62, 2^63, 1e21, -5)",
            "[1767000000000 1000000000000000 4611686018427387904 9223372036854776000 1e+21 -5]",
        ),
        (
            "return redis.call('echo', 0.1, 1/3, 1e-5, 1e-7, 1767000000.123456, 1234567.5e-10, -1/0)",
            "[0.1 0.3333333333333333 0.00001 1e-7 1767000000.123456 1.2345675e-4 -inf]",
        ),
        (
            "return {tostring(1767000000000), tostring(1e15), tostring(1/3), tostring(nil)}",
            "[1767000000000 1e+15 0.33333333333333 nil]",
        ),
        ("return {'' .. 1767000000000, ('%d'):format(1e15)}", "[1767000000000 1000000000000000]"),
        // Redis rounds these to 14 digits.
        ("return {'' .. 1e15, '' .. 1/3}", "[1000000000000000 0.3333333333333333]"),
    ]);
}

#[test]
fn errors_name_the_script_and_the_line() {
    let source = "#!lua flags=allow-oom,no-cluster\nlocal a = 1 + 1\n\nredis.call('wrong')";
    let digest = sha1_hex(source.as_bytes());
    let line = format!("WRONGTYPE not a list script: {digest}, on @user_script:4.");
    assert_eq!(run(source), Ok(Reply::Error(line)));
    expect_error(&format!("local a = 1{}a = a + {{}}", "\na = a + 1".repeat(600) + "\n"), ":602:");
    expect_error("\ntable.concat({{}})", "ERR user_script:2: invalid value");
    expect(&[
        ("error('no\\nway')", "-ERR user_script:1: no way"),
        ("error({err = 'MY fault'})", "-MY fault"),
        ("error()", "-ERR nil"),
        ("error({})", "-ERR unknown error"),
    ]);
}

#[test]
fn invalid_sources_are_rejected() {
    let engine = Engine::default();
    assert_eq!(engine.check(b"redis.call('refuse')"), Ok(()));
    assert_eq!(engine.check(&vec![b' '; SOURCE_MAX_BYTES]), Ok(()));
    let bytecode = mlua::chunk::Compiler::new().compile("return 1").unwrap();
    let long_loop = format!("local a while a do {} end", "a=a+a+a+a+a ".repeat(5000));
    for (source, start) in [
        (&b"\nreturn +"[..], "ERR Error compiling script (new function): user_script:2: "),
        (&bytecode, "ERR Error compiling script"),
        (long_loop.as_bytes(), "ERR Error compiling script"),
        (&vec![b' '; SOURCE_MAX_BYTES + 1], "ERR the script has 65537 bytes"),
        (b"#!js\n", "ERR Unexpected engine in script shebang: #!js"),
        (b"#!lua name=x\n", "ERR Unknown lua shebang option: name=x"),
        (b"#!lua flags=x\n", "ERR Unexpected flag in script shebang: x"),
        (b"#!lua", "ERR Invalid script shebang"),
    ] {
        let line = engine.check(source).unwrap_err();
        assert!(line.starts_with(start), "{line}");
        assert_eq!(engine.run(source, &[], &[], 0, &mut host), Ok(Reply::Error(line)));
    }
}

#[test]
fn redis_helper_functions_match_redis() {
    assert_eq!(sha1_hex(b""), "da39a3ee5e6b4b0d3255bfef95601890afd80709");
    expect(&[
        ("return redis.sha1hex(1)", "356a192b7913b04c54574d18c28d46e6395428ab"),
        ("return {redis.error_reply('no'), redis.error_reply('-MY no')}", "[-ERR no -MY no]"),
        ("return redis.status_reply('FINE')", "+FINE"),
        ("return redis.error_reply(1)", "-ERR wrong number or type of arguments"),
        (
            "redis.log(redis.LOG_WARNING, 'x') redis.setresp(2) return redis.replicate_commands()",
            ":1",
        ),
    ]);
    expect_error("redis.setresp(3)", "only RESP version 2");
}

#[test]
fn checkpoints_keep_the_meaning_of_scripts() {
    expect(&[
        (
            "local n = 0 for i = 10, 1, -3 do n = n + i end for i = 1, 0 do n = 0 end return n",
            ":22",
        ),
        ("local n = 0 while true do n = n + 1 if n >= 5 then break end end return n", ":5"),
        ("local n = 1 repeat local m = n * 2 n = m until m > 50 return n", ":64"),
        ("local a, b = 1, 2 return {a < b, a > b, a == b or a ~= nil and -b % 3}", "[:1 nil :1]"),
        ("local n = 0 for k, v in pairs({a = 1, b = 2}) do n = n + v end return n", ":3"),
        ("local s = '' for i, v in ipairs(ARGV) do s = s .. i .. v end return s", "1one22"),
        ("local function f(...) return select('#', ...), ... end return {f(4, 5)}", "[:2 :4 :5]"),
        ("local t = {} for i = 1, 2 do t[i] = function() return i ^ 2 end end return t[2]()", ":4"),
        (
            "local t = {n = 1} function t:add(m) self.n = self.n + m return self end return t:add(2).n",
            ":3",
        ),
        ("if #KEYS == 0 then return 'a' elseif KEYS[1] == 'key' then return 'b' end", "b"),
    ]);
    let far = format!("local a = 0 for i = 1, 2 do {} end return a", "a=a+1 ".repeat(5000));
    assert_eq!(run(&far), Ok(Reply::Integer(10_000)));
}

#[test]
fn wrapped_functions_keep_their_meaning() {
    expect(&[
        ("local t = {3, 1, 2} table.sort(t) table.insert(t, 1, 9) return t", "[:9 :1 :2 :3]"),
        ("local t = {1, 3} table.sort(t, function(a, b) return a > b end) return t", "[:3 :1]"),
        ("return {math.max(1, '7', 3), string.char(104, 105), unpack({1, 2})}", "[:7 hi :1 :2]"),
        ("return table.foreachi({5, 6}, function(i, v) if i == 2 then return v end end)", ":6"),
        ("return {('a=1'):match('(%a)=(%d)')}", "[a 1]"),
        ("return {('a.b'):find('.', 1, true), ('aa'):gsub('a', 'b')}", "[:2 bb :2]"),
        ("return {(('a'):rep(1e5) .. 'b.'):find('b.', -5, true)}", "[:100001 :100002]"),
        ("return {(('a'):rep(1e5) .. 'b1'):find('b%d', 99990)}", "[:100001 :100002]"),
        ("return ('a'):rep(2e5):find(('a'):rep(1e5) .. 'b')", "nil"),
    ]);
}

#[test]
fn json_is_written_as_by_redis() {
    expect(&[
        (
            "return cjson.encode({1, 2.5, 1e15, 1767000000000, 1/3, 1e-5, true, cjson.null})",
            "[1,2.5,1e+15,1767000000000,0.33333333333333,1e-05,true,null]",
        ),
        (r#"return cjson.encode('a/"\n\1é')"#, r#""a\/\"\n\u0001é""#),
        ("return cjson.encode({{}, {1, nil, 2}, {[0] = 1}})", r#"[{},[1,null,2],{"0":1}]"#),
    ]);
    expect_error("cjson.encode({[20] = 1})", "Cannot serialise table: excessively sparse array");
    expect_error("cjson.encode(0/0)", "user_script:1: Cannot serialise number");
    expect_error("cjson.encode(type)", "Cannot serialise function: type not supported");
    expect_error("cjson.encode({[true] = 1})", "table key must be a number or string");
}

#[test]
fn json_decodes_valid_text_and_rejects_invalid() {
    expect(&[
        (r#"return cjson.decode(' {"a": [1, -2e2, "x", true, {}]} ').a"#, "[:1 :-200 x :1 []]"),
        ("return cjson.decode('[null]')[1] == cjson.null", ":1"),
        (r#"return cjson.decode([["\u00e9\ud83d\ude00\/\t"]])"#, "é😀/\t"),
        (
            "return {pcall(cjson.decode, '[1,]')}",
            "[nil Expected value but found T_ARR_END at character 4]",
        ),
    ]);
    for text in ["", "{", "[1 2]", "{1:2}", r#"{"a" 1}"#, "\"a", r#""\ud83d""#, "\"\\", "1 1", "-"]
    {
        expect_error(&format!("cjson.decode([==[{text}]==])"), "Expected ");
    }
    expect_error("cjson.decode(nil)", "string expected");
}

#[test]
fn bit_operations_return_signed_results() {
    expect(&[
        ("return {bit.tobit(2^32 + 1.5), bit.bnot(0), bit.bswap(1)}", "[:2 :-1 :16777216]"),
        ("return {bit.band(7, 6, 12), bit.bor(1, 2^31), bit.bxor(-1, 1)}", "[:4 :-2147483647 :-2]"),
        (
            "return {bit.rshift(-1, 33), bit.arshift(-8, 1), bit.lshift(1, 32)}",
            "[:2147483647 :-4 :1]",
        ),
        ("return {bit.rol(2^31, 1), bit.ror(2, 1)}", "[:1 :1]"),
        ("return {bit.tohex(255, -4), bit.tohex(-1)}", "[00FF ffffffff]"),
    ]);
}

#[test]
fn random_numbers_depend_only_on_the_seed() {
    let engine = Engine::default();
    let draw = |seed| engine.run(b"return math.random(1e9)", &[], &[], seed, &mut host);
    let first = draw(1);
    assert_eq!(run_on(&engine, "math.randomseed(5)"), Ok(Reply::Nil));
    assert_eq!(draw(1), first);
    assert_ne!(draw(2), first);
    assert_ne!(draw(1 + (1 << 40)), first);
}

#[test]
fn globals_are_limited_to_the_listed_ones() {
    expect(&[
        (
            "local t = {} for name in pairs(_G) do t[#t + 1] = name end table.sort(t) return t",
            "[ARGV KEYS _G _VERSION assert bit cjson cmsgpack error getmetatable ipairs math next pairs pcall rawequal \
             rawget rawset redis select setmetatable string struct table tonumber tostring type unpack xpcall]",
        ),
        (
            "return os",
            "-ERR user_script:1: Script attempted to access nonexistent global variable 'os'",
        ),
        ("x = 1", "-ERR user_script:1: Attempt to modify a readonly table"),
        ("return ('').pack", "nil"),
    ]);
}

#[test]
fn scripts_share_no_state_between_runs() {
    for table in ["_G", "string", "table", "math", "redis", "cjson", "cmsgpack", "struct", "bit"]
        .into_iter()
        .chain(["getmetatable('')", "getmetatable('').__index", "getmetatable(_G)"])
    {
        for change in ["t.x = 1", "rawset(t, 'x', 1)", "table.insert(t, 1)", "setmetatable(t, {})"]
        {
            expect_error(&format!("local t = {table} {change}"), "readonly table");
        }
    }
    let count = "ARGV[2] = ARGV[2] + 1 local t = {n = 0} t.n = t.n + ARGV[2] return t.n";
    expect(&[(count, ":3"), (count, ":3")]);
}

#[test]
fn endless_scripts_are_stopped() {
    expect_abort(
        &Aborted::Time,
        &[
            "while true do end",
            "local t = {} for i = 1, 99 do t[i] = t end return ('%*'):rep(99):format(unpack(t))",
            "while true do redis.call('get') end",
            "while true do pcall(function() while true do end end) end",
            "local function spin() while true do end end return xpcall(spin, spin)",
            "local function f() pcall(f) f() end f()",
            "return ('a'):rep(40):find(('a*'):rep(40) .. 'b')",
            "local t = {} for i = 1, 60 do t = {t, t} end return t",
        ],
    );
}

#[test]
fn nesting_and_pattern_limits_abort_and_cannot_be_caught() {
    expect_abort(
        &Aborted::Nesting(128),
        &["local t = {} t.t = t pcall(cjson.encode, t)", "pcall(cjson.decode, ('['):rep(1e5))"],
    );
    expect_abort(&Aborted::Nesting(64), &["local t = {} t[1], t[2] = t, t return t"]);
    expect_abort(
        &Aborted::Pattern,
        &[
            "return ('a'):rep(1e6):match('[' .. ('b'):rep(1e6) .. 'a]*')",
            "pcall(string.gsub, ('a'):rep(1e6), ('b'):rep(40), '')",
        ],
    );
    expect(&[("return #cjson.encode(cjson.decode(('['):rep(128) .. (']'):rep(128)))", ":256")]);
}

#[test]
fn json_budget_depends_only_on_the_document() {
    let edit = |objects: usize| {
        let object =
            |id| format!(r#"{{"id":{id},"name":"item {id}","price":1.5,"tags":["a","b"]}}"#);
        let document = format!("[{}]", Vec::from_iter((0..objects).map(object)).join(","));
        let source =
            b"local all = cjson.decode(ARGV[1]) all[1].price = 2 return #cjson.encode(all)";
        let expected = Ok(Reply::Integer(document.len() as i64 - 2));
        (Engine::default().run(source, &[], &[document.into()], 0, &mut host), expected)
    };
    // Each object has 11 values and keys and about 60 bytes, charged for decoding and encoding.
    let (edited, expected) = edit(10_000);
    assert_eq!(edited, expected);
    assert_eq!(edit(12_000).0, Err(Aborted::Json));
    let doubling = "local t = {} for i = 1, 60 do t = {t, t} end return cjson.encode(t)";
    expect_abort(&Aborted::Json, &[doubling]);
}

#[test]
fn resp3_types_and_rare_redis_functions_work() {
    let (name, half) = (Reply::Bulk("a".into()), Reply::Double("0.5".into()));
    let map = Reply::Map(vec![(name.clone(), half)]);
    let reply = run("return {{map = {a = {double = 0.5}}}, {set = {a = true}}}");
    assert_eq!(reply, Ok(Reply::Array(vec![map, Reply::Set(vec![name])])));
    expect(&[
        (
            "return {{big_number = '12'}, {verbatim_string = {format = 'txt', string = 'a'}}}",
            "[12 a]",
        ),
        ("return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}", "[7.2.4 :459268]"),
        ("redis.set_repl(redis.REPL_ALL) redis.debug('x') return redis.breakpoint()", "nil"),
        ("for word in string.gfind('one two', '%a+') do return word end", "one"),
        ("return (('a-b'):gsub('(%a)%-', '%1%-%%-%%%.'))", "a-%-%.b"),
    ]);
    expect_error("redis.set_repl(9)", "Invalid replication flags");
}

#[test]
fn caught_error_names_no_line_of_the_library() {
    let expected = "missing argument #1 to 'rep' (string expected)";
    expect(&[("return (select(2, pcall(string.rep)))", expected)]);
}

#[test]
fn step_budget_is_deterministic() {
    let source = b"local s = ('x'):rep(64000) while true do redis.call(('%.1s'):format(s)) end";
    let engine = Engine::default();
    let calls = || {
        let mut calls = 0;
        let outcome = engine.run(source, &[], &[], 0, &mut |_| {
            calls += 1;
            Ok(Reply::Nil)
        });
        assert_eq!(outcome, Err(Aborted::Time));
        calls
    };
    let first = calls();
    assert!((200..250).contains(&first), "{first}");
    assert_eq!(calls(), first);
}

/// Returns how often `body` runs before a counted limit ends the script.
#[track_caller]
fn rounds(engine: &Engine, start: &str, body: &str) -> u32 {
    let source = format!("local x {start} while true do {body} redis.call('get') end");
    let mut rounds = 0;
    let outcome = engine.run(source.as_bytes(), &[], &[], 0, &mut |_| {
        rounds += 1;
        Ok(Reply::Nil)
    });
    assert_eq!(outcome, Err(Aborted::Time), "{body}");
    rounds
}

#[test]
fn work_on_large_data_is_counted() {
    let engine = Engine::with_cpu_clock(|| Duration::ZERO);
    // Leaves 20 million units, to keep the test short.
    let start = "redis.call('costly') local s, t, x = ('0'):rep(1e5), {} local u = s .. 1 \
                 for i = 1, 5000 do t[i] = '' end";
    for (body, units) in [
        ("x = s .. 'a' .. s", 200_001),
        ("x = 1 + s", 200_000),
        ("x = -s", 200_000),
        ("x = s:match('^(0).*')", 1_199_988),
        ("for i = u, s do end", 400_002),
        ("x = s < u", 24_832),
        ("table.sort({s, u})", 24_832),
        ("x = tonumber(s)", 200_000),
        ("x = tonumber(s .. 'x')", 300_003),
        ("x = math.floor(s)", 200_000),
        ("x = math.mod(1, s)", 200_000),
        ("x = s:rep(2)", 200_000),
        ("pcall(string.sub, s, 1)", 100_000),
        ("x = s:upper()", 300_000),
        ("x = s:byte(1, 5000)", 40_000),
        ("x = s:match('0*')", 1_200_000),
        ("x = s:find('0*')", 1_199_988),
        ("for _ in s:gmatch('0+') do end", 1_200_000),
        ("x = s:gsub('0+', '')", 1_200_000),
        ("x = ('aa'):gsub('a', {a = s})", 200_000),
        ("x = table.concat(t)", 79_984),
        ("x = unpack(t)", 40_000),
        ("x = table.maxn(t)", 15_000),
        ("table.insert(t, 1, '') table.remove(t, 1)", 29_997),
        ("t[1e6] = 1 pcall(cjson.encode, t)", 1_280_256),
    ] {
        let source = format!("{start} while true do {body} redis.call('get') end");
        let mut rounds = 0;
        let outcome = engine.run(source.as_bytes(), &[], &[], 0, &mut |command| {
            match &command[0][..] {
                b"costly" => engine.charge_work(380_000_000 - 200_001),
                _ => rounds += 1,
            }
            Ok(Reply::Nil)
        });
        assert_eq!((outcome, rounds), (Err(Aborted::Time), 20_000_000 / units), "{body}");
    }
}

#[test]
fn counting_work_takes_no_steps() {
    let engine = Engine::default();
    let start = "local s, t = ('0'):rep(300), {1, 2} local u = s .. 1";
    for (body, steps) in [
        ("x = s + 1", 1),
        ("x = s < u", 1),
        ("x = s .. u", 1),
        ("x = s:sub(2)", 1),
        ("x = s:byte(2)", 1),
        ("x = tonumber(s)", 1),
        ("x = math.floor(1)", 2),
        ("x = unpack(t)", 2),
        ("x = table.concat(t)", 4),
        ("table.insert(t, 1, 0) table.remove(t, 1)", 8),
        ("x = s:match('0')", 8),
        ("x = s:find('0')", 7),
        ("for _ in s:gmatch('0+') do end", 12),
    ] {
        // The length operator is one step, and is never charged as work.
        let expected = rounds(&engine, start, &"x = #s ".repeat(steps));
        assert_eq!(rounds(&engine, start, body), expected, "{body}");
    }
}

#[test]
fn cheap_operations_on_large_strings_are_not_charged_by_size() {
    let source = "local s, u, x = ('a'):rep(2e6), ('b'):rep(2e6) for i = 1, 5000 do \
                  x = {s < u, s <= s, s == u, tonumber(s), s:sub(i, i), s:byte(i), s:match('a', i)} end";
    assert_eq!(run(source), Ok(Reply::Nil));
}

#[test]
fn costly_command_aborts_the_script() {
    let engine = Engine::default();
    let outcome = engine.run(b"pcall(redis.call, 'get') return 1", &[], &[], 0, &mut |_| {
        engine.charge_work(u64::MAX);
        Ok(Reply::Nil)
    });
    assert_eq!(outcome, Err(Aborted::Time));
}

#[test]
fn functions_without_room_for_probes_run() {
    let far = format!("local a = 0 for i = 1, 2 do {} end return a", "a=a+1 ".repeat(10_000));
    assert_eq!(run(&far), Ok(Reply::Integer(20_000)));
    for count in 250..=253 {
        let wide = format!("return select('#'{}) + 0", ", 1".repeat(count - 1));
        assert_eq!(run(&wide), Ok(Reply::Integer(count as i64 - 1)));
    }
}

#[test]
fn cpu_limit_follows_the_given_clock() {
    let used = Rc::new(Cell::new(Duration::ZERO));
    let clock = used.clone();
    let engine = Engine::with_cpu_clock(move || clock.get());
    let run_for = |ms: u32| {
        let source = format!("for i = 1, {ms} do pcall(redis.call, 'get') end");
        engine.run(source.as_bytes(), &[], &[], 0, &mut |_| {
            used.update(|used| used + Duration::from_millis(1));
            Ok(Reply::Nil)
        })
    };
    assert_eq!(run_for(2_050), Err(Aborted::CpuTime));
    assert_eq!(run_for(2_000), Ok(Reply::Nil));
}

#[test]
fn short_script_reads_no_clock() {
    let engine = Engine::with_cpu_clock(|| panic!("a system call"));
    let source =
        "if redis.call('get', KEYS[1]) ~= ARGV[1] then redis.call('set', tonumber(ARGV[2])) end";
    assert_eq!(run_on(&engine, source), Ok(Reply::Nil));
}

/// Without checkpoints, each of these scripts would run for many seconds.
#[test]
fn work_limit_stops_few_steps_on_huge_strings() {
    let start = "local s = ('0'):rep(4e6) local u, t, x = s .. 1, {} \
                 for i = 1, 3000 do t[i] = i % 2 == 0 and s or u end";
    for work in [
        "x=s+0 ".repeat(5000),
        "x=s<u ".repeat(5000),
        "for i=u,0 do end ".repeat(3000),
        "table.sort(t)".into(),
        "math.max(unpack(t))".into(),
    ] {
        for hint in ["", "--!optimize 2\n"] {
            expect_abort(&Aborted::Time, &[&format!("{hint}{start} {work}")]);
        }
    }
}

#[test]
fn memory_is_bounded() {
    expect_abort(
        &Aborted::Memory,
        &[
            "return #('x'):rep(17 * 2^20)",
            "pcall(string.rep, 'x', 1e8) return 1",
            "xpcall(string.rep, function() return 1 end, 'x', 1e8) return 1",
            "local s, t = ('x'):rep(1e6), {} for i = 1, 99 do t[i] = s end return t",
            "local s, t = ('x'):rep(1e6), {} for i = 1, 99 do t[i] = s end redis.pcall(unpack(t))",
        ],
    );
}

#[test]
fn replies_and_decoded_values_count_as_memory() {
    let (engine, large) = (Engine::default(), Bytes::from(vec![b'x'; 9 << 20]));
    engine.limit_steps(5_000_000);
    let mut replies = |command: Vec<Bytes>| {
        Ok(match &command[0][..] {
            b"strings" => {
                Reply::Array(vec![Reply::Bulk(large.clone()), Reply::Bulk(large.slice(1..))])
            }
            b"numbers" => Reply::Array(vec![Reply::Integer(1); 1_100_000]),
            _ => Reply::Nil,
        })
    };
    for source in [
        "return #redis.pcall('strings')",
        "return #redis.pcall('numbers')",
        "return pcall(cmsgpack.unpack, '\\221\\0\\20\\0\\0' .. ('\\1'):rep(20 * 2^16))",
        "local kept = ('x'):rep(15 * 2^20) return pcall(cjson.decode, '[' .. ('1,'):rep(1e5) .. '1]')",
        // The limit holds again afterwards, also after an error.
        "redis.call('nothing') pcall(cjson.decode, '[') return #('x'):rep(17 * 2^20)",
    ] {
        let reply = engine.run(source.as_bytes(), &[], &[], 0, &mut replies);
        assert_eq!(reply, Err(Aborted::Memory), "{source}");
    }
}

#[test]
fn last_item_of_a_decoded_table_counts_as_memory() {
    for (decode, text) in [
        ("cjson.decode", "'[' .. ('1,'):rep(n - 1) .. '1]'"),
        ("cmsgpack.unpack", "struct.pack('>BI4', 221, n) .. ('\\1'):rep(n)"),
    ] {
        // One item more doubles the table to 2 MiB.
        for (items, expected) in
            [(65_536, Ok(Reply::Integer(65_536))), (65_537, Err(Aborted::Memory))]
        {
            let source =
                format!("local n, kept = {items}, ('x'):rep(14.3 * 2^20) return #{decode}({text})");
            assert_eq!(run_on(&Engine::default(), &source), expected, "{source}");
        }
    }
}

#[test]
fn key_of_a_call_keeps_no_value_in_memory() {
    let reply =
        Engine::default().run(b"return redis.call('set', 'k', 'v')", &[], &[], 0, &mut |args| {
            Ok(Reply::Integer(args.iter().filter(|arg| arg.is_unique()).count() as i64))
        });
    assert_eq!(reply, Ok(Reply::Integer(3)));
}

#[test]
fn arguments_do_not_count_as_memory() {
    let args = [Bytes::from(vec![b'x'; 17 << 20])];
    let reply =
        Engine::default().run(b"return #ARGV[1] + #('y'):rep(1e6)", &[], &args, 0, &mut host);
    assert_eq!(reply, Ok(Reply::Integer((17 << 20) + 1_000_000)));
}

#[test]
fn deep_recursion_fails_without_crashing() {
    expect_error("local function f() return 1 + f() end f()", "stack overflow");
    expect_error("local function f() string.gsub('a', '.', f) end f()", "stack overflow");
    expect_error("local function f() table.sort({1, 2}, f) end f()", "stack overflow");
    expect_error("string.find(('a'):rep(999), ('a?'):rep(999))", "pattern too complex");
    expect_error(&format!("return {}", "(".repeat(60_000)), "recursion depth");
    let chains = (0..35).fold("f".to_string(), |inner, _| format!("({inner}){}", "()".repeat(900)));
    expect_error(&format!("local f return {chains}"), "attempt to call a nil value");
}

#[test]
fn unpack_fails_catchably_where_that_of_redis_does() {
    expect_error("unpack({}, 1, 8000)", "too many results to unpack");
    expect(&[
        ("return select('#', unpack({}, 1, 7999))", ":7999"),
        ("local n = 2 while pcall(unpack, {}, 1, 2 * n) do n = 2 * n end return n", ":4096"),
    ]);
}

#[test]
fn struct_packs_and_unpacks() {
    expect(&[
        ("return {struct.pack('>h!4i', -2, 258):byte(1, -1)}", "[:255 :254 :0 :0 :0 :0 :1 :2]"),
        ("return {struct.unpack('Bc0s', 'x\\2abcd\\0', 2)}", "[ab cd :8]"),
        ("return {struct.unpack('<i3d', struct.pack('<i3d', -5, ARGV[2]))}", "[:-5 :2 :12]"),
        ("return struct.size('!bd')", ":16"),
    ]);
    expect_error("struct.unpack('i', 'abc')", "data string too short");
    expect_error("struct.unpack('c0', 'abc')", "needs a previous size");
    expect_error("struct.unpack('b', 'abc', 0/0)", "offset must be 1 or greater");
    expect_error("struct.pack('c2000000000', 'abc')", "string too short");
    expect_error("struct.pack('d')", "bad argument #2 to 'pack'");
}

#[test]
fn cmsgpack_packs_and_unpacks() {
    expect(&[
        ("return {cmsgpack.pack({1, -1, 'a'}, nil):byte(1, -1)}", "[:147 :1 :255 :161 :97 :192]"),
        ("return cmsgpack.unpack(cmsgpack.pack({a = {0.1}})).a[1] == 0.1", ":1"),
        ("return {cmsgpack.unpack_one('\\1\\2\\3', 1)}", "[:2 :2]"),
        ("return {cmsgpack.unpack_limit('\\1\\2\\3', 5, 1)}", "[:-1 :2 :3]"),
        ("local t = {} t[1] = t return #cmsgpack.pack(t)", ":17"),
    ]);
    expect_error("cmsgpack.unpack('\\221\\255\\255\\255\\255')", "Missing bytes");
    expect_error("cmsgpack.unpack('\\193')", "Bad data format");
    expect_error("cmsgpack.unpack('\\129\\192\\1')", "table index is nil");
}

#[test]
fn struct_and_cmsgpack_stay_within_the_limits() {
    expect_abort(
        &Aborted::Time,
        &[
            "local t = {} for i = 1, 9 do t[i] = t end pcall(cmsgpack.pack, t)",
            "pcall(cmsgpack.unpack, string.rep('a', 1e6))",
            "pcall(struct.pack, string.rep('x', 1e6))",
        ],
    );
    expect_abort(&Aborted::Nesting(128), &["pcall(cmsgpack.unpack, string.rep('\\145', 1e5))"]);
    for call in ["cmsgpack.pack, s, s, s", "struct.pack, 'sss', s, s, s"] {
        let outcome = run(&format!("local s = string.rep('a', 6e6) pcall({call})"));
        assert_eq!(outcome, Err(Aborted::Memory), "{call}");
    }
}
