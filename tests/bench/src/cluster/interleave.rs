//! Runs several clusters at once, and sends load to each in turn for a fraction of a second.
//!
//! The speed of a shared machine varies by a quarter from one minute to the next. Interleaving
//! affects all clusters equally, so that differences of a few per cent in CPU time become
//! measurable. CPU time is counted over a whole workload (one row of the result table), including a
//! cluster's background work during the other clusters' turns. The pauses make rates and latencies
//! look better than they are.

use super::client::{Client, Measurement, Mix, Pace};
use super::rows::{ClusterBenchmark, FILL, Outcome, SETTLE_TIMEOUT};
use super::servers::Servers;
use super::usage::{self, Usage};
use std::time::Duration;

const TURN: Duration = Duration::from_millis(200);

type Cluster<'a> = (ClusterBenchmark<'a>, Servers);

/// Fills the clusters and runs the rows. Returns one outcome per cluster for each row.
pub fn rows(clusters: &[Cluster<'_>]) -> Result<Vec<Vec<Outcome>>, String> {
    let Some((first, _)) = clusters.first() else { return Ok(Vec::new()) };
    let mut rows = vec![fill(clusters, first)?];
    for (name, mix, pace) in first.steady_rows() {
        rows.push(row(clusters, first, &name, (mix, pace))?);
    }
    Ok(rows)
}

fn fill(
    clusters: &[Cluster<'_>],
    benchmark: &ClusterBenchmark<'_>,
) -> Result<Vec<Outcome>, String> {
    let (mut clients, before) = (clients(clusters, FILL)?, resource_usage(clusters));
    let measured = in_turns(
        &mut clients,
        |client| client.run(Mix::Fill, Pace::Closed, TURN, &mut |_| ()),
        |so_far| so_far.failed > 0 || so_far.done >= benchmark.scale.keys,
    );
    measured.iter().try_for_each(|measured| benchmark.check_filled(measured))?;
    // Wait until all clusters are idle. Otherwise only the cluster that finished filling first
    // would be charged for its final compactions.
    for (_, servers) in clusters {
        usage::wait_until_idle(&servers.pids(), SETTLE_TIMEOUT);
    }
    Ok(outcomes(clusters, FILL, &before, &measured))
}

fn row(
    clusters: &[Cluster<'_>],
    benchmark: &ClusterBenchmark<'_>,
    name: &str,
    (mix, pace): (Mix, Pace),
) -> Result<Vec<Outcome>, String> {
    let mut clients = clients(clusters, name)?;
    let mut run_for = |seconds| {
        let turn = |client: &mut Client| client.run(mix, pace, TURN, &mut |_| ());
        in_turns(&mut clients, turn, |so_far| so_far.elapsed >= Duration::from_secs(seconds))
    };
    run_for(benchmark.scale.warm_up);
    let before = resource_usage(clusters);
    Ok(outcomes(clusters, name, &before, &run_for(benchmark.scale.seconds)))
}

/// Runs the clients round-robin until `is_enough` holds for each.
fn in_turns<C>(
    clients: &mut [C],
    mut turn: impl FnMut(&mut C) -> Measurement,
    is_enough: impl Fn(&Measurement) -> bool,
) -> Vec<Measurement> {
    let mut measured: Vec<Measurement> = clients.iter().map(|_| Measurement::default()).collect();
    while !measured.iter().all(&is_enough) {
        for (client, so_far) in clients.iter_mut().zip(&mut measured) {
            if !is_enough(so_far) {
                so_far.append(turn(client));
            }
        }
    }
    measured
}

fn clients(clusters: &[Cluster<'_>], row: &str) -> Result<Vec<Client>, String> {
    clusters.iter().map(|(benchmark, servers)| benchmark.client(servers, row)).collect()
}

fn resource_usage(clusters: &[Cluster<'_>]) -> Vec<Usage> {
    clusters.iter().map(|(_, servers)| usage::measure(&servers.pids())).collect()
}

fn outcomes(
    clusters: &[Cluster<'_>],
    row: &str,
    before: &[Usage],
    measured: &[Measurement],
) -> Vec<Outcome> {
    let each = clusters.iter().zip(before).zip(measured);
    each.map(|(((benchmark, servers), before), measured)| {
        benchmark.outcome(row, servers, before, measured)
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_alternate_until_each_has_finished() {
        let mut order = String::new();
        let turn = |&mut (name, done): &mut (char, u64)| {
            order.push(name);
            Measurement { done, elapsed: TURN, ..Measurement::default() }
        };
        let measured = in_turns(&mut [('a', 6), ('b', 3)], turn, |so_far| so_far.done >= 12);
        assert_eq!(order, "ababbb");
        let sums: Vec<_> =
            measured.iter().map(|measurement| (measurement.done, measurement.elapsed)).collect();
        assert_eq!(sums, [(12, 2 * TURN), (12, 4 * TURN)]);
    }
}
