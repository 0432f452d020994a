//! Scenarios that cover a cluster's lifecycle, from creation to deletion.

use std::time::Duration;

use kvasir_admin_api::OperationKind;
use kvasir_operator::controller;
use serde_json::{Value, json};

use crate::api::Fault;
use crate::api::admission::NON_EXPANDABLE_CLASS;
use crate::api::failure::ApiError;
use crate::moving::{operation_states, status_and_reason};
use crate::operator::{NAME, NS, TestBench};

#[tokio::test]
async fn creation_forms_cluster_and_then_writes_nothing() {
    let bench = TestBench::formed(|_| {}).await;
    assert_eq!(bench.world.ready_pods("default").len(), 3);
    assert_eq!(bench.world.nodes().formed, 1);
    let cluster = bench.object("kvclusters", NAME).unwrap();
    assert_eq!(cluster["status"]["readyNodes"], 3);
    assert_eq!(cluster["status"]["phase"], "Running");
    assert!(cluster["status"]["clusterID"].is_string());
    assert_eq!(bench.condition("Initialized"), status_and_reason("True", "Formed"));
    let mut operator_run = bench.new_run(None);
    bench.converge(&mut operator_run).await;
    assert_eq!(operator_run.process.writes(), 0, "nothing changed, so nothing is written");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn retention_deletes_volumes_after_scale_down() {
    let retention = json!({"whenScaled": "Delete"});
    let bench = TestBench::formed(|spec| spec["storage"]["retention"] = retention).await;
    bench.edit(|spec| spec["nodes"] = json!(4));
    bench.converge(&mut bench.new_run(None)).await;
    bench.edit(|spec| spec["nodes"] = json!(3));
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.names("persistentvolumeclaims").len(), 3);
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn missing_image_affects_one_pod_until_fixed() {
    let bench = TestBench::formed(|_| {}).await;
    bench.world.faults().missing_images.insert("kvasir:none".to_owned());
    bench.edit(|spec| spec["image"] = json!("kvasir:none"));
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.world.ready_pods("default").len(), 2);
    assert_eq!(bench.condition("Ready").0, "False");
    assert_eq!(bench.condition("Available").0, "True");
    bench.edit(|spec| spec["image"] = json!("kvasir:1.0.1"));
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.world.ready_pods("default").len(), 3);
    assert_eq!(bench.condition("Ready").0, "True");
    assert_eq!(bench.object("kvclusters", NAME).unwrap()["status"]["version"], "1.0.1");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn missing_image_can_be_fixed_before_cluster_forms() {
    let bench = TestBench::new();
    bench.world.faults().missing_images.insert("kvasir:none".to_owned());
    bench.create(|spec| spec["image"] = json!("kvasir:none"));
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.condition("Initialized").0, "False");
    bench.edit(|spec| spec["image"] = json!("kvasir:1.0.0"));
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.condition("Ready").0, "True");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn paused_cluster_is_observed_but_not_changed() {
    let bench = TestBench::formed(|_| {}).await;
    bench.edit(|spec| {
        spec["paused"] = json!(true);
        spec["image"] = json!("kvasir:2.0.0");
        spec["nodes"] = json!(5);
    });
    bench.delete("services", NAME);
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.object("services", NAME), None);
    assert_eq!(bench.condition("Paused").0, "True");
    assert_eq!(bench.condition("Ready").0, "False");
    bench.edit(|spec| spec["paused"] = json!(false));
    bench.converge(&mut bench.new_run(None)).await;
    assert!(bench.object("services", NAME).is_some());
    assert_eq!(bench.condition("Ready").0, "True");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn manual_changes_are_reverted_without_restarts() {
    let bench = TestBench::formed(|_| {}).await;
    let uids = || -> Vec<String> {
        let pods = bench.names("pods");
        let uid =
            |name: &String| bench.object("pods", name).unwrap()["metadata"]["uid"].to_string();
        pods.iter().map(uid).collect()
    };
    let before = uids();
    for plural in ["services", "configmaps", "poddisruptionbudgets", "networkpolicies"] {
        for name in bench.names(plural) {
            bench.delete(plural, &name);
        }
    }
    bench.change("statefulsets", "demo-default", |set| {
        set["spec"]["template"]["spec"]["containers"][0]["image"] = json!("somebody:else");
    });
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(before, uids());
    for plural in ["services", "configmaps", "poddisruptionbudgets", "networkpolicies"] {
        assert!(!bench.names(plural).is_empty(), "{plural}");
    }
    let set = bench.object("statefulsets", "demo-default").unwrap();
    assert_eq!(set["spec"]["template"]["spec"]["containers"][0]["image"], "kvasir:1.0.0");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn normalized_fields_are_applied_only_once() {
    let template = json!({"spec": {
        "containers": [
            {"name": "kvasir", "volumeMounts": [
                {"name": "scratch", "mountPath": "/scratch", "readOnly": false},
            ]},
            {"name": "side", "image": "pause:1", "readinessProbe": {
                "httpGet": {"path": "/readyz", "port": 9098}, "initialDelaySeconds": 0,
            }},
        ],
        "volumes": [{"name": "scratch", "emptyDir": {"sizeLimit": "1024Mi"}}],
    }});
    let bench = TestBench::formed(|spec| spec["podTemplate"] = template).await;
    assert_eq!(bench.count_requests("patch", "statefulsets"), 1);
    let set = bench.object("statefulsets", "demo-default").unwrap();
    let volumes = set["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    let scratch = volumes.iter().position(|volume| volume["name"] == "scratch").unwrap();
    let limit = format!("/spec/template/spec/volumes/{scratch}/emptyDir/sizeLimit");
    assert_eq!(set.pointer(&limit), Some(&json!("1Gi")));
    // Unlike the API server's normalization, a manual edit is reverted.
    bench.change("statefulsets", "demo-default", |set| {
        *set.pointer_mut(&limit).unwrap() = json!("2Gi");
    });
    bench.converge(&mut bench.new_run(None)).await;
    let set = bench.object("statefulsets", "demo-default").unwrap();
    assert_eq!(set.pointer(&limit), Some(&json!("1Gi")));
    assert_eq!(bench.count_requests("patch", "statefulsets"), 2);
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn kubectl_rollout_restart_replaces_every_pod_once() {
    let bench = TestBench::formed(|_| {}).await;
    let uids = || -> Vec<Value> {
        let pods = bench.names("pods").into_iter();
        pods.map(|pod| bench.object("pods", &pod).unwrap()["metadata"]["uid"].clone()).collect()
    };
    let before = uids();
    bench.change("statefulsets", "demo-default", |set| {
        let template = &mut set["spec"]["template"]["metadata"];
        template["annotations"]["kubectl.kubernetes.io/restartedAt"] =
            json!("2026-01-01T00:00:00Z");
    });
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.condition("Ready"), status_and_reason("True", "AllNodesServe"));
    let after = uids();
    assert!(after.len() == 3 && after.iter().all(|uid| !before.contains(uid)), "{after:?}");
    let mut operator_run = bench.new_run(None);
    bench.converge(&mut operator_run).await;
    assert_eq!((uids(), operator_run.process.writes()), (after, 0));
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn hibernation_keeps_members_and_volumes() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(5)).await;
    let members = || bench.world.nodes().document().unwrap().members.clone();
    let before = members();
    bench.edit(|spec| spec["hibernated"] = json!(true));
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.names("pods"), Vec::<String>::new());
    assert_eq!(bench.names("persistentvolumeclaims").len(), 5);
    assert_eq!((bench.status()["phase"].as_str(), members()), (Some("Hibernated"), before.clone()));
    assert_eq!(bench.condition("Hibernated"), status_and_reason("True", "Hibernated"));
    assert_eq!(bench.condition("Ready"), status_and_reason("", ""), "Helm would wait for it");
    assert_eq!(bench.condition("Degraded").0, "False");
    let mut operator_run = bench.new_run(None);
    bench.converge(&mut operator_run).await;
    assert_eq!(operator_run.process.writes(), 0);
    // Wake up with a smaller spec. The surplus members start again and then leave one at a time.
    bench.edit(|spec| {
        spec["hibernated"] = json!(false);
        spec["nodes"] = json!(3);
    });
    bench.converge(&mut operator_run).await;
    assert_eq!(
        bench.condition("Ready"),
        status_and_reason("True", "AllNodesServe"),
        "{:#}",
        bench.status()
    );
    assert_eq!((members().len(), bench.world.nodes().formed), (3, 1));
    assert!(members().keys().all(|id| before.contains_key(id)));
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn deleted_statefulset_is_recreated_with_all_pods() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(4)).await;
    // The StatefulSet is deleted during a stalled scale-down. Every owner must get its pod back.
    bench.world.nodes().moves_stalled = true;
    bench.edit(|spec| spec["nodes"] = json!(3));
    bench.converge(&mut bench.new_run(None)).await;
    bench.delete("statefulsets", "demo-default");
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.world.ready_pods("default").len(), 4);
    assert_eq!(bench.world.nodes().formed, 1);
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn statefulset_shrunk_by_hand_is_restored() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(4)).await;
    bench.world.nodes().moves_stalled = true;
    bench.edit(|spec| spec["nodes"] = json!(3));
    bench.converge(&mut bench.new_run(None)).await;
    bench.change("statefulsets", "demo-default", |set| set["spec"]["replicas"] = json!(2));
    bench.world.settle();
    assert_eq!(bench.names("pods").len(), 2);
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.world.ready_pods("default").len(), 4);
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn controller_converges_with_lagging_watches() {
    let bench = TestBench::new();
    let operator_run = bench.new_run(None);
    let run = controller::run(operator_run.operator, Some(NS.to_owned()), std::future::pending());
    let drive = async {
        bench.create(|_| {});
        for second in 0..900 {
            // For nine seconds in ten, the operator's watches lag five changes behind.
            bench.world.api.set_lag(if second % 10 == 0 { 0 } else { 5 });
            tokio::time::sleep(Duration::from_secs(1)).await;
            bench.world.turn();
            if second == 300 {
                bench.edit(|spec| spec["nodes"] = json!(4));
            }
        }
    };
    tokio::select! {
        () = run => panic!("the controller ended"),
        () = drive => {}
    }
    assert_eq!(bench.condition("Ready").0, "True");
    assert_eq!(bench.world.nodes().document().unwrap().members.len(), 4);
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn rollout_waits_while_kube_node_is_dead() {
    let bench = TestBench::formed(|_| {}).await;
    let pod = bench.object("pods", "demo-default-1").unwrap();
    let kube_node = pod["spec"]["nodeName"].as_str().unwrap().to_owned();
    bench.world.kill_kube_node(&kube_node);
    bench.world.settle();
    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "MembersDown"));
    assert_eq!(bench.world.ready_pods("default").len(), 2, "no other pod was restarted");
    bench.world.faults().dead_kube_nodes.clear();
    bench.world.settle();
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.condition("Ready").0, "True");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn rescheduled_pod_updates_its_machine_in_ring() {
    let bench = TestBench::formed(|_| {}).await;
    let kube_node = || bench.object("pods", "demo-default-1").unwrap()["spec"]["nodeName"].clone();
    let old = kube_node();
    bench.world.api.with_store(|store| {
        let key = crate::api::key("nodes", "", old.as_str().unwrap());
        let mut node = store.get(&key).cloned().unwrap();
        node["spec"]["unschedulable"] = json!(true);
        store.replace(&key, node).unwrap();
    });
    bench.delete("pods", "demo-default-1");
    bench.world.settle();
    assert_ne!(kube_node(), old);
    bench.converge(&mut bench.new_run(None)).await;
    let machines: Vec<String> = {
        let nodes = bench.world.nodes();
        nodes.document().unwrap().members.values().map(|member| member.machine.clone()).collect()
    };
    assert!(machines.contains(&kube_node().as_str().unwrap().to_owned()), "{machines:?}");
    assert!(!machines.contains(&old.as_str().unwrap().to_owned()), "{machines:?}");
    assert_eq!(bench.condition("Ready").0, "True");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn rejected_operation_does_not_block_rollout() {
    let bench = TestBench::formed(|_| {}).await;
    let before = bench.world.nodes().document().unwrap().epoch;
    bench.world.nodes().rejection_code = Some("place_differs");
    bench.world.api.with_store(|store| {
        let pod = store.get(&crate::api::key("pods", NS, "demo-default-1")).cloned().unwrap();
        let kube_node = pod["spec"]["nodeName"].as_str().unwrap();
        let key = crate::api::key("nodes", "", kube_node);
        let mut node = store.get(&key).cloned().unwrap();
        node["spec"]["unschedulable"] = json!(true);
        store.replace(&key, node).unwrap();
    });
    bench.delete("pods", "demo-default-1");
    bench.world.settle();
    let mut operator_run = bench.new_run(None);
    bench.converge(&mut operator_run).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "OperationRefused"));
    let failure_count = operator_run.failures.len();
    bench.converge(&mut operator_run).await;
    assert_eq!(
        operator_run.failures.len(),
        failure_count,
        "the operation is not retried endlessly"
    );
    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    bench.converge(&mut operator_run).await;
    let image = |name: &String| {
        bench.object("pods", name).unwrap()["spec"]["containers"][0]["image"].clone()
    };
    assert!(bench.names("pods").iter().all(|name| image(name) == "kvasir:2.0.0"));
    assert_eq!(bench.world.nodes().document().unwrap().epoch, before);
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "OperationRefused"));
    // The cause of the rejection is gone. The operator retries once the pod has been replaced.
    bench.world.nodes().rejection_code = None;
    bench.edit(|spec| spec["image"] = json!("kvasir:3.0.0"));
    bench.converge(&mut operator_run).await;
    assert_eq!(bench.world.nodes().document().unwrap().epoch, before + 1);
    assert_eq!(bench.condition("Ready").0, "True");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn blank_ordinal_0_never_forms_second_cluster() {
    let bench = TestBench::formed(|_| {}).await;
    for name in bench.names("persistentvolumeclaims") {
        bench.delete("persistentvolumeclaims", &name);
    }
    for name in bench.names("pods") {
        bench.delete("pods", &name);
    }
    bench.world.settle();
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.world.nodes().formed, 1);
    assert_eq!(bench.condition("Ready").0, "False");
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "VolumesLost"));
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn reinstall_on_retained_volumes_recovers_cluster() {
    let bench = TestBench::formed(|_| {}).await;
    let id = bench.object("kvclusters", NAME).unwrap()["status"]["clusterID"].clone();
    bench.delete("kvclusters", NAME);
    bench.world.settle();
    assert_eq!(bench.names("pods"), Vec::<String>::new());
    assert_eq!(bench.names("persistentvolumeclaims").len(), 3);
    bench.create(|_| {});
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.object("kvclusters", NAME).unwrap()["status"]["clusterID"], id);
    assert_eq!(bench.world.nodes().formed, 1);
    assert_eq!(bench.condition("Ready").0, "True");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn reinstall_with_fewer_nodes_starts_all_then_shrinks() {
    for (before, after) in [(6, 3), (3, 1)] {
        let sized = |nodes: i32| {
            move |spec: &mut Value| {
                spec["nodes"] = json!(nodes);
                spec["topology"] = json!({"allowMultipleNodesPerWorker": true});
                spec["replication"] = json!({"factors": [{"datacenter": "dc1", "factor": after}]});
            }
        };
        let bench = TestBench::formed(sized(before)).await;
        bench.delete("kvclusters", NAME);
        bench.world.settle();
        bench.create(sized(after));
        bench.converge(&mut bench.new_run(None)).await;
        assert_eq!(bench.condition("Ready").0, "True", "{:#}", bench.status());
        let members = bench.status()["ring"]["members"].clone();
        assert_eq!((members, bench.world.nodes().formed), (json!(after), 1));
        assert_eq!(bench.violations(), Vec::<String>::new());
    }
}

