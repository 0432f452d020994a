//! A small Redis client over any byte stream, with one persistent connection per server and one
//! exchange at a time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Result};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use kvasir_client::SendError;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::{Instant, timeout_at};

use super::http::{Dial, LocalFuture, Stream};

type Connection = BufReader<Box<dyn Stream>>;

/// A RESP2 reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A simple string, such as `OK`.
    Simple(String),
    /// An upper-case error code, followed by a message.
    Error(String),
    Number(i64),
    Bytes(Bytes),
    Null,
    Array(Vec<Reply>),
}

impl Reply {
    /// Returns the last reply, or the `LOADING` error that has aborted its transaction.
    pub fn last_of(mut replies: Vec<Self>) -> Option<Self> {
        let is = |reply: &Self, code| matches!(reply, Self::Error(text) if text.starts_with(code));
        let last = replies.pop()?;
        let cause = replies.into_iter().find(|reply| is(reply, "LOADING"));
        Some(cause.filter(|_| is(&last, "EXECABORT")).unwrap_or(last))
    }
}

pub struct RedisClient {
    dial: Rc<dyn Dial>,
    timeout: Duration,
    connections: RefCell<BTreeMap<String, Connection>>,
}

impl RedisClient {
    /// Creates a client that waits at most `timeout` for the replies of one exchange.
    pub fn new(dial: Rc<dyn Dial>, timeout: Duration) -> Self {
        Self { dial, timeout, connections: RefCell::default() }
    }

    /// Like the pools of real clients, first discards a connection that the node has closed.
    pub fn is_connected(&self, server: &str) -> bool {
        let is_closed = |idle: &mut Connection| {
            idle.fill_buf().now_or_never().is_some_and(|read| read.is_ok_and(<[u8]>::is_empty))
        };
        let mut connections = self.connections.borrow_mut();
        if connections.get_mut(server).is_some_and(is_closed) {
            connections.remove(server);
        }
        connections.contains_key(server)
    }

    /// Pipelines the commands and reads a reply for each. The error shows whether anything was
    /// sent.
    pub async fn send(
        &self,
        server: &str,
        commands: &[Vec<Bytes>],
    ) -> std::result::Result<Vec<Reply>, SendError> {
        let deadline = Instant::now() + self.timeout;
        self.is_connected(server);
        let existing = self.connections.borrow_mut().remove(server);
        let mut connection = match existing {
            Some(connection) => connection,
            None => match timeout_at(deadline, self.dial.dial(server)).await {
                Ok(Ok(stream)) => BufReader::new(stream),
                Ok(Err(error)) => return Err(SendError::NotSent(error.to_string())),
                Err(_) => return Err(SendError::NotSent("no connection in time".to_string())),
            },
        };
        match timeout_at(deadline, exchange(&mut connection, commands)).await {
            Ok(Ok(replies)) => {
                self.connections.borrow_mut().insert(server.to_string(), connection);
                Ok(replies)
            }
            Ok(Err(error)) => Err(SendError::Sent(error.to_string())),
            Err(_) => Err(SendError::Sent("not all answers came in time".to_string())),
        }
    }

    /// Returns the next message on a subscribed connection. On timeout, closes the connection and
    /// returns `None`.
    pub async fn next_push(&self, server: &str) -> Option<Reply> {
        let mut connection = self.connections.borrow_mut().remove(server)?;
        let push = timeout_at(Instant::now() + self.timeout, read_reply(&mut connection))
            .await
            .ok()?
            .ok()?;
        self.connections.borrow_mut().insert(server.to_string(), connection);
        Some(push)
    }
}

async fn exchange(connection: &mut Connection, commands: &[Vec<Bytes>]) -> Result<Vec<Reply>> {
    let mut sent = Vec::new();
    for args in commands {
        sent.extend(format!("*{}\r\n", args.len()).bytes());
        for arg in args {
            sent.extend(format!("${}\r\n", arg.len()).bytes());
            sent.extend(arg.iter().chain(b"\r\n"));
        }
    }
    connection.write_all(&sent).await?;
    connection.flush().await?;
    let mut replies = Vec::new();
    for _ in commands {
        replies.push(read_reply(connection).await?);
    }
    Ok(replies)
}

fn read_reply(connection: &mut Connection) -> LocalFuture<'_, Result<Reply>> {
    Box::pin(async move {
        let mut line = String::new();
        connection.read_line(&mut line).await?;
        let invalid = || Error::new(ErrorKind::InvalidData, format!("not an answer: {line:?}"));
        let Some(rest) = line.get(1..).and_then(|rest| rest.strip_suffix("\r\n")) else {
            return Err(if line.is_empty() { ErrorKind::UnexpectedEof.into() } else { invalid() });
        };
        let count = || rest.parse::<usize>().map_err(|_| invalid());
        Ok(match line.as_bytes()[0] {
            b'+' => Reply::Simple(rest.to_string()),
            b'-' => Reply::Error(rest.to_string()),
            b':' => Reply::Number(rest.parse().map_err(|_| invalid())?),
            b'$' | b'*' if rest == "-1" => Reply::Null,
            b'$' => {
                let mut bytes = vec![0; count()? + 2];
                connection.read_exact(&mut bytes).await?;
                bytes.truncate(bytes.len() - 2);
                Reply::Bytes(bytes.into())
            }
            b'*' => {
                let mut list = Vec::new();
                for _ in 0..count()? {
                    list.push(read_reply(connection).await?);
                }
                Reply::Array(list)
            }
            _ => return Err(invalid()),
        })
    })
}
