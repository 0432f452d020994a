//! Tests rendering, spec validation and drift detection.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::check::{SpecError, check};
use super::compare::{differs, parse_quantity};
use super::overlay::overlay;
use super::*;

fn cluster(spec: Value) -> KVCluster {
    let mut merged = json!({
        "nodes": 3, "clusterName": "demo", "image": "kvasir:1", "storage": {"size": "20Gi"},
    });
    overlay(&mut merged, &spec);
    serde_json::from_value(json!({
        "apiVersion": "kvasir.dev/v1alpha1", "kind": "KVCluster",
        "metadata": {"name": "demo", "namespace": "prod", "uid": "u-1"}, "spec": merged,
    }))
    .expect("the spec has the right types")
}

fn rendered(cluster: &KVCluster, live: &BTreeMap<ObjectName, Value>) -> Vec<Value> {
    let counts = racks::spread(&cluster.spec, &BTreeMap::new());
    let racks = racks::from_spec(&cluster.spec).into_iter();
    let racks: Vec<(Rack, i32)> = racks.map(|rack| (rack.clone(), counts[&rack.name])).collect();
    let env = OperatorEnv { operator_namespace: "ops".to_owned() };
    objects(Desired {
        cluster,
        racks: &racks,
        templates: &BTreeMap::new(),
        budget: Budget { max_unavailable: 1, ..Budget::default() },
        live,
        authorities: None,
        env: &env,
        client_datacenter: None,
    })
}

fn render_kind(cluster: &KVCluster, kind: &str) -> Value {
    let all = rendered(cluster, &BTreeMap::new());
    let mut of_kind = all.into_iter().filter(|object| object["kind"] == kind);
    of_kind.next().unwrap_or(Value::Null)
}

