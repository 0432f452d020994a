//! Renders the StatefulSet of a rack.
//!
//! It uses `OnDelete` and `Parallel`: Kubernetes creates pods, but only the operator decides when
//! to replace one. The StatefulSet always retains PVCs; the operator deletes them, by UID.

use serde_json::{Value, json};

use super::{add_metadata, config, hash, metadata, names, object, overlay, racks, volume_metadata};
use crate::crd::{KVCluster, Rack, TlsLevel, USUAL_WEIGHT};

const DATA_DIR: &str = "/var/lib/kvasir";
const CONFIG_DIR: &str = "/etc/kvasir/config";
const ADMIN_DIR: &str = "/etc/kvasir/admin";
const TLS_DIR: &str = "/etc/kvasir/tls";
const ACCESS_DIR: &str = "/etc/kvasir/access";
/// The user and group ID that the node runs as.
const USER_ID: i64 = 65532;
/// A node's own grace period ends this long before that of its pod.
const SHUTDOWN_MARGIN_SECONDS: i64 = 4;
/// A stopping node keeps serving this long, so that Services can remove it first.
const DRAIN_DELAY_SECONDS: i64 = 5;

/// Returns the address (`host:port`) at which peers reach a pod's node.
pub fn peer_address(cluster: &KVCluster, pod: &str) -> String {
    format!("{}:{}", names::pod_host(cluster, pod), names::PEER)
}

fn peers_domain(cluster: &KVCluster) -> String {
    format!("{}.{}.svc", names::peers(cluster), names::namespace(cluster))
}

/// Renders the StatefulSet of a rack. If a `live` one exists, its claim template is kept, because
/// that is immutable.
pub fn stateful_set(
    cluster: &KVCluster,
    rack: &Rack,
    replicas: i32,
    live: Option<&Value>,
) -> Value {
    let selector = json!({names::CLUSTER: names::cluster(cluster), names::RACK: rack.name});
    let mut set =
        object(cluster, "apps/v1", "StatefulSet", &names::stateful_set(cluster, &rack.name));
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

/// Returns a live StatefulSet's pod template, without what `kubectl rollout restart` has added.
pub fn live_template(live: &Value) -> Value {
    let mut template = live["spec"]["template"].clone();
    let removed = json!({"creationTimestamp": null, "annotations": {names::RESTARTED: null}});
    metadata::merge(&mut template["metadata"], &removed);
    template
}

/// Returns a live StatefulSet with only these changes. It needs nothing from the spec, which may be
/// invalid. It has no hash, so the next full pass applies the StatefulSet again.
pub fn unchanged_but_for(live: &Value, replicas: i32, template: Value) -> Value {
    let mut set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "spec": live["spec"]});
    for field in ["name", "namespace", "labels", "annotations", "ownerReferences"] {
        metadata::merge(&mut set["metadata"], &json!({field: live["metadata"][field]}));
    }
    set["metadata"]["annotations"][names::RENDERED] = json!("");
    (set["spec"]["replicas"], set["spec"]["template"]) = (json!(replicas), template);
    set
}

/// Renders a StatefulSet without the parts of the spec that can be invalid.
pub fn bare_stateful_set(
    cluster: &KVCluster,
    rack: &Rack,
    replicas: i32,
    template: Value,
) -> Value {
    let mut cluster = cluster.clone();
    cluster.spec.object_metadata = Default::default();
    let mut set = stateful_set(&cluster, rack, replicas, None);
    set["spec"]["template"] = template;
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
    // Add `spec.storage.metadata`, which provisioners and admission policies read at PVC creation.
    let live_template = live.map(|set| set["spec"]["volumeClaimTemplates"][0].clone());
    let added = live_template.unwrap_or_else(|| volume_metadata(cluster));
    for section in ["labels", "annotations"] {
        for (key, value) in added["metadata"][section].as_object().into_iter().flatten() {
            claim["metadata"][section][key] = value.clone();
        }
    }
    if let Some(class) = class {
        claim["spec"]["storageClassName"] = json!(class);
    }
    claim
}

