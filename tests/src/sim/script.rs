//! Fault scripts, which can be generated from a seed, printed on one line, parsed and shrunk.
//!
//! Each fault has its own start and duration, so any subset of a script is also a script. This
//! makes shrinking possible. The fault runner derives the cluster's state from the currently active
//! faults, so overlapping faults can end in any order.
//!
//! To stay within what replication tolerates, a generated script wipes, empties or rolls back at
//! most one volume. All other faults may hit all hosts at once.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use rand::RngExt;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};

use super::faults::Link;
use super::network_faults::NetworkConditions;

/// What happens to unsynced data in a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UnsyncedData {
    /// A process crash: all of it survives.
    Kept,
    /// A power loss: none of it survives.
    Dropped,
    /// An arbitrary subset of sectors and directory entries survives.
    Sectors,
    /// Everything up to a sector in the middle of the last append survives.
    Torn,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Fault {
    /// A host is down.
    Crash(usize, UnsyncedData),
    /// A host is paused. Afterwards it processes everything that arrived meanwhile.
    Pause(usize),
    /// A host sleeps this many milliseconds after each poll.
    Slow(usize, u64),
    /// Each job on a host's disk takes this many milliseconds.
    Disk(usize, u64),
    /// A host's disk is full.
    Full(usize),
    /// The listed hosts are partitioned from the others.
    Split(BTreeSet<usize>),
    /// All frames from the first host to the second are dropped.
    Oneway(usize, usize),
    /// Like `Split`, but the host in the second field can reach both sides.
    Bridge(BTreeSet<usize>, usize),
    /// A host's links are cut one by one and restored in a different order.
    Swizzle(usize),
    /// Frames are dropped, duplicated and delayed.
    #[serde(rename = "weather")]
    LossyNetwork {
        /// Dropped frames per thousand.
        loss: u32,
        /// Duplicated frames per thousand.
        twice: u32,
        /// Longest delay in milliseconds.
        delay: u64,
        /// Very late frames per thousand.
        late: u32,
    },
    /// A host's clock is skewed by this many milliseconds.
    Clock(usize, i64),
    /// A host restarts with an empty disk.
    Wipe(usize),
    /// A host restarts with its identity but without its data.
    Empty(usize),
    /// A host restarts with its disk rolled back to the start of the fault.
    Rewind(usize),
    /// Two hosts restart with each other's disk.
    Swap(usize, usize),
}

/// The maximum delay of a very late frame.
pub const LATE_MS: u64 = 150_000;

impl Fault {
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Crash(..) => "crash",
            Self::Pause(_) => "pause",
            Self::Slow(..) => "slow",
            Self::Disk(..) => "disk",
            Self::Full(_) => "full",
            Self::Split(_) => "split",
            Self::Oneway(..) => "oneway",
            Self::Bridge(..) => "bridge",
            Self::Swizzle(_) => "swizzle",
            Self::LossyNetwork { .. } => "weather",
            Self::Clock(..) => "clock",
            Self::Wipe(_) => "wipe",
            Self::Empty(_) => "empty",
            Self::Rewind(_) => "rewind",
            Self::Swap(..) => "swap",
        }
    }

    /// Returns whether the fault permanently loses or rolls back a volume.
    pub fn loses_volume(&self) -> bool {
        matches!(self, Self::Wipe(_) | Self::Empty(_) | Self::Rewind(_))
    }

    /// Whether the host is kept down while the fault is active.
    pub fn keeps_down(&self, host: usize) -> bool {
        match self {
            Self::Crash(h, _) | Self::Wipe(h) | Self::Empty(h) => *h == host,
            Self::Swap(a, b) => *a == host || *b == host,
            _ => false,
        }
    }

    /// Returns the links that the fault cuts among `hosts` hosts, once `progress_percent` of its
    /// duration has passed.
    pub fn cut_links(&self, hosts: usize, progress_percent: u64) -> BTreeSet<Link> {
        let pairs =
            (0..hosts).flat_map(|a| (0..hosts).map(move |b| (a, b))).filter(|(a, b)| a != b);
        match self {
            Self::Split(side) => {
                pairs.filter(|(a, b)| side.contains(a) != side.contains(b)).collect()
            }
            Self::Bridge(side, bridge) => pairs
                .filter(|(a, b)| a != bridge && b != bridge && side.contains(a) != side.contains(b))
                .collect(),
            Self::Oneway(from, to) => BTreeSet::from([(*from, *to)]),
            Self::Swizzle(host) => pairs
                .filter(|(a, b)| a == host || b == host)
                .enumerate()
                .filter(|(index, _)| {
                    let (index, links) = (*index as u64, 2 * (hosts as u64 - 1));
                    let restored_at = 50 + 50 * ((index * 3 + 1) % links) / links;
                    (50 * index / links..restored_at).contains(&progress_percent)
                })
                .map(|(_, link)| link)
                .collect(),
            _ => BTreeSet::new(),
        }
    }

    pub fn conditions(&self) -> NetworkConditions {
        match self {
            Self::LossyNetwork { loss, twice, delay, late } => NetworkConditions {
                loss_permille: *loss,
                duplicate_permille: *twice,
                delay_ms: *delay,
                late_permille: *late,
                late_ms: LATE_MS,
            },
            _ => NetworkConditions::default(),
        }
    }
}