#[tokio::test]
async fn reinstall_stalls_on_retained_volumes_of_another_rack() {
    let bench = TestBench::formed(|_| {}).await;
    bench.delete("kvclusters", NAME);
    bench.world.settle();
    bench.create(|spec| spec["topology"] = json!({"racks": [{"name": "other"}]}));
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.condition("Stalled"), status_and_reason("True", "RetainedRack"));
    bench.edit(|spec| spec["topology"]["racks"] = json!([]));
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.condition("Ready").0, "True", "{:#}", bench.status());
    assert_eq!((bench.world.nodes().formed, bench.violations()), (1, vec![]));
}

#[tokio::test]
async fn invalid_spec_changes_nothing() {
    let bench = TestBench::formed(|_| {}).await;
    bench.edit(|spec| {
        spec["config"] = json!({"node": {"data_dir": "/elsewhere"}});
        spec["image"] = json!("kvasir:2.0.0");
    });
    let before = bench.names("pods");
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(bench.condition("Valid").0, "False");
    assert_eq!(bench.condition("Ready").0, "False");
    let set = bench.object("statefulsets", "demo-default").unwrap();
    assert_eq!(set["spec"]["template"]["spec"]["containers"][0]["image"], "kvasir:1.0.0");
    assert_eq!(bench.names("pods"), before);
}

