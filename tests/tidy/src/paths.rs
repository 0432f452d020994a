//! Which modules a file names, in `use` and in paths, as seen from the top of its crate.

use std::collections::BTreeSet;
use std::path::Path;

use syn::visit::Visit;

use crate::Source;

/// The module that a file holds: `ring/transitions/table.rs` is `[ring, transitions, table]`; empty for the top of a library.
pub fn module_of(root: &str, path: &str) -> Vec<String> {
    let inner = path.strip_prefix(root).unwrap_or(path);
    let names = Path::new(inner).with_extension("");
    let mut module: Vec<String> = names.iter().map(|s| s.to_string_lossy().into_owned()).collect();
    if module.last().is_some_and(|last| last == "mod" || last == "lib") {
        module.pop();
    }
    module
}

/// What a file of a crate names outside its tests: items inside the crate, and other crates of this workspace.
pub fn named(
    (root, own): (&str, &str),
    source: &Source,
) -> (BTreeSet<Vec<String>>, BTreeSet<String>) {
    let module = module_of(root, &source.path);
    let (inside, others) = (BTreeSet::new(), BTreeSet::new());
    let mut reader = Reader { own, module, inside, others };
    reader.visit_file(&source.syntax());
    (reader.inside, reader.others)
}

struct Reader<'a> {
    own: &'a str,
    module: Vec<String>,
    inside: BTreeSet<Vec<String>>,
    others: BTreeSet<String>,
}

impl Reader<'_> {
    fn add(&mut self, segments: &[String]) {
        let Some(first) = segments.first() else { return };
        let from = |above: &[String], rest: &[String]| [above, rest].concat();
        match first.as_str() {
            "crate" => self.inside.insert(segments[1..].to_vec()),
            "super" => {
                let ups = segments.iter().take_while(|s| *s == "super").count();
                let above = self.module.len().saturating_sub(ups);
                self.inside.insert(from(&self.module[..above], &segments[ups..]))
            }
            name if name == self.own => self.inside.insert(segments[1..].to_vec()),
            name if name.starts_with("kvasir") => self.others.insert(name.to_string()),
            // A module below this one, if it is any.
            _ => self.inside.insert(from(&self.module, segments)),
        };
    }

    fn tree(&mut self, prefix: &[String], tree: &syn::UseTree) {
        let mut path = prefix.to_vec();
        match tree {
            syn::UseTree::Path(p) => {
                path.push(p.ident.to_string());
                self.tree(&path, &p.tree);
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
            syn::UseTree::Group(g) => g.items.iter().for_each(|item| self.tree(prefix, item)),
        }
    }
}

impl<'ast> Visit<'ast> for Reader<'_> {
    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        if !crate::is_test(&item.attrs) {
            self.tree(&[], &item.tree);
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
