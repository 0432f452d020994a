//! Server-side apply and field ownership, to the extent that an operator can observe them.
//!
//! A field is identified by its path in the notation of `managedFields` (`f:spec`,
//! `k:{"name":"x"}`, and `.` for a list item itself). Lists whose items have a key are merged item
//! by item; all other lists are atomic. A field that a manager applied before and now omits is
//! removed, unless another manager owns it. Changing a field that another manager owns is a
//! conflict, unless the apply is forced.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

pub type FieldPath = Vec<String>;

/// Lists that are merged by key, and the keys.
const MERGE_KEYS: &[(&str, &[&str])] = &[
    ("containers", &["name"]),
    ("initContainers", &["name"]),
    ("env", &["name"]),
    ("volumes", &["name"]),
    ("volumeMounts", &["mountPath"]),
    ("imagePullSecrets", &["name"]),
    ("ownerReferences", &["uid"]),
    ("conditions", &["type"]),
    ("ports", &["containerPort", "port", "protocol"]),
    ("topologySpreadConstraints", &["topologyKey", "whenUnsatisfiable"]),
    ("nodeStatuses", &["id"]),
    ("racks", &["name"]),
];

/// Returns the key of an item of the list called `list`, or `None` if the list is atomic.
fn key_of(list: &str, item: &Value) -> Option<String> {
    let (_, keys) = MERGE_KEYS.iter().find(|(name, _)| *name == list)?;
    let item = item.as_object()?;
    let key: Map<String, Value> =
        keys.iter().filter_map(|key| Some(((*key).to_owned(), item.get(*key)?.clone()))).collect();
    (!key.is_empty()).then(|| format!("k:{}", Value::Object(key)))
}

fn is_keyed(list: &str, items: &[Value]) -> bool {
    !items.is_empty() && items.iter().all(|item| key_of(list, item).is_some())
}

/// Every leaf below `value`, with its value. An item of a keyed list is a leaf too.
pub fn leaves(value: &Value) -> BTreeMap<FieldPath, Value> {
    let mut out = BTreeMap::new();
    collect(value, "", &mut Vec::new(), &mut out);
    out
}

fn collect(value: &Value, name: &str, path: &mut FieldPath, out: &mut BTreeMap<FieldPath, Value>) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (field, value) in fields {
                path.push(format!("f:{field}"));
                collect(value, field, path, out);
                path.pop();
            }
        }
        Value::Array(items) if is_keyed(name, items) => {
            for item in items {
                path.push(key_of(name, item).expect("checked above"));
                path.push(".".to_owned());
                out.insert(path.clone(), Value::Null);
                path.pop();
                collect(item, "", path, out);
                path.pop();
            }
        }
        value => {
            out.insert(path.clone(), value.clone());
        }
    }
}

/// Drops every null, as the API server does with applied objects.
pub fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let kept = fields.iter().filter(|(_, value)| !value.is_null());
            Value::Object(kept.map(|(name, value)| (name.clone(), without_nulls(value))).collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(without_nulls).collect()),
        value => value.clone(),
    }
}

pub fn merge(live: &Value, applied: &Value) -> Value {
    merge_named(live, applied, "")
}

fn merge_named(live: &Value, applied: &Value, name: &str) -> Value {
    match (live, applied) {
        (Value::Object(live), Value::Object(applied)) => {
            let mut out = live.clone();
            for (field, value) in applied {
                let merged = match live.get(field) {
                    Some(old) => merge_named(old, value, field),
                    None => value.clone(),
                };
                out.insert(field.clone(), merged);
            }
            Value::Object(out)
        }
        (Value::Array(live), Value::Array(applied))
            if is_keyed(name, live) && is_keyed(name, applied) =>
        {
            let mut out = live.clone();
            for item in applied {
                let key = key_of(name, item);
                match out.iter_mut().find(|old| key_of(name, old) == key) {
                    Some(old) => *old = merge_named(old, item, ""),
                    None => out.push(item.clone()),
                }
            }
            Value::Array(out)
        }
        (_, applied) => applied.clone(),
    }
}

