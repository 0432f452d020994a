//! What is rendered, what is refused, and what counts as a difference.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::check::{Invalid, check};
use super::compare::{amount, differs};
use super::overlay::overlay;
use super::*;

fn cluster(spec: Value) -> KVCluster {
    let mut whole = json!({
        "nodes": 3, "clusterName": "demo", "image": "kvasir:1", "storage": {"size": "20Gi"},
    });
    overlay(&mut whole, &spec);
    serde_json::from_value(json!({
        "apiVersion": "kvasir.dev/v1alpha1", "kind": "KVCluster",
        "metadata": {"name": "demo", "namespace": "prod", "uid": "u-1"}, "spec": whole,
    }))
    .expect("the spec has the right types")
}

fn rendered(cluster: &KVCluster, live: &BTreeMap<ObjectName, Value>) -> Vec<Value> {
    let counts = racks::spread(&cluster.spec, &BTreeMap::new());
    let racks = racks::of(&cluster.spec).into_iter();
    let racks: Vec<(Rack, i32)> = racks.map(|rack| (rack.clone(), counts[&rack.name])).collect();
    let surroundings = Surroundings { operator_namespace: "ops".to_owned() };
    objects(Wanted {
        cluster,
        racks: &racks,
        spare: 0,
        live,
        authorities: None,
        surroundings: &surroundings,
    })
}

fn one(cluster: &KVCluster, kind: &str) -> Value {
    let all = rendered(cluster, &BTreeMap::new());
    let mut of_kind = all.into_iter().filter(|object| object["kind"] == kind);
    of_kind.next().unwrap_or(Value::Null)
}

#[test]
fn every_object_is_owned_labelled_signed_and_of_a_known_kind() {
    let cluster = cluster(json!({"monitoring": {"podMonitor": true}}));
    let all = rendered(&cluster, &BTreeMap::new());
    let kinds: Vec<&str> = all.iter().filter_map(|object| object["kind"].as_str()).collect();
    let expected = [
        "ServiceAccount",
        "ConfigMap",
        "Service",
        "Service",
        "NetworkPolicy",
        "PodDisruptionBudget",
        "StatefulSet",
        "PodMonitor",
    ];
    assert_eq!(kinds, expected);
    for object in &all {
        assert_eq!(object["metadata"]["namespace"], "prod");
        assert_eq!(object["metadata"]["ownerReferences"][0]["uid"], "u-1");
        assert_eq!(object["metadata"]["labels"][names::CLUSTER], "demo");
        assert_eq!(object["metadata"]["annotations"][names::RENDERED].as_str().unwrap().len(), 16);
        let kind = (object["apiVersion"].as_str().unwrap(), object["kind"].as_str().unwrap());
        assert!(KINDS.contains(&kind), "{kind:?}");
        assert!(!differs(object, object));
    }
    assert_eq!(all, rendered(&cluster, &BTreeMap::new()));
}

#[test]
fn pods_keep_to_the_restricted_profile() {
    let set = one(&cluster(json!({})), "StatefulSet");
    let pod = &set["spec"]["template"]["spec"];
    assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
    assert_eq!(pod["securityContext"]["seccompProfile"]["type"], "RuntimeDefault");
    let container = &pod["containers"][0]["securityContext"];
    assert_eq!(container["allowPrivilegeEscalation"], false);
    assert_eq!(container["readOnlyRootFilesystem"], true);
    assert_eq!(container["capabilities"]["drop"], json!(["ALL"]));
    assert_eq!(pod["automountServiceAccountToken"], false);
    for volume in pod["volumes"].as_array().unwrap() {
        assert!(volume.get("hostPath").is_none());
    }
}

#[test]
fn the_platform_may_choose_the_user() {
    let context = |spec: Value| {
        let set = one(&cluster(spec), "StatefulSet");
        set["spec"]["template"]["spec"]["securityContext"].clone()
    };
    let (fixed, free) = (context(json!({})), context(json!({"fixedUser": false})));
    for field in ["runAsUser", "runAsGroup", "fsGroup"] {
        assert_eq!((&fixed[field], free.get(field)), (&json!(65532), None), "{field}");
    }
    assert_eq!(free["runAsNonRoot"], true);
}

