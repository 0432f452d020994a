//! A cluster is backed up into an S3 bucket under load and lost with its volumes, and a larger one begins with the backup: by
//! the manifests of `docs/operate/kubernetes.md`, changed only in where the storage is and how large nodes are here.
//! The new cluster, its schedule, a backup and its applications are applied at once, as GitOps does.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvasir_tests::check::{Outcome, regular};
use kvasir_tests::kube::{
    Forward, Kvc, Scenario, command, install_operator, local_ground, top, until,
};
use kvasir_tests::load::run::{Aim, drive_while};
use kvasir_tests::load::{Clock, HttpClient, Plan, Recorder, TcpDial, settle};
use kvasir_tests::process::run;
use serde_json::{Value, json};

/// Longest wait for a whole cluster, and for a backup.
const WELL: Duration = Duration::from_secs(180);
/// Where pods reach this machine: `GATEWAY` of `tests/kube/settings.sh`.
const GATEWAY: &str = "10.88.0.1";
/// Items of a batch, and how many batches are written.
const BATCH: usize = 500;
const BATCHES: usize = 4;

/// An S3 server on this machine; it ends when this is dropped.
struct Storage {
    child: Child,
    endpoint: String,
}

impl Storage {
    /// With one bucket, which is empty.
    fn start(bucket: &str) -> Self {
        let program =
            std::env::var_os("KVASIR_MOTO").expect("KVASIR_MOTO is set by tests/run kube");
        let free = TcpListener::bind((GATEWAY, 0)).and_then(|it| it.local_addr());
        let port = free.expect("a port at the gateway of the pods").port().to_string();
        let mut server = Command::new(program);
        // It tells of every request.
        server.args(["-H", GATEWAY, "-p", &port]).stdout(Stdio::null()).stderr(Stdio::null());
        let child = server.spawn();
        let endpoint = format!("http://{GATEWAY}:{port}");
        let storage = Self { child: child.expect("moto_server starts"), endpoint };
        let url = format!("{}/{bucket}", storage.endpoint);
        until("the storage has a bucket", Duration::from_secs(30), || {
            let said = command("curl", &["-sS", "--fail-with-body", "-X", "PUT", &url], "");
            if said.ok { Ok(()) } else { Err(said.err) }
        });
        storage
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The objects that a section of the manual shows, with this storage.
fn shown(storage: &Storage, page: &str, heading: &str) -> BTreeMap<String, Value> {
    let page = std::fs::read_to_string(top().join("docs/operate").join(page)).expect("it is there");
    let section = page.split("\n## ").find(|section| section.starts_with(heading));
    let blocks = section.expect("the section").split("```").skip(1).step_by(2);
    let objects = blocks.filter_map(|block| block.strip_prefix("yaml\n"));
    let objects = objects.flat_map(|block| block.split("\n---\n")).map(|text| {
        let text = text.replace("https://s3.example.org", &storage.endpoint);
        let object: Value = serde_yaml::from_str(&text).expect("YAML");
        (object["kind"].as_str().expect("a kind").to_string(), object)
    });
    objects.collect()
}

fn key(number: usize) -> (String, String) {
    (format!("order/{number}"), format!("{number} pieces"))
}

/// Writes keys; all of them are acknowledged.
fn fill(scenario: &Scenario, cluster: &str) {
    let client = Forward::to(&scenario.namespace, &format!("service/{cluster}"), 8098);
    for batch in 0..BATCHES {
        let put = |number: usize| {
            let (key, value) = key(number);
            json!({"op": "put", "bucket": "orders", "key": key, "value": value})
        };
        let items: Vec<Value> = (batch * BATCH..(batch + 1) * BATCH).map(put).collect();
        let headers = ["-H", "Content-Type: application/json", "--data", &json!(items).to_string()];
        let said = client.curl("/v1/batch", &headers);
        assert!(said.ok, "{said:?}");
        let answers = said.json();
        let answers = answers.as_array().expect("one answer for each");
        assert_eq!(answers.iter().filter(|one| one["status"] == 204).count(), BATCH, "{answers:?}");
    }
}

/// Sessions that write and read in a thread of their own, and judge what comes back of it.
struct Load {
    zero: Instant,
    orders: Sender<Order>,
    judged: JoinHandle<(usize, String)>,
}

enum Order {
    /// The backup was made between these moments; the load ends.
    End(u64, u64),
    /// What was restored is to be read at this address.
    Judge(String),
}

impl Load {
    fn start(address: &str) -> Self {
        let (orders, told) = channel();
        let (address, zero) = (address.to_owned(), Instant::now());
        let judged = std::thread::spawn(move || run(write_and_judge(address, told)));
        Self { zero, orders, judged }
    }

    /// Milliseconds since it began, as its own clock has them give or take a few.
    fn now_ms(&self) -> u64 {
        self.zero.elapsed().as_millis() as u64
    }

    fn tell(&self, order: Order) {
        self.orders.send(order).expect("the load goes on");
    }
}

/// How many keys came back, and what is wrong with them.
async fn write_and_judge(address: String, told: Receiver<Order>) -> (usize, String) {
    let plan = Plan {
        seed: 28,
        clients: 4,
        operations: u32::MAX,
        keys: 150,
        read_percent: 20,
        delete_percent: 10,
        token_percent: 70,
        padding: 100,
    };
    let (level, query) = ("quorum".to_string(), "timeout=3s&sloppy=false".to_string());
    let aim = Aim { servers: vec![address], level, query, think_ms: 20 };
    let http = Rc::new(HttpClient::new(Rc::new(TcpDial), Duration::from_secs(10)));
    let (recorder, going) = (Recorder::new(Clock::start()), Rc::new(Cell::new(true)));
    let session = |client| {
        let (plan, aim, http) = (plan.clone(), aim.clone(), http.clone());
        let (to, going) = (recorder.clone(), going.clone());
        tokio::task::spawn_local(async move {
            drive_while(&plan, client, &aim, &http, &to, &|| going.get()).await;
        })
    };
    let sessions: Vec<_> = (0..plan.clients).map(session).collect();
    let (mut span, mut restored) = ((0, 0), None);
    while restored.is_none() {
        match told.try_recv() {
            Ok(Order::End(from_ms, to_ms)) => {
                going.set(false);
                span = (from_ms, to_ms);
            }
            Ok(Order::Judge(address)) => restored = Some(address),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
    for session in sessions {
        session.await.expect("a session ends");
    }
    let (found, aim) = (recorder.beside(), Aim { servers: restored.into_iter().collect(), ..aim });
    settle(&plan, &aim, &http, &found).await;
    let reads = found.history().operations;
    let there = reads.iter().filter(|read| !read.values.is_empty()).count();
    let failed: Vec<_> = reads.iter().filter(|read| read.outcome != Outcome::Ok).collect();
    let unread = format!("{failed:?}");
    let wrong = regular::of_backup(&recorder.history(), reads, span);
    (
        there,
        if wrong.is_empty() && unread == "[]" {
            String::new()
        } else {
            format!("{wrong:?} {unread}")
        },
    )
}

/// Everything in the bucket, key by key.
fn held(scenario: &Scenario, cluster: &str) -> BTreeMap<String, String> {
    let client = Forward::to(&scenario.namespace, &format!("service/{cluster}"), 8098);
    let lines = ["-H", "Accept: application/x-ndjson"];
    let said = client.curl("/v1/kv/orders?values=true", &lines);
    assert!(said.ok, "{said:?}");
    let lines = said.out.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let keys = lines.filter(|line| line["key"].is_string()).map(|line| {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
        let value = STANDARD.decode(text(&line["values"][0]["value_b64"])).expect("base64");
        (text(&line["key"]), String::from_utf8(value).expect("a text"))
    });
    keys.collect()
}

/// Runs the schedule now, as a person does, and waits until the operator tells of the backup.
fn run_schedule(scenario: &Scenario, name: &str) -> String {
    scenario.kubectl(&[
        "create",
        "job",
        &format!("--from=cronjob/{name}-backup"),
        &format!("{name}-now"),
    ]);
    until("the schedule has a backup", WELL, || {
        let status = scenario.get("kvbs", name).unwrap_or_default()["status"].clone();
        let name = status["lastBackup"]["name"].as_str().map(str::to_string);
        name.ok_or_else(|| status.to_string())
    })
}

/// A pod that runs `kvasir` against the new cluster, and retries until that answers.
fn application(name: &str, command: &[&str]) -> Value {
    let args = [command, &["--server=again:8098", "--timeout=5m"]].concat();
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "restartPolicy": "Never",
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{
            "name": name, "image": "localhost/kvasir:dev", "imagePullPolicy": "IfNotPresent", "args": args,
            "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
            "volumeMounts": [{"name": "input", "mountPath": "/input"}],
        }],
        "volumes": [{"name": "input", "configMap": {"name": "input"}}],
    }})
}

