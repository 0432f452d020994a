//! Finds the modules that a file refers to in `use` items and paths, relative to its crate root.

use std::collections::BTreeSet;
use std::path::Path;

use syn::visit::Visit;

use crate::Source;

/// Returns a file's module path: `ring/moves/stage.rs` is `[ring, moves, stage]`. The path of a
/// library's root is empty.
pub fn module_of(root: &str, path: &str) -> Vec<String> {
    let inner = path.strip_prefix(root).unwrap_or(path);
    let names = Path::new(inner).with_extension("");
    let mut module: Vec<String> = names.iter().map(|s| s.to_string_lossy().into_owned()).collect();
    if module.last().is_some_and(|last| last == "mod" || last == "lib") {
        module.pop();
    }
    module
}

/// Returns the paths within the crate, and the other workspace crates, that a file refers to
/// outside its tests.
pub fn referenced_paths(
    (root, crate_name): (&str, &str),
    source: &Source,
) -> (BTreeSet<Vec<String>>, BTreeSet<String>) {
    let module = module_of(root, &source.path);
    let (internal, other_crates) = (BTreeSet::new(), BTreeSet::new());
    let mut collector = PathCollector { crate_name, module, internal, other_crates };
    collector.visit_file(&source.syntax());
    (collector.internal, collector.other_crates)
}

struct PathCollector<'a> {
    crate_name: &'a str,
    module: Vec<String>,
    internal: BTreeSet<Vec<String>>,
    other_crates: BTreeSet<String>,
}

impl PathCollector<'_> {
    fn add(&mut self, segments: &[String]) {
        let Some(first) = segments.first() else { return };
        let from = |above: &[String], rest: &[String]| [above, rest].concat();
        match first.as_str() {
            "crate" => self.internal.insert(segments[1..].to_vec()),
            "super" => {
                let ups = segments.iter().take_while(|s| *s == "super").count();
                let above = self.module.len().saturating_sub(ups);
                self.internal.insert(from(&self.module[..above], &segments[ups..]))
            }
            name if name == self.crate_name => self.internal.insert(segments[1..].to_vec()),
            name if name.starts_with("kvasir") => self.other_crates.insert(name.to_string()),
            // Possibly a child module of this one.
            _ => self.internal.insert(from(&self.module, segments)),
        };
    }

    fn add_use_tree(&mut self, prefix: &[String], tree: &syn::UseTree) {
        let mut path = prefix.to_vec();
        match tree {
            syn::UseTree::Path(p) => {
                path.push(p.ident.to_string());
                self.add_use_tree(&path, &p.tree);
            }
            syn::UseTree::Name(n) => {
                path.push(n.ident.to_string());
                self.add(&path);
            }
            syn::UseTree::Rename(r) => {
                path.push(r.ident.to_string());
                self.add(&path);
            }
            syn::UseTree::Glob(_) => self.add(&path),
            syn::UseTree::Group(g) => {
                g.items.iter().for_each(|item| self.add_use_tree(prefix, item))
            }
        }
    }
}

impl<'ast> Visit<'ast> for PathCollector<'_> {
    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        if !crate::is_test(&item.attrs) {
            self.add_use_tree(&[], &item.tree);
        }
    }

    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        if !crate::is_test(&item.attrs) {
            self.module.push(item.ident.to_string());
            syn::visit::visit_item_mod(self, item);
            self.module.pop();
        }
    }

    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        if !crate::is_test(&item.attrs) {
            syn::visit::visit_item_fn(self, item);
        }
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let segments: Vec<String> = path.segments.iter().map(|s| s.ident.to_string()).collect();
        if segments.len() > 1 {
            self.add(&segments);
        }
        syn::visit::visit_path(self, path);
    }
}
