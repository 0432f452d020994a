//! The fake API server's object store. It keeps every version, so that it can serve stale reads.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use super::failure::{ApiError, ApiResult};
use super::kinds::Kind;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub kind: Kind,
    /// Empty for cluster-scoped kinds.
    pub namespace: String,
    pub name: String,
}

#[derive(Debug, Clone)]
pub struct Change {
    /// The revision that the change created.
    pub revision: u64,
    pub key: Key,
    /// `None` if the object was created.
    pub before: Option<Arc<Value>>,
    /// `None` if the object was removed.
    pub after: Option<Arc<Value>>,
}

/// All objects and their history. Versions are immutable, so clones of a store share them.
#[derive(Debug, Clone, Default)]
pub struct Store {
    objects: BTreeMap<Key, Arc<Value>>,
    history: Vec<Change>,
    revision: u64,
    uids: u64,
    /// Watches that start before this revision get a 410.
    compacted: u64,
    /// How many of the newest changes watchers and cached readers do not see yet.
    lag: usize,
}

impl Store {
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The newest revision that watchers and cached readers see.
    pub fn visible_revision(&self) -> u64 {
        let visible_count = self.history.len().saturating_sub(self.lag);
        visible_count.checked_sub(1).map_or(0, |last| self.history[last].revision)
    }

    /// Hides the newest `changes` changes from watchers and cached readers.
    pub fn set_lag(&mut self, changes: usize) {
        self.lag = changes;
    }

    /// Simulates compaction: watches that start before the current revision get a 410.
    pub fn compact(&mut self) {
        self.compacted = self.revision;
    }

    pub fn compacted(&self) -> u64 {
        self.compacted
    }

    /// Returns the visible changes after `revision`.
    pub fn changes(&self, revision: u64) -> impl Iterator<Item = &Change> {
        let visible_revision = self.visible_revision();
        self.history
            .iter()
            .filter(move |change| change.revision > revision && change.revision <= visible_revision)
    }

    /// Rolls back to an older state. UIDs are never reused.
    pub fn roll_back(&mut self, older: Self) {
        *self = Self { uids: self.uids, ..older };
    }

    pub fn get(&self, key: &Key) -> Option<&Value> {
        self.objects.get(key).map(|object| &**object)
    }

    pub fn find(&self, key: &Key) -> ApiResult<&Value> {
        self.get(key).ok_or_else(|| ApiError::not_found(key.kind.plural, &key.name))
    }

    /// Lists the objects of a kind, in all namespaces if `namespace` is empty.
    pub fn list(&self, kind: Kind, namespace: &str) -> Vec<(Key, Arc<Value>)> {
        let matching = self.objects.iter().filter(|(key, _)| {
            key.kind == kind && (namespace.is_empty() || key.namespace == namespace)
        });
        matching.map(|(key, object)| (key.clone(), object.clone())).collect()
    }

    /// Like `list`, but as of `revision`.
    pub fn list_at(&self, kind: Kind, namespace: &str, revision: u64) -> Vec<(Key, Arc<Value>)> {
        let mut objects = BTreeMap::new();
        for change in self.history.iter().take_while(|change| change.revision <= revision) {
            let key = &change.key;
            if key.kind == kind && (namespace.is_empty() || key.namespace == namespace) {
                match &change.after {
                    Some(object) => objects.insert(key.clone(), object.clone()),
                    None => objects.remove(key),
                };
            }
        }
        objects.into_iter().collect()
    }

