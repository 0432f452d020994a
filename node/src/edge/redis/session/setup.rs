//! The commands with which a client sets its connection up: `AUTH`, `HELLO` and `CLIENT`.

use bytes::Bytes;

use super::super::codec::Answer;
use super::super::command::integer;
use super::super::info;
use super::{Session, error};
use crate::edge::access::Access;

/// What Redis says here, by which clients find the way.
const HELLO_FIRST: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
     <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at \
     the same time";

/// ioredis goes on without a password if it finds the second half, which is Redis's wording.
const NO_PASSWORD: &str = "ERR no password is configured for this port: AUTH <password> called without any \
     password configured for the default user. try: connect without one";

impl Session {
    pub(super) fn auth(&mut self, access: &Access, words: &[Bytes]) -> Answer {
        let (user, token) = match words {
            // As in Redis, where the default user then takes any password.
            [user, _] if access.is_open() && user == "default" => return Answer::OK,
            _ if access.is_open() => return error(NO_PASSWORD),
            [token] => (None, token),
            [user, token] => (Some(user), token),
            _ => return error("ERR syntax error"),
        };
        self.caller.log_in(access, user, token).map_or_else(|refused| refused, |()| Answer::OK)
    }

    pub(super) fn hello(&mut self, access: &Access, args: &[Bytes]) -> Answer {
        let version = match args.get(1).map(|text| integer(text)) {
            None => {
                if self.resp3 {
                    3
                } else {
                    2
                }
            }
            Some(Ok(version @ (2 | 3))) => version,
            Some(_) => return error("NOPROTO unsupported protocol version"),
        };
        let (mut rest, mut name, mut login) = (args.get(2..).unwrap_or_default(), None, None);
        while let Some((word, after)) = rest.split_first() {
            match (&word.to_ascii_uppercase()[..], after) {
                (b"AUTH", [user, token, after @ ..]) => {
                    (login, rest) = (Some((user, token)), after)
                }
                (b"SETNAME", [given, after @ ..]) => (name, rest) = (Some(given.clone()), after),
                _ => return error("ERR Syntax error in HELLO option"),
            }
        }
        // Where nobody is asked for a password, every one is as good.
        if let Some((user, token)) = login.filter(|_| !access.is_open())
            && let Err(refused) = self.caller.log_in(access, Some(user), token)
        {
            return refused;
        }
        if self.caller.is_known(access).is_err() {
            return error(HELLO_FIRST);
        }
        self.resp3 = version == 3;
        self.name = name.unwrap_or_else(|| self.name.clone());
        info::hello(self.id, self.resp3)
    }

    pub(super) fn client(&mut self, args: &[Bytes]) -> Answer {
        let line = || {
            let name = String::from_utf8_lossy(&self.name).into_owned();
            format!(
                "id={} name={name} db={} resp={}",
                self.id,
                self.database,
                if self.resp3 { 3 } else { 2 }
            )
        };
        match (&args[1].to_ascii_uppercase()[..], args.len()) {
            (b"ID", 2) => Answer::Number(self.id as i64),
            (b"GETNAME", 2) => {
                Answer::maybe(Some(self.name.clone()).filter(|name| !name.is_empty()))
            }
            (b"SETNAME", 3) => {
                if args[2].iter().any(|byte| !byte.is_ascii_graphic()) {
                    return error(
                        "ERR Client names cannot contain spaces, newlines or special characters.",
                    );
                }
                self.name = args[2].clone();
                Answer::OK
            }
            (b"SETINFO", 4) | (b"NO-EVICT" | b"NO-TOUCH", 3) => Answer::OK,
            (b"INFO", 2) => Answer::text(line()),
            (b"LIST", _) => Answer::text(line() + "\n"),
            _ => {
                let word = String::from_utf8_lossy(&args[1]);
                error(format!("ERR unknown subcommand '{word}'. Try CLIENT INFO"))
            }
        }
    }
}
