//! Moves a cluster under load from open access, through optional tokens, to required tokens,
//! without a failed request.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_core::access::token::{SecretHash, Token, generate};
use kvasir_tests::load::http::HttpRequest;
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
