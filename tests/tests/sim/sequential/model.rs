//! A model of Redis for the commands that the comparison sends. It shares no code with Kvasir.

use std::collections::BTreeMap;

use kvasir_tests::load::resp::Reply;

/// A reply, or the first word of an error.
type Outcome = Result<Reply, &'static str>;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// As `TYPE` names it.
    pub kind: &'static str,
    pub deadline: Option<i64>,
    /// The items of a list, or the one value of a string.
    items: Vec<String>,
    /// Fields with their values, or members with their scores.
    elements: BTreeMap<String, i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Redis(pub BTreeMap<String, Entry>);

fn ok() -> Reply {
    Reply::Simple("OK".into())
}

fn bulk(text: impl ToString) -> Reply {
    Reply::Bytes(text.to_string().into())
}

fn flag(is_set: bool) -> Reply {
    Reply::Number(is_set.into())
}

fn int(text: &str) -> i64 {
    text.parse().expect("a number")
}

impl Redis {
    /// Runs a command at `now`, in Unix milliseconds.
    pub fn run(&mut self, command: &str, now: i64) -> Reply {
        self.remove_dead(now);
        let outcome = self.dispatch(&Vec::from_iter(command.split(' ')), now);
        self.remove_dead(now);
        outcome.unwrap_or_else(|code| Reply::Error(code.into()))
    }

    pub fn remove_dead(&mut self, now: i64) {
        self.0.retain(|_, entry| {
            entry.items.len() + entry.elements.len() > 0 && entry.deadline.is_none_or(|at| at > now)
        });
    }

    fn dispatch(&mut self, words: &[&str], now: i64) -> Outcome {
        let found = words.get(1).and_then(|key| self.0.get(*key));
        let ttl = |from: i64| found.map_or(-2, |entry| entry.deadline.map_or(-1, |at| at - from));
        Ok(match *words {
            ["SELECT", "0"] => ok(),
            ["DBSIZE"] => Reply::Number(self.0.len() as i64),
            ["KEYS", key] => Reply::Array(found.map(|_| bulk(key)).into_iter().collect()),
            ["TYPE", _] => Reply::Simple(found.map_or("none", |entry| entry.kind).into()),
            ["PTTL", _] => Reply::Number(ttl(now)),
            ["PEXPIRETIME", _] => Reply::Number(ttl(0)),
            ["DEL", key] => flag(self.0.remove(key).is_some()),
            ["PERSIST", key] => self.expire(key, None, &["XX"]),
            ["PEXPIRE", key, ms, ..] => self.expire(key, Some(now + int(ms)), &words[3..]),
            ["PEXPIREAT", key, at, ..] => self.expire(key, Some(int(at)), &words[3..]),
            ["SET", key, value, ..] => self.set(key, value, &words[3..], now),
            ["COPY", from, to, ..] => flag(self.copy(from, to, words.len() > 3)),
            [name @ ("RENAME" | "RENAMENX"), from, to] => {
                found.ok_or("ERR")?;
                let moved = self.copy(from, to, name == "RENAME") && self.0.remove(from).is_some();
                if name == "RENAME" { ok() } else { flag(moved) }
            }
            _ => {
                let kind = match words[0].as_bytes()[0] {
                    b'H' => "hash",
                    b'S' => "set",
                    b'Z' => "zset",
                    b'L' | b'R' => "list",
                    _ => "string",
                };
                match self.0.entry(words[1].into()).or_insert(Entry { kind, ..Entry::default() }) {
                    entry if entry.kind != kind => return Err("WRONGTYPE"),
                    entry if kind == "string" => entry.on_string(words[0], &words[2..], now)?,
                    entry => entry.on_collection(words[0], &words[2..]),
                }
            }
        })
    }

