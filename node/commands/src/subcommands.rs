//! What the commands with subcommands share: finding one, their help, and their errors.

use bytes::Bytes;

use crate::call::Call;
use crate::error::{CommandError, CommandResult};
use crate::streams::{groups, info};
use crate::table::{Command, fits_arity};

/// Redis quotes no more of a subcommand.
const QUOTED_MAX_BYTES: usize = 128;
const UNKNOWN: &str = "ERR unknown subcommand '";

/// A name, the arity of the whole command, and a function.
pub(crate) type Subcommand = (&'static str, i64, fn(&mut Call, &[Bytes]) -> CommandResult);

pub(crate) fn run(
    call: &mut Call,
    args: &[Bytes],
    subcommands: &[Subcommand],
    help_lines: &[&'static str],
) -> CommandResult {
    match find(subcommands, &args[1]) {
        Some((_, arity, function)) if fits_arity(*arity, args.len()) => function(call, args),
        Some(_) => Err(wrong_arity(call.name, &args[1])),
        None => help(call, args, help_lines),
    }
}

fn find<'a>(subcommands: &'a [Subcommand], name: &[u8]) -> Option<&'a Subcommand> {
    subcommands.iter().find(|one| name.eq_ignore_ascii_case(one.0.as_bytes()))
}

impl Command {
    /// Returns whether the arguments fit a call's subcommand, or `None` if that is unknown. A command
    /// without a list of subcommands always fits.
    pub(crate) fn fits_subcommand(&self, args: &[Bytes]) -> Option<bool> {
        let subcommands = match self.name {
            "xgroup" => groups::SUBCOMMANDS,
            "xinfo" => info::SUBCOMMANDS,
            _ => return Some(true),
        };
        let name = args.get(1)?;
        let help = name.eq_ignore_ascii_case(b"help").then_some(2);
        Some(fits_arity(help.or(find(subcommands, name).map(|one| one.1))?, args.len()))
    }

    /// Returns the error for a wrong subcommand, which must abort a transaction before it runs.
    pub fn subcommand_error(&self, args: &[Bytes]) -> Option<String> {
        let error = match self.fits_subcommand(args) {
            Some(true) => return None,
            Some(false) => wrong_arity(self.name, args.get(1)?),
            None => refusal(self.name, UNKNOWN, args.get(1)?),
        };
        let CommandError::Reply(text) = error else { return None };
        Some(String::from_utf8_lossy(&text).replace(['\r', '\n'], " "))
    }
}

fn refusal(command: &str, start: &str, subcommand: &[u8]) -> CommandError {
    let advice = format!("'. Try {} HELP.", command.to_ascii_uppercase());
    CommandError::quoting(start, &subcommand[..subcommand.len().min(QUOTED_MAX_BYTES)], &advice)
}

/// Answers the subcommand `HELP`, and refuses any other.
pub(crate) fn help(call: &mut Call, args: &[Bytes], lines: &[&'static str]) -> CommandResult {
    if !args[1].eq_ignore_ascii_case(b"help") {
        return Err(refusal(call.name, UNKNOWN, &args[1]));
    } else if args.len() != 2 {
        return Err(wrong_arity(call.name, &args[1]));
    }
    call.reply.array(lines.len())?;
    lines.iter().try_for_each(|line| call.reply.simple(line))
}

/// Returns the error for options that a subcommand does not have.
pub(crate) fn misuse(call: &Call, subcommand: &[u8]) -> CommandError {
    refusal(call.name, "ERR unknown subcommand or wrong number of arguments for '", subcommand)
}

pub(crate) fn wrong_arity(command: &str, subcommand: &[u8]) -> CommandError {
    let subcommand = String::from_utf8_lossy(subcommand).to_ascii_lowercase();
    CommandError::wrong_arity(&format!("{command}|{subcommand}"))
}
