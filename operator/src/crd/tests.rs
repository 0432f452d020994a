//! Tests the checked-in CRDs, and each validation rule with an object that violates it.

use std::path::Path;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::{Value, json};

use super::*;

fn cluster(spec: Value) -> KVCluster {
    let mut full_spec = json!({
        "nodes": 3, "clusterName": "demo", "image": "kvasir:1", "storage": {"size": "20Gi"},
    });
    merge(&mut full_spec, spec);
    let object = json!({
        "apiVersion": "kvasir.dev/v1alpha1", "kind": "KVCluster",
        "metadata": {"name": "demo"}, "spec": full_spec,
    });
    serde_json::from_value(object).expect("the spec has the right types")
}

fn merge(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            for (key, value) in from {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (into, from) => *into = from,
    }
}

#[track_caller]
fn assert_rejected(object: &KVCluster, expected: &str) {
    let errors = object.validate_cel().expect_err(expected).to_string();
    assert!(errors.contains(expected), "{errors}");
}

#[track_caller]
fn assert_update_rejected(old: Value, new: Value, expected: &str) {
    let errors = cluster(new).validate_cel_update(&cluster(old)).expect_err(expected).to_string();
    assert!(errors.contains(expected), "{errors}");
}

#[track_caller]
fn assert_update_accepted(old: Value, new: Value) {
    if let Err(errors) = cluster(new).validate_cel_update(&cluster(old)) {
        panic!("{errors}");
    }
}

#[test]
fn checked_in_crds_match_crdgen_output() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crds");
    for (name, generated) in files().unwrap() {
        let checked_in = std::fs::read_to_string(folder.join(&name)).unwrap_or_default();
        let hint = "run `cargo run -p kvasir-operator --bin crdgen` and commit crds/ and charts/";
        assert!(checked_in == generated, "{name}: {hint}");
        assert!(generated.len() < 100 * 1024, "{name}: {} bytes", generated.len());
    }
}

#[test]
fn schema_properties_are_documented_and_not_nullable() {
    fn walk(path: &str, schema: &Value) {
        assert!(schema.get("nullable").is_none(), "{path} is nullable");
        for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
            let path = format!("{path}.{name}");
            assert!(inner.get("description").is_some(), "{path} has no description");
            walk(&path, inner);
        }
        if schema["items"].is_object() {
            walk(&format!("{path}[]"), &schema["items"]);
        }
    }
    for crd in crds() {
        let crd = serde_json::to_value(crd).unwrap();
        let root = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"];
        let kind = &crd["spec"]["names"]["kind"];
        walk(&format!("{kind}.spec"), &root["spec"]);
        walk(&format!("{kind}.status"), &root["status"]);
    }
}

#[test]
fn minimal_cluster_is_valid_and_gets_defaults() {
    let minimal = cluster(json!({}));
    assert!(minimal.validate_cel().is_ok(), "{:?}", minimal.validate_cel());
    let spec = &minimal.spec;
    assert_eq!(spec.replication.copies(), 3);
    assert_eq!((spec.paused, spec.network_policy.enabled), (false, true));
    assert_eq!(spec.update_strategy.min_ready_seconds, 10);
    assert_eq!(spec.termination_grace_period_seconds, 60);
    assert_eq!(spec.storage.retention, Retention::default());
}

