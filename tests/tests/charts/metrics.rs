//! Checks that alerts and dashboards use only metrics and labels that exist.

use std::collections::{BTreeMap, BTreeSet};

use super::{charts_dir, read_text};

/// Labels that scraping adds to every series, and the histogram label `le`.
const SCRAPE_LABELS: &[&str] = &["namespace", "pod", "kvasir_dev_cluster", "le"];

/// Returns the operator's documented metrics and their labels. The reference page lists the labels
/// in braces after each name.
fn operator_metrics() -> BTreeMap<String, BTreeSet<String>> {
    let page = read_text(&charts_dir().join("../docs/reference/operator-metrics.md"));
    let names = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let read = |name: &str| {
        let (name, labels) = name.split_once('{').unwrap_or((name, ""));
        let labels = labels.trim_end_matches('}').split(',').filter(|label| !label.is_empty());
        (name.to_string(), labels.map(str::to_string).collect())
    };
    names.map(read).collect()
}

/// Returns the node's documented metrics and their labels.
fn node_metrics() -> BTreeMap<String, BTreeSet<String>> {
    let page = read_text(&charts_dir().join("../docs/reference/metrics.md"));
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `"));
    let cells = rows.map(|row| row.split('|').map(|cell| cell.replace('`', "").trim().to_string()));
    let mut found = BTreeMap::new();
    for row in cells.map(Iterator::collect::<Vec<_>>).filter(|row| row.len() >= 4) {
        let labels = row[2].split(',').map(|label| label.trim().to_string());
        let labels: BTreeSet<String> = labels.filter(|label| !label.is_empty()).collect();
        if row[1] == "histogram" {
            for suffix in ["_bucket", "_sum", "_count"] {
                found.insert(format!("{}{suffix}", row[0]), labels.clone());
            }
        }
        found.insert(row[0].clone(), labels);
    }
    found
}

/// Returns every metric mentioned in `text`, with the labels in its selector.
fn referenced_metrics(text: &str) -> Vec<(String, BTreeSet<String>)> {
    let mut found = Vec::new();
    for (offset, _) in text.match_indices("kvasir_") {
        let before = text[..offset].chars().next_back();
        let rest = &text[offset..];
        let end = rest.find(|c: char| !c.is_ascii_lowercase() && c != '_').unwrap_or(rest.len());
        let name = &rest[..end];
        if before.is_some_and(|c| c.is_alphanumeric() || c == '_') || SCRAPE_LABELS.contains(&name)
        {
            continue;
        }
        let mut labels = BTreeSet::new();
        if let Some(braces) = rest[end..].strip_prefix('{') {
            let inner = braces.replace("{{- $series }}", "");
            let inner = &inner[..inner.find('}').expect("a closing brace")];
            for pair in inner.split(',').filter(|pair| !pair.trim().is_empty()) {
                let name = pair.split(['=', '!']).next().expect("a label").trim();
                labels.insert(name.to_string());
            }
        }
        found.push((name.to_string(), labels));
    }
    found
}

#[test]
fn alerts_and_dashboards_use_documented_metrics_and_labels() {
    let mut documented = node_metrics();
    assert!(documented.len() > 50, "docs/reference/metrics.md was not read: {documented:?}");
    documented.extend(operator_metrics());
    for (file, min_count) in [
        ("templates/prometheusrule.yaml", 3),
        ("files/alerts.yaml", 15),
        ("files/dashboard.json", 20),
    ] {
        let referenced =
            referenced_metrics(&read_text(&charts_dir().join("kvasir-cluster").join(file)));
        assert!(referenced.len() >= min_count, "{file} names only {} metrics", referenced.len());
        for (name, labels) in referenced {
            let known = documented.get(&name).unwrap_or_else(|| panic!("{file}: no metric {name}"));
            for label in labels {
                let label = label.trim_start_matches(' ');
                let exists = SCRAPE_LABELS.contains(&label) || known.contains(label);
                assert!(exists, "{file}: {name} has no label {label}");
            }
        }
    }
}
