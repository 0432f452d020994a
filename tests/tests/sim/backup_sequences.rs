//! Seeded sequences of backups (complete, partial, interrupted, of two clusters), retention, deletes, damage and restores in
//! one destination that also holds other people's files. Those never change, retention removes exactly what a model says,
//! and every backup that reported success and is retained restores what its cluster held.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Parser;
use hyper::Method;
use kvasir_cli::backup::destination::{Place, PlaceName};
use kvasir_cli::backup::report::Report;
use kvasir_cli::backup::{self, BackupWord, create, restore};
use kvasir_cli::client::{Ask, Client};
use kvasir_cli::pages::{Wanted, page};
use kvasir_tests::sim::{Conditions, Sim, run};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::backup::Way;

/// Values by bucket and key.
type Data = BTreeMap<(String, String), Vec<u8>>;

const BUCKETS: [&str; 2] = ["orders", "people"];
const FOREIGN: [&str; 7] = [
    "notes.txt",
    "data/store/MANIFEST",
    "data/2020-01-01T00-00-00.000Z-abcd/00000-0.ndjson.gz",
    "backups/inventory.json",
    "backups/deep/x.json",
    "unfinished/draft.json",
    "removed/2020-01-01T00-00-00.000Z-abcd.json",
];

#[derive(Parser)]
struct CommandLine {
    #[command(subcommand)]
    word: BackupWord,
}

/// A backup that reported success.
#[derive(Clone)]
struct Made {
    name: String,
    series: (usize, Option<&'static str>),
    data: Data,
}

struct World {
    rng: SmallRng,
    dir: PathBuf,
    place: Place,
    clusters: Vec<(Sim, Data)>,
    foreign: Vec<PathBuf>,
    retained: Vec<Made>,
    /// Backups that the test itself has damaged.
    damaged: BTreeSet<String>,
    /// Which of the interesting things have happened.
    seen: BTreeSet<&'static str>,
}

async fn cluster(seed: u64) -> Sim {
    let sim = Sim::formed(seed, 3, 3, &[]).await;
    // So that commands take time, in which they can be stopped.
    sim.weather.set(Conditions { delay_ms: 5, ..Conditions::default() });
    sim
}

async fn contents(client: &Client) -> Data {
    let all =
        Wanted { bucket: None, part: None, prefix: None, r: None, sloppy: None, values: true };
    let (mut data, mut cursor) = (Data::new(), None);
    loop {
        let page = page(client, &all, cursor.as_deref(), 1_000).await.expect("a page");
        for key in page.keys {
            assert_eq!(key.values.len(), 1, "{key:?}");
            let name = String::from_utf8(key.key().expect("a key")).expect("text");
            data.insert(
                (key.bucket.expect("a bucket"), name),
                key.values[0].bytes().expect("a value"),
            );
        }
        cursor = page.next;
        if cursor.is_none() {
            return data;
        }
    }
}

fn files_under(path: &Path) -> BTreeSet<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => {
            entries.flat_map(|entry| files_under(&entry.expect("an entry").path())).collect()
        }
        Err(_) => BTreeSet::from([path.to_owned()]),
    }
}

impl World {
    fn command(&self, verb: &str, rest: &str) -> BackupWord {
        let first = ["backup", verb, self.dir.to_str().expect("a path")];
        CommandLine::parse_from(first.into_iter().chain(rest.split_whitespace())).word
    }

