//! Validates what the API server cannot: free-form fields, and node counts per data center. An
//! invalid spec sets `Valid=False` with these messages, and nothing is changed.

use kvasir_certificates::CertificateSubject;
use kvasir_core::quorum::LevelError;
use serde_json::Value;

use super::compare::parse_quantity;
use super::metadata::is_reserved;
use super::{jobs, names, racks};
use crate::crd::{KVClusterSpec, Rack};

/// Why a spec is invalid. The message gives the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error(
        "data center {datacenter} gets {nodes} of the nodes, but its replication factor is \
         {factor}: raise spec.nodes or give it more racks"
    )]
    TooFewNodes { datacenter: String, nodes: i32, factor: i32 },
    #[error("the storage.size of rack {0} must be at least {VOLUME_MIN}")]
    SmallVolume(String),
    #[error(
        "the Redis port requires access control, or anyone who reaches it could read and write all \
         data: set spec.access, or set spec.clientService.redis to false"
    )]
    OpenRedisPort,
    #[error("spec.replication.{field}: {why}")]
    BadLevel { field: &'static str, why: LevelError },
    #[error("spec.config.{0} must be a section of settings: see `kvasir config example`")]
    NotASection(String),
    #[error("spec.config.{0} is set by the operator: remove it")]
    ReservedSetting(String),
    #[error("spec.podTemplate.{0} is reserved by the operator: remove it")]
    ReservedPodField(String),
    #[error("spec.{0} is set by the operator: remove it")]
    ReservedMetadata(String),
    #[error("spec.tls.extraNames: {0}")]
    BadName(String),
    #[error(
        "spec.podTemplate.{0} is not supported: use metadata.labels, metadata.annotations or spec"
    )]
    UnknownPodField(String),
    #[error(
        "spec.jobs.podTemplate{0} is not supported: see `kubectl explain kvc.spec.jobs.podTemplate`"
    )]
    UnknownJobField(String),
    #[error("spec.jobs.podTemplate.{0} is reserved by the operator: remove it")]
    ReservedJobField(String),
    #[error("spec.jobs.podTemplate.{0} must be a string: put it in quotes")]
    UnquotedJobField(String),
}

impl SpecError {
    pub fn reason(&self) -> &'static str {
        match self {
            Self::TooFewNodes { .. } => "TooFewNodes",
            Self::SmallVolume(_) => "SmallVolume",
            Self::OpenRedisPort => "OpenRedisPort",
            Self::BadLevel { .. } => "BadLevel",
            Self::NotASection(_) => "BadConfig",
            Self::ReservedSetting(_) => "ReservedSetting",
            Self::ReservedPodField(_) | Self::ReservedJobField(_) => "ReservedPodTemplate",
            Self::ReservedMetadata(_) => "ReservedMetadata",
            Self::BadName(_) => "BadName",
            Self::UnquotedJobField(_) => "BadPodTemplate",
            Self::UnknownPodField(_) | Self::UnknownJobField(_) => "UnknownPodTemplate",
        }
    }
}

const VOLUME_MIN: &str = "64Mi";

/// Settings that the operator passes in the container's environment.
const RESERVED_SETTINGS: [(&str, &[&str]); 5] = [
    (
        "node",
        &[
            "data_dir",
            "seeds",
            "advertise",
            "machine",
            "rack",
            "zone",
            "datacenter",
            "drain_delay",
            "grace",
        ],
    ),
    ("http", &["listen"]),
    ("peer", &["listen"]),
    ("admin", &["listen", "token_file"]),
    ("access", &["unauthenticated"]),
];

/// Fields of the pod spec that cannot be overridden.
const RESERVED_POD_FIELDS: [&str; 14] = [
    "activeDeadlineSeconds",
    "automountServiceAccountToken",
    "ephemeralContainers",
    "hostIPC",
    "hostNetwork",
    "hostPID",
    "hostname",
    "imagePullSecrets",
    "nodeName",
    "restartPolicy",
    "serviceAccount",
    "serviceAccountName",
    "subdomain",
    "terminationGracePeriodSeconds",
];

/// Fields of the node's container that `podTemplate` may set.
const ALLOWED_CONTAINER_FIELDS: [&str; 4] = ["name", "env", "envFrom", "volumeMounts"];

const RESERVED_VOLUMES: [&str; 5] = [names::DATA, "config", "admin", names::TLS, names::ACCESS];

