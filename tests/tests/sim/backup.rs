//! Backups in simulation: taken from three nodes while clients write, nodes die and the command is stopped, restored into
//! five nodes under the same, and judged as one read of every key that lasted as long as the backup.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use kvasir_cli::Target;
use kvasir_cli::backup::destination::{Place, PlaceName};
use kvasir_cli::backup::report::Report;
use kvasir_cli::backup::{Create, Restore, create, restore};
use kvasir_cli::client::{Bounds, Client};
use kvasir_cli::credentials::Credentials;
use kvasir_cli::output::Format;
use kvasir_cli::servers::{self, Server};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::check::{Outcome, regular};
use kvasir_tests::load::run::{Aim, drive_while, fill};
use kvasir_tests::load::{Clock, HttpClient, Plan, Recorder, settle};
use kvasir_tests::sim::{Conditions, Sim, run};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

const PATIENCE: Duration = Duration::from_secs(120);

/// The way to the nodes of a simulation.
pub struct Way {
    http: HttpClient,
    servers: String,
}

impl Way {
    pub fn to(sim: &Sim) -> Self {
        Self { http: sim.client(PATIENCE), servers: sim.servers().join(",") }
    }

    /// A client of the command line.
    pub fn client(&self) -> Client {
        let servers = servers::parse("--server", &self.servers, 8098).expect("servers");
        let bounds = Bounds { total: PATIENCE, attempt: Duration::from_secs(5), tries: 0 };
        let connect = |server: &Server| self.http.connections(&server.authority());
        Client::over("--server", servers, bounds, connect)
    }
}

fn target() -> Target {
    Target { server: String::new(), output: Format::Json, credentials: Credentials::default() }
}

/// Ends after a while, less and less often: whatever is stopped by it comes to its end at last.
async fn stopped(rng: &mut SmallRng, tries: u32) {
    let most = 50 << tries.min(14);
    sleep(Duration::from_millis(rng.random_range(0..most))).await;
}

/// Makes a backup, however often the command is stopped; says how often it was.
async fn back_up(place: &Place, name: &PlaceName, way: &Way, rng: &mut SmallRng) -> u32 {
    let arguments = Create {
        r: kvasir_cli::backup::ReadLevel::Quorum,
        place: name.clone(),
        buckets: Vec::new(),
        keep: None,
        restart: false,
        full: false,
        run: Some("sim".into()),
        parts: Some(8),
        parallel: 2,
        report: None,
        timeout: PATIENCE,
        target: target(),
    };
    for tries in 0.. {
        let (client, mut report) = (way.client(), Report::default());
        // Sometimes it has time to note how far it is, and sometimes not.
        let gentle = rng.random_range(0..2) == 0;
        let stop = stopped(rng, tries);
        let made = if gentle {
            create::write(&arguments, (&client, place), stop, &mut report).await.is_ok()
        } else {
            let never = std::future::pending();
            tokio::select! {
                made = create::write(&arguments, (&client, place), never, &mut report) => made.is_ok(),
                () = stop => false,
            }
        };
        if made {
            return tries;
        }
        assert!(tries < 40, "the backup does not end: {report:?}");
    }
    unreachable!("it ends or panics")
}

async fn bring_back(place: &Place, name: &PlaceName, way: &Way, rng: &mut SmallRng) -> u32 {
    let arguments = Restore {
        place: name.clone(),
        name: None,
        buckets: Vec::new(),
        renamed: None,
        report: None,
        timeout: PATIENCE,
        target: target(),
    };
    for tries in 0.. {
        let (client, mut report) = (way.client(), Report::default());
        let stop = stopped(rng, tries);
        let done = restore::bring_back(&arguments, (&client, place), stop, &mut report).await;
        match done {
            Ok(()) => return tries,
            Err(failure) => assert!(tries < 40, "the restore does not end: {failure}"),
        }
    }
    unreachable!("it ends or panics")
}

