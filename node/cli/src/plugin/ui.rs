//! `kubectl kvasir ui`: forwards a local port to the web console of one node.

use std::process::ExitCode;

use clap::Args;
use tokio::signal::unix::{SignalKind, signal};

use super::forward::{ADMIN_PORT, Forward, block_on};
use super::kubectl::Kubectl;
use crate::failure::Failure;
use crate::output::say;

#[derive(Debug, Args)]
pub struct Ui {
    /// Name of the KVCluster
    pub name: String,
    /// Local port to listen on; 0 picks a free one
    #[arg(long, default_value_t = ADMIN_PORT)]
    port: u16,
}

impl Ui {
    /// Forwards to the pod until kubectl ends, or a signal stops both.
    pub fn run(&self, kubectl: &Kubectl, pod: &str) -> Result<ExitCode, Failure> {
        block_on(async {
            let on = |kind| signal(kind).map_err(Failure::cannot_start);
            let mut terminate = on(SignalKind::terminate())?;
            let mut interrupt = on(SignalKind::interrupt())?;
            tokio::select! {
                biased;
                _ = terminate.recv() => Ok(ExitCode::SUCCESS),
                _ = interrupt.recv() => Ok(ExitCode::SUCCESS),
                ended = self.forward(kubectl, pod) => ended,
            }
        })
    }

    async fn forward(&self, kubectl: &Kubectl, pod: &str) -> Result<ExitCode, Failure> {
        let mut forward = Forward::start(kubectl, pod, self.port)?;
        let address = forward.address().await;
        if let Some(address) = &address {
            say(&self.greeting(kubectl, pod, address)).ok();
        }
        let (name, place) = (&self.name, kubectl.options());
        match forward.end().await {
            true => Ok(ExitCode::SUCCESS),
            false if address.is_some() => Err(Failure::error(
                format!("the connection to {pod} was lost"),
                "run the command again, which picks a running node",
            )),
            false => Err(Failure::error(
                format!("kubectl cannot forward to {pod}"),
                format!("if the local port is in use: kubectl kvasir ui {name} --port 0{place}"),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugin::Place;

    #[test]
    fn the_url_has_the_port_that_kubectl_chose() {
        let address = "127.0.0.1:40123";
        let place = Place { namespace: Some("shop".into()), ..Place::default() };
        let ui = Ui { name: "demo".into(), port: 0 };
        let said = ui.greeting(&Kubectl::new("kubectl".into(), &place), "demo-a-0", address);
        assert!(said.contains(" http://127.0.0.1:40123/ui/\n"), "{said}");
        assert!(said.contains("kubectl --namespace shop get secret demo-admin "), "{said}");
    }
}