/// A fault with its start time and duration, in milliseconds. Time zero is the start of the script.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimedFault {
    pub at: u64,
    pub lasts: u64,
    pub fault: Fault,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FaultScript(pub Vec<TimedFault>);

impl fmt::Display for FaultScript {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

impl FromStr for FaultScript {
    type Err = serde_json::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        serde_json::from_str(text)
    }
}

impl FaultScript {
    /// Returns the intervals in which nodes reject writes because a disk is full, for a script that
    /// starts at `from_ms` and lasts `length_ms`.
    pub fn full_disks(&self, from_ms: u64, length_ms: u64) -> Vec<std::ops::Range<u64>> {
        /// A node takes a moment to notice that it has free space again.
        const DETECTION_DELAY_MS: u64 = 2_000;
        let full = self.0.iter().filter(|timed| matches!(timed.fault, Fault::Full(_)));
        full.map(|timed| {
            from_ms + timed.at..from_ms + length_ms.min(timed.at + timed.lasts) + DETECTION_DELAY_MS
        })
        .collect()
    }

    /// Generates random faults that start within `within_ms`, about one every 25 s.
    pub fn random(rng: &mut SmallRng, hosts: usize, within_ms: u64) -> Self {
        let count = within_ms / 25_000 + rng.random_range(1..4);
        let mut script: Vec<TimedFault> =
            (0..count).map(|_| random_timed_fault(rng, within_ms, hosts)).collect();
        if rng.random_range(0..4) == 0 {
            let host = rng.random_range(0..hosts);
            let kinds = [Fault::Wipe(host), Fault::Empty(host), Fault::Rewind(host)];
            let fault = kinds[rng.random_range(0..kinds.len())].clone();
            let at = rng.random_range(0..within_ms / 2);
            script.push(TimedFault { at, lasts: rng.random_range(5_000..40_000), fault });
        }
        script.sort_by_key(|t| t.at);
        Self(script)
    }

    pub fn loses_volume(&self) -> bool {
        self.0.iter().any(|t| t.fault.loses_volume())
    }

    /// Returns a smaller script for which `fails` still holds. Removes ever smaller chunks, calling
    /// `fails` at most `tries` times.
    #[must_use]
    pub fn shrink(
        &self,
        mut tries: u32,
        mut fails: impl FnMut(&FaultScript) -> bool,
    ) -> FaultScript {
        let mut best = self.clone();
        let mut chunk = best.0.len().div_ceil(2).max(1);
        loop {
            let mut from = 0;
            let before = best.0.len();
            while from < best.0.len() && tries > 0 {
                let mut smaller = best.clone();
                smaller.0.drain(from..(from + chunk).min(smaller.0.len()));
                tries -= 1;
                if fails(&smaller) {
                    best = smaller;
                } else {
                    from += chunk;
                }
            }
            if tries == 0 || (chunk == 1 && best.0.len() == before) {
                return best;
            }
            chunk = chunk.div_ceil(2).max(1);
        }
    }
}

