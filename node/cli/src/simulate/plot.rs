//! Plots the metrics of a simulation as one SVG image, with four panels over the number of nodes.
//!
//! Colour shows whether the cluster is growing or shrinking. Line width distinguishes two metrics
//! in one panel. The output is deterministic.

use std::fmt::Write;

use super::render::{describe, percent};
use super::scenario::{ClusterShape, Phase, SimulationStep};

const WIDTH: f64 = 1080.0;
const HEIGHT: f64 = 800.0;
/// Size of a panel's plot area.
const PLOT_SIZE: (f64, f64) = (390.0, 230.0);
/// Coordinates of the plot areas' top left corners.
const COLUMNS: [f64; 2] = [76.0, 596.0];
const ROWS: [f64; 2] = [168.0, 496.0];

const INK: &str = "#1c2733";
const FAINT: &str = "#5d6b7a";
const GRID: &str = "#e4e9ee";
const GROWING: &str = "#1f6fb2";
const SHRINKING: &str = "#d9772b";
const MARK: &str = "#8a97a5";

/// Maps values to positions on an axis.
#[derive(Clone, Copy)]
enum Scale {
    Linear(f64, f64),
    Log(f64, f64),
}

impl Scale {
    /// Maps the lowest value to 0 and the highest to 1, clamping the result.
    fn normalize(self, value: f64) -> f64 {
        let fraction = match self {
            Self::Linear(low, high) => (value - low) / (high - low),
            Self::Log(low, high) => (value.max(low) / low).ln() / (high / low).ln(),
        };
        fraction.clamp(0.0, 1.0)
    }

    /// Returns the values that get a grid line.
    fn ticks(self) -> Vec<f64> {
        match self {
            Self::Linear(low, high) => {
                let step = round_step((high - low) / 6.0);
                let first = (low / step).ceil() as i64;
                (first..).map(|n| n as f64 * step).take_while(|v| *v <= high * 1.000_001).collect()
            }
            Self::Log(low, high) => {
                let powers = low.log10().floor() as i32..=high.log10().ceil() as i32;
                let narrow = high / low < 400.0;
                let steps = if narrow { vec![1.0, 3.0] } else { vec![1.0] };
                let all = powers.flat_map(|p| steps.iter().map(move |s| s * 10f64.powi(p)));
                let inside = |v: &f64| *v >= low * 0.999_999 && *v <= high * 1.000_001;
                all.collect::<Vec<_>>().into_iter().filter(inside).collect()
            }
        }
    }
}

/// Rounds up to 1, 2 or 5 times a power of ten.
fn round_step(value: f64) -> f64 {
    let power = 10f64.powf(value.max(1e-9).log10().floor());
    [1.0, 2.0, 5.0, 10.0]
        .into_iter()
        .map(|n| n * power)
        .find(|n| *n >= value * 0.999)
        .unwrap_or(power)
}

/// One metric plotted over the number of nodes, in both directions.
struct Series {
    /// Shown at the right end. Empty if the panel has only one series.
    label: &'static str,
    width: f64,
    value_of: fn(&SimulationStep) -> Option<f64>,
}

