//! The StatefulSet of a rack.
//!
//! It is `OnDelete` and `Parallel`: Kubernetes makes pods, the operator alone decides when one is
//! replaced, so a template that does not start never costs more than one pod. Claims are kept by
//! the StatefulSet in every case; the operator deletes them, by UID.

use serde_json::{Value, json};

use super::{add_metadata, config, hash, names, object, overlay, racks, volume_metadata};
use crate::crd::{KVCluster, Rack, USUAL_WEIGHT};

/// Where the volume is mounted.
const DATA_DIR: &str = "/var/lib/kvasir";
/// Where the configuration file is mounted.
const CONFIG_DIR: &str = "/etc/kvasir/config";
/// Where the admin token is mounted.
const ADMIN_DIR: &str = "/etc/kvasir/admin";
/// Where the certificates are mounted.
const TLS_DIR: &str = "/etc/kvasir/tls";
/// Where the access file is mounted.
const ACCESS_DIR: &str = "/etc/kvasir/access";
/// User and group of the node.
const USER: i64 = 65532;
/// Seconds between the end of a node's own grace and that of its pod.
const MARGIN: i64 = 4;
/// Seconds in which Services take note that a node stops, while it serves as before.
const NOTICE: i64 = 5;

/// Where other nodes reach a pod's node (`host:port`).
pub fn peer_address(cluster: &KVCluster, pod: &str) -> String {
    format!("{}:{}", names::pod_host(cluster, pod), names::PEER)
}

fn peers_domain(cluster: &KVCluster) -> String {
    let namespace = cluster.metadata.namespace.as_deref().unwrap_or("default");
    format!("{}.{namespace}.svc", names::peers(cluster))
}

/// The StatefulSet of a rack with this many pods. `live` is the one that is there: its claim
/// template of claims cannot be changed, so it is kept; volumes grow one by one.
pub fn stateful_set(
    cluster: &KVCluster,
    rack: &Rack,
    replicas: i32,
    live: Option<&Value>,
) -> Value {
    let selector = json!({names::CLUSTER: names::cluster(cluster), names::RACK: rack.name});
    let mut set = object(cluster, "apps/v1", "StatefulSet", &names::set(cluster, &rack.name));
    set["metadata"]["labels"][names::RACK] = json!(rack.name);
    set["spec"] = json!({
        "replicas": replicas,
        "serviceName": names::peers(cluster),
        "podManagementPolicy": "Parallel",
        "updateStrategy": {"type": "OnDelete"},
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"},
        "revisionHistoryLimit": 3,
        "selector": {"matchLabels": selector},
        "template": template(cluster, rack),
        "volumeClaimTemplates": [claim(cluster, rack, live)],
    });
    set
}

fn claim(cluster: &KVCluster, rack: &Rack, live: Option<&Value>) -> Value {
    let created_with = live.map(|set| &set["spec"]["volumeClaimTemplates"][0]["spec"]);
    let size = created_with
        .and_then(|spec| spec["resources"]["requests"]["storage"].as_str())
        .unwrap_or(&racks::volume_size(&cluster.spec, rack).0);
    let class = match created_with {
        Some(spec) => spec["storageClassName"].as_str(),
        None => racks::volume_class(&cluster.spec, rack).map(String::as_str),
    };
    let mut claim = json!({
        "metadata": {
            "name": names::DATA,
            "labels": {names::CLUSTER: names::cluster(cluster), names::RACK: rack.name},
        },
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": size}},
        },
    });
    // Provisioners and admission policies read these when a PVC is created.
    let first = live.map(|set| set["spec"]["volumeClaimTemplates"][0].clone());
    let added = first.unwrap_or_else(|| volume_metadata(cluster));
    for part in ["labels", "annotations"] {
        for (key, value) in added["metadata"][part].as_object().into_iter().flatten() {
            claim["metadata"][part][key] = value.clone();
        }
    }
    if let Some(class) = class {
        claim["spec"]["storageClassName"] = json!(class);
    }
    claim
}