#[test]
fn the_environment_is_what_check_refuses_in_config() {
    let set = one(&cluster(json!({})), "StatefulSet");
    let env = &set["spec"]["template"]["spec"]["containers"][0]["env"];
    for variable in env.as_array().unwrap() {
        let name = variable["name"].as_str().unwrap();
        // The token file is a default of the command line, not a setting.
        let Some(setting) = name.strip_prefix("KVASIR_").filter(|rest| *rest != "TOKEN_FILE")
        else {
            continue;
        };
        let (section, key) = setting.split_once("__").unwrap();
        let (section, key) = (section.to_lowercase(), key.to_lowercase());
        let config = json!({"config": {section.as_str(): {key.as_str(): "x"}}});
        let reserved = Invalid::ReservedSetting(format!("{section}.{key}"));
        assert_eq!(check(&cluster(config).spec), [reserved]);
    }
    let find = |name: &str| {
        let found = env.as_array().unwrap().iter().find(|v| v["name"] == name);
        found.unwrap_or_else(|| panic!("{name} is not set"))["value"].clone()
    };
    assert_eq!(find("KVASIR_NODE__ADVERTISE"), "$(POD_NAME).demo-peers.prod.svc");
    assert_eq!(find("KVASIR_HTTP__LISTEN"), "[::]:8098", "of IPv6 and IPv4");
    assert_eq!(find("KVASIR_NODE__DRAIN_DELAY"), "5s");
    assert_eq!(find("KVASIR_NODE__GRACE"), "51s");
    let address = peer_address(&cluster(json!({})), "demo-default-0");
    assert_eq!(address, "demo-default-0.demo-peers.prod.svc:8099");
}

#[test]
fn racks_become_stateful_sets_in_their_zones() {
    let racks =
        json!([{"name": "a", "zone": "z1"}, {"name": "b", "nodeSelector": {"disk": "ssd"}}]);
    let cluster = cluster(json!({"topology": {"racks": racks}}));
    let sets: Vec<Value> = rendered(&cluster, &BTreeMap::new())
        .into_iter()
        .filter(|object| object["kind"] == "StatefulSet")
        .collect();
    assert_eq!(sets.len(), 2);
    assert_eq!(
        (&sets[0]["metadata"]["name"], &sets[0]["spec"]["replicas"]),
        (&json!("demo-a"), &json!(2))
    );
    assert_eq!(
        (&sets[1]["metadata"]["name"], &sets[1]["spec"]["replicas"]),
        (&json!("demo-b"), &json!(1))
    );
    let selector = |set: &Value| set["spec"]["template"]["spec"]["nodeSelector"].clone();
    assert_eq!(selector(&sets[0]), json!({"topology.kubernetes.io/zone": "z1"}));
    assert_eq!(selector(&sets[1]), json!({"disk": "ssd"}));
}

#[test]
fn where_workers_are_shared_nodes_of_one_data_center_keep_apart_first() {
    let racks = json!([
        {"name": "a", "datacenter": "east"}, {"name": "b", "datacenter": "west"},
    ]);
    let factors = json!([
        {"datacenter": "east", "factor": 3}, {"datacenter": "west", "factor": 3},
    ]);
    let shared = cluster(json!({
        "nodes": 6, "replication": {"factors": factors},
        "topology": {"racks": racks, "allowMultipleNodesPerWorker": true},
    }));
    let set = one(&shared, "StatefulSet");
    let pod = &set["spec"]["template"];
    let rule = &pod["spec"]["affinity"]["podAntiAffinity"];
    let terms = &rule["preferredDuringSchedulingIgnoredDuringExecution"];
    let near = &terms[0]["podAffinityTerm"]["labelSelector"]["matchLabels"];
    assert_eq!(near[names::DATACENTER], pod["metadata"]["labels"][names::DATACENTER]);
    assert_eq!(near[names::DATACENTER], "east");
    let all = &terms[1]["podAffinityTerm"]["labelSelector"]["matchLabels"];
    assert_eq!(*all, json!(names::selector(&shared)));
    assert!(terms[0]["weight"].as_i64() > terms[1]["weight"].as_i64(), "{terms}");
    let alone = one(&cluster(json!({})), "StatefulSet");
    let rule = &alone["spec"]["template"]["spec"]["affinity"]["podAntiAffinity"];
    assert!(rule["requiredDuringSchedulingIgnoredDuringExecution"].is_array(), "{rule}");
}

