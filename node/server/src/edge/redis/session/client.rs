//! `CLIENT`, and what a session tells other clients of itself.
//!
//! Under access control, only an administrator of all databases reaches the connections of other
//! users.

use bytes::Bytes;
use kvasir_core::access::Rights;
use kvasir_core::ring::DATABASES;

use super::super::clients::{Action, ClientOrder, Filter, Kind, Reached, Unblock};
use super::super::codec::RedisReply;
use super::super::command::integer;
use super::super::run::RedisPort;
use super::{Session, error};

/// Limits a connection's name, and those of its library and its version.
const NAME_MAX_BYTES: usize = 1_024;
/// Subcommands of Redis that Kvasir lacks.
const MISSING: [&str; 7] =
    ["CACHING", "GETREDIR", "PAUSE", "REPLY", "TRACKING", "TRACKINGINFO", "UNPAUSE"];

fn syntax() -> RedisReply {
    error("ERR syntax error")
}

/// Copies a word for the line of `CLIENT LIST`. `subject` begins the error.
pub(super) fn listed_word(word: &[u8], subject: &str) -> Result<Bytes, RedisReply> {
    if word.iter().any(|byte| !byte.is_ascii_graphic()) {
        return Err(error(format!(
            "ERR {subject} cannot contain spaces, newlines or special characters."
        )));
    } else if word.len() > NAME_MAX_BYTES {
        return Err(error(format!("ERR a name is limited to {NAME_MAX_BYTES} bytes")));
    }
    Ok(Bytes::copy_from_slice(word))
}

fn kind(name: &[u8]) -> Result<Kind, RedisReply> {
    match &name.to_ascii_lowercase()[..] {
        b"normal" => Ok(Kind::Normal),
        b"pubsub" => Ok(Kind::Subscriber),
        b"master" | b"replica" | b"slave" => Ok(Kind::Replication),
        _ => Err(error(format!("ERR Unknown client type '{}'", name.escape_ascii()))),
    }
}

/// Fails with `invalid` for a number that is no ID.
fn ids(words: &[Bytes], invalid: &str) -> Result<Option<Vec<u64>>, RedisReply> {
    let id = |word: &Bytes| u64::try_from(integer(word).ok()?).ok().filter(|id| *id > 0);
    let mut ids: Vec<_> =
        words.iter().map(id).collect::<Option<_>>().ok_or_else(|| error(invalid))?;
    ids.sort_unstable();
    Ok(Some(ids))
}

fn list_filter(options: &[Bytes]) -> Result<Filter, RedisReply> {
    let mut filter = Filter::default();
    match options {
        [] => {}
        [word, name] if word.eq_ignore_ascii_case(b"type") => filter.kind = Some(kind(name)?),
        [word, words @ ..] if word.eq_ignore_ascii_case(b"id") && !words.is_empty() => {
            filter.ids = ids(words, "ERR Invalid client ID")?;
        }
        _ => return Err(syntax()),
    }
    Ok(filter)
}

/// Also returns whether the caller's own connection is spared.
fn kill_filter(options: &[Bytes]) -> Result<(Filter, bool), RedisReply> {
    let (mut filter, mut skips_me) = (Filter::default(), true);
    for option in options.chunks(2) {
        let [word, value] = option else { return Err(syntax()) };
        match &word.to_ascii_lowercase()[..] {
            b"id" => filter.ids = ids(&option[1..], "ERR client-id should be greater than 0")?,
            b"type" => filter.kind = Some(kind(value)?),
            b"addr" => filter.address = Some(value.clone()),
            b"laddr" => filter.local_address = Some(value.clone()),
            b"user" => filter.users.push(value.clone()),
            b"skipme" if value.eq_ignore_ascii_case(b"yes") => skips_me = true,
            b"skipme" if value.eq_ignore_ascii_case(b"no") => skips_me = false,
            _ => return Err(syntax()),
        }
    }
    Ok((filter, skips_me))
}

impl Session {
    /// Publishes the session's state, and the name of its last command.
    pub(super) fn describe(&self, port: &RedisPort, command: &'static str) {
        let user =
            (!port.access.is_open()).then(|| self.client_auth.identity(&port.access)).flatten();
        let topics = self.subscriber.as_ref().map(|subscriber| subscriber.topics());
        let mut details = self.client.details();
        let user = user.as_ref().map_or("default", |identity| &identity.user.name);
        if user != details.user {
            details.user = user.to_string();
        }
        if topics.is_none() || command.ends_with("subscribe") {
            details.patterns =
                topics.into_iter().flatten().filter(|topic| topic.is_pattern).count();
            details.channels = topics.map_or(0, |all| all.len()) - details.patterns;
        }
        (details.database, details.resp3) = (self.database, self.resp3);
        (details.command, details.active) = (command, self.arrived);
        details.queued = self.queue.as_ref().map(Vec::len);
    }