/// Kills one host after the other, and starts it again, until told to stop.
async fn trouble(mut sim: Sim, seed: u64, go: Rc<Cell<bool>>) -> Sim {
    let mut rng = SmallRng::seed_from_u64(seed);
    let hosts = sim.servers().len();
    while go.get() {
        let victim = rng.random_range(0..hosts);
        sim.crash(victim, Crash::DropAll).await;
        sleep(Duration::from_millis(rng.random_range(100..4_000))).await;
        sim.start(victim);
        sim.until_ready(victim).await;
        sleep(Duration::from_millis(rng.random_range(100..3_000))).await;
    }
    sim
}

async fn tell(seed: u64, folder: &Path) -> (u32, u32, usize) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let name = PlaceName::Folder(folder.to_owned());
    let place = name.open(true, PATIENCE).await.expect("a folder");
    let mut first = Sim::new(seed, 3, &["storage.memtable_bytes=64KiB"]);
    first.weather.set(Conditions { loss_permille: 5, delay_ms: 3, ..Conditions::default() });
    first.form(3).await;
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
    let aim = Aim { servers: first.servers(), level, query, think_ms: 60 };
    let recorder = Recorder::new(Clock::start());
    for client in 0..plan.clients {
        fill(&plan, client, &aim, &first.client(PATIENCE), &recorder).await;
    }
    let going = Rc::new(Cell::new(true));
    let session = |client| {
        let (plan, aim, to, going) = (plan.clone(), aim.clone(), recorder.clone(), going.clone());
        let http = first.client(Duration::from_secs(5));
        tokio::task::spawn_local(async move {
            drive_while(&plan, client, &aim, &http, &to, &|| going.get()).await;
        })
    };
    let sessions: Vec<_> = (0..plan.clients).map(session).collect();
    sleep(Duration::from_secs(3)).await;
    let (way, failing) = (Way::to(&first), Rc::new(Cell::new(true)));
    let killed = tokio::task::spawn_local(trouble(first, seed ^ 1, failing.clone()));
    let from_ms = recorder.now_ms();
    let stops = back_up(&place, &name, &way, &mut rng).await;
    let to_ms = recorder.now_ms();
    failing.set(false);
    going.set(false);
    for session in sessions {
        session.await.expect("a session ends");
    }
    drop(killed.await.expect("the nodes are there"));
    let second = Sim::formed(seed ^ 2, 5, 3, &[]).await;
    let (way, failing) = (Way::to(&second), Rc::new(Cell::new(true)));
    let killed = tokio::task::spawn_local(trouble(second, seed ^ 3, failing.clone()));
    let more = bring_back(&place, &name, &way, &mut rng).await;
    failing.set(false);
    let second = killed.await.expect("the nodes are there");
    let (found, aim) = (recorder.beside(), Aim { servers: second.servers()[..1].to_vec(), ..aim });
    settle(&plan, &aim, &second.client(PATIENCE), &found).await;
    let reads = found.history().operations;
    assert!(reads.iter().all(|read| read.outcome == Outcome::Ok && read.foreign.is_empty()));
    let there = reads.iter().filter(|read| !read.values.is_empty()).count();
    let wrong = regular::of_backup(&recorder.history(), reads, (from_ms, to_ms));
    assert!(wrong.is_empty(), "seed {seed}: {wrong:?}");
    (stops, more, there)
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn what_was_acknowledged_before_a_backup_is_in_it_and_comes_back_into_more_nodes() {
    let seeds: u64 = std::env::var("KVASIR_SEEDS").ok().and_then(|s| s.parse().ok()).unwrap_or(6);
    let (mut stops, mut keys) = ([0, 0], 0);
    for seed in 0..seeds {
        let folder = tempfile::tempdir().expect("a folder");
        let (made, restored, there) = run(tell(300 + seed, folder.path()));
        assert!(there > 60, "seed {seed}: only {there} keys came back");
        (stops[0], stops[1], keys) = (stops[0] + made, stops[1] + restored, keys + there);
    }
    println!(
        "{seeds} backups, stopped {} times, restored with {} stops: {keys} keys",
        stops[0], stops[1]
    );
}