fn template(cluster: &KVCluster, rack: &Rack) -> Value {
    let mut labels = names::labels(cluster);
    labels.insert(names::RACK.to_owned(), json!(rack.name));
    labels.insert(names::DATACENTER.to_owned(), json!(rack.datacenter));
    let mut template = json!({
        "metadata": {
            "labels": labels,
            "annotations": {names::INPUTS: hash::inputs(&cluster.spec, rack)},
        },
        "spec": pod(cluster, rack),
    });
    for (volume, secret, place, variable) in secured(cluster) {
        let pod = &mut template["spec"];
        let mount = json!({"name": volume, "mountPath": place, "readOnly": true});
        for (list, entry) in [
            ("/volumes", json!({"name": volume, "secret": {"secretName": secret}})),
            ("/containers/0/volumeMounts", mount),
            ("/containers/0/env", variable),
        ] {
            let list = pod.pointer_mut(list).and_then(Value::as_array_mut);
            list.into_iter().for_each(|list| list.push(entry.clone()));
        }
    }
    add_metadata(&mut template, &cluster.spec.object_metadata);
    overlay::overlay(&mut template, &Value::Object(cluster.spec.pod_template.clone()));
    template
}

/// What nodes take from Secrets besides the admin token: volume, Secret, folder, and the variable that names it.
fn secured(cluster: &KVCluster) -> Vec<(&str, String, &str, Value)> {
    let tls = cluster.spec.tls.as_ref().map(|tls| {
        let dir = json!({"name": "KVASIR_TLS__DIR", "value": TLS_DIR});
        let secret = tls.secret_name.clone().unwrap_or_else(|| names::certificates(cluster));
        (names::TLS, secret, TLS_DIR, dir)
    });
    let access = cluster.spec.access.as_ref().map(|_| {
        let file = format!("{ACCESS_DIR}/access.yaml");
        let file = json!({"name": "KVASIR_ACCESS__FILE", "value": file});
        (names::ACCESS, names::access(cluster), ACCESS_DIR, file)
    });
    tls.into_iter().chain(access).collect()
}

fn pod(cluster: &KVCluster, rack: &Rack) -> Value {
    let spec = &cluster.spec;
    let mut node_selector = json!(rack.node_selector);
    if !rack.zone.is_empty() {
        node_selector[racks::ZONE_LABEL] = json!(rack.zone);
    }
    json!({
        "serviceAccountName":
            spec.service_account_name.as_deref().unwrap_or(names::cluster(cluster)),
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": spec.termination_grace_period_seconds,
        "imagePullSecrets": spec.image_pull_secrets,
        "nodeSelector": node_selector,
        "affinity": affinity(cluster, rack),
        "topologySpreadConstraints": [{
            "maxSkew": 1,
            "topologyKey": racks::ZONE_LABEL,
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": names::selector(cluster)},
        }],
        "securityContext": security(spec.fixed_user),
        "containers": [container(cluster, rack)],
        "volumes": [
            {"name": "config", "configMap": {"name": config::name(cluster)}},
            {"name": "admin", "secret": {"secretName": names::token_secret(cluster)}},
        ],
    })
}