#[tokio::test]
async fn api_server_errors_only_delay_convergence() {
    let bench = TestBench::new();
    bench.create(|_| {});
    let failure = ApiError::new(500, "InternalError", "injected");
    for (verb, plural) in [
        ("patch", "statefulsets"),
        ("list", "pods"),
        ("update", "kvclusters"),
        ("create", "secrets"),
        ("patch", "services"),
    ] {
        let failure = failure.clone();
        bench.world.api.state().faults.push(Fault { verb, plural, times: 2, failure });
    }
    let mut operator_run = bench.new_run(None);
    bench.converge(&mut operator_run).await;
    assert!(operator_run.failures.len() >= 5, "{:?}", operator_run.failures);
    assert_eq!(bench.condition("Ready").0, "True");
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn full_repair_follows_every_topology_change() {
    let bench = TestBench::formed(|_| {}).await;
    let repairs = |bench: &TestBench| {
        let document = bench.world.nodes().document().cloned().unwrap();
        let records = document.operations.values();
        records.filter(|record| record.operation.kind == OperationKind::Repair).count()
    };
    assert_eq!(repairs(&bench), 1);
    assert_eq!(bench.condition("RepairOverdue"), status_and_reason("False", "InTime"));
    let first = bench.object("kvclusters", NAME).unwrap()["status"]["repair"].clone();
    assert!(first["completedAt"].is_string(), "{first}");
    bench.world.nodes().repairs_stalled = true;
    bench.edit(|spec| spec["nodes"] = json!(4));
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(repairs(&bench), 2);
    let status = |bench: &TestBench| bench.object("kvclusters", NAME).unwrap()["status"].clone();
    assert_eq!(status(&bench)["operation"]["type"], "Repair");
    assert_eq!(status(&bench)["operation"]["progressPercent"], 50);
    assert_eq!(bench.condition("Ready").0, "True", "a repair does not affect readiness");
    bench.world.nodes().repairs_stalled = false;
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(status(&bench)["operation"], json!(null));
    assert!(status(&bench)["repair"]["completedAt"].is_string());
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn node_repair_follows_long_absence() {
    let away = json!({"afterAwaySeconds": 0, "overdueAfterSeconds": 100_000});
    for (repair, repairs) in [(away, 1), (json!({}), 0)] {
        let bench = TestBench::formed(|spec| spec["repair"] = repair).await;
        let id = bench.world.nodes().id_in("demo-default-1").unwrap();
        let kube_node = bench.object("pods", "demo-default-1").unwrap()["spec"]["nodeName"].clone();
        bench.world.kill_kube_node(kube_node.as_str().unwrap());
        bench.world.settle();
        bench.converge(&mut bench.new_run(None)).await;
        assert_eq!(bench.condition("Degraded"), status_and_reason("True", "MembersDown"));
        bench.world.faults().dead_kube_nodes.clear();
        bench.world.settle();
        bench.converge(&mut bench.new_run(None)).await;
        assert_eq!(bench.condition("Ready").0, "True");
        let document = bench.world.nodes().document().cloned().unwrap();
        let node_repairs = document.operations.values().filter(|record| {
            let operation = &record.operation;
            operation.kind == OperationKind::Repair && operation.node == Some(id)
        });
        assert_eq!(node_repairs.count(), repairs);
        let status = bench.object("kvclusters", NAME).unwrap()["status"].clone();
        assert_eq!(
            status["operation"],
            json!(null),
            "the repair has finished and was requested once"
        );
        assert!(status["nodeStatuses"][1].get("awaySince").is_none(), "{status:#}");
        assert_eq!(bench.violations(), Vec::<String>::new());
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn failed_volume_expansion_blocks_nothing_and_is_revertible() {
    let bench =
        TestBench::formed(|spec| spec["storage"]["storageClassName"] = json!(NON_EXPANDABLE_CLASS))
            .await;
    bench.edit(|spec| {
        spec["storage"]["size"] = json!("2Gi");
        spec["image"] = json!("kvasir:2.0.0");
        spec["nodes"] = json!(4);
    });
    let mut operator_run = bench.new_run(None);
    for _ in 0..60 {
        bench.pass(&mut operator_run).await;
        bench.world.settle();
    }
    assert_eq!(bench.world.nodes().document().unwrap().members.len(), 4);
    let status = bench.object("kvclusters", NAME).unwrap()["status"].clone();
    assert_eq!((&status["readyNodes"], &status["updatedNodes"]), (&json!(4), &json!(4)));
    assert_eq!((&status["operation"], &status["volumeSize"]), (&json!(null), &json!("1Gi")));
    assert_eq!(bench.condition("Progressing"), status_and_reason("True", "VolumeNotGrown"));
    assert!(status["conditions"].to_string().contains("enable allowVolumeExpansion"));
    bench.edit(|spec| spec["storage"]["size"] = json!("1Gi"));
    bench.converge(&mut operator_run).await;
    assert_eq!(bench.condition("Ready"), status_and_reason("True", "AllNodesServe"));
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn misspelt_field_is_reported_and_blocks_nothing_else() {
    let bench = TestBench::formed(|_| {}).await;
    let pod_uid = |pod: &str| bench.object("pods", pod).unwrap()["metadata"]["uid"].clone();
    let before = pod_uid("demo-default-0");
    bench.edit(|spec| spec["podTemplate"] = json!({"spec": {"nodeSelektor": {"disk": "ssd"}}}));
    bench.lose_volume("demo-default-1");
    bench.delete("services", NAME);
    let mut operator_run = bench.new_run(None);
    for _ in 0..60 {
        bench.pass(&mut operator_run).await;
        bench.world.settle();
    }
    assert_eq!(bench.condition("Valid"), status_and_reason("False", "ObjectRefused"));
    assert!(bench.message("Valid").contains("spec.podTemplate.spec.nodeSelektor"));
    assert!(bench.object("services", NAME).is_some());
    assert_eq!(bench.world.ready_pods("default").len(), 3);
    assert_eq!(operation_states(&bench, OperationKind::Replace).len(), 1);
    assert_eq!(bench.condition("Degraded").0, "False");
    assert_eq!(pod_uid("demo-default-0"), before, "a restart would not change the pod");
    bench.edit(|spec| spec["podTemplate"] = json!({"spec": {"nodeSelector": {}}}));
    bench.converge(&mut operator_run).await;
    assert_eq!(bench.condition("Ready"), status_and_reason("True", "AllNodesServe"));
    assert_ne!(pod_uid("demo-default-0"), before);
    assert_eq!(bench.violations(), Vec::<String>::new());
}

#[tokio::test]
async fn recreation_after_deleting_volumes_forms_new_cluster() {
    let delete_volumes = |spec: &mut Value| {
        spec["storage"]["retention"] = json!({"whenDeleted": "Delete"});
    };
    let mut bench = TestBench::formed(delete_volumes).await;
    let id = |bench: &TestBench| bench.status()["clusterID"].clone();
    let old = id(&bench);
    bench.delete("kvclusters", NAME);
    bench.create(delete_volumes);
    // Slow the simulation down, so that the old cluster's pods still respond during the first
    // reconcile.
    bench.slow = true;
    bench.converge(&mut bench.new_run(None)).await;
    assert_eq!(
        bench.condition("Ready"),
        status_and_reason("True", "AllNodesServe"),
        "{:#}",
        bench.status()
    );
    assert_ne!(id(&bench), old);
    assert_eq!(bench.world.nodes().formed, 2);
    assert_eq!(bench.violations(), Vec::<String>::new());
}
