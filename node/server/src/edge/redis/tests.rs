//! Tests of authorization and replies on a Redis port that stores nothing.

mod connection;
mod pubsub;
mod slow_log;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kvasir_admin_api::{BucketList, BucketResponse};
use kvasir_core::access::token::SecretHash;
use kvasir_core::access::{AccessRules, Grant, Rights, User};
use kvasir_core::id::NodeId;

use kvasir_core::merkle::Subtree;
use kvasir_core::redis::{KeyCommand, KeyOp, OpResult, Output, RedisType};
use kvasir_core::ring::{AtomicMode, BucketName, RestoreLock, SettingsChange};
use tokio::sync::Mutex;
use tokio::task::LocalSet;
use tokio::time::Instant;

use super::batching::CommandBatcher;
use super::info::ServerInfo;
use super::lua::LuaEngine;
use super::reply_buffer::ReplyBuffer;
use super::run::RedisPort;
use super::session::Session;
use super::stats::RedisStats;
use crate::backpressure::{Pressure, PressureStats, Quota, Quotas};
use crate::coordinator::{
    Coordinator, DeleteOutcome, DeleteRequest, GetOutcome, GetRequest, Interpreter, KeysRequest,
    LinkedRequest, LinkedResult, ListPage, ListRequest, PendingPop, PopRequest, PutOutcome,
    PutRequest, RequestError, ResultCallback, SubtreeState, TransferError, TransferOutcome,
    TransferRequest,
};
use crate::coordinator::{ScriptRequest, WatchOutcome, WatchRequest};
use crate::edge::access::Access;
use crate::edge::access::failures::Port;
use crate::edge::admission::AdmissionGate;
use crate::edge::buckets::{Buckets, SettingsError};
use crate::edge::budget::Budget;
use crate::edge::stats::{Operation, Protocol};
use crate::remote::{PeerIdentity, RemoteClient};
use kvasir_core::usage::{ClusterUsage, UsageQuery};

/// A store that accepts all writes and holds no keys. As an exception, `read_cached` finds every
/// key that starts with `near`, with the key's name as its value.
struct EmptyStore;

impl Coordinator for EmptyStore {
    fn get(&self, _: GetRequest) -> LocalBoxFuture<'_, Result<GetOutcome, RequestError>> {
        async { Err(RequestError::NotFormed) }.boxed_local()
    }

    fn put(&self, _: PutRequest) -> LocalBoxFuture<'_, Result<PutOutcome, RequestError>> {
        async { Err(RequestError::NotFormed) }.boxed_local()
    }

    fn delete(&self, _: DeleteRequest) -> LocalBoxFuture<'_, Result<DeleteOutcome, RequestError>> {
        async { Err(RequestError::NotFormed) }.boxed_local()
    }

    fn read_cached(
        &self,
        _: &Bytes,
        steps: &mut dyn Iterator<Item = &(Bytes, KeyCommand)>,
        on_result: &mut dyn FnMut(OpResult) -> bool,
    ) {
        for (key, _) in steps.take_while(|(key, _)| key.starts_with(b"near")) {
            if !on_result(OpResult {
                kind: Some(RedisType::String),
                previous: Some(key.clone()),
                ..OpResult::default()
            }) {
                return;
            }
        }
    }

    fn keys<'a>(
        &'a self,
        request: KeysRequest,
        on_result: ResultCallback<'a>,
    ) -> LocalBoxFuture<'a, ()> {
        let result = OpResult::from(Output::Done);
        async move {
            for (number, (key, steps)) in request.keys.iter().enumerate() {
                let apply = |step: &KeyCommand| match &step.op {
                    KeyOp::Script(script) => {
                        let reply = LuaEngine::new(1_000, Arc::default()).run(
                            script,
                            key,
                            (0, &|| 0),
                            &mut |_| result.clone(),
                        );
                        Output::ScriptReply(reply.unwrap_or_else(|aborted| aborted)).into()
                    }
                    KeyOp::RemoveElements(..) => Output::Count(0).into(),
                    _ => result.clone(),
                };
                on_result(number, Ok(steps.iter().map(apply).collect()));
            }
        }
        .boxed_local()
    }

    fn list(&self, _: ListRequest) -> LocalBoxFuture<'_, Result<ListPage, RequestError>> {
        async { Err(RequestError::NotFormed) }.boxed_local()
    }

    fn run_linked(
        &self,
        _: LinkedRequest,
    ) -> LocalBoxFuture<'_, Result<Vec<LinkedResult>, TransferError>> {
        Box::pin(async { Err(RequestError::NotFormed.into()) })
    }

    fn transfer(
        &self,
        _: TransferRequest,
    ) -> LocalBoxFuture<'_, Result<TransferOutcome, TransferError>> {
        Box::pin(async { Ok(TransferOutcome::NoSource) })
    }

    fn subtree_state(&self, _: Subtree, _: Instant) -> LocalBoxFuture<'_, Option<SubtreeState>> {
        async { None }.boxed_local()
    }

    fn blocking_pop(&self, _: PopRequest) -> Result<PendingPop, RequestError> {
        Err(RequestError::NotFormed)
    }

    fn watch(
        &self,
        request: WatchRequest,
    ) -> LocalBoxFuture<'_, Result<WatchOutcome, RequestError>> {
        Box::pin(async { self.get(request.get).await.map(WatchOutcome::Changed) })
    }

    fn usage(
        &self,
        _selection: UsageQuery,
        _deadline: Instant,
    ) -> LocalBoxFuture<'_, Result<ClusterUsage, RequestError>> {
        Box::pin(async { Ok(ClusterUsage::default()) })
    }

    fn fence<'a>(
        &'a self,
        _bucket: &'a [u8],
        _epoch: u64,
        _deadline: Instant,
    ) -> LocalBoxFuture<'a, Option<Vec<NodeId>>> {
        Box::pin(async { None })
    }

    fn await_pops<'a>(
        &'a self,
        _bucket: &'a Bytes,
        _since: Instant,
        _timeout: Duration,
    ) -> LocalBoxFuture<'a, bool> {
        Box::pin(async { true })
    }

    fn broadcast_script_request(
        &self,
        _request: ScriptRequest,
        _deadline: Instant,
    ) -> LocalBoxFuture<'_, Option<Bytes>> {
        Box::pin(async { None })
    }
}

