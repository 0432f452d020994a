//! Recognizes what operators and CRDs before 0.8 left in Kubernetes objects.
//!
//! Such objects outlive any upgrade, and their users need not edit them. An ordinary pass completes
//! an old status, and skips an entry of a spec that today's CRDs would reject.

use crate::certificates::ObservedSecret;
use crate::crd::{KVBackupStatus, KVUserStatus, condition};

/// Whether a finished backup lacks the conditions that Helm and Flux wait for.
pub fn backup_lacks_readiness(status: &KVBackupStatus) -> bool {
    status.conditions.iter().all(|entry| entry.type_ != condition::READY)
}

/// Whether a user has its connection Secret, but no record of the cluster that it is for.
pub fn user_lacks_cluster_id<T>(status: &KVUserStatus, connection: &ObservedSecret<T>) -> bool {
    status.cluster_id.is_none() && connection.content.is_some() && !connection.has_other_owner
}

/// Checks a label or annotation for the syntax that Kubernetes requires, which the CRDs did not.
pub fn is_valid_metadata(section: &str, key: &str, value: &str) -> bool {
    let is_word = |text: &str, inner: &str| {
        let is_edge = |c: char| c.is_ascii_alphanumeric();
        text.starts_with(is_edge)
            && text.ends_with(is_edge)
            && text.chars().all(|c| is_edge(c) || inner.contains(c))
    };
    let is_name = |text: &str| text.len() <= 63 && is_word(text, "-_.");
    let (prefix, name) = key.split_once('/').unwrap_or(("none", key));
    let is_label_valid =
        !prefix.contains(char::is_uppercase) && (value.is_empty() || is_name(value));
    prefix.len() <= 253
        && prefix.split('.').all(|word| is_word(word, "-"))
        && is_name(name)
        && (section != "labels" || is_label_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_syntax_matches_kubernetes() {
        for (key, value) in [("a", ""), ("example.org/Cost_center", "a.B-1")] {
            assert!(is_valid_metadata("labels", key, value), "{key}");
        }
        let long = "a".repeat(64);
        for key in ["", "/a", "a/", "a/b/c", "a b", "a..b/c", "-a", &long] {
            assert!(!is_valid_metadata("annotations", key, ""), "{key}");
        }
        for (key, value) in [("a", "team@example.org"), ("a", &long), ("Example.org/a", "")] {
            assert!(
                !is_valid_metadata("labels", key, value)
                    && is_valid_metadata("annotations", key, value),
                "{key}"
            );
        }
    }
}
