//! The CLI backs up database 0 during one faulty phase, and restores it as another database during
//! the next.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::ops::Range;
use std::time::Duration;

use kvasir_cli::Target;
use kvasir_cli::backup::destination::{Destination, DestinationSpec};
use kvasir_cli::backup::report::Report;
use kvasir_cli::backup::{Create, Restore, create, restore};
use kvasir_cli::credentials::Credentials;
use kvasir_cli::output::Format;
use kvasir_tests::sim::inline_blocking;
use tempfile::TempDir;

use super::world::World;
use crate::sim::backup::ClientFactory;
use crate::sim::database::sleep_secs;

const TIMEOUT: Duration = Duration::from_secs(60);
/// A command that fails because of a fault is retried, as the manual advises.
const ATTEMPTS_MAX: usize = 10;

pub struct Backups {
    folder: TempDir,
    destination: Destination,
    /// The name of a backup that is not restored yet, and the logical time span of its creation.
    unrestored: RefCell<Option<(String, Range<u64>)>>,
    /// A restored database that is not audited yet, and the logical time span of its backup.
    restored: RefCell<Option<(u8, Range<u64>)>>,
    last_database: Cell<u8>,
}

fn target() -> Target {
    Target { server: String::new(), output: Format::Json, credentials: Credentials::default() }
}

impl Backups {
    pub async fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let name = DestinationSpec::Folder(folder.path().to_owned());
        let destination = inline_blocking(name.open(true, TIMEOUT)).await.expect("a folder");
        let (unrestored, restored) = Default::default();
        Self { folder, destination, unrestored, restored, last_database: Cell::new(1) }
    }

    pub fn take_restored(&self) -> Option<(u8, Range<u64>)> {
        self.restored.take()
    }

    /// Restores the previous backup, or creates one if there is none. Must be called while no
    /// fallback replica holds a write, because a backup may miss such writes.
    pub async fn run(&self, world: &World) {
        let start = world.history.tick();
        // Sometimes the command starts before the fault, which then interrupts it.
        world.random_sleep(0..3_000).await;
        let clients = ClientFactory::new(&**world.cluster.lock().await);
        let unrestored = self.unrestored.take();
        self.last_database.set(self.last_database.get() + u8::from(unrestored.is_some()));
        for _ in 0..ATTEMPTS_MAX {
            let outcome = match &unrestored {
                None => self.create(&clients).await.map(|name| {
                    self.unrestored.replace(Some((name, start..world.history.tick())));
                    "-- a backup is complete"
                }),
                Some((name, during)) => self.restore(&clients, name).await.map(|()| {
                    self.restored.replace(Some((self.last_database.get(), during.clone())));
                    "-- a restore is complete"
                }),
            };
            match outcome {
                Ok(done) => return world.history.note(done.to_string()),
                Err(error) => world.history.note(format!("-- kvasir backup fails: {error}")),
            }
            sleep_secs(5).await;
        }
        let guarantee = "backup and restore succeed once the faults have ended";
        world.history.record_violation(
            guarantee,
            "kvasir backup",
            format!("failed {ATTEMPTS_MAX} times"),
        );
    }

    async fn create(&self, clients: &ClientFactory) -> Result<String, String> {
        let arguments = Create {
            r: kvasir_cli::backup::ReadLevel::Quorum,
            place: DestinationSpec::Folder(self.folder.path().to_owned()),
            buckets: vec!["redis-0".to_string()],
            keep: None,
            full: false,
            max_file_age: Duration::from_secs(86_400),
            restart: false,
            run: None,
            parts: Some(4),
            parallel: 1,
            report: None,
            timeout: TIMEOUT,
            target: target(),
        };
        let (client, mut report) = (clients.client(), Report::default());
        let backup =
            create::write(&arguments, (&client, &self.destination), pending(), &mut report);
        inline_blocking(backup).await.map_err(|failure| failure.to_string())?;
        Ok(report.backup.expect("a name"))
    }

    async fn restore(&self, clients: &ClientFactory, name: &str) -> Result<(), String> {
        let arguments = Restore {
            place: DestinationSpec::Folder(self.folder.path().to_owned()),
            name: Some(name.to_string()),
            buckets: vec!["redis-0".to_string()],
            renamed: Some(format!("redis-{}", self.last_database.get())),
            report: None,
            timeout: TIMEOUT,
            target: target(),
        };
        let (client, mut report) = (clients.client(), Report::default());
        let done =
            restore::restore_from(&arguments, (&client, &self.destination), pending(), &mut report);
        inline_blocking(done).await.map_err(|failure| failure.to_string())
    }
}