#[test]
fn nodes_are_spread_evenly_and_none_moves_without_need() {
    let racks = json!([{"name": "a"}, {"name": "b"}, {"name": "c"}]);
    let spec = |nodes: i32| cluster(json!({"nodes": nodes, "topology": {"racks": racks}})).spec;
    let counts = |spread: &BTreeMap<String, i32>| spread.values().copied().collect::<Vec<i32>>();
    let mut now = racks::spread(&spec(3), &BTreeMap::new());
    assert_eq!(counts(&now), [1, 1, 1]);
    for (nodes, expected) in [(4, [2, 1, 1]), (5, [2, 2, 1]), (8, [3, 3, 2]), (7, [3, 2, 2])] {
        now = racks::spread(&spec(nodes), &now);
        assert_eq!(counts(&now), expected);
    }
    let uneven = BTreeMap::from([("b".to_owned(), 3), ("c".to_owned(), 4)]);
    assert_eq!(counts(&racks::spread(&spec(6), &uneven)), [2, 2, 2]);
    assert_eq!(counts(&racks::spread(&spec(7), &uneven)), [2, 2, 3]);
    assert_eq!(counts(&racks::spread(&spec(8), &uneven)), [2, 3, 3]);
}

#[test]
fn a_data_center_gets_the_nodes_that_its_copies_need_before_others_get_more() {
    let factors = json!([{"datacenter": "x", "factor": 3}, {"datacenter": "y", "factor": 4}]);
    let racks = json!([{"name": "a", "datacenter": "x"}, {"name": "b", "datacenter": "y"}]);
    let spec = cluster(json!({
        "nodes": 7, "replication": {"factors": factors}, "topology": {"racks": racks},
    }));
    let has = BTreeMap::from([("a".to_owned(), 5)]);
    let spread = racks::spread(&spec.spec, &has);
    assert_eq!(spread, BTreeMap::from([("a".to_owned(), 3), ("b".to_owned(), 4)]));
    assert_eq!(check(&spec.spec), []);
}

#[test]
fn a_rack_may_have_machines_and_disks_of_its_own() {
    let racks = |size: &str| {
        let storage = json!({"size": size, "storageClassName": "fast"});
        json!({"storage": {"storageClassName": "slow"}, "topology": {"racks": [
            {"name": "a"},
            {"name": "b", "weight": 300, "resources": {"requests": {"cpu": "4"}}, "storage": storage},
        ]}})
    };
    let cluster = cluster(racks("60Gi"));
    let sets = |live: &BTreeMap<ObjectName, Value>| -> Vec<Value> {
        let all = rendered(&cluster, live).into_iter();
        all.filter(|object| object["kind"] == "StatefulSet").collect()
    };
    let made = sets(&BTreeMap::new());
    let [a, b] = &made[..] else { panic!("{made:?}") };
    let claim = |set: &Value| {
        let claim = &set["spec"]["volumeClaimTemplates"][0]["spec"];
        (claim["resources"]["requests"]["storage"].clone(), claim["storageClassName"].clone())
    };
    let node = |set: &Value| set["spec"]["template"]["spec"]["containers"][0].clone();
    let weight = |set: &Value| {
        let all = node(set)["env"].as_array().cloned().unwrap_or_default();
        all.into_iter().find(|it| it["name"] == racks::WEIGHT).map(|it| it["value"].clone())
    };
    assert_eq!((claim(a), weight(a)), ((json!("20Gi"), json!("slow")), None));
    assert_eq!((claim(b), weight(b)), ((json!("60Gi"), json!("fast")), Some(json!("300"))));
    assert_eq!(node(a)["resources"]["requests"]["cpu"], "250m");
    assert_eq!(node(b)["resources"]["requests"]["cpu"], "4");
    // A set keeps its template of claims, whatever becomes of the rack in the spec.
    let live = made.iter().map(|set| (ObjectName::of(set), set.clone())).collect();
    assert_eq!(claim(&sets(&live)[1]), claim(b));
}

#[test]
fn a_rack_is_known_from_its_stateful_set() {
    let racks = json!([
        {"name": "a", "zone": "z1", "datacenter": "dc1", "nodeSelector": {"disk": "ssd"}},
        {"name": "b", "weight": 50, "resources": {"limits": {"memory": "4Gi"}}},
    ]);
    let cluster = cluster(json!({"topology": {"racks": racks}}));
    let sets = rendered(&cluster, &BTreeMap::new()).into_iter();
    let sets = sets.filter(|object| object["kind"] == "StatefulSet");
    let known: Vec<Rack> =
        sets.filter_map(|set| racks::rendered(&set, &cluster.spec.resources)).collect();
    assert_eq!(known, cluster.spec.topology.racks);
}