#[test]
fn replication_rejects_inconsistent_counts() {
    assert_rejected(&cluster(json!({"nodes": 2})), "raise nodes");
    let factors = json!([{"datacenter": "a", "factor": 2}, {"datacenter": "b", "factor": 2}]);
    assert_rejected(&cluster(json!({"replication": {"factors": factors}})), "raise nodes");
    assert_rejected(
        &cluster(json!({"replication": {"readQuorum": 4}})),
        "readQuorum must not exceed",
    );
    assert_rejected(
        &cluster(json!({"replication": {"writeQuorum": 4}})),
        "writeQuorum must not exceed",
    );
    assert_rejected(&cluster(json!({"replication": {"readQuorum": 1}})), "allowWeakQuorum");
    assert_rejected(
        &cluster(json!({"replication": {"readQuorum": 1, "writeQuorum": 2}})),
        "allowWeak",
    );
    for valid in [
        json!({"readQuorum": 1, "writeQuorum": 3}),
        json!({"readQuorum": 1, "writeQuorum": 1, "allowWeakQuorum": true}),
        json!({"readQuorum": 3}),
    ] {
        let object = cluster(json!({"replication": valid}));
        assert!(object.validate_cel().is_ok(), "{:?}", object.validate_cel());
    }
    for name in ["one", "quorum", "all", "local_one", "local_quorum", "each_quorum"] {
        let object = cluster(json!({"replication": {"readQuorum": name, "writeQuorum": "all"}}));
        assert!(object.validate_cel().is_ok(), "{name}: {:?}", object.validate_cel());
        assert_eq!(object.spec.replication.read_level().unwrap().to_string(), name);
    }
    let one = json!({"nodes": 1, "replication": {"factors": [{"datacenter": "x", "factor": 1}]}});
    assert!(cluster(one).validate_cel().is_ok());
}

#[test]
fn quorums_must_overlap_with_two_data_centers() {
    let rack = |name: &str, datacenter: &str| json!({"name": name, "datacenter": datacenter});
    let racks = json!([rack("r1", "a"), rack("r2", "b")]);
    let with = |read: Value, write: Value, weak: bool| {
        let factors = json!([{"datacenter": "a", "factor": 3}, {"datacenter": "b", "factor": 3}]);
        cluster(json!({
            "nodes": 6, "topology": {"racks": racks},
            "replication": {
                "factors": factors, "readQuorum": read, "writeQuorum": write,
                "allowWeakQuorum": weak,
            },
        }))
    };
    let (local, each) = (json!("local_quorum"), json!("each_quorum"));
    for (read, write) in [
        (local.clone(), local.clone()),
        (local.clone(), each.clone()),
        (each.clone(), each.clone()),
        // `each_quorum` reads four of six replicas, so writing three overlaps.
        (each.clone(), json!(3)),
        (json!("quorum"), json!("quorum")),
        (local.clone(), json!(5)),
        (json!("local_one"), json!("all")),
    ] {
        let object = with(read.clone(), write.clone(), false);
        assert!(object.validate_cel().is_ok(), "{read} {write}: {:?}", object.validate_cel());
    }
    for (read, write) in [
        (local.clone(), json!("quorum")),
        (json!("quorum"), local.clone()),
        (json!("local_one"), local.clone()),
        (json!("one"), each.clone()),
        (each.clone(), json!(2)),
        (local.clone(), json!(4)),
    ] {
        assert_rejected(&with(read.clone(), write.clone(), false), "allowWeakQuorum");
        assert!(with(read, write, true).validate_cel().is_ok());
    }
    assert_rejected(&with(json!(7), each, true), "readQuorum must not exceed");
}

#[test]
fn racks_must_match_replication_data_centers() {
    let rack = |name: &str, datacenter: &str| json!({"name": name, "datacenter": datacenter});
    let two = json!([{"datacenter": "a", "factor": 1}, {"datacenter": "b", "factor": 1}]);
    let factors = |racks: Value| {
        cluster(json!({"replication": {"factors": two}, "topology": {"racks": racks}}))
    };
    assert_rejected(&factors(json!([])), "needs a rack");
    assert_rejected(&factors(json!([rack("r1", "a")])), "needs a rack");
    assert_rejected(
        &factors(json!([rack("r1", "a"), rack("r2", "b"), rack("r3", "c")])),
        "every rack",
    );
    assert!(factors(json!([rack("r1", "a"), rack("r2", "b")])).validate_cel().is_ok());
}

#[test]
fn cluster_name_must_be_short_dns_label() {
    let mut long = cluster(json!({}));
    long.metadata.name = Some("a".repeat(41));
    assert_rejected(&long, "at most 40 characters");
    long.metadata.name = Some("a".repeat(40));
    assert!(long.validate_cel().is_ok());
    for name in ["1a", "a.b", "a-"] {
        long.metadata.name = Some(name.to_owned());
        assert_rejected(&long, "must start with a letter");
    }
}

