//! Who may send which command, and how answers leave, on connections of a port that stores nothing.

mod connection;
mod pubsub;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kvasir_core::access::token::SecretHash;
use kvasir_core::access::{Grant, Rights, Rules, User};
use kvasir_core::admin_api::{BucketAnswer, BucketList};
use kvasir_core::id::NodeId;

use kvasir_core::merkle::Node;
use kvasir_core::ring::{Atomic, BucketName, RestoreLock, SettingsChange};
use kvasir_core::version::{Step, Told, What};
use tokio::sync::Mutex;
use tokio::task::LocalSet;
use tokio::time::Instant;

use super::batching::Gather;
use super::info::About;
use super::lua::Lua;
use super::reply_buffer::Out;
use super::run::Port;
use super::session::Session;
use super::stats::RedisStats;
use crate::backpressure::{Pressure, PressureStats, Share, Shares};
use crate::coordinator::{
    Coordinator, DeleteOutcome, DeleteRequest, GetOutcome, GetRequest, Interpreter, KeysRequest,
    ListPage, ListRequest, PartState, PutOutcome, PutRequest, RequestError, Tell, TransferError,
    TransferOutcome, TransferRequest,
};
use crate::edge::access::Access;
use crate::edge::access::failures::Port as Of;
use crate::edge::admission::Gate;
use crate::edge::http::body::Budget;
use crate::edge::http::buckets::{Buckets, SettingsError};
use crate::edge::stats::{Operation, Protocol};
use crate::remote::{Remote, Shown};

/// A store that takes everything, and in which no key is. Only at once, keys that begin with `near` hold their names.
struct Empty;

impl Coordinator for Empty {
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
        steps: &mut dyn Iterator<Item = &(Bytes, Step)>,
        tell: &mut dyn FnMut(Told) -> bool,
    ) {
        for (key, _) in steps.take_while(|(key, _)| key.starts_with(b"near")) {
            if !tell(Told { present: true, value: Some(key.clone()), ..Told::default() }) {
                return;
            }
        }
    }

    fn keys<'a>(&'a self, request: KeysRequest, tell: Tell<'a>) -> LocalBoxFuture<'a, ()> {
        let told = Told { done: true, ..Told::default() };
        async move {
            for (number, (key, steps)) in request.keys.iter().enumerate() {
                let take = |step: &Step| match &step.what {
                    What::Script(script) => {
                        let reply =
                            Lua::new(1_000, Arc::default())
                                .run(script, key, 0, &mut |_| told.clone());
                        Told {
                            value: Some(reply.unwrap_or_else(|aborted| aborted)),
                            ..told.clone()
                        }
                    }
                    _ => told.clone(),
                };
                tell(number, Ok(steps.iter().map(take).collect()));
            }
        }
        .boxed_local()
    }

    fn list(&self, _: ListRequest) -> LocalBoxFuture<'_, Result<ListPage, RequestError>> {
        async { Err(RequestError::NotFormed) }.boxed_local()
    }

    fn transfer(
        &self,
        _: TransferRequest,
    ) -> LocalBoxFuture<'_, Result<TransferOutcome, TransferError>> {
        Box::pin(async { Ok(TransferOutcome::NoSource) })
    }

    fn state(&self, _: Node, _: Instant) -> LocalBoxFuture<'_, Option<PartState>> {
        async { None }.boxed_local()
    }
}

impl Buckets for Empty {
    fn atomic(&self, _: &[u8]) -> Atomic {
        Atomic::Conditional
    }

    fn clear(&self, _: BucketName) -> LocalBoxFuture<'_, Result<u64, SettingsError>> {
        async { Err(SettingsError::NotFormed) }.boxed_local()
    }

    fn admit(&self, _: &[u8], _: Option<u64>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn lock(
        &self,
        _: u64,
        _: Option<RestoreLock>,
    ) -> LocalBoxFuture<'_, Result<(), SettingsError>> {
        async { Err(SettingsError::NotFormed) }.boxed_local()
    }

    fn settings(&self, _: BucketName) -> Result<BucketAnswer, SettingsError> {
        Err(SettingsError::NotFormed)
    }

    fn list(&self) -> Result<BucketList, SettingsError> {
        Err(SettingsError::NotFormed)
    }

    fn change(
        &self,
        _: BucketName,
        _: SettingsChange,
    ) -> LocalBoxFuture<'_, Result<BucketAnswer, SettingsError>> {
        async { Err(SettingsError::NotFormed) }.boxed_local()
    }
}