/// Returns all errors in a spec that the API server has accepted.
pub fn check(spec: &KVClusterSpec) -> Vec<SpecError> {
    let mut errors = check_node_counts(spec);
    errors.extend(check_volume_sizes(spec));
    let has_open_redis = spec.client_service.serves_redis() && spec.access.is_none();
    errors.extend(has_open_redis.then_some(SpecError::OpenRedisPort));
    let replication = &spec.replication;
    for (field, level) in
        [("readQuorum", replication.read_level()), ("writeQuorum", replication.write_level())]
    {
        errors.extend(level.err().map(|why| SpecError::BadLevel { field, why }));
    }
    check_settings(spec, &mut errors);
    check_job_template("", &Value::Object(spec.jobs.pod_template.clone()), &mut errors);
    let names = spec.tls.iter().flat_map(|tls| &tls.extra_names);
    errors.extend(names.filter_map(|name| Some(SpecError::BadName(name_error(name)?))));
    let object_metadata = &spec.object_metadata;
    let service = &spec.client_service.annotations;
    for (section, entries) in [
        ("objectMetadata.labels", &object_metadata.labels),
        ("objectMetadata.annotations", &object_metadata.annotations),
        ("storage.metadata.labels", &spec.storage.metadata.labels),
        ("storage.metadata.annotations", &spec.storage.metadata.annotations),
        ("clientService.annotations", service),
    ] {
        let reserved = entries.keys().filter(|name| is_reserved(name));
        errors
            .extend(reserved.map(|name| SpecError::ReservedMetadata(format!("{section}[{name}]"))));
    }
    let template = &spec.pod_template;
    for (section, value) in template {
        match section.as_str() {
            "metadata" => check_metadata(value, &mut errors),
            "spec" => check_pod_spec(value, &mut errors),
            other => errors.push(SpecError::UnknownPodField(other.to_owned())),
        }
    }
    errors
}

fn check_volume_sizes(spec: &KVClusterSpec) -> impl Iterator<Item = SpecError> {
    let is_small = |rack: &&Rack| {
        parse_quantity(&racks::volume_size(spec, rack).0) < parse_quantity(VOLUME_MIN)
    };
    spec.topology
        .racks
        .iter()
        .filter(is_small)
        .map(|rack| SpecError::SmallVolume(rack.name.clone()))
}

fn check_job_template(path: &str, value: &Value, errors: &mut Vec<SpecError>) {
    let is_prefix = jobs::INHERITED.iter().any(|known| known.starts_with(&format!("{path}/")));
    match value.as_object() {
        _ if jobs::INHERITED.contains(&path) => {}
        Some(labels) if path == "/metadata/labels" => {
            for (name, value) in labels {
                let field = format!("metadata.labels[{name}]");
                if jobs::is_reserved_label(name) {
                    errors.push(SpecError::ReservedJobField(field));
                } else if !value.is_string() {
                    errors.push(SpecError::UnquotedJobField(field));
                }
            }
        }
        None if path == "/spec/containers" && value.is_array() => {
            list(value).iter().for_each(|container| check_job_container(container, errors));
        }
        Some(fields) if is_prefix => {
            for (field, value) in fields {
                check_job_template(&format!("{path}/{field}"), value, errors);
            }
        }
        _ => errors.push(SpecError::UnknownJobField(path.replace('/', "."))),
    }
}

fn check_job_container(container: &Value, errors: &mut Vec<SpecError>) {
    let name = container["name"].as_str().unwrap_or_default();
    let path = format!("spec.containers[{name}]");
    if name != names::CONTAINER {
        return errors.push(SpecError::UnknownJobField(format!(".{path}")));
    }
    for (field, value) in container.as_object().into_iter().flatten() {
        let is_environment = ["env", "envFrom"].contains(&field.as_str()) && value.is_array();
        if field != "name" && !is_environment {
            errors.push(SpecError::UnknownJobField(format!(".{path}.{field}")));
        }
    }
    for variable in list(&container["env"]) {
        let name = variable["name"].as_str().unwrap_or_default();
        if name.is_empty() {
            errors.push(SpecError::UnknownJobField(format!(".{path}.env without a name")));
        } else if jobs::is_reserved_variable(name) {
            errors.push(SpecError::ReservedJobField(format!("{path}.env[{name}]")));
        } else if variable.get("value").is_some_and(|value| !value.is_string()) {
            errors.push(SpecError::UnquotedJobField(format!("{path}.env[{name}].value")));
        }
    }
}

