//! A deterministic, time-bounded mutation fuzzer that runs on stable Rust.
//!
//! There is no coverage instrumentation. Instead, a target returns a short *outcome* for each
//! input, such as an error's name or the number of items read. An input with a new outcome joins
//! the mutation pool. To get past checksums, a target can repair inputs, which is done for half of
//! them. An input that panics is shrunk and printed, to be added to the corpus.
//!
//! By default, as under `cargo test`, each target gets a fixed number of inputs from a fixed seed.
//! `KVASIR_FUZZ_SECONDS` sets a duration instead, `KVASIR_FUZZ_SEED` changes the seed, and
//! `KVASIR_FUZZ_KEEP` adds inputs with a new outcome to the corpus.

pub mod crc32c;
pub mod mutate;

use kvasir_models::random::Rng;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub const INPUT_MAX_BYTES: usize = 16 << 10;
const POOL_MAX: usize = 400;
/// The maximum number of attempts to shrink a failing input.
const SHRINK_MAX: usize = 1_500;

pub struct FuzzTarget<'a> {
    /// The name of the target's folder in the corpus.
    pub name: &'a str,
    /// Hand-written inputs, in addition to the corpus.
    pub seeds: Vec<Vec<u8>>,
    /// Byte strings that mutations insert verbatim.
    pub dictionary: &'a [&'a [u8]],
    /// The number of inputs in a run without a time limit.
    pub inputs: usize,
    /// Repairs the checksums and lengths of an input.
    pub fix_checksums: &'a dyn Fn(&mut [u8]),
    /// Processes an input and returns its outcome. Panics if an invariant is broken.
    pub run: &'a dyn Fn(&[u8]) -> String,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct FuzzStats {
    pub inputs: usize,
    /// The distinct outcomes.
    pub outcomes: BTreeSet<String>,
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text}")))
}

fn corpus_dir(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz").join(name)
}

fn load_corpus(name: &str) -> Vec<Vec<u8>> {
    let Ok(files) = std::fs::read_dir(corpus_dir(name)) else { return Vec::new() };
    let mut paths: Vec<PathBuf> = files.filter_map(|file| Some(file.ok()?.path())).collect();
    paths.sort();
    paths.iter().map(|path| std::fs::read(path).expect("a file of the corpus")).collect()
}

/// Runs a target as configured by the environment, and prints a summary.
pub fn run(target: &FuzzTarget) -> FuzzStats {
    let seed = env_number("KVASIR_FUZZ_SEED").unwrap_or(1);
    let time = env_number("KVASIR_FUZZ_SECONDS").map(Duration::from_secs);
    let corpus = load_corpus(target.name);
    let keep = std::env::var_os("KVASIR_FUZZ_KEEP").is_some();
    assert!(keep || !corpus.is_empty(), "no corpus of {}", target.name);
    let stats = drive(target, corpus, seed, time, keep);
    println!(
        "fuzz {}: {} inputs from seed {seed}, {} outcomes",
        target.name,
        stats.inputs,
        stats.outcomes.len()
    );
    stats
}

/// Feeds the corpus and the seeds unchanged, then mutations of them.
pub fn drive(
    target: &FuzzTarget,
    corpus: Vec<Vec<u8>>,
    seed: u64,
    time: Option<Duration>,
    keep: bool,
) -> FuzzStats {
    let (mut rng, mut stats, started) = (Rng::new(seed), FuzzStats::default(), Instant::now());
    let mut pool: Vec<Vec<u8>> = Vec::new();
    for input in corpus.into_iter().chain(target.seeds.clone()) {
        feed(target, &input, &mut stats);
        pool.push(input);
    }
    assert!(!pool.is_empty(), "nothing to begin with");
    while match time {
        Some(time) => started.elapsed() < time,
        None => stats.inputs < target.inputs,
    } {
        let mut input = mutate::mutated(&pool, target.dictionary, &mut rng);
        if rng.coin() {
            (target.fix_checksums)(&mut input);
        }
        input.truncate(INPUT_MAX_BYTES);
        if feed(target, &input, &mut stats) {
            if keep {
                keep_input(target.name, &input);
            }
            if pool.len() < POOL_MAX {
                pool.push(input);
            }
        }
    }
    stats
}

