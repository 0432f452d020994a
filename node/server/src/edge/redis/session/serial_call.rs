//! A command on its way to a shard's leader.

use std::borrow::Cow;

use bytes::Bytes;
use kvasir_commands::{Command, RequestBuilder, find};

use crate::edge::stats::Operation;

pub(super) struct SerialCall<'a> {
    pub command: &'static Command,
    pub args: Cow<'a, [Bytes]>,
    /// That of a script.
    source: Option<Bytes>,
}

fn script_command(has_source: bool, may_write: bool) -> &'static Command {
    let names = [["evalsha_ro", "evalsha"], ["eval_ro", "eval"]];
    find(names[usize::from(has_source)][usize::from(may_write)].as_bytes()).expect("a command")
}

impl<'a> SerialCall<'a> {
    pub fn new(command: &'static Command, args: &'a [Bytes]) -> Self {
        Self { command, args: args.into(), source: None }
    }

    pub fn script(args: &'a [Bytes], source: Bytes, may_write: bool) -> Self {
        let has_source = !args[0].get(4..7).is_some_and(|part| part.eq_ignore_ascii_case(b"sha"));
        Self { source: Some(source), ..Self::new(script_command(has_source, may_write), args) }
    }

    pub fn into_owned(self) -> SerialCall<'static> {
        SerialCall {
            command: self.command,
            args: self.args.into_owned().into(),
            source: self.source,
        }
    }

    pub fn operation(&self) -> Operation {
        match self.command.name {
            "del" | "unlink" | "getdel" => Operation::Delete,
            _ if self.command.may_write() => Operation::Put,
            _ => Operation::Get,
        }
    }

    /// Adds it to a request, and returns the databases that it uses as a set of bits. A script may
    /// be large, so it goes by its name unless the leader `needs_sources`.
    pub fn add_to(&self, request: &mut RequestBuilder, database: u8, needs_sources: bool) -> u16 {
        let Self { command, args, source } = self;
        match source.clone().filter(|_| needs_sources) {
            Some(source) => {
                let args = [&[args[0].clone(), source], &args[2..]].concat();
                request.command(database, script_command(true, command.may_write()), &args);
            }
            None => request.command(database, command, args),
        }
        command.rights(database, args).fold(1 << database, |all, (used, _)| all | 1 << used)
    }
}
