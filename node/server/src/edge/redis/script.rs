//! `EVAL`, `EVALSHA` and `SCRIPT`.
//!
//! Clients expect a script loaded over one connection to be available on all others, which may lead
//! to other nodes. A node therefore queries its peers before it replies `NOSCRIPT`.

use std::collections::HashMap;

use bytes::Bytes;
use kvasir_core::redis::{KeyOp, Script};
use kvasir_script::sha1_hex;
use tokio::time::Instant;

use super::codec::RedisReply;
use super::collection::seed;
use super::command::{Parsed, error, integer, plan_one, plan_steps};
use super::lua;
use super::run::RedisPort;
use crate::coordinator::ScriptRequest;

const SHA_BYTES: usize = 40;

/// Returns `text` in lower case if it is a hexadecimal SHA-1.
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

/// Returns the keys of a script, and its other arguments.
fn split_keys(args: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), RedisReply> {
    match usize::try_from(integer(&args[2])?).map(|count| args[3..].split_at_checked(count)) {
        Ok(Some(split)) => Ok(split),
        Ok(None) => error("ERR Number of keys can't be greater than number of args"),
        Err(_) => error("ERR Number of keys can't be negative"),
    }
}

/// The scripts of the `SCRIPT LOAD` commands queued after `MULTI`, by SHA-1. A later `EVALSHA` in
/// the transaction needs them, because it is planned before the load runs.
#[derive(Default)]
pub(super) struct QueuedScripts(HashMap<String, Bytes>);

impl QueuedScripts {
    /// Records the script if the queued command is `SCRIPT LOAD`.
    pub fn record(&mut self, args: &[Bytes]) {
        if let [name, subcommand, source] = args
            && name.eq_ignore_ascii_case(b"script")
            && subcommand.eq_ignore_ascii_case(b"load")
        {
            self.0.insert(sha1_hex(source), source.clone());
        }
    }
}

impl RedisPort {
    /// Returns the source of `EVAL`, `EVALSHA` or their read-only variants, and whether it may write.
    pub(super) async fn source_of(
        &self,
        (command, args): (&str, &[Bytes]),
        queued: &QueuedScripts,
    ) -> Result<(Bytes, bool), RedisReply> {
        split_keys(args)?;
        let source = match command.starts_with("evalsha") {
            true => match sha(&args[1]).and_then(|sha| queued.0.get(&sha)) {
                Some(source) => self.lua.check(source).ok().map(|()| source.clone()),
                None => self.find_source(&args[1], self.deadline()).await,
            },
            false => self.load(&args[1]).map(|_| Some(args[1].clone()))?,
        };
        let Some(source) = source else {
            return error("NOSCRIPT No matching script. Please use EVAL.");
        };
        let may_write = !command.ends_with("_ro") && !declares_no_writes(&source);
        Ok((source, may_write))
    }

    /// Plans a script on one key.
    pub(super) fn eval(&self, args: &[Bytes], source: Bytes, may_write: bool) -> Parsed {
        let (keys, rest) = split_keys(args)?;
        if keys.iter().any(|key| *key != keys[0]) {
            return error(
                "CROSSSLOT a script may use only one key; nothing was written. try: keep related data in one hash",
            );
        }
        let script = Script {
            source,
            keys: keys.len() as u32,
            args: rest.to_vec(),
            may_write,
            seed: seed(self.now_ms()),
        };
        match keys.first() {
            Some(key) => plan_one(key, KeyOp::Script(Box::new(script)), lua::decode_reply),
            None => {
                let (lua, now_us) = (self.lua.clone(), self.now_us.clone());
                plan_steps([].into_iter().collect(), move |_| {
                    lua.run_without_key(&script, now_us())
                })
            }
        }
    }

    pub(super) async fn script(&self, args: &[Bytes]) -> Result<RedisReply, RedisReply> {
        let is_mode = |word: &Bytes| {
            word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async")
        };
        let deadline = self.deadline();
        match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
            (b"LOAD", [source]) => self.load(source).map(RedisReply::text),
            (b"EXISTS", names @ [_, ..]) => {
                let mut found = Vec::new();
                for name in names {
                    found.push(RedisReply::Number(
                        self.find_source(name, deadline).await.is_some().into(),
                    ));
                }
                Ok(RedisReply::List(found))
            }
            (b"FLUSH", modes) if modes.len() <= 1 && modes.iter().all(is_mode) => {
                self.coordinator.broadcast_script_request(ScriptRequest::Flush, deadline).await;
                self.scripts.clear();
                Ok(RedisReply::OK)
            }
            (b"KILL", []) => error("NOTBUSY No scripts in execution right now."),
            (b"LIST", _) => Ok(RedisReply::List(Vec::new())),
            _ => error(
                "ERR unknown subcommand or wrong number of arguments. Try SCRIPT LOAD, EXISTS or FLUSH",
            ),
        }
    }

    /// Caches a script that compiles, and returns its SHA-1.
    fn load(&self, source: &[u8]) -> Result<String, RedisReply> {
        let sha = sha1_hex(source);
        if self.scripts.get(&sha).is_none() {
            self.lua.check(source)?;
            self.scripts.insert(sha.clone(), source);
        }
        Ok(sha)
    }

    async fn find_source(&self, name: &[u8], deadline: Instant) -> Option<Bytes> {
        let sha = sha(name)?;
        if let Some(source) = self.scripts.get(&sha) {
            return Some(source);
        }
        let source = self
            .coordinator
            .broadcast_script_request(ScriptRequest::Get(sha.clone()), deadline)
            .await?;
        (self.load(&source).ok()? == sha).then_some(source)
    }
}