impl Buckets for EmptyStore {
    fn atomic(&self, _: &[u8]) -> AtomicMode {
        AtomicMode::Conditional
    }

    fn clear(&self, _: BucketName) -> LocalBoxFuture<'_, Result<u64, SettingsError>> {
        async { Err(SettingsError::NotFormed) }.boxed_local()
    }

    fn check_restore_locks(&self, _: &[u8], _: Option<u64>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn lock(
        &self,
        _: u64,
        _: Option<RestoreLock>,
    ) -> LocalBoxFuture<'_, Result<(), SettingsError>> {
        async { Err(SettingsError::NotFormed) }.boxed_local()
    }

    fn settings(&self, _: BucketName) -> Result<BucketResponse, SettingsError> {
        Err(SettingsError::NotFormed)
    }

    fn list(&self) -> Result<BucketList, SettingsError> {
        Err(SettingsError::NotFormed)
    }

    fn change(
        &self,
        _: BucketName,
        _: SettingsChange,
    ) -> LocalBoxFuture<'_, Result<BucketResponse, SettingsError>> {
        async { Err(SettingsError::NotFormed) }.boxed_local()
    }
}

fn port(rules: Option<AccessRules>) -> RedisPort {
    let quota = Quota { count: 100, bytes: usize::MAX };
    let pressure_stats = Arc::new(PressureStats::default());
    let pressure =
        Pressure::new(Quotas::new(quota, quota), Duration::from_millis(300), pressure_stats);
    let (coordinator, gate) = (Rc::new(EmptyStore), AdmissionGate::new(pressure, u64::MAX));
    let stats = Arc::new(RedisStats::default());
    RedisPort {
        pubsub: crate::pubsub::tests::single_node_broker(stats.pubsub.clone()),
        shard: crate::shard::ShardHandle::new(Default::default()),
        new_databases_are_serial: false,
        batcher: CommandBatcher::new(coordinator.clone(), gate.clone(), stats.clone()),
        coordinator,
        gate,
        access: Access::new(true, rules, false).for_listener(Port::Redis, "127.0.0.1:6379"),
        buckets: Rc::new(EmptyStore),
        created_databases: Cell::new(u16::MAX),
        create_lock: Mutex::default(),
        sparse_list_lock: Mutex::default(),
        long_pages: Default::default(),
        lua: Rc::new(LuaEngine::new(1_000, Arc::default())),
        scripts: Arc::default(),
        timeout: Duration::from_secs(5),
        value_max_bytes: 1_000,
        budget: Budget::new(1 << 20, Arc::default()),
        now_us: Rc::new(|| 1_000_000),
        stats,
        server_info: ServerInfo::new(NodeId::from_bytes([1; 16]), "127.0.0.1:6379", || {
            Some((3 << 20, 4 << 20))
        }),
    }
}