fn name_error(name: &str) -> Option<String> {
    let cluster = "default/any".parse().ok()?;
    CertificateSubject::node(&cluster, [name]).err().map(|error| error.to_string())
}

fn check_node_counts(spec: &KVClusterSpec) -> Vec<SpecError> {
    let spread = racks::spread(spec, &Default::default());
    let nodes = racks::by_datacenter(spec, &spread);
    let check_datacenter = |datacenter: &str, factor: i32| {
        let nodes = nodes.get(datacenter).copied().unwrap_or(0);
        let datacenter = datacenter.to_owned();
        (nodes < factor).then_some(SpecError::TooFewNodes { datacenter, nodes, factor })
    };
    let factors = spec.replication.factors.iter();
    factors.filter_map(|factor| check_datacenter(&factor.datacenter, factor.factor)).collect()
}

fn check_settings(spec: &KVClusterSpec, errors: &mut Vec<SpecError>) {
    for (section, value) in &spec.config {
        let Some(settings) = value.as_object() else {
            errors.push(SpecError::NotASection(section.clone()));
            continue;
        };
        let reserved = RESERVED_SETTINGS.iter().find(|(name, _)| name == section);
        let reserved = match section.as_str() {
            "tls" if spec.tls.is_some() => &["dir"][..],
            "access" if spec.access.is_some() => &["file", "unauthenticated"],
            "redis" if spec.client_service.serves_redis() => &["listen"],
            _ => reserved.map_or(&[][..], |(_, keys)| keys),
        };
        for key in reserved {
            if settings.contains_key(*key) {
                errors.push(SpecError::ReservedSetting(format!("{section}.{key}")));
            }
        }
    }
}

fn check_metadata(value: &Value, errors: &mut Vec<SpecError>) {
    for (section, entries) in value.as_object().into_iter().flatten() {
        if section != "labels" && section != "annotations" {
            errors.push(SpecError::UnknownPodField(format!("metadata.{section}")));
            continue;
        }
        for name in entries.as_object().into_iter().flat_map(|entries| entries.keys()) {
            if is_reserved(name) {
                errors.push(SpecError::ReservedPodField(format!("metadata.{section}[{name}]")));
            }
        }
    }
}

fn check_pod_spec(value: &Value, errors: &mut Vec<SpecError>) {
    for field in value.as_object().into_iter().flat_map(|fields| fields.keys()) {
        if RESERVED_POD_FIELDS.contains(&field.as_str()) {
            errors.push(SpecError::ReservedPodField(format!("spec.{field}")));
        }
    }
    for volume in list(&value["volumes"]) {
        let name = volume["name"].as_str().unwrap_or_default();
        if RESERVED_VOLUMES.contains(&name) {
            errors.push(SpecError::ReservedPodField(format!("spec.volumes[{name}]")));
        }
    }
    for container in list(&value["containers"]) {
        let name = container["name"].as_str().unwrap_or_default();
        if name.is_empty() {
            errors.push(SpecError::UnknownPodField("spec.containers without a name".to_owned()));
        }
        if name == names::CONTAINER {
            check_node_container(container, errors);
        }
    }
}

fn check_node_container(container: &Value, errors: &mut Vec<SpecError>) {
    let field_path = |section: &str| format!("spec.containers[{}].{section}", names::CONTAINER);
    for field in container.as_object().into_iter().flat_map(|fields| fields.keys()) {
        if !ALLOWED_CONTAINER_FIELDS.contains(&field.as_str()) {
            errors.push(SpecError::ReservedPodField(field_path(field)));
        }
    }
    for variable in list(&container["env"]) {
        let name = variable["name"].as_str().unwrap_or_default();
        // Node settings belong in `spec.config`, not in `KVASIR_*` variables.
        if name == "POD_NAME" || name.starts_with("KVASIR_") {
            errors.push(SpecError::ReservedPodField(field_path(&format!("env[{name}]"))));
        }
    }
    for mount in list(&container["volumeMounts"]) {
        let path = mount["mountPath"].as_str().unwrap_or_default();
        if path.starts_with("/etc/kvasir") || path.starts_with("/var/lib/kvasir") {
            errors.push(SpecError::ReservedPodField(field_path(&format!("volumeMounts[{path}]"))));
        }
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
