//! Parses the servers that a command connects to.
//!
//! A server is `[http[s]://]HOST[:PORT]`. Several are separated by commas and tried in order.
//! Client commands use the HTTP port, cluster commands the admin port.

pub use kvasir_client::ServerAddress;

use super::failure::Failure;

/// The default servers of client commands: a plain `kvasir serve`, then `kvasir dev`.
pub const DEFAULT_SERVERS: &str = "127.0.0.1:8098,127.0.0.1:8100";
/// Admin port of `kvasir serve`.
const ADMIN_PORT: u16 = 9098;
/// Admin port of a node of `kvasir dev`, relative to its HTTP port.
const DEV_ADMIN_OFFSET: u16 = 200;

/// Parses a list of servers, defaulting to `port` and plain HTTP. Errors name the flag `option`.
pub fn parse(option: &str, list: &str, port: u16) -> Result<Vec<ServerAddress>, Failure> {
    parse_with_default_tls(option, list, port, false)
}

/// Like [`parse`], but `tls` decides whether a server without a scheme uses TLS.
pub fn parse_with_default_tls(
    option: &str,
    list: &str,
    port: u16,
    tls: bool,
) -> Result<Vec<ServerAddress>, Failure> {
    let servers: Result<Vec<ServerAddress>, Failure> = list
        .split(',')
        .map(str::trim)
        .filter(|url| !url.is_empty())
        .map(|url| {
            ServerAddress::parse(url, port, tls).map_err(|reason| invalid_url(option, url, &reason))
        })
        .collect();
    let servers = servers?;
    if servers.is_empty() {
        return Err(invalid_url(option, list, "the server list is empty"));
    }
    Ok(servers)
}

/// Derives the default admin servers: each server's host at the admin port of `kvasir serve`,
/// preceded for a loopback host by the admin port that `kvasir dev` would use.
pub fn derive_admin(servers: &[ServerAddress]) -> Vec<ServerAddress> {
    let mut derived: Vec<ServerAddress> = Vec::new();
    for server in servers {
        let dev =
            is_loopback(&server.host).then(|| server.port.checked_add(DEV_ADMIN_OFFSET)).flatten();
        for port in dev.into_iter().chain([ADMIN_PORT]) {
            let admin = ServerAddress { port, ..server.clone() };
            if !derived.contains(&admin) {
                derived.push(admin);
            }
        }
    }
    derived
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

fn invalid_url(option: &str, url: &str, reason: &str) -> Failure {
    Failure::usage(
        format!("{option} `{url}`: {reason}"),
        format!("{option} http://127.0.0.1:8100,http://127.0.0.1:8101"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(servers: &[ServerAddress]) -> Vec<String> {
        servers.iter().map(ServerAddress::to_string).collect()
    }

    #[test]
    fn server_list_parses_urls_and_rejects_bad_ones() {
        let servers =
            parse("--server", "http://a:1, b:2/,http://[::1]:3,c,http://[::1]", 9).unwrap();
        assert_eq!(
            texts(&servers),
            ["http://a:1", "http://b:2", "http://[::1]:3", "http://c:9", "http://[::1]:9"]
        );
        for bad in ["", " , ", "ftp://a:1", "http://a:0", "http://a:x", "http://:1", "http://a/v1"]
        {
            let failure = parse("--server", bad, 9).unwrap_err();
            assert_eq!(failure.exit.code(), 2, "{bad}");
        }
    }

    #[test]
    fn server_without_scheme_uses_default_tls_setting() {
        let read = |tls| {
            texts(&parse_with_default_tls("--server", "a,http://b,https://c:1", 9, tls).unwrap())
        };
        assert_eq!(read(false), ["http://a:9", "http://b:9", "https://c:1"]);
        assert_eq!(read(true), ["https://a:9", "http://b:9", "https://c:1"]);
    }

    #[test]
    fn admin_servers_are_derived_from_client_servers() {
        let servers = parse("--server", "http://127.0.0.1:8100,http://127.0.0.1:8101", 9).unwrap();
        assert_eq!(
            texts(&derive_admin(&servers)),
            ["http://127.0.0.1:8300", "http://127.0.0.1:9098", "http://127.0.0.1:8301"]
        );
        let servers = parse("--server", "http://kv.example:8098", 9).unwrap();
        assert_eq!(texts(&derive_admin(&servers)), ["http://kv.example:9098"]);
        let servers = parse("--server", "https://kv.example", 9).unwrap();
        assert_eq!(texts(&derive_admin(&servers)), ["https://kv.example:9098"]);
    }
}