#[test]
fn only_what_a_person_asked_for_changes_the_inputs() {
    let of = |spec: Value| {
        let cluster = cluster(spec);
        inputs(&cluster.spec, &racks::of(&cluster.spec)[0])
    };
    let base = of(json!({}));
    for change in [
        json!({"image": "kvasir:2"}),
        json!({"config": {"gossip": {"fanout": 3}}}),
        json!({"resources": {"limits": {"memory": "2Gi"}}}),
        json!({"podTemplate": {"metadata": {"annotations": {"x": "y"}}}}),
        json!({"terminationGracePeriodSeconds": 90}),
        json!({"fixedUser": false}),
        json!({"objectMetadata": {"labels": {"team": "x"}}}),
        json!({"serviceAccountName": "mine"}),
        json!({"tls": {"secretName": "a"}}),
        json!({"access": {"secretName": "a"}}),
        json!({"topology": {"racks": [{"name": "default", "resources": {"limits": {"memory": "2Gi"}}}]}}),
    ] {
        assert_ne!(of(change.clone()), base, "{change}");
    }
    for change in [
        json!({"nodes": 5}),
        json!({"paused": true}),
        json!({"storage": {"size": "30Gi"}}),
        json!({"repair": {"replaceAfterSeconds": 600}}),
        json!({"topology": {"racks": [{"name": "default", "storage": {"size": "30Gi"}}]}}),
        json!({"monitoring": {"podMonitor": true}}),
        json!({"clientService": {"type": "NodePort"}}),
        json!({"networkPolicy": {"clients": [{"podSelector": {}}]}}),
    ] {
        assert_eq!(of(change.clone()), base, "{change}");
    }
}

/// `first-operator.json` is what the operator of 62e11f3 left on Kubernetes 1.36: the spec as it was stored, and of each
/// StatefulSet what decides about a restart and what can never change.
#[test]
fn a_cluster_of_the_first_operator_is_taken_over_without_a_restart() {
    let old: Value = serde_json::from_str(include_str!("first-operator.json")).unwrap();
    let cluster = cluster(old["spec"].clone());
    let made = rendered(&cluster, &BTreeMap::new());
    let sets = old["sets"].as_array().unwrap();
    assert_eq!(sets.len(), 2);
    for set in sets {
        let name = ObjectName::of(&json!({"kind": "StatefulSet", "metadata": set["metadata"]}));
        let now = made.iter().find(|object| ObjectName::of(object) == name).unwrap();
        let inputs = &now["spec"]["template"]["metadata"]["annotations"][names::INPUTS];
        assert_eq!(*inputs, set["inputs"], "{} restarts its pods", name.name);
        for field in ["selector", "serviceName", "podManagementPolicy"] {
            assert_eq!(now["spec"][field], set["spec"][field], "{field} of {}", name.name);
        }
        let [claim, old_claim] = [now, set].map(|set| &set["spec"]["volumeClaimTemplates"][0]);
        assert_eq!(claim["metadata"], old_claim["metadata"]);
        assert_eq!(claim["spec"]["resources"], old_claim["spec"]["resources"]);
        assert_eq!(claim["spec"]["accessModes"], old_claim["spec"]["accessModes"]);
    }
}

#[test]
fn the_configuration_is_named_by_its_contents() {
    let plain = cluster(json!({}));
    let other = cluster(json!({"config": {"gossip": {"fanout": 3}}}));
    assert_ne!(config_map_name(&plain), config_map_name(&other));
    let map = one(&other, "ConfigMap");
    assert_eq!(map["data"][config::FILE], "gossip:\n  fanout: 3\n");
    assert_eq!(one(&plain, "ConfigMap")["data"][config::FILE], "{}\n");
    let set = one(&other, "StatefulSet");
    let volumes = &set["spec"]["template"]["spec"]["volumes"];
    assert_eq!(volumes[0]["configMap"]["name"], map["metadata"]["name"]);
}

#[test]
fn a_stateful_set_keeps_the_claim_template_it_was_made_with() {
    let small = one(&cluster(json!({})), "StatefulSet");
    let live = BTreeMap::from([(ObjectName::of(&small), small.clone())]);
    let grown = rendered(&cluster(json!({"storage": {"size": "40Gi"}})), &live);
    let grown = grown.iter().find(|object| object["kind"] == "StatefulSet").unwrap();
    let size = "/spec/volumeClaimTemplates/0/spec/resources/requests/storage";
    assert_eq!(grown.pointer(size), Some(&json!("20Gi")));
}

