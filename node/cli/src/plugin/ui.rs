//! `kubectl kvasir ui`: forwards a local port to the web console of one node.

use std::process::ExitCode;

use clap::Args;
use tokio::signal::unix::{SignalKind, signal};

use super::forward::{ADMIN_PORT, PortForward, block_on};
use super::kubectl::Kubectl;
use crate::failure::Failure;
use crate::output::print_line;

#[derive(Debug, Args)]
pub struct UiArgs {
    /// Name of the KVCluster
    pub name: String,
    /// Local port to listen on; 0 picks a free one
    #[arg(long, default_value_t = ADMIN_PORT)]
    port: u16,
}

impl UiArgs {
    /// Forwards to the pod until kubectl exits or a signal arrives.
    pub fn run(&self, kubectl: &Kubectl, pod: &str) -> Result<ExitCode, Failure> {
        block_on(async {
            let listen = |kind| signal(kind).map_err(Failure::cannot_start);
            let mut terminate = listen(SignalKind::terminate())?;
            let mut interrupt = listen(SignalKind::interrupt())?;
            tokio::select! {
                biased;
                _ = terminate.recv() => Ok(ExitCode::SUCCESS),
                _ = interrupt.recv() => Ok(ExitCode::SUCCESS),
                result = self.forward(kubectl, pod) => result,
            }
        })
    }

    async fn forward(&self, kubectl: &Kubectl, pod: &str) -> Result<ExitCode, Failure> {
        let mut forward = PortForward::start(kubectl, pod, self.port)?;
        let address = forward.address().await;
        if let Some(address) = &address {
            print_line(&self.greeting(kubectl, pod, address)).ok();
        }
        let (name, flags) = (&self.name, kubectl.options());
        match forward.wait().await {
            true => Ok(ExitCode::SUCCESS),
            false if address.is_some() => Err(Failure::error(
                format!("the connection to {pod} was lost"),
                "run the command again, which picks a running node",
            )),
            false => Err(Failure::error(
                format!("kubectl cannot forward to {pod}"),
                format!("if the local port is in use: kubectl kvasir ui {name} --port 0{flags}"),
            )),
        }
    }

    fn greeting(&self, kubectl: &Kubectl, pod: &str, address: &str) -> String {
        let (name, flags) = (&self.name, kubectl.options());
        format!(
            "the console of {name}, served by {pod}: http://{address}/ui/\n\
             to see keys, sign in with the admin token:\n  \
             kubectl{flags} get secret {name}-admin -o jsonpath='{{.data.token}}' | base64 -d\n\
             press Ctrl-C to stop"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugin::KubeOptions;

    #[test]
    fn greeting_shows_the_port_that_kubectl_chose() {
        let address = "127.0.0.1:40123";
        let kube_options = KubeOptions { namespace: Some("shop".into()), ..KubeOptions::default() };
        let ui = UiArgs { name: "demo".into(), port: 0 };
        let greeting =
            ui.greeting(&Kubectl::new("kubectl".into(), &kube_options), "demo-a-0", address);
        assert!(greeting.contains(" http://127.0.0.1:40123/ui/\n"), "{greeting}");
        assert!(greeting.contains("kubectl --namespace shop get secret demo-admin "), "{greeting}");
    }
}