#[test]
fn partition_count_is_immutable_power_of_two() {
    let partitions_spec = |partitions: i32| json!({"ring": {"initialPartitions": partitions}});
    assert_rejected(&cluster(partitions_spec(96)), "power of two");
    assert!(cluster(partitions_spec(64)).validate_cel().is_ok());
    assert_update_rejected(
        partitions_spec(64),
        partitions_spec(128),
        "initialPartitions cannot change",
    );
    assert_update_rejected(json!({}), partitions_spec(128), "initialPartitions cannot change");
    assert_update_rejected(partitions_spec(64), json!({}), "initialPartitions cannot change");
    assert_update_accepted(partitions_spec(64), partitions_spec(64));
}

#[test]
fn only_a_witness_may_be_in_a_data_center_without_replicas() {
    let racks = |datacenter: &str, witness: bool| {
        let racks =
            json!([{"name": "a"}, {"name": "w", "datacenter": datacenter, "witness": witness}]);
        json!({"nodes": 4, "topology": {"racks": racks}})
    };
    assert_update_accepted(json!({}), racks("dc3", true));
    assert_rejected(&cluster(racks("dc3", false)), "witness: true");
    assert_rejected(&cluster(racks("dc1", true)), "witness: true");
}

#[test]
fn cluster_name_is_immutable_but_replication_is_not() {
    assert_update_rejected(json!({}), json!({"clusterName": "other"}), "clusterName cannot change");
    assert_update_accepted(
        json!({}),
        json!({"replication": {"factors": [{"datacenter": "dc1", "factor": 1}]}}),
    );
    let levels = json!({"sloppyQuorum": false, "readQuorum": "one", "writeQuorum": "all"});
    assert_update_accepted(json!({}), json!({"replication": levels}));
    assert_update_accepted(json!({}), json!({"nodes": 5, "image": "kvasir:2", "paused": true}));
}

#[test]
fn storage_cannot_shrink_or_change_class() {
    let size = |size: Value| json!({"storage": {"size": size}});
    assert_rejected(&cluster(size(json!("1Mi"))), "at least 64Mi");
    assert_update_rejected(size(json!("20Gi")), size(json!("19Gi")), "cannot shrink");
    assert_update_rejected(size(json!("1Ti")), size(json!("1000Gi")), "cannot shrink");
    assert_update_accepted(size(json!("1024Mi")), size(json!("1Gi")));
    assert_update_accepted(size(json!("1Gi")), size(json!("1.5Gi")));
    // An expansion that the volumes never completed can be reverted.
    let volumes = Some(Quantity("20Gi".to_owned()));
    let status = KVClusterStatus { volume_size: volumes, ..KVClusterStatus::default() };
    let with_size = |size: &str| KVCluster {
        status: Some(status.clone()),
        ..cluster(json!({"storage": {"size": size}}))
    };
    assert!(with_size("20Gi").validate_cel_update(&with_size("40Gi")).is_ok());
    let errors = with_size("19Gi").validate_cel_update(&with_size("40Gi")).unwrap_err().to_string();
    assert!(errors.contains("cannot shrink"), "{errors}");
    let class = |name: &str| json!({"storage": {"storageClassName": name}});
    assert_update_rejected(class("a"), class("b"), "storageClassName cannot change");
    assert_update_rejected(class("a"), json!({}), "storageClassName cannot change");
    assert_update_rejected(json!({}), class("b"), "storageClassName cannot change");
    assert_update_accepted(class("a"), class("a"));
}

