//! A node that serves no data behaves like a Redis that is loading: clients can set up their
//! connection and ask `INFO`, but `PING` and commands on data get `LOADING`.

use super::super::codec::RedisReply;
use super::super::run::RedisPort;
use super::super::table::{Command, Run};
use super::Session;

/// `WATCH` checks for itself, because its failure must also stop the next `EXEC`.
fn needs_data(command: &Command) -> bool {
    match command.run {
        Run::Keys(_) | Run::Pop(_) | Run::Script | Run::Serial => true,
        Run::Publish => false,
        Run::Session => {
            ["write", "readonly"].contains(&command.flag)
                || ["ping", "script"].contains(&command.name)
        }
    }
}

impl Session {
    pub(super) fn check_loaded(
        &self,
        port: &RedisPort,
        command: &Command,
    ) -> Result<(), RedisReply> {
        match port.pubsub.check_serving() {
            Err(reason) if needs_data(command) => {
                self.client_auth.check_authenticated(&port.access)?;
                Err(reason.into())
            }
            _ => Ok(()),
        }
    }
}
