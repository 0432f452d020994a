//! Reads the operator's requests from the audit log of the API server of `tests/kube/up`. The log
//! has every call of a service account, with its time, verb, object and sending pod. It is not
//! available on other clusters.

use std::path::PathBuf;

use serde_json::Value;

use super::client::kubectl;
use super::cluster::OPERATOR;
use super::testbed::is_local_testbed;

/// A write request of the operator. Leases and events are excluded as mere bookkeeping.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuditedWrite {
    /// The time of receipt, in RFC 3339 with microseconds, so that text order is time order.
    pub at: String,
    /// The pod that sent it.
    pub pod: String,
    /// Verb and object.
    pub action: String,
}

/// Returns every call of an operator in log order, or `None` on a cluster without an audit log.
pub fn operator_calls() -> Option<Vec<Value>> {
    if !is_local_testbed() {
        return None;
    }
    let state = std::env::var("KVASIR_KUBE_STATE").unwrap_or("/var/lib/kvasir-kube".to_string());
    let folder = PathBuf::from(state).join("log");
    let mut calls = Vec::new();
    for entry in std::fs::read_dir(&folder).expect("the logs of tests/kube/up").flatten() {
        if !entry.file_name().to_string_lossy().starts_with("audit") {
            continue;
        }
        for line in std::fs::read_to_string(entry.path()).expect("a log").lines() {
            // The last line may be incomplete.
            let Ok(call) = serde_json::from_str::<Value>(line) else { continue };
            let user = call["user"]["username"].as_str().unwrap_or_default();
            // Skip version and discovery calls, which name no object and need no permission.
            if user.ends_with(&format!(":{OPERATOR}")) && !call["objectRef"].is_null() {
                calls.push(call);
            }
        }
    }
    Some(calls)
}

/// Returns the operators' writes in a namespace since its creation, in time order. A reused cluster
/// also has log entries from earlier namespaces of the same name.
pub fn operator_writes(namespace: &str) -> Option<Vec<AuditedWrite>> {
    let calls = operator_calls()?;
    let created = kubectl(&["get", "namespace", namespace, "-o", "json"]).json();
    let created =
        created["metadata"]["creationTimestamp"].as_str().expect("a creation time").to_string();
    let write_in_namespace =
        |call: &Value| parse_write(call, namespace).filter(|w| is_since(&w.at, &created));
    let mut all: Vec<AuditedWrite> = calls.iter().filter_map(write_in_namespace).collect();
    all.sort();
    Some(all)
}

/// Whether the audit time `at` is not before the object time `created`. Both are RFC 3339 in UTC.
/// Only seconds are compared, because objects have no finer resolution.
fn is_since(at: &str, created: &str) -> bool {
    let seconds = |time: &str| {
        let utc = time.ends_with('Z') && matches!(time.as_bytes().get(19), Some(b'.' | b'Z'));
        let text = time.get(..19).filter(|_| utc);
        text.unwrap_or_else(|| panic!("not a time of the API server: {time:?}")).to_string()
    };
    seconds(at) >= seconds(created)
}

fn parse_write(call: &Value, namespace: &str) -> Option<AuditedWrite> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
    let object = &call["objectRef"];
    let verb = text(&call["verb"]);
    let is_relevant_write = !["get", "list", "watch"].contains(&verb.as_str())
        && !["leases", "events"].contains(&text(&object["resource"]).as_str());
    if !is_relevant_write || object["namespace"] != namespace {
        return None;
    }
    let pod = &call["user"]["extra"]["authentication.kubernetes.io/pod-name"][0];
    let sub = text(&object["subresource"]);
    let action = format!("{verb} {}/{sub} {}", text(&object["resource"]), text(&object["name"]));
    Some(AuditedWrite { at: text(&call["requestReceivedTimestamp"]), pod: text(pod), action })
}

#[cfg(test)]
mod tests {
    use super::is_since;

    #[test]
    fn is_since_compares_whole_seconds() {
        let created = "2026-12-01T04:50:09Z";
        assert!(is_since("2026-12-01T04:50:09.000001Z", created), "`.` sorts before `Z`");
        assert!(is_since("2026-12-01T04:50:10.5Z", created));
        assert!(!is_since("2026-12-01T04:50:08.999999Z", created));
        assert!(is_since(created, created));
    }

    #[test]
    #[should_panic(expected = "not a time")]
    fn is_since_rejects_other_time_zones() {
        is_since("2026-12-01T04:50:09.000001+09:00", "2026-12-01T04:50:09Z");
    }
}