    fn expire(&mut self, key: &str, deadline: Option<i64>, options: &[&str]) -> Reply {
        let entry = self.0.get_mut(key).filter(|entry| match options {
            ["NX"] => entry.deadline.is_none(),
            ["XX"] => entry.deadline.is_some(),
            ["GT"] => entry.deadline.is_some() && deadline > entry.deadline,
            ["LT"] => entry.deadline.is_none() || deadline < entry.deadline,
            _ => true,
        });
        flag(entry.map(|entry| entry.deadline = deadline).is_some())
    }

    fn set(&mut self, key: &str, value: &str, options: &[&str], now: i64) -> Reply {
        let old = self.0.get(key);
        if options.contains(if old.is_some() { &"NX" } else { &"XX" }) {
            return Reply::Null;
        }
        let deadline = match options {
            ["KEEPTTL"] => old.and_then(|old| old.deadline),
            _ => deadline(options, now),
        };
        let entry =
            Entry { kind: "string", deadline, items: vec![value.into()], ..Entry::default() };
        self.0.insert(key.into(), entry);
        ok()
    }

    fn copy(&mut self, from: &str, to: &str, replaces: bool) -> bool {
        let source = self.0.get(from).filter(|_| replaces || !self.0.contains_key(to)).cloned();
        source.map(|source| self.0.insert(to.into(), source)).is_some()
    }
}

fn deadline(options: &[&str], now: i64) -> Option<i64> {
    match options {
        [.., "PX", ms] => Some(now + int(ms)),
        _ => None,
    }
}

impl Entry {
    fn on_string(&mut self, name: &str, args: &[&str], now: i64) -> Outcome {
        let old = self.items.first().cloned();
        match name {
            "GET" => {}
            "GETDEL" => self.items.clear(),
            "GETEX" => self.deadline = deadline(args, now),
            "APPEND" => {
                self.items = vec![old.unwrap_or_default() + args[0]];
                return Ok(Reply::Number(self.items[0].len() as i64));
            }
            "INCRBY" => {
                let sum = old.map_or(Ok(0), |old| old.parse()).or(Err("ERR"))? + int(args[0]);
                self.items = vec![sum.to_string()];
                return Ok(Reply::Number(sum));
            }
            _ => panic!("{name} is not modelled"),
        }
        Ok(old.map_or(Reply::Null, bulk))
    }

    fn on_collection(&mut self, name: &str, args: &[&str]) -> Reply {
        let Self { items, elements, .. } = self;
        let mut sorted = Vec::from_iter(elements.clone());
        if self.kind == "zset" {
            sorted.sort_by_key(|(_, score)| *score);
        }
        let pairs = sorted.iter().flat_map(|(name, number)| [bulk(name), bulk(number)]);
        match (name, args) {
            ("HSETNX", &[element, _]) if elements.contains_key(element) => flag(false),
            ("HSET" | "HSETNX", &[element, number]) | ("ZADD", &[number, element]) => {
                flag(elements.insert(element.into(), int(number)).is_none())
            }
            ("HINCRBY", &[element, by]) | ("ZINCRBY", &[by, element]) => {
                let sum = elements.entry(element.into()).or_default();
                *sum += int(by);
                if name == "HINCRBY" { Reply::Number(*sum) } else { bulk(*sum) }
            }
            ("SADD", &[element]) => flag(elements.insert(element.into(), 0).is_none()),
            ("HDEL" | "SREM" | "ZREM", &[element]) => flag(elements.remove(element).is_some()),
            ("HGETALL" | "ZRANGE", _) => Reply::Array(pairs.collect()),
            ("SMEMBERS", _) => Reply::Array(pairs.step_by(2).collect()),
            ("ZPOPMIN", _) => {
                elements.retain(|element, _| *element != sorted[0].0);
                Reply::Array(pairs.take(2).collect())
            }
            ("LPUSH", &[item]) => {
                items.insert(0, item.into());
                Reply::Number(items.len() as i64)
            }
            ("RPOP", _) => items.pop().map_or(Reply::Null, bulk),
            ("LRANGE", _) => Reply::Array(items.iter().map(bulk).collect()),
            _ => panic!("{name} is not modelled"),
        }
    }
}
