//! `promises.txt` must name a test for every promise on the manual's pages about guarantees and
//! atomic operations.
//!
//! Every table row, list item and sentence on those pages counts as a promise. A row of that file
//! quotes the first words of one or more promises, and names their tests or explains why they
//! promise nothing.

use crate::{Source, assert_no_violations, repo_root, sources};

const TABLES: &str = "tests/tidy/promises.txt";
/// Each page with the heading of its table in that file.
const PAGES: &[(&str, &str)] = &[
    ("docs/concepts/guarantees.md", "### Guarantees"),
    ("docs/concepts/atomic.md", "### Atomic operations"),
];
const NO_PROMISE: &str = "No promise: ";

/// Removes emphasis, backticks and link targets.
fn strip_markdown(markdown: &str) -> String {
    let mut chunks = markdown.split("](");
    let first = chunks.next().unwrap_or_default();
    let rest = chunks.map(|chunk| chunk.split_once(')').map_or(chunk, |(_, rest)| rest));
    String::from_iter([first].into_iter().chain(rest)).replace(['*', '`', '['], "")
}

/// Returns the rows of all tables, without their headers and outer bars.
fn table_rows(text: &str) -> Vec<&str> {
    let mut rows = Vec::new();
    for row in text.lines().filter_map(|line| line.strip_prefix('|')) {
        match row.chars().all(|c| "|-: ".contains(c)) {
            true => drop(rows.pop()),
            false => rows.push(row.trim().trim_end_matches('|')),
        }
    }
    rows
}

fn promises(page: &str) -> Vec<String> {
    let prose: String = page.split("```").step_by(2).collect();
    let mut found = Vec::from_iter(table_rows(&prose).into_iter().map(strip_markdown));
    for line in prose.lines().map(str::trim) {
        if line.is_empty() || line.starts_with(['#', '|']) || line.starts_with("<!--") {
            continue;
        }
        let numbered = line.split_once(". ").filter(|(number, _)| number.parse::<u8>().is_ok());
        match line.strip_prefix("- ").or(numbered.map(|(_, item)| item)) {
            Some(item) => found.push(strip_markdown(item)),
            None => found.extend(strip_markdown(line).split_inclusive(". ").map(str::to_string)),
        }
    }
    found
}

/// Returns the substrings enclosed by pairs of `mark`.
fn between(text: &str, mark: char) -> Vec<&str> {
    text.split(mark).skip(1).step_by(2).collect()
}

fn begins_with(promise: &str, words: &str) -> bool {
    promise.strip_prefix(words).is_some_and(|rest| !rest.starts_with(char::is_alphanumeric))
}

fn has_test(items: &[syn::Item], name: &str) -> bool {
    let is_test = |attribute: &syn::Attribute| {
        attribute.path().segments.last().is_some_and(|last| last.ident == "test")
    };
    items.iter().any(|item| match item {
        syn::Item::Fn(function) => function.sig.ident == name && function.attrs.iter().any(is_test),
        syn::Item::Mod(module) => module.content.iter().any(|(_, items)| has_test(items, name)),
        // Property tests are inside a macro invocation.
        syn::Item::Macro(item) => {
            item.mac.tokens.to_string().replace(' ', "").contains(&format!("#[test]fn{name}("))
        }
        _ => false,
    })
}

/// Returns whether `module::function` is a test. The module may be a file or any directory on the
/// file's path.
fn test_exists(sources: &[Source], test: &str) -> bool {
    let Some((module, name)) = test.rsplit_once("::") else { return false };
    let module = format!("/{}/", module.replace("::", "/"));
    sources.iter().any(|source| {
        source.path.replace(".rs", "/").contains(&module)
            && source.text.contains(name)
            && has_test(&source.syntax().items, name)
    })
}

fn violations(page: &str, table: &str, sources: &[Source]) -> Vec<String> {
    let (promises, mut found) = (promises(page), Vec::new());
    let mut quoted = Vec::new();
    for row in table_rows(table) {
        let (beginnings, tests) = row.split_once('|').unwrap_or((row, ""));
        let (beginnings, tests) = (between(beginnings, '"'), tests.trim());
        let names = between(tests, '`');
        if beginnings.is_empty() || (names.is_empty() && !tests.starts_with(NO_PROMISE)) {
            found.push(format!("this row lacks a quotation or a test: {}", row.trim()));
        }
        let missing = names.into_iter().filter(|name| !test_exists(sources, name));
        found.extend(missing.map(|name| format!("there is no test {name}")));
        for beginning in beginnings {
            match promises.iter().filter(|promise| begins_with(promise, beginning)).count() {
                1 => quoted.push(beginning),
                count => found.push(format!("{count} promises begin with \"{beginning}\"")),
            }
        }
    }
    let untested =
        promises.iter().filter(|promise| !quoted.iter().any(|q| begins_with(promise, q)));
    found.extend(untested.map(|promise| format!("no row for: {:.80}", promise.trim())));
    found
}

#[test]
fn promises_name_existing_tests() {
    let read = |path| std::fs::read_to_string(repo_root().join(path)).expect("a readable page");
    let (tables, sources, mut found) = (read(TABLES), sources(), Vec::new());
    for (page, heading) in PAGES {
        let (_, section) = tables.split_once(heading).expect("a table for each page");
        let table = section.split("\n#").next().unwrap_or_default();
        let violations = violations(&read(page), table, &sources);
        found.extend(violations.iter().map(|violation| format!("{page}: {violation}")));
    }
    assert_no_violations(&format!("promises and the tables of {TABLES} disagree"), found);
}

#[test]
fn promise_check_finds_missing_rows_and_missing_tests() {
    let page = "# Title\n\nA [term](a.md) is defined. Writes **last**.\n\n```\ncode\n```\n\n\
                | Head |\n|---|\n| `GET` reads. |\n\n- Keys expire. Soon.\n\n1. Locks hold.\n";
    let table = "| Promise | Test |\n|---|---|\n| \"A term is\" | No promise: a definition |\n\
                 | \"Writes last\", \"GET reads\" | `disk::random` |\n\
                 | \"Keys expire\", \"Locks hold\" | `disk::lasts`, `sim::disk::inner` |\n";
    let text = "#[test] fn lasts() {} fn helper() {} // fn gone() {}\n\
                mod tests { #[tokio::test] async fn inner() {} }\n\
                proptest! { #[test] fn random(n in 0..9) {} }";
    let sources = [Source { path: "tests/sim/disk.rs".to_string(), text: text.to_string() }];
    let check = |page: &str, table: &str| violations(page, table, &sources);
    assert_eq!(check(page, table), [""; 0]);
    for added in ["| New. |", "- New.", "2. New.", "New."] {
        assert_eq!(check(&format!("{page}{added}\n"), table), ["no row for: New."]);
    }
    assert_eq!(check(&page.replace("defined.", "defined. New."), table), ["no row for: New."]);
    for name in ["disk::helper", "disk::gone", "other::inner", "inner"] {
        let table = table.replace("sim::disk::inner", name);
        assert_eq!(check(page, &table), [format!("there is no test {name}")]);
    }
    assert_eq!(
        check(&page.replace("1. Locks hold.", ""), table),
        ["0 promises begin with \"Locks hold\""]
    );
    assert_eq!(check(&format!("{page}- Keys expire twice.\n"), table).len(), 3);
    assert_eq!(
        check(page, &table.replace("No promise: a definition", "later")),
        ["this row lacks a quotation or a test: \"A term is\" | later"]
    );
}
