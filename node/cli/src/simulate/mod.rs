//! `kvasir ring simulate`: runs the planner offline to show balance and data movement as a cluster
//! grows and shrinks.

mod plot;
mod render;
mod scenario;

use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::Args;

use super::failure::{Exit, Failure};
use super::output::{self, Format};
use scenario::ClusterShape;

/// Arguments of `kvasir ring simulate`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir ring simulate --nodes 3..100
  kvasir ring simulate --nodes 6..1000 --racks 5 --svg ring.svg
  kvasir ring simulate --nodes 5..30 --replication 5 -o json
  kvasir ring simulate --nodes 3..30 --datacenters 2

The cluster grows from A to B nodes in steps of about 25%, then shrinks back. Each step uses the
same planner as the nodes. The partition count doubles when nodes would have less than a quarter
of --partitions-per-node.

Columns:
  MOVED           partition replicas that the plan moves
  LEAST           theoretical minimum for any assignment
  PARTNERS, MOST  mean and maximum number of peers with which a node shares partitions
  2 DIE, 3 DIE    exact share of machine pairs and triples whose failure breaks a quorum

With several data centers, nodes, racks, replicas, quorums, pairs and triples are per data
center.")]
pub struct Simulate {
    /// Initial and maximum number of nodes per data center, such as 3..1000
    #[arg(long, value_name = "A..B", value_parser = nodes)]
    pub nodes: RangeInclusive<usize>,
    /// Approximate initial number of partition replicas per node
    #[arg(long, value_name = "COUNT", default_value_t = 64, value_parser = clap::value_parser!(u32).range(4..=4096))]
    pub partitions_per_node: u32,
    /// Number of identical data centers
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=16))]
    pub datacenters: u32,
    /// Number of racks per data center
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub racks: u32,
    /// Replication factor per data center
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=16))]
    pub replication: u32,
    /// Plot the results to this SVG file
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

const NODES_MAX: usize = 2_000;

/// Parses `A..B`.
fn nodes(text: &str) -> Result<RangeInclusive<usize>, String> {
    let (first, max) = text.split_once("..").ok_or("expected two numbers: 3..1000")?;
    let number =
        |text: &str| text.parse::<usize>().map_err(|_| format!("`{text}` is not a number"));
    let (first, max) = (number(first)?, number(max)?);
    if first == 0 || first > max || max > NODES_MAX {
        return Err(format!("expected 1 to {NODES_MAX} nodes, the smaller number first"));
    }
    Ok(first..=max)
}

pub fn simulate(arguments: &Simulate) -> Result<Exit, Failure> {
    let shape = ClusterShape {
        initial_nodes: *arguments.nodes.start(),
        max_nodes: *arguments.nodes.end(),
        datacenters: arguments.datacenters as usize,
        partitions_per_node: arguments.partitions_per_node,
        racks: arguments.racks as usize,
        replication: arguments.replication,
    };
    if shape.max_nodes * shape.datacenters > NODES_MAX {
        let message =
            format!("{} data centers of {} nodes are too many", shape.datacenters, shape.max_nodes);
        return Err(Failure::usage(
            message,
            format!("simulate at most {NODES_MAX} nodes in total"),
        ));
    }
    let steps = scenario::run(&shape).map_err(|reason| {
        Failure::usage(reason, "start with at least as many nodes as the replication factor")
    })?;
    if let Some(file) = &arguments.svg {
        let svg = plot::svg(&shape, &steps);
        let opening_tag = svg.split('>').next().unwrap_or_default();
        crate::overwrite::check("--svg", file, |old| old.starts_with(opening_tag.as_bytes()))?;
        std::fs::write(file, svg).map_err(|error| {
            Failure::error(
                format!("{} cannot be written: {error}", file.display()),
                "pass another file to --svg",
            )
        })?;
    }
    match arguments.output {
        Format::Json => output::print_json(&render::json(&shape, &steps))?,
        Format::Table => output::print_line(&render::table(&shape, &steps))?,
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests;
