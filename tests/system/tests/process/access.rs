//! Moves a cluster under load from open access, through optional tokens, to required tokens,
//! without a failed request, and checks the rights of scripts in the mode `serial`.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_core::access::token::{SecretHash, Token, generate};
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::load::{RedisClient, TcpDial};
use kvasir_tests::process::{Cluster, TIMEOUT, run};
use tokio::time::sleep;

use crate::process::timing::responsive_time;

const CLIENTS: usize = 8;
/// The time within which a changed access file must take effect.
const RELOAD_LIMIT: Duration = Duration::from_secs(5);

struct AccessFile(PathBuf);

impl AccessFile {
    /// Replaces the file atomically, as editors and Secret mounts do.
    fn write(&self, text: &str) {
        let new = self.0.with_extension("new");
        std::fs::write(&new, text).expect("a file");
        std::fs::rename(new, &self.0).expect("a new name");
    }

    /// Gives the user `shop` this token, and anonymous clients these grants.
    fn set_users(&self, token: &str, anonymous_grants: &str) {
        let hash = SecretHash::from_secret(Token::parse(token).expect("a token").secret);
        self.write(&format!(
            "users:\n  shop: {{tokens: ['{hash}'], grants: [{{bucket: 'ca*', may: [read, write]}}]}}\n  anonymous: \
             {{cluster: operate, grants: [{anonymous_grants}]}}\n"
        ));
    }
}

async fn put(cluster: &Cluster, node: usize, path: &str, token: Option<&str>) -> u16 {
    let mut request = HttpRequest::new(Method::PUT, path);
    request.headers.extend(token.map(|token| ("authorization", format!("Bearer {token}"))));
    request.body = "x".into();
    cluster.request(node, request).await.expect("a response").status
}

/// Waits until every node responds to a PUT with `status`.
async fn wait_for_put_status(cluster: &Cluster, token: Option<&str>, status: u16) {
    let start = Instant::now();
    for node in 0..3 {
        while put(cluster, node, "/v1/kv/cart/probe", token).await != status {
            assert!(start.elapsed() < TIMEOUT, "node {node} does not respond with {status}");
            sleep(Duration::from_millis(50)).await;
        }
    }
}

async fn anonymous_requests(cluster: &Cluster) -> f64 {
    let mut total = 0.0;
    for node in 0..3 {
        total += cluster.metric(node, "kvasir_requests_anonymous_total").await;
    }
    total
}

#[derive(Default)]
struct Clients {
    token: RefCell<Option<String>>,
    succeeded: Cell<usize>,
    failed: RefCell<Vec<String>>,
    stop: Cell<bool>,
}

