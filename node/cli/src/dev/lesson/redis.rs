//! The Redis commands of lessons: sent, and shown as the user could type them.

use std::io;
use std::time::Duration;

use kvasir_client::{Dial, Wire};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::{Instant, sleep, timeout};

use super::super::cluster::Cluster;
use super::super::tell;
use super::went_otherwise;
use crate::failure::Failure;

/// The last database, where a lesson disturbs nobody.
pub(super) const DATABASE: u8 = 15;
/// How a null reply is shown.
pub(super) const NIL: &str = "(nil)";
/// Longest that a side of a partition may take to notice who is gone, and hinted handoff after it.
const PATIENCE: Duration = Duration::from_secs(30);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// Sends a command to one node until it answers as it should, and shows both. That is safe for a write: its error says
/// whether anything was stored.
pub(super) async fn show(
    cluster: &Cluster,
    number: usize,
    command: &str,
    is_good: impl Fn(&str) -> bool,
) -> Result<(), Failure> {
    announce(cluster, number, command)?;
    let until = Instant::now() + PATIENCE;
    loop {
        let answer = send(cluster, number, command).await?;
        if is_good(&answer) {
            tell(&format!("   {}", answer.strip_prefix('-').unwrap_or(&answer)));
            return Ok(());
        }
        let again = answer.starts_with("-TRYAGAIN") || answer.parse::<i64>().is_ok();
        if !again || Instant::now() >= until {
            return Err(went_otherwise(&format!("node {number} replied `{answer}`")));
        }
        sleep(PAUSE).await;
    }
}

/// Shows a command as a line of redis-cli.
pub(super) fn announce(cluster: &Cluster, number: usize, command: &str) -> Result<(), Failure> {
    let (port, ca) = (port(cluster, number)?, cluster.nodes[number].plan.credentials().ca);
    let ca = ca.map(|ca| format!(" --tls --cacert '{}'", ca.display()));
    tell(&format!("   $ redis-cli{} -p {port} -n {DATABASE} {command}", ca.unwrap_or_default()));
    Ok(())
}

/// Sends a command once. A broken connection is returned as the answer.
pub(super) async fn send(
    cluster: &Cluster,
    number: usize,
    command: &str,
) -> Result<String, Failure> {
    let wire = Wire(cluster.nodes[number].plan.credentials().tls()?);
    let answer =
        timeout(PATIENCE, say(&wire, port(cluster, number)?, cluster.token()?, command)).await;
    let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    Ok(answer.unwrap_or_else(|error| error.to_string()))
}

fn port(cluster: &Cluster, number: usize) -> Result<u16, Failure> {
    cluster.nodes[number].plan.redis.ok_or_else(|| {
        let what = format!("node {number} has no port for Redis clients");
        Failure::usage(what, "start the cluster with a lower --base-port")
    })
}

/// What a node answers to a command: a number, a text of one line, or an error. That needs no client library.
async fn say(wire: &Wire, port: u16, token: Option<String>, command: &str) -> io::Result<String> {
    let mut stream = BufReader::new(wire.dial(&format!("127.0.0.1:{port}")).await?);
    if let Some(token) = token {
        stream.write_all(format!("AUTH {token}\r\n").as_bytes()).await?;
        stream.flush().await?;
        // If it is refused, so is the command.
        stream.read_line(&mut String::new()).await?;
    }
    stream.write_all(format!("SELECT {DATABASE}\r\n{command}\r\n").as_bytes()).await?;
    stream.flush().await?;
    let mut lines = stream.lines();
    let mut line = async || lines.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof.into());
    let selected: String = line().await?;
    let answer: String = if selected.starts_with('+') { line().await? } else { selected };
    match answer.as_bytes().first() {
        Some(b'$') if answer == "$-1" => Ok(NIL.to_owned()),
        Some(b'$') => line().await,
        Some(b':' | b'+') => Ok(answer[1..].to_owned()),
        _ => Ok(answer),
    }
}