/// Feeds one input, and returns whether its outcome is new.
fn feed(target: &FuzzTarget, input: &[u8], stats: &mut FuzzStats) -> bool {
    stats.inputs += 1;
    match catch_unwind(AssertUnwindSafe(|| (target.run)(input))) {
        Ok(outcome) => stats.outcomes.insert(outcome),
        Err(_) => {
            let shrunk = shrink(target, input);
            let path = corpus_dir(target.name).join(format!("{:08x}", crc32c::checksum(&shrunk)));
            panic!(
                "fuzz {}: this input fails; keep it as {}: {}",
                target.name,
                path.display(),
                shrunk.iter().map(|byte| format!("{byte:02x}")).collect::<String>()
            );
        }
    }
}

fn shrink(target: &FuzzTarget, input: &[u8]) -> Vec<u8> {
    let fails = |input: &[u8]| catch_unwind(AssertUnwindSafe(|| (target.run)(input))).is_err();
    let (mut shrunk, mut tries) = (input.to_vec(), 0);
    let mut chunk = shrunk.len().div_ceil(2).max(1);
    loop {
        let mut at = 0;
        while at < shrunk.len() && tries < SHRINK_MAX {
            tries += 1;
            let mut candidate = shrunk.clone();
            candidate.drain(at..(at + chunk).min(shrunk.len()));
            if fails(&candidate) {
                shrunk = candidate;
            } else {
                at += chunk;
            }
        }
        if chunk == 1 || tries >= SHRINK_MAX {
            return shrunk;
        }
        chunk /= 2;
    }
}

fn keep_input(name: &str, input: &[u8]) {
    let path = corpus_dir(name).join(format!("{:08x}", crc32c::checksum(input)));
    std::fs::create_dir_all(corpus_dir(name)).expect("the folder of a corpus");
    std::fs::write(&path, input).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planted<'a>(run: &'a dyn Fn(&[u8]) -> String) -> FuzzTarget<'a> {
        FuzzTarget {
            name: "planted",
            seeds: vec![b"length 5 then hello".to_vec()],
            dictionary: &[b"magic"],
            inputs: 20_000,
            fix_checksums: &|_| (),
            run,
        }
    }

    #[test]
    fn fuzzer_finds_and_shrinks_planted_bug() {
        let run = |input: &[u8]| {
            let magic = input.windows(5).any(|window| window == b"magic");
            let wide = input.windows(2).any(|pair| pair == [0xff, 0xff]);
            assert!(!(magic && wide), "planted");
            format!("{magic} {wide}")
        };
        let failed = catch_unwind(|| drive(&planted(&run), Vec::new(), 1, None, false));
        let failed = failed.unwrap_err();
        let message = failed.downcast_ref::<String>().expect("a message");
        let (_, hex) = message.rsplit_once(": ").expect("the input behind it");
        assert_eq!(hex.len(), 2 * 7, "{message}");
    }

    #[test]
    fn fuzzer_is_deterministic_for_a_seed() {
        let sum = std::cell::Cell::new(0);
        let run = |input: &[u8]| {
            sum.set(crc32c::checksum(
                &[&crc32c::checksum(input).to_le_bytes()[..], &u32::to_le_bytes(sum.get())]
                    .concat(),
            ));
            input.len().to_string()
        };
        let once = |seed| {
            sum.set(0);
            let target = FuzzTarget { inputs: 3_000, ..planted(&run) };
            (drive(&target, Vec::new(), seed, None, false), sum.get())
        };
        let first = once(1);
        assert_eq!(first, once(1));
        assert_ne!(first.1, once(2).1);
        assert!(first.0.inputs == 3_000 && first.0.outcomes.len() > 50);
    }
}