#[test]
fn objects_that_are_not_wanted_are_not_rendered() {
    let single = json!({
        "nodes": 1, "networkPolicy": {"enabled": false},
        "replication": {"factors": [{"datacenter": "dc1", "factor": 1}]},
    });
    let cluster = cluster(single);
    for kind in ["NetworkPolicy", "PodDisruptionBudget", "PodMonitor"] {
        assert_eq!(one(&cluster, kind), Value::Null, "{kind}");
    }
}

#[test]
fn the_policy_covers_every_port_of_the_pods() {
    let cluster = cluster(json!({}));
    let set = one(&cluster, "StatefulSet");
    let policy = one(&cluster, "NetworkPolicy");
    let mut ports: Vec<&Value> = policy["spec"]["ingress"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|rule| rule["ports"].as_array().unwrap())
        .map(|port| &port["port"])
        .collect();
    let pod = &set["spec"]["template"]["spec"]["containers"][0]["ports"];
    for port in pod.as_array().unwrap() {
        let at = ports.iter().position(|there| **there == port["containerPort"]).unwrap();
        ports.remove(at);
    }
    assert!(ports.is_empty(), "{ports:?}");
}

#[test]
fn the_network_policy_lets_in_whom_the_spec_names() {
    let from = |spec: Value| {
        let rules = one(&cluster(spec), "NetworkPolicy")["spec"]["ingress"].clone();
        (rules[0].get("from").cloned(), rules[2]["from"].as_array().unwrap().clone())
    };
    let (clients, admin) = from(json!({}));
    assert_eq!((clients, admin.len()), (None, 1), "everyone, and the operator alone");
    let everywhere = json!({"namespaceSelector": {}});
    let (_, admin) = from(json!({"monitoring": {"podMonitor": true}}));
    assert_eq!(admin[1..], [everywhere]);
    let web = json!([{"podSelector": {"matchLabels": {"app": "web"}}}]);
    let prometheus = json!([{"namespaceSelector": {"matchLabels": {"name": "monitoring"}}}]);
    let (clients, admin) = from(json!({
        "monitoring": {"podMonitor": true},
        "networkPolicy": {"clients": web, "metrics": prometheus},
    }));
    let backups = json!({"podSelector": {"matchLabels": {names::JOB_OF: "demo"}}});
    assert_eq!((clients, &admin[1]), (Some(json!([web[0], backups, admin[0]])), &prometheus[0]));
    assert_eq!(admin.len(), 2);
}

#[test]
fn labels_and_annotations_of_the_spec_are_on_every_object_and_on_the_pods() {
    let given = json!({"labels": {"team": "x"}, "annotations": {"cost": "7"}});
    let cluster = cluster(json!({"objectMetadata": given, "monitoring": {"podMonitor": true}}));
    let mut all = rendered(&cluster, &BTreeMap::new());
    all.push(token_secret(&cluster));
    let set = all.iter().find(|object| object["kind"] == "StatefulSet").unwrap();
    all.push(set["spec"]["template"].clone());
    for object in &all {
        let metadata = &object["metadata"];
        assert_eq!(
            (&metadata["labels"]["team"], &metadata["annotations"]["cost"]),
            (&json!("x"), &json!("7"))
        );
        assert_eq!(metadata["labels"][names::CLUSTER], "demo");
    }
}

/// The Service of the clients.
fn client_service(cluster: &KVCluster) -> Value {
    let mut all = rendered(cluster, &BTreeMap::new()).into_iter();
    all.find(|object| object["metadata"]["name"] == "demo" && object["kind"] == "Service").unwrap()
}

#[test]
fn the_service_of_the_clients_is_as_the_spec_says() {
    let service = |spec: Value| client_service(&cluster(json!({"clientService": spec})));
    assert_eq!(service(json!({}))["spec"]["type"], "ClusterIP");
    let balanced = service(json!({
        "type": "LoadBalancer", "annotations": {"internal": "true"},
        "loadBalancerClass": "a/b", "loadBalancerSourceRanges": ["10.0.0.0/8"],
    }));
    assert_eq!(balanced["metadata"]["annotations"]["internal"], "true");
    let spec = &balanced["spec"];
    assert_eq!(
        (&spec["type"], &spec["loadBalancerClass"]),
        (&json!("LoadBalancer"), &json!("a/b"))
    );
    assert_eq!(spec["loadBalancerSourceRanges"], json!(["10.0.0.0/8"]));
    let inside = service(json!({"loadBalancerClass": "a/b"}));
    assert!(inside["spec"].get("loadBalancerClass").is_none(), "only load balancers may have one");
}