/// Everything that Git holds beside the cluster.
fn around_the_cluster(guide: &BTreeMap<String, Value>) -> Vec<Value> {
    let [mut schedule, backup] = ["KVBackupSchedule", "KVBackup"].map(|kind| {
        let mut object = guide[kind].clone();
        object["metadata"]["name"] = json!("eager");
        object["spec"]["cluster"] = json!("again");
        object
    });
    (schedule["spec"]["schedule"], schedule["spec"]["keep"]) = (json!("* * * * *"), json!(1));
    vec![
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "input"}, "data": {"a.tsv": "early\tbird\n"}}),
        application(
            "writer",
            &["import", "/input/a.tsv", "--bucket=early", "--state=/dev/shm/state"],
        ),
        application("reader", &["export", "orders"]),
        schedule,
        backup,
    ]
}

/// The status of a `KVBackup`, once it is complete.
fn completed(scenario: &Scenario, name: &str) -> Value {
    scenario.kubectl(&[
        "wait",
        &format!("kvb/{name}"),
        "--for=condition=Complete",
        "--timeout=120s",
    ]);
    scenario.get("kvb", name).expect("it is there")["status"].clone()
}

/// Deletes two of three volumes, and follows the recovery page.
fn recover_from_a_lost_majority(
    demo: &Kvc<'_>,
    storage: &Storage,
    written: &BTreeMap<String, String>,
) {
    let scenario = demo.scenario;
    scenario.kubectl(&[
        "delete",
        "pvc",
        "data-demo-default-1",
        "data-demo-default-2",
        "--wait=false",
    ]);
    scenario.kubectl(&["delete", "pod", "demo-default-1", "demo-default-2"]);
    until("the condition points to the backup", WELL, || {
        let available = demo.condition("Available").unwrap_or_default().to_string();
        if available.contains("allowWithoutQuorum") { Ok(()) } else { Err(available) }
    });
    let mut page = shown(storage, "recovery.md", "A majority");
    scenario.apply_value(&page["KVBackup"]);
    let saved = completed(scenario, "rescue");
    assert!(saved["message"].to_string().contains("recent writes may be missing"), "{saved}");
    let spec = &mut page.get_mut("KVCluster").expect("a new cluster")["spec"];
    // The clients of this test have no credentials.
    spec.as_object_mut().expect("a spec").retain(|field, _| field != "access" && field != "tls");
    spec["resources"] = Kvc::manifest("rescued")["spec"]["resources"].clone();
    Kvc::apply(scenario, &page["KVCluster"]).wait_ready(WELL);
    assert_eq!(held(scenario, "rescued"), *written);
}

