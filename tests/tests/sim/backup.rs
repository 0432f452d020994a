//! Backs up three nodes while clients write, nodes crash and the command is interrupted. Then
//! restores into five nodes under the same faults. Each restored key must have a value that a read
//! spanning the whole backup could have returned.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use kvasir_cli::Target;
use kvasir_cli::backup::destination::{Destination, DestinationSpec};
use kvasir_cli::backup::report::Report;
use kvasir_cli::backup::{Create, Restore, create, restore};
use kvasir_cli::client::{Client, RequestLimits};
use kvasir_cli::credentials::Credentials;
use kvasir_cli::output::Format;
use kvasir_cli::servers::{self, ServerAddress};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::check::{Outcome, regular};
use kvasir_tests::load::run::{LoadTarget, drive_while, fill};
use kvasir_tests::load::{Clock, HttpClient, Plan, Recorder, read_final_state};
use kvasir_tests::sim::{NetworkConditions, Sim, run, seeds};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Creates CLI clients for the nodes of a simulation.
pub struct ClientFactory {
    http: HttpClient,
    servers: String,
}

impl ClientFactory {
    pub fn new(sim: &Sim) -> Self {
        Self { http: sim.client(TIMEOUT), servers: sim.servers().join(",") }
    }

    pub fn client(&self) -> Client {
        let servers = servers::parse("--server", &self.servers, 8098).expect("servers");
        let bounds = RequestLimits { total: TIMEOUT, attempt: Duration::from_secs(5), tries: 0 };
        let connect = |server: &ServerAddress| self.http.connections(&server.authority());
        Client::with_transport("--server", servers, bounds, connect)
    }
}

pub fn target() -> Target {
    Target { server: String::new(), output: Format::Json, credentials: Credentials::default() }
}

/// Completes after a random delay. The bound doubles with each try, so that a command that is
/// interrupted by this future eventually has time to finish.
async fn random_stop(rng: &mut SmallRng, tries: u32) {
    let max_ms = 50 << tries.min(14);
    sleep(Duration::from_millis(rng.random_range(0..max_ms))).await;
}

/// Retries a backup until it completes, and returns the number of interruptions.
pub async fn back_up(
    destination: &Destination,
    spec: &DestinationSpec,
    clients: &ClientFactory,
    rng: &mut SmallRng,
) -> u32 {
    let arguments = Create {
        r: kvasir_cli::backup::ReadLevel::Quorum,
        place: spec.clone(),
        buckets: Vec::new(),
        keep: None,
        restart: false,
        full: false,
        max_file_age: Duration::from_secs(86_400),
        run: Some("sim".into()),
        parts: Some(8),
        parallel: 2,
        report: None,
        timeout: TIMEOUT,
        target: target(),
    };
    for tries in 0.. {
        let (client, mut report) = (clients.client(), Report::default());
        // A graceful stop lets the command save its progress. An abrupt stop does not.
        let graceful = rng.random_range(0..2) == 0;
        let stop = random_stop(rng, tries);
        let succeeded = if graceful {
            create::write(&arguments, (&client, destination), stop, &mut report).await.is_ok()
        } else {
            let never = std::future::pending();
            tokio::select! {
                succeeded = create::write(&arguments, (&client, destination), never, &mut report) => succeeded.is_ok(),
                () = stop => false,
            }
        };
        if succeeded {
            return tries;
        }
        assert!(tries < 40, "the backup does not end: {report:?}");
    }
    unreachable!("it ends or panics")
}

pub async fn restore_backup(
    destination: &Destination,
    spec: &DestinationSpec,
    clients: &ClientFactory,
    rng: &mut SmallRng,
) -> u32 {
    let arguments = Restore {
        place: spec.clone(),
        name: None,
        buckets: Vec::new(),
        renamed: None,
        report: None,
        timeout: TIMEOUT,
        target: target(),
    };
    for tries in 0.. {
        let (client, mut report) = (clients.client(), Report::default());
        let stop = random_stop(rng, tries);
        let done =
            restore::restore_from(&arguments, (&client, destination), stop, &mut report).await;
        match done {
            Ok(()) => return tries,
            Err(failure) => assert!(tries < 40, "the restore does not end: {failure}"),
        }
    }
    unreachable!("it ends or panics")
}