    fn add_foreign(&mut self, name: &str) {
        let path = self.dir.join(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        fs::write(&path, "mine").expect("a file");
        self.foreign.push(path);
    }

    fn manifest(&self, name: &str) -> PathBuf {
        self.dir.join(format!("backups/{name}.json"))
    }

    async fn write(&mut self, cluster: usize, keys: usize) {
        let (sim, data) = &mut self.clusters[cluster];
        let client = Way::to(sim).client();
        for _ in 0..keys {
            let key = (
                BUCKETS[self.rng.random_range(0..2)].to_owned(),
                self.rng.random_range(0..20).to_string(),
            );
            let value = self.rng.random::<u64>().to_be_bytes().to_vec();
            let mut ask = Ask {
                method: Method::DELETE,
                ..Ask::get(format!("/v1/kv/{}/{}?w=all", key.0, key.1))
            };
            if data.remove(&key).is_none() {
                (ask.method, ask.body) = (Method::PUT, value.clone().into());
                data.insert(key, value);
            }
            assert_eq!(client.ask(&ask).await.expect("an answer").status, 204);
        }
        sleep(Duration::from_secs(2)).await;
    }

    /// `run` changes with every write: a resumed backup promises only what was there when it first began.
    async fn create(&mut self, cluster: usize, run: u32) {
        let bucket = BUCKETS.get(self.rng.random_range(0..5)).copied();
        let (keep, full) = (self.rng.random_range(1..5), self.rng.random_bool(0.15));
        let only = bucket.map(|bucket| format!("--bucket {bucket}")).unwrap_or_default();
        let flags = format!(
            "--parts 8 --parallel 1 --run {run} --keep {keep} {only} {}",
            if full { "--full" } else { "" }
        );
        let BackupWord::Create(arguments) = self.command("create", &flags) else { unreachable!() };
        let (client, mut report) = (Way::to(&self.clusters[cluster].0).client(), Report::default());
        let mut after = |chance| {
            sleep(Duration::from_millis(if self.rng.random_bool(chance) {
                self.rng.random_range(20..150)
            } else {
                600_000
            }))
        };
        let (stop, kill) = (after(0.3), after(0.05));
        let unfinished = files_under(&self.dir.join("unfinished")).len();
        let outcome = tokio::select! {
            biased;
            outcome = create::write(&arguments, (&client, &self.place), stop, &mut report) => outcome,
            () = kill => return,
        };
        if let Err(failure) = outcome {
            assert!(failure.message.contains("interrupted"), "{failure}");
            // The interruption may have come just after the manifest.
            if let Some(name) = report.backup.filter(|name| self.manifest(name).exists()) {
                self.delete(&name).await;
            }
            return;
        }
        assert!(!full || report.reused_bytes == Some(0));
        self.seen.extend((report.reused_bytes > Some(0)).then_some("reused"));
        self.seen.extend(
            (files_under(&self.dir.join("unfinished")).len() < unfinished).then_some("resumed"),
        );
        let mut data = self.clusters[cluster].1.clone();
        data.retain(|key, _| bucket.is_none_or(|bucket| key.0 == bucket));
        let made = Made { name: report.backup.expect("a name"), series: (cluster, bucket), data };
        self.add_foreign(&format!("data/{}/checked.txt", made.name));
        self.retained.push(made.clone());
        self.retained.sort_by_key(|one| one.name.clone());
        let mut expired: Vec<_> = self
            .retained
            .iter()
            .filter(|one| one.series == made.series)
            .map(|one| one.name.clone())
            .collect();
        expired.truncate(expired.len().saturating_sub(keep));
        self.retained.retain(|one| !expired.contains(&one.name));
        self.seen.extend(expired.first().map(|_| "expired"));
        assert_eq!(report.removed.unwrap_or_default(), expired);
    }

    async fn delete(&mut self, name: &str) {
        let before = files_under(&self.dir.join("data")).len();
        backup::run(&self.command("delete", name)).await.expect("it is removed");
        self.retained.retain(|one| one.name != name);
        self.seen.extend((files_under(&self.dir.join("data")).len() < before).then_some("swept"));
    }

    /// Lets sweeps go on, which wait for unfinished backups.
    async fn delete_unfinished(&mut self) {
        for file in files_under(&self.dir.join("unfinished")) {
            if !self.foreign.contains(&file) {
                self.delete(file.file_stem().and_then(|name| name.to_str()).expect("a name")).await;
            }
        }
    }

    /// Cuts the manifest of a backup, or removes or changes one of its files.
    fn damage(&mut self, name: &str) {
        let text = fs::read_to_string(self.manifest(name)).expect("a manifest");
        let Some(file) = text.split('"').find(|word| word.starts_with("data/")) else { return };
        let path = self.dir.join(file);
        match (self.rng.random_range(0..3), path.metadata()) {
            (0, Ok(_)) => fs::remove_file(path).expect("a file"),
            (1, Ok(about)) => fs::write(path, vec![0; about.len() as usize]).expect("a file"),
            _ => {
                self.retained.retain(|one| one.name != name);
                return fs::write(self.manifest(name), &text[..40]).expect("a manifest");
            }
        }
        for one in &self.retained {
            if fs::read_to_string(self.manifest(&one.name)).expect("a manifest").contains(file) {
                self.damaged.insert(one.name.clone());
            }
        }
    }

    /// Restores into a new cluster, with one interruption. The newest backup of all buckets goes without its name.
    async fn restore(&mut self, made: &Made) {
        let is_default = self
            .retained
            .iter()
            .rfind(|one| one.series.1.is_none())
            .is_some_and(|one| one.name == made.name);
        let name = if is_default { "" } else { &made.name };
        let BackupWord::Restore(arguments) = self.command("restore", name) else { unreachable!() };
        let sim = cluster(self.rng.random()).await;
        let (client, mut report) = (Way::to(&sim).client(), Report::default());
        let mut attempt = async |ms| {
            restore::bring_back(
                &arguments,
                (&client, &self.place),
                sleep(Duration::from_millis(ms)),
                &mut report,
            )
            .await
        };
        let mut outcome = attempt(self.rng.random_range(0..300)).await;
        if outcome.is_err() {
            outcome = attempt(600_000).await;
            self.seen.insert(if outcome.is_ok() { "restore resumed" } else { "restore refused" });
        }
        assert_eq!(outcome.is_err(), self.damaged.contains(&made.name), "{outcome:?}");
        assert_eq!(report.backup.as_ref(), Some(&made.name));
        assert_eq!(
            contents(&client).await,
            if outcome.is_ok() { made.data.clone() } else { Data::new() }
        );
    }
}

async fn play(seed: u64, dir: &Path) -> BTreeSet<&'static str> {
    let mut world = World {
        rng: SmallRng::seed_from_u64(seed),
        dir: dir.to_owned(),
        place: PlaceName::Folder(dir.to_owned())
            .open(true, Duration::ZERO)
            .await
            .expect("a folder"),
        clusters: vec![
            (cluster(seed + 1_000).await, Data::new()),
            (cluster(seed + 2_000).await, Data::new()),
        ],
        foreign: Vec::new(),
        retained: Vec::new(),
        damaged: BTreeSet::new(),
        seen: BTreeSet::new(),
    };
    FOREIGN.iter().for_each(|name| world.add_foreign(name));
    world.write(0, 30).await;
    world.write(1, 30).await;
    let mut run = 0;
    for _ in 0..60 {
        let cluster = world.rng.random_range(0..2);
        let some =
            world.retained.get(world.rng.random_range(0..world.retained.len().max(1))).cloned();
        match (world.rng.random_range(0..16), some) {
            (0 | 1, _) => {
                world.write(cluster, 2).await;
                run += 1;
            }
            (2, Some(made)) => world.delete(&made.name).await,
            (3, Some(made)) => world.damage(&made.name),
            (4, Some(made)) => world.restore(&made).await,
            (5, _) => world.delete_unfinished().await,
            _ => world.create(cluster, run).await,
        }
    }
    world.delete_unfinished().await;
    for made in world.retained.clone() {
        world.restore(&made).await;
        world.delete(&made.name).await;
    }
    for file in &world.foreign {
        assert_eq!(fs::read_to_string(file).ok().as_deref(), Some("mine"), "{}", file.display());
    }
    world.seen
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn foreign_files_never_change_and_every_retained_backup_restores_exactly() {
    let seeds: u64 = std::env::var("KVASIR_SEEDS").ok().and_then(|s| s.parse().ok()).unwrap_or(6);
    let mut seen = BTreeSet::new();
    for seed in 0..seeds {
        println!("seed {seed}");
        seen.extend(run(play(seed, tempfile::tempdir().expect("a folder").path())));
    }
    let all = ["expired", "restore refused", "restore resumed", "resumed", "reused", "swept"];
    assert!(seeds < 6 || seen == all.into(), "only {seen:?} happened");
}
