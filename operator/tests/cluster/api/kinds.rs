//! The kinds that the fake API server serves, and the parsing of request paths.

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind {
    /// API group; empty for the core group.
    pub group: &'static str,
    pub version: &'static str,
    /// Last segment of a collection's path.
    pub plural: &'static str,
    /// `kind` of an object.
    pub name: &'static str,
    pub namespaced: bool,
    /// Whether `status` can be written only through its subresource.
    pub has_status: bool,
}

const fn kind(
    group: &'static str,
    version: &'static str,
    plural: &'static str,
    name: &'static str,
    has_status: bool,
) -> Kind {
    Kind { group, version, plural, name, namespaced: true, has_status }
}

pub const KINDS: &[Kind] = &[
    kind("", "v1", "pods", "Pod", true),
    kind("", "v1", "services", "Service", true),
    kind("", "v1", "configmaps", "ConfigMap", false),
    kind("", "v1", "secrets", "Secret", false),
    kind("", "v1", "serviceaccounts", "ServiceAccount", false),
    kind("", "v1", "persistentvolumeclaims", "PersistentVolumeClaim", true),
    kind("apps", "v1", "statefulsets", "StatefulSet", true),
    kind("batch", "v1", "jobs", "Job", true),
    kind("batch", "v1", "cronjobs", "CronJob", true),
    kind("policy", "v1", "poddisruptionbudgets", "PodDisruptionBudget", true),
    kind("networking.k8s.io", "v1", "networkpolicies", "NetworkPolicy", false),
    kind("coordination.k8s.io", "v1", "leases", "Lease", false),
    kind("events.k8s.io", "v1", "events", "Event", false),
    kind("cert-manager.io", "v1", "certificates", "Certificate", true),
    kind("kvasir.dev", "v1alpha1", "kvclusters", "KVCluster", true),
    kind("kvasir.dev", "v1alpha1", "kvusers", "KVUser", true),
    kind("kvasir.dev", "v1alpha1", "kvbuckets", "KVBucket", true),
    kind("kvasir.dev", "v1alpha1", "kvbackups", "KVBackup", true),
    kind("kvasir.dev", "v1alpha1", "kvbackupschedules", "KVBackupSchedule", true),
    Kind { namespaced: false, ..kind("", "v1", "nodes", "Node", true) },
    Kind { namespaced: false, ..kind("", "v1", "persistentvolumes", "PersistentVolume", true) },
];

pub fn by_plural(plural: &str) -> Kind {
    let found = KINDS.iter().find(|kind| kind.plural == plural);
    *found.unwrap_or_else(|| panic!("the fake API server does not serve {plural}"))
}

impl Kind {
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.to_owned()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }
}

/// The resource that a request path refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub kind: Kind,
    /// Empty for all namespaces, and for cluster-scoped kinds.
    pub namespace: String,
    /// The object's name; `None` for the collection.
    pub name: Option<String>,
    /// `status`, `scale` or `eviction`; empty for the object itself.
    pub subresource: String,
}

/// Parses `/api/v1/...` and `/apis/GROUP/VERSION/...`. Returns `None` for other paths.
pub fn parse_target(path: &str) -> Option<Target> {
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let (group, version, rest) = match segments.as_slice() {
        ["api", version, rest @ ..] => ("", *version, rest),
        ["apis", group, version, rest @ ..] => (*group, *version, rest),
        _ => return None,
    };
    let (namespace, rest) = match rest {
        ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (*namespace, rest),
        rest => ("", rest),
    };
    let (plural, name, subresource) = match rest {
        [plural] => (*plural, None, ""),
        [plural, name] => (*plural, Some((*name).to_owned()), ""),
        [plural, name, sub] => (*plural, Some((*name).to_owned()), *sub),
        _ => return None,
    };
    let kind = *KINDS.iter().find(|kind| {
        (kind.group, kind.version, kind.plural) == (group, version, plural)
            && (kind.namespaced || namespace.is_empty())
    })?;
    if kind.namespaced && namespace.is_empty() && name.is_some() {
        return None;
    }
    Some(Target {
        kind,
        namespace: namespace.to_owned(),
        name,
        subresource: subresource.to_owned(),
    })
}