    /// Whether both stores hold the same objects, ignoring resourceVersions, and would assign the
    /// same UIDs.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        let mut pairs = self.objects.values().zip(other.objects.values());
        (self.uids, self.compacted, self.lag) == (other.uids, other.compacted, other.lag)
            && self.objects.keys().eq(other.objects.keys())
            && pairs.all(|(left, right)| {
                Arc::ptr_eq(left, right) || unversioned(left) == unversioned(right)
            })
    }

    pub fn all(&self) -> impl Iterator<Item = (&Key, &Value)> {
        self.objects.iter().map(|(key, object)| (key, &**object))
    }

    /// Stores a new object, and sets its UID, creation time, revision and generation.
    pub fn create(&mut self, key: Key, mut object: Value) -> ApiResult<Value> {
        if self.objects.contains_key(&key) {
            let message = format!("{} \"{}\" already exists", key.kind.plural, key.name);
            return Err(ApiError::new(409, "AlreadyExists", message));
        }
        self.uids += 1;
        object["apiVersion"] = json!(key.kind.api_version());
        object["kind"] = json!(key.kind.name);
        let metadata = &mut object["metadata"];
        metadata["name"] = json!(key.name);
        if key.kind.namespaced {
            metadata["namespace"] = json!(key.namespace);
        }
        metadata["uid"] = json!(format!("00000000-0000-4000-8000-{:012x}", self.uids));
        metadata["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
        metadata["generation"] = json!(1);
        Ok(self.put(key, object))
    }

    /// Stores a new version of an object, unless it is unchanged.
    pub fn replace(&mut self, key: &Key, mut object: Value) -> ApiResult<Value> {
        let live = self.find(key)?.clone();
        for field in ["uid", "creationTimestamp", "resourceVersion", "generation", "name"] {
            object["metadata"][field] = live["metadata"][field].clone();
        }
        if let Some(timestamp) = live["metadata"].get("deletionTimestamp") {
            object["metadata"]["deletionTimestamp"] = timestamp.clone();
        }
        if object == live {
            return Ok(live);
        }
        let body = |object: &Value| {
            let mut body = object.clone();
            if let Some(fields) = body.as_object_mut() {
                fields.remove("metadata");
                fields.remove("status");
            }
            body
        };
        if body(&object) != body(&live) {
            let generation = live["metadata"]["generation"].as_u64().unwrap_or(0);
            object["metadata"]["generation"] = json!(generation + 1);
        }
        let object = self.put(key.clone(), object);
        if deletion_is_due(&object) {
            self.remove(key);
        }
        Ok(object)
    }

    /// Deletes an object, or marks it as terminating if it has finalizers or `wait_for_kubelet`.
    pub fn mark_deleted(&mut self, key: &Key, wait_for_kubelet: bool) -> ApiResult<Value> {
        let mut object = self.find(key)?.clone();
        if !wait_for_kubelet && finalizers(&object).is_empty() {
            self.remove(key);
        } else if object["metadata"].get("deletionTimestamp").is_none() {
            object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
            object = self.put(key.clone(), object);
        }
        Ok(object)
    }

    pub fn remove(&mut self, key: &Key) {
        if let Some(before) = self.objects.remove(key) {
            let mut before = Value::clone(&before);
            self.revision += 1;
            let (revision, key) = (self.revision, key.clone());
            before["metadata"]["resourceVersion"] = json!(revision.to_string());
            self.history.push(Change {
                revision,
                key,
                before: Some(Arc::new(before)),
                after: None,
            });
        }
    }

    fn put(&mut self, key: Key, mut object: Value) -> Value {
        self.revision += 1;
        let revision = self.revision;
        object["metadata"]["resourceVersion"] = json!(revision.to_string());
        let version = Arc::new(object.clone());
        let before = self.objects.insert(key.clone(), Arc::clone(&version));
        self.history.push(Change { revision, key, before, after: Some(version) });
        object
    }
}

fn unversioned(object: &Value) -> Value {
    let mut object = object.clone();
    object["metadata"]["resourceVersion"] = Value::Null;
    object
}

pub fn finalizers(object: &Value) -> &[Value] {
    let list = object.pointer("/metadata/finalizers").and_then(Value::as_array);
    list.map_or(&[], Vec::as_slice)
}

/// Whether a terminating object has no finalizers left. Pods are removed by their kubelet instead.
fn deletion_is_due(object: &Value) -> bool {
    object["metadata"].get("deletionTimestamp").is_some()
        && finalizers(object).is_empty()
        && object["kind"] != "Pod"
}
