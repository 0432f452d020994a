//! `EVAL`, `EVALSHA` and `SCRIPT`.
//!
//! Clients expect a script that they loaded over one connection to be known on all others, which may lead to other nodes. So a
//! node asks its peers before it answers `NOSCRIPT`.

use std::collections::HashMap;

use bytes::Bytes;
use kvasir_core::version::{Only, Script, What};
use kvasir_script::sha1_hex;
use tokio::time::Instant;

use super::codec::Answer;
use super::collection::seed;
use super::command::{Understood, error, integer, one, planned};
use super::lua;
use super::run::Port;
use crate::coordinator::{Coordinator, ScriptRequest};

const SHA_BYTES: usize = 40;

/// None if the text is no SHA-1.
fn sha(text: &[u8]) -> Option<String> {
    let valid = text.len() == SHA_BYTES && text.iter().all(u8::is_ascii_hexdigit);
    valid.then(|| String::from_utf8_lossy(text).to_ascii_lowercase())
}

/// Whether the first line is like `#!lua flags=no-writes`.
fn declares_no_writes(source: &[u8]) -> bool {
    let shebang =
        source.strip_prefix(b"#!").and_then(|rest| rest.split(|byte| *byte == b'\n').next());
    shebang.is_some_and(|line| {
        line.split(|byte| b" \t=,\r".contains(byte)).any(|word| word == b"no-writes")
    })
}

/// The scripts that an open transaction will load, by their SHA-1. Its later commands are planned
/// before that happens.
#[derive(Default)]
pub(super) struct QueuedScripts(HashMap<String, Bytes>);

impl QueuedScripts {
    /// Notes a command that was queued.
    pub fn note(&mut self, args: &[Bytes]) {
        if let [name, subcommand, source] = args
            && name.eq_ignore_ascii_case(b"script")
            && subcommand.eq_ignore_ascii_case(b"load")
        {
            self.0.insert(sha1_hex(source), source.clone());
        }
    }
}

impl<C: Coordinator + 'static> Port<C> {
    /// Plans `EVAL`, `EVALSHA` or their read-only variants.
    pub(super) async fn eval(
        &self,
        (command, args): (&str, &[Bytes]),
        may_write: bool,
        queued: &QueuedScripts,
    ) -> Understood {
        let (keys, rest) = match usize::try_from(integer(&args[2])?)
            .map(|count| args[3..].split_at_checked(count))
        {
            Ok(Some(split)) => split,
            Ok(None) => return error("ERR Number of keys can't be greater than number of args"),
            Err(_) => return error("ERR Number of keys can't be negative"),
        };
        let source = match command.starts_with("evalsha") {
            true => match sha(&args[1]).and_then(|sha| queued.0.get(&sha)) {
                Some(source) => self.lua.check(source).ok().map(|()| source.clone()),
                None => self.source(&args[1], self.deadline()).await,
            },
            false => self.load(&args[1]).map(|_| Some(args[1].clone()))?,
        };
        let Some(source) = source else {
            return error("NOSCRIPT No matching script. Please use EVAL.");
        };
        if keys.iter().any(|key| *key != keys[0]) {
            return error(
                "CROSSSLOT a script may use only one key; nothing was written. try: keep related data in one hash",
            );
        }
        let (now_ms, may_write) = (
            (self.wall_ms)(),
            may_write && !command.ends_with("_ro") && !declares_no_writes(&source),
        );
        let script = Script {
            source,
            keys: keys.len() as u32,
            args: rest.to_vec(),
            may_write,
            seed: seed(now_ms),
        };
        match keys.first() {
            Some(key) => {
                one(key, (What::Script(Box::new(script)), Only::Always, true), lua::answer)
            }
            None => {
                let lua = self.lua.clone();
                planned([].into_iter().collect(), move |_| lua.run_alone(&script, now_ms))
            }
        }
    }

    /// `SCRIPT`.
    pub(super) async fn script(&self, args: &[Bytes]) -> Result<Answer, Answer> {
        let is_mode = |word: &Bytes| {
            word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async")
        };
        let deadline = self.deadline();
        match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
            (b"LOAD", [source]) => self.load(source).map(Answer::text),
            (b"EXISTS", names @ [_, ..]) => {
                let mut found = Vec::new();
                for name in names {
                    found.push(Answer::Number(self.source(name, deadline).await.is_some().into()));
                }
                Ok(Answer::List(found))
            }
            (b"FLUSH", modes) if modes.len() <= 1 && modes.iter().all(is_mode) => {
                self.coordinator.ask_peers(ScriptRequest::Flush, deadline).await;
                self.scripts.clear();
                Ok(Answer::OK)
            }
            (b"KILL", []) => error("NOTBUSY No scripts in execution right now."),
            (b"LIST", _) => Ok(Answer::List(Vec::new())),
            _ => error(
                "ERR unknown subcommand or wrong number of arguments. Try SCRIPT LOAD, EXISTS or FLUSH",
            ),
        }
    }

    /// Caches a script that compiles, and returns its SHA-1.
    fn load(&self, source: &[u8]) -> Result<String, Answer> {
        let sha = sha1_hex(source);
        if self.scripts.get(&sha).is_none() {
            self.lua.check(source)?;
            self.scripts.insert(sha.clone(), source);
        }
        Ok(sha)
    }

    async fn source(&self, name: &[u8], deadline: Instant) -> Option<Bytes> {
        let sha = sha(name)?;
        if let Some(source) = self.scripts.get(&sha) {
            return Some(source);
        }
        let source = self.coordinator.ask_peers(ScriptRequest::Get(sha.clone()), deadline).await?;
        (self.load(&source).ok()? == sha).then_some(source)
    }
}
