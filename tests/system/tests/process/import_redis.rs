//! `kvasir import redis://` from a real `redis-server`, checked by reading both sides through their
//! Redis ports.
//!
//! `KVASIR_IMPORT_KEYS=1000000 tests/run slow import_redis::mixed` runs the largest test with a
//! million keys.

mod streams;

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use hyper::Method;
use kvasir_certificates::CertificateSubject;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::load::{RedisClient, TcpDial};
use kvasir_tests::process::secured::new_ca;
use kvasir_tests::process::{Cluster, TIMEOUT, binary, run};
use serde_json::{Value, json};
use tempfile::TempDir;

const MIB: usize = 1 << 20;
/// The tolerance for expiry times, which can shift when a write is retried.
const TTL_SLACK_MS: i64 = 10_000;

type RedisCommand = Vec<Bytes>;

fn parse_command(line: &str) -> RedisCommand {
    line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

fn command(name: &str, arguments: &[&[u8]]) -> RedisCommand {
    parse_command(name)
        .into_iter()
        .chain(arguments.iter().map(|word| Bytes::copy_from_slice(word)))
        .collect()
}

/// A client and the address that it sends to: the source Redis or Kvasir's Redis port.
struct RedisEndpoint(RedisClient, String);

impl RedisEndpoint {
    fn new(address: String) -> Self {
        Self(RedisClient::new(Rc::new(TcpDial), TIMEOUT), address)
    }

    async fn pipeline(&self, commands: &[RedisCommand]) -> Vec<Reply> {
        let replies = self.0.send(&self.1, commands).await.expect("replies");
        let error = replies.iter().find(|reply| matches!(reply, Reply::Error(_)));
        assert_eq!(error, None, "{}", self.1);
        replies
    }

    async fn query(&self, line: &str) -> Reply {
        self.pipeline(&[parse_command(line)]).await.remove(0)
    }
}

fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").and_then(|port| port.local_addr()).expect("a port").port()
}

/// A `redis-server` on loopback. Imports run in its directory.
struct RedisServer {
    child: Child,
    endpoint: RedisEndpoint,
    dir: TempDir,
}

impl RedisServer {
    async fn start(options: &str) -> Self {
        let (dir, port_number) = (tempfile::tempdir().expect("a directory"), free_port());
        let endpoint = RedisEndpoint::new(format!("127.0.0.1:{port_number}"));
        Self { child: Self::spawn(&endpoint, dir.path(), options).await, endpoint, dir }
    }