#[test]
fn pods_may_have_an_account_that_is_there() {
    let cluster = cluster(json!({"serviceAccountName": "mine"}));
    assert_eq!(one(&cluster, "ServiceAccount"), Value::Null);
    let set = one(&cluster, "StatefulSet");
    let pod = &set["spec"]["template"]["spec"];
    assert_eq!(
        (&pod["serviceAccountName"], &pod["automountServiceAccountToken"]),
        (&json!("mine"), &json!(false))
    );
}

#[test]
fn certificates_and_users_come_from_secrets_and_not_from_the_settings() {
    let spec = json!({"tls": {"secretName": "certs"}, "access": {"secretName": "users"}});
    let set = one(&cluster(spec.clone()), "StatefulSet");
    let pod = &set["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    let of = |list: &Value, name: &str| {
        list.as_array().unwrap().iter().find(|entry| entry["name"] == name).cloned().unwrap()
    };
    for (volume, secret, variable, value, place) in [
        ("kvasir-tls", "certs", "KVASIR_TLS__DIR", "/etc/kvasir/tls", "/etc/kvasir/tls"),
        (
            "kvasir-access",
            "demo-generated-access",
            "KVASIR_ACCESS__FILE",
            "/etc/kvasir/access/access.yaml",
            "/etc/kvasir/access",
        ),
    ] {
        assert_eq!(of(&pod["volumes"], volume)["secret"]["secretName"], secret);
        assert_eq!(of(&container["env"], variable)["value"], value);
        assert_eq!(of(&container["volumeMounts"], volume)["mountPath"], place);
    }
    let settings = json!({"tls": {"dir": "/x"}, "access": {"file": "/y"}});
    let mut both = spec;
    both["config"] = settings.clone();
    let refused = check(&cluster(both).spec);
    let named = ["tls.dir", "access.file"].map(|name| Invalid::ReservedSetting(name.to_owned()));
    assert!(named.iter().all(|one| refused.contains(one)), "{refused:?}");
    assert_eq!(check(&cluster(json!({"config": settings})).spec), [], "whoever mounts them alone");
}

#[test]
fn rules_for_prometheus_go_into_the_pod_monitor() {
    let drop = json!([{"action": "drop", "sourceLabels": ["__name__"], "regex": "process_.*"}]);
    let monitoring = json!({"podMonitor": true, "metricRelabelings": drop});
    let monitor = one(&cluster(json!({"monitoring": monitoring})), "PodMonitor");
    let endpoint = &monitor["spec"]["podMetricsEndpoints"][0];
    assert_eq!((&endpoint["metricRelabelings"], endpoint.get("relabelings")), (&drop, None));
}

#[test]
fn a_pod_template_is_laid_over_by_name() {
    let over = json!({
        "metadata": {"labels": {"team": "x"}},
        "spec": {
            "tolerations": [{"key": "k", "operator": "Exists"}],
            "containers": [
                {"name": "kvasir", "env": [{"name": "TZ", "value": "UTC"}]},
                {"name": "side", "image": "side:1"},
            ],
        },
    });
    let cluster = cluster(json!({"podTemplate": over}));
    assert_eq!(check(&cluster.spec), []);
    let template = &one(&cluster, "StatefulSet")["spec"]["template"];
    assert_eq!(template["metadata"]["labels"]["team"], "x");
    assert_eq!(template["metadata"]["labels"][names::CLUSTER], "demo");
    assert_eq!(template["spec"]["tolerations"][0]["key"], "k");
    let containers = template["spec"]["containers"].as_array().unwrap();
    assert_eq!(
        (&containers[0]["image"], &containers[1]["image"]),
        (&json!("kvasir:1"), &json!("side:1"))
    );
    let env = containers[0]["env"].as_array().unwrap();
    assert!(env.iter().any(|v| v["name"] == "TZ") && env.iter().any(|v| v["name"] == "POD_NAME"));
}

#[test]
fn what_the_operator_needs_cannot_be_replaced() {
    for (template, part) in [
        (json!({"status": {}}), "status"),
        (json!({"metadata": {"name": "x"}}), "metadata.name"),
        (
            json!({"metadata": {"labels": {"kvasir.dev/rack": "x"}}}),
            "metadata.labels[kvasir.dev/rack]",
        ),
        (json!({"spec": {"hostNetwork": true}}), "spec.hostNetwork"),
        (json!({"spec": {"volumes": [{"name": "data"}]}}), "spec.volumes[data]"),
        (
            json!({"spec": {"containers": [{"name": "kvasir", "image": "x"}]}}),
            "spec.containers[kvasir].image",
        ),
        (
            json!({"spec": {"containers": [{"name": "kvasir", "env": [{"name": "KVASIR_NODE__RACK"}]}]}}),
            "spec.containers[kvasir].env[KVASIR_NODE__RACK]",
        ),
    ] {
        let found = check(&cluster(json!({"podTemplate": template.clone()})).spec);
        assert_eq!(found.len(), 1, "{template}");
        assert!(
            found[0].to_string().starts_with(&format!("spec.podTemplate.{part} ")),
            "{found:?}"
        );
    }
}

