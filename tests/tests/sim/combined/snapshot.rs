//! The contents of a database, as a client of a healthy cluster reads them.

use std::collections::BTreeMap;

use super::client::{BatchMode, Client, Outcome};
use super::world::World;

/// The fields of a hash, the members of a sorted set with their scores, or those of a set with
/// empty values. A string is the field "", and so is a list, with spaces between its items.
pub type Fields = BTreeMap<String, String>;

#[derive(Debug)]
struct Entry {
    fields: Fields,
    /// In Unix milliseconds.
    expires: Option<u64>,
}

pub struct Snapshot {
    database: u8,
    entries: BTreeMap<String, Entry>,
}

impl Snapshot {
    pub async fn read(world: &World, database: u8) -> Self {
        let client = Client::for_database(world, database).await.unrecorded();
        let reply_text = |outcome: &Outcome| outcome.reply().unwrap_or_default().to_string();
        let keys = reply_text(&client.send_one(world.random_host(), "KEYS *").await);
        let (keys, mut entries) = (Vec::from_iter(keys.split_whitespace()), BTreeMap::new());
        for keys in keys.chunks(50) {
            let read = async |commands: Vec<String>| {
                let outcomes =
                    client.send(world.random_host(), BatchMode::Pipeline, &commands).await;
                Vec::from_iter(outcomes.iter().map(reply_text))
            };
            let kinds = read(keys.iter().map(|key| format!("TYPE {key}")).collect()).await;
            let commands = keys.iter().zip(&kinds).flat_map(|(key, kind)| {
                let command = match kind.as_str() {
                    "hash" => "HGETALL #",
                    "set" => "SMEMBERS #",
                    "zset" => "ZRANGE # 0 -1 WITHSCORES",
                    "list" => "LRANGE # 0 -1",
                    _ => "GET #",
                };
                [command.replace('#', key), format!("PEXPIRETIME {key}")]
            });
            let replies = read(commands.collect()).await;
            for ((key, kind), reply) in keys.iter().zip(&kinds).zip(replies.chunks(2)) {
                let entry =
                    Entry { fields: fields(kind, &reply[0]), expires: reply[1].parse().ok() };
                entries.insert(key.to_string(), entry);
            }
        }
        Self { database, entries }
    }

    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.entries.keys()
    }

    pub fn has(&self, key: &str) -> bool {
        self.entries.contains_key(key)
    }

    /// Empty if the key does not exist.
    pub fn fields(&self, key: &str) -> Fields {
        self.entries.get(key).map(|entry| entry.fields.clone()).unwrap_or_default()
    }

    /// Returns a string counter, or a counter in a hash field. Returns 0 if it does not exist.
    pub fn number(&self, key: &str, field: &str) -> u64 {
        self.fields(key).get(field).map_or(0, |value| value.parse().expect("a counter"))
    }

    pub fn expires(&self, key: &str) -> Option<u64> {
        self.entries.get(key)?.expires
    }

    /// Formats the keys with this prefix for a report.
    pub fn describe(&self, prefix: &str) -> String {
        let entries = self.entries.iter().filter(|(key, _)| key.starts_with(prefix));
        format!("in database {}: {:?}", self.database, BTreeMap::from_iter(entries))
    }
}

/// Parses the reply to a read of a whole key of this type.
pub fn fields(kind: &str, reply: &str) -> Fields {
    let words = Vec::from_iter(reply.split_whitespace().map(str::to_string));
    match kind {
        "list" => [(String::new(), reply.to_string())].into(),
        "hash" | "zset" => words.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect(),
        "set" => words.into_iter().map(|member| (member, String::new())).collect(),
        _ => words.into_iter().map(|value| (String::new(), value)).collect(),
    }
}