#[test]
fn racks_can_be_added_and_removed_but_not_moved() {
    let racks = |racks: Value| json!({"topology": {"racks": racks}});
    let rack = |name: &str, zone: &str| json!({"name": name, "zone": zone});
    let both = json!([rack("r1", "a"), rack("r2", "b")]);
    let first = json!([rack("r1", "a")]);
    assert_update_accepted(racks(first.clone()), racks(both.clone()));
    assert_update_accepted(racks(both.clone()), racks(first.clone()));
    assert_update_accepted(racks(first.clone()), racks(json!([rack("r3", "b")])));
    assert_update_accepted(json!({}), racks(both.clone()));
    assert_update_accepted(racks(both), json!({}));
    assert_update_rejected(
        racks(first.clone()),
        racks(json!([rack("r1", "b")])),
        "zone and witness cannot change",
    );
    let elsewhere = json!([rack("default", "a")]);
    assert_update_rejected(json!({}), racks(elsewhere.clone()), "zone and witness cannot change");
    assert_update_rejected(racks(elsewhere), json!({}), "zone and witness cannot change");
    assert_update_accepted(json!({}), racks(json!([rack("default", "")])));
    let with = |more: Value| {
        let mut rack = rack("r1", "a");
        merge(&mut rack, more);
        racks(json!([rack]))
    };
    let storage = |size: &str, class: &str| {
        with(json!({"storage": {"size": size, "storageClassName": class}}))
    };
    assert_update_accepted(with(json!({})), with(json!({"weight": 50})));
    assert_update_accepted(with(json!({})), with(json!({"resources": {"requests": {"cpu": "2"}}})));
    assert_update_accepted(with(json!({})), with(json!({"storage": {"size": "30Gi"}})));
    assert_update_accepted(storage("30Gi", "a"), storage("20Gi", "a"));
    assert_update_rejected(with(json!({})), storage("30Gi", "a"), "rack's storageClassName");
    assert_update_rejected(storage("30Gi", "a"), storage("30Gi", "b"), "rack's storageClassName");
}

#[test]
fn restore_applies_once_and_only_to_new_clusters() {
    let from = |bucket: &str| json!({"restoreFrom": {"place": {"s3": {"bucket": bucket}}}});
    let with = |spec: Value, status: Value| KVCluster {
        status: Some(serde_json::from_value(status).expect("a status")),
        ..cluster(spec)
    };
    let update = |old: &KVCluster, new: Value| {
        let new = KVCluster { status: old.status.clone(), ..cluster(new) };
        new.validate_cel_update(old).map_err(|errors| errors.to_string())
    };
    let formed = json!({"clusterID": "c"});
    let errors = update(&with(json!({}), formed.clone()), from("one")).unwrap_err();
    assert!(errors.contains("restoreFrom cannot be added"), "{errors}");
    assert_eq!(update(&with(json!({}), json!({})), from("one")), Ok(()));
    let phase = |phase: &str| json!({"clusterID": "c", "restore": {"phase": phase}});
    assert_eq!(update(&with(from("one"), phase("Failed")), from("two")), Ok(()));
    let errors = update(&with(from("one"), phase("Succeeded")), from("two")).unwrap_err();
    assert!(errors.contains("after a successful restore"), "{errors}");
    assert_eq!(update(&with(from("one"), phase("Succeeded")), from("one")), Ok(()));
    assert_eq!(update(&with(from("one"), phase("Succeeded")), json!({})), Ok(()));
}

fn backup_to(place: Value) -> KVBackup {
    serde_json::from_value(json!({
        "apiVersion": "kvasir.dev/v1alpha1", "kind": "KVBackup", "metadata": {"name": "one"},
        "spec": {"cluster": "demo", "place": place},
    }))
    .expect("the spec has the right types")
}

#[test]
fn destination_needs_one_kind_and_contained_path() {
    let bucket = json!({"bucket": "backups"});
    let volume = |path: &str| json!({"volume": {"claim": "disk", "path": path}});
    for (place, expected) in [
        (json!({}), "exactly one of s3 and volume"),
        (json!({"s3": bucket, "volume": {"claim": "disk"}}), "exactly one of s3 and volume"),
        (volume("a/../../b"), "must stay within"),
    ] {
        let errors = backup_to(place).validate_cel().expect_err(expected).to_string();
        assert!(errors.contains(expected), "{errors}");
    }
    for valid in [json!({"s3": bucket}), volume("a/b..c"), json!({"volume": {"claim": "disk"}})] {
        assert!(backup_to(valid.clone()).validate_cel().is_ok(), "{valid}");
    }
    let (old, new) = (backup_to(json!({"s3": bucket})), backup_to(volume("a")));
    let errors = new.validate_cel_update(&old).expect_err("a change").to_string();
    assert!(errors.contains("create another KVBackup"), "{errors}");
}

