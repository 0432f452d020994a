//! Users and bucket settings on the fake nodes, evaluated by the production code.

use std::path::Path;

use kvasir_admin_api::{AccessStatus, BucketResponse};
use kvasir_core::access::token::Token;
use kvasir_core::access::{AccessRules, ClusterRole, Rights};
use kvasir_core::ring::document::buckets::{DeclareOutcome, declare};
use kvasir_core::ring::{BucketName, SealedDocument};
use serde_json::{Value, json};

use super::{FakeNodes, Reply, RunningNode};

impl RunningNode {
    fn rules(&self) -> Option<AccessRules> {
        let rules = kvasir_config::parse_users(Path::new("access.yaml"), self.access.as_ref()?);
        Some(rules.expect("only valid files reach a node"))
    }

    pub(super) fn access_status(&self) -> AccessStatus {
        let rules = self.rules();
        AccessStatus {
            file: rules.as_ref().map(|rules| rules.fingerprint().to_owned()),
            anonymous: rules.is_none_or(|rules| rules.anonymous().has_data_access()),
            reload_failed: false,
        }
    }
}

impl FakeNodes {
    pub fn load_access(&mut self, uid: &str, file: String) {
        self.running.get_mut(uid).expect("it runs").access = Some(file);
    }

    pub fn holds_cluster(&self, volume: &str) -> bool {
        self.volumes.get(volume).is_some_and(|volume| volume.document.is_some())
    }

    /// Whether the node at `host` shows its state only to callers with a token.
    pub fn hides_state(&self, host: &str) -> bool {
        self.resolve(host)
            .and_then(RunningNode::rules)
            .is_some_and(|rules| rules.anonymous().cluster == ClusterRole::None)
    }

    /// Counts the nodes that let this token write to the bucket.
    pub fn count_accepting(&self, token: &str, bucket: &str) -> usize {
        let token = Token::parse(token).expect("a token");
        let users =
            self.running.values().filter_map(|node| node.rules()?.user_for_token(token).cloned());
        users
            .filter(|user| user.missing_rights(bucket.as_bytes(), Rights::WRITE) == Rights::NONE)
            .count()
    }

    pub(super) fn bucket(&mut self, node: &RunningNode, segment: &str, change: &Value) -> Reply {
        assert!(!segment.contains(['/', ' ']), "not one path segment: {segment}");
        let name = BucketName::new(segment.replace("%2F", "/").as_bytes()).expect("a name");
        let document = self
            .volumes
            .get_mut(&node.volume)
            .and_then(|volume| volume.document.as_mut())
            .expect("formed");
        if !change.is_null() {
            let change = serde_json::from_value(change.clone()).expect("settings");
            if let DeclareOutcome::Child(child) =
                declare(document, &name, &change).expect("the operator checks first")
            {
                *document = SealedDocument::new(*child);
            }
        }
        (200, json!(BucketResponse::from_document(document, name)))
    }
}
