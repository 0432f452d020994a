//! When a Redis connection [moves to another worker](crate::edge::connection_migration), and what
//! it takes along.

use std::time::Duration;

use bytes::BytesMut;

use super::codec::{CommandReader, READ_BYTES};
use super::session::Settings;
use crate::edge::connection_migration::LIGHT_STREAK_MIN;

/// A longer pipeline is a batch by itself, and weighs more in its host's admission control.
const LIGHT_COMMANDS_MAX: usize = 4;
/// A connection that was idle for this long frees its place at the host.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(1);

pub struct ParkedSession {
    pub(super) settings: Settings,
    /// The start of a large command, which must be read under the accepting worker's memory limit.
    pub(super) reader: CommandReader,
    pub(super) input: BytesMut,
}

/// Tells whether a connection is busy with small requests.
#[derive(Default)]
pub(super) struct Activity {
    streak: u32,
    was_used: bool,
}

impl Activity {
    pub const BUSY: Self = Self { streak: LIGHT_STREAK_MIN, was_used: true };

    /// `bytes` is the size of the replies, or of a command that is still arriving.
    pub fn record(&mut self, commands: usize, bytes: usize) {
        self.was_used |= commands > 0;
        self.streak = match commands <= LIGHT_COMMANDS_MAX && bytes <= READ_BYTES {
            true => self.streak.saturating_add(u32::from(commands > 0)),
            false => 0,
        };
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
