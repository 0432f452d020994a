//! Files of one folder name each other in one direction: whoever follows a request from the first file never comes back
//! to one that was read already.

use std::collections::{BTreeMap, BTreeSet};

use crate::Source;
use crate::paths::{module_of, named};

/// Folders whose files stand in such an order.
const ORDERED: &[(&str, &str, &str)] = &[
    ("node/src/", "kvasir", "background"),
    ("node/src/", "kvasir", "cluster"),
    ("node/src/", "kvasir", "coordinator"),
    ("node/src/", "kvasir", "edge"),
    ("node/src/", "kvasir", "edge/admin"),
    ("node/src/", "kvasir", "edge/http"),
    ("node/src/", "kvasir", "edge/redis"),
    ("node/src/", "kvasir", "peer"),
    ("node/src/", "kvasir", "replica"),
    ("node/src/", "kvasir", "serve"),
    ("node/src/", "kvasir", "peer_service"),
    ("node/core/src/", "kvasir_core", "gossip"),
    ("node/core/src/", "kvasir_core", "ring"),
];

type Arrows = BTreeMap<String, BTreeSet<String>>;

/// One cycle of each folder that has any.
pub fn found(sources: &[Source]) -> Vec<String> {
    let cycle = |(root, own, folder): &(&str, &str, &str)| {
        let arrows = arrows(sources, (root, own), folder);
        assert!(arrows.len() > 1, "{root}{folder} has no files: it moved");
        let files = cycle(&arrows)?;
        Some(format!("{root}{folder}: {}", files.join(" -> ")))
    };
    ORDERED.iter().filter_map(cycle).collect()
}

/// The file of the folder itself, for what it defines and does not only pass on.
const PARENT: &str = "mod";

/// Which files (or folders) right below `folder` name which.
fn arrows(sources: &[Source], (root, own): (&str, &str), folder: &str) -> Arrows {
    let above: Vec<String> = folder.split('/').map(str::to_string).collect();
    let inside = |source: &&Source| {
        source.path.starts_with(&format!("{root}{folder}/")) && crate::is_production(&source.path)
    };
    let files: Vec<(String, BTreeSet<Vec<String>>)> = sources
        .iter()
        .filter(inside)
        .map(|file| {
            let module = module_of(root, &file.path);
            let name = module.get(above.len()).map_or(PARENT, String::as_str).to_string();
            let named = named((root, own), file).0.into_iter();
            (name, named.filter_map(|path| Some(path.strip_prefix(&above[..])?.to_vec())).collect())
        })
        .collect();
    let names: BTreeSet<&String> = files.iter().map(|(name, _)| name).collect();
    let parent = files.iter().filter(|(name, _)| name == PARENT).flat_map(|(_, named)| named);
    let passed_on: BTreeMap<&String, &String> =
        parent.filter_map(|path| Some((path.last()?, path.first()?))).collect();
    let file_of = |path: &Vec<String>| {
        let first = path.first()?;
        let passed_on = || passed_on.get(first).copied().filter(|file| names.contains(file));
        let file = if names.contains(first) { Some(first) } else { passed_on() };
        Some(file.map_or(PARENT, String::as_str).to_string())
    };
    let mut arrows = Arrows::new();
    for (from, named) in &files {
        let to = named.iter().filter_map(file_of).filter(|to| to != from);
        arrows.entry(from.clone()).or_default().extend(to);
    }
    arrows
}

/// The files of a cycle, the first one again at its end.
fn cycle(arrows: &Arrows) -> Option<Vec<String>> {
    let mut left = arrows.clone();
    // What names none of the others that are left is in no cycle.
    while let Some(last) = left.iter().find(|(_, to)| to.is_empty()).map(|(name, _)| name.clone()) {
        left.remove(&last);
        left.values_mut().for_each(|to| to.retain(|name| *name != last));
    }
    let mut path = vec![left.keys().next()?.clone()];
    loop {
        let next = left[path.last()?].first()?.clone();
        if let Some(at) = path.iter().position(|name| *name == next) {
            path.push(next);
            return Some(path.split_off(at));
        }
        path.push(next);
    }
}

#[test]
fn a_cycle_is_named() {
    let arrows = |pairs: &[(&str, &[&str])]| -> Arrows {
        let own = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        pairs.iter().map(|(from, to)| ((*from).to_string(), own(to))).collect()
    };
    assert_eq!(cycle(&arrows(&[("a", &["b", "c"]), ("b", &["c"]), ("c", &[])])), None);
    let found = cycle(&arrows(&[("a", &["b"]), ("b", &["c"]), ("c", &["b"])]));
    assert_eq!(found.unwrap(), ["b", "c", "b"]);
}
