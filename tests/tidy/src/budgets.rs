//! Rules for each file: header, file and function length, module names, `unsafe`, and markers of
//! unfinished work.

use proc_macro2::{TokenStream, TokenTree};
use syn::spanned::Spanned;
use syn::visit::Visit;

use crate::{Source, assert_no_violations, is_production, is_test, sources, tracked_files};

/// Maximum lines in a file, excluding its tests.
const FILE_LINES_MAX: usize = 600;
/// Maximum lines in a function, from its signature to its closing brace.
const FUNCTION_LINES_MAX: usize = 70;
/// Names that do not describe a module's contents.
const BANNED_MODULES: &[&str] = &["util", "utils", "common", "helper", "helpers", "misc", "types"];
/// Files that may hold `unsafe`, each with its reason.
const UNSAFE_ALLOWED: &[(&str, &str)] = &[(
    "tests/src/power/volume.rs",
    "the ioctl that cuts the power of a file system has no safe wrapper",
)];
/// Markers of unfinished work. Each is split so that this file does not match.
const UNFINISHED_MARKERS: &[&str] = &[
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X:"),
    concat!("for ", "now"),
    concat!("place", "holder"),
];

#[test]
fn files_start_with_a_header() {
    let found =
        sources().iter().filter(|s| !s.text.starts_with("//!")).map(|s| s.path.clone()).collect();
    assert_no_violations("no `//!` header", found);
}

#[test]
fn files_stay_within_line_limit() {
    let found = sources()
        .iter()
        .filter(|s| is_production(&s.path))
        .filter_map(|s| {
            let lines = s.text.lines().take_while(|l| !l.starts_with("#[cfg(test)]")).count();
            (lines > FILE_LINES_MAX)
                .then(|| format!("{}: {lines} lines, at most {FILE_LINES_MAX}", s.path))
        })
        .collect();
    assert_no_violations("file too long", found);
}

struct FunctionLengthVisitor<'a> {
    source: &'a Source,
    found: Vec<String>,
}

impl FunctionLengthVisitor<'_> {
    fn check(&mut self, name: &syn::Ident, attrs: &[syn::Attribute], span: proc_macro2::Span) {
        let lines = span.end().line + 1 - span.start().line;
        if !is_test(attrs) && lines > FUNCTION_LINES_MAX {
            let path = &self.source.path;
            self.found
                .push(format!("{path}: `{name}` has {lines} lines, at most {FUNCTION_LINES_MAX}"));
        }
    }
}

impl<'ast> Visit<'ast> for FunctionLengthVisitor<'_> {
    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        if !is_test(&item.attrs) {
            syn::visit::visit_item_mod(self, item);
        }
    }

    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        let span = item.sig.span().join(item.block.span()).unwrap_or(item.block.span());
        self.check(&item.sig.ident, &item.attrs, span);
        syn::visit::visit_item_fn(self, item);
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        let span = item.sig.span().join(item.block.span()).unwrap_or(item.block.span());
        self.check(&item.sig.ident, &item.attrs, span);
        syn::visit::visit_impl_item_fn(self, item);
    }
}

#[test]
fn functions_stay_within_line_limit() {
    let mut found = Vec::new();
    for source in sources().iter().filter(|s| is_production(&s.path)) {
        let mut functions = FunctionLengthVisitor { source, found: Vec::new() };
        functions.visit_file(&source.syntax());
        found.append(&mut functions.found);
    }
    assert_no_violations("function too long", found);
}

#[test]
fn module_names_are_descriptive() {
    let found = tracked_files()
        .into_iter()
        .filter(|p| p.ends_with(".rs"))
        .filter(|p| p.split('/').any(|part| BANNED_MODULES.contains(&part.trim_end_matches(".rs"))))
        .collect();
    assert_no_violations("a module name that is too vague", found);
}

fn has_unsafe(tokens: TokenStream) -> bool {
    tokens.into_iter().any(|t| match t {
        TokenTree::Ident(i) => i == "unsafe",
        TokenTree::Group(g) => has_unsafe(g.stream()),
        TokenTree::Punct(_) | TokenTree::Literal(_) => false,
    })
}

#[test]
fn unsafe_appears_only_in_listed_files() {
    let found = sources()
        .iter()
        .filter(|s| s.text.contains("unsafe"))
        .filter(|s| has_unsafe(s.text.parse::<TokenStream>().expect("it parses")))
        .filter(|s| !UNSAFE_ALLOWED.iter().any(|(path, _)| *path == s.path))
        .map(|s| s.path.clone())
        .collect();
    assert_no_violations("`unsafe` outside the list", found);
}

#[test]
fn planted_bugs_are_not_in_a_plain_build() {
    let arguments = ["tree", "--locked", "--workspace", "--edges=normal", "--format={p} {f}"];
    let cargo = std::process::Command::new(env!("CARGO"))
        .args(arguments)
        .current_dir(crate::repo_root())
        .output();
    let tree = String::from_utf8(cargo.expect("cargo runs").stdout).expect("text");
    assert!(tree.contains("kvasir v") && !tree.contains("planted-bugs"), "{tree}");
}

#[test]
fn sources_have_no_unfinished_work_markers() {
    let mut found = Vec::new();
    for source in sources() {
        for (number, line) in source.text.lines().enumerate() {
            if UNFINISHED_MARKERS.iter().any(|w| line.contains(w)) {
                found.push(format!("{}:{}: {}", source.path, number + 1, line.trim()));
            }
        }
    }
    assert_no_violations("a marker of unfinished work", found);
}
