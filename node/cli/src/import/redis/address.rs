//! Parses the URL of a Redis source. Errors never quote the URL, which may contain a password.

use std::fmt;
use std::net::Ipv6Addr;

use percent_encoding::percent_decode_str;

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
        "write redis://[USER[:PASSWORD]@]HOST[:PORT][/DB], or rediss:// for TLS",
    )
}

impl RedisAddress {
    /// Parses a URL. `password` is the fallback from the environment.
    pub fn parse(url: &str, password: Option<Vec<u8>>) -> Result<Self, Failure> {
        let (scheme, rest) = url.trim().split_once("://").unwrap_or_default();
        let tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err(invalid("its scheme is not supported")),
        };
        if rest.contains("?password=") || rest.contains("&password=") {
            return Err(invalid("the password belongs before the host"));
        }
        // Split at the last `@` first, because pasted passwords often have an unescaped `/` or `@`.
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = host_and_port(authority)?;
        let database = match (path.trim_end_matches('/'), query.strip_prefix("db=")) {
            (number, None) if query.is_empty() => number,
            ("", Some(number)) => number,
            _ => return Err(invalid("it takes no parameters; see the --source options")),
        };
        let database = match database {
            "" => 0,
            number => number.parse().map_err(|_| invalid("the database is not a number"))?,
        };
        let decoded = |text: &str| (!text.is_empty()).then(|| percent_decode_str(text).collect());
        let (user, password) = match login.split_once(':') {
            Some((user, url_password)) => (decoded(user), decoded(url_password).or(password)),
            None if password.is_some() => (decoded(login), password),
            // A login without a colon is a password, as in redis-cli.
            None => (None, decoded(login)),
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

fn host_and_port(authority: &str) -> Result<(String, u16), Failure> {
    let (host, port) = match authority.rsplit_once(':') {
        Some(parts) if !authority.ends_with(']') => parts,
        _ => (authority, ""),
    };
    let is_valid = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(inside) => inside.parse::<Ipv6Addr>().is_ok(),
        None => host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)),
    };
    if host.is_empty() || !is_valid {
        return Err(invalid("it has no valid host; an IPv6 address goes in brackets"));
    }
    let port =
        if port.is_empty() { Some(DEFAULT_PORT) } else { port.parse().ok().filter(|p| *p > 0) };
    let port = port.ok_or_else(|| invalid("the port is not a number from 1 to 65535"))?;
    Ok((host.to_ascii_lowercase(), port))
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
            ("redis://me:a/b+c@d#?=:%@h/1", None, "redis://h:6379/1", "me", "a/b+c@d#?=:%"),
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
            ("redis:/:secret@h", "scheme"),
            ("redis://:secret@", "host"),
            ("redis://:secret@::1", "brackets"),
            ("redis://me:secret", "port"),
            ("redis://h:0", "port"),
            ("redis://h/secret", "database"),
            ("redis://h/1?db=2", "parameters"),
            ("redis://h?password=a@secret", "before the host"),
        ] {
            let failure = RedisAddress::parse(url, None).err().unwrap().to_string();
            assert!(failure.contains(reason) && !failure.contains("secret"), "{url}: {failure}");
        }
    }
}