/// Who the node runs as. Platforms that give every namespace users of its own refuse a fixed one.
pub fn security(fixed_user: bool) -> Value {
    let mut context = json!({
        "runAsNonRoot": true,
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    for field in ["runAsUser", "runAsGroup", "fsGroup"].iter().filter(|_| fixed_user) {
        context[field] = json!(USER);
    }
    context
}

/// What a container may not do.
pub fn confined() -> Value {
    json!({
        "allowPrivilegeEscalation": false,
        "readOnlyRootFilesystem": true,
        "capabilities": {"drop": ["ALL"]},
    })
}

/// Two nodes never share a worker, unless the spec takes that. Then those of one data center keep apart first: each
/// of its copies needs a worker of its own, while copies of different data centers may share one.
fn affinity(cluster: &KVCluster, rack: &Rack) -> Value {
    let apart = |labels: Value| {
        json!({
            "topologyKey": "kubernetes.io/hostname",
            "labelSelector": {"matchLabels": labels},
        })
    };
    let all = json!(names::selector(cluster));
    let rule = if cluster.spec.topology.allow_multiple_nodes_per_worker {
        let mut near = all.clone();
        near[names::DATACENTER] = json!(rack.datacenter);
        json!({"preferredDuringSchedulingIgnoredDuringExecution": [
            {"weight": 100, "podAffinityTerm": apart(near)},
            {"weight": 50, "podAffinityTerm": apart(all)},
        ]})
    } else {
        json!({"requiredDuringSchedulingIgnoredDuringExecution": [apart(all)]})
    };
    json!({"podAntiAffinity": rule})
}

fn container(cluster: &KVCluster, rack: &Rack) -> Value {
    let spec = &cluster.spec;
    let probe = |path: &str, period: u32, failures: u32| {
        json!({
            "httpGet": {"path": path, "port": "admin"},
            "periodSeconds": period, "timeoutSeconds": 3, "failureThreshold": failures,
        })
    };
    let mut ports = vec![
        json!({"name": "http", "containerPort": names::HTTP, "protocol": "TCP"}),
        json!({"name": "peer", "containerPort": names::PEER, "protocol": "TCP"}),
        json!({"name": "admin", "containerPort": names::ADMIN, "protocol": "TCP"}),
    ];
    if spec.client_service.redis {
        ports.push(json!({"name": "redis", "containerPort": names::REDIS, "protocol": "TCP"}));
    }
    json!({
        "name": names::CONTAINER,
        "image": spec.image,
        "imagePullPolicy": spec.image_pull_policy,
        "args": ["serve", "--config", format!("{CONFIG_DIR}/{}", config::FILE)],
        "env": environment(cluster, rack),
        "ports": ports,
        // Recovery reads the log before the port opens: up to an hour of it.
        "startupProbe": probe("/startupz", 2, 1800),
        "livenessProbe": probe("/livez", 10, 6),
        "readinessProbe": probe("/readyz", 2, 2),
        "resources": racks::resources(spec, rack),
        "securityContext": confined(),
        "volumeMounts": [
            {"name": names::DATA, "mountPath": DATA_DIR},
            {"name": "config", "mountPath": CONFIG_DIR, "readOnly": true},
            {"name": "admin", "mountPath": ADMIN_DIR, "readOnly": true},
        ],
    })
}

/// What the operator sets itself; it wins over the file. `check` refuses the same settings there.
fn environment(cluster: &KVCluster, rack: &Rack) -> Value {
    let field = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let set = |name: &str, value: String| json!({"name": name, "value": value});
    // Also of IPv4: a cluster may have one family or both.
    let every = |port: u16| format!("[::]:{port}");
    let whole = (cluster.spec.termination_grace_period_seconds - MARGIN).max(1);
    let notice = NOTICE.min(whole / 3);
    let grace = whole - notice;
    let mut all = json!([
        field("POD_NAME", "metadata.name"),
        field("KVASIR_NODE__MACHINE", "spec.nodeName"),
        set("KVASIR_NODE__DATA_DIR", DATA_DIR.to_owned()),
        set("KVASIR_NODE__ADVERTISE", format!("$(POD_NAME).{}", peers_domain(cluster))),
        set("KVASIR_NODE__SEEDS", format!("{}:{}", peers_domain(cluster), names::PEER)),
        set("KVASIR_NODE__RACK", rack.name.clone()),
        set(racks::ZONE, rack.zone.clone()),
        set(racks::DATACENTER, rack.datacenter.clone()),
        set("KVASIR_NODE__DRAIN_DELAY", format!("{notice}s")),
        set("KVASIR_NODE__GRACE", format!("{grace}s")),
        set("KVASIR_HTTP__LISTEN", every(names::HTTP)),
        set("KVASIR_PEER__LISTEN", every(names::PEER)),
        set("KVASIR_ADMIN__LISTEN", every(names::ADMIN)),
        set("KVASIR_ADMIN__TOKEN_FILE", format!("{ADMIN_DIR}/{}", names::TOKEN)),
    ]);
    let weight = (rack.weight != USUAL_WEIGHT).then(|| set(racks::WEIGHT, rack.weight.to_string()));
    let redis = cluster.spec.client_service.redis;
    let redis = redis.then(|| set("KVASIR_REDIS__LISTEN", every(names::REDIS)));
    if let Some(all) = all.as_array_mut() {
        all.extend(weight.into_iter().chain(redis));
        all.extend(cli_defaults(cluster).into_iter().map(|(name, value)| set(name, value)));
    }
    all
}

/// Lets `kubectl exec POD -- kvasir ...` work without options.
fn cli_defaults(cluster: &KVCluster) -> Vec<(&'static str, String)> {
    let mut all = vec![("KVASIR_TOKEN_FILE", format!("{ADMIN_DIR}/{}", names::TOKEN))];
    if cluster.spec.tls.is_some() {
        all.push(("KVASIR_CA", format!("{TLS_DIR}/{}", super::AUTHORITIES)));
        // Both, because the TLS level changes without a restart.
        all.push((
            "KVASIR_URL",
            format!("https://127.0.0.1:{0},http://127.0.0.1:{0}", names::HTTP),
        ));
    }
    all
}