pub fn template(cluster: &KVCluster, rack: &Rack) -> Value {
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
    for (volume, secret, path, variable) in secret_mounts(cluster) {
        let pod = &mut template["spec"];
        let mount = json!({"name": volume, "mountPath": path, "readOnly": true});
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

/// Returns the volume name, Secret, directory and environment variable of each optional mount.
fn secret_mounts(cluster: &KVCluster) -> Vec<(&str, String, &str, Value)> {
    let tls = cluster.spec.tls.as_ref().map(|tls| {
        let dir = json!({"name": "KVASIR_TLS__DIR", "value": TLS_DIR});
        let secret = tls.secret_name.clone().unwrap_or_else(|| names::tls_secret(cluster));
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
        "securityContext": pod_security_context(spec.fixed_user),
        "containers": [container(cluster, rack)],
        "volumes": [
            {"name": "config", "configMap": {"name": config::name(cluster)}},
            {"name": "admin", "secret": {"secretName": names::token_secret(cluster)}},
        ],
    })
}

/// Omits the user ID unless `fixed_user`, for platforms that assign IDs per namespace.
pub fn pod_security_context(fixed_user: bool) -> Value {
    let mut context = json!({
        "runAsNonRoot": true,
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    for field in ["runAsUser", "runAsGroup", "fsGroup"].iter().filter(|_| fixed_user) {
        context[field] = json!(USER_ID);
    }
    context
}

pub fn container_security_context() -> Value {
    json!({
        "allowPrivilegeEscalation": false,
        "readOnlyRootFilesystem": true,
        "capabilities": {"drop": ["ALL"]},
    })
}

/// Returns the anti-affinity that keeps pods on separate Kubernetes nodes. If the spec allows
/// sharing, it is only a preference. That is stronger within a data center, because only replicas
/// in the same data center need separate machines.
fn affinity(cluster: &KVCluster, rack: &Rack) -> Value {
    let term = |labels: Value| {
        json!({
            "topologyKey": "kubernetes.io/hostname",
            "labelSelector": {"matchLabels": labels},
        })
    };
    let all = json!(names::selector(cluster));
    let rule = if cluster.spec.topology.allow_multiple_nodes_per_worker {
        let mut same_datacenter = all.clone();
        same_datacenter[names::DATACENTER] = json!(rack.datacenter);
        json!({"preferredDuringSchedulingIgnoredDuringExecution": [
            {"weight": 100, "podAffinityTerm": term(same_datacenter)},
            {"weight": 50, "podAffinityTerm": term(all)},
        ]})
    } else {
        json!({"requiredDuringSchedulingIgnoredDuringExecution": [term(all)]})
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
    if spec.client_service.serves_redis() {
        ports.push(json!({"name": "redis", "containerPort": names::REDIS, "protocol": "TCP"}));
    }
    if rack.witness {
        // Services target these ports by name, so they send no client to a pod without them.
        ports.retain(|port| port["name"] != "http" && port["name"] != "redis");
    }
    json!({
        "name": names::CONTAINER,
        "image": spec.image,
        "imagePullPolicy": spec.image_pull_policy,
        "args": ["serve", "--config", format!("{CONFIG_DIR}/{}", config::FILE)],
        "env": environment(cluster, rack),
        "ports": ports,
        // Lets a condition say why the node does not start.
        "terminationMessagePolicy": "FallbackToLogsOnError",
        // Recovery replays the log before the port opens, so allow up to an hour.
        "startupProbe": probe("/startupz", 2, 1800),
        "livenessProbe": probe("/livez", 10, 6),
        "readinessProbe": probe("/readyz", 2, 2),
        "resources": racks::resources(spec, rack),
        "securityContext": container_security_context(),
        "volumeMounts": [
            {"name": names::DATA, "mountPath": DATA_DIR},
            {"name": "config", "mountPath": CONFIG_DIR, "readOnly": true},
            {"name": "admin", "mountPath": ADMIN_DIR, "readOnly": true},
        ],
    })
}

/// Returns the settings that the operator controls, which `spec.config` may not set.
fn environment(cluster: &KVCluster, rack: &Rack) -> Value {
    let field = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let env_var = |name: &str, value: String| json!({"name": name, "value": value});
    // `[::]` also accepts IPv4. A cluster may have either address family or both.
    let any_address = |port: u16| format!("[::]:{port}");
    let shutdown_time =
        (cluster.spec.termination_grace_period_seconds - SHUTDOWN_MARGIN_SECONDS).max(1);
    let drain_delay = DRAIN_DELAY_SECONDS.min(shutdown_time / 3);
    let grace = shutdown_time - drain_delay;
    let installation = format!("{}/{}", names::namespace(cluster), names::cluster(cluster));
    let mut all = json!([
        field("POD_NAME", "metadata.name"),
        field("KVASIR_NODE__MACHINE", "spec.nodeName"),
        env_var("KVASIR_NODE__DATA_DIR", DATA_DIR.to_owned()),
        env_var("KVASIR_NODE__ADVERTISE", format!("$(POD_NAME).{}", peers_domain(cluster))),
        env_var("KVASIR_NODE__SEEDS", format!("{}:{}", peers_domain(cluster), names::PEER)),
        env_var("KVASIR_NODE__RACK", rack.name.clone()),
        env_var(racks::ZONE, rack.zone.clone()),
        env_var(racks::DATACENTER, rack.datacenter.clone()),
        env_var("KVASIR_NODE__DRAIN_DELAY", format!("{drain_delay}s")),
        env_var("KVASIR_NODE__GRACE", format!("{grace}s")),
        env_var("KVASIR_HTTP__LISTEN", any_address(names::HTTP)),
        env_var("KVASIR_PEER__LISTEN", any_address(names::PEER)),
        env_var("KVASIR_ADMIN__LISTEN", any_address(names::ADMIN)),
        env_var("KVASIR_ADMIN__TOKEN_FILE", format!("{ADMIN_DIR}/{}", names::TOKEN)),
        env_var(kvasir_config::INSTALLATION_VARIABLE, installation),
        {"name": kvasir_config::STOPPED_HOST_VARIABLE, "valueFrom": {"configMapKeyRef": {
            "name": names::stopped(cluster), "key": names::STOPPED_HOST, "optional": true,
        }}},
    ]);
    let weight =
        (rack.weight != USUAL_WEIGHT).then(|| env_var(racks::WEIGHT, rack.weight.to_string()));
    let redis = cluster.spec.client_service.serves_redis();
    let redis = redis.then(|| env_var("KVASIR_REDIS__LISTEN", any_address(names::REDIS)));
    let level = cluster.spec.feature_level_max;
    let level = level.map(|max| env_var(kvasir_config::FEATURE_LEVEL_VARIABLE, max.to_string()));
    if let Some(all) = all.as_array_mut() {
        all.extend(weight.into_iter().chain(redis).chain(level));
        let others = security_defaults(cluster).into_iter().chain(cli_defaults(cluster));
        all.extend(others.map(|(name, value)| env_var(name, value)));
    }
    all
}

/// Lets a node on a new volume enter a cluster that does not authenticate every port. These
/// variables are not among the hashed inputs, because running nodes do not need them.
fn security_defaults(cluster: &KVCluster) -> Vec<(&'static str, String)> {
    let mut all = Vec::new();
    if cluster.spec.access.is_none() || !requires_peer_certificates(cluster) {
        all.push((kvasir_config::UNAUTHENTICATED_VARIABLE, "true".to_owned()));
    }
    // The user's own Secret may be rolling out, so that some peers have no certificate from its CA
    // yet. Its key `levels` overrides this.
    let has_own_secret = cluster.spec.tls.as_ref().is_some_and(|tls| !tls.is_kept());
    if has_own_secret && cluster.spec.config.get("tls").is_none_or(|tls| tls["peers"].is_null()) {
        all.push(("KVASIR_TLS__PEERS", "prefer".to_owned()));
    }
    all
}

/// Whether the level between nodes is known to be `Require`, now and once the spec is reached.
fn requires_peer_certificates(cluster: &KVCluster) -> bool {
    let Some(tls) = cluster.spec.tls.as_ref().filter(|tls| tls.is_kept()) else { return false };
    let is_reached = cluster.status.as_ref().is_none_or(|status| match &status.tls {
        Some(current) => current.peers == TlsLevel::Require,
        // Only a cluster without nodes starts at the level of its spec.
        None => status.cluster_id.is_none() && status.node_statuses.is_empty(),
    });
    is_reached && tls.levels().peers == TlsLevel::Require
}

/// Lets `kubectl exec POD -- kvasir ...` work without options.
fn cli_defaults(cluster: &KVCluster) -> Vec<(&'static str, String)> {
    let mut all = vec![("KVASIR_TOKEN_FILE", format!("{ADMIN_DIR}/{}", names::TOKEN))];
    // The only writable directory. An `emptyDir` would make `kubectl drain` refuse the pod.
    all.push(("TMPDIR", DATA_DIR.to_owned()));
    if cluster.spec.tls.is_some() {
        all.push(("KVASIR_CA", format!("{TLS_DIR}/{}", super::CA_FILE)));
        // List both schemes, because the TLS level can change without a restart.
        all.push((
            "KVASIR_URL",
            format!("https://127.0.0.1:{0},http://127.0.0.1:{0}", names::HTTP),
        ));
    }
    all
}