/// Crashes and restarts one random host at a time, until `running` is false.
async fn crash_hosts_in_turn(mut sim: Sim, seed: u64, running: Rc<Cell<bool>>) -> Sim {
    let mut rng = SmallRng::seed_from_u64(seed);
    let hosts = sim.servers().len();
    while running.get() {
        let victim = rng.random_range(0..hosts);
        sim.crash(victim, Crash::DropAll).await;
        sleep(Duration::from_millis(rng.random_range(100..4_000))).await;
        sim.start(victim);
        sim.wait_until_ready(victim).await;
        sleep(Duration::from_millis(rng.random_range(100..3_000))).await;
    }
    sim
}

async fn run_scenario(seed: u64, folder: &Path) -> (u32, u32, usize) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let spec = DestinationSpec::Folder(folder.to_owned());
    let destination = spec.open(true, TIMEOUT).await.expect("a folder");
    let mut source = Sim::new(seed, 3, &["storage.memtable_bytes=64KiB"]);
    source.network_faults.set(NetworkConditions {
        loss_permille: 5,
        delay_ms: 3,
        ..NetworkConditions::default()
    });
    source.form(3).await;
    let plan = Plan {
        seed,
        clients: 6,
        operations: u32::MAX,
        keys: 120,
        read_percent: 20,
        delete_percent: 10,
        token_percent: 70,
        padding: 100,
    };
    let (level, query) = ("quorum".to_string(), "timeout=4s&sloppy=false".to_string());
    let load_target = LoadTarget { servers: source.servers(), level, query, think_ms: 60 };
    let recorder = Recorder::new(Clock::start());
    for client in 0..plan.clients {
        fill(&plan, client, &load_target, &source.client(TIMEOUT), &recorder).await;
    }
    let running = Rc::new(Cell::new(true));
    let session = |client| {
        let (plan, load_target, session_recorder, running) =
            (plan.clone(), load_target.clone(), recorder.clone(), running.clone());
        let http = source.client(Duration::from_secs(5));
        tokio::task::spawn_local(async move {
            drive_while(&plan, client, &load_target, &http, &session_recorder, &|| running.get())
                .await;
        })
    };
    let sessions: Vec<_> = (0..plan.clients).map(session).collect();
    sleep(Duration::from_secs(3)).await;
    let (clients, failing) = (ClientFactory::new(&source), Rc::new(Cell::new(true)));
    let crash_task =
        tokio::task::spawn_local(crash_hosts_in_turn(source, seed ^ 1, failing.clone()));
    let from_ms = recorder.now_ms();
    let stops = back_up(&destination, &spec, &clients, &mut rng).await;
    let to_ms = recorder.now_ms();
    failing.set(false);
    running.set(false);
    for session in sessions {
        session.await.expect("a session ends");
    }
    drop(crash_task.await.expect("the crash task ends"));
    let restored = Sim::formed(seed ^ 2, 5, 3, &[]).await;
    let (clients, failing) = (ClientFactory::new(&restored), Rc::new(Cell::new(true)));
    let crash_task =
        tokio::task::spawn_local(crash_hosts_in_turn(restored, seed ^ 3, failing.clone()));
    let restore_stops = restore_backup(&destination, &spec, &clients, &mut rng).await;
    failing.set(false);
    let restored = crash_task.await.expect("the crash task ends");
    let (read_recorder, load_target) =
        (recorder.fork(), LoadTarget { servers: restored.servers()[..1].to_vec(), ..load_target });
    read_final_state(&plan, &load_target, &restored.client(TIMEOUT), &read_recorder).await;
    let reads = read_recorder.history().operations;
    assert!(reads.iter().all(|read| read.outcome == Outcome::Ok && read.foreign.is_empty()));
    let restored_keys = reads.iter().filter(|read| !read.values.is_empty()).count();
    let violations = regular::backup_violations(&recorder.history(), reads, (from_ms, to_ms));
    assert!(violations.is_empty(), "seed {seed}: {violations:?}");
    (stops, restore_stops, restored_keys)
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn backup_restores_acknowledged_writes_into_larger_cluster() {
    let (mut stops, mut keys) = ([0, 0], 0);
    for seed in seeds(0..6) {
        let folder = tempfile::tempdir().expect("a folder");
        let (backup_stops, restore_stops, restored_keys) =
            run(run_scenario(300 + seed, folder.path()));
        assert!(restored_keys > 60, "seed {seed}: only {restored_keys} keys came back");
        (stops[0], stops[1], keys) =
            (stops[0] + backup_stops, stops[1] + restore_stops, keys + restored_keys);
    }
    println!("backups stopped {} times, restored with {} stops: {keys} keys", stops[0], stops[1]);
}