#[test]
fn access_removal_requires_confirmation() {
    assert_update_rejected(json!({"access": {}}), json!({}), "confirm with unauthenticated");
    assert_update_accepted(json!({"access": {}}), json!({"unauthenticated": true}));
    assert_rejected(&cluster(json!({"access": {}, "unauthenticated": true})), "remove one of them");
}

#[test]
fn kubectl_get_shows_an_open_cluster_and_an_invalid_schedule() {
    for (crd, name) in [(KVCluster::crd(), "Access"), (KVBackupSchedule::crd(), "Valid")] {
        let mut columns = crd.spec.versions[0].additional_printer_columns.iter().flatten();
        assert!(
            columns.any(|column| column.name == name && column.priority.unwrap_or(0) == 0),
            "{name}"
        );
    }
}

#[test]
fn labels_and_annotations_need_valid_keys() {
    for part in ["labels", "annotations"] {
        let with = |key: &str| cluster(json!({"objectMetadata": {part: {key: "value"}}}));
        assert!(with("example.org/Cost_center").validate_cel().is_ok());
        for key in ["a b", "a/b/c", "/a", &"a".repeat(64)] {
            assert_rejected(&with(key), "a key must be a name");
        }
    }
}

#[test]
fn token_revision_cannot_rotate_supplied_token() {
    let user = |revision| {
        let token = TokenSpec { revision, ..TokenSpec::default() };
        let token_from =
            Some(TokenSource { secret_name: "vault".into(), ..TokenSource::default() });
        KVUser::new("shop", KVUserSpec { token, token_from, ..KVUserSpec::default() })
    };
    let errors = user(2).validate_cel_update(&user(1)).unwrap_err().to_string();
    assert!(errors.contains("change that Secret"), "{errors}");
    assert!(user(0).validate_cel_update(&user(1)).is_ok());
}

#[test]
fn rust_defaults_match_api_server_defaults() {
    fn check<T: Default + PartialEq + Serialize + serde::de::DeserializeOwned>(required: Value) {
        let parsed: T = serde_json::from_value(required).unwrap();
        assert!(parsed == T::default(), "{}", json!(parsed));
    }
    check::<KVClusterSpec>(json!({"clusterName": "", "image": "", "storage": {"size": ""}}));
    check::<KVUserSpec>(json!({"cluster": "", "grants": []}));
    check::<KVBucketSpec>(json!({"cluster": ""}));
    check::<KVBackupSpec>(json!({"cluster": "", "place": {}}));
    check::<KVBackupScheduleSpec>(json!({"cluster": "", "schedule": "", "place": {}}));
    check::<Rack>(json!({"name": DEFAULT_RACK}));
    check::<IssuerRef>(json!({"name": ""}));
    check::<TokenSource>(json!({"secretName": ""}));
}

#[test]
fn users_buckets_and_schedules_can_change_their_cluster() {
    let user =
        |name: &str| KVUser::new("a", KVUserSpec { cluster: name.into(), ..Default::default() });
    assert!(user("new").validate_cel_update(&user("old")).is_ok());
    let bucket = |name: &str| {
        KVBucket::new("a", KVBucketSpec { cluster: name.into(), ..Default::default() })
    };
    assert!(bucket("new").validate_cel_update(&bucket("old")).is_ok());
    let schedule = |name: &str| {
        let spec =
            json!({"cluster": name, "schedule": "@daily", "place": {"volume": {"claim": "a"}}});
        KVBackupSchedule::new("a", serde_json::from_value(spec).unwrap())
    };
    assert!(schedule("new").validate_cel_update(&schedule("old")).is_ok());
}
