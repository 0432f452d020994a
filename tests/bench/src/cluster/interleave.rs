//! Several clusters that all run, and are asked in turns of a fraction of a second.
//!
//! The speed of a shared machine changes by a quarter from one minute to the next. Here it changes for all alike, so that
//! a few per cent of processor time can be told. That time is counted over the whole row: what a cluster does while
//! another is asked is its own. Rates and latencies are flattered by such pauses.

use super::client::{Measured, Mix, Pace};
use super::rows::{Course, Outcome};
use super::servers::Servers;
use super::usage;
use std::time::Duration;

const TURNS_A_SECOND: u32 = 5;

/// Fills the clusters and goes through the rows: of each row what each cluster did.
pub fn rows(clusters: &[(Course<'_>, Servers)]) -> Result<Vec<Vec<Outcome>>, String> {
    let Some((first, _)) = clusters.first() else { return Ok(Vec::new()) };
    for (course, servers) in clusters {
        course.fill(servers)?;
    }
    let rows = first.steady_rows().into_iter();
    rows.map(|(name, mix, pace)| row(clusters, &name, (mix, pace), first.scale.seconds)).collect()
}

fn row(
    clusters: &[(Course<'_>, Servers)],
    name: &str,
    (mix, pace): (Mix, Pace),
    seconds: u64,
) -> Result<Vec<Outcome>, String> {
    let mut loads = Vec::new();
    for (course, servers) in clusters {
        let mut client = course.client(servers, name)?;
        client.run(mix, pace, Duration::from_secs(course.scale.warm_up), &mut |_| ());
        loads.push((client, usage::of(&servers.pids()), Measured::default()));
    }
    let turn = Duration::from_secs(1) / TURNS_A_SECOND;
    for _ in 0..seconds * u64::from(TURNS_A_SECOND) {
        for (client, _, measured) in &mut loads {
            measured.append(client.run(mix, pace, turn, &mut |_| ()));
        }
    }
    let outcomes = clusters.iter().zip(&loads).map(|((course, servers), (_, before, measured))| {
        course.outcome(name, servers, before, measured)
    });
    Ok(outcomes.collect())
}