#[test]
fn labels_by_which_objects_are_known_cannot_be_replaced() {
    let given = json!({"labels": {"kvasir.dev/cluster": "x", "team": "x"}});
    let found = check(&cluster(json!({"objectMetadata": given})).spec);
    let reserved = "objectMetadata.labels[kvasir.dev/cluster]".to_owned();
    assert_eq!(found, [Invalid::ReservedMetadata(reserved)]);
}

#[test]
fn a_data_center_needs_as_many_nodes_as_copies() {
    let spec = cluster(json!({
        "nodes": 4,
        "replication": {"factors": [{"datacenter": "a", "factor": 3}, {"datacenter": "b", "factor": 1}]},
        "topology": {"racks": [{"name": "a", "datacenter": "a"}, {"name": "b", "datacenter": "b"}]},
    }));
    let found = check(&spec.spec);
    let short = Invalid::TooFewNodes { datacenter: "a".to_owned(), nodes: 2, factor: 3 };
    assert_eq!(found, [short]);
}

/// What the API server makes of an object: defaults in it, another manager's fields, amounts in
/// their canonical form, empty values dropped.
fn as_stored(mut object: Value) -> Value {
    object["metadata"]["uid"] = json!("x");
    object["metadata"]["annotations"]["other.dev/a"] = json!("b");
    object["status"] = json!({"replicas": 3});
    let pod = &mut object["spec"]["template"]["spec"];
    pod["dnsPolicy"] = json!("ClusterFirst");
    pod.as_object_mut().unwrap().remove("imagePullSecrets");
    let container = &mut pod["containers"][0];
    container["terminationMessagePath"] = json!("/dev/termination-log");
    container["readinessProbe"]["successThreshold"] = json!(1);
    container["resources"]["limits"]["memory"] = json!("1024Mi");
    for variable in container["env"].as_array_mut().unwrap() {
        if variable["value"] == "" {
            variable.as_object_mut().unwrap().remove("value");
        }
    }
    object
}

#[test]
fn defaults_of_the_server_are_no_difference_and_edits_are() {
    let set = one(&cluster(json!({})), "StatefulSet");
    let live = as_stored(set.clone());
    assert!(!differs(&live, &set));
    let edits: [(&str, Value); 5] = [
        ("/spec/replicas", json!(4)),
        ("/spec/template/spec/containers/0/image", json!("other")),
        ("/spec/template/spec/containers/0/env/2/value", json!("elsewhere")),
        ("/spec/updateStrategy/type", json!("RollingUpdate")),
        ("/metadata/labels/kvasir.dev~1cluster", json!("x")),
    ];
    for (place, value) in edits {
        let mut edited = live.clone();
        *edited.pointer_mut(place).unwrap_or_else(|| panic!("{place}")) = value;
        assert!(differs(&edited, &set), "{place}");
    }
    let mut removed = live.clone();
    removed["spec"]["template"]["spec"]["containers"][0]["env"].as_array_mut().unwrap().pop();
    assert!(differs(&removed, &set));
    let mut older = live;
    older["metadata"]["annotations"][names::RENDERED] = json!("0123456789abcdef");
    assert!(differs(&older, &set));
}

/// What the API server notes of an applied object: `selector`s are one field, lists have keys with the
/// defaults in them.
fn noted(mut object: Value) -> Value {
    fn fields(name: &str, value: &Value) -> Value {
        let mut below = serde_json::Map::new();
        match value {
            Value::Object(_) if ["selector", "labelSelector", "nodeSelector"].contains(&name) => {}
            Value::Object(all) => {
                for (name, value) in all {
                    below.insert(format!("f:{name}"), fields(name, value));
                }
            }
            Value::Array(items) if ["containers", "env", "ports", "volumes"].contains(&name) => {
                for item in items {
                    let key = match name {
                        "ports" => {
                            json!({"containerPort": item["containerPort"], "protocol": "TCP"})
                        }
                        _ => json!({"name": item["name"]}),
                    };
                    let mut item = fields("", item);
                    item["."] = json!({});
                    below.insert(format!("k:{key}"), item);
                }
            }
            _ => {}
        }
        Value::Object(below)
    }
    let mut mine = fields("", &object);
    mine.as_object_mut().unwrap().retain(|name, _| name != "f:apiVersion" && name != "f:kind");
    let metadata = mine["f:metadata"].as_object_mut().unwrap();
    metadata.retain(|name, _| name != "f:name" && name != "f:namespace");
    object["metadata"]["managedFields"] = json!([
        {"manager": "kubectl", "operation": "Update", "fieldsV1": {"f:spec": {}}},
        {"manager": names::MANAGER, "operation": "Apply", "fieldsV1": mine},
    ]);
    object
}

