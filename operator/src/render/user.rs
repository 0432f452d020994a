//! The Secrets of a `KVUser`.

use kube::ResourceExt;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::{CA_FILE, compare, names, owner_reference};
use crate::access::SecretData;
use crate::crd::{KVCluster, KVUser};

/// The path at which applications are expected to mount the connection Secret.
const MOUNT_PATH: &str = "/etc/kvasir/connection";
/// The characters that are escaped in a URL's password. Only a supplied token can contain them.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
/// Key of the token in the connection Secret.
pub const TOKEN: &str = "KVASIR_TOKEN";

/// The user of a cluster whose spec has no `access`. It is deleted with the cluster.
pub fn first(cluster: &KVCluster) -> Value {
    let name = names::first_user(cluster);
    let mut user = super::object(cluster, "kvasir.dev/v1alpha1", "KVUser", &name);
    user["spec"] = json!({
        "cluster": names::cluster(cluster),
        "secretName": name,
        "grants": [{"bucket": "*", "may": ["read", "write"]}],
    });
    user
}

/// An empty Secret that is deleted with its user.
pub fn secret(cluster: &KVCluster, user: &KVUser, name: &str) -> Value {
    let mut secret = match name == names::connection(user) {
        true => super::secret_with(cluster, name, &user.spec.secret_metadata),
        false => super::secret(cluster, name),
    };
    secret["metadata"]["labels"][names::USER] = json!(user.name_any());
    secret["metadata"]["ownerReferences"] = json!([owner_reference(user)]);
    secret
}

/// Whether a Secret belongs to another owner. Without a controller the label decides, because
/// backup tools restore Secrets without their owner references.
pub fn has_other_owner(user: &KVUser, live: &Value) -> bool {
    match compare::controller_uid(live) {
        Some(uid) => user.metadata.uid.as_deref() != Some(uid),
        None => live["metadata"]["labels"][names::USER] != user.name_any(),
    }
}

/// Returns the connection Secret's data. Its keys work as environment variables and as file names.
pub fn connection(cluster: &KVCluster, user: &KVUser, token: &str, ca: Option<&str>) -> SecretData {
    let name = user.name_any();
    let mut data = vec![
        ("KVASIR_URL", names::url(cluster)),
        ("KVASIR_USER", name.clone()),
        (TOKEN, token.to_owned()),
        ("KVASIR_TOKEN_FILE", format!("{MOUNT_PATH}/{TOKEN}")),
    ];
    if cluster.spec.client_service.serves_redis() {
        let scheme = if cluster.serves_tls() { "rediss" } else { "redis" };
        let host = names::service_host(cluster);
        let token = utf8_percent_encode(token, RESERVED);
        data.push(("REDIS_URL", format!("{scheme}://{name}:{token}@{host}:{}", names::REDIS)));
    }
    if let Some(ca) = ca {
        data.extend([(CA_FILE, ca.to_owned()), ("KVASIR_CA", format!("{MOUNT_PATH}/{CA_FILE}"))]);
    }
    data.into_iter().map(|(key, text)| (key.to_owned(), text)).collect()
}