/// `shop` reads and writes database 0 and reads 1.
fn rules(secret: &str, anonymous: User) -> AccessRules {
    let grants = vec![
        Grant::new("redis-0", Rights::READ | Rights::WRITE),
        Grant::new("redis-1", Rights::READ),
    ];
    let tokens = vec![SecretHash::from_secret(secret)];
    let shop = User { name: "shop".into(), tokens, certificate: true, grants, ..User::default() };
    let log = User {
        name: "log".into(),
        tokens: vec![SecretHash::from_secret("s")],
        grants: vec![Grant::new("redis-0", Rights::WRITE)],
        ..User::default()
    };
    AccessRules::new([shop, log], anonymous)
}

struct TestClient {
    port: RedisPort,
    session: Session,
}

impl TestClient {
    fn new(rules: Option<AccessRules>) -> Self {
        let port = port(rules);
        Self { session: Session::new(&port, RemoteClient::new("127.0.0.1:7")), port }
    }

    /// Sends a pipeline of commands separated by `; `, and returns the replies.
    async fn send(&mut self, lines: &str) -> String {
        let word = |word: &str| Bytes::copy_from_slice(word.as_bytes());
        let commands = lines.split("; ").map(|line| line.split(' ').map(word).collect()).collect();
        let mut out = ReplyBuffer::new(self.port.gate.pressure().responses());
        self.session.handle_pipeline(&self.port, commands, &mut out).await;
        String::from_utf8(out.bytes().to_vec()).unwrap()
    }

    async fn expect_replies(&mut self, lines: &[(&str, &str)]) {
        for (line, prefix) in lines {
            let reply = self.send(line).await;
            assert!(reply.starts_with(prefix), "{line}: {reply}");
        }
    }
}

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    LocalSet::new().block_on(&runtime.unwrap(), test);
}

const WRONGPASS: &str = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
const NOAUTH: &str = "-NOAUTH Authentication required.\r\n";

#[test]
fn fast_path_serves_only_long_leading_runs_of_reads() {
    run(async {
        let mut client = TestClient::new(None);
        let (seven, found) = ("GET near; ".repeat(7), "$4 near ".repeat(7));
        for (lines, expected) in [
            ("MGET near near", "*2 $4 near $4 near "),
            ("GET far; GET near", "$-1 $-1 "),
            ("MGET near far", "*2 $-1 $-1 "),
            ("GET near; SET near 1; GET near", "$4 near +OK $-1 "),
            ("SET  1; GET near", "-ERR a key must be 1 to 4096 bytes $4 near "),
        ] {
            let reply = client.send(&format!("{seven}{lines}")).await;
            assert_eq!(reply.replace("\r\n", " "), format!("{found}{expected}"), "{lines}");
        }
        let mget = |keys| format!("MGET{}", " near".repeat(keys));
        for lines in [mget(7), mget(129), format!("MULTI; {}; EXEC", mget(8))] {
            let reply = client.send(&lines).await;
            assert!(reply.ends_with("$-1\r\n") && !reply.contains("near"), "{lines}: {reply}");
        }
        client.port.gate = AdmissionGate::new(client.port.gate.pressure().clone(), 4);
        let reply = client.send(&format!("{seven}GET near")).await;
        assert_eq!(reply.matches("near").count(), 1, "the first value fills the reply memory");
    });
}

#[test]
fn invalid_key_reads_as_missing() {
    run(async {
        let (mut client, long) = (TestClient::new(None), "k".repeat(4_097));
        let near = " near".repeat(8);
        let reply = client.send(&format!("MGET {long}{near} ")).await;
        assert_eq!(reply, format!("*10\r\n$-1\r\n{}$-1\r\n", "$4\r\nnear\r\n".repeat(8)));
        for (command, expected) in
            [("DEL", ":0"), ("TTL", ":-2"), ("HGETALL", "*0"), ("INCR", "-ERR a key")]
        {
            client.expect_replies(&[(&format!("{command} {long}"), expected)]).await;
        }
    });
}

#[test]
fn tryagain_only_if_a_retry_can_succeed() {
    run(async {
        let (mut client, set) = (TestClient::new(None), format!("SET a {}", "v".repeat(800)));
        let transaction = |count| format!("MULTI; {}", vec![&set[..]; count].join("; "));
        let reply = client.send(&transaction(1_100)).await;
        assert!(reply.ends_with("(http.bodies_max_bytes). try: a shorter one\r\n"), "{reply}");
        assert!(!reply.contains("TRYAGAIN"));
        client.expect_replies(&[("EXEC", "-EXECABORT")]).await;
        let _others = client.port.budget.reserve(1 << 19);
        assert!(
            client.send(&transaction(600)).await.ends_with("limit for requests is reached\r\n")
        );
    });
}