fn random_timed_fault(rng: &mut SmallRng, within_ms: u64, hosts: usize) -> TimedFault {
    let at = rng.random_range(0..within_ms);
    let lasts = match rng.random_range(0..4) {
        0 => rng.random_range(200..3_000),
        1 | 2 => rng.random_range(2_000..20_000),
        _ => rng.random_range(10_000..60_000),
    };
    TimedFault { at, lasts, fault: random_fault(rng, hosts) }
}

pub(super) fn random_fault(rng: &mut SmallRng, hosts: usize) -> Fault {
    let host = rng.random_range(0..hosts);
    let other = (host + rng.random_range(1..hosts)) % hosts;
    let side = |rng: &mut SmallRng| {
        let mut side: BTreeSet<usize> = (0..hosts).filter(|_| rng.random()).collect();
        if side.is_empty() || side.len() == hosts {
            side = BTreeSet::from([host]);
        }
        side
    };
    match rng.random_range(0..24) {
        0..=4 => {
            let kinds = [
                UnsyncedData::Kept,
                UnsyncedData::Dropped,
                UnsyncedData::Sectors,
                UnsyncedData::Torn,
            ];
            Fault::Crash(host, kinds[rng.random_range(0..kinds.len())])
        }
        5 | 6 => Fault::Pause(host),
        7 => Fault::Slow(host, rng.random_range(5..100)),
        8 | 9 => Fault::Disk(host, rng.random_range(5..500)),
        10 => Fault::Full(host),
        11..=13 => Fault::Split(side(rng)),
        14 | 15 => Fault::Oneway(host, other),
        16 => Fault::Bridge(side(rng), other),
        17 => Fault::Swizzle(host),
        18..=20 => Fault::LossyNetwork {
            loss: rng.random_range(0..300),
            twice: rng.random_range(0..500),
            delay: rng.random_range(1..500),
            late: rng.random_range(0..20),
        },
        21 | 22 => {
            let skew_ms: i64 = rng.random_range(-3_600_000..3_600_000);
            Fault::Clock(host, if rng.random() { skew_ms } else { skew_ms / 100 })
        }
        _ => Fault::Swap(host, other),
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn scripts_are_deterministic_and_round_trip_as_text() {
        let draw = |seed| FaultScript::random(&mut SmallRng::seed_from_u64(seed), 5, 480_000);
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
        for seed in 0..200 {
            let script = draw(seed);
            let line = script.to_string();
            assert!(!line.contains('\n') && !line.contains('\''), "{line}");
            assert_eq!(line.parse::<FaultScript>().unwrap(), script);
            assert!(script.0.iter().filter(|t| t.fault.loses_volume()).count() <= 1);
        }
    }

    #[test]
    fn shrinking_keeps_only_the_required_faults() {
        let script = FaultScript::random(&mut SmallRng::seed_from_u64(3), 5, 480_000);
        assert!(script.0.len() > 12);
        let needed = [script.0[4].clone(), script.0[11].clone()];
        let shrunk = script.shrink(1_000, |s| needed.iter().all(|n| s.0.contains(n)));
        assert_eq!(shrunk.0, needed);
        let none = script.shrink(3, |_| false);
        assert_eq!(none, script);
    }

    #[test]
    fn partition_faults_cut_the_expected_links() {
        let split = Fault::Split(BTreeSet::from([0, 1])).cut_links(5, 0);
        assert_eq!(split.len(), 12);
        let bridge = Fault::Bridge(BTreeSet::from([0, 1]), 4).cut_links(5, 0);
        assert!(bridge.len() == 8 && bridge.iter().all(|(a, b)| *a != 4 && *b != 4));
        let swizzle = |progress_percent| Fault::Swizzle(2).cut_links(5, progress_percent).len();
        assert!(swizzle(0) < swizzle(25) && swizzle(45) == 8 && swizzle(95) < 8, "{}", swizzle(45));
    }
}