    async fn spawn(endpoint: &RedisEndpoint, dir: &Path, options: &str) -> Child {
        let (host, number) = endpoint.1.split_once(':').expect("host:port");
        let mut server = Command::new("redis-server");
        server.args(["--bind", host, "--port", number, "--save", "", "--logfile", "log"]);
        server.args(options.split_whitespace()).current_dir(dir);
        let mut child = server.spawn().expect("redis-server. try: apt-get install redis-server");
        let deadline = Instant::now() + TIMEOUT;
        while !endpoint
            .0
            .send(&endpoint.1, &[parse_command("PING")])
            .await
            .is_ok_and(|r| r == [Reply::Simple("PONG".into())])
        {
            let is_running = child.try_wait().expect("a child").is_none();
            assert!(
                is_running && Instant::now() < deadline,
                "{:?}",
                std::fs::read_to_string(dir.join("log"))
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        child
    }

    async fn restart(&mut self) {
        self.endpoint.query("SAVE").await;
        self.child.kill().and_then(|()| self.child.wait()).expect("killed");
        self.child = Self::spawn(&self.endpoint, self.dir.path(), "").await;
    }

    fn import(&self, servers: &str, arguments: &str) -> Command {
        let mut import = Command::new(binary());
        import.args(["import", "-o", "json", "--server", servers]);
        import.args(arguments.replace("HOST", &self.endpoint.1).split(' '));
        import.current_dir(self.dir.path()).env_remove("KVASIR_SOURCE_PASSWORD");
        import.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        import
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(file)).unwrap_or_default()
    }

    /// Starts an import with `--state state`, and returns once its saved cursor covers at least
    /// `keys` keys.
    async fn start_and_wait_for_checkpoint(&self, mut import: Command, keys: u64) -> Child {
        let mut import = import.spawn().expect("kvasir starts");
        while copied_keys(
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

impl Drop for RedisServer {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

fn copied_keys(totals: &Value) -> u64 {
    let groups = totals["groups"].as_array().into_iter().flatten();
    groups
        .filter(|group| group["reason"].is_null())
        .filter_map(|group| group["keys"].as_u64())
        .sum()
}

/// Waits for an import, checks its exit code and standard error, and returns its report.
#[track_caller]
fn assert_exit(import: Child, code: i32, expected_stderr: &str) -> Value {
    let output = import.wait_with_output().expect("a child");
    let [out, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.code() == Some(code) && errors.contains(expected_stderr), "{output:?}");
    assert!(!out.contains("s3cret") && !errors.contains("s3cret"), "{output:?}");
    serde_json::from_str(&out).unwrap_or_default()
}

#[track_caller]
fn run_and_assert_exit(import: &mut Command, code: i32, expected_stderr: &str) -> Value {
    assert_exit(import.spawn().expect("kvasir starts"), code, expected_stderr)
}

/// Starts three nodes with Redis enabled and no database declared.
async fn cluster(settings: &[&str]) -> (Cluster, RedisEndpoint) {
    let mut cluster = Cluster::on_loopback(&["dc1"; 3], settings);
    cluster.enable_redis();
    cluster.start_all().await;
    cluster.form(3, 3).await;
    let endpoint = RedisEndpoint::new(cluster.redis_servers().remove(1));
    (cluster, endpoint)
}

/// Compares type, value and expiry time of each key.
async fn compare(source: &RedisEndpoint, kvasir: &RedisEndpoint, keys: &[Bytes]) {
    let types: Vec<RedisCommand> = keys.iter().map(|key| command("TYPE", &[key])).collect();
    let types = source.pipeline(&types).await;
    let mut reads = Vec::new();
    for (key, kind) in keys.iter().zip(&types) {
        let read = match kind {
            Reply::Simple(kind) if kind == "string" => command("GET", &[key]),
            Reply::Simple(kind) if kind == "hash" => command("HGETALL", &[key]),
            Reply::Simple(kind) if kind == "set" => command("SMEMBERS", &[key]),
            Reply::Simple(kind) if kind == "list" => command("LRANGE", &[key, b"0", b"-1"]),
            Reply::Simple(kind) if kind == "zset" => {
                command("ZRANGE", &[key, b"0", b"-1", b"WITHSCORES"])
            }
            other => panic!("{key:?} is {other:?}"),
        };
        // Kvasir's type needs no separate check, because the read fails if the type differs.
        reads.extend([read, command("PEXPIRETIME", &[key])]);
    }
    let (expected, found) = tokio::join!(source.pipeline(&reads), kvasir.pipeline(&reads));
    for ((read, expected), found) in reads.iter().zip(&expected).zip(&found) {
        let sorted = |list: &[Reply]| {
            let elements = list.chunks(if read[0] == "HGETALL" { 2 } else { 1 });
            let mut elements: Vec<_> = elements.map(|element| format!("{element:?}")).collect();
            elements.sort();
            elements
        };
        let is_same = match (expected, found) {
            (Reply::Number(a @ 1..), Reply::Number(b)) => (a - b).abs() < TTL_SLACK_MS,
            (Reply::Array(a), Reply::Array(b)) if !read[0].ends_with(b"RANGE") => {
                sorted(a) == sorted(b)
            }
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

/// Returns a key and the commands that create it. Of 100 keys, 70 are strings, 15 hashes, 10 sets,
/// two lists, two sorted sets and one a stream. A third have a TTL, and a seventh have a binary name.
fn mixed_key(number: u64) -> (Bytes, Vec<RedisCommand>) {
    let mut key = format!("key:{number}").into_bytes();
    key.extend(if number.is_multiple_of(7) { &b"/\xff\0 %?"[..] } else { b"" });
    let noise = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes();
    let elements = (0..2 * (1 + number % 9)).map(|element| match (number + element) % 5 {
        0 => Bytes::from([&noise[..], &[element as u8]].concat()),
        _ => Bytes::from(format!("{}", number + element)),
    });
    let mut commands = vec![match number % 100 {
        0..20 => command("SET", &[&key, number.to_string().as_bytes()]),
        20..50 => command("SET", &[&key, format!("é\"{number}\n").repeat(9).as_bytes()]),
        50..70 => command("SET", &[&key, &noise.repeat(number as usize % 41)]),
        70..85 => command("HSET", &[&key]).into_iter().chain(elements).collect(),
        85..95 => command("SADD", &[&key]).into_iter().chain(elements).collect(),
        95..97 => command("RPUSH", &[&key]).into_iter().chain(elements).collect(),
        97..99 => {
            let scored = elements.zip(-3..).flat_map(|(name, n)| [format!("{n}.25").into(), name]);
            command("ZADD", &[&key]).into_iter().chain(scored).collect()
        }
        _ => command("XADD", &[&key, b"*", b"job", b"mail"]),
    }];
    if number.is_multiple_of(3) {
        commands.push(command("EXPIRE", &[&key, (7_200 + number).to_string().as_bytes()]));
    }
    (key.into(), commands)
}

/// Fills the source with mixed keys, and returns those that are not streams.
async fn fill(source: &RedisEndpoint, count: u64) -> Vec<Bytes> {
    let mut keys = Vec::new();
    for from in (0..count).step_by(5_000) {
        let generated: Vec<_> = (from..count.min(from + 5_000)).map(mixed_key).collect();
        keys.extend(
            generated
                .iter()
                .filter(|(_, generated)| generated[0][0] != "XADD")
                .map(|(key, _)| key.clone()),
        );
        source
            .pipeline(
                &generated.into_iter().flat_map(|(_, generated)| generated).collect::<Vec<_>>(),
            )
            .await;
    }
    keys
}

/// Returns a running process's peak resident memory, if the system reports it.
fn peak_kib(child: &Child) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).ok()?;
    status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse().ok()
}

#[test]
#[ignore = "starts real nodes and redis-server: tests/run slow"]
fn mixed_keys_match_after_a_killed_import_resumes() {
    run(async {
        let count =
            std::env::var("KVASIR_IMPORT_KEYS").map_or(60_000, |n| n.parse().expect("a number"));
        let (redis, (cluster, kvasir)) = (RedisServer::start("").await, cluster(&[]).await);
        let keys = fill(&redis.endpoint, count).await;
        let import =
            || redis.import(&cluster.urls(0), "redis://HOST --state state --skipped skipped");
        let started = Instant::now();
        let mut first = redis.start_and_wait_for_checkpoint(import(), count / 5).await;
        let mut peak = peak_kib(&first);
        first.kill().and_then(|()| first.wait()).expect("killed");
        let mut second = import().spawn().expect("kvasir starts");
        while second.try_wait().expect("a child").is_none() {
            peak = peak.max(peak_kib(&second));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let (report, elapsed) = (assert_exit(second, 7, "resuming"), started.elapsed());
        let [stored, resumed] =
            ["stored", "resumed"].map(|name| report[name].as_u64().expect(name));
        assert!(resumed >= count / 5 && stored > 0, "{report}");
        assert_eq!(stored + resumed, keys.len() as u64, "{report}");
        let (streams, listed) = (count as usize - keys.len(), redis.read("skipped"));
        assert_eq!(report["skipped"], streams);
        assert_eq!(
            (listed.lines().count(), BTreeSet::from_iter(listed.lines()).len()),
            (streams, streams)
        );
        assert!(peak.unwrap_or(0) < 100 << 10, "{peak:?} KiB");
        assert!(!redis.dir.path().join("state").exists());
        for keys in keys.chunks(500) {
            compare(&redis.endpoint, &kvasir, keys).await;
        }
        assert_eq!(kvasir.query("DBSIZE").await, Reply::Number(keys.len() as i64));
        println!(
            "{count} keys in {elapsed:.1?}, resumed after {resumed}, peak memory {peak:?} KiB; compared in {:.1?}",
            started.elapsed() - elapsed
        );
    });
}

/// Writes keys at and beyond Kvasir's limits. Returns those that can be imported.
async fn fill_with_extremes(source: &RedisEndpoint) -> Vec<Bytes> {
    let members = |key: &str, count: usize| {
        let members = (0..count).map(|member| Bytes::from(format!("{member:016}")));
        parse_command(key).into_iter().chain(members).collect::<RedisCommand>()
    };
    let fitting = [
        parse_command("SET number 41"),
        parse_command("SET .. dots"),
        parse_command("SET far v PXAT 200000000000000"),
        parse_command("HSET hash count 7 name Ada"),
        command("SET", &[b"nothing", b""]),
        command("SET", &[&[0xff; 4_096], b"the longest key"]),
        command("SET", &[b"longest", &vec![0xfe; 16 * MIB]]),
        command("HSET", &[b"unnamed", b"", b"", b"base64", b"\0"]),
        // Exactly at the size limit, but six times as long once escaped as JSON.
        command("HSET", &[b"full hash", b"f", &vec![1; MIB - 17]]),
        members("SADD full", MIB / 32),
        members("RPUSH longlist", MIB / 32),
        parse_command("ZADD scores inf a -inf b 1e3 c"),
    ];
    let others = [
        members("RPUSH list", MIB / 32 + 1),
        command("ZADD", &[b"zset", b"1", &vec![1; MIB - 23]]),
        parse_command("PFADD sketch a"),
        command("SET", &[b"", b"no key"]),
        command("SET", &[&[b'k'; 4_097], b"v"]),
        command("SET", &[b"string", &vec![0; 16 * MIB + 1]]),
        command("HSET", &[b"heavy", b"f", &vec![1; MIB - 16]]),
        members("SADD many", 70_000),
    ];
    source.pipeline(&fitting).await;
    source.pipeline(&others).await;
    fitting.iter().map(|command| command[1].clone()).collect()
}

#[test]
#[ignore = "starts real nodes and redis-server: tests/run slow"]
fn read_only_import_copies_supported_keys_and_lists_the_rest() {
    run(async {
        let (redis, (cluster, kvasir)) =
            (RedisServer::start("").await, cluster(&["redis.collection_max_bytes=1MiB"]).await);
        let user = "ACL SETUSER re@der on >s3cret/%: ~* +@read +info +select +config|get";
        redis.endpoint.query(user).await;
        tokio::join!(redis.endpoint.query("SELECT 2"), kvasir.query("SELECT 3"));
        let keys = fill_with_extremes(&redis.endpoint).await;
        let url = "redis://re%40der:s3cret%2F%25%3A@HOST/2";
        let import = |extra_args: &str| {
            redis
                .import(&cluster.urls(0), &format!("{url} --collection-max-bytes 1MiB{extra_args}"))
        };
        let dry =
            run_and_assert_exit(&mut import(" --dry-run"), 7, "8 of 20 keys cannot be imported");
        assert_eq!(std::fs::read_dir(redis.dir.path()).expect("files").count(), 1, "only the log");
        let report = run_and_assert_exit(&mut import(""), 7, "8 of 20 keys could not be imported");
        assert_eq!(report["groups"], dry["groups"]);
        let list = redis.read(report["skipped_file"].as_str().expect("a file"));
        let listed = list.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let listed = listed
            .map(|key| format!("{:.8} {}", key["key"].as_str().expect("a key"), key["reason"]));
        let expected = [
            r#" "invalid_key""#,
            r#"heavy "too_large""#,
            r#"kkkkkkkk "invalid_key""#,
            r#"list "too_large""#,
            r#"many "too_large""#,
            r#"sketch "unsupported_type""#,
            r#"string "too_large""#,
            r#"zset "too_large""#,
        ];
        assert_eq!(Vec::from_iter(BTreeSet::from_iter(listed)), expected);
        assert_eq!(kvasir.query("DBSIZE").await, Reply::Number(0));
        kvasir.query("SELECT 2").await;
        compare(&redis.endpoint, &kvasir, &keys).await;
        let changes =
            ["INCR number", "HINCRBY hash count 1", "HSET hash extra 1", "EXPIRE hash 999"];
        assert_eq!(
            kvasir.pipeline(&changes.map(parse_command)).await,
            [42, 8, 1, 1].map(Reply::Number)
        );
        run_and_assert_exit(&mut import(""), 1, "bucket `redis-2` already has keys");
        assert_eq!(kvasir.query("GET number").await, Reply::Bytes("42".into()));
        run_and_assert_exit(&mut import(" --overwrite"), 7, "8 of 20");
        compare(&redis.endpoint, &kvasir, &keys).await;
        run_and_assert_exit(&mut import(" --bucket default"), 2, "not in `redis` mode");
        // The source's user is read-only, so any attempted write would be in its ACL log.
        assert_eq!(redis.endpoint.query("ACL LOG").await, Reply::Array(Vec::new()));
    });
}

#[test]
#[ignore = "starts real nodes and redis-server: tests/run slow"]
fn rejected_key_is_skipped_with_its_reason() {
    run(async {
        let (redis, (cluster, kvasir)) =
            (RedisServer::start("").await, cluster(&["redis.value_max_bytes=1MiB"]).await);
        redis
            .endpoint
            .pipeline(&[
                parse_command("SET small v"),
                command("SET", &[b"large", &vec![0; 12 * MIB]]),
            ])
            .await;
        let report = run_and_assert_exit(
            &mut redis.import(&cluster.urls(0), "redis://HOST"),
            7,
            "1 of 2 keys",
        );
        let skipped = &report["skipped_keys"][0];
        assert_eq!((&skipped["key"], &skipped["reason"]), (&json!("large"), &json!("refused")));
        assert!(skipped["detail"].to_string().contains("value_too_large"), "{skipped}");
        compare(&redis.endpoint, &kvasir, &["small".into()]).await;
        // An error that would affect every key aborts the import.
        run_and_assert_exit(
            &mut redis.import(&cluster.urls(0), "redis://HOST --overwrite -w 7"),
            1,
            "bad_level",
        );
    });
}

#[test]
#[ignore = "starts real nodes and redis-server: tests/run slow"]
fn import_survives_disconnect_and_node_crash_but_not_source_restart() {
    run(async {
        let (mut redis, (mut cluster, kvasir)) = (RedisServer::start("").await, cluster(&[]).await);
        let keys = fill(&redis.endpoint, 10_000).await;
        redis.endpoint.query("CONFIG SET requirepass s3cret").await;
        let (servers, url) = (cluster.urls(0), "redis://:s3cret@HOST --state state");
        // `--concurrency 1` makes the import slow enough to be interrupted on any machine.
        let first = redis
            .start_and_wait_for_checkpoint(
                redis.import(&servers, &format!("{url} --concurrency 1")),
                1,
            )
            .await;
        let signal = Command::new("kill").args(["-INT", &first.id().to_string()]).status();
        assert!(signal.expect("kill runs").success());
        assert_eq!(assert_exit(first, 1, "interrupted")["complete"], false);
        assert!(!redis.read("state").contains("s3cret"));
        let (other, _) = self::cluster(&[]).await;
        run_and_assert_exit(&mut redis.import(&other.urls(0), url), 1, "another cluster");
        drop(other);
        kvasir.query("FLUSHDB").await;
        run_and_assert_exit(&mut redis.import(&servers, url), 1, "has been emptied");
        redis.restart().await;
        let url = "redis://HOST --state state";
        run_and_assert_exit(&mut redis.import(&servers, url), 1, "was restarted");
        let mut restart =
            redis.import(&servers, &format!("{url} --restart --overwrite --concurrency 16"));
        let mut resumed_import = restart.spawn().expect("kvasir starts");
        while kvasir.query("DBSIZE").await == Reply::Number(0) {
            assert!(
                resumed_import.try_wait().expect("a child").is_none(),
                "{:?}",
                resumed_import.wait_with_output()
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(redis.endpoint.query("CLIENT KILL TYPE normal").await, Reply::Number(1));
        cluster.kill(0);
        assert_eq!(assert_exit(resumed_import, 7, "100 of 10,000 keys")["stored"], keys.len());
        for keys in keys.chunks(500) {
            compare(&redis.endpoint, &kvasir, keys).await;
        }
    });
}

#[test]
#[ignore = "starts redis-server: tests/run slow"]
fn tls_and_password_errors_suggest_the_fix() {
    run(async {
        let (dir, ca, port) = (tempfile::tempdir().expect("a directory"), new_ca(), free_port());
        let subject = CertificateSubject::node(&"test".parse().expect("a name"), ["127.0.0.1"])
            .expect("names");
        let issued =
            ca.issue(&subject, SystemTime::now(), Duration::from_secs(86_400)).expect("issued");
        for (name, text) in
            [("ca", &ca.pem().certificate), ("crt", &issued.certificate), ("key", &issued.key)]
        {
            std::fs::write(dir.path().join(name), text).expect("a file");
        }
        let tls_dir = dir.path().display();
        let files = format!(
            "--tls-ca-cert-file {tls_dir}/ca --tls-cert-file {tls_dir}/crt --tls-key-file {tls_dir}/key"
        );
        let redis = RedisServer::start(&format!("--tls-port {port} {files}")).await;
        redis
            .endpoint
            .pipeline(&["SET a 1", "CONFIG SET requirepass s3cret"].map(parse_command))
            .await;
        let dry = |source: &str| redis.import("127.0.0.1:1", &format!("{source} --dry-run"));
        let url = format!("rediss://127.0.0.1:{port}");
        run_and_assert_exit(&mut dry(&url), 1, "--source-ca");
        let url = format!("{url} --source-ca {tls_dir}/ca");
        run_and_assert_exit(&mut dry(&url), 1, "--source-cert");
        let mut import =
            dry(&format!("{url} --source-cert {tls_dir}/crt --source-key {tls_dir}/key"));
        run_and_assert_exit(&mut import, 1, "requires a password");
        run_and_assert_exit(
            import.env("KVASIR_SOURCE_PASSWORD", "s3cret?"),
            1,
            "rejected the user name or password",
        );
        assert_eq!(
            run_and_assert_exit(import.env("KVASIR_SOURCE_PASSWORD", "s3cret"), 0, "")["stored"],
            1
        );
        run_and_assert_exit(&mut dry(&format!("redis://127.0.0.1:{port}")), 4, "rediss://");
        run_and_assert_exit(
            &mut dry(&format!("redis://:s3cret@HOST --source-ca {tls_dir}/ca")),
            2,
            "rediss://",
        );
        run_and_assert_exit(&mut dry(&format!("{tls_dir}/ca")), 2, "--dry-run requires a redis://");
    });
}

#[test]
#[ignore = "starts redis-server: tests/run slow"]
fn cluster_shard_import_requires_the_shard_flag() {
    run(async {
        let redis =
            RedisServer::start(&format!("--cluster-enabled yes --cluster-port {}", free_port()))
                .await;
        redis.endpoint.query("CLUSTER ADDSLOTSRANGE 0 16383").await;
        let deadline = Instant::now() + TIMEOUT;
        while !format!("{:?}", redis.endpoint.query("CLUSTER INFO").await)
            .contains("cluster_state:ok")
        {
            assert!(Instant::now() < deadline, "the cluster does not form");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        redis.endpoint.pipeline(&["SET a 1", "HSET b f 1"].map(parse_command)).await;
        let dry = |extra_args| {
            redis.import("127.0.0.1:1", &format!("redis://HOST --dry-run{extra_args}"))
        };
        run_and_assert_exit(&mut dry(""), 1, "holds only its own shard");
        assert_eq!(run_and_assert_exit(&mut dry(" --shard"), 0, "")["stored"], 2);
    });
}

#[test]
#[ignore = "starts real nodes and redis-server: tests/run slow"]
fn what_kvasir_cannot_use_is_named_by_dry_and_real_runs() {
    run(async {
        let (redis, (cluster, kvasir)) = (RedisServer::start("").await, cluster(&[]).await);
        let source = &redis.endpoint;
        // Returns the features that both runs name.
        let named = |login: &str, code, error| {
            let [dry, real] = ["--dry-run", "--overwrite"].map(|mode| {
                let mut import =
                    redis.import(&cluster.urls(0), &format!("redis://{login}HOST {mode}"));
                run_and_assert_exit(&mut import, code, error)
            });
            for field in ["groups", "skipped_keys", "unsupported"] {
                assert_eq!(dry[field], real[field]);
            }
            let features = real["unsupported"].as_array().expect("a list").iter();
            Vec::from_iter(features.map(|found| found["feature"].as_str().expect("a name")))
                .join(", ")
        };
        source.pipeline(&["SET text HYLL", "ZADD due 1700000000000 job"].map(parse_command)).await;
        assert_eq!(named("", 0, ""), "");
        source.query("ACL SETUSER reader on >s3cret ~* +@read +info +select").await;
        assert_eq!(named("reader:s3cret@", 0, ""), "keyspace notifications");

        let settings = "CONFIG SET notify-keyspace-events Ex maxmemory-policy allkeys-lru";
        let doubtful = [settings, "SETBIT seen 7 1", "ZADD micros 1700000000000000 job"];
        source.pipeline(&doubtful.map(parse_command)).await;
        let all = "geospatial indexes, bitmaps, keyspace notifications, eviction";
        assert_eq!(named("", 0, ""), all);
        source.query("GEOADD shops 13.4 52.5 berlin").await;
        assert_eq!(named("", 7, "the source has geospatial indexes, which"), all);
        compare(source, &kvasir, &["text".into(), "seen".into(), "micros".into()]).await;

        let library = b"#!lua name=mine\nredis.register_function('one', function() return 1 end)";
        source.pipeline(&[command("FUNCTION LOAD", &[library])]).await;
        assert_eq!(named("", 7, "the source has functions and"), format!("functions, {all}"));
        source.query("PFADD visitors ada grace").await;
        named("", 7, "1 of 6 keys");
        let list = redis.read(&format!("redis-{}-0.skipped.ndjson", source.1.replace(':', "-")));
        assert!(list.contains(r#""key":"visitors","type":"hyperloglog""#), "{list}");
        assert_eq!(kvasir.query("EXISTS visitors").await, Reply::Number(0));
    });
}

#[test]
#[ignore = "starts real nodes and redis-server: tests/run slow"]
fn import_across_a_recovery_fails_and_then_starts_over() {
    run(async {
        let (redis, (mut cluster, _)) = (RedisServer::start("").await, cluster(&[]).await);
        let keys = fill(&redis.endpoint, 5_000).await;
        let (servers, url) = (cluster.urls(0), "redis://HOST --state state");
        let slow = redis.import(&servers, &format!("{url} --concurrency 1"));
        let import = redis.start_and_wait_for_checkpoint(slow, 1).await;
        let signal = |name: &str| {
            let sent = Command::new("kill").args([name, &import.id().to_string()]).status();
            assert!(sent.expect("kill runs").success());
        };
        signal("-STOP");
        let lost = [cluster.id(1).await, cluster.id(2).await];
        (1..3).for_each(|node| cluster.kill(node));
        for (node, id) in (1..).zip(&lost) {
            cluster.wait_for_liveness(node, id, &["down"]).await;
        }
        let request = Some(json!({"lost": lost, "acceptLoss": true}));
        let (status, plan) = cluster.json(0, Method::POST, "/v1/cluster/recover", request).await;
        assert_eq!(status, 200, "{plan}");
        signal("-CONT");
        assert_eq!(assert_exit(import, 1, "replicas were given up")["complete"], false);
        let report = run_and_assert_exit(&mut redis.import(&servers, url), 7, "starting over");
        assert_eq!((&report["stored"], &report["resumed"]), (&json!(keys.len()), &json!(0)));
    });
}