/// Removes the field at `path`, and any parents that become empty.
pub fn remove(value: &mut Value, path: &[String]) {
    remove_named(value, path, "");
}

fn remove_named(value: &mut Value, path: &[String], name: &str) {
    let [head, rest @ ..] = path else { return };
    match value {
        Value::Object(fields) => {
            let Some(field) = head.strip_prefix("f:") else { return };
            if rest.is_empty() {
                fields.remove(field);
            } else if let Some(inner) = fields.get_mut(field) {
                remove_named(inner, rest, field);
                if is_empty(inner) {
                    fields.remove(field);
                }
            }
        }
        Value::Array(items) if head.starts_with("k:") => {
            let at = items.iter().position(|item| key_of(name, item).as_ref() == Some(head));
            let Some(at) = at else { return };
            if rest == ["."] {
                items.remove(at);
            } else {
                remove_named(&mut items[at], rest, "");
            }
        }
        _ => {}
    }
}

fn is_empty(value: &Value) -> bool {
    value.as_object().is_some_and(Map::is_empty) || value.as_array().is_some_and(Vec::is_empty)
}

/// Converts paths into a `fieldsV1` tree.
pub fn tree(paths: &BTreeSet<FieldPath>) -> Value {
    let mut root = json!({});
    for path in paths {
        let mut at = &mut root;
        for segment in path {
            at = at
                .as_object_mut()
                .expect("built of objects")
                .entry(segment.clone())
                .or_insert_with(|| json!({}));
        }
    }
    root
}

/// Converts a `fieldsV1` tree into paths.
pub fn paths(tree: &Value) -> BTreeSet<FieldPath> {
    fn walk(tree: &Value, path: &mut FieldPath, out: &mut BTreeSet<FieldPath>) {
        match tree.as_object() {
            Some(fields) if !fields.is_empty() => {
                for (segment, children) in fields {
                    path.push(segment.clone());
                    walk(children, path, out);
                    path.pop();
                }
            }
            _ => {
                out.insert(path.clone());
            }
        }
    }
    let mut out = BTreeSet::new();
    if tree.as_object().is_some_and(|tree| !tree.is_empty()) {
        walk(tree, &mut Vec::new(), &mut out);
    }
    out
}

/// One entry of `managedFields`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManagedFields {
    pub manager: String,
    /// `Apply` or `Update`.
    pub operation: String,
    pub subresource: String,
    pub fields: BTreeSet<FieldPath>,
}

pub fn owners(object: &Value) -> Vec<ManagedFields> {
    let entries = object.pointer("/metadata/managedFields").and_then(Value::as_array);
    let text = |entry: &Value, field: &str| entry[field].as_str().unwrap_or_default().to_owned();
    entries
        .into_iter()
        .flatten()
        .map(|entry| ManagedFields {
            manager: text(entry, "manager"),
            operation: text(entry, "operation"),
            subresource: text(entry, "subresource"),
            fields: paths(&entry["fieldsV1"]),
        })
        .collect()
}

pub fn set_owners(object: &mut Value, owners: &[ManagedFields]) {
    let api_version = object["apiVersion"].clone();
    let entries: Vec<Value> = owners
        .iter()
        .filter(|managed| !managed.fields.is_empty())
        .map(|managed| {
            let mut entry = json!({
                "manager": managed.manager, "operation": managed.operation,
                "apiVersion": api_version, "fieldsType": "FieldsV1",
                "fieldsV1": tree(&managed.fields),
            });
            if !managed.subresource.is_empty() {
                entry["subresource"] = json!(managed.subresource);
            }
            entry
        })
        .collect();
    object["metadata"]["managedFields"] = Value::Array(entries);
}

/// Fields of other managers that an apply would change: manager and path.
pub type Conflicts = Vec<(String, String)>;

