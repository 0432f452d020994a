//! Records every `status.operation` of a `KVCluster` with a watch, because polling could miss some.

use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use serde_json::Value;

use super::cluster::Kvc;

/// A running watch; it ends when this is dropped.
pub struct OperationWatcher {
    child: Child,
    seen: Arc<Mutex<Vec<Value>>>,
}

impl OperationWatcher {
    pub fn watch(kvc: &Kvc<'_>) -> Self {
        let args = ["get", "kvc", &kvc.name, "-n", &kvc.scenario.namespace, "-o", "json", "-w"];
        let child = Command::new("kubectl").args(args).stdout(Stdio::piped()).spawn();
        let mut child = child.expect("kubectl starts");
        let out = child.stdout.take().expect("piped");
        let seen = Arc::new(Mutex::new(Vec::new()));
        let all = Arc::clone(&seen);
        std::thread::spawn(move || {
            // The stream ends when kubectl exits, possibly in the middle of an object.
            let objects = serde_json::Deserializer::from_reader(out).into_iter::<Value>();
            for object in objects.map_while(Result::ok) {
                let operation = object["status"]["operation"].clone();
                let mut all = all.lock().expect("no panic");
                if operation.is_object() && all.last() != Some(&operation) {
                    all.push(operation);
                }
            }
        });
        Self { child, seen }
    }

    /// Returns every distinct state observed so far of the operations of this type.
    pub fn of_type(&self, kind: &str) -> Vec<Value> {
        let seen = self.seen.lock().expect("no panic");
        seen.iter().filter(|operation| operation["type"] == kind).cloned().collect()
    }

    /// Returns the operations of this type that moved data, each as its observed states in order.
    pub fn moves(&self, kind: &str) -> Vec<Vec<Value>> {
        let mut found: Vec<Vec<Value>> = Vec::new();
        for seen in self.of_type(kind).into_iter().filter(|o| o["movesTotal"].as_u64() > Some(0)) {
            match found.last_mut() {
                Some(last) if last[0]["id"] == seen["id"] => last.push(seen),
                _ => found.push(vec![seen]),
            }
        }
        found
    }
}

impl Drop for OperationWatcher {
    fn drop(&mut self) {
        // Ignore errors, because kubectl may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
