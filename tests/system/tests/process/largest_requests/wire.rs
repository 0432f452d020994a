//! Requests whose large parts all clients share, and responses that are read without being kept.
//!
//! A client reads while it writes, because a node may refuse a request before all of it has arrived.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;

type Input = BufReader<OwnedReadHalf>;

/// Overload, a deadline, a limit on siblings, or a condition that another client has broken.
const REFUSING_STATUSES: [&str; 4] = ["503", "504", "409", "412"];
/// The same, a key that another client has renamed or filled, and the limit on all subscriptions.
const REFUSING_ERRORS: [&str; 6] = [
    "TRYAGAIN",
    "NOTRUN",
    "UNKNOWN",
    "ERR no such key",
    "ERR a hash, set, sorted set or list is limited",
    "ERR a node is limited to",
];

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Succeeded,
    Refused(String),
    Invalid(String),
}

pub struct Request {
    parts: Vec<Bytes>,
    /// How many replies the Redis port owes. 0 for HTTP.
    replies: usize,
    /// How long the client waits before it begins to read.
    delay: Duration,
}

/// Encoded arguments of a Redis command, with their number.
#[derive(Clone)]
pub struct Arguments(Bytes, usize);

impl Arguments {
    pub fn new<W: AsRef<[u8]>>(words: impl IntoIterator<Item = W>) -> Self {
        let (mut encoded, mut count) = (Vec::new(), 0);
        for word in words {
            let word = word.as_ref();
            for part in [format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"] {
                encoded.extend_from_slice(part);
            }
            count += 1;
        }
        Self(encoded.into(), count)
    }
}

/// `line` is the method and the path, followed by any header lines.
pub fn http(line: &str, body: &Bytes) -> Request {
    let mut lines = line.lines();
    let mut head = format!("{} HTTP/1.1\r\n", lines.next().unwrap_or_default());
    let length = format!("Content-Length: {}", body.len());
    for header in lines.chain(["Host: localhost", "Connection: close", &length, ""]) {
        head.extend([header, "\r\n"]);
    }
    Request { parts: vec![head.into(), body.clone()], replies: 0, delay: Duration::ZERO }
}

pub fn redis(words: &str) -> Request {
    redis_with(words, &Arguments(Bytes::new(), 0))
}

pub fn redis_with(words: &str, last: &Arguments) -> Request {
    let first = Arguments::new(words.split(' '));
    let head = format!("*{}\r\n", first.1 + last.1);
    Request { parts: vec![head.into(), first.0, last.0.clone()], replies: 1, delay: Duration::ZERO }
}

pub fn pipeline(commands: impl IntoIterator<Item = Request>) -> Request {
    let mut all = Request { parts: Vec::new(), replies: 0, delay: Duration::ZERO };
    for command in commands {
        all.parts.extend(command.parts);
        all.replies += command.replies;
    }
    all
}

impl Request {
    /// Leaves the response unread for longer than the nodes' timeout.
    pub fn read_late(self) -> Self {
        Self { delay: Duration::from_secs(4), ..self }
    }

    pub fn is_http(&self) -> bool {
        self.replies == 0
    }

    pub async fn send(&self, server: &str) -> Outcome {
        let exchange = async {
            let (input, mut output) = TcpStream::connect(server).await?.into_split();
            let input = &mut BufReader::with_capacity(64 << 10, input);
            let write = async {
                for part in &self.parts {
                    _ = output.write_all(part).await;
                }
                std::future::pending().await
            };
            let read = async {
                tokio::time::sleep(self.delay).await;
                match self.replies {
                    0 => read_response(input).await,
                    replies => read_replies(input, replies).await,
                }
            };
            tokio::select! {
                outcome = read => outcome,
                never = write => never,
            }
        };
        exchange.await.unwrap_or_else(|error| Outcome::Invalid(error.to_string()))
    }
}

async fn read_line(input: &mut Input) -> io::Result<String> {
    let mut line = String::new();
    match input.read_line(&mut line).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(line.trim_end().to_string()),
    }
}

async fn skip(input: &mut Input, bytes: u64) -> io::Result<u64> {
    tokio::io::copy_buf(&mut input.take(bytes), &mut tokio::io::sink()).await
}

async fn read_response(input: &mut Input) -> io::Result<Outcome> {
    let line = read_line(input).await?;
    Ok(match line.split(' ').nth(1).unwrap_or_default() {
        "200" | "204" | "300" | "304" | "404" => {
            skip(input, u64::MAX).await.map(|_| Outcome::Succeeded)?
        }
        status if REFUSING_STATUSES.contains(&status) => Outcome::Refused(line),
        _ => Outcome::Invalid(line),
    })
}

/// Stops at the first error, since the node may close the connection after it.
async fn read_replies(input: &mut Input, mut expected: usize) -> io::Result<Outcome> {
    while expected > 0 {
        let line = read_line(input).await?;
        let (kind, rest) = line.split_at_checked(1).unwrap_or_default();
        match (kind, rest.parse::<usize>()) {
            ("-", _) if REFUSING_ERRORS.iter().any(|start| rest.starts_with(start)) => {
                return Ok(Outcome::Refused(line));
            }
            ("*", Ok(count)) => expected += count,
            ("$", Ok(bytes)) => _ = skip(input, bytes as u64 + 2).await?,
            ("+" | ":" | "*" | "$", _) => {}
            _ => return Ok(Outcome::Invalid(line)),
        }
        expected -= 1;
    }
    Ok(Outcome::Succeeded)
}
