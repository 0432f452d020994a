//! `kvasir top`: why the cluster is slow.

use std::time::Duration;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use kvasir_admin_api::text::short_id;
use kvasir_admin_api::top::{KeyName, LIMIT_DEFAULT, LIMIT_MAX, SlowRequest, TopNode};
use kvasir_admin_api::{Top, routes};

use crate::AdminTarget;
use crate::cluster::get_json;
use crate::failure::{Exit, Failure};
use crate::output::{self, Format, age, grouped};

const NAME_WIDTH: usize = 60;

/// Arguments of `kvasir top`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir top
  watch kvasir top --limit 5
  kvasir top -o json | jq '.slowRequests[].spent'

Keys are shown only from buckets that you may read.")]
pub struct TopArguments {
    /// Number of keys and requests in each list
    #[arg(long, value_name = "N", default_value_t = LIMIT_DEFAULT)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=LIMIT_MAX as u64))]
    pub limit: usize,
    /// Connection and output options
    #[command(flatten)]
    pub admin: AdminTarget,
}

pub async fn run(TopArguments { limit, admin }: &TopArguments) -> Result<Exit, Failure> {
    let top: Top = get_json(&admin.client()?, &format!("{}?limit={limit}", routes::TOP)).await?;
    match admin.target.output {
        Format::Json => output::print_json(&top)?,
        Format::Table => output::print_line(&render(&top))?,
    }
    Ok(Exit::Ok)
}

fn render(top: &Top) -> String {
    let total: f64 = top.nodes.iter().map(|node| node.requests as f64).sum();
    let hot = top.hot_keys.iter().map(|hot| {
        let [bucket, key] = names(&hot.name);
        vec![
            bucket,
            key,
            grouped(hot.requests),
            format!("{:.1}%", 100.0 * hot.requests as f64 / total),
        ]
    });
    let large = top.large_keys.iter().map(|large| {
        let [bucket, key] = names(&large.name);
        vec![bucket, key, output::bytes(large.stored_bytes)]
    });
    let (nodes, slow) = (top.nodes.iter().map(node_row), top.slow_requests.iter().map(request_row));
    let node_titles = ["NODE", "MACHINE", "ROUND TRIP", "REQUESTS/MIN", "STATE"];
    let slow_titles = ["AGO", "NODE", "REQUEST", "BUCKET", "KEY", "COUNT", "SLOWEST", "SPENT ON"];
    [
        section("Nodes", &node_titles, &[2, 3], nodes.collect()),
        section(
            "Hottest keys, by sampling",
            &["BUCKET", "KEY", "REQUESTS/MIN", "SHARE"],
            &[2, 3],
            hot.collect(),
        ),
        section("Largest keys, from 4 KiB", &["BUCKET", "KEY", "SIZE"], &[2], large.collect()),
        section("Slow requests", &slow_titles, &[0, 5, 6], slow.collect()),
    ]
    .join("\n\n")
}

fn section(heading: &str, titles: &[&str], right: &[usize], rows: Vec<Vec<String>>) -> String {
    match rows.is_empty() {
        true => format!("{heading}: none"),
        false => format!("{heading}:\n{}", output::table(titles, right, rows)),
    }
}

/// A long name loses its middle, since keys tend to differ at the end.
fn names(name: &KeyName) -> [String; 2] {
    name.to_bytes().map(|name| {
        let text = Vec::from_iter(output::preview(&name, usize::MAX).chars());
        match text.len() {
            0 => "-".to_owned(),
            1..=NAME_WIDTH => String::from_iter(text),
            length => text[..NAME_WIDTH / 2 - 3]
                .iter()
                .chain(&['.'; 3])
                .chain(&text[length - NAME_WIDTH / 2..])
                .collect(),
        }
    })
}

fn node_row(node: &TopNode) -> Vec<String> {
    let (requests, state) = match &node.failure {
        Some(failure) => ("-".to_owned(), format!("no report: {failure}")),
        None => (grouped(node.requests), if node.slow { "slow" } else { "ok" }.to_owned()),
    };
    let round_trip = node.round_trip_ms.map_or("-".to_owned(), |ms| format!("{ms:.1} ms"));
    vec![short_id(node.id), node.machine.clone(), round_trip, requests, state]
}

fn request_row(request: &SlowRequest) -> Vec<String> {
    let [bucket, key] = names(&request.name);
    vec![
        age(Duration::from_millis(request.ago_ms)),
        short_id(request.node),
        match request.other_commands {
            0 => format!("{} {}", request.api, request.command),
            others => format!("{} {} +{others}", request.api, request.command),
        },
        bucket,
        key,
        grouped(request.count),
        format!("{:.1} ms", request.duration_ms),
        request.spent.to_string(),
    ]
}
