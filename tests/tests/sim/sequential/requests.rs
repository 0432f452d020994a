//! Draws requests and waits. In a template, `#` is the key, `@` another key, `$` a number, `&` an
//! element and `%` a TTL.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::model::Redis;

pub const KEYS: [&str; 3] = ["a", "b", "c"];
const TTLS_MS: [i64; 10] = [1, 5, 20, 20, 60, 60, 200, 1_000, 15_000, 100_000];
/// Longer than any request takes.
const MARGIN_MS: i64 = 2_000;

const ANY_TYPE: &str = "PEXPIRE # %; PEXPIRE # %; PEXPIRE # %; PEXPIRE # % GT; PEXPIRE # % GT; \
    PEXPIRE # % NX; PEXPIRE # % LT; PEXPIRE # 0; PERSIST #; PTTL #; PTTL #; TYPE #; DEL #; SET # $ PX %";
const TYPES: [(&str, &str); 5] = [
    (
        "string",
        "SET # $; SET # $ PX %; SET # $ NX PX %; SET # $ NX PX %; SET # $ XX; SET # $ KEEPTTL; \
         GET #; GETDEL #; GETEX # PX %; GETEX # PX %; APPEND # x; INCRBY # $; INCRBY # $",
    ),
    ("hash", "HSET # & $; HSETNX # & $; HINCRBY # & $; HDEL # &; HGETALL #"),
    ("set", "SADD # &; SREM # &; SMEMBERS #"),
    ("zset", "ZADD # $ &; ZINCRBY # $ &; ZREM # &; ZPOPMIN #; ZRANGE # 0 -1 WITHSCORES"),
    ("list", "LPUSH # $; LPUSH # $; RPOP #; LRANGE # 0 -1"),
];
const TRANSFERS: &str = "RENAME # @; RENAMENX # @; COPY # @; COPY # @ REPLACE";

#[derive(Clone, Copy, Debug)]
pub enum Form {
    Command,
    /// On this key.
    Script(&'static str),
    /// `EXEC` follows after this wait.
    Transaction(Duration),
}

pub struct Requests {
    pub rng: SmallRng,
    key: usize,
}

impl Requests {
    pub fn new(seed: u64) -> Self {
        Self { rng: SmallRng::seed_from_u64(seed), key: 0 }
    }

    pub fn wait(&mut self) -> Duration {
        let ms = match self.rng.random_range(0..10_000) {
            0 => 60_000..200_000,
            1..20 => 2_000..16_000,
            20..200 => 100..1_200,
            200..3_000 => 10..80,
            3_000..6_000 => 1..6,
            _ => 0..1,
        };
        Duration::from_millis(self.rng.random_range(ms))
    }

    /// Returns commands that mostly suit the keys' types in `redis`.
    pub fn next(&mut self, redis: &Redis, now: i64) -> (Form, Vec<String>) {
        if self.rng.random_bool(0.1) {
            self.key = self.rng.random_range(0..KEYS.len());
        }
        let (key, other) = (KEYS[self.key], KEYS[(self.key + 1) % KEYS.len()]);
        let none_expires =
            redis.0.values().all(|entry| entry.deadline.is_none_or(|at| at > now + MARGIN_MS));
        let count = self.rng.random_range(1..5);
        match self.rng.random_range(0..100) {
            0..2 => (Form::Command, vec![self.fill(TRANSFERS, [key, other])]),
            2..6 => {
                let commands = (0..count + 2).map(|index| {
                    let keys = self.pick(&[[key, other], [other, key]]);
                    match index == 1 || self.rng.random_bool(0.15) {
                        true => self.fill(TRANSFERS, keys),
                        false => self.command(redis, keys[0]),
                    }
                });
                (Form::Transaction(Duration::ZERO), commands.collect())
            }
            6..12 if none_expires => {
                let commands = (0..2 * count).map(|_| self.timeless_command(redis, now));
                (Form::Transaction(Duration::ZERO), commands.collect())
            }
            12..26 => (
                Form::Transaction(self.wait()),
                (0..count).map(|_| self.command(redis, key)).collect(),
            ),
            26..42 => (Form::Script(key), (0..count).map(|_| self.command(redis, key)).collect()),
            _ => (Form::Command, vec![self.command(redis, key)]),
        }
    }

    fn command(&mut self, redis: &Redis, key: &str) -> String {
        let kind = redis.0.get(key).map(|entry| entry.kind);
        let suited = TYPES.iter().find(|(name, _)| Some(*name) == kind);
        let templates = match (self.rng.random_range(0..20), suited) {
            (0..3, _) | (3..10, Some(_)) => ANY_TYPE,
            (3..10, None) => TYPES[0].1,
            (10..19, Some((_, templates))) => templates,
            _ => self.pick(&TYPES).1,
        };
        self.fill(templates, [key, key])
    }

    /// For a transaction on independent keys, each of which runs at its own time.
    fn timeless_command(&mut self, redis: &Redis, now: i64) -> String {
        let keys = self.pick(&[["a", "b"], ["b", "c"], ["c", "a"]]);
        let command = match self.rng.random_range(0..10) {
            0 => self.fill(TRANSFERS, keys),
            1..4 => self.fill("SELECT 0; DBSIZE; KEYS #", keys),
            _ => self.command(redis, keys[0]),
        };
        match command.starts_with('P') || command.contains("PX") {
            true => format!("PEXPIREAT {} {}", keys[0], now + MARGIN_MS),
            false => command,
        }
    }

    fn fill(&mut self, templates: &str, [key, other]: [&str; 2]) -> String {
        let template = self.pick(&Vec::from_iter(templates.split("; ")));
        let words = template.split(' ').map(|word| match word {
            "#" => key.to_string(),
            "@" => other.to_string(),
            "$" => self.rng.random_range(-2..9).to_string(),
            "&" => self.pick(&["e", "f"]).to_string(),
            "%" => self.pick(&TTLS_MS).to_string(),
            _ => word.to_string(),
        });
        Vec::from_iter(words).join(" ")
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }
}
