//! Imports between the files of a folder must be acyclic, so that a reader who follows a request
//! never returns to an earlier file.

use std::collections::{BTreeMap, BTreeSet};

use crate::Source;
use crate::paths::{module_of, referenced_paths};

/// The source root, crate name and path of each folder that is checked.
const ACYCLIC_FOLDERS: &[(&str, &str, &str)] = &[
    ("node/server/src/", "kvasir", "background"),
    ("node/server/src/", "kvasir", "cluster"),
    ("node/server/src/", "kvasir", "coordinator"),
    ("node/server/src/", "kvasir", "coordinator/atomic"),
    ("node/server/src/", "kvasir", "coordinator/messages"),
    ("node/server/src/", "kvasir", "coordinator/read"),
    ("node/server/src/", "kvasir", "coordinator/route"),
    ("node/server/src/", "kvasir", "coordinator/write"),
    ("node/server/src/", "kvasir", "edge"),
    ("node/server/src/", "kvasir", "edge/admin"),
    ("node/server/src/", "kvasir", "edge/http"),
    ("node/server/src/", "kvasir", "edge/redis"),
    ("node/server/src/", "kvasir", "peer"),
    ("node/server/src/", "kvasir", "replica"),
    ("node/server/src/", "kvasir", "serve"),
    ("node/server/src/", "kvasir", "peer_service"),
    ("node/core/src/", "kvasir_core", "gossip"),
    ("node/core/src/", "kvasir_core", "redis"),
    ("node/core/src/", "kvasir_core", "ring"),
    ("node/core/src/", "kvasir_core", "version"),
];

type ImportGraph = BTreeMap<String, BTreeSet<String>>;

/// Returns one cycle for each folder that has any.
pub fn find_cycles(sources: &[Source]) -> Vec<String> {
    let folder_cycle = |(root, crate_name, folder): &(&str, &str, &str)| {
        let graph = import_graph(sources, (root, crate_name), folder);
        assert!(graph.len() > 1, "{root}{folder} has no files: it moved");
        let files = find_cycle(&graph)?;
        Some(format!("{root}{folder}: {}", files.join(" -> ")))
    };
    ACYCLIC_FOLDERS.iter().filter_map(folder_cycle).collect()
}

/// The graph node for the folder's own module. Items that it only re-exports count toward the file
/// that defines them.
const PARENT: &str = "mod";

/// Builds the import graph of the files and subfolders directly under `folder`.
fn import_graph(sources: &[Source], (root, crate_name): (&str, &str), folder: &str) -> ImportGraph {
    let folder_module: Vec<String> = folder.split('/').map(str::to_string).collect();
    let inside = |source: &&Source| {
        let rest = source.path.strip_prefix(&format!("{root}{folder}"));
        rest.is_some_and(|rest| rest == ".rs" || rest.starts_with('/'))
            && crate::is_production(&source.path)
    };
    let files: Vec<(String, BTreeSet<Vec<String>>)> = sources
        .iter()
        .filter(inside)
        .map(|file| {
            let module = module_of(root, &file.path);
            let name = module.get(folder_module.len()).map_or(PARENT, String::as_str).to_string();
            let referenced = referenced_paths((root, crate_name), file).0.into_iter();
            (
                name,
                referenced
                    .filter_map(|path| Some(path.strip_prefix(&folder_module[..])?.to_vec()))
                    .collect(),
            )
        })
        .collect();
    let names: BTreeSet<&String> = files.iter().map(|(name, _)| name).collect();
    let parent_paths =
        files.iter().filter(|(name, _)| name == PARENT).flat_map(|(_, referenced)| referenced);
    let reexports: BTreeMap<&String, &String> =
        parent_paths.filter_map(|path| Some((path.last()?, path.first()?))).collect();
    let file_of = |path: &Vec<String>| {
        let first = path.first()?;
        let reexports = || reexports.get(first).copied().filter(|file| names.contains(file));
        let file = if names.contains(first) { Some(first) } else { reexports() };
        Some(file.map_or(PARENT, String::as_str).to_string())
    };
    let mut graph = ImportGraph::new();
    for (from, referenced) in &files {
        let to = referenced.iter().filter_map(file_of).filter(|to| to != from);
        graph.entry(from.clone()).or_default().extend(to);
    }
    graph
}

/// Returns the files of one cycle, with the first repeated at the end.
fn find_cycle(graph: &ImportGraph) -> Option<Vec<String>> {
    let mut remaining = graph.clone();
    // A file that imports none of the remaining files is in no cycle.
    while let Some(leaf) =
        remaining.iter().find(|(_, to)| to.is_empty()).map(|(name, _)| name.clone())
    {
        remaining.remove(&leaf);
        remaining.values_mut().for_each(|to| to.retain(|name| *name != leaf));
    }
    let mut path = vec![remaining.keys().next()?.clone()];
    loop {
        let next = remaining[path.last()?].first()?.clone();
        if let Some(at) = path.iter().position(|name| *name == next) {
            path.push(next);
            return Some(path.split_off(at));
        }
        path.push(next);
    }
}

#[test]
fn find_cycle_returns_the_files_in_it() {
    let graph = |pairs: &[(&str, &[&str])]| -> ImportGraph {
        let to_set = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        pairs.iter().map(|(from, to)| ((*from).to_string(), to_set(to))).collect()
    };
    assert_eq!(find_cycle(&graph(&[("a", &["b", "c"]), ("b", &["c"]), ("c", &[])])), None);
    let cycle = find_cycle(&graph(&[("a", &["b"]), ("b", &["c"]), ("c", &["b"])]));
    assert_eq!(cycle.unwrap(), ["b", "c", "b"]);
}