fn port(rules: Option<Rules>) -> Port<Empty> {
    let share = Share { count: 100, bytes: usize::MAX };
    let counted = Arc::new(PressureStats::default());
    let pressure = Pressure::new(Shares::new(share, share), Duration::from_millis(300), counted);
    let (coordinator, gate) = (Rc::new(Empty), Gate::new(pressure, u64::MAX));
    let stats = Arc::new(RedisStats::default());
    Port {
        pubsub: crate::pubsub::tests::lone_broker(stats.pubsub.clone()),
        gather: Gather::new(coordinator.clone(), gate.clone(), stats.clone()),
        coordinator,
        gate,
        access: Access::new(true, rules, false).on(Of::Redis, "127.0.0.1:6379"),
        buckets: Rc::new(Empty),
        known: Cell::new(u16::MAX),
        making: Mutex::default(),
        lua: Rc::new(Lua::new(1_000, Arc::default())),
        scripts: Arc::default(),
        timeout: Duration::from_secs(5),
        value_max_bytes: 1_000,
        budget: Budget::new(1 << 20, Arc::default()),
        wall_ms: Rc::new(|| 1_000),
        stats,
        about: About::new(NodeId::from_bytes([1; 16]), "127.0.0.1:6379", || {
            Some((3 << 20, 4 << 20))
        }),
    }
}

/// `shop` reads and writes database 0 and reads 1.
fn rules(secret: &str, anonymous: User) -> Rules {
    let grants = vec![
        Grant::new("redis-0", Rights::READ | Rights::WRITE),
        Grant::new("redis-1", Rights::READ),
    ];
    let tokens = vec![SecretHash::of(secret)];
    let shop = User { name: "shop".into(), tokens, certificate: true, grants, ..User::default() };
    let log = User {
        name: "log".into(),
        tokens: vec![SecretHash::of("s")],
        grants: vec![Grant::new("redis-0", Rights::WRITE)],
        ..User::default()
    };
    Rules::new([shop, log], anonymous)
}

struct Talk {
    port: Port<Empty>,
    session: Session,
}

impl Talk {
    fn new(rules: Option<Rules>) -> Self {
        Self { port: port(rules), session: Session::new(1, Remote::at("127.0.0.1:7")) }
    }

    /// Commands of a pipeline have `; ` between them.
    async fn say(&mut self, lines: &str) -> String {
        let word = |word: &str| Bytes::copy_from_slice(word.as_bytes());
        let commands = lines.split("; ").map(|line| line.split(' ').map(word).collect()).collect();
        let mut out = Out::new(self.port.gate.pressure().answers());
        self.session.answer(&self.port, commands, &mut out).await;
        String::from_utf8(out.bytes().to_vec()).unwrap()
    }

    async fn says(&mut self, lines: &[(&str, &str)]) {
        for (line, beginning) in lines {
            let said = self.say(line).await;
            assert!(said.starts_with(beginning), "{line}: {said}");
        }
    }
}

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    LocalSet::new().block_on(&runtime.unwrap(), test);
}

const WRONG: &str = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
const FIRST: &str = "-NOAUTH Authentication required.\r\n";

#[test]
fn only_many_reads_that_nothing_stands_before_are_answered_at_once() {
    run(async {
        let mut talk = Talk::new(None);
        let (seven, found) = ("GET near; ".repeat(7), "$4 near ".repeat(7));
        for (lines, answers) in [
            ("MGET near near", "*2 $4 near $4 near "),
            ("GET far; GET near", "$-1 $-1 "),
            ("MGET near far", "*2 $-1 $-1 "),
            ("GET near; SET near 1; GET near", "$4 near +OK $-1 "),
            ("SET  1; GET near", "-ERR a key must be 1 to 4096 bytes $4 near "),
        ] {
            let said = talk.say(&format!("{seven}{lines}")).await;
            assert_eq!(said.replace("\r\n", " "), format!("{found}{answers}"), "{lines}");
        }
        let mget = |keys| format!("MGET{}", " near".repeat(keys));
        for lines in [mget(7), mget(129), format!("MULTI; {}; EXEC", mget(8))] {
            let said = talk.say(&lines).await;
            assert!(said.ends_with("$-1\r\n") && !said.contains("near"), "{lines}: {said}");
        }
        talk.port.gate = Gate::new(talk.port.gate.pressure().clone(), 4);
        let said = talk.say(&format!("{seven}GET near")).await;
        assert_eq!(said.matches("near").count(), 1, "the first fills the memory for answers");
    });
}