impl Clients {
    async fn run_client(self: Rc<Self>, servers: Vec<String>, number: usize) {
        let http = Cluster::new_client();
        for iteration in number.. {
            if self.stop.get() {
                return;
            }
            let path = format!("/v1/kv/cart/{number}");
            for method in [Method::PUT, Method::GET] {
                let mut request = HttpRequest::new(method, &path);
                let token = self.token.borrow().clone();
                request
                    .headers
                    .extend(token.map(|token| ("authorization", format!("Bearer {token}"))));
                request.body =
                    if request.method == Method::PUT { "milk".into() } else { "".into() };
                let response = http.send(&servers[iteration % servers.len()], request).await;
                match response {
                    Ok(response) if response.status < 300 => {
                        self.succeeded.set(self.succeeded.get() + 1)
                    }
                    other => self.failed.borrow_mut().push(format!("{other:?}")),
                }
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    async fn wait_for_responses(&self, count: usize) {
        let (deadline, target) = (Instant::now() + TIMEOUT, self.succeeded.get() + count);
        while self.succeeded.get() < target {
            assert!(Instant::now() < deadline, "{:?}", self.failed.borrow());
            sleep(Duration::from_millis(10)).await;
        }
    }
}

async fn has_bucket_label(cluster: &Cluster) -> bool {
    let page = cluster.admin(0, Method::GET, "/metrics", None).await.expect("a response");
    page.text().contains("bucket=\"cart\"")
}

fn access_file(dir: &Path) -> AccessFile {
    AccessFile(dir.join("access.yaml"))
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn access_control_is_enabled_under_load_and_revokes_promptly() {
    run(async {
        const EVERYTHING: &str = "{bucket: '*', may: [read, write]}";
        let dir = tempfile::tempdir().unwrap();
        let access = access_file(dir.path());
        access
            .write(&format!("users: {{anonymous: {{cluster: operate, grants: [{EVERYTHING}]}}}}"));
        let setting = format!("access.file={}", access.0.display());
        let cluster = Cluster::formed(3, 3, &[&setting]).await;
        let clients = Rc::new(Clients::default());
        let tasks: Vec<_> = (0..CLIENTS)
            .map(|number| {
                tokio::task::spawn_local(clients.clone().run_client(cluster.servers(), number))
            })
            .collect();
        clients.wait_for_responses(200).await;

        // The nodes must load the token before the first client sends it.
        let (old, new) = (generate("shop", &[1; 32]).unwrap(), generate("shop", &[2; 32]).unwrap());
        access.set_users(&old, EVERYTHING);
        wait_for_put_status(&cluster, Some(&old), 204).await;
        *clients.token.borrow_mut() = Some(old.clone());
        clients.wait_for_responses(200).await;
        let before = anonymous_requests(&cluster).await;
        clients.wait_for_responses(200).await;
        assert_eq!(anonymous_requests(&cluster).await, before, "every client sends a token");
        assert!(has_bucket_label(&cluster).await);

        access.set_users(&old, "");
        wait_for_put_status(&cluster, None, 401).await;
        assert!(!has_bucket_label(&cluster).await);
        clients.wait_for_responses(200).await;
        clients.stop.set(true);
        for task in tasks {
            task.await.unwrap();
        }
        assert_eq!(*clients.failed.borrow(), Vec::<String>::new());
        assert_eq!(put(&cluster, 0, "/v1/kv/other/a", Some(&old)).await, 403, "not its bucket");

        access.set_users(&new, "");
        let revoked = wait_for_put_status(&cluster, Some(&old), 403);
        let ((), elapsed) = responsive_time(&cluster, revoked).await;
        assert!(elapsed < RELOAD_LIMIT, "a revoked token was good for {elapsed:?}");
        wait_for_put_status(&cluster, Some(&new), 204).await;

        access.write("users: [");
        let deadline = Instant::now() + TIMEOUT;
        while cluster.metric(0, "kvasir_access_file_stale").await == 0.0 {
            assert!(Instant::now() < deadline, "nothing shows that the file is broken");
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(
            put(&cluster, 0, "/v1/kv/cart/a", Some(&new)).await,
            204,
            "the last valid file stays in effect"
        );

        let log = cluster.log(0);
        let audit: Vec<&str> = log.lines().filter(|line| line.contains("kvasir::audit")).collect();
        let is_audited =
            |words: &[&str]| audit.iter().any(|line| words.iter().all(|word| line.contains(word)));
        assert!(
            is_audited(&["/v1/cluster/init", "anonymous", "200"]),
            "forming the cluster is audited"
        );
        let old_token_entry = ["/v1/kv/{bucket}/{key}", "cart", "shop", "token_refused"];
        assert!(is_audited(&old_token_entry), "use of the revoked token is audited");
        for secret in [&old, &new].map(|token| Token::parse(token).unwrap().secret) {
            assert!(!log.contains(secret));
        }
        assert!(!is_audited(&["probe"]), "no keys");
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn leader_checks_each_call_of_a_script_and_clients_see_only_their_user() {
    run(async {
        let (dir, token) = (tempfile::tempdir().unwrap(), generate("shop", &[1; 32]).unwrap());
        let (access, hash) = (
            access_file(dir.path()),
            SecretHash::from_secret(Token::parse(&token).unwrap().secret),
        );
        access.write(&format!(
            "users:\n  anonymous: {{cluster: operate, grants: [{{bucket: '*', may: [read, write, admin]}}]}}\n  \
             shop: {{tokens: ['{hash}'], grants: [{{bucket: redis-0, may: [read, write]}}, \
             {{bucket: redis-1, may: [read]}}]}}\n"
        ));
        let file = format!("access.file={}", access.0.display());
        let mut cluster =
            Cluster::on_loopback(&["dc1"; 3], &[&file, "redis.serial_by_default=true"]);
        cluster.enable_redis();
        cluster.start_all().await;
        cluster.form(3, 3).await;
        let [admin, shop] = [(); 2].map(|()| RedisClient::new(Rc::new(TcpDial), TIMEOUT));
        let send = async |client: &RedisClient, server: &str, line: &str| {
            let words = line.split(' ').map(|word| word.to_owned().into()).collect();
            client.send(server, &[words]).await.expect("a reply").remove(0)
        };
        let servers = cluster.redis_servers();
        for (server, database) in servers.iter().flat_map(|one| (0..3).map(move |at| (one, at))) {
            send(&admin, server, &format!("SELECT {database}")).await;
            let reply = send(&admin, server, "SET k 7").await;
            assert_eq!(reply, Reply::Simple("OK".into()));
        }
        for server in &servers {
            send(&shop, server, &format!("AUTH {token}")).await;
            for (database, call, is_allowed) in [
                (0, "'incr','n'", true),
                (0, "'copy','k','stolen','db',1", false),
                (1, "'get','k'", true),
                (1, "'keys','*'", true),
                (1, "'del','k'", false),
                (1, "'publish','c','m'", false),
                (2, "'get','k'", false),
                (2, "'keys','*'", false),
            ] {
                let line =
                    format!("EVAL redis.call('select',{database})return(redis.call({call})) 0");
                match send(&shop, server, &line).await {
                    Reply::Error(text) => assert!(!is_allowed && text.contains("NOPERM"), "{text}"),
                    reply => assert!(is_allowed, "{line}: {reply:?}"),
                }
            }
        }
        // Waiting for a stream needs no right to write, even beyond a review of the rights.
        for (line, expected) in [
            ("SELECT 1", "OK"),
            ("XREAD BLOCK 2500 STREAMS x $", "Null"),
            ("XREADGROUP GROUP g c STREAMS x >", "NOPERM"),
            ("SELECT 0", "OK"),
        ] {
            let reply = format!("{:?}", send(&shop, &servers[0], line).await);
            assert!(reply.contains(expected), "{line}: {reply}");
        }
        for (client, count) in [(&shop, 3), (&admin, 6)] {
            let Reply::Bytes(list) = send(client, &servers[0], "CLIENT LIST").await else {
                panic!()
            };
            assert_eq!(list.iter().filter(|byte| **byte == b'\n').count(), count, "{list:?}");
        }
        assert_eq!(send(&shop, &servers[0], "CLIENT KILL TYPE normal").await, Reply::Number(2));

        // A waiter whose user is removed must not stay, and move a later element.
        let remove_user = async {
            sleep(Duration::from_millis(500)).await;
            access.write("users: {anonymous: {cluster: operate}}");
        };
        let (reply, ()) =
            tokio::join!(send(&shop, &servers[0], "BLMOVE a b LEFT LEFT 0"), remove_user);
        assert!(matches!(&reply, Reply::Error(text) if text.starts_with("NOAUTH")), "{reply:?}");
    });
}
