//! Sends the Redis commands of lessons, and prints them as the user could type them.

use std::io;
use std::time::Duration;

use kvasir_client::{Dial, Wire};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::{Instant, sleep, timeout};

use super::super::cluster::DevCluster;
use super::super::print_line;
use super::unexpected_result;
use crate::failure::Failure;

/// Lessons use the last database, to stay clear of the user's data.
pub(super) const DATABASE: u8 = 15;
/// How a null reply is shown.
pub(super) const NIL: &str = "(nil)";
/// Long enough for failure detection during a partition, and after it.
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Sends a command to one node until the reply satisfies `is_expected`, and prints both. Retries
/// after `TRYAGAIN` or `LOADING`, which mean that nothing was stored.
pub(super) async fn run_and_print(
    cluster: &DevCluster,
    number: usize,
    command: &str,
    is_expected: impl Fn(&str) -> bool,
) -> Result<(), Failure> {
    print_command(cluster, number, command)?;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let reply = send(cluster, number, command).await?;
        if is_expected(&reply) {
            print_line(&format!("   {}", reply.strip_prefix('-').unwrap_or(&reply)));
            return Ok(());
        }
        let retryable = reply.starts_with("-TRYAGAIN") || reply.starts_with("-LOADING");
        if !retryable || Instant::now() >= deadline {
            return Err(unexpected_result(&format!("node {number} replied `{reply}`")));
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Prints the equivalent `redis-cli` command.
pub(super) fn print_command(
    cluster: &DevCluster,
    number: usize,
    command: &str,
) -> Result<(), Failure> {
    let (port, ca) = (port(cluster, number)?, cluster.nodes[number].plan.credentials().ca);
    let ca = ca.map(|ca| format!(" --tls --cacert '{}'", ca.display()));
    print_line(&format!(
        "   $ redis-cli{} -p {port} -n {DATABASE} {command}",
        ca.unwrap_or_default()
    ));
    Ok(())
}

/// Sends a command once. A connection error is returned as the reply text.
pub(super) async fn send(
    cluster: &DevCluster,
    number: usize,
    command: &str,
) -> Result<String, Failure> {
    let wire = Wire(cluster.nodes[number].plan.credentials().tls()?);
    let reply =
        timeout(TIMEOUT, exchange(&wire, port(cluster, number)?, cluster.token()?, command)).await;
    let reply = reply.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    Ok(reply.unwrap_or_else(|error| error.to_string()))
}

fn port(cluster: &DevCluster, number: usize) -> Result<u16, Failure> {
    cluster.nodes[number].plan.redis.ok_or_else(|| {
        let message = format!("node {number} has no port for Redis clients");
        Failure::usage(message, "start the cluster with a lower --base-port")
    })
}

/// Sends an inline command and reads an integer, one-line string or error reply.
async fn exchange(
    wire: &Wire,
    port: u16,
    token: Option<String>,
    command: &str,
) -> io::Result<String> {
    let mut stream = BufReader::new(wire.dial(&format!("127.0.0.1:{port}")).await?);
    if let Some(token) = token {
        stream.write_all(format!("AUTH {token}\r\n").as_bytes()).await?;
        stream.flush().await?;
        // Ignore the reply. If AUTH fails, the command fails too.
        stream.read_line(&mut String::new()).await?;
    }
    stream.write_all(format!("SELECT {DATABASE}\r\n{command}\r\n").as_bytes()).await?;
    stream.flush().await?;
    let mut lines = stream.lines();
    let mut line = async || lines.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof.into());
    let selected: String = line().await?;
    let reply: String = if selected.starts_with('+') { line().await? } else { selected };
    match reply.as_bytes().first() {
        Some(b'$') if reply == "$-1" => Ok(NIL.to_owned()),
        Some(b'$') => line().await,
        Some(b':' | b'+') => Ok(reply[1..].to_owned()),
        _ => Ok(reply),
    }
}
