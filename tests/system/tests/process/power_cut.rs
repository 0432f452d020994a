//! Repeatedly simulates a power cut on a real file system during writes. After the next mount,
//! every acknowledged write must be present, and nothing that was never written.
//!
//! Needs root, a loop device and ext4, and is run by `tests/run root`. `KVASIR_POWER_CUTS` sets the
//! number of cycles (default 100).

#![allow(clippy::unwrap_used)] // a failed call fails the test

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use kvasir_storage::TableKey;
use kvasir_tests::power::script::ProgressLine;
use kvasir_tests::power::{Ledger, Volume, open};

struct XorShift(u64);

impl XorShift {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % bound
    }
}

fn volume() -> Volume {
    Volume::new(64).unwrap_or_else(|missing| {
        panic!("a power cut needs root, a loop device and mkfs.ext4: {}", missing.0)
    })
}

/// Runs the writer until it has reported `acks` acknowledgements, then cuts the power. Records all
/// of its output in `ledger`.
fn write_until_cut(volume: &Volume, cycle: u64, durability: &str, acks: u64, ledger: &mut Ledger) {
    let mut writer = Command::new(env!("CARGO_BIN_EXE_power_cut_writer"))
        .arg(volume.dir("store"))
        .args([&cycle.to_string(), durability])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(writer.stdout.take().unwrap());
    let (mut line, start, mut is_cut) = (String::new(), ledger.count, false);
    while lines.read_line(&mut line).unwrap() > 0 {
        // The last line may be truncated by the kill, in which case it is ignored.
        if let Some(parsed) = ProgressLine::parse(&line) {
            ledger.record(parsed);
        }
        line.clear();
        if !is_cut && ledger.count >= start + acks {
            ledger.cut();
            volume.cut().unwrap();
            is_cut = true;
            writer.kill().unwrap();
        }
    }
    let output = writer.wait_with_output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(is_cut, "the writer of cycle {cycle} ended before the cut: {error}");
}

/// Opens the store, which recovers from the cut, and returns all its entries.
fn read_store(dir: &Path, cycle: u64) -> BTreeMap<TableKey, Vec<u8>> {
    let store = open(dir, cycle, 1);
    let snapshot = store.snapshot();
    let (mut entries, mut next) = (BTreeMap::new(), Some(TableKey::first_of(0)));
    while let Some(from) = next {
        let chunk = store.scan(&snapshot, &from, None, 100, 1 << 20).wait().unwrap();
        entries.extend(chunk.entries.into_iter().map(|(key, value)| (key, value.to_vec())));
        next = chunk.next;
    }
    drop(snapshot);
    if cycle.is_multiple_of(4) {
        // Occasionally close cleanly, so that some cycles start with an empty log.
        store.close().wait().unwrap();
    }
    entries
}

/// Writes, cuts the power and remounts. Returns the violations.
fn run_cycle(
    volume: &mut Volume,
    cycle: u64,
    durability: &str,
    acks: u64,
    ledger: &mut Ledger,
) -> Vec<String> {
    write_until_cut(volume, cycle, durability, acks, ledger);
    volume.unmount().unwrap_or_else(|error| panic!("cycle {cycle}: {}", error.0));
    volume.mount().unwrap_or_else(|error| panic!("cycle {cycle}: {}", error.0));
    ledger.check(&read_store(&volume.dir("store"), cycle))
}

#[test]
#[ignore = "needs root and a loop device: tests/run root"]
fn power_cut_keeps_acknowledged_writes() {
    let cycles: u64 = std::env::var("KVASIR_POWER_CUTS").map_or(100, |n| n.parse().unwrap());
    let (mut volume, mut ledger, mut rng) = (volume(), Ledger::default(), XorShift(2_026));
    let start = Instant::now();
    for number in 0..cycles {
        let durability = if rng.below(3) == 0 { "each" } else { "group" };
        let acks = 1 + rng.below(60);
        let violations = run_cycle(&mut volume, number, durability, acks, &mut ledger);
        assert!(
            violations.is_empty(),
            "cycle {number}, cut after {acks}:\n{}",
            violations.join("\n")
        );
    }
    println!("{cycles} cuts, {} acknowledgements, {:?}", ledger.count, start.elapsed());
    assert!(ledger.count >= cycles * 10, "{} acknowledgements are too few", ledger.count);
}

#[test]
#[ignore = "needs root and a loop device: tests/run root"]
fn power_cut_loses_unsynced_writes() {
    let (mut volume, mut ledger) = (volume(), Ledger::default());
    // If the cut lost nothing, the test above would prove nothing.
    let lost = (0..10)
        .any(|number| !run_cycle(&mut volume, number, "periodic", 40, &mut ledger).is_empty());
    assert!(lost, "ten cuts lost nothing of what was acknowledged without a sync");
}