/// Applies `wanted` as `manager`. The caller must have removed its nulls and identifying fields.
pub fn apply(
    live: &Value,
    wanted: &Value,
    (manager, subresource): (&str, &str),
    force: bool,
) -> Result<Value, Conflicts> {
    let mut owners = owners(live);
    let wanted_leaves = leaves(wanted);
    let live_leaves = leaves(live);
    let is_own_entry = |managed: &ManagedFields| {
        managed.manager == manager
            && managed.operation == "Apply"
            && managed.subresource == subresource
    };
    let before =
        owners.iter().find(|managed| is_own_entry(managed)).map(|managed| managed.fields.clone());
    let mut conflicts = Conflicts::new();
    for managed in owners.iter_mut().filter(|managed| !is_own_entry(managed)) {
        let conflicting: Vec<FieldPath> = managed
            .fields
            .iter()
            .filter(|path| {
                let wanted = wanted_leaves.get(*path);
                wanted.is_some_and(|value| live_leaves.get(*path) != Some(value))
            })
            .cloned()
            .collect();
        for path in conflicting {
            if !force {
                conflicts.push((managed.manager.clone(), path.join(".")));
            }
            managed.fields.remove(&path);
        }
    }
    if !conflicts.is_empty() {
        return Err(conflicts);
    }
    let mut out = live.clone();
    // Remove keyed list items before their fields, because an item cannot be found without its key.
    let mut before: Vec<FieldPath> = before.into_iter().flatten().collect();
    before.sort_by_key(|path| path.last().is_none_or(|last| last != "."));
    for path in before {
        let others = owners.iter().filter(|managed| !is_own_entry(managed));
        let kept = others.flat_map(|managed| &managed.fields).any(|other| *other == path);
        if !wanted_leaves.contains_key(&path) && !kept {
            remove(&mut out, &path);
        }
    }
    let mut out = merge(&out, wanted);
    let fields: BTreeSet<FieldPath> = wanted_leaves.into_keys().collect();
    match owners.iter_mut().find(|managed| is_own_entry(managed)) {
        Some(managed) => managed.fields = fields,
        None => owners.push(ManagedFields {
            manager: manager.to_owned(),
            operation: "Apply".to_owned(),
            subresource: subresource.to_owned(),
            fields,
        }),
    }
    set_owners(&mut out, &owners);
    Ok(out)
}

/// Records a plain update by `manager`, which takes ownership of the changed fields. A field that
/// was applied but then omitted by normalization, such as a zero, keeps its manager.
pub fn record_update(before: &Value, after: &mut Value, manager: &str, subresource: &str) {
    let mut owners = owners(before);
    let old = leaves(before);
    let is_body = |path: &FieldPath| {
        let top = path.first().map(String::as_str);
        let second = path.get(1).map(String::as_str);
        let tracked = ["f:labels", "f:annotations", "f:ownerReferences", "f:finalizers"];
        match top {
            Some("f:apiVersion" | "f:kind") => false,
            Some("f:metadata") => second.is_some_and(|second| tracked.contains(&second)),
            _ => true,
        }
    };
    let new = leaves(after);
    let changed: BTreeSet<FieldPath> = new
        .iter()
        .filter(|(path, value)| is_body(path) && old.get(*path) != Some(value))
        .map(|(path, _)| path.clone())
        .collect();
    for managed in &mut owners {
        let removed = |path: &FieldPath| old.contains_key(path) && !new.contains_key(path);
        managed.fields.retain(|path| !changed.contains(path) && !removed(path));
    }
    let is_own_entry = |managed: &&mut ManagedFields| {
        managed.manager == manager
            && managed.operation == "Update"
            && managed.subresource == subresource
    };
    match owners.iter_mut().find(is_own_entry) {
        Some(managed) => managed.fields.extend(changed),
        None => owners.push(ManagedFields {
            manager: manager.to_owned(),
            operation: "Update".to_owned(),
            subresource: subresource.to_owned(),
            fields: changed,
        }),
    }
    set_owners(after, &owners);
}