struct Panel {
    title: &'static str,
    note: String,
    scale: Scale,
    format_tick: fn(f64) -> String,
    series: Vec<Series>,
    /// A labelled horizontal line.
    reference_line: Option<(f64, &'static str)>,
}

pub fn svg(shape: &ClusterShape, steps: &[SimulationStep]) -> String {
    let mut out = String::new();
    let total_nodes = |per_datacenter: usize| (per_datacenter * shape.datacenters) as f64;
    let nodes = Scale::Log(
        total_nodes(shape.initial_nodes),
        total_nodes(shape.max_nodes).max(total_nodes(shape.initial_nodes) + 1.0),
    );
    let _ = write!(
        out,
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" width=\"{WIDTH}\" \
         height=\"{HEIGHT}\" font-family=\"system-ui, -apple-system, 'Segoe UI', 'DejaVu Sans', \
         sans-serif\">\n<rect width=\"{WIDTH}\" height=\"{HEIGHT}\" fill=\"#ffffff\"/>\n"
    );
    text(
        &mut out,
        (76.0, 48.0),
        "A ring that grows and shrinks",
        (22.0, INK),
        "start\" font-weight=\"600",
    );
    text(&mut out, (76.0, 74.0), &describe(shape), (14.0, FAINT), "start");
    for (x, colour, name) in [(76.0, GROWING, "growing"), (176.0, SHRINKING, "shrinking")] {
        let _ = writeln!(
            out,
            "<line x1=\"{x}\" y1=\"97\" x2=\"{}\" y2=\"97\" stroke=\"{colour}\" stroke-width=\"3\" stroke-linecap=\"round\"/>",
            x + 22.0
        );
        text(&mut out, (x + 30.0, 102.0), name, (13.0, INK), "start");
    }
    for (number, panel) in panels(steps).iter().enumerate() {
        let at = (COLUMNS[number % 2], ROWS[number / 2]);
        panel.draw(&mut out, at, nodes, steps);
    }
    out.push_str("</svg>\n");
    out
}

fn panels(steps: &[SimulationStep]) -> [Panel; 4] {
    let max_of = |value_of: fn(&SimulationStep) -> Option<f64>, floor: f64| {
        steps.iter().filter_map(value_of).fold(floor, f64::max)
    };
    let fullest = max_of(|step| Some(step.max_load()), 1.08);
    let excess = max_of(SimulationStep::movement_ratio, 1.08);
    let partners = max_of(|step| Some(step.measures.partners_most as f64), 20.0);
    let pair_risk =
        |step: &SimulationStep| Some(step.measures.pairs.chance()).filter(|chance| *chance > 0.0);
    let lowest = steps.iter().filter_map(pair_risk).fold(0.1, f64::min);
    let ratio = |value: f64| format!("{value:.2}");
    [
        Panel {
            title: "Load",
            note: "partition replicas on the fullest node, relative to the mean".into(),
            scale: Scale::Linear(1.0, fullest * 1.01),
            format_tick: ratio,
            series: vec![Series { label: "", width: 2.5, value_of: |step| Some(step.max_load()) }],
            reference_line: None,
        },
        Panel {
            title: "Movement",
            note: "replicas moved per step, relative to the theoretical minimum".into(),
            scale: Scale::Linear(1.0, excess * 1.01),
            format_tick: ratio,
            series: vec![Series {
                label: "",
                width: 2.5,
                value_of: SimulationStep::movement_ratio,
            }],
            reference_line: Some((1.05, "limit 1.05")),
        },
        Panel {
            title: "Scatter",
            note: "number of peers with which a node shares partitions".into(),
            scale: Scale::Linear(0.0, partners * 1.05),
            format_tick: |value| format!("{value:.0}"),
            series: vec![
                Series {
                    label: "most",
                    width: 1.25,
                    value_of: |s| Some(s.measures.partners_most as f64),
                },
                Series { label: "mean", width: 2.5, value_of: |s| Some(s.measures.partners_mean) },
            ],
            reference_line: Some((16.0, "target 16")),
        },
        Panel {
            title: "Risk",
            note: "probability that simultaneous machine failures break a quorum".into(),
            scale: Scale::Log(10f64.powf(lowest.log10().floor()), 1.0),
            format_tick: percent,
            series: vec![
                Series {
                    label: "3 die",
                    width: 1.25,
                    value_of: |s| Some(s.measures.triples.chance()),
                },
                Series {
                    label: "2 die",
                    width: 2.5,
                    value_of: |s| Some(s.measures.pairs.chance()),
                },
            ],
            reference_line: None,
        },
    ]
}

impl Panel {
    fn draw(
        &self,
        out: &mut String,
        (left, top): (f64, f64),
        nodes: Scale,
        steps: &[SimulationStep],
    ) {
        let (width, height) = PLOT_SIZE;
        let x = |count: f64| left + nodes.normalize(count) * width;
        let y = |value: f64| top + height - self.scale.normalize(value) * height;
        text(out, (left, top - 34.0), self.title, (16.0, INK), "start\" font-weight=\"600");
        text(out, (left, top - 14.0), &self.note, (12.5, FAINT), "start");
        for value in self.scale.ticks() {
            rule(out, (left, y(value)), (left + width, y(value)), GRID, "");
            let label = (self.format_tick)(value);
            text(out, (left - 10.0, y(value) + 4.0), &label, (12.0, FAINT), "end");
        }
        for count in nodes.ticks() {
            rule(out, (x(count), top + height), (x(count), top + height + 5.0), MARK, "");
            let label = crate::output::grouped(count.round() as u64);
            text(out, (x(count), top + height + 20.0), &label, (12.0, FAINT), "middle");
        }
        rule(out, (left, top + height), (left + width, top + height), MARK, "");
        text(out, (left + width, top + height + 38.0), "nodes", (12.0, FAINT), "end");
        if let Some((value, name)) = self.reference_line {
            rule(out, (left, y(value)), (left + width, y(value)), MARK, "4 4");
            text(out, (left + width + 8.0, y(value) + 4.0), name, (12.0, FAINT), "start");
        }
        for curve in &self.series {
            for (phase, colour) in [(Phase::Shrunk, SHRINKING), (Phase::Grown, GROWING)] {
                let points = points(steps, phase, curve.value_of);
                let placed = points.iter().map(|&(count, value)| (x(count), y(value)));
                line(out, &placed.collect::<Vec<_>>(), colour, curve.width);
            }
        }
        self.label_series(out, (left + width, top), y, steps);
    }

