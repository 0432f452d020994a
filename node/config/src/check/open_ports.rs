//! Finds the ports that other machines could use without credentials, and says how to close them.

use std::fmt;

use super::is_loopback;
use crate::Config;

/// The ports that listen beyond loopback without authentication. Displays as the refusal to start a
/// new node with them, followed by the commands that secure it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenPorts {
    /// Each as `section.listen=address`.
    pub listeners: Vec<String>,
    /// Whether the node has had an access file, so that only its name is missing.
    was_closed: bool,
    needs_users: bool,
    /// Also for users alone, because a token is not accepted in plaintext.
    needs_certificate: bool,
    /// Whether a configured level, or a certificate for clients only, leaves the peer port open.
    needs_peer_level: bool,
    host: String,
}

impl std::error::Error for OpenPorts {}

impl Config {
    /// Returns the open ports, unless there are none or `access.unauthenticated` allows them.
    /// `peers_need_certificates` is whether the peer port's TLS level in effect is `require`.
    ///
    /// The admin token does not close the admin port, since it guards only changes and data.
    pub fn open_ports(&self, peers_need_certificates: bool) -> Option<OpenPorts> {
        let exposed = |section: &str, address: Option<&String>| {
            Some(format!("{section}.listen={}", address.filter(|address| !is_loopback(address))?))
        };
        let for_users = [
            exposed("http", Some(&self.http.listen)),
            exposed("redis", self.redis.listen.as_ref()),
            exposed("admin", Some(&self.admin.listen)),
        ];
        let mut listeners: Vec<String> =
            for_users.into_iter().flatten().filter(|_| self.access.file.is_none()).collect();
        let needs_users = !listeners.is_empty();
        let peer = exposed("peer", Some(&self.peer.listen)).filter(|_| !peers_need_certificates);
        let needs_certificate = self.tls.dir.is_none();
        let needs_peer_level = peer.is_some() && (!needs_certificate || self.tls.peers.is_some());
        listeners.extend(peer);
        let host = self.reachable_host().trim_matches(['[', ']']).to_owned();
        (!listeners.is_empty() && !self.access.unauthenticated).then_some(OpenPorts {
            listeners,
            was_closed: false,
            needs_users,
            needs_certificate,
            needs_peer_level,
            host,
        })
    }

    /// Returns the ports that a node which has had an access file would open by starting without it.
    pub fn reopened_ports(&self) -> Option<OpenPorts> {
        Some(OpenPorts { was_closed: true, ..self.open_ports(true)? })
    }

    fn reachable_host(&self) -> &str {
        let listeners = [&self.http.listen, &self.admin.listen, &self.peer.listen];
        let exposed =
            listeners.into_iter().chain(&self.redis.listen).find(|address| !is_loopback(address));
        let listen_host = exposed.and_then(|address| Some(address.rsplit_once(':')?.0));
        self.node.advertise.as_deref().or(listen_host).unwrap_or("localhost")
    }
}

const CREATE_CA: &str = "kvasir cert ca --out ca";
const CREATE_USER: [&str; 3] = [
    "hash=$(kvasir token new ops --out ops.token) &&",
    "  echo \"users: {ops: {tokens: [$hash], cluster: operate,",
    "    grants: [{bucket: '*', may: [read, write, admin]}]}}\" > access.yaml",
];

impl OpenPorts {
    /// Returns the steps that are still missing, each with its lines for the shell.
    fn steps(&self) -> Vec<(&'static str, Vec<String>)> {
        let host = &self.host;
        let (mut once, mut each, mut settings, mut client) = (vec![], vec![], vec![], vec![]);
        if self.needs_certificate {
            once.push(CREATE_CA.to_owned());
            each.push(format!("kvasir cert node --ca-dir ca --out tls-{host} --name {host}"));
            settings.push(format!("--set tls.dir=tls-{host}"));
            client.push("export KVASIR_CA=$PWD/ca/ca.crt".to_owned());
        }
        if self.needs_peer_level {
            settings.push("--set tls.peers=require".to_owned());
        }
        if self.needs_users {
            once.extend(CREATE_USER.map(str::to_owned));
            settings.push("--set access.file=access.yaml".to_owned());
            client.push("export KVASIR_TOKEN_FILE=$PWD/ops.token".to_owned());
        }
        let mut steps = vec![
            ("Once for a new cluster; a node that joins one uses that cluster's files:", once),
            ("For each node, with the name by which others reach it:", each),
            (
                "Start each node with these settings and the files they name:",
                vec![settings.join(" ")],
            ),
            ("Before `kvasir init` and other commands:", client),
        ];
        steps.retain(|(_, lines)| !lines.is_empty());
        steps
    }

