//! Adds Redis commands to the slow log, and serves `SLOWLOG`.

use bytes::Bytes;
use kvasir_core::access::Rights;
use tokio::time::Instant;

use super::{Session, error};
use crate::diagnosis::slow_log::SlowEntry;
use crate::diagnosis::waits;
use crate::edge::redis::codec::RedisReply;
use crate::edge::redis::command::integer;
use crate::edge::redis::run::{RedisPort, bucket};
use crate::edge::redis::stats::PipelineStats;
use crate::edge::redis::table::find;

const GET_DEFAULT: usize = 10;
const NAME_MAX_BYTES: usize = 128;
const HELP: [&str; 4] = [
    "SLOWLOG <subcommand> concerns this node; `kvasir top` covers the cluster. Subcommands:",
    "GET [<count>]: the newest slow requests and where their time went; 10 by default, -1 for all.",
    "LEN: their number.",
    "RESET: forget them.",
];

/// The commands that ran together with a logged one.
#[derive(Default)]
pub(super) struct Company {
    pub others: usize,
    /// Of a transaction, with its database.
    pub first_key: Option<(u8, Bytes)>,
}

impl Session {
    /// Describes the transaction, if `args` is its `EXEC`.
    pub(super) fn transaction_of(&self, args: &[Bytes]) -> Company {
        let is_exec = args.first().is_some_and(|name| name.eq_ignore_ascii_case(b"exec"));
        let Some(queue) = self.queue.as_ref().filter(|_| is_exec) else {
            return Company::default();
        };
        let mut in_database = queue.iter().take_while(|(queued, _)| queued.name() != "select");
        let first_key = in_database.find_map(|(queued, _)| queued.keys().next());
        Company {
            others: queue.len(),
            first_key: first_key.map(|key| (self.database, key.clone())),
        }
    }

    /// Called when a command has ended. Of those that ran together, `args` is the slowest.
    pub(super) fn log_if_slow(
        &self,
        port: &RedisPort,
        args: &[Bytes],
        Company { others, first_key }: Company,
        stats: &mut PipelineStats<'_>,
    ) {
        let (log, waits) = (&port.stats.requests.slow_log, waits::take());
        let began = std::mem::replace(&mut stats.lap, Instant::now());
        let duration = stats.lap - began;
        if log.is_slow(duration)
            && let Some(command) = args.first().and_then(|name| find(name))
        {
            // With an argument missing, a value could be in the place of the key.
            let is_valid = command.accepts_arg_count(args.len());
            let own_key = command.keys_of(args).first().copied().filter(|_| is_valid).cloned();
            let (database, key) = first_key.unwrap_or((self.database, own_key.unwrap_or_default()));
            let (bucket, key) = (bucket(database).to_vec(), key.to_vec());
            let (command, client) = (command.name, self.client_auth.address().to_owned());
            log.add(SlowEntry {
                api: "redis",
                command,
                others,
                client_name: self
                    .client
                    .details()
                    .name
                    .iter()
                    .take(NAME_MAX_BYTES)
                    .copied()
                    .collect(),
                bucket,
                key,
                client,
                began,
                duration,
                waits,
            });
        }
    }

    pub(super) fn slow_log(
        &self,
        port: &RedisPort,
        args: &[Bytes],
    ) -> Result<RedisReply, RedisReply> {
        let log = &port.stats.requests.slow_log;
        let may =
            |entry: &SlowEntry, rights| self.client_auth.may(&port.access, &entry.bucket, rights);
        let readable = || log.entries().into_iter().filter(|(_, entry)| may(entry, Rights::READ));
        let newest = |count| {
            let entries = readable().take(count);
            RedisReply::List(
                entries.map(|(id, entry)| describe(id, entry, port.now_ms())).collect(),
            )
        };
        match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
            (b"GET", []) => Ok(newest(GET_DEFAULT)),
            (b"GET", [count]) => match integer(count) {
                Ok(count @ -1..) => Ok(newest(count.try_into().unwrap_or(usize::MAX))),
                _ => Err(error("ERR count should be greater than or equal to -1")),
            },
            (b"LEN", []) => Ok(RedisReply::Number(readable().count() as i64)),
            (b"RESET", []) => {
                self.client_auth.authorize(
                    &port.access,
                    "slowlog",
                    (self.database, Rights::ADMIN),
                )?;
                log.remove(|entry| may(entry, Rights::ADMIN));
                Ok(RedisReply::OK)
            }
            (b"HELP", []) => Ok(RedisReply::List(HELP.map(RedisReply::Simple).into())),
            _ => {
                Err(error("ERR unknown subcommand or wrong number of arguments. Try SLOWLOG HELP"))
            }
        }
    }
}

/// Client libraries expect exactly these six fields, so the time spent is a last argument.
fn describe(id: u64, entry: SlowEntry, now_ms: u64) -> RedisReply {
    let command = entry.command.to_ascii_uppercase().into_bytes();
    let spent = format!("({})", entry.time_spent()).into_bytes();
    let words = match entry.api {
        "redis" if entry.others > 0 => {
            vec![command, entry.key, format!("(+{} more)", entry.others).into_bytes(), spent]
        }
        "redis" => vec![command, entry.key, spent],
        _ => vec![b"HTTP".to_vec(), command, entry.bucket, entry.key, spent],
    };
    let words = words.into_iter().filter(|word| !word.is_empty());
    let began_ms = now_ms.saturating_sub(entry.began.elapsed().as_millis() as u64);
    RedisReply::List(vec![
        RedisReply::Number(id as i64),
        RedisReply::Number((began_ms / 1_000) as i64),
        RedisReply::Number(entry.duration.as_micros() as i64),
        RedisReply::List(words.map(|word| RedisReply::Bytes(word.into())).collect()),
        RedisReply::text(entry.client),
        RedisReply::Bytes(entry.client_name.into()),
    ])
}