#[test]
fn info_shows_memory_and_lookups() {
    run(async {
        let mut client = TestClient::new(None);
        client.send(&format!("MGET{}; GET far; SET a 1", " near".repeat(8))).await;
        let reply = client.send("INFO memory stats").await;
        for line in [
            "used_memory:3145728",
            "used_memory_peak_human:4.00M",
            "keyspace_hits:8",
            "keyspace_misses:1",
        ] {
            assert!(reply.contains(&format!("\n{line}\r")), "{line} in {reply}");
        }
    });
}

#[test]
fn copy_needs_rights_in_both_databases() {
    run(async {
        let mut client = TestClient::new(Some(rules("s", User::default())));
        client
            .expect_replies(&[
                ("AUTH kv1.shop.s", "+OK"),
                ("COPY a b DB 1", "-NOPERM"),
                ("SELECT 1; COPY a b DB 0", "+OK\r\n:0"),
                ("RENAME a b", "-NOPERM"),
                ("SELECT 2; COPY a b DB 0", "+OK\r\n-NOPERM"),
            ])
            .await;
    });
}

#[test]
fn open_access_needs_no_authentication() {
    run(async {
        let mut client = TestClient::new(None);
        client
            .expect_replies(&[
                ("SET a 1", "+OK"),
                ("AUTH x", "-ERR no password is configured for this port"),
                ("HELLO 2 AUTH default x", "*14"),
                ("ACL WHOAMI", "$7\r\ndefault"),
                ("ACL LIST", "-ERR ACL is not supported"),
            ])
            .await;
    });
}

#[test]
fn script_has_the_rights_of_its_caller() {
    run(async {
        let mut client = TestClient::new(Some(rules("s", User::default())));
        let (read, write) = (
            "EVAL return(redis.call('GET',KEYS[1])) 1 a",
            "EVAL return(redis.call('SET',KEYS[1],1)) 1 a",
        );
        let large =
            format!("EVAL return(redis.call('SET',KEYS[1],ARGV[1])) 1 a {}", "v".repeat(1_001));
        client
            .expect_replies(&[
                (read, NOAUTH),
                ("EVAL return(1) 0", NOAUTH),
                ("SCRIPT LOAD return(1)", NOAUTH),
                ("WATCH a", NOAUTH),
                ("AUTH kv1.shop.s", "+OK"),
                (write, "+OK"),
                (&large, "-ERR value exceeds the limit"),
                ("EVAL #!lua\tflags=no-writes\nreturn(redis.call('SET',KEYS[1],1)) 1 a", "-NOPERM"),
                (
                    &format!("MULTI; SELECT 1; {write}; EXEC"),
                    "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n-NOPERM",
                ),
                (read, "$-1"),
                (write, "-NOPERM this script may not write"),
                ("SELECT 2", "+OK"),
                (read, "-NOPERM"),
                ("WATCH a", "-NOPERM"),
                ("SELECT 0; AUTH kv1.log.s", "+OK\r\n+OK"),
                (read, "-NOPERM"),
            ])
            .await;
    });
}

#[test]
fn auth_grants_the_rights_of_the_token_user() {
    run(async {
        let mut client = TestClient::new(Some(rules("s", User::default())));
        client
            .expect_replies(&[
                ("GET a", NOAUTH),
                ("PING", NOAUTH),
                ("HELLO 3", "-NOAUTH HELLO must be called"),
                ("AUTH kv1.shop.x", WRONGPASS),
                ("AUTH log kv1.shop.s", WRONGPASS),
                ("AUTH shop kv1.shop.s", "+OK"),
                ("ACL WHOAMI", "$4\r\nshop"),
                ("SET a 1", "+OK"),
                ("AUTH kv1.shop.x", WRONGPASS),
                ("GET a", "$-1"),
                ("SELECT 1", "+OK"),
                ("GET a", "$-1"),
                ("SET a 1", "-NOPERM this user has no permissions to run the 'set' command"),
                ("FLUSHDB", "-NOPERM"),
                ("SELECT 2", "+OK"),
                ("GET a", "-NOPERM"),
                ("RESET", "+RESET"),
                ("GET a", NOAUTH),
                ("HELLO 3 AUTH default kv1.shop.s", "%7"),
                ("GET a", "_"),
            ])
            .await;
    });
}

