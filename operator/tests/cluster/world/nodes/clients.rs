//! Users and bucket settings on the nodes, by the real rules.

use std::path::Path;

use kvasir_core::access::token::Token;
use kvasir_core::access::{Cluster, Rights, Rules};
use kvasir_core::admin_api::{AccessStatus, BucketAnswer};
use kvasir_core::ring::buckets::{Declared, declare};
use kvasir_core::ring::{BucketName, Sealed};
use serde_json::{Value, json};

use super::{Nodes, Reply, Started};

impl Started {
    fn rules(&self) -> Option<Rules> {
        let rules = kvasir_config::parse_users(Path::new("access.yaml"), self.access.as_ref()?);
        Some(rules.expect("only valid files reach a node"))
    }

    pub(super) fn access_status(&self) -> AccessStatus {
        let rules = self.rules();
        AccessStatus {
            file: rules.as_ref().map(|rules| rules.fingerprint().to_owned()),
            anonymous: rules.is_none_or(|rules| rules.anonymous().reaches_data()),
            reload_failed: false,
        }
    }
}

impl Nodes {
    pub fn load_access(&mut self, uid: &str, file: String) {
        self.running.get_mut(uid).expect("it runs").access = Some(file);
    }

    /// Whether the node at `host` shows its state only to callers with a token.
    pub fn hides_state(&self, host: &str) -> bool {
        self.reached(host)
            .and_then(Started::rules)
            .is_some_and(|rules| rules.anonymous().cluster == Cluster::None)
    }

    /// How many nodes let this token write to the bucket.
    pub fn accepting(&self, token: &str, bucket: &str) -> usize {
        let token = Token::read(token).expect("a token");
        let users = self.running.values().filter_map(|node| node.rules()?.of_token(token).cloned());
        users.filter(|user| user.lacks(bucket.as_bytes(), Rights::WRITE) == Rights::NONE).count()
    }

    pub(super) fn bucket(&mut self, node: &Started, segment: &str, change: &Value) -> Reply {
        assert!(!segment.contains(['/', ' ']), "not one path segment: {segment}");
        let name = BucketName::new(segment.replace("%2F", "/").as_bytes()).expect("a name");
        let document = self
            .volumes
            .get_mut(&node.volume)
            .and_then(|volume| volume.document.as_mut())
            .expect("formed");
        if !change.is_null() {
            let change = serde_json::from_value(change.clone()).expect("settings");
            if let Declared::Child(child) =
                declare(document, &name, &change).expect("the operator checks first")
            {
                *document = Sealed::new(*child);
            }
        }
        (200, json!(BucketAnswer::of(document, name)))
    }
}
