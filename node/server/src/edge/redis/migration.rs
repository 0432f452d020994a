//! When a Redis connection [moves to another worker](crate::edge::connection_migration), and what
//! it takes along.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::codec::{CommandReader, ProtocolError, READ_BYTES};
use super::session::Settings;
use super::table::is_blocking;
use crate::edge::connection_migration::LIGHT_STREAK_MIN;

/// A longer pipeline is a batch by itself, and weighs more in its host's admission control.
const LIGHT_COMMANDS_MAX: usize = 4;
/// A connection that was idle for this long frees its place at the host.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(1);

/// Commands that arrived together, and the protocol error that followed them.
pub(super) type CommandGroup = (Vec<Vec<Bytes>>, Option<ProtocolError>);

pub struct ParkedSession {
    pub(super) settings: Settings,
    /// The start of a large command, which must be read under the accepting worker's memory limit.
    pub(super) reader: CommandReader,
    pub(super) input: BytesMut,
    pub(super) deferred: Option<CommandGroup>,
}

/// Tells whether a connection is busy with small requests.
#[derive(Default)]
pub(super) struct Activity {
    streak: u32,
    was_used: bool,
}

impl Activity {
    pub const BUSY: Self = Self { streak: LIGHT_STREAK_MIN, was_used: true };

    /// Takes note of commands that are about to run.
    pub fn record_commands(&mut self, commands: &[Vec<Bytes>]) {
        if !commands.is_empty() {
            self.was_used = true;
            self.streak = if are_light(commands) { self.streak.saturating_add(1) } else { 0 };
        }
    }

    /// Takes note of the size of replies, or of a command that is still arriving.
    pub fn record_bytes(&mut self, bytes: usize) {
        if bytes > READ_BYTES {
            self.streak = 0;
        }
    }

    /// Called every [`IDLE_MAX`].
    pub fn tick(&mut self) {
        if !std::mem::take(&mut self.was_used) {
            self.streak = 0;
        }
    }

    pub fn is_busy(&self) -> bool {
        self.streak >= LIGHT_STREAK_MIN
    }
}

/// Whether commands may run at a host. An open transaction, a subscription or a blocking pop would
/// tie the connection to it, and hold its memory or its slot for any length of time.
fn are_light(commands: &[Vec<Bytes>]) -> bool {
    let mut is_in_transaction = false;
    for name in commands.iter().take(LIGHT_COMMANDS_MAX).filter_map(|args| args.first()) {
        let is = |command: &str| name.eq_ignore_ascii_case(command.as_bytes());
        if is("subscribe") || is("psubscribe") || is_blocking(name) {
            return false;
        }
        is_in_transaction = is("multi") || (is_in_transaction && !is("exec"));
    }
    commands.len() <= LIGHT_COMMANDS_MAX && !is_in_transaction
}