#[test]
fn rights_cover_returned_values_and_are_rechecked_at_exec() {
    run(async {
        let mut client = TestClient::new(Some(rules("s", User::default())));
        client
            .expect_replies(&[
                ("AUTH kv1.log.s", "+OK"),
                ("SET a 1", "+OK"),
                ("SET a 1 NX", "-NOPERM"),
                ("GETSET a 1", "-NOPERM"),
                ("ZREM a m", ":0"),
                ("ZREMRANGEBYSCORE a 0 1", "-NOPERM"),
                ("ZREMRANGEBYLEX a - +", "-NOPERM"),
                ("ZREMRANGEBYRANK a 0 1", "-NOPERM"),
                ("AUTH kv1.shop.s", "+OK"),
                ("MULTI", "+OK"),
                ("SELECT 1", "+QUEUED"),
                ("SET a 1", "+QUEUED"),
                ("GET a", "+QUEUED"),
                ("EXEC", "*3\r\n+OK\r\n-NOPERM"),
            ])
            .await;
    });
}

#[test]
fn auth_honors_token_revocation_and_certificates() {
    run(async {
        let mut client = TestClient::new(Some(rules("s", User::default())));
        client.expect_replies(&[("AUTH kv1.shop.s", "+OK"), ("GET a", "$-1")]).await;
        client.port.access.authenticator().replace_rules(rules("new", User::default()));
        client
            .expect_replies(&[("GET a", NOAUTH), ("AUTH kv1.shop.new", "+OK"), ("GET a", "$-1")])
            .await;
        let remote = RemoteClient::new("10.0.0.1:7");
        remote.set_identity(PeerIdentity { names: vec!["kvasir:user:shop".into()] });
        client.session = Session::new(&client.port, remote);
        client.expect_replies(&[("ACL WHOAMI", "$4\r\nshop"), ("GET a", "$-1")]).await;
        client.session = Session::new(&client.port, RemoteClient::new("10.0.0.1:7"));
        let exposed = client.send("AUTH kv1.shop.new").await;
        assert!(exposed.starts_with("-WRONGPASS") && exposed.contains("new token"), "{exposed}");
    });
}

/// Returns the counts of successes, client errors and server errors.
fn outcomes(client: &TestClient, operation: Operation) -> [u64; 3] {
    let stats = client.port.stats.requests.get(Protocol::Redis, operation);
    [1, 3, 4].map(|class| stats.by_class[class].load(Relaxed))
}

#[test]
fn commands_are_counted_by_operation_and_outcome() {
    run(async {
        let mut client = TestClient::new(None);
        client
            .send("GET a; SET a 1; GET ; SET  1; PING; DEL a; NOSUCH; SCAN 0; RESET; QUIT; GET a")
            .await;
        assert_eq!(outcomes(&client, Operation::Get), [2, 0, 0]);
        assert_eq!(outcomes(&client, Operation::Put), [1, 1, 0]);
        assert_eq!(outcomes(&client, Operation::Delete), [1, 0, 0]);
        assert_eq!(outcomes(&client, Operation::List), [0, 0, 1]);
        assert_eq!(outcomes(&client, Operation::Other), [3, 1, 0]);
        let stats = &client.port.stats;
        let problems: Vec<_> = stats.problems().filter(|(_, count)| *count > 0).collect();
        assert_eq!(problems, [("err", 2), ("tryagain", 1)]);
        let totals = [&stats.commands, &stats.errors, &stats.in_flight];
        assert_eq!(totals.map(|count| count.load(Relaxed)), [10, 3, 0]);
        let put = stats.requests.get(Protocol::Redis, Operation::Put);
        assert_eq!((put.request_bytes.load(Relaxed), put.response_bytes.load(Relaxed)), (9, 41));
    });
}

#[test]
fn commands_of_a_transaction_are_counted_with_the_outcome_and_latency_of_exec() {
    run(async {
        let mut client = TestClient::new(None);
        client.send("MULTI; SET a 1; SET b 1; GET a").await;
        assert_eq!(outcomes(&client, Operation::Put), [0, 0, 0]);
        // Hold the creation lock, so that EXEC times out waiting for the database.
        client.port.created_databases.set(0);
        client.port.timeout = Duration::from_millis(20);
        std::mem::forget(client.port.create_lock.lock().await);
        client.expect_replies(&[("EXEC", "*3\r\n-TRYAGAIN")]).await;
        assert_eq!(outcomes(&client, Operation::Put), [0, 0, 2]);
        let (count, us) = client.port.stats.requests.key_latency_totals();
        assert!(count == 3 && us >= 3 * 20_000, "{count} commands took {us} us");
        assert_eq!(client.port.stats.requests.completed(), 5);
    });
}
