//! Access to a cluster under load: open, then by tokens beside it, then closed, without a failed request.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_core::access::token::{SecretHash, Token, make};
use kvasir_tests::load::http::Ask;
use kvasir_tests::process::{Cluster, PATIENCE, run};
use tokio::time::sleep;

const CLIENTS: usize = 8;
/// How soon a changed file counts.
const SOON: Duration = Duration::from_secs(5);

/// The nodes' access file.
struct Rules(PathBuf);

impl Rules {
    /// Replaces it whole, as editors and Secrets do.
    fn write(&self, text: &str) {
        let new = self.0.with_extension("new");
        std::fs::write(&new, text).expect("a file");
        std::fs::rename(new, &self.0).expect("a new name");
    }

    /// `shop` has this token, and whoever shows none these grants.
    fn say(&self, token: &str, anonymous: &str) {
        let hash = SecretHash::of(Token::read(token).expect("a token").secret);
        self.write(&format!(
            "users:\n  shop: {{tokens: ['{hash}'], grants: [{{bucket: 'ca*', may: [read, write]}}]}}\n  anonymous: \
             {{cluster: operate, grants: [{anonymous}]}}\n"
        ));
    }
}

async fn put(cluster: &Cluster, node: usize, path: &str, token: Option<&str>) -> u16 {
    let mut ask = Ask::new(Method::PUT, path);
    ask.headers.extend(token.map(|token| ("authorization", format!("Bearer {token}"))));
    ask.body = "x".into();
    cluster.ask(node, ask).await.expect("an answer").status
}

/// Waits until every node answers a put so, and says how long the last one took.
async fn until_all_answer(cluster: &Cluster, token: Option<&str>, status: u16) -> Duration {
    let began = Instant::now();
    for node in 0..3 {
        while put(cluster, node, "/v1/kv/cart/probe", token).await != status {
            assert!(began.elapsed() < PATIENCE, "node {node} does not answer {status}");
            sleep(Duration::from_millis(50)).await;
        }
    }
    began.elapsed()
}

async fn anonymous(cluster: &Cluster) -> f64 {
    let mut all = 0.0;
    for node in 0..3 {
        all += cluster.metric(node, "kvasir_requests_anonymous_total").await;
    }
    all
}

/// Clients that write and read until they are told to stop.
#[derive(Default)]
struct Clients {
    token: RefCell<Option<String>>,
    answered: Cell<usize>,
    failed: RefCell<Vec<String>>,
    stop: Cell<bool>,
}

impl Clients {
    async fn one(self: Rc<Self>, servers: Vec<String>, number: usize) {
        let http = Cluster::another_client();
        for turn in number.. {
            if self.stop.get() {
                return;
            }
            let path = format!("/v1/kv/cart/{number}");
            for method in [Method::PUT, Method::GET] {
                let mut ask = Ask::new(method, &path);
                let token = self.token.borrow().clone();
                ask.headers.extend(token.map(|token| ("authorization", format!("Bearer {token}"))));
                ask.body = if ask.method == Method::PUT { "milk".into() } else { "".into() };
                let answer = http.ask(&servers[turn % servers.len()], ask).await;
                match answer {
                    Ok(answer) if answer.status < 300 => self.answered.set(self.answered.get() + 1),
                    other => self.failed.borrow_mut().push(format!("{other:?}")),
                }
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    async fn go_on(&self, answers: usize) {
        let (until, enough) = (Instant::now() + PATIENCE, self.answered.get() + answers);
        while self.answered.get() < enough {
            assert!(Instant::now() < until, "{:?}", self.failed.borrow());
            sleep(Duration::from_millis(10)).await;
        }
    }
}

async fn metrics_name_the_bucket(cluster: &Cluster) -> bool {
    let page = cluster.admin(0, Method::GET, "/metrics", None).await.expect("a response");
    page.text().contains("bucket=\"cart\"")
}

fn file(dir: &Path) -> Rules {
    Rules(dir.join("access.yaml"))
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn a_cluster_is_closed_under_load_and_a_revoked_token_is_refused_soon() {
    run(async {
        const EVERYTHING: &str = "{bucket: '*', may: [read, write]}";
        let dir = tempfile::tempdir().unwrap();
        let rules = file(dir.path());
        rules.write(&format!("users: {{anonymous: {{cluster: operate, grants: [{EVERYTHING}]}}}}"));
        let set = format!("access.file={}", rules.0.display());
        let cluster = Cluster::formed(3, 3, &[&set]).await;
        let clients = Rc::new(Clients::default());
        let tasks: Vec<_> = (0..CLIENTS)
            .map(|number| tokio::task::spawn_local(clients.clone().one(cluster.servers(), number)))
            .collect();
        clients.go_on(200).await;

        // Nodes know the token before the first client shows it.
        let (old, new) = (make("shop", &[1; 32]).unwrap(), make("shop", &[2; 32]).unwrap());
        rules.say(&old, EVERYTHING);
        until_all_answer(&cluster, Some(&old), 204).await;
        *clients.token.borrow_mut() = Some(old.clone());
        clients.go_on(200).await;
        let before = anonymous(&cluster).await;
        clients.go_on(200).await;
        assert_eq!(anonymous(&cluster).await, before, "everybody shows a token");
        assert!(metrics_name_the_bucket(&cluster).await);

        rules.say(&old, "");
        until_all_answer(&cluster, None, 401).await;
        assert!(!metrics_name_the_bucket(&cluster).await);
        clients.go_on(200).await;
        clients.stop.set(true);
        for task in tasks {
            task.await.unwrap();
        }
        assert_eq!(*clients.failed.borrow(), Vec::<String>::new());
        assert_eq!(put(&cluster, 0, "/v1/kv/other/a", Some(&old)).await, 403, "not its bucket");

        rules.say(&new, "");
        let took = until_all_answer(&cluster, Some(&old), 403).await;
        assert!(took < SOON, "a revoked token was good for {took:?}");
        until_all_answer(&cluster, Some(&new), 204).await;

        rules.write("users: [");
        let until = Instant::now() + PATIENCE;
        while cluster.metric(0, "kvasir_access_file_stale").await == 0.0 {
            assert!(Instant::now() < until, "nothing shows that the file is broken");
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(
            put(&cluster, 0, "/v1/kv/cart/a", Some(&new)).await,
            204,
            "the last file counts"
        );

        let log = cluster.log(0);
        let audit: Vec<&str> = log.lines().filter(|line| line.contains("kvasir::audit")).collect();
        let told =
            |words: &[&str]| audit.iter().any(|line| words.iter().all(|word| line.contains(word)));
        assert!(told(&["/v1/cluster/init", "anonymous", "200"]), "who formed the cluster");
        let old_one = ["/v1/kv/{bucket}/{key}", "cart", "shop", "token_refused"];
        assert!(told(&old_one), "whose old token goes on");
        for hidden in [&old, &new].map(|token| Token::read(token).unwrap().secret) {
            assert!(!log.contains(hidden));
        }
        assert!(!told(&["probe"]), "no keys");
    });
}
