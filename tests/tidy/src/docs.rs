//! The manual: links and source paths resolve, every page is listed, and pages describe only the
//! current version.

use std::path::Path;

use crate::{assert_no_violations, repo_root, tracked_files};

/// Pages whose subject is the difference between versions.
const HISTORY_PAGES: &[&str] = &["docs/operate/upgrade.md", "docs/internals/storage-format.md"];
const LIBRARIES: &str = "docs/reference/redis-libraries.md";
/// Each section of this page may name the one version that it measured.
const BENCHMARKS: &str = "docs/benchmarks.md";
const SOURCE_ROOTS: &[&str] = &["node/", "operator/", "charts/", "crds/", "tests/", "docs/"];

/// Reads a page without its code blocks.
fn prose(path: &Path) -> String {
    let text = std::fs::read_to_string(repo_root().join(path)).expect("a readable page");
    text.split("```").step_by(2).collect()
}

fn pages() -> impl Iterator<Item = (String, String)> {
    let paths = tracked_files().into_iter().filter(|path| path.ends_with(".md"));
    paths.map(|path| (path.clone(), prose(Path::new(&path))))
}

/// The anchor that GitHub gives a heading.
fn anchor(line: &str) -> Option<String> {
    let title = line.strip_prefix('#')?.trim_start_matches('#').trim().to_lowercase();
    Some(title.replace(' ', "-").replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), ""))
}

fn resolves(page: &str, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let page = repo_root().join(page);
    let target = if file.is_empty() { page } else { page.with_file_name(file) };
    target.exists()
        && (fragment.is_empty() || prose(&target).lines().filter_map(anchor).any(|a| a == fragment))
}

#[test]
fn links_and_source_paths_resolve() {
    assert!(!resolves("README.md", "#absent") && !resolves("README.md", "absent.md"));
    let mut found = Vec::new();
    for (page, text) in pages() {
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let links = links.filter(|link| !link.starts_with("https://") && !resolves(&page, link));
        let spans = text.split('`').skip(1).step_by(2).chain(text.split("<!-- run by: ").skip(1));
        let paths = spans.filter_map(|span| span.split(' ').next()).filter(|path| {
            SOURCE_ROOTS.iter().any(|root| path.starts_with(root))
                && !repo_root().join(path).exists()
        });
        found.extend(links.chain(paths).map(|target| format!("{page}: {target}")));
    }
    assert_no_violations("a link or path that does not resolve", found);
}

#[test]
fn both_readmes_list_every_page() {
    for readme in ["README.md", "README.ko.md"] {
        let text = prose(Path::new(readme));
        let unlisted = |page: &String| page.starts_with("docs/") && !text.contains(page);
        assert_no_violations(
            &format!("missing in {readme}"),
            pages().map(|p| p.0).filter(unlisted).collect(),
        );
    }
}

/// Returns the abbreviated commit hashes and apparent earlier Kvasir versions in `text`.
fn versions(text: &str) -> Vec<&str> {
    let current: u32 = env!("CARGO_PKG_VERSION_MINOR").parse().expect("a number");
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '.');
    let words: Vec<&str> = words.map(|w| w.trim_matches('.')).filter(|w| !w.is_empty()).collect();
    let is_commit = |word: &str| {
        word.len() == 7
            && word.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'))
            && word.contains(char::is_numeric)
            && word.contains(char::is_alphabetic)
    };
    let is_earlier = |before: &str, word: &str| {
        let introduced =
            ["version", "kvasir", "since", "before"].contains(&&*before.to_lowercase());
        match word.split('.').collect::<Vec<_>>()[..] {
            ["0", minor, _] => minor.parse().is_ok_and(|minor: u32| (1..current).contains(&minor)),
            ["0", minor] => {
                introduced && minor.parse().is_ok_and(|minor: u32| (1..current).contains(&minor))
            }
            _ => false,
        }
    };
    let pairs = words.windows(2).filter(|pair| is_commit(pair[1]) || is_earlier(pair[0], pair[1]));
    let mut found: Vec<&str> = pairs.map(|pair| pair[1]).collect();
    found.sort_unstable();
    found.dedup();
    found
}

#[test]
fn pages_name_no_commit_and_no_earlier_version() {
    assert_eq!(versions("Since 0.5, at 1a2b3c4, 0.4.0 took 0.3 s."), ["0.4.0", "0.5", "1a2b3c4"]);
    let mut found = Vec::new();
    for (page, text) in pages().filter(|(page, _)| !HISTORY_PAGES.contains(&page.as_str())) {
        let allowed = usize::from(page == BENCHMARKS);
        // The tables of that page give the versions of other people's libraries.
        let is_kept = |line: &&str| page != LIBRARIES || !line.starts_with('|');
        let text = Vec::from_iter(text.lines().filter(is_kept)).join("\n");
        let mentioned =
            text.split("\n#").map(versions).filter(|mentioned| mentioned.len() > allowed);
        found.extend(mentioned.map(|mentioned| format!("{page}: {}", mentioned.join(", "))));
    }
    assert_no_violations("history outside the upgrade and format pages", found);
}
