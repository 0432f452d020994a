//! `kvasir import redis://` from a real `redis-server`, checked by reading both sides through their Redis ports.
//!
//! `KVASIR_IMPORT_KEYS=1000000 tests/run slow import_redis::mixed` runs the largest test with a million keys.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use kvasir_certificates::Holder;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::load::{RedisClient, TcpDial};
use kvasir_tests::process::secured::authority;
use kvasir_tests::process::{Cluster, PATIENCE, binary, run};
use serde_json::{Value, json};
use tempfile::TempDir;

const MIB: usize = 1 << 20;
/// By how much an expiry time may differ: a write can be retried.
const TTL_SLACK_MS: i64 = 10_000;

type Words = Vec<Bytes>;

fn words(line: &str) -> Words {
    line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

fn command(name: &str, arguments: &[&[u8]]) -> Words {
    words(name)
        .into_iter()
        .chain(arguments.iter().map(|word| Bytes::copy_from_slice(word)))
        .collect()
}

/// A Redis port of either side.
struct Port(RedisClient, String);

impl Port {
    fn at(address: String) -> Self {
        Self(RedisClient::new(Rc::new(TcpDial), PATIENCE), address)
    }

    async fn all(&self, commands: &[Words]) -> Vec<Reply> {
        let replies = self.0.ask(&self.1, commands).await.expect("replies");
        let error = replies.iter().find(|reply| matches!(reply, Reply::Error(_)));
        assert_eq!(error, None, "{}", self.1);
        replies
    }

    async fn one(&self, line: &str) -> Reply {
        self.all(&[words(line)]).await.remove(0)
    }
}

fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").and_then(|port| port.local_addr()).expect("a port").port()
}

/// A `redis-server` on loopback. Imports run in its directory.
struct Redis {
    child: Child,
    port: Port,
    dir: TempDir,
}

impl Redis {
    async fn start(options: &str) -> Self {
        let (dir, address) = (tempfile::tempdir().expect("a directory"), free_port());
        let port = Port::at(format!("127.0.0.1:{address}"));
        Self { child: Self::spawn(&port, dir.path(), options).await, port, dir }
    }

