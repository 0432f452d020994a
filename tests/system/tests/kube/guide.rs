//! Runs every shell command of `docs/operate/kubernetes.md` verbatim and in order, under load, as a
//! new administrator would.

use std::time::{Duration, Instant};

use kvasir_tests::kube::{Kvc, LoadPod, Scenario, repo_root, wait_until};
use serde_json::Value;

use crate::kube::pages::{Shell, remove_crds, shell_blocks};
use crate::kube::snapshots;

/// The longest wait for the cluster to become healthy again.
const READY_TIMEOUT: Duration = Duration::from_secs(240);
/// How long the cluster must stay healthy, because a command's effect may appear with a delay.
const STABLE_PERIOD: Duration = Duration::from_secs(2);

/// Waits until the cluster has been healthy for [`STABLE_PERIOD`].
fn wait_until_stable(kvc: &Kvc<'_>) {
    let mut since = None;
    wait_until("the cluster is healthy", READY_TIMEOUT, || {
        let (object, out_of_service) = (kvc.object(), kvc.out_of_service());
        let status = &object["status"];
        let nodes = object["spec"]["nodes"].as_u64();
        let newest = &object["metadata"]["generation"];
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let ready = conditions.any(|c| {
            c["type"] == "Ready" && c["status"] == "True" && c["observedGeneration"] == *newest
        });
        let all_serving =
            nodes == u64::try_from(kvc.pods().len()).ok() && out_of_service.is_empty();
        if !ready || !all_serving || status["operation"].is_object() {
            since = None;
            return Err(format!("away {out_of_service:?}: {status}"));
        }
        match since.get_or_insert_with(Instant::now).elapsed() {
            healthy_for if healthy_for >= STABLE_PERIOD => Ok(()),
            healthy_for => Err(format!("healthy for {healthy_for:?}")),
        }
    });
}

/// Checks that every node reports that it requires certificates from its peers.
fn check_peer_tls_required(kvc: &Kvc<'_>) -> Result<(), String> {
    for pod in kvc.pods().keys() {
        let output = kvc.scenario.exec(pod, &["kvasir", "status", "-o", "json"]);
        let levels = if output.ok { output.json()["tls"]["levels"].clone() } else { Value::Null };
        if levels["peers"] != "require" {
            return Err(format!("{pod}: {levels} {}", output.err));
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn kubernetes_guide_commands_work_under_load() {
    let scenario = Scenario::new("kvasir-guide");
    remove_crds();
    let shell = Shell::new(&scenario);
    let page = std::fs::read_to_string(repo_root().join("docs/operate/kubernetes.md"))
        .expect("it is there");
    let kvc = Kvc { scenario: &scenario, name: "demo".to_string() };
    let mut load = None;
    let mut titles = Vec::new();
    // That section has its own scenario, which provides the snapshots.
    let sections = page.split("\n## ").skip(1).filter(|it| !it.starts_with(snapshots::SECTION));
    for section in sections {
        let title = section.lines().next().unwrap_or_default();
        // A hibernated cluster serves no requests, so stop the load first.
        if title == "Hibernate" {
            load.take().map(|load: LoadPod<'_>| load.check_history()).expect("a load");
        }
        for lines in shell_blocks(section) {
            let (start, before) = (Instant::now(), kvc.pod_uids());
            let output = shell.run(lines);
            println!("{title}: {:.0?}\n{}", start.elapsed(), output.out);
            assert!(!output.out.contains("not collected"), "a part of a report is missing");
            if title == "Encrypted connections" {
                wait_until("all nodes require peer certificates", READY_TIMEOUT, || {
                    check_peer_tls_required(&kvc)
                });
            }
            if title == "Restart" {
                let now = kvc.pod_uids();
                assert!(
                    now.iter().all(|(name, uid)| before[name] != *uid),
                    "the wait ended early: {before:?} {now:?}"
                );
            }
            if !lines.contains("helm uninstall") {
                wait_until_stable(&kvc);
            }
        }
        if title == "Install" {
            load = Some(LoadPod::connect(&scenario, "demo-app", 2_000, &["--strict"]));
        }
        titles.push(title);
    }
    assert!(titles.len() > 9 && titles.contains(&"Hibernate"), "{titles:?}");
    let status = &kvc.object()["status"];
    assert!(
        status["access"]["mode"] == "Locked" && status["tls"]["clients"] == "Require",
        "{status}"
    );
    shell.run("kubectl wait kvu/demo-app --for=condition=Ready --timeout=4m");
    scenario.kubectl(&["delete", "kvc", "demo", "--timeout=120s"]);
    shell.run("helm uninstall kvasir-operator --wait --timeout 120s");
    scenario.remove();
}