/// A restore that fails keeps its cluster closed until it is abandoned.
fn fail_and_abandon(scenario: &Scenario, restore_from: &Value) {
    let mut manifest = Kvc::manifest("typo");
    manifest["spec"]["nodes"] = json!(1);
    manifest["spec"]["replication"] = json!({"factors": [{"datacenter": "dc1", "factor": 1}]});
    manifest["spec"]["restoreFrom"] = json!({"place": restore_from["place"], "backup": "misspelt"});
    let typo = Kvc::apply(scenario, &manifest);
    until("the restore fails", WELL, || {
        let ready = typo.condition("Ready").unwrap_or_default();
        if ready["reason"] == "RestoreFailed" { Ok(()) } else { Err(ready.to_string()) }
    });
    let client = Forward::to(&scenario.namespace, "service/typo", 8098);
    let put = || client.curl("/v1/kv/b/k", &["-X", "PUT", "-d", "v"]);
    assert_eq!(put().json()["code"], "restoring");
    typo.change(&json!({"restoreFrom": null}));
    typo.wait_ready(WELL);
    assert!(put().ok);
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn a_lost_cluster_comes_back_larger_with_every_key() {
    assert!(local_ground(), "only the pods of tests/kube/up reach an S3 server on this machine");
    let begun = Instant::now();
    let step = |what: &str| println!("{:>4}s  {what}", begun.elapsed().as_secs());
    let scenario = Scenario::new("kvasir-backup");
    install_operator(&scenario, &[]);
    let mut manifest = Kvc::manifest("demo");
    manifest["spec"]["tls"] = json!({});
    let demo = Kvc::apply(&scenario, &manifest);
    let storage = Storage::start("backups");
    let mut guide = shown(&storage, "kubernetes.md", "Back up and restore");
    for kind in ["Secret", "KVBackupSchedule"] {
        scenario.apply_value(&guide[kind]);
    }
    demo.wait_ready(WELL);
    fill(&scenario, "demo");
    let written = held(&scenario, "demo");
    assert_eq!(written, (0..BATCH * BATCHES).map(key).collect());
    step("a cluster has data");

    let way = Forward::to(&scenario.namespace, "service/demo", 8098);
    let load = Load::start(way.address());
    let scheduled = run_schedule(&scenario, "nightly");
    step("its schedule has a backup");
    let from_ms = load.now_ms().saturating_sub(50);
    scenario.apply_value(&guide["KVBackup"]);
    let backup = guide["KVBackup"]["metadata"]["name"].as_str().expect("a name").to_string();
    let made = completed(&scenario, &backup);
    load.tell(Order::End(from_ms, load.now_ms() + 50));
    let keys = made["keys"].as_u64().unwrap_or_default() as usize;
    assert!(keys > BATCH * BATCHES, "those of the load too: {made}");
    assert_ne!(made["backup"], scheduled.as_str());
    let mut partial = guide["KVBackup"].clone();
    (partial["metadata"]["name"], partial["spec"]["buckets"]) =
        (json!("partial"), json!(["ordres"]));
    scenario.apply_value(&partial);
    let partial = completed(&scenario, "partial");
    assert!(partial["message"].to_string().contains("`ordres` has no keys"), "{partial}");
    step("there is another backup, and a newer one of a misspelt bucket");

    recover_from_a_lost_majority(&demo, &storage, &written);
    step("the survivor of three nodes is restored into a new cluster");

    scenario.kubectl(&["delete", "kvc", "demo", "rescued", "--timeout=120s"]);
    scenario.kubectl(&["delete", "pvc", "--all", "--timeout=120s"]);
    step("the clusters and their volumes are gone");

    let mut items = around_the_cluster(&guide);
    let manifest = guide.get_mut("KVCluster").expect("a new cluster");
    assert!(manifest["spec"]["access"].is_object() && manifest["spec"]["nodes"] == 3, "{manifest}");
    // The clients of this test have no credentials.
    let users = "users: {anonymous: {grants: [{bucket: '*', may: [read, write]}]}}";
    items.push(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "users"}, "stringData": {"access.yaml": users}}));
    (manifest["spec"]["access"], manifest["spec"]["tls"]) =
        (json!({"secretName": "users"}), json!({}));
    manifest["spec"]["nodes"] = json!(5);
    // Five nodes on three small workers.
    manifest["spec"]["topology"] = json!({"allowMultipleNodesPerWorker": true});
    manifest["spec"]["resources"] = Kvc::manifest("again")["spec"]["resources"].clone();
    items.push(manifest.clone());
    scenario.apply_value(&json!({"apiVersion": "v1", "kind": "List", "items": items}));
    let again = Kvc { scenario: &scenario, name: "again".to_owned() };
    let mut reasons = Vec::new();
    until("the new cluster is ready", WELL, || {
        let ready = again.condition("Ready").ok_or("no status yet")?;
        let reason = ready["reason"].as_str().unwrap_or_default().to_string();
        if reasons.last() != Some(&reason) {
            reasons.push(reason);
        }
        if ready["status"] == "True" { Ok(()) } else { Err(ready.to_string()) }
    });
    step("a larger cluster is ready");
    assert_eq!(reasons[reasons.len() - 2..], ["Restoring", "AllNodesServe"], "{reasons:?}");
    let restored = again.object()["status"]["restore"].clone();
    assert_eq!((&restored["backup"], &restored["keys"]), (&made["backup"], &made["keys"]));
    assert_eq!(held(&scenario, "again"), written);
    let way = Forward::to(&scenario.namespace, "service/again", 8098);
    load.tell(Order::Judge(way.address().to_owned()));
    let (there, wrong) = load.judged.join().expect("it judges");
    assert!(wrong.is_empty() && there > 75, "{there} keys of the load: {wrong}");
    step("every key is there");

    scenario.kubectl(&[
        "wait",
        "pod/writer",
        "pod/reader",
        "--for=jsonpath={.status.phase}=Succeeded",
        "--timeout=120s",
    ]);
    let read = scenario.kubectl(&["logs", "reader"]).out;
    assert_eq!(
        read.matches("order/").count(),
        BATCH * BATCHES,
        "it never saw a part of the bucket"
    );
    assert_eq!(way.curl("/v1/kv/early/early", &[]).out, "bird");
    assert!(completed(&scenario, "eager")["keys"].as_u64() >= made["keys"].as_u64());
    run_schedule(&scenario, "eager");
    let listed = command(
        "curl",
        &["-sS", &format!("{}/backups?prefix=demo/backups/", storage.endpoint)],
        "",
    )
    .out;
    for old in [&json!(scheduled), &made["backup"], &partial["backup"]] {
        assert!(listed.contains(old.as_str().expect("a name")), "keep: 1 removed {old}: {listed}");
    }
    step("applications and backups have waited, and the old backups are kept");

    scenario.kubectl(&["delete", "kvbs", "--all"]);
    fail_and_abandon(&scenario, &manifest["spec"]["restoreFrom"]);
    step("a failed restore is abandoned");
    scenario.kubectl(&["delete", "kvc", "again", "typo", "--timeout=120s"]);
    scenario.remove();
}
