//! The Secrets of a `KVUser`.

use kube::ResourceExt;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::{AUTHORITIES, compare, names, owner};
use crate::access::SecretData;
use crate::crd::{KVCluster, KVUser};

/// Where applications are to mount the connection Secret.
const MOUNT: &str = "/etc/kvasir/connection";
/// What is escaped in the password of a URL. Only a supplied token has any of it.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
/// Key of the token in the connection Secret.
pub const TOKEN: &str = "KVASIR_TOKEN";

/// An empty Secret that is deleted with its user.
pub fn secret(cluster: &KVCluster, user: &KVUser, name: &str) -> Value {
    let mut secret = match name == names::connection(user) {
        true => super::secret_with(cluster, name, &user.spec.secret_metadata),
        false => super::secret(cluster, name),
    };
    secret["metadata"]["labels"][names::USER] = json!(user.name_any());
    secret["metadata"]["ownerReferences"] = json!([owner(user)]);
    secret
}

/// Whether a Secret belongs to somebody else. Backup tools restore Secrets without their owner references.
pub fn taken(user: &KVUser, live: &Value) -> bool {
    match compare::controller(live) {
        Some(uid) => user.metadata.uid.as_deref() != Some(uid),
        None => live["metadata"]["labels"][names::USER] != user.name_any(),
    }
}

/// The contents of the connection Secret. Every key is valid both as a variable and as a file name.
pub fn connection(cluster: &KVCluster, user: &KVUser, token: &str, ca: Option<&str>) -> SecretData {
    let name = user.name_any();
    let mut data = vec![
        ("KVASIR_URL", names::url(cluster)),
        ("KVASIR_USER", name.clone()),
        (TOKEN, token.to_owned()),
        ("KVASIR_TOKEN_FILE", format!("{MOUNT}/{TOKEN}")),
    ];
    if cluster.spec.client_service.redis {
        let scheme = if cluster.serves_tls() { "rediss" } else { "redis" };
        let host = names::service_host(cluster);
        let token = utf8_percent_encode(token, RESERVED);
        data.push(("REDIS_URL", format!("{scheme}://{name}:{token}@{host}:{}", names::REDIS)));
    }
    if let Some(ca) = ca {
        data.extend([
            (AUTHORITIES, ca.to_owned()),
            ("KVASIR_CA", format!("{MOUNT}/{AUTHORITIES}")),
        ]);
    }
    data.into_iter().map(|(key, text)| (key.to_owned(), text)).collect()
}