#[test]
fn objects_have_owner_labels_hash_and_known_kind() {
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
fn pods_meet_the_restricted_security_profile() {
    let set = render_kind(&cluster(json!({})), "StatefulSet");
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
fn fixed_user_false_omits_user_and_group() {
    let context = |spec: Value| {
        let set = render_kind(&cluster(spec), "StatefulSet");
        set["spec"]["template"]["spec"]["securityContext"].clone()
    };
    let (fixed, free) = (context(json!({})), context(json!({"fixedUser": false})));
    for field in ["runAsUser", "runAsGroup", "fsGroup"] {
        assert_eq!((&fixed[field], free.get(field)), (&json!(65532), None), "{field}");
    }
    assert_eq!(free["runAsNonRoot"], true);
}

#[test]
fn environment_settings_are_reserved_in_config() {
    let set = render_kind(&cluster(json!({})), "StatefulSet");
    let env = &set["spec"]["template"]["spec"]["containers"][0]["env"];
    for variable in env.as_array().unwrap() {
        let name = variable["name"].as_str().unwrap();
        // These configure the CLI, keep the node stopped, and tell a copy. They are not settings.
        let is_setting =
            |rest: &&str| !["TOKEN_FILE", "STOPPED_HOST", "INSTALLATION"].contains(rest);
        let Some(setting) = name.strip_prefix("KVASIR_").filter(is_setting) else {
            continue;
        };
        let setting = setting.replace("UNAUTHENTICATED", "ACCESS__UNAUTHENTICATED");
        let (section, key) = setting.split_once("__").unwrap();
        let (section, key) = (section.to_lowercase(), key.to_lowercase());
        let config = json!({"config": {section.as_str(): {key.as_str(): "x"}}});
        let reserved = SpecError::ReservedSetting(format!("{section}.{key}"));
        assert_eq!(check(&cluster(config).spec), [reserved]);
    }
    let find = |name: &str| {
        let found = env.as_array().unwrap().iter().find(|v| v["name"] == name);
        found.unwrap_or_else(|| panic!("{name} is not set"))["value"].clone()
    };
    assert_eq!(find("KVASIR_NODE__ADVERTISE"), "$(POD_NAME).demo-peers.prod.svc");
    assert_eq!(find("KVASIR_HTTP__LISTEN"), "[::]:8098", "listens on IPv6 and IPv4");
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
fn anti_affinity_prefers_separating_pods_within_a_datacenter() {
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
    let set = render_kind(&shared, "StatefulSet");
    let pod = &set["spec"]["template"];
    let rule = &pod["spec"]["affinity"]["podAntiAffinity"];
    let terms = &rule["preferredDuringSchedulingIgnoredDuringExecution"];
    let near = &terms[0]["podAffinityTerm"]["labelSelector"]["matchLabels"];
    assert_eq!(near[names::DATACENTER], pod["metadata"]["labels"][names::DATACENTER]);
    assert_eq!(near[names::DATACENTER], "east");
    let all = &terms[1]["podAffinityTerm"]["labelSelector"]["matchLabels"];
    assert_eq!(*all, json!(names::selector(&shared)));
    assert!(terms[0]["weight"].as_i64() > terms[1]["weight"].as_i64(), "{terms}");
    let exclusive = render_kind(&cluster(json!({})), "StatefulSet");
    let rule = &exclusive["spec"]["template"]["spec"]["affinity"]["podAntiAffinity"];
    assert!(rule["requiredDuringSchedulingIgnoredDuringExecution"].is_array(), "{rule}");
}

#[test]
fn spread_is_even_and_avoids_moving_nodes() {
    let racks = json!([{"name": "a"}, {"name": "b"}, {"name": "c"}]);
    let spec = |nodes: i32| cluster(json!({"nodes": nodes, "topology": {"racks": racks}})).spec;
    let counts = |spread: &BTreeMap<String, i32>| spread.values().copied().collect::<Vec<i32>>();
    let mut current = racks::spread(&spec(3), &BTreeMap::new());
    assert_eq!(counts(&current), [1, 1, 1]);
    for (nodes, expected) in [(4, [2, 1, 1]), (5, [2, 2, 1]), (8, [3, 3, 2]), (7, [3, 2, 2])] {
        current = racks::spread(&spec(nodes), &current);
        assert_eq!(counts(&current), expected);
    }
    let uneven = BTreeMap::from([("b".to_owned(), 3), ("c".to_owned(), 4)]);
    assert_eq!(counts(&racks::spread(&spec(6), &uneven)), [2, 2, 2]);
    assert_eq!(counts(&racks::spread(&spec(7), &uneven)), [2, 2, 3]);
    assert_eq!(counts(&racks::spread(&spec(8), &uneven)), [2, 3, 3]);
}

#[test]
fn spread_satisfies_replication_factors_first() {
    let factors = json!([{"datacenter": "x", "factor": 3}, {"datacenter": "y", "factor": 4}]);
    let racks = json!([{"name": "a", "datacenter": "x"}, {"name": "b", "datacenter": "y"}]);
    let spec = cluster(json!({
        "nodes": 7, "replication": {"factors": factors}, "topology": {"racks": racks},
    }));
    let current = BTreeMap::from([("a".to_owned(), 5)]);
    let spread = racks::spread(&spec.spec, &current);
    assert_eq!(spread, BTreeMap::from([("a".to_owned(), 3), ("b".to_owned(), 4)]));
    assert_eq!(check(&spec.spec), []);
}

#[test]
fn rack_overrides_resources_weight_and_storage() {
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
    let stateful_sets = sets(&BTreeMap::new());
    let [a, b] = &stateful_sets[..] else { panic!("{stateful_sets:?}") };
    let claim = |set: &Value| {
        let claim = &set["spec"]["volumeClaimTemplates"][0]["spec"];
        (claim["resources"]["requests"]["storage"].clone(), claim["storageClassName"].clone())
    };
    let node = |set: &Value| set["spec"]["template"]["spec"]["containers"][0].clone();
    let weight = |set: &Value| {
        let all = node(set)["env"].as_array().cloned().unwrap_or_default();
        all.into_iter()
            .find(|variable| variable["name"] == racks::WEIGHT)
            .map(|variable| variable["value"].clone())
    };
    assert_eq!((claim(a), weight(a)), ((json!("20Gi"), json!("slow")), None));
    assert_eq!((claim(b), weight(b)), ((json!("60Gi"), json!("fast")), Some(json!("300"))));
    assert_eq!(node(a)["resources"]["requests"]["cpu"], "250m");
    assert_eq!(node(b)["resources"]["requests"]["cpu"], "4");
    // A StatefulSet keeps its claim template regardless of changes to the rack.
    let live =
        stateful_sets.iter().map(|set| (ObjectName::from_object(set), set.clone())).collect();
    assert_eq!(claim(&sets(&live)[1]), claim(b));
}

#[test]
fn rack_is_reconstructed_from_its_stateful_set() {
    let racks = json!([
        {"name": "a", "zone": "z1", "datacenter": "dc1", "nodeSelector": {"disk": "ssd"}},
        {"name": "b", "weight": 50, "resources": {"limits": {"memory": "4Gi"}}},
    ]);
    let cluster = cluster(json!({"topology": {"racks": racks}}));
    let sets = rendered(&cluster, &BTreeMap::new()).into_iter();
    let sets = sets.filter(|object| object["kind"] == "StatefulSet");
    let known: Vec<Rack> =
        sets.filter_map(|set| racks::from_stateful_set(&set, &cluster.spec.resources)).collect();
    assert_eq!(known, cluster.spec.topology.racks);
}

#[test]
fn inputs_hash_covers_only_fields_that_affect_pods() {
    let inputs_hash = |spec: Value| {
        let cluster = cluster(spec);
        inputs(&cluster.spec, &racks::from_spec(&cluster.spec)[0])
    };
    let base = inputs_hash(json!({}));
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
        assert_ne!(inputs_hash(change.clone()), base, "{change}");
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
        assert_eq!(inputs_hash(change.clone()), base, "{change}");
    }
}

/// `first-operator.json` holds the objects that the operator of commit 62e11f3 created on
/// Kubernetes 1.36: the stored spec and, for each StatefulSet, the immutable fields and those that
/// trigger a restart.
#[test]
fn upgrade_from_first_operator_restarts_no_pods() {
    let old: Value = serde_json::from_str(include_str!("first-operator.json")).unwrap();
    let cluster = cluster(old["spec"].clone());
    let stateful_sets = rendered(&cluster, &BTreeMap::new());
    let sets = old["sets"].as_array().unwrap();
    assert_eq!(sets.len(), 2);
    for set in sets {
        let name =
            ObjectName::from_object(&json!({"kind": "StatefulSet", "metadata": set["metadata"]}));
        let current =
            stateful_sets.iter().find(|object| ObjectName::from_object(object) == name).unwrap();
        let inputs = &current["spec"]["template"]["metadata"]["annotations"][names::INPUTS];
        assert_eq!(*inputs, set["inputs"], "{} restarts its pods", name.name);
        for field in ["selector", "serviceName", "podManagementPolicy"] {
            assert_eq!(current["spec"][field], set["spec"][field], "{field} of {}", name.name);
        }
        let [claim, old_claim] = [current, set].map(|set| &set["spec"]["volumeClaimTemplates"][0]);
        assert_eq!(claim["metadata"], old_claim["metadata"]);
        assert_eq!(claim["spec"]["resources"], old_claim["spec"]["resources"]);
        assert_eq!(claim["spec"]["accessModes"], old_claim["spec"]["accessModes"]);
    }
}

#[test]
fn config_map_name_depends_on_its_contents() {
    let plain = cluster(json!({}));
    let other = cluster(json!({"config": {"gossip": {"fanout": 3}}}));
    assert_ne!(config_map_name(&plain), config_map_name(&other));
    let map = render_kind(&other, "ConfigMap");
    assert_eq!(map["data"][config::FILE], "gossip:\n  fanout: 3\n");
    assert_eq!(render_kind(&plain, "ConfigMap")["data"][config::FILE], "{}\n");
    let set = render_kind(&other, "StatefulSet");
    let volumes = &set["spec"]["template"]["spec"]["volumes"];
    assert_eq!(volumes[0]["configMap"]["name"], map["metadata"]["name"]);
}

#[test]
fn stateful_set_keeps_its_original_claim_template() {
    let small = render_kind(&cluster(json!({})), "StatefulSet");
    let live = BTreeMap::from([(ObjectName::from_object(&small), small.clone())]);
    let grown = rendered(&cluster(json!({"storage": {"size": "40Gi"}})), &live);
    let grown = grown.iter().find(|object| object["kind"] == "StatefulSet").unwrap();
    let size = "/spec/volumeClaimTemplates/0/spec/resources/requests/storage";
    assert_eq!(grown.pointer(size), Some(&json!("20Gi")));
}

#[test]
fn disabled_objects_are_not_rendered() {
    let single = json!({
        "nodes": 1, "networkPolicy": {"enabled": false},
        "replication": {"factors": [{"datacenter": "dc1", "factor": 1}]},
    });
    let cluster = cluster(single);
    for kind in ["NetworkPolicy", "PodDisruptionBudget", "PodMonitor"] {
        assert_eq!(render_kind(&cluster, kind), Value::Null, "{kind}");
    }
}

#[test]
fn network_policy_covers_every_pod_port() {
    let cluster = cluster(json!({}));
    let set = render_kind(&cluster, "StatefulSet");
    let policy = render_kind(&cluster, "NetworkPolicy");
    let mut ports: Vec<&Value> = policy["spec"]["ingress"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|rule| rule["ports"].as_array().unwrap())
        .map(|port| &port["port"])
        .collect();
    let pod = &set["spec"]["template"]["spec"]["containers"][0]["ports"];
    // The admin port has two rules: one for the nodes, and one for the operator.
    let admin = json!({"containerPort": names::ADMIN});
    for port in pod.as_array().unwrap().iter().chain([&admin]) {
        let at = ports.iter().position(|allowed| **allowed == port["containerPort"]).unwrap();
        ports.remove(at);
    }
    assert!(ports.is_empty(), "{ports:?}");
}

#[test]
fn network_policy_lets_nodes_reach_admin_ports() {
    let cluster = cluster(json!({}));
    let rule = &render_kind(&cluster, "NetworkPolicy")["spec"]["ingress"][1];
    assert_eq!(rule["from"], json!([{"podSelector": {"matchLabels": names::selector(&cluster)}}]));
    assert_eq!(rule["ports"][1]["port"], names::ADMIN);
}

#[test]
fn network_policy_admits_istio_ambient_only_on_request() {
    let rules = |settings: Value| {
        let policy = render_kind(&cluster(json!({"networkPolicy": settings})), "NetworkPolicy");
        policy["spec"]["ingress"].as_array().unwrap().clone()
    };
    let ambient = rules(json!({"istioAmbient": true}));
    assert_eq!(ambient[..3], rules(json!({})));
    assert_eq!(ambient[3], json!({"ports": [{"port": 15008, "protocol": "TCP"}]}));
    assert_eq!(ambient[4]["from"][0]["ipBlock"]["cidr"], "169.254.7.127/32");
    assert_eq!(ambient[4]["ports"], ambient[2]["ports"]);
    let web = json!([{"podSelector": {"matchLabels": {"app": "web"}}}]);
    let restricted = rules(json!({"istioAmbient": true, "clients": web}));
    let admitted = restricted[..3].iter().flat_map(|rule| rule["from"].as_array().unwrap());
    assert_eq!(restricted[3]["from"], Value::from_iter(admitted.cloned()));
}

#[test]
fn network_policy_allows_the_configured_peers() {
    let from = |spec: Value| {
        let rules = render_kind(&cluster(spec), "NetworkPolicy")["spec"]["ingress"].clone();
        (rules[0].get("from").cloned(), rules[2]["from"].as_array().unwrap().clone())
    };
    let (clients, admin) = from(json!({}));
    assert_eq!(
        (clients, admin.len()),
        (None, 1),
        "any client, but only the operator on the admin port"
    );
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
fn object_metadata_reaches_all_objects_and_pods() {
    let metadata = json!({"labels": {"team": "x"}, "annotations": {"cost": "7"}});
    let cluster = cluster(json!({"objectMetadata": metadata, "monitoring": {"podMonitor": true}}));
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

fn client_service(cluster: &KVCluster) -> Value {
    let mut all = rendered(cluster, &BTreeMap::new()).into_iter();
    all.find(|object| object["metadata"]["name"] == "demo" && object["kind"] == "Service").unwrap()
}

#[test]
fn client_service_follows_the_spec() {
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
fn service_account_name_selects_an_existing_account() {
    let cluster = cluster(json!({"serviceAccountName": "mine"}));
    assert_eq!(render_kind(&cluster, "ServiceAccount"), Value::Null);
    let set = render_kind(&cluster, "StatefulSet");
    let pod = &set["spec"]["template"]["spec"];
    assert_eq!(
        (&pod["serviceAccountName"], &pod["automountServiceAccountToken"]),
        (&json!("mine"), &json!(false))
    );
}

#[test]
fn only_clusters_with_an_open_port_get_the_opt_out() {
    let variable = |spec: &Value, name: &str| {
        let set = render_kind(&cluster(spec.clone()), "StatefulSet");
        let all = set["spec"]["template"]["spec"]["containers"][0]["env"].as_array().unwrap();
        all.iter().find(|variable| variable["name"] == name).map(|found| found["value"].clone())
    };
    let own_secret = json!({"access": {}, "tls": {"secretName": "certs"}});
    for (spec, is_open) in [
        (json!({}), true),
        (json!({"tls": {}}), true),
        (json!({"access": {}}), true),
        (json!({"access": {}, "tls": {"peers": "Prefer"}}), true),
        (own_secret.clone(), true),
        (json!({"access": {}, "tls": {}}), false),
    ] {
        let expected = is_open.then(|| json!("true"));
        assert_eq!(variable(&spec, "KVASIR_UNAUTHENTICATED"), expected, "{spec}");
    }
    assert_eq!(variable(&own_secret, "KVASIR_TLS__PEERS"), Some(json!("prefer")));
    let chosen = json!({"tls": {"secretName": "certs"}, "config": {"tls": {"peers": "require"}}});
    assert_eq!(variable(&chosen, "KVASIR_TLS__PEERS"), None);
    let by_hand = cluster(json!({"config": {"access": {"unauthenticated": false}}}));
    assert_eq!(check(&by_hand.spec), [SpecError::ReservedSetting("access.unauthenticated".into())]);
    let redis = cluster(json!({"config": {"redis": {"listen": "0.0.0.0:6379"}}}));
    assert!(super::settings::error(&redis).unwrap().starts_with("spec.config.redis.listen"));
}

#[test]
fn tls_and_access_files_are_mounted_from_secrets() {
    let spec = json!({"tls": {"secretName": "certs"}, "access": {"secretName": "users"}});
    let set = render_kind(&cluster(spec.clone()), "StatefulSet");
    let pod = &set["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    let lookup = |list: &Value, name: &str| {
        list.as_array().unwrap().iter().find(|entry| entry["name"] == name).cloned().unwrap()
    };
    for (volume, secret, variable, value, path) in [
        ("kvasir-tls", "certs", "KVASIR_TLS__DIR", "/etc/kvasir/tls", "/etc/kvasir/tls"),
        (
            "kvasir-access",
            "demo-generated-access",
            "KVASIR_ACCESS__FILE",
            "/etc/kvasir/access/access.yaml",
            "/etc/kvasir/access",
        ),
    ] {
        assert_eq!(lookup(&pod["volumes"], volume)["secret"]["secretName"], secret);
        assert_eq!(lookup(&container["env"], variable)["value"], value);
        assert_eq!(lookup(&container["volumeMounts"], volume)["mountPath"], path);
    }
    let settings = json!({"tls": {"dir": "/x"}, "access": {"file": "/y"}});
    let mut both = spec;
    both["config"] = settings.clone();
    let errors = check(&cluster(both).spec);
    let named = ["tls.dir", "access.file"].map(|name| SpecError::ReservedSetting(name.to_owned()));
    assert!(named.iter().all(|error| errors.contains(error)), "{errors:?}");
    assert_eq!(
        check(&cluster(json!({"config": settings})).spec),
        [],
        "allowed if the user mounts the files"
    );
}

#[test]
fn pod_monitor_includes_relabeling_rules() {
    let drop = json!([{"action": "drop", "sourceLabels": ["__name__"], "regex": "process_.*"}]);
    let monitoring = json!({"podMonitor": true, "metricRelabelings": drop});
    let monitor = render_kind(&cluster(json!({"monitoring": monitoring})), "PodMonitor");
    let endpoint = &monitor["spec"]["podMetricsEndpoints"][0];
    assert_eq!((&endpoint["metricRelabelings"], endpoint.get("relabelings")), (&drop, None));
}

#[test]
fn pod_template_is_merged_by_name() {
    let overrides = json!({
        "metadata": {"labels": {"team": "x"}},
        "spec": {
            "tolerations": [{"key": "k", "operator": "Exists"}],
            "containers": [
                {"name": "kvasir", "env": [{"name": "TZ", "value": "UTC"}]},
                {"name": "side", "image": "side:1"},
            ],
        },
    });
    let cluster = cluster(json!({"podTemplate": overrides}));
    assert_eq!(check(&cluster.spec), []);
    let template = &render_kind(&cluster, "StatefulSet")["spec"]["template"];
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
fn pod_template_rejects_reserved_fields() {
    for (template, field) in [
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
            found[0].to_string().starts_with(&format!("spec.podTemplate.{field} ")),
            "{found:?}"
        );
    }
}

#[test]
fn object_metadata_rejects_reserved_labels() {
    let metadata = json!({"labels": {"kvasir.dev/cluster": "x", "team": "x"}});
    let found = check(&cluster(json!({"objectMetadata": metadata})).spec);
    let reserved = "objectMetadata.labels[kvasir.dev/cluster]".to_owned();
    assert_eq!(found, [SpecError::ReservedMetadata(reserved)]);
}

#[test]
fn datacenter_needs_as_many_nodes_as_replicas() {
    let spec = cluster(json!({
        "nodes": 4,
        "replication": {"factors": [{"datacenter": "a", "factor": 3}, {"datacenter": "b", "factor": 1}]},
        "topology": {"racks": [{"name": "a", "datacenter": "a"}, {"name": "b", "datacenter": "b"}]},
    }));
    let found = check(&spec.spec);
    let short = SpecError::TooFewNodes { datacenter: "a".to_owned(), nodes: 2, factor: 3 };
    assert_eq!(found, [short]);
}

/// Imitates how the API server stores an object: it adds defaults and another manager's fields,
/// normalizes quantities, and drops empty values.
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
fn drift_detection_ignores_defaults_but_finds_edits() {
    let set = render_kind(&cluster(json!({})), "StatefulSet");
    let live = as_stored(set.clone());
    assert!(!differs(&live, &set));
    let edits: [(&str, Value); 5] = [
        ("/spec/replicas", json!(4)),
        ("/spec/template/spec/containers/0/image", json!("other")),
        ("/spec/template/spec/containers/0/env/2/value", json!("elsewhere")),
        ("/spec/updateStrategy/type", json!("RollingUpdate")),
        ("/metadata/labels/kvasir.dev~1cluster", json!("x")),
    ];
    for (path, value) in edits {
        let mut edited = live.clone();
        *edited.pointer_mut(path).unwrap_or_else(|| panic!("{path}")) = value;
        assert!(differs(&edited, &set), "{path}");
    }
    let mut removed = live.clone();
    removed["spec"]["template"]["spec"]["containers"][0]["env"].as_array_mut().unwrap().pop();
    assert!(differs(&removed, &set));
    let mut older = live;
    older["metadata"]["annotations"][names::RENDERED] = json!("0123456789abcdef");
    assert!(differs(&older, &set));
}

/// Adds the `managedFields` that the API server records for an applied object. Selectors are
/// atomic, and list keys include defaulted fields.
fn with_managed_fields(mut object: Value) -> Value {
    fn fields(name: &str, value: &Value) -> Value {
        let mut children = serde_json::Map::new();
        match value {
            Value::Object(_) if ["selector", "labelSelector", "nodeSelector"].contains(&name) => {}
            Value::Object(all) => {
                for (name, value) in all {
                    children.insert(format!("f:{name}"), fields(name, value));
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
                    children.insert(format!("k:{key}"), item);
                }
            }
            _ => {}
        }
        Value::Object(children)
    }
    let mut owned_fields = fields("", &object);
    owned_fields
        .as_object_mut()
        .unwrap()
        .retain(|name, _| name != "f:apiVersion" && name != "f:kind");
    let metadata = owned_fields["f:metadata"].as_object_mut().unwrap();
    metadata.retain(|name, _| name != "f:name" && name != "f:namespace");
    object["metadata"]["managedFields"] = json!([
        {"manager": "kubectl", "operation": "Update", "fieldsV1": {"f:spec": {}}},
        {"manager": names::MANAGER, "operation": "Apply", "fieldsV1": owned_fields},
    ]);
    object
}

#[test]
fn drift_detection_ignores_normalized_owned_fields() {
    let side = json!({
        "name": "side", "image": "side:1", "ports": [{"containerPort": 80}],
        "readinessProbe": {"httpGet": {"path": "/", "port": 80}, "initialDelaySeconds": 0},
    });
    let volume = json!({"name": "scratch", "emptyDir": {"sizeLimit": "1024Mi"}});
    let template = json!({"spec": {"containers": [side], "volumes": [volume]}});
    let set = render_kind(&cluster(json!({"podTemplate": template})), "StatefulSet");
    let mut live = with_managed_fields(as_stored(set.clone()));
    let pod = &mut live["spec"]["template"]["spec"];
    let probe = pod["containers"][1]["readinessProbe"].as_object_mut().unwrap();
    assert!(probe.remove("initialDelaySeconds").is_some());
    *pod.pointer_mut("/volumes/2/emptyDir/sizeLimit").unwrap() = json!("1Gi");
    assert!(!differs(&live, &set));
    // Another manager changes the field and so takes ownership of it.
    let pointer = "/metadata/managedFields/1/fieldsV1/f:spec/f:template/f:spec/f:volumes";
    let volumes = live.pointer_mut(pointer).unwrap();
    let scratch = volumes[r#"k:{"name":"scratch"}"#].as_object_mut().unwrap();
    assert!(scratch.remove("f:emptyDir").is_some());
    assert!(differs(&live, &set));
    let mut unmanaged = live;
    unmanaged["metadata"]["managedFields"] = json!([]);
    assert!(differs(&unmanaged, &set), "without managedFields the values must match");
}

#[test]
fn quantities_compare_by_value() {
    assert_eq!(parse_quantity("1Gi"), parse_quantity("1024Mi"));
    assert_eq!(parse_quantity("0.5"), parse_quantity("500m"));
    assert_eq!(parse_quantity("1.5Gi"), parse_quantity("1536Mi"));
    assert_eq!(parse_quantity("1k"), parse_quantity("1000"));
    assert!(parse_quantity("2Gi") > parse_quantity("2G"));
    assert_eq!(parse_quantity("soon"), None);
    assert_eq!(parse_quantity(""), None);
}

#[test]
fn redis_port_is_exposed_when_enabled() {
    let spec = json!({"clientService": {"redis": true}, "access": {"secretName": "users"}});
    let with = cluster(spec);
    let names = |list: &Value| -> Vec<String> {
        let all = list.as_array().unwrap().iter();
        all.map(|port| port["name"].as_str().unwrap_or_default().to_owned()).collect()
    };
    let container = &render_kind(&with, "StatefulSet")["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(names(&container["ports"]), ["http", "peer", "admin", "redis"]);
    let listens = json!({"name": "KVASIR_REDIS__LISTEN", "value": "[::]:6379"});
    assert!(container["env"].as_array().unwrap().contains(&listens));
    assert_eq!(names(&client_service(&with)["spec"]["ports"]), ["http", "redis"]);
    let policy = render_kind(&with, "NetworkPolicy");
    assert_eq!(policy["spec"]["ingress"][0]["ports"][1]["port"], 6379);
    let without = cluster(json!({}));
    assert_eq!(names(&client_service(&without)["spec"]["ports"]), ["http"]);
}

#[test]
fn default_resources_give_way_and_others_stay() {
    let rendered = |resources: &Value| {
        let of_rack = json!({"topology": {"racks": [{"name": "a", "resources": resources}]}});
        let [all, rack] = [json!({"resources": resources}), of_rack].map(|spec| {
            let set = render_kind(&cluster(spec), "StatefulSet");
            set["spec"]["template"]["spec"]["containers"][0]["resources"].clone()
        });
        assert_eq!(all, rack);
        all
    };
    assert_eq!(
        rendered(&json!({"requests": {"cpu": 0.5, "memory": "2Gi"}})),
        json!({"requests": {"cpu": "0.5", "memory": "2Gi"}, "limits": {"memory": "2Gi"}})
    );
    assert_eq!(
        rendered(&json!({"limits": {"memory": "256Mi"}})),
        json!({"requests": {"cpu": "250m", "memory": "256Mi"}, "limits": {"memory": "256Mi"}})
    );
    // The first would restart running pods if it changed. The second is left to the API server.
    for (request, limit) in [("1024Mi", "1Gi"), ("4Gi", "2Gi")] {
        let given = json!({"requests": {"memory": request}, "limits": {"memory": limit}});
        assert_eq!(rendered(&given), given);
    }
}

#[test]
fn tls_extra_names_are_validated() {
    let errors = |name: &str| check(&cluster(json!({"tls": {"extraNames": [name]}})).spec);
    for good in ["kv.example.org", "KV.Example.org", "10.9.8.7", "*.example.org", "fd00::7"] {
        assert_eq!(errors(good), [], "{good}");
    }
    for bad in ["https://kv.example.org", "kv.example.org:8098", "two words", "10.9.8"] {
        assert!(matches!(errors(bad)[..], [SpecError::BadName(_)]), "{bad}: {:?}", errors(bad));
    }
}

#[test]
fn held_feature_level_reaches_the_nodes_by_a_rollout() {
    let template = |spec| render_kind(&cluster(spec), "StatefulSet")["spec"]["template"].clone();
    let (held, free) = (template(json!({"featureLevelMax": 8})), template(json!({})));
    let variable = json!({"name": "KVASIR_FEATURE_LEVEL_MAX", "value": "8"});
    assert!(held["spec"]["containers"][0]["env"].as_array().unwrap().contains(&variable));
    assert!(!free.to_string().contains("FEATURE_LEVEL"));
    assert_ne!(held["metadata"]["annotations"], free["metadata"]["annotations"]);
}
