//! The command line backs up database 0 during one faulty phase, and restores it as another
//! database during the next.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::ops::Range;
use std::time::Duration;

use kvasir_cli::Target;
use kvasir_cli::backup::destination::{Place, PlaceName};
use kvasir_cli::backup::report::Report;
use kvasir_cli::backup::{Create, Restore, create, restore};
use kvasir_cli::credentials::Credentials;
use kvasir_cli::output::Format;
use kvasir_tests::sim::inline_blocking;
use tempfile::TempDir;

use super::world::World;
use crate::backup::Way;
use crate::database::wait;

const TIMEOUT: Duration = Duration::from_secs(60);
/// A command that a fault has made fail is run again, as the manual says.
const ATTEMPTS_MAX: usize = 10;

pub struct Backups {
    folder: TempDir,
    place: Place,
    /// The name of a backup that is not restored yet, and the logical time in which it was made.
    made: RefCell<Option<(String, Range<u64>)>>,
    /// A restored database that is not audited yet, with the time of its backup.
    restored: RefCell<Option<(u8, Range<u64>)>>,
    last_database: Cell<u8>,
}

fn target() -> Target {
    Target { server: String::new(), output: Format::Json, credentials: Credentials::default() }
}

impl Backups {
    pub async fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let name = PlaceName::Folder(folder.path().to_owned());
        let place = inline_blocking(name.open(true, TIMEOUT)).await.expect("a folder");
        let (made, restored) = Default::default();
        Self { folder, place, made, restored, last_database: Cell::new(1) }
    }

    pub fn take_restored(&self) -> Option<(u8, Range<u64>)> {
        self.restored.take()
    }

    /// Must be called while no fallback replica holds a write, which a backup need not include.
    pub async fn run(&self, world: &World) {
        let start = world.history.tick();
        // At times before the fault, which it then runs into.
        world.pause(0..3_000).await;
        let way = Way::to(&**world.cluster.lock().await);
        let made = self.made.take();
        self.last_database.set(self.last_database.get() + u8::from(made.is_some()));
        for _ in 0..ATTEMPTS_MAX {
            let outcome = match &made {
                None => self.create(&way).await.map(|name| {
                    self.made.replace(Some((name, start..world.history.tick())));
                    "-- a backup is complete"
                }),
                Some((name, during)) => self.restore(&way, name).await.map(|()| {
                    self.restored.replace(Some((self.last_database.get(), during.clone())));
                    "-- a restore is complete"
                }),
            };
            match outcome {
                Ok(done) => return world.history.note(done.to_string()),
                Err(why) => world.history.note(format!("-- kvasir backup fails: {why}")),
            }
            wait(5).await;
        }
        let promise = "backup and restore succeed once the faults have ended";
        world.history.broken(promise, "kvasir backup", format!("failed {ATTEMPTS_MAX} times"));
    }

    async fn create(&self, way: &Way) -> Result<String, String> {
        let arguments = Create {
            r: kvasir_cli::backup::ReadLevel::Quorum,
            place: PlaceName::Folder(self.folder.path().to_owned()),
            buckets: vec!["redis-0".to_string()],
            keep: None,
            full: false,
            restart: false,
            run: None,
            parts: Some(4),
            parallel: 1,
            report: None,
            timeout: TIMEOUT,
            target: target(),
        };
        let (client, mut report) = (way.client(), Report::default());
        let made = create::write(&arguments, (&client, &self.place), pending(), &mut report);
        inline_blocking(made).await.map_err(|failure| failure.to_string())?;
        Ok(report.backup.expect("a name"))
    }

    async fn restore(&self, way: &Way, name: &str) -> Result<(), String> {
        let arguments = Restore {
            place: PlaceName::Folder(self.folder.path().to_owned()),
            name: Some(name.to_string()),
            buckets: vec!["redis-0".to_string()],
            renamed: Some(format!("redis-{}", self.last_database.get())),
            report: None,
            timeout: TIMEOUT,
            target: target(),
        };
        let (client, mut report) = (way.client(), Report::default());
        let done = restore::bring_back(&arguments, (&client, &self.place), pending(), &mut report);
        inline_blocking(done).await.map_err(|failure| failure.to_string())
    }
}