    /// Labels each series at its right end, clear of other labels and of the reference line.
    fn label_series(
        &self,
        out: &mut String,
        (right, top): (f64, f64),
        y: impl Fn(f64) -> f64,
        steps: &[SimulationStep],
    ) {
        let mut taken: Vec<f64> = self.reference_line.iter().map(|(value, _)| y(*value)).collect();
        for curve in self.series.iter().filter(|curve| !curve.label.is_empty()) {
            let Some((_, last)) = points(steps, Phase::Grown, curve.value_of).pop() else {
                continue;
            };
            let mut at = y(last).max(top);
            while taken.iter().any(|other| (other - at).abs() < 14.0) {
                at -= 1.0;
            }
            taken.push(at);
            text(out, (right + 8.0, at + 4.0), curve.label, (12.0, INK), "start");
        }
    }
}

/// Returns a metric at each cluster size of one phase. Both phases include the largest size.
fn points(
    steps: &[SimulationStep],
    phase: Phase,
    value_of: fn(&SimulationStep) -> Option<f64>,
) -> Vec<(f64, f64)> {
    let mut up = steps.iter().filter(|step| step.phase != Phase::Shrunk);
    let down = steps.iter().filter(|step| step.phase == Phase::Shrunk);
    let chosen: Vec<&SimulationStep> = match phase {
        Phase::Shrunk => up.next_back().into_iter().chain(down).collect(),
        _ => up.collect(),
    };
    chosen
        .into_iter()
        .filter_map(|step| Some((step.measures.nodes as f64, value_of(step)?)))
        .collect()
}

fn text(
    out: &mut String,
    (x, y): (f64, f64),
    text: &str,
    (size, colour): (f64, &str),
    anchor: &str,
) {
    let _ = writeln!(
        out,
        "<text x=\"{x:.1}\" y=\"{y:.1}\" font-size=\"{size}\" fill=\"{colour}\" text-anchor=\"{anchor}\">{text}</text>"
    );
}

fn rule(out: &mut String, from: (f64, f64), to: (f64, f64), colour: &str, dashes: &str) {
    let dashes =
        if dashes.is_empty() { String::new() } else { format!(" stroke-dasharray=\"{dashes}\"") };
    let _ = writeln!(
        out,
        "<line x1=\"{:.1}\" y1=\"{:.1}\" x2=\"{:.1}\" y2=\"{:.1}\" stroke=\"{colour}\"{dashes}/>",
        from.0, from.1, to.0, to.1
    );
}

fn line(out: &mut String, points: &[(f64, f64)], colour: &str, width: f64) {
    let coordinates: Vec<String> = points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
    let _ = writeln!(
        out,
        "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"{width}\" \
         stroke-linejoin=\"round\" stroke-linecap=\"round\"/>",
        coordinates.join(" ")
    );
    for (x, y) in points {
        let _ =
            writeln!(out, "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"{width}\" fill=\"{colour}\"/>");
    }
}
