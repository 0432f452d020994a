//! Tests the metrics of a simulation, and that the output includes all of them.

use super::scenario::{Phase, run};
use super::*;

fn shape(first: usize, most: usize) -> ClusterShape {
    ClusterShape {
        initial_nodes: first,
        max_nodes: most,
        datacenters: 1,
        partitions_per_node: 64,
        racks: 3,
        replication: 3,
    }
}

#[test]
fn node_range_parses_two_ordered_counts() {
    assert_eq!(nodes("3..1000"), Ok(3..=1000));
    for bad in ["", "3", "9..3", "0..3", "3..", "3..2001", "a..b"] {
        assert!(nodes(bad).is_err(), "{bad}");
    }
}

#[test]
fn simulation_stays_balanced_with_near_minimal_movement() {
    let steps = run(&shape(3, 40)).unwrap();
    assert_eq!(steps[0].phase, Phase::Formed);
    let nodes: Vec<usize> = steps.iter().map(|step| step.measures.nodes).collect();
    assert_eq!((nodes[0], nodes.iter().max(), nodes.last()), (3, Some(&40), Some(&3)));
    let (up, down): (Vec<_>, Vec<_>) = steps.iter().partition(|step| step.phase != Phase::Shrunk);
    assert_eq!(up.len(), down.len() + 1);
    for step in &steps {
        let metrics = &step.measures;
        let replicas = step.partitions as f64 * 3.0;
        assert!((metrics.mean - replicas / metrics.nodes as f64).abs() < 1e-9);
        assert!(metrics.mean >= 16.0, "partitions must double before nodes own too few: {step:?}");
        assert!(step.movement_ratio().is_none_or(|excess| excess <= 1.05), "{step:?}");
        // With racks of unequal size, the smallest rack determines the maximum load.
        let smallest = (metrics.nodes / 3) as f64;
        let most = (replicas / 3.0 / smallest).ceil();
        assert!(metrics.most as f64 <= most, "{step:?}");
    }
    assert_eq!(steps[0].measures.pairs.chance(), 1.0, "any two of three nodes are a quorum");
}

#[test]
fn simulation_rejects_too_few_initial_nodes() {
    let error = run(&ClusterShape { replication: 5, ..shape(3, 9) }).unwrap_err();
    assert!(error.contains("5 distinct machines"), "{error}");
}

#[test]
fn svg_table_and_json_include_every_step() {
    let shape = shape(3, 20);
    let steps = run(&shape).unwrap();
    let table = render::table(&shape, &steps);
    assert_eq!(table.lines().count(), steps.len() + 3);
    let svg = plot::svg(&shape, &steps);
    let count = |tag| svg.matches(tag).count();
    // Six series, each growing and shrinking. Both directions include the largest size.
    let moved = steps.iter().filter(|step| step.movement_ratio().is_some()).count();
    assert_eq!(count("<polyline"), 12);
    assert_eq!(count("<circle"), 5 * (steps.len() + 1) + moved + 1);
    assert!(!svg.contains("NaN") && !svg.contains("inf") && svg.ends_with("</svg>\n"));
    assert_eq!(svg, plot::svg(&shape, &steps));
    let json = render::json(&shape, &steps);
    assert_eq!(json["steps"].as_array().unwrap().len(), steps.len());
}

#[test]
fn data_centers_each_match_a_single_data_center() {
    let single_steps = run(&shape(3, 12)).unwrap();
    let three = ClusterShape { datacenters: 3, ..shape(3, 12) };
    let combined_steps = run(&three).unwrap();
    assert_eq!(single_steps.len(), combined_steps.len());
    for (single, all) in single_steps.iter().zip(&combined_steps) {
        assert_eq!((single.partitions, single.phase), (all.partitions, all.phase));
        let (single, combined) = (&single.measures, &all.measures);
        assert_eq!(
            (single.nodes * 3, single.machines * 3, single.most),
            (combined.nodes, combined.machines, combined.most)
        );
        assert!(
            (single.mean - combined.mean).abs() < 1e-9
                && single.pairs.all * 3 == combined.pairs.all
        );
        assert!(all.movement_ratio().is_none_or(|excess| excess <= 1.05), "{all:?}");
    }
    assert!(
        render::table(&three, &combined_steps).starts_with("3 data centers, each of 3 to 12 nodes")
    );
    assert_eq!(render::json(&three, &combined_steps)["datacenters"], 3);
    assert_eq!(plot::svg(&three, &combined_steps).matches("<polyline").count(), 12);
}
