//! `kubectl kvasir ui`: forwards a local port to the web console of one node.

use std::io::{BufRead, BufReader};
use std::process::ExitCode;

use clap::Args;

use super::kubectl::Kubectl;
use crate::failure::Failure;
use crate::output::say;

/// The admin port of every pod.
const ADMIN_PORT: u16 = 9098;

#[derive(Debug, Args)]
pub struct Ui {
    /// Name of the KVCluster
    pub name: String,
    /// Local port to listen on; 0 picks a free one
    #[arg(long, default_value_t = ADMIN_PORT)]
    port: u16,
}

impl Ui {
    /// Forwards to the pod until kubectl ends.
    pub fn run(&self, kubectl: &Kubectl, pod: &str) -> Result<ExitCode, Failure> {
        let local = if self.port == 0 { String::new() } else { self.port.to_string() };
        let (target, ports) = (format!("pod/{pod}"), format!("{local}:{ADMIN_PORT}"));
        let mut child = kubectl.start(&["port-forward", "--address=127.0.0.1", &target, &ports])?;
        let mut was_ready = false;
        // kubectl writes a line for each connection, and stops if nobody reads them.
        let output = child.stdout.take().map(BufReader::new);
        for line in output.into_iter().flat_map(BufRead::lines).map_while(Result::ok) {
            if let Some(address) = listening_on(&line) {
                was_ready = true;
                say(&self.greeting(kubectl, pod, address)).ok();
            }
        }
        let name = &self.name;
        match child.wait() {
            Ok(status) if status.success() => Ok(ExitCode::SUCCESS),
            _ if was_ready => Err(Failure::error(
                format!("the connection to {pod} was lost"),
                "run the command again, which picks a running node",
            )),
            _ => Err(Failure::error(
                format!("kubectl cannot forward to {pod}"),
                format!("if the local port is in use: kubectl kvasir ui {name} --port 0"),
            )),
        }
    }

    fn greeting(&self, kubectl: &Kubectl, pod: &str, address: &str) -> String {
        let (name, place) = (&self.name, kubectl.options());
        format!(
            "the console of {name}, served by {pod}: http://{address}/ui/\n\
             to see keys, sign in with the admin token:\n  \
             kubectl{place} get secret {name}-admin -o jsonpath='{{.data.token}}' | base64 -d\n\
             press Ctrl-C to stop"
        )
    }
}

/// The local address in kubectl's `Forwarding from 127.0.0.1:9098 -> 9098`.
fn listening_on(line: &str) -> Option<&str> {
    line.strip_prefix("Forwarding from ")?.split(' ').next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugin::Place;

    #[test]
    fn the_url_has_the_port_that_kubectl_chose() {
        assert_eq!(listening_on("Handling connection for 9098"), None);
        let address = listening_on("Forwarding from 127.0.0.1:40123 -> 9098").unwrap();
        let place = Place { namespace: Some("shop".into()), ..Place::default() };
        let ui = Ui { name: "demo".into(), port: 0 };
        let said = ui.greeting(&Kubectl::new("kubectl".into(), &place), "demo-a-0", address);
        assert!(said.contains(" http://127.0.0.1:40123/ui/\n"), "{said}");
        assert!(said.contains("kubectl --namespace shop get secret demo-admin "), "{said}");
    }
}
