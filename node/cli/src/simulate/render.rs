//! Renders simulation results as a table or as JSON.

use serde_json::{Value, json};

use super::scenario::{ClusterShape, Phase, SimulationStep};
use crate::output::{self, grouped};

/// Renders a description of the simulation, followed by one row per step.
pub fn table(shape: &ClusterShape, steps: &[SimulationStep]) -> String {
    let titles = [
        "",
        "NODES",
        "PARTITIONS",
        "PER NODE",
        "MAX/MEAN",
        "MOVED",
        "LEAST",
        "RATIO",
        "PARTNERS",
        "MOST",
        "2 DIE",
        "3 DIE",
    ];
    let rows = steps.iter().map(|step| {
        let metrics = &step.measures;
        vec![
            match step.phase {
                Phase::Formed => "formed",
                Phase::Grown => "grown",
                Phase::Shrunk => "shrunk",
            }
            .to_owned(),
            grouped(metrics.nodes as u64),
            grouped(step.partitions as u64),
            format!("{:.1}", metrics.mean),
            format!("{:.3}", step.max_load()),
            grouped(step.moved),
            grouped(step.min_moves),
            step.movement_ratio().map_or("-".to_owned(), |excess| format!("{excess:.3}")),
            format!("{:.1}", metrics.partners_mean),
            metrics.partners_most.to_string(),
            percent(metrics.pairs.chance()),
            percent(metrics.triples.chance()),
        ]
    });
    let right: Vec<usize> = (1..titles.len()).collect();
    let table = output::table(&titles, &right, rows.collect());
    format!("{}\n\n{table}", describe(shape))
}

/// Describes the simulated cluster in one sentence.
pub fn describe(shape: &ClusterShape) -> String {
    let ClusterShape {
        initial_nodes,
        max_nodes,
        datacenters,
        partitions_per_node: per_node,
        racks,
        replication,
    } = shape;
    let each = match datacenters {
        1 => String::new(),
        count => format!("{count} data centers, each of "),
    };
    format!(
        "{each}{initial_nodes} to {max_nodes} nodes and back, {replication} replicas, {racks} racks, \
         initially about {per_node} partition replicas per node"
    )
}

/// Formats a fraction as a percentage, with two decimals below 1 %.
pub fn percent(fraction: f64) -> String {
    match fraction * 100.0 {
        0.0 => "0 %".to_owned(),
        percent if percent < 1.0 => format!("{percent:.2} %"),
        percent if percent < 99.95 => format!("{percent:.1} %"),
        _ => "100 %".to_owned(),
    }
}

pub fn json(shape: &ClusterShape, steps: &[SimulationStep]) -> Value {
    let step = |step: &SimulationStep| {
        let metrics = &step.measures;
        json!({
            "way": match step.phase {
                Phase::Formed => "formed",
                Phase::Grown => "grown",
                Phase::Shrunk => "shrunk",
            },
            "nodes": metrics.nodes,
            "machines": metrics.machines,
            "partitions": step.partitions,
            "replicasMost": metrics.most,
            "replicasMean": metrics.mean,
            "maxOverMean": step.max_load(),
            "moved": step.moved,
            "leastMoved": step.min_moves,
            "partnersMean": metrics.partners_mean,
            "partnersMost": metrics.partners_most,
            "fatalPairs": metrics.pairs.fatal,
            "pairs": metrics.pairs.all,
            "fatalTriples": metrics.triples.fatal,
            "triples": metrics.triples.all,
        })
    };
    json!({
        "nodes": {"first": shape.initial_nodes, "most": shape.max_nodes},
        "partitionsPerNode": shape.partitions_per_node,
        "datacenters": shape.datacenters,
        "racks": shape.racks,
        "replication": shape.replication,
        "steps": steps.iter().map(step).collect::<Vec<_>>(),
    })
}