    async fn spawn(port: &Port, dir: &Path, options: &str) -> Child {
        let (host, number) = port.1.split_once(':').expect("host:port");
        let mut server = Command::new("redis-server");
        server.args(["--bind", host, "--port", number, "--save", "", "--logfile", "log"]);
        server.args(options.split_whitespace()).current_dir(dir);
        let mut child = server.spawn().expect("redis-server. try: apt-get install redis-server");
        let until = Instant::now() + PATIENCE;
        while !port
            .0
            .ask(&port.1, &[words("PING")])
            .await
            .is_ok_and(|r| r == [Reply::Word("PONG".into())])
        {
            let is_running = child.try_wait().expect("a child").is_none();
            assert!(
                is_running && Instant::now() < until,
                "{:?}",
                std::fs::read_to_string(dir.join("log"))
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        child
    }

    async fn restart(&mut self) {
        self.port.one("SAVE").await;
        self.child.kill().and_then(|()| self.child.wait()).expect("killed");
        self.child = Self::spawn(&self.port, self.dir.path(), "").await;
    }

    fn import(&self, servers: &str, arguments: &str) -> Command {
        let mut import = Command::new(binary());
        import.args(["import", "-o", "json", "--server", servers]);
        import.args(arguments.replace("HOST", &self.port.1).split(' '));
        import.current_dir(self.dir.path()).env_remove("KVASIR_SOURCE_PASSWORD");
        import.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        import
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(file)).unwrap_or_default()
    }

    /// Starts an import with `--state state`, and returns once it has saved a cursor after so many keys.
    async fn under_way(&self, mut import: Command, keys: u64) -> Child {
        let mut import = import.spawn().expect("kvasir starts");
        while copied(
            &serde_json::from_str::<Value>(&self.read("state")).unwrap_or_default()["totals"],
        ) < keys
        {
            assert!(
                import.try_wait().expect("a child").is_none(),
                "{:?}",
                import.wait_with_output()
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        import
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        // An error means that it has ended.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

fn copied(totals: &Value) -> u64 {
    let groups = totals["groups"].as_array().into_iter().flatten();
    groups
        .filter(|group| group["reason"].is_null())
        .filter_map(|group| group["keys"].as_u64())
        .sum()
}

/// Checks the exit code and a part of standard error, and returns the report.
#[track_caller]
fn ends(import: Child, code: i32, says: &str) -> Value {
    let output = import.wait_with_output().expect("a child");
    let [out, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.code() == Some(code) && errors.contains(says), "{output:?}");
    assert!(!out.contains("s3cret") && !errors.contains("s3cret"), "{output:?}");
    serde_json::from_str(&out).unwrap_or_default()
}

#[track_caller]
fn runs(import: &mut Command, code: i32, says: &str) -> Value {
    ends(import.spawn().expect("kvasir starts"), code, says)
}

/// Three nodes with default settings, and no database declared.
async fn cluster(sets: &[&str]) -> (Cluster, Port) {
    let mut cluster = Cluster::on_loopback(&["dc1"; 3], sets);
    cluster.enable_redis();
    cluster.start_all().await;
    cluster.form(3, 3).await;
    let port = Port::at(cluster.redis_servers().remove(1));
    (cluster, port)
}

/// Compares type, value and expiry time of each key.
async fn compare(source: &Port, kvasir: &Port, keys: &[Bytes]) {
    let types: Vec<Words> = keys.iter().map(|key| command("TYPE", &[key])).collect();
    let types = source.all(&types).await;
    let mut reads = Vec::new();
    for (key, kind) in keys.iter().zip(&types) {
        let read = match kind {
            Reply::Word(kind) if kind == "string" => "GET",
            Reply::Word(kind) if kind == "hash" => "HGETALL",
            Reply::Word(kind) if kind == "set" => "SMEMBERS",
            other => panic!("{key:?} is {other:?}"),
        };
        // With another type, the first would be an error.
        reads.extend([command(read, &[key]), command("PEXPIRETIME", &[key])]);
    }
    let (expected, found) = tokio::join!(source.all(&reads), kvasir.all(&reads));
    for ((read, expected), found) in reads.iter().zip(&expected).zip(&found) {
        let sorted = |list: &[Reply]| {
            let parts = list.chunks(if read[0] == "HGETALL" { 2 } else { 1 });
            let mut parts: Vec<_> = parts.map(|part| format!("{part:?}")).collect();
            parts.sort();
            parts
        };
        let is_same = match (expected, found) {
            (Reply::Number(a @ 1..), Reply::Number(b)) => (a - b).abs() < TTL_SLACK_MS,
            (Reply::List(a), Reply::List(b)) => sorted(a) == sorted(b),
            _ => expected == found,
        };
        assert!(
            is_same,
            "{read:?}: {:.200}, not {:.200}",
            format!("{found:?}"),
            format!("{expected:?}")
        );
    }
}

/// Of a hundred keys, 70 are strings, 15 hashes, 14 sets and one is a list. A third have a TTL, a seventh a binary name.
fn mixed(number: u64) -> (Bytes, Vec<Words>) {
    let mut key = format!("key:{number}").into_bytes();
    key.extend(if number.is_multiple_of(7) { &b"/\xff\0 %?"[..] } else { b"" });
    let noise = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes();
    let parts = (0..2 * (1 + number % 9)).map(|part| match (number + part) % 5 {
        0 => Bytes::from([&noise[..], &[part as u8]].concat()),
        _ => Bytes::from(format!("{}", number + part)),
    });
    let mut commands = vec![match number % 100 {
        0..20 => command("SET", &[&key, number.to_string().as_bytes()]),
        20..50 => command("SET", &[&key, format!("é\"{number}\n").repeat(9).as_bytes()]),
        50..70 => command("SET", &[&key, &noise.repeat(number as usize % 41)]),
        70..85 => command("HSET", &[&key]).into_iter().chain(parts).collect(),
        85..99 => command("SADD", &[&key]).into_iter().chain(parts).collect(),
        _ => command("RPUSH", &[&key, b"job"]),
    }];
    if number.is_multiple_of(3) {
        commands.push(command("EXPIRE", &[&key, (7_200 + number).to_string().as_bytes()]));
    }
    (key.into(), commands)
}

/// Fills the source with mixed keys, and returns those that are not lists.
async fn fill(source: &Port, count: u64) -> Vec<Bytes> {
    let mut keys = Vec::new();
    for from in (0..count).step_by(5_000) {
        let made: Vec<_> = (from..count.min(from + 5_000)).map(mixed).collect();
        keys.extend(
            made.iter().filter(|(_, made)| made[0][0] != "RPUSH").map(|(key, _)| key.clone()),
        );
        source.all(&made.into_iter().flat_map(|(_, made)| made).collect::<Vec<_>>()).await;
    }
    keys
}

/// The most resident memory that a running process has had, where the system tells.
fn peak_kib(child: &Child) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).ok()?;
    status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse().ok()
}

#[test]
#[ignore = "starts real nodes and redis-server: tests/run slow"]
fn mixed_keys_are_equal_after_an_import_that_was_killed() {
    run(async {
        let count =
            std::env::var("KVASIR_IMPORT_KEYS").map_or(60_000, |n| n.parse().expect("a number"));
        let (redis, (cluster, kvasir)) = (Redis::start("").await, cluster(&[]).await);
        let keys = fill(&redis.port, count).await;
        let import =
            || redis.import(&cluster.urls(0), "redis://HOST --state state --skipped skipped");
        let started = Instant::now();
        let mut first = redis.under_way(import(), count / 5).await;
        let mut peak = peak_kib(&first);
        first.kill().and_then(|()| first.wait()).expect("killed");
        let mut second = import().spawn().expect("kvasir starts");
        while second.try_wait().expect("a child").is_none() {
            peak = peak.max(peak_kib(&second));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let (report, took) = (ends(second, 7, "resuming"), started.elapsed());
        let [stored, resumed] =
            ["stored", "resumed"].map(|name| report[name].as_u64().expect(name));
        assert!(resumed >= count / 5 && stored > 0, "{report}");
        assert_eq!(stored + resumed, keys.len() as u64, "{report}");
        let (lists, named) = (count as usize - keys.len(), redis.read("skipped"));
        assert_eq!(report["skipped"], lists);
        assert_eq!(
            (named.lines().count(), BTreeSet::from_iter(named.lines()).len()),
            (lists, lists)
        );
        assert!(peak.unwrap_or(0) < 100 << 10, "{peak:?} KiB");
        assert!(!redis.dir.path().join("state").exists());
        for keys in keys.chunks(500) {
            compare(&redis.port, &kvasir, keys).await;
        }
        assert_eq!(kvasir.one("DBSIZE").await, Reply::Number(keys.len() as i64));
        println!(
            "{count} keys in {took:.1?}, resumed after {resumed}, peak memory {peak:?} KiB; compared in {:.1?}",
            started.elapsed() - took
        );
    });
}

/// Keys at the limits. Returns those that fit.
async fn fill_with_extremes(source: &Port) -> Vec<Bytes> {
    let members = |key: &str, count: usize| {
        let members = (0..count).map(|member| Bytes::from(format!("{member:016}")));
        words(key).into_iter().chain(members).collect::<Words>()
    };
    let fitting = [
        words("SET number 41"),
        words("SET .. dots"),
        words("SET far v PXAT 200000000000000"),
        words("HSET hash count 7 name Ada"),
        command("SET", &[b"nothing", b""]),
        command("SET", &[&[0xff; 4_096], b"the longest key"]),
        command("SET", &[b"longest", &vec![0xfe; 16 * MIB]]),
        command("HSET", &[b"unnamed", b"", b"", b"base64", b"\0"]),
        // Six times as long in JSON.
        command("HSET", &[b"full hash", b"f", &vec![1; MIB - 17]]),
        members("SADD full", MIB / 32),
    ];
    let others = [
        words("RPUSH list a"),
        words("ZADD zset 1 a"),
        words("XADD stream * a b"),
        command("SET", &[b"", b"no key"]),
        command("SET", &[&[b'k'; 4_097], b"v"]),
        command("SET", &[b"string", &vec![0; 16 * MIB + 1]]),
        command("HSET", &[b"heavy", b"f", &vec![1; MIB - 16]]),
        members("SADD many", 70_000),
    ];
    source.all(&fitting).await;
    source.all(&others).await;
    fitting.iter().map(|command| command[1].clone()).collect()
}

#[test]
#[ignore = "starts real nodes and redis-server: tests/run slow"]
fn what_fits_is_copied_by_a_read_only_user_and_the_rest_is_named() {
    run(async {
        let (redis, (cluster, kvasir)) = (Redis::start("").await, cluster(&[]).await);
        redis.port.one("ACL SETUSER re@der on >s3cret/%: ~* +@read +info +select").await;
        tokio::join!(redis.port.one("SELECT 2"), kvasir.one("SELECT 3"));
        let keys = fill_with_extremes(&redis.port).await;
        let url = "redis://re%40der:s3cret%2F%25%3A@HOST/2";
        let import = |more: &str| redis.import(&cluster.urls(0), &format!("{url}{more}"));
        let dry = runs(&mut import(" --dry-run"), 7, "8 of 18 keys cannot be imported");
        assert_eq!(std::fs::read_dir(redis.dir.path()).expect("files").count(), 1, "only the log");
        let report = runs(&mut import(""), 7, "8 of 18 keys could not be imported");
        assert_eq!(report["groups"], dry["groups"]);
        let list = redis.read(report["skipped_file"].as_str().expect("a file"));
        let named = list.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let named = named
            .map(|key| format!("{:.8} {}", key["key"].as_str().expect("a key"), key["reason"]));
        let expected = [
            r#" "invalid_key""#,
            r#"heavy "too_large""#,
            r#"kkkkkkkk "invalid_key""#,
            r#"list "unsupported_type""#,
            r#"many "too_large""#,
            r#"stream "unsupported_type""#,
            r#"string "too_large""#,
            r#"zset "unsupported_type""#,
        ];
        assert_eq!(Vec::from_iter(BTreeSet::from_iter(named)), expected);
        assert_eq!(kvasir.one("DBSIZE").await, Reply::Number(0));
        kvasir.one("SELECT 2").await;
        compare(&redis.port, &kvasir, &keys).await;
        let changes =
            ["INCR number", "HINCRBY hash count 1", "HSET hash extra 1", "EXPIRE hash 999"];
        assert_eq!(kvasir.all(&changes.map(words)).await, [42, 8, 1, 1].map(Reply::Number));
        runs(&mut import(""), 1, "bucket `redis-2` already has keys");
        assert_eq!(kvasir.one("GET number").await, Reply::Bytes("42".into()));
        runs(&mut import(" --overwrite"), 7, "8 of 18");
        compare(&redis.port, &kvasir, &keys).await;
        runs(&mut import(" --bucket default"), 2, "not in `redis` mode");
        // The source would have refused a write, and logged the attempt.
        assert_eq!(redis.port.one("ACL LOG").await, Reply::List(Vec::new()));
    });
}

#[test]
#[ignore = "starts real nodes and redis-server: tests/run slow"]
fn a_key_that_a_node_refuses_is_skipped_with_its_reason() {
    run(async {
        let (redis, (cluster, kvasir)) =
            (Redis::start("").await, cluster(&["redis.value_max_bytes=1MiB"]).await);
        redis
            .port
            .all(&[words("SET small v"), command("SET", &[b"large", &vec![0; 12 * MIB]])])
            .await;
        let report = runs(&mut redis.import(&cluster.urls(0), "redis://HOST"), 7, "1 of 2 keys");
        let skipped = &report["skipped_keys"][0];
        assert_eq!((&skipped["key"], &skipped["reason"]), (&json!("large"), &json!("refused")));
        assert!(skipped["detail"].to_string().contains("value_too_large"), "{skipped}");
        compare(&redis.port, &kvasir, &["small".into()]).await;
        // A refusal that every key would get ends the import.
        runs(&mut redis.import(&cluster.urls(0), "redis://HOST --overwrite -w 7"), 1, "bad_level");
    });
}

#[test]
#[ignore = "starts real nodes and redis-server: tests/run slow"]
fn an_import_outlives_its_connection_and_a_node_but_not_its_source() {
    run(async {
        let (mut redis, (mut cluster, kvasir)) = (Redis::start("").await, cluster(&[]).await);
        let keys = fill(&redis.port, 10_000).await;
        redis.port.one("CONFIG SET requirepass s3cret").await;
        let (servers, url) = (cluster.urls(0), "redis://:s3cret@HOST --state state");
        // Slow enough to be interrupted on any machine.
        let first =
            redis.under_way(redis.import(&servers, &format!("{url} --concurrency 1")), 1).await;
        let signal = Command::new("kill").args(["-INT", &first.id().to_string()]).status();
        assert!(signal.expect("kill runs").success());
        assert_eq!(ends(first, 1, "interrupted")["complete"], false);
        assert!(!redis.read("state").contains("s3cret"));
        let (other, _) = self::cluster(&[]).await;
        runs(&mut redis.import(&other.urls(0), url), 1, "another cluster");
        drop(other);
        kvasir.one("FLUSHDB").await;
        runs(&mut redis.import(&servers, url), 1, "has been emptied");
        redis.restart().await;
        let url = "redis://HOST --state state";
        runs(&mut redis.import(&servers, url), 1, "was restarted");
        let mut restart =
            redis.import(&servers, &format!("{url} --restart --overwrite --concurrency 16"));
        let mut again = restart.spawn().expect("kvasir starts");
        while kvasir.one("DBSIZE").await == Reply::Number(0) {
            assert!(again.try_wait().expect("a child").is_none(), "{:?}", again.wait_with_output());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(redis.port.one("CLIENT KILL TYPE normal").await, Reply::Number(1));
        cluster.kill(0);
        assert_eq!(ends(again, 7, "100 of 10,000 keys")["stored"], keys.len());
        for keys in keys.chunks(500) {
            compare(&redis.port, &kvasir, keys).await;
        }
    });
}

#[test]
#[ignore = "starts redis-server: tests/run slow"]
fn tls_and_passwords_work_and_their_errors_name_the_way_out() {
    run(async {
        let (dir, ca, port) = (tempfile::tempdir().expect("a directory"), authority(), free_port());
        let holder = Holder::node(&"test".parse().expect("a name"), ["127.0.0.1"]).expect("names");
        let own =
            ca.issue(&holder, SystemTime::now(), Duration::from_secs(86_400)).expect("issued");
        for (name, text) in
            [("ca", &ca.pem().certificate), ("crt", &own.certificate), ("key", &own.key)]
        {
            std::fs::write(dir.path().join(name), text).expect("a file");
        }
        let at = dir.path().display();
        let files =
            format!("--tls-ca-cert-file {at}/ca --tls-cert-file {at}/crt --tls-key-file {at}/key");
        let redis = Redis::start(&format!("--tls-port {port} {files}")).await;
        redis.port.all(&["SET a 1", "CONFIG SET requirepass s3cret"].map(words)).await;
        let dry = |source: &str| redis.import("127.0.0.1:1", &format!("{source} --dry-run"));
        let url = format!("rediss://127.0.0.1:{port}");
        runs(&mut dry(&url), 1, "--source-ca");
        let url = format!("{url} --source-ca {at}/ca");
        runs(&mut dry(&url), 1, "--source-cert");
        let mut import = dry(&format!("{url} --source-cert {at}/crt --source-key {at}/key"));
        runs(&mut import, 1, "requires a password");
        runs(
            import.env("KVASIR_SOURCE_PASSWORD", "s3cret?"),
            1,
            "rejected the user name or password",
        );
        assert_eq!(runs(import.env("KVASIR_SOURCE_PASSWORD", "s3cret"), 0, "")["stored"], 1);
        runs(&mut dry(&format!("redis://127.0.0.1:{port}")), 4, "rediss://");
        runs(&mut dry(&format!("redis://:s3cret@HOST --source-ca {at}/ca")), 2, "rediss://");
        runs(&mut dry(&format!("{at}/ca")), 2, "--dry-run requires a redis://");
    });
}

#[test]
#[ignore = "starts redis-server: tests/run slow"]
fn one_shard_of_a_cluster_is_read_only_on_request() {
    run(async {
        let redis =
            Redis::start(&format!("--cluster-enabled yes --cluster-port {}", free_port())).await;
        redis.port.one("CLUSTER ADDSLOTSRANGE 0 16383").await;
        let until = Instant::now() + PATIENCE;
        while !format!("{:?}", redis.port.one("CLUSTER INFO").await).contains("cluster_state:ok") {
            assert!(Instant::now() < until, "the cluster does not form");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        redis.port.all(&["SET a 1", "HSET b f 1"].map(words)).await;
        let dry = |more| redis.import("127.0.0.1:1", &format!("redis://HOST --dry-run{more}"));
        runs(&mut dry(""), 1, "holds only its own shard");
        assert_eq!(runs(&mut dry(" --shard"), 0, "")["stored"], 2);
    });
}
