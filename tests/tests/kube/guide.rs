//! The way of a new administrator: every shell line of `docs/operate/kubernetes.md`, as it stands there and in that order,
//! while clients read and write.

use std::time::{Duration, Instant};

use kvasir_tests::kube::{Kvc, LoadPod, Scenario, top, until};
use serde_json::Value;

use crate::pages::{Shell, blocks, definition_is_gone};

/// Longest wait for a whole cluster to be well again.
const WELL: Duration = Duration::from_secs(240);
/// How long it must be well: what a line has begun may show a moment later.
const CALM: Duration = Duration::from_secs(2);

/// Waits until the cluster is well and stays so.
fn well(kvc: &Kvc<'_>) {
    let mut since = None;
    until("the cluster is well", WELL, || {
        let (object, out) = (kvc.object(), kvc.out_of_service());
        let status = &object["status"];
        let nodes = object["spec"]["nodes"].as_u64();
        let newest = &object["metadata"]["generation"];
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let ready = conditions.any(|c| {
            c["type"] == "Ready" && c["status"] == "True" && c["observedGeneration"] == *newest
        });
        let all = nodes == u64::try_from(kvc.pods().len()).ok() && out.is_empty();
        if !ready || !all || status["operation"].is_object() {
            since = None;
            return Err(format!("away {out:?}: {status}"));
        }
        match since.get_or_insert_with(Instant::now).elapsed() {
            calm if calm >= CALM => Ok(()),
            calm => Err(format!("well for {calm:?}")),
        }
    });
}

/// Whether each node says that it takes no other one without a certificate.
fn all_prove(kvc: &Kvc<'_>) -> Result<(), String> {
    for pod in kvc.pods().keys() {
        let said = kvc.scenario.exec(pod, &["kvasir", "status", "-o", "json"]);
        let levels = if said.ok { said.json()["tls"]["levels"].clone() } else { Value::Null };
        if levels["peers"] != "require" {
            return Err(format!("{pod}: {levels} {}", said.err));
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn every_line_of_the_guide_does_what_it_says() {
    let scenario = Scenario::new("kvasir-guide");
    definition_is_gone();
    let shell = Shell::new(&scenario);
    let page =
        std::fs::read_to_string(top().join("docs/operate/kubernetes.md")).expect("it is there");
    let kvc = Kvc { scenario: &scenario, name: "demo".to_string() };
    let mut load = None;
    let mut titles = Vec::new();
    for section in page.split("\n## ").skip(1) {
        let title = section.lines().next().unwrap_or_default();
        // Nobody is answered while the nodes sleep: the load ends before.
        if title == "Hibernate" {
            load.take().map(|load: LoadPod<'_>| load.judge()).expect("a load");
        }
        for lines in blocks(section) {
            let (begun, before) = (Instant::now(), kvc.identities());
            let said = shell.run(lines);
            println!("{title}: {:.0?}\n{}", begun.elapsed(), said.out);
            assert!(!said.out.contains("not collected"), "a part of a report is missing");
            if title == "Encrypted connections" {
                until("other nodes must prove who they are", WELL, || all_prove(&kvc));
            }
            if title == "Restart" {
                let now = kvc.identities();
                assert!(
                    now.iter().all(|(name, uid)| before[name] != *uid),
                    "the wait ended early: {before:?} {now:?}"
                );
            }
            if !lines.contains("helm uninstall") {
                well(&kvc);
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
    scenario.kubectl(&["delete", "kvc", "demo", "--timeout=120s"]);
    shell.run("helm uninstall kvasir-operator --wait --timeout 120s");
    scenario.remove();
}