    pub(super) async fn client(
        &mut self,
        port: &RedisPort,
        args: &[Bytes],
    ) -> Result<RedisReply, RedisReply> {
        let word = String::from_utf8_lossy(&args[1]).to_ascii_uppercase();
        Ok(match (&*word, &args[2..]) {
            ("ID", []) => RedisReply::Number(self.client.id as i64),
            ("GETNAME", []) => {
                let name = self.client.details().name.clone();
                RedisReply::bytes_or_null(Some(name).filter(|name| !name.is_empty()))
            }
            ("SETNAME", [name]) => {
                self.client.details().name = listed_word(name, "Client names")?;
                RedisReply::OK
            }
            ("SETINFO", [attribute, value]) => self.set_library(attribute, value)?,
            ("NO-EVICT" | "NO-TOUCH", [_]) => RedisReply::OK,
            ("INFO", []) => {
                self.describe(port, "client|info");
                RedisReply::text(self.client.line())
            }
            ("LIST", options) => {
                self.describe(port, "client|list");
                RedisReply::text(self.order(port, Action::List, list_filter(options)?).await.1)
            }
            ("KILL", [address]) => {
                let filter = Filter { address: Some(address.clone()), ..Filter::default() };
                match self.kill(port, (filter, false)).await {
                    0 => error("ERR No such client"),
                    _ => RedisReply::OK,
                }
            }
            ("KILL", options @ [_, ..]) => {
                let (filter, skips_me) = kill_filter(options)?;
                match filter.users.iter().find(|user| port.access.is_open() && *user != "default") {
                    Some(user) => error(format!("ERR No such user '{}'", user.escape_ascii())),
                    None => RedisReply::Number(self.kill(port, (filter, skips_me)).await),
                }
            }
            ("UNBLOCK", [id, reason @ ..]) if reason.len() <= 1 => {
                let how = match reason.first().map(|word| word.to_ascii_lowercase()).as_deref() {
                    None | Some(b"timeout") => Unblock::Timeout,
                    Some(b"error") => Unblock::Error,
                    _ => return Err(error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
                };
                let filter = Filter { ids: Some(vec![integer(id)? as u64]), ..Filter::default() };
                RedisReply::Number(self.order(port, Action::Unblock(how), filter).await.0 as i64)
            }
            ("ID" | "GETNAME" | "SETNAME" | "SETINFO" | "INFO" | "KILL" | "UNBLOCK", _) => {
                let name = word.to_ascii_lowercase();
                error(format!("ERR wrong number of arguments for 'client|{name}' command"))
            }
            _ if MISSING.contains(&&*word) => {
                error(format!("ERR CLIENT {word} is not supported. try: turn it off in the client"))
            }
            _ => error(format!(
                "ERR unknown subcommand '{}'. Try CLIENT INFO, LIST, KILL or UNBLOCK",
                args[1][..args[1].len().min(128)].escape_ascii()
            )),
        })
    }

    fn set_library(&mut self, attribute: &[u8], value: &[u8]) -> Result<RedisReply, RedisReply> {
        let names = ["lib-name", "lib-ver"];
        let Some(at) =
            names.iter().position(|name| attribute.eq_ignore_ascii_case(name.as_bytes()))
        else {
            return Err(error(format!("ERR Unrecognized option '{}'", attribute.escape_ascii())));
        };
        self.client.details().library[at] = listed_word(value, names[at])?;
        if at == 0 {
            self.retries.set_library(value);
        }
        Ok(RedisReply::OK)
    }

    /// Returns the number of closed connections. Its own one closes after the reply.
    async fn kill(&mut self, port: &RedisPort, (filter, skips_me): (Filter, bool)) -> i64 {
        self.describe(port, "client|kill");
        let closes_own = !skips_me && self.client.meets(&filter);
        self.should_close |= closes_own;
        let filter = Filter { except: Some(self.client.id), ..filter };
        self.order(port, Action::Kill, filter).await.0 as i64 + i64::from(closes_own)
    }

    async fn order(&self, port: &RedisPort, action: Action, mut filter: Filter) -> Reached {
        let is_admin =
            |name: &&str| self.client_auth.may(&port.access, name.as_bytes(), Rights::ADMIN);
        if !port.access.is_open() && !DATABASES.iter().all(is_admin) {
            let identity = self.client_auth.identity(&port.access);
            filter.users.push(identity.map(|one| one.user.name.clone()).unwrap_or_default().into());
        }
        let wanted = filter.ids.as_ref().map(|ids| ids.len() as u64);
        let order = ClientOrder(action, filter);
        let mut all = port.stats.clients.carry_out(&order);
        if wanted != Some(all.0) {
            let encoded = postcard::to_vec(&order).expect("a vector takes plain data");
            for reply in port.coordinator.order_clients(encoded.into()).await {
                let Reached(count, lines) = postcard::from_bytes(&reply).unwrap_or_default();
                all = Reached(all.0 + count, all.1 + &lines);
            }
        }
        all
    }
}
