//! Forwards a local port to a pod's admin port. Unlike the API server's pod proxy, this works even
//! behind a NetworkPolicy.

use std::time::Duration;

use http_body_util::Full;
use hyper::{Request, header};
use kvasir_client::{Connections, Tcp};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::time::{Instant, timeout_at};

use super::kubectl::Kubectl;
use crate::failure::Failure;

/// The admin port of every pod.
pub const ADMIN_PORT: u16 = 9098;
/// Covers a whole request, including starting kubectl.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const BODY_MAX_BYTES: usize = 16 << 20;

/// A running `kubectl port-forward`, which is killed when this is dropped.
pub struct PortForward {
    child: Child,
    output: Option<Lines<BufReader<ChildStdout>>>,
}

impl PortForward {
    /// Port 0 lets kubectl pick a free one.
    pub fn start(kubectl: &Kubectl, pod: &str, port: u16) -> Result<Self, Failure> {
        let local = if port == 0 { String::new() } else { port.to_string() };
        let (target, ports) = (format!("pod/{pod}"), format!("{local}:{ADMIN_PORT}"));
        let mut child = kubectl.start(&["port-forward", "--address=127.0.0.1", &target, &ports])?;
        let output = child.stdout.take().map(|output| BufReader::new(output).lines());
        Ok(Self { child, output })
    }

    /// Returns the local address once kubectl listens, or `None` if kubectl exits first.
    pub async fn address(&mut self) -> Option<String> {
        loop {
            let line = self.output.as_mut()?.next_line().await.ok()??;
            if let Some(address) = line.strip_prefix("Forwarding from ") {
                return address.split(' ').next().map(str::to_owned);
            }
        }
    }

    /// Waits for kubectl to exit, and returns whether it succeeded.
    pub async fn wait(&mut self) -> bool {
        // kubectl writes a line for each connection, and blocks if the pipe is not drained.
        while self.address().await.is_some() {}
        self.child.wait().await.is_ok_and(|status| status.success())
    }
}

/// Runs a future on a runtime of its own; the rest of the plugin is synchronous.
pub fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(Failure::cannot_start)?.block_on(work)
}

/// Sends a GET to a pod's admin port, and returns the response body.
pub async fn get(kubectl: &Kubectl, pod: &str, path: &str) -> Result<Vec<u8>, Failure> {
    let failed =
        |message: String| Failure::error(message, "check that you may use kubectl port-forward");
    let (mut forward, deadline) =
        (PortForward::start(kubectl, pod, 0)?, Instant::now() + REQUEST_TIMEOUT);
    let address = timeout_at(deadline, forward.address()).await.ok().flatten();
    let address = address.ok_or_else(|| failed(format!("kubectl cannot forward to {pod}")))?;
    let request = Request::get(path).header(header::HOST, &address).body(Full::default());
    let request = request.map_err(|error| failed(error.to_string()))?;
    let response = Connections::new(Tcp, address, BODY_MAX_BYTES).exchange(request, deadline).await;
    let response = response.map_err(|error| failed(error.to_string()))?;
    match response.status() {
        status if status.is_success() => Ok(response.into_body().into()),
        status => Err(failed(format!("GET {path} returned {status}"))),
    }
}