#[test]
fn what_the_server_writes_in_another_way_is_no_difference_while_it_is_ours() {
    let side = json!({
        "name": "side", "image": "side:1", "ports": [{"containerPort": 80}],
        "readinessProbe": {"httpGet": {"path": "/", "port": 80}, "initialDelaySeconds": 0},
    });
    let volume = json!({"name": "scratch", "emptyDir": {"sizeLimit": "1024Mi"}});
    let template = json!({"spec": {"containers": [side], "volumes": [volume]}});
    let set = one(&cluster(json!({"podTemplate": template})), "StatefulSet");
    let mut live = noted(as_stored(set.clone()));
    let pod = &mut live["spec"]["template"]["spec"];
    let probe = pod["containers"][1]["readinessProbe"].as_object_mut().unwrap();
    assert!(probe.remove("initialDelaySeconds").is_some());
    *pod.pointer_mut("/volumes/2/emptyDir/sizeLimit").unwrap() = json!("1Gi");
    assert!(!differs(&live, &set));
    // Somebody sets it to something else: then it is theirs.
    let ours = "/metadata/managedFields/1/fieldsV1/f:spec/f:template/f:spec/f:volumes";
    let volumes = live.pointer_mut(ours).unwrap();
    let scratch = volumes[r#"k:{"name":"scratch"}"#].as_object_mut().unwrap();
    assert!(scratch.remove("f:emptyDir").is_some());
    assert!(differs(&live, &set));
    let mut nobody = live;
    nobody["metadata"]["managedFields"] = json!([]);
    assert!(differs(&nobody, &set), "nothing tells that it is the same");
}

#[test]
fn amounts_compare_by_value() {
    assert_eq!(amount("1Gi"), amount("1024Mi"));
    assert_eq!(amount("0.5"), amount("500m"));
    assert_eq!(amount("1.5Gi"), amount("1536Mi"));
    assert_eq!(amount("1k"), amount("1000"));
    assert!(amount("2Gi") > amount("2G"));
    assert_eq!(amount("soon"), None);
    assert_eq!(amount(""), None);
}

#[test]
fn redis_clients_reach_the_nodes_once_there_are_users() {
    let spec = json!({"clientService": {"redis": true}, "access": {"secretName": "users"}});
    let with = cluster(spec);
    let names = |list: &Value| -> Vec<String> {
        let all = list.as_array().unwrap().iter();
        all.map(|port| port["name"].as_str().unwrap_or_default().to_owned()).collect()
    };
    let container = &one(&with, "StatefulSet")["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(names(&container["ports"]), ["http", "peer", "admin", "redis"]);
    let listens = json!({"name": "KVASIR_REDIS__LISTEN", "value": "[::]:6379"});
    assert!(container["env"].as_array().unwrap().contains(&listens));
    assert_eq!(names(&client_service(&with)["spec"]["ports"]), ["http", "redis"]);
    let policy = one(&with, "NetworkPolicy");
    assert_eq!(policy["spec"]["ingress"][0]["ports"][1]["port"], 6379);
    let without = cluster(json!({}));
    assert_eq!(names(&client_service(&without)["spec"]["ports"]), ["http"]);
}

#[test]
fn a_name_that_no_certificate_can_bear_is_refused_before_one_is_made() {
    let refused = |name: &str| check(&cluster(json!({"tls": {"extraNames": [name]}})).spec);
    for good in ["kv.example.org", "KV.Example.org", "10.9.8.7", "*.example.org", "fd00::7"] {
        assert_eq!(refused(good), [], "{good}");
    }
    for bad in ["https://kv.example.org", "kv.example.org:8098", "two words", "10.9.8"] {
        assert!(matches!(refused(bad)[..], [Invalid::BadName(_)]), "{bad}: {:?}", refused(bad));
    }
}