#[test]
fn a_key_that_cannot_exist_is_missing() {
    run(async {
        let (mut talk, long) = (Talk::new(None), "k".repeat(4_097));
        let near = " near".repeat(8);
        let said = talk.say(&format!("MGET {long}{near} ")).await;
        assert_eq!(said, format!("*10\r\n$-1\r\n{}$-1\r\n", "$4\r\nnear\r\n".repeat(8)));
        for (command, answer) in
            [("DEL", ":0"), ("TTL", ":-2"), ("HGETALL", "*0"), ("INCR", "-ERR a key")]
        {
            talk.says(&[(&format!("{command} {long}"), answer)]).await;
        }
    });
}

#[test]
fn only_what_can_succeed_later_is_told_to_try_again() {
    run(async {
        let (mut talk, set) = (Talk::new(None), format!("SET a {}", "v".repeat(800)));
        let transaction = |count| format!("MULTI; {}", vec![&set[..]; count].join("; "));
        let said = talk.say(&transaction(1_100)).await;
        assert!(said.ends_with("(http.bodies_max_bytes). try: a shorter one\r\n"), "{said}");
        assert!(!said.contains("TRYAGAIN"));
        talk.says(&[("EXEC", "-EXECABORT")]).await;
        let _others = talk.port.budget.take(1 << 19);
        assert!(talk.say(&transaction(600)).await.ends_with("limit for requests is reached\r\n"));
    });
}

#[test]
fn info_shows_memory_and_lookups() {
    run(async {
        let mut talk = Talk::new(None);
        talk.say(&format!("MGET{}; GET far; SET a 1", " near".repeat(8))).await;
        let said = talk.say("INFO memory stats").await;
        for line in [
            "used_memory:3145728",
            "used_memory_peak_human:4.00M",
            "keyspace_hits:8",
            "keyspace_misses:1",
        ] {
            assert!(said.contains(&format!("\n{line}\r")), "{line} in {said}");
        }
    });
}

