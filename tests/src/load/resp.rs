//! A small Redis client over any byte stream: one kept connection per server, one exchange at a time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Result};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_client::Broken;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::{Instant, timeout_at};

use super::http::{Dial, Local, Stream};

type Connection = BufReader<Box<dyn Stream>>;

/// An answer in RESP2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A short word, as `OK`.
    Word(String),
    /// A code in capitals, and what went wrong.
    Error(String),
    Number(i64),
    Bytes(Bytes),
    Nothing,
    List(Vec<Reply>),
}

/// One client with a kept connection to each server.
pub struct RedisClient {
    dial: Rc<dyn Dial>,
    timeout: Duration,
    kept: RefCell<BTreeMap<String, Connection>>,
}

impl RedisClient {
    /// A client that waits at most `timeout` for the answers of one exchange.
    pub fn new(dial: Rc<dyn Dial>, timeout: Duration) -> Self {
        Self { dial, timeout, kept: RefCell::default() }
    }

    /// Sends commands together and reads an answer for each.
    ///
    /// # Errors
    /// [`Broken`], which says whether anything was sent.
    pub async fn ask(
        &self,
        server: &str,
        commands: &[Vec<Bytes>],
    ) -> std::result::Result<Vec<Reply>, Broken> {
        let until = Instant::now() + self.timeout;
        let kept = self.kept.borrow_mut().remove(server);
        let mut connection = match kept {
            Some(connection) => connection,
            None => match timeout_at(until, self.dial.dial(server)).await {
                Ok(Ok(stream)) => BufReader::new(stream),
                Ok(Err(error)) => return Err(Broken::NotSent(error.to_string())),
                Err(_) => return Err(Broken::NotSent("no connection in time".to_string())),
            },
        };
        match timeout_at(until, exchange(&mut connection, commands)).await {
            Ok(Ok(replies)) => {
                self.kept.borrow_mut().insert(server.to_string(), connection);
                Ok(replies)
            }
            Ok(Err(error)) => Err(Broken::Sent(error.to_string())),
            Err(_) => Err(Broken::Sent("not all answers came in time".to_string())),
        }
    }

    /// The next message on a subscribed connection. None, and the connection is closed, if none comes in time.
    pub async fn next_push(&self, server: &str) -> Option<Reply> {
        let mut connection = self.kept.borrow_mut().remove(server)?;
        let push =
            timeout_at(Instant::now() + self.timeout, reply(&mut connection)).await.ok()?.ok()?;
        self.kept.borrow_mut().insert(server.to_string(), connection);
        Some(push)
    }
}

async fn exchange(connection: &mut Connection, commands: &[Vec<Bytes>]) -> Result<Vec<Reply>> {
    let mut sent = Vec::new();
    for words in commands {
        sent.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            sent.extend(format!("${}\r\n", word.len()).bytes());
            sent.extend(word.iter().chain(b"\r\n"));
        }
    }
    connection.write_all(&sent).await?;
    connection.flush().await?;
    let mut replies = Vec::new();
    for _ in commands {
        replies.push(reply(connection).await?);
    }
    Ok(replies)
}

fn reply(connection: &mut Connection) -> Local<'_, Result<Reply>> {
    Box::pin(async move {
        let mut line = String::new();
        connection.read_line(&mut line).await?;
        let wrong = || Error::new(ErrorKind::InvalidData, format!("not an answer: {line:?}"));
        let Some(rest) = line.get(1..).and_then(|rest| rest.strip_suffix("\r\n")) else {
            return Err(if line.is_empty() { ErrorKind::UnexpectedEof.into() } else { wrong() });
        };
        let count = || rest.parse::<usize>().map_err(|_| wrong());
        Ok(match line.as_bytes()[0] {
            b'+' => Reply::Word(rest.to_string()),
            b'-' => Reply::Error(rest.to_string()),
            b':' => Reply::Number(rest.parse().map_err(|_| wrong())?),
            b'$' | b'*' if rest == "-1" => Reply::Nothing,
            b'$' => {
                let mut bytes = vec![0; count()? + 2];
                connection.read_exact(&mut bytes).await?;
                bytes.truncate(bytes.len() - 2);
                Reply::Bytes(bytes.into())
            }
            b'*' => {
                let mut list = Vec::new();
                for _ in 0..count()? {
                    list.push(reply(connection).await?);
                }
                Reply::List(list)
            }
            _ => return Err(wrong()),
        })
    })
}
