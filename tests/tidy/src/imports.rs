//! Any import that the [`table`] does not list fails, and so does a component that is missing from it.

mod table;

use crate::Source;
use crate::paths::{module_of, referenced_paths};
use table::CRATES;

/// Returns one line for each violation of the table.
pub fn violations(sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for (root, name, table, crates) in CRATES {
        for source in sources.iter().filter(|s| s.path.starts_with(root)) {
            let component = component_of(&module_of(root, &source.path));
            if component.is_empty()
                || source.path.ends_with("tests.rs")
                || source.path.ends_with("/mod.rs") && component == "edge"
            {
                continue;
            }
            let Some((_, allowed)) = table.iter().find(|(r, _)| *r == component) else {
                let message = format!(
                    "{}: component `{component}` of {name} is not in the import table",
                    source.path
                );
                found.push(message);
                continue;
            };
            let (inside, others) = referenced_paths((root, name), source);
            for to in inside.iter().map(|path| component_of(path)) {
                let known = table.iter().any(|(r, _)| *r == to);
                if known && to != component && !allowed.contains(&to.as_str()) {
                    found.push(format!("{}: `{component}` must not import `{to}`", source.path));
                }
            }
            for to in others.iter().filter(|to| !crates.contains(&to.as_str())) {
                found.push(format!("{}: {name} must not import {to}", source.path));
            }
        }
    }
    found.sort();
    found.dedup();
    found
}

/// Returns a module's component: its first path segment, or the first two under `edge`, which has a
/// component for each protocol.
fn component_of(module: &[String]) -> String {
    let names = if module.first().is_some_and(|first| first == "edge") { 2 } else { 1 };
    module[..module.len().min(names)].join("/")
}
