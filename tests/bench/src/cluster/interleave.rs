//! Several clusters that all run, and are asked in turns of a fraction of a second.
//!
//! The speed of a shared machine changes by a quarter from one minute to the next. Here it changes for all alike, so that
//! a few per cent of processor time can be told. That time is counted over the whole row: what a cluster does while
//! another is asked is its own. Rates and latencies are flattered by such pauses.

use super::client::{Client, Measured, Mix, Pace};
use super::rows::{Course, FILL, Outcome, SETTLE};
use super::servers::Servers;
use super::usage::{self, Usage};
use std::time::Duration;

const TURN: Duration = Duration::from_millis(200);

type Cluster<'a> = (Course<'a>, Servers);

/// Fills the clusters and goes through the rows: of each row what each cluster did.
pub fn rows(clusters: &[Cluster<'_>]) -> Result<Vec<Vec<Outcome>>, String> {
    let Some((first, _)) = clusters.first() else { return Ok(Vec::new()) };
    let mut rows = vec![fill(clusters, first)?];
    for (name, mix, pace) in first.steady_rows() {
        rows.push(row(clusters, first, &name, (mix, pace))?);
    }
    Ok(rows)
}

fn fill(clusters: &[Cluster<'_>], course: &Course<'_>) -> Result<Vec<Outcome>, String> {
    let (mut clients, before) = (clients(clusters, FILL)?, used(clusters));
    let measured = in_turns(
        &mut clients,
        |client| client.run(Mix::Fill, Pace::Closed, TURN, &mut |_| ()),
        |so_far| so_far.failed > 0 || so_far.done >= course.scale.keys,
    );
    measured.iter().try_for_each(|measured| course.check_filled(measured))?;
    // Else the cluster that was full first would be the only one whose last merges count.
    for (_, servers) in clusters {
        usage::settle(&servers.pids(), SETTLE);
    }
    Ok(outcomes(clusters, FILL, &before, &measured))
}

fn row(
    clusters: &[Cluster<'_>],
    course: &Course<'_>,
    name: &str,
    (mix, pace): (Mix, Pace),
) -> Result<Vec<Outcome>, String> {
    let mut clients = clients(clusters, name)?;
    let mut ask = |seconds| {
        let turn = |client: &mut Client| client.run(mix, pace, TURN, &mut |_| ());
        in_turns(&mut clients, turn, |so_far| so_far.took >= Duration::from_secs(seconds))
    };
    ask(course.scale.warm_up);
    let before = used(clusters);
    Ok(outcomes(clusters, name, &before, &ask(course.scale.seconds)))
}

/// Gives one client after the other a turn, until each has had enough.
fn in_turns<C>(
    clients: &mut [C],
    mut turn: impl FnMut(&mut C) -> Measured,
    is_enough: impl Fn(&Measured) -> bool,
) -> Vec<Measured> {
    let mut measured: Vec<Measured> = clients.iter().map(|_| Measured::default()).collect();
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
    clusters.iter().map(|(course, servers)| course.client(servers, row)).collect()
}

fn used(clusters: &[Cluster<'_>]) -> Vec<Usage> {
    clusters.iter().map(|(_, servers)| usage::of(&servers.pids())).collect()
}

fn outcomes(
    clusters: &[Cluster<'_>],
    row: &str,
    before: &[Usage],
    measured: &[Measured],
) -> Vec<Outcome> {
    let each = clusters.iter().zip(before).zip(measured);
    each.map(|(((course, servers), before), measured)| {
        course.outcome(row, servers, before, measured)
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_alternate_and_the_slower_one_ends_alone() {
        let mut order = String::new();
        let turn = |&mut (name, done): &mut (char, u64)| {
            order.push(name);
            Measured { done, took: TURN, ..Measured::default() }
        };
        let measured = in_turns(&mut [('a', 6), ('b', 3)], turn, |so_far| so_far.done >= 12);
        assert_eq!(order, "ababbb");
        let sums: Vec<_> = measured.iter().map(|one| (one.done, one.took)).collect();
        assert_eq!(sums, [(12, 2 * TURN), (12, 4 * TURN)]);
    }
}
