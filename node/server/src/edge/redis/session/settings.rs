//! The part of a session that can move to another thread.

use std::rc::Rc;
use std::sync::Arc;

use tokio::time::Instant;

use super::Session;
use super::retries::Retries;
use super::serial::Stamps;
use crate::edge::redis::auth::ClientAuth;
use crate::edge::redis::clients::Registration;
use crate::edge::redis::watch::{FailedWatches, Watch};
use crate::remote::RemoteClient;

pub struct Settings {
    client: Arc<Registration>,
    credential: Option<Vec<u8>>,
    resp3: bool,
    database: u8,
    retries: Retries,
    watch: Option<Watch>,
    stamps: Stamps,
    failed_watches: FailedWatches,
    arrived: Instant,
}

impl Session {
    /// Whether the session consists of nothing but its [`Settings`].
    pub fn can_move(&self) -> bool {
        self.queue.is_none()
            && self.subscriber.is_none()
            && self.blocked.is_none()
            && !self.should_close
    }

    pub fn into_settings(self) -> Settings {
        // Exhaustive, so that a new field cannot be left behind unnoticed.
        let Self {
            client,
            client_auth,
            resp3,
            database,
            retries,
            watch,
            stamps,
            failed_watches,
            queue: _,
            queued_bytes: _,
            queued_database: _,
            transaction_aborted: _,
            queued_scripts: _,
            subscriber: _,
            blocked: _,
            should_close: _,
            arrived,
        } = self;
        Settings {
            client,
            credential: client_auth.credential,
            resp3,
            database,
            retries,
            watch,
            stamps,
            failed_watches,
            arrived,
        }
    }

    pub fn resume(settings: Settings, remote: Rc<RemoteClient>) -> Self {
        let Settings {
            client,
            credential,
            resp3,
            database,
            retries,
            watch,
            stamps,
            failed_watches,
            arrived,
        } = settings;
        let mut new = Self::with_auth(client, ClientAuth::new(remote));
        new.client_auth.credential = credential;
        Self { resp3, database, retries, watch, stamps, failed_watches, arrived, ..new }
    }
}
