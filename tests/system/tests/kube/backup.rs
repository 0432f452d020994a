//! Backs up a cluster to S3 under load, deletes it with its volumes, and restores the backup into a
//! larger cluster.
//!
//! The manifests come from `docs/operate/kubernetes.md`, with the storage endpoint and node sizes
//! adjusted. The new cluster, its schedule, a backup and its applications are applied at once, as
//! in GitOps.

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
    Kvc, PortForward, Scenario, command, install_operator, is_local_testbed, repo_root, wait_until,
};
use kvasir_tests::load::run::{LoadTarget, drive_while};
use kvasir_tests::load::{Clock, HttpClient, Plan, Recorder, TcpDial, read_final_state};
use kvasir_tests::process::run;
use serde_json::{Value, json};

use crate::kube::pages::{Shell, shell_blocks};

/// The longest wait for a cluster to become ready or a backup to finish.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The address at which pods reach this machine. Matches `GATEWAY` in `tests/kube/settings.sh`.
const GATEWAY: &str = "10.88.0.1";
/// The number of items per batch, and the number of batches.
const BATCH: usize = 500;
const BATCHES: usize = 4;

/// An S3 server on this machine, killed on drop.
pub struct S3Server {
    child: Child,
    endpoint: String,
}

impl S3Server {
    /// Starts the server with one empty bucket.
    pub fn start(bucket: &str) -> Self {
        let program =
            std::env::var_os("KVASIR_MOTO").expect("KVASIR_MOTO is set by tests/run kube");
        let free = TcpListener::bind((GATEWAY, 0)).and_then(|listener| listener.local_addr());
        let port = free.expect("a port at the gateway of the pods").port().to_string();
        let mut server = Command::new(program);
        // Discard the output, which logs every request.
        server.args(["-H", GATEWAY, "-p", &port]).stdout(Stdio::null()).stderr(Stdio::null());
        let child = server.spawn();
        let endpoint = format!("http://{GATEWAY}:{port}");
        let storage = Self { child: child.expect("moto_server starts"), endpoint };
        let url = format!("{}/{bucket}", storage.endpoint);
        wait_until("the storage has a bucket", Duration::from_secs(30), || {
            let output = command("curl", &["-sS", "--fail-with-body", "-X", "PUT", &url], "");
            if output.ok { Ok(()) } else { Err(output.err) }
        });
        storage
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the objects in a section of the manual by kind, with `storage` as the S3 endpoint.
pub fn documented_objects(
    storage: &S3Server,
    page: &str,
    heading: &str,
) -> BTreeMap<String, Value> {
    let page =
        std::fs::read_to_string(repo_root().join("docs/operate").join(page)).expect("it is there");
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

/// Writes keys, and returns them once all are acknowledged.
pub fn fill(scenario: &Scenario, cluster: &str) -> BTreeMap<String, String> {
    let client = PortForward::to(&scenario.namespace, &format!("service/{cluster}"), 8098);
    for batch in 0..BATCHES {
        let put = |number: usize| {
            let (key, value) = key(number);
            json!({"op": "put", "bucket": "orders", "key": key, "value": value})
        };
        let items: Vec<Value> = (batch * BATCH..(batch + 1) * BATCH).map(put).collect();
        let headers = ["-H", "Content-Type: application/json", "--data", &json!(items).to_string()];
        let output = client.curl("/v1/batch", &headers);
        assert!(output.ok, "{output:?}");
        let responses = output.json();
        let responses = responses.as_array().expect("one response per item");
        assert_eq!(
            responses.iter().filter(|response| response["status"] == 204).count(),
            BATCH,
            "{responses:?}"
        );
    }
    (0..BATCH * BATCHES).map(key).collect()
}

/// Runs client sessions on a separate thread, and later checks the restored data against the
/// sessions' history.
struct BackgroundLoad {
    started: Instant,
    commands: Sender<LoadCommand>,
    checker: JoinHandle<(usize, String)>,
}

enum LoadCommand {
    /// Stops the load. The backup was taken between these two times, in milliseconds.
    Stop(u64, u64),
    /// Reads the restored data at this address and checks it.
    Check(String),
}

impl BackgroundLoad {
    fn start(address: &str) -> Self {
        let (commands, receiver) = channel();
        let (address, started) = (address.to_owned(), Instant::now());
        let checker = std::thread::spawn(move || run(run_load_and_check(address, receiver)));
        Self { started, commands, checker }
    }

    /// Returns the milliseconds since the load started, which is within a few milliseconds of the
    /// clock that the history uses.
    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn send(&self, command: LoadCommand) {
        self.commands.send(command).expect("the load is running");
    }
}

/// Returns the number of restored keys and a description of any violations.
async fn run_load_and_check(address: String, receiver: Receiver<LoadCommand>) -> (usize, String) {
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
    let target = LoadTarget { servers: vec![address], level, query, think_ms: 20 };
    let http = Rc::new(HttpClient::new(Rc::new(TcpDial), Duration::from_secs(10)));
    let (recorder, running) = (Recorder::new(Clock::start()), Rc::new(Cell::new(true)));
    let session = |client| {
        let (plan, target, http) = (plan.clone(), target.clone(), http.clone());
        let (session_recorder, running) = (recorder.clone(), running.clone());
        tokio::task::spawn_local(async move {
            drive_while(&plan, client, &target, &http, &session_recorder, &|| running.get()).await;
        })
    };
    let sessions: Vec<_> = (0..plan.clients).map(session).collect();
    let (mut backup_interval, mut restored) = ((0, 0), None);
    while restored.is_none() {
        match receiver.try_recv() {
            Ok(LoadCommand::Stop(from_ms, to_ms)) => {
                running.set(false);
                backup_interval = (from_ms, to_ms);
            }
            Ok(LoadCommand::Check(address)) => restored = Some(address),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
    for session in sessions {
        session.await.expect("a session ends");
    }
    let (read_recorder, target) =
        (recorder.fork(), LoadTarget { servers: restored.into_iter().collect(), ..target });
    read_final_state(&plan, &target, &http, &read_recorder).await;
    let reads = read_recorder.history().operations;
    let restored_keys = reads.iter().filter(|read| !read.values.is_empty()).count();
    let failed: Vec<_> = reads.iter().filter(|read| read.outcome != Outcome::Ok).collect();
    let failed_reads = format!("{failed:?}");
    let violations = regular::backup_violations(&recorder.history(), reads, backup_interval);
    (
        restored_keys,
        if violations.is_empty() && failed_reads == "[]" {
            String::new()
        } else {
            format!("{violations:?} {failed_reads}")
        },
    )
}

fn read_orders(scenario: &Scenario, cluster: &str) -> BTreeMap<String, String> {
    let client = PortForward::to(&scenario.namespace, &format!("service/{cluster}"), 8098);
    let lines = ["-H", "Accept: application/x-ndjson"];
    let output = client.curl("/v1/kv/orders?values=true", &lines);
    assert!(output.ok, "{output:?}");
    let lines = output.out.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let keys = lines.filter(|line| line["key"].is_string()).map(|line| {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
        let value = STANDARD.decode(text(&line["values"][0]["value_b64"])).expect("base64");
        (text(&line["key"]), String::from_utf8(value).expect("a text"))
    });
    keys.collect()
}

/// Triggers a schedule by hand and waits until the operator reports the backup. Returns its name.
fn run_schedule(scenario: &Scenario, name: &str) -> String {
    scenario.kubectl(&[
        "create",
        "job",
        &format!("--from=cronjob/{name}-backup"),
        &format!("{name}-now"),
    ]);
    wait_until("the schedule has a backup", TIMEOUT, || {
        let status = scenario.get("kvbs", name).unwrap_or_default()["status"].clone();
        let name = status["lastBackup"]["name"].as_str().map(str::to_string);
        name.ok_or_else(|| status.to_string())
    })
}

/// Returns a pod that runs `kvasir` against the new cluster, retrying until the cluster responds.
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

/// Returns the objects that GitOps would apply together with the cluster.
fn companion_objects(documented: &BTreeMap<String, Value>) -> Vec<Value> {
    let [mut schedule, backup] = ["KVBackupSchedule", "KVBackup"].map(|kind| {
        let mut object = documented[kind].clone();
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

/// Waits for a `KVBackup` to complete and returns its status.
fn wait_for_backup(scenario: &Scenario, name: &str) -> Value {
    scenario.kubectl(&[
        "wait",
        &format!("kvb/{name}"),
        "--for=condition=Complete",
        "--timeout=120s",
    ]);
    scenario.get("kvb", name).expect("it is there")["status"].clone()
}

/// Deletes two of three volumes, and follows the manual's recovery procedure.
fn recover_from_a_lost_majority(
    demo: &Kvc<'_>,
    storage: &S3Server,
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
    rescue(demo, storage, written, &json!({}));
}

/// Backs up the surviving nodes of `demo` and restores them into a new cluster, whose spec is
/// modified by `changes`.
pub fn rescue(
    demo: &Kvc<'_>,
    storage: &S3Server,
    written: &BTreeMap<String, String>,
    changes: &Value,
) {
    let scenario = demo.scenario;
    wait_until("the majority is lost", TIMEOUT, || {
        let available = demo.condition("Available").unwrap_or_default().to_string();
        if available.contains("kvasir.dev/recover") { Ok(()) } else { Err(available) }
    });
    let mut page = documented_objects(storage, "recovery.md", "Move to a new cluster");
    scenario.apply_value(&page["KVBackup"]);
    let saved = wait_for_backup(scenario, "rescue");
    assert!(saved["message"].to_string().contains("recent writes may be missing"), "{saved}");
    let spec = &mut page.get_mut("KVCluster").expect("a new cluster")["spec"];
    // The clients of this test have no credentials.
    spec["unauthenticated"] = json!(true);
    spec["resources"] = Kvc::manifest("rescued")["spec"]["resources"].clone();
    spec.as_object_mut().expect("a spec").extend(changes.as_object().cloned().unwrap_or_default());
    Kvc::apply(scenario, &page["KVCluster"]).wait_ready(TIMEOUT);
    assert_eq!(read_orders(scenario, "rescued"), *written);
}

/// Deletes keys in the cluster `rescued`, and restores them by the manual's recovery procedure
/// through forwarded ports.
fn recover_deleted_keys(scenario: &Scenario, written: &BTreeMap<String, String>) {
    let page =
        std::fs::read_to_string(repo_root().join("docs/operate/recovery.md")).expect("a page");
    let (_, section) = page.split_once("## Data deleted by mistake").expect("the section");
    let client = PortForward::to(&scenario.namespace, "service/rescued", 8098);
    let admin = PortForward::to(&scenario.namespace, "pod/rescued-default-0", 9098);
    Shell::new(scenario).run(&format!(
        "export KVASIR_URL={} KVASIR_ADMIN_URL={}
        export KVASIR_ADMIN_TOKEN=$(kubectl get secret rescued-admin -o jsonpath={{.data.token}} | base64 -d)
        kvasir backup create nightly --bucket orders
        for key in 42 420 429; do kvasir del orders order/$key; done
        {}",
        client.address(),
        admin.address(),
        shell_blocks(section).concat()
    ));
    assert_eq!(read_orders(scenario, "rescued"), *written);
}

/// Checks that after a failed restore the cluster rejects requests until `restoreFrom` is removed.
fn fail_and_abandon(scenario: &Scenario, restore_from: &Value) {
    let mut manifest = Kvc::manifest("typo");
    manifest["spec"]["nodes"] = json!(1);
    manifest["spec"]["replication"] = json!({"factors": [{"datacenter": "dc1", "factor": 1}]});
    manifest["spec"]["restoreFrom"] = json!({"place": restore_from["place"], "backup": "misspelt"});
    let typo = Kvc::apply(scenario, &manifest);
    wait_until("the restore fails", TIMEOUT, || {
        let ready = typo.condition("Ready").unwrap_or_default();
        if ready["reason"] == "RestoreFailed" { Ok(()) } else { Err(ready.to_string()) }
    });
    let client = PortForward::to(&scenario.namespace, "service/typo", 8098);
    let put = || client.curl("/v1/kv/b/k", &["-X", "PUT", "-d", "v"]);
    assert_eq!(put().json()["code"], "restoring");
    typo.change(&json!({"restoreFrom": null}));
    typo.wait_ready(TIMEOUT);
    assert!(put().ok);
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn backup_restores_every_key_into_a_larger_cluster() {
    assert!(
        is_local_testbed(),
        "only the pods of tests/kube/up reach an S3 server on this machine"
    );
    let start = Instant::now();
    let step = |message: &str| println!("{:>4}s  {message}", start.elapsed().as_secs());
    let scenario = Scenario::new("kvasir-backup");
    install_operator(&scenario, &[]);
    let mut manifest = Kvc::manifest("demo");
    manifest["spec"]["tls"] = json!({});
    let demo = Kvc::apply(&scenario, &manifest);
    let storage = S3Server::start("backups");
    let mut documented = documented_objects(&storage, "kubernetes.md", "Back up and restore");
    for kind in ["Secret", "KVBackupSchedule"] {
        scenario.apply_value(&documented[kind]);
    }
    demo.wait_ready(TIMEOUT);
    let written = fill(&scenario, "demo");
    assert_eq!(read_orders(&scenario, "demo"), written);
    step("a cluster has data");

    let forward = PortForward::to(&scenario.namespace, "service/demo", 8098);
    let load = BackgroundLoad::start(forward.address());
    let scheduled = run_schedule(&scenario, "nightly");
    step("its schedule has a backup");
    let from_ms = load.now_ms().saturating_sub(50);
    scenario.apply_value(&documented["KVBackup"]);
    let backup = documented["KVBackup"]["metadata"]["name"].as_str().expect("a name").to_string();
    let backup_status = wait_for_backup(&scenario, &backup);
    load.send(LoadCommand::Stop(from_ms, load.now_ms() + 50));
    let keys = backup_status["keys"].as_u64().unwrap_or_default() as usize;
    assert!(keys > BATCH * BATCHES, "the backup includes the load's keys: {backup_status}");
    assert_ne!(backup_status["backup"], scheduled.as_str());
    let mut partial = documented["KVBackup"].clone();
    (partial["metadata"]["name"], partial["spec"]["buckets"]) =
        (json!("partial"), json!(["ordres"]));
    scenario.apply_value(&partial);
    let partial = wait_for_backup(&scenario, "partial");
    assert!(partial["message"].to_string().contains("`ordres` has no keys"), "{partial}");
    step("there is another backup, and a newer one of a misspelt bucket");

    recover_from_a_lost_majority(&demo, &storage, &written);
    step("the survivor of three nodes is restored into a new cluster");
    recover_deleted_keys(&scenario, &written);
    step("deleted keys are copied back");

    scenario.kubectl(&["delete", "kvc", "demo", "rescued", "--timeout=120s"]);
    scenario.kubectl(&["delete", "pvc", "--all", "--timeout=120s"]);
    step("the clusters and their volumes are gone");

    let mut items = companion_objects(&documented);
    let manifest = documented.get_mut("KVCluster").expect("a new cluster");
    assert_eq!(manifest["spec"]["nodes"], 3, "{manifest}");
    // The clients of this test have no credentials.
    let users = "users: {anonymous: {grants: [{bucket: '*', may: [read, write]}]}}";
    items.push(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "users"}, "stringData": {"access.yaml": users}}));
    (manifest["spec"]["access"], manifest["spec"]["tls"]) =
        (json!({"secretName": "users"}), json!({"clients": "Prefer"}));
    manifest["spec"]["nodes"] = json!(5);
    // Five Kvasir nodes share three small Kubernetes nodes.
    manifest["spec"]["topology"] = json!({"allowMultipleNodesPerWorker": true});
    manifest["spec"]["resources"] = Kvc::manifest("again")["spec"]["resources"].clone();
    items.push(manifest.clone());
    scenario.apply_value(&json!({"apiVersion": "v1", "kind": "List", "items": items}));
    let again = Kvc { scenario: &scenario, name: "again".to_owned() };
    let mut reasons = Vec::new();
    wait_until("the new cluster is ready", TIMEOUT, || {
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
    assert_eq!(
        (&restored["backup"], &restored["keys"]),
        (&backup_status["backup"], &backup_status["keys"])
    );
    assert_eq!(read_orders(&scenario, "again"), written);
    let forward = PortForward::to(&scenario.namespace, "service/again", 8098);
    load.send(LoadCommand::Check(forward.address().to_owned()));
    let (restored_keys, violations) = load.checker.join().expect("the checker finishes");
    assert!(
        violations.is_empty() && restored_keys > 75,
        "{restored_keys} keys of the load: {violations}"
    );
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
        "the reader never saw a partial restore"
    );
    assert_eq!(forward.curl("/v1/kv/early/early", &[]).out, "bird");
    assert!(wait_for_backup(&scenario, "eager")["keys"].as_u64() >= backup_status["keys"].as_u64());
    run_schedule(&scenario, "eager");
    let listed = command(
        "curl",
        &["-sS", &format!("{}/backups?prefix=demo/backups/", storage.endpoint)],
        "",
    )
    .out;
    for old in [&json!(scheduled), &backup_status["backup"], &partial["backup"]] {
        assert!(listed.contains(old.as_str().expect("a name")), "keep: 1 removed {old}: {listed}");
    }
    step("applications and backups have waited, and the old backups are kept");

    scenario.kubectl(&["delete", "kvbs", "--all"]);
    fail_and_abandon(&scenario, &manifest["spec"]["restoreFrom"]);
    step("a failed restore is abandoned");
    scenario.kubectl(&["delete", "kvc", "again", "typo", "--timeout=120s"]);
    scenario.remove();
}