    /// Returns the steps as paragraphs, each after an empty line.
    pub(super) fn instructions(&self) -> String {
        let paragraph = |(title, lines): (&str, Vec<String>)| {
            format!("\n{title}\n    {}\n", lines.join("\n    "))
        };
        self.steps().into_iter().map(paragraph).collect()
    }
}

impl fmt::Display for OpenPorts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listeners = self.listeners.join(", ");
        if self.was_closed {
            return write!(
                out,
                "this node has had an access file, and without it would serve other machines \
                 without credentials: {listeners}\ntry: set access.file again, or set \
                 access.unauthenticated=true to let everyone read and write all data"
            );
        }
        writeln!(out, "a new node would serve other machines without credentials: {listeners}")?;
        write!(out, "try: secure it as follows\n{}", self.instructions())?;
        if self.needs_peer_level && !self.needs_certificate {
            writeln!(out, "A `levels` file in tls.dir overrides tls.peers.")?;
        }
        write!(
            out,
            "\nTo let everyone who reaches these ports read and write all data, as in a cluster \
             that is already open, set access.unauthenticated=true instead."
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open_ports(settings: &str, peers_need_certificates: bool) -> Option<OpenPorts> {
        let settings: Vec<String> = settings.split_whitespace().map(str::to_owned).collect();
        let config = crate::parse("f", "", &settings, std::iter::empty()).unwrap();
        config.open_ports(peers_need_certificates)
    }

    #[test]
    fn each_port_beyond_loopback_needs_its_own_authentication() {
        for host in ["0.0.0.0", "[::]", "10.0.0.1", "db.example"] {
            for section in ["http", "admin", "peer"] {
                let listener = format!("{section}.listen={host}:1");
                let is_open = |more: &str, certificates| {
                    let open =
                        open_ports(&format!("{listener} node.advertise=db {more}"), certificates);
                    open.inspect(|open| assert_eq!(open.listeners, [&*listener])).is_some()
                };
                assert!(is_open("", false) && is_open("admin.token_file=t", false), "{listener}");
                assert_eq!(is_open("access.file=a", false), section == "peer", "{listener}");
                assert_eq!(is_open("tls.dir=t", true), section != "peer", "{listener}");
                assert!(!is_open("access.unauthenticated=true", false), "{listener}");
            }
        }
        let local = "http.listen=localhost:1 peer.listen=[::1]:2 admin.listen=127.0.0.2:3";
        assert_eq!(open_ports(local, false), None);
    }

    #[test]
    fn refusal_lists_only_the_missing_steps() {
        let all = "http.listen=[fd00::1]:1 peer.listen=[fd00::1]:2";
        let text = |more: &str| open_ports(&format!("{all} {more}"), false).unwrap().to_string();
        let bare = text("");
        assert!(bare.contains("--name fd00::1\n") && bare.contains("> access.yaml"), "{bare}");
        assert!(!bare.contains("tls.peers"), "{bare}");
        let with_users = text("access.file=mine tls.peers=prefer");
        assert!(!with_users.contains("access.yaml") && with_users.contains("tls.peers=require"));
        let with_certificate = text("tls.dir=mine");
        assert!(!with_certificate.contains("kvasir cert") && with_certificate.contains("levels"));
    }

    #[test]
    fn opt_out_is_read_from_a_variable_without_a_section() {
        let with = |value: &str| {
            let variable = (crate::UNAUTHENTICATED_VARIABLE.to_owned(), value.to_owned());
            let text = "redis: {listen: '10.0.0.1:6379'}";
            crate::parse("f", text, &[], [variable].into_iter()).map_err(|error| error.to_string())
        };
        assert!(!crate::UNAUTHENTICATED_VARIABLE.contains("__"), "0.9 would refuse to start");
        assert_eq!(with("true").unwrap().open_ports(false), None);
        for closed in ["", "false"] {
            let error = with(closed).unwrap_err();
            assert!(
                error.starts_with("redis.listen") && error.contains("--name 10.0.0.1"),
                "{error}"
            );
        }
        assert!(with("maybe").unwrap_err().starts_with(crate::UNAUTHENTICATED_VARIABLE));
    }
}
