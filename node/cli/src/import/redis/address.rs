//! Parses the URL of a Redis source. Errors never quote the URL, which may contain a password.

use std::fmt;

use percent_encoding::percent_decode_str;
use url::Url;

use crate::failure::Failure;

const DEFAULT_PORT: u16 = 6379;
/// The environment variable for the password, used if the URL has none.
pub const PASSWORD_ENV: &str = "KVASIR_SOURCE_PASSWORD";

/// A server, database and login. `Display` omits the user and password.
#[derive(Clone)]
pub struct RedisAddress {
    pub tls: bool,
    /// An IPv6 address is in brackets.
    host: String,
    port: u16,
    pub database: u32,
    pub user: Option<Vec<u8>>,
    pub password: Option<Vec<u8>>,
}

fn invalid(reason: &str) -> Failure {
    Failure::usage(
        format!("the source URL is invalid: {reason}"),
        "write redis://[USER[:PASSWORD]@]HOST[:PORT][/DB], or rediss:// for TLS; put an IPv6 \
         address in brackets, and / ? # in a password as %2F %3F %23",
    )
}

impl RedisAddress {
    /// Parses a URL. `password` is the fallback from the environment.
    pub fn parse(text: &str, password: Option<Vec<u8>>) -> Result<Self, Failure> {
        let url = Url::parse(text).map_err(|error| invalid(&error.to_string()))?;
        let tls = match url.scheme() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err(invalid("its scheme is not supported")),
        };
        let host = url.host_str().ok_or_else(|| invalid("it has no host"))?.to_ascii_lowercase();
        let port = url.port().unwrap_or(DEFAULT_PORT);
        if port == 0 {
            return Err(invalid("invalid port number"));
        }
        let query = url.query().filter(|query| !query.is_empty());
        let database = match (url.path().trim_matches('/'), query, url.fragment()) {
            ("", None, None) => "0",
            (number, None, None) => number,
            ("", Some(query), None) if query.starts_with("db=") => &query[3..],
            _ => return Err(invalid("it takes no parameters; see the --source options")),
        };
        let database = database.parse().map_err(|_| invalid("the database is not a number"))?;
        let decoded = |text: &str| (!text.is_empty()).then(|| percent_decode_str(text).collect());
        let (user, password) = match url.password().and_then(decoded).or(password) {
            // A login without a colon is a password, as in redis-cli.
            None if !text.contains(":@") => (None, decoded(url.username())),
            password => (decoded(url.username()), password),
        };
        Ok(Self { tls, host, port, database, user, password })
    }

    /// `HOST:PORT`.
    pub fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Returns the prefix of this import's file names.
    pub fn file_stem(&self) -> String {
        let host = self.host.trim_matches(['[', ']']).replace(':', "_");
        format!("redis-{host}-{}-{}", self.port, self.database)
    }
}

impl fmt::Display for RedisAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "rediss" } else { "redis" };
        write!(out, "{scheme}://{}/{}", self.authority(), self.database)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redis_url_parses_common_forms() {
        for (url, environment, displayed, user, password) in [
            ("redis://cache", None, "redis://cache:6379/0", "", ""),
            ("REDISS://Cache:1/3/", None, "rediss://cache:1/3", "", ""),
            ("valkey://[::1]?db=2", None, "redis://[::1]:6379/2", "", ""),
            ("redis://:pw@[fe80::1]:7/", Some("other"), "redis://[fe80::1]:7/0", "", "pw"),
            ("redis://a%40b:p%3A%25w@h", None, "redis://h:6379/0", "a@b", "p:%w"),
            ("redis://me:a%2Fb+c@d%23%3F=:%@h/1", None, "redis://h:6379/1", "me", "a/b+c@d#?=:%"),
            ("redis://h/2?", None, "redis://h:6379/2", "", ""),
            ("redis://pw@h", None, "redis://h:6379/0", "", "pw"),
            ("redis://me@h", Some("p%41"), "redis://h:6379/0", "me", "p%41"),
            ("redis://me:@h", None, "redis://h:6379/0", "me", ""),
        ] {
            let address = RedisAddress::parse(url, environment.map(Vec::from)).unwrap();
            assert_eq!(address.to_string(), displayed);
            assert_eq!(address.user.unwrap_or_default(), user.as_bytes(), "{url}");
            assert_eq!(address.password.unwrap_or_default(), password.as_bytes(), "{url}");
        }
    }

    #[test]
    fn redis_url_errors_never_include_the_url() {
        for (url, reason) in [
            ("redis+sentinel://:secret@h", "scheme"),
            ("redis:/:secret@h", "no host"),
            ("redis://:secret@", "empty host"),
            ("redis://:secret@::1", "brackets"),
            ("redis://me:secret", "invalid port"),
            ("redis://h:0", "invalid port"),
            ("redis://h/secret", "database"),
            ("redis://h/1?db=2", "parameters"),
            ("redis://h?password=a@secret", "parameters"),
            ("redis://me:a/secret@h", "%2F"),
            ("redis://secret:1/2@h", "%2F"),
            ("redis://secret:1?db=2@h", "%3F"),
            ("redis://secret:1#2@h", "%23"),
        ] {
            let failure = RedisAddress::parse(url, None).err().unwrap().to_string();
            assert!(failure.contains(reason) && !failure.contains("secret"), "{url}: {failure}");
        }
    }
}
