//! The addresses of servers: `[http[s]://]HOST[:PORT]`.

use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerAddress {
    /// Name or address, IPv6 addresses in brackets.
    pub host: String,
    pub port: u16,
    pub tls: bool,
}

impl ServerAddress {
    /// Parses a URL. `port` and `tls` apply if it has no port or scheme. The error says what is
    /// wrong, without quoting the URL.
    pub fn parse(url: &str, port: u16, tls: bool) -> Result<Self, String> {
        let (tls, rest) = match url.split_once("://") {
            Some(("http", rest)) => (false, rest),
            Some(("https", rest)) => (true, rest),
            Some((scheme, _)) => {
                return Err(format!("unsupported scheme `{scheme}`; use http or https"));
            }
            None => (tls, url),
        };
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        if authority.contains(['/', '?', '#', '@']) {
            return Err("only a host and a port can be given".to_owned());
        }
        let after_brackets = authority.rfind(']').map_or(0, |end| end + 1);
        let (host, port) = match authority[after_brackets..].rfind(':') {
            None => (authority, port),
            Some(at) => {
                let (host, text) = authority.split_at(after_brackets + at);
                let port = text[1..].parse::<u16>().ok().filter(|port| *port > 0);
                (host, port.ok_or("the port must be 1 to 65535")?)
            }
        };
        if host.is_empty() || host.chars().any(char::is_whitespace) {
            return Err("the host is missing".to_owned());
        }
        Ok(Self { host: host.to_owned(), port, tls })
    }

    /// Returns `host:port`, for `connect` and the `Host` header.
    pub fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "https" } else { "http" };
        write!(out, "{scheme}://{}:{}", self.host, self.port)
    }
}
