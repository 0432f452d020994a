//! Connection setup commands: `AUTH` and `HELLO`.

use bytes::Bytes;

use super::super::codec::RedisReply;
use super::super::command::integer;
use super::super::info;
use super::client::listed_word;
use super::{Session, error};
use crate::edge::access::Access;

/// Redis's exact wording, which clients depend on.
const HELLO_NOAUTH: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
     <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at \
     the same time";

/// Ends with Redis's wording, which ioredis recognizes to continue without a password.
const NO_PASSWORD: &str = "ERR no password is configured for this port: AUTH <password> called without any \
     password configured for the default user. try: connect without one";

impl Session {
    pub(super) fn auth(&mut self, access: &Access, words: &[Bytes]) -> RedisReply {
        let (user, token) = match words {
            // As in Redis without a password, the default user accepts any password.
            [user, _] if access.is_open() && user == "default" => return RedisReply::OK,
            _ if access.is_open() => return error(NO_PASSWORD),
            [token] => (None, token),
            [user, token] => (Some(user), token),
            _ => return error("ERR syntax error"),
        };
        self.client_auth
            .log_in(access, user, token)
            .map_or_else(|denial| denial, |()| RedisReply::OK)
    }

    pub(super) fn hello(&mut self, access: &Access, args: &[Bytes]) -> RedisReply {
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
                (b"SETNAME", [new_name, after @ ..]) => match listed_word(new_name, "Client names")
                {
                    Ok(new_name) => (name, rest) = (Some(new_name), after),
                    Err(invalid) => return invalid,
                },
                _ => return error("ERR Syntax error in HELLO option"),
            }
        }
        // Without access control, any password is accepted.
        if let Some((user, token)) = login.filter(|_| !access.is_open())
            && let Err(denial) = self.client_auth.log_in(access, Some(user), token)
        {
            return denial;
        }
        if self.client_auth.check_authenticated(access).is_err() {
            return error(HELLO_NOAUTH);
        }
        self.resp3 = version == 3;
        name.into_iter().for_each(|name| self.client.details().name = name);
        info::hello(self.client.id, self.resp3)
    }
}
