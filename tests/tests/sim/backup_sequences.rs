//! Runs seeded sequences of backups (complete, partial, interrupted, of two clusters), retention,
//! deletes, corruption and restores in one destination that also holds unrelated files. The
//! unrelated files never change, retention removes exactly the backups that a model predicts, and
//! every successful, retained backup restores its cluster's data.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Parser;
use hyper::Method;
use kvasir_cli::backup::destination::{Destination, DestinationSpec};
use kvasir_cli::backup::report::Report;
use kvasir_cli::backup::{self, BackupCommand, create, restore};
use kvasir_cli::client::{ApiRequest, Client};
use kvasir_cli::pages::{ListQuery, page};
use kvasir_tests::sim::{NetworkConditions, Sim, has_fresh_seeds, run, seeds};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::sim::backup::ClientFactory;

/// Values by bucket and key.
type Data = BTreeMap<(String, String), Vec<u8>>;

const BUCKETS: [&str; 2] = ["orders", "people"];
const FOREIGN_FILES: [&str; 7] = [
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
    command: BackupCommand,
}

/// A backup that reported success.
#[derive(Clone)]
struct CompletedBackup {
    name: String,
    series: (usize, Option<&'static str>),
    data: Data,
}

struct BackupModel {
    rng: SmallRng,
    dir: PathBuf,
    destination: Destination,
    clusters: Vec<(Sim, Data)>,
    foreign: Vec<PathBuf>,
    retained: Vec<CompletedBackup>,
    /// Backups that the test itself has damaged.
    damaged: BTreeSet<String>,
    /// The cases that this sequence has exercised.
    coverage: BTreeSet<&'static str>,
}

async fn cluster(seed: u64) -> Sim {
    let sim = Sim::formed(seed, 3, 3, &[]).await;
    // The delay makes commands last long enough to be interrupted.
    sim.network_faults.set(NetworkConditions { delay_ms: 5, ..NetworkConditions::default() });
    sim
}

async fn contents(client: &Client) -> Data {
    let all =
        ListQuery { bucket: None, part: None, prefix: None, r: None, sloppy: None, values: true };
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

impl BackupModel {
    fn command(&self, verb: &str, rest: &str) -> BackupCommand {
        let first = ["backup", verb, self.dir.to_str().expect("a path")];
        CommandLine::parse_from(first.into_iter().chain(rest.split_whitespace())).command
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
        let client = ClientFactory::new(sim).client();
        for _ in 0..keys {
            let key = (
                BUCKETS[self.rng.random_range(0..2)].to_owned(),
                self.rng.random_range(0..20).to_string(),
            );
            let value = self.rng.random::<u64>().to_be_bytes().to_vec();
            let mut request = ApiRequest {
                method: Method::DELETE,
                ..ApiRequest::get(format!("/v1/kv/{}/{}?w=all", key.0, key.1))
            };
            if data.remove(&key).is_none() {
                (request.method, request.body) = (Method::PUT, value.clone().into());
                data.insert(key, value);
            }
            assert_eq!(client.send(&request).await.expect("a response").status, 204);
        }
        sleep(Duration::from_secs(2)).await;
    }

    /// Runs a backup, which may be interrupted or killed, and checks its retention. The run ID
    /// `run` must change after every write, because a backup with the same ID is resumed and then
    /// guarantees only the data that existed when it first started.
    async fn create(&mut self, cluster: usize, run: u32) {
        let bucket = BUCKETS.get(self.rng.random_range(0..5)).copied();
        let (keep, full) = (self.rng.random_range(1..5), self.rng.random_bool(0.15));
        let bucket_flag = bucket.map(|bucket| format!("--bucket {bucket}")).unwrap_or_default();
        let flags = format!(
            "--parts 8 --parallel 1 --run {run} --keep {keep} {bucket_flag} {}",
            if full { "--full" } else { "" }
        );
        let BackupCommand::Create(arguments) = self.command("create", &flags) else {
            unreachable!()
        };
        let (client, mut report) =
            (ClientFactory::new(&self.clusters[cluster].0).client(), Report::default());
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
            outcome = create::write(&arguments, (&client, &self.destination), stop, &mut report) => outcome,
            () = kill => return,
        };
        if let Err(failure) = outcome {
            assert!(failure.message.contains("interrupted"), "{failure}");
            // The interruption may have come just after the manifest was written.
            if let Some(name) = report.backup.filter(|name| self.manifest(name).exists()) {
                self.delete(&name).await;
            }
            return;
        }
        assert!(!full || report.reused_bytes == Some(0));
        self.coverage.extend((report.reused_bytes > Some(0)).then_some("reused"));
        self.coverage.extend(
            (files_under(&self.dir.join("unfinished")).len() < unfinished).then_some("resumed"),
        );
        let mut data = self.clusters[cluster].1.clone();
        data.retain(|key, _| bucket.is_none_or(|bucket| key.0 == bucket));
        let completed = CompletedBackup {
            name: report.backup.expect("a name"),
            series: (cluster, bucket),
            data,
        };
        self.add_foreign(&format!("data/{}/checked.txt", completed.name));
        self.retained.push(completed.clone());
        self.retained.sort_by_key(|backup| backup.name.clone());
        let mut expired: Vec<_> = self
            .retained
            .iter()
            .filter(|backup| backup.series == completed.series)
            .map(|backup| backup.name.clone())
            .collect();
        expired.truncate(expired.len().saturating_sub(keep));
        self.retained.retain(|backup| !expired.contains(&backup.name));
        self.coverage.extend(expired.first().map(|_| "expired"));
        assert_eq!(report.removed.unwrap_or_default(), expired);
    }

    async fn delete(&mut self, name: &str) {
        let before = files_under(&self.dir.join("data")).len();
        backup::run(&self.command("delete", name)).await.expect("it is removed");
        self.retained.retain(|backup| backup.name != name);
        self.coverage
            .extend((files_under(&self.dir.join("data")).len() < before).then_some("swept"));
    }

    /// Deletes unfinished backups, which would otherwise keep unused data files from being removed.
    async fn delete_unfinished(&mut self) {
        for file in files_under(&self.dir.join("unfinished")) {
            if !self.foreign.contains(&file) {
                self.delete(file.file_stem().and_then(|name| name.to_str()).expect("a name")).await;
            }
        }
    }

    /// Truncates a backup's manifest, or removes or corrupts one of its data files.
    fn damage(&mut self, name: &str) {
        let text = fs::read_to_string(self.manifest(name)).expect("a manifest");
        let Some(file) = text.split('"').find(|word| word.starts_with("data/")) else { return };
        let path = self.dir.join(file);
        match (self.rng.random_range(0..3), path.metadata()) {
            (0, Ok(_)) => fs::remove_file(path).expect("a file"),
            (1, Ok(metadata)) => fs::write(path, vec![0; metadata.len() as usize]).expect("a file"),
            _ => {
                self.retained.retain(|backup| backup.name != name);
                return fs::write(self.manifest(name), &text[..40]).expect("a manifest");
            }
        }
        for backup in &self.retained {
            if fs::read_to_string(self.manifest(&backup.name)).expect("a manifest").contains(file) {
                self.damaged.insert(backup.name.clone());
            }
        }
    }

    /// Restores into a new cluster, with one interruption. If `completed` is the newest backup of
    /// all buckets, its name is omitted to test the default.
    async fn restore(&mut self, completed: &CompletedBackup) {
        let is_default = self
            .retained
            .iter()
            .rfind(|backup| backup.series.1.is_none())
            .is_some_and(|backup| backup.name == completed.name);
        let name = if is_default { "" } else { &completed.name };
        let BackupCommand::Restore(arguments) = self.command("restore", name) else {
            unreachable!()
        };
        let sim = cluster(self.rng.random()).await;
        let (client, mut report) = (ClientFactory::new(&sim).client(), Report::default());
        let mut attempt = async |ms| {
            restore::restore_from(
                &arguments,
                (&client, &self.destination),
                sleep(Duration::from_millis(ms)),
                &mut report,
            )
            .await
        };
        let mut outcome = attempt(self.rng.random_range(0..300)).await;
        if outcome.is_err() {
            outcome = attempt(600_000).await;
            self.coverage.insert(if outcome.is_ok() {
                "restore resumed"
            } else {
                "restore refused"
            });
        }
        assert_eq!(outcome.is_err(), self.damaged.contains(&completed.name), "{outcome:?}");
        assert_eq!(report.backup.as_ref(), Some(&completed.name));
        assert_eq!(
            contents(&client).await,
            if outcome.is_ok() { completed.data.clone() } else { Data::new() }
        );
    }
}

async fn run_sequence(seed: u64, dir: &Path) -> BTreeSet<&'static str> {
    let mut model = BackupModel {
        rng: SmallRng::seed_from_u64(seed),
        dir: dir.to_owned(),
        destination: DestinationSpec::Folder(dir.to_owned())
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
        coverage: BTreeSet::new(),
    };
    FOREIGN_FILES.iter().for_each(|name| model.add_foreign(name));
    model.write(0, 30).await;
    model.write(1, 30).await;
    let mut run = 0;
    for _ in 0..60 {
        let cluster = model.rng.random_range(0..2);
        let chosen =
            model.retained.get(model.rng.random_range(0..model.retained.len().max(1))).cloned();
        match (model.rng.random_range(0..16), chosen) {
            (0 | 1, _) => {
                model.write(cluster, 2).await;
                run += 1;
            }
            (2, Some(completed)) => model.delete(&completed.name).await,
            (3, Some(completed)) => model.damage(&completed.name),
            (4, Some(completed)) => model.restore(&completed).await,
            (5, _) => model.delete_unfinished().await,
            _ => model.create(cluster, run).await,
        }
    }
    model.delete_unfinished().await;
    for completed in model.retained.clone() {
        model.restore(&completed).await;
        model.delete(&completed.name).await;
    }
    for file in &model.foreign {
        assert_eq!(fs::read_to_string(file).ok().as_deref(), Some("mine"), "{}", file.display());
    }
    model.coverage
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn backup_sequences_keep_foreign_files_and_restore_exactly() {
    let mut seen = BTreeSet::new();
    for seed in seeds(0..6) {
        println!("seed {seed}");
        seen.extend(run(run_sequence(seed, tempfile::tempdir().expect("a folder").path())));
    }
    let all = ["expired", "restore refused", "restore resumed", "resumed", "reused", "swept"];
    assert!(
        has_fresh_seeds() || seeds(0..6).count() < 6 || seen == all.into(),
        "only {seen:?} happened"
    );
}