#[test]
fn a_copy_needs_rights_in_both_databases() {
    run(async {
        let mut talk = Talk::new(Some(rules("s", User::default())));
        talk.says(&[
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
fn without_an_access_file_nobody_is_asked() {
    run(async {
        let mut talk = Talk::new(None);
        talk.says(&[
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
fn a_script_has_the_rights_of_its_caller() {
    run(async {
        let mut talk = Talk::new(Some(rules("s", User::default())));
        let (read, write) = (
            "EVAL return(redis.call('GET',KEYS[1])) 1 a",
            "EVAL return(redis.call('SET',KEYS[1],1)) 1 a",
        );
        let large =
            format!("EVAL return(redis.call('SET',KEYS[1],ARGV[1])) 1 a {}", "v".repeat(1_001));
        talk.says(&[
            (read, FIRST),
            ("EVAL return(1) 0", FIRST),
            ("SCRIPT LOAD return(1)", FIRST),
            ("WATCH a", FIRST),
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
fn a_token_opens_what_its_user_may() {
    run(async {
        let mut talk = Talk::new(Some(rules("s", User::default())));
        talk.says(&[
            ("GET a", FIRST),
            ("PING", FIRST),
            ("HELLO 3", "-NOAUTH HELLO must be called"),
            ("AUTH kv1.shop.x", WRONG),
            ("AUTH log kv1.shop.s", WRONG),
            ("AUTH shop kv1.shop.s", "+OK"),
            ("ACL WHOAMI", "$4\r\nshop"),
            ("SET a 1", "+OK"),
            ("AUTH kv1.shop.x", WRONG),
            ("GET a", "$-1"),
            ("SELECT 1", "+OK"),
            ("GET a", "$-1"),
            ("SET a 1", "-NOPERM this user has no permissions to run the 'set' command"),
            ("FLUSHDB", "-NOPERM"),
            ("SELECT 2", "+OK"),
            ("GET a", "-NOPERM"),
            ("RESET", "+RESET"),
            ("GET a", FIRST),
            ("HELLO 3 AUTH default kv1.shop.s", "%7"),
            ("GET a", "_"),
        ])
        .await;
    });
}

#[test]
fn what_tells_of_the_value_reads_it_and_a_transaction_is_judged_where_it_runs() {
    run(async {
        let mut talk = Talk::new(Some(rules("s", User::default())));
        talk.says(&[
            ("AUTH kv1.log.s", "+OK"),
            ("SET a 1", "+OK"),
            ("SET a 1 NX", "-NOPERM"),
            ("GETSET a 1", "-NOPERM"),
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
fn a_revoked_token_ends_and_a_certificate_needs_none() {
    run(async {
        let mut talk = Talk::new(Some(rules("s", User::default())));
        talk.says(&[("AUTH kv1.shop.s", "+OK"), ("GET a", "$-1")]).await;
        talk.port.access.proofs().replace_rules(rules("new", User::default()));
        talk.says(&[("GET a", FIRST), ("AUTH kv1.shop.new", "+OK"), ("GET a", "$-1")]).await;
        let remote = Remote::at("10.0.0.1:7");
        remote.show(Shown { names: vec!["kvasir:user:shop".into()] });
        talk.session = Session::new(2, remote);
        talk.says(&[("ACL WHOAMI", "$4\r\nshop"), ("GET a", "$-1")]).await;
        talk.session = Session::new(3, Remote::at("10.0.0.1:7"));
        let exposed = talk.say("AUTH kv1.shop.new").await;
        assert!(exposed.starts_with("-WRONGPASS") && exposed.contains("new token"), "{exposed}");
    });
}

/// Commands that succeeded, that were the client's mistake, and that the node failed.
fn outcomes(talk: &Talk, operation: Operation) -> [u64; 3] {
    let stats = talk.port.stats.requests.of(Protocol::Redis, operation);
    [1, 3, 4].map(|class| stats.by_class[class].load(Relaxed))
}

#[test]
fn commands_are_counted_by_operation_and_outcome() {
    run(async {
        let mut talk = Talk::new(None);
        talk.say("GET a; SET a 1; GET ; SET  1; PING; DEL a; NOSUCH; SCAN 0; RESET; QUIT; GET a")
            .await;
        assert_eq!(outcomes(&talk, Operation::Get), [2, 0, 0]);
        assert_eq!(outcomes(&talk, Operation::Put), [1, 1, 0]);
        assert_eq!(outcomes(&talk, Operation::Delete), [1, 0, 0]);
        assert_eq!(outcomes(&talk, Operation::List), [0, 0, 1]);
        assert_eq!(outcomes(&talk, Operation::Other), [3, 1, 0]);
        let stats = &talk.port.stats;
        let problems: Vec<_> = stats.problems().filter(|(_, count)| *count > 0).collect();
        assert_eq!(problems, [("err", 2), ("tryagain", 1)]);
        let totals = [&stats.commands, &stats.errors, &stats.in_flight];
        assert_eq!(totals.map(|count| count.load(Relaxed)), [10, 3, 0]);
        let put = stats.requests.of(Protocol::Redis, Operation::Put);
        assert_eq!((put.request_bytes.load(Relaxed), put.response_bytes.load(Relaxed)), (9, 41));
    });
}

#[test]
fn commands_of_a_transaction_are_counted_with_the_outcome_and_latency_of_exec() {
    run(async {
        let mut talk = Talk::new(None);
        talk.say("MULTI; SET a 1; SET b 1; GET a").await;
        assert_eq!(outcomes(&talk, Operation::Put), [0, 0, 0]);
        // EXEC waits for the database to be created until it times out.
        talk.port.known.set(0);
        talk.port.timeout = Duration::from_millis(20);
        std::mem::forget(talk.port.making.lock().await);
        talk.says(&[("EXEC", "*3\r\n-TRYAGAIN")]).await;
        assert_eq!(outcomes(&talk, Operation::Put), [0, 0, 2]);
        let (count, us) = talk.port.stats.requests.waited();
        assert!(count == 3 && us >= 3 * 20_000, "{count} commands took {us} us");
        assert_eq!(talk.port.stats.requests.completed(), 5);
    });
}
