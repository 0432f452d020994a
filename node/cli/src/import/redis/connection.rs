//! The connection to a Redis source. It reconnects after errors, but only to the same server
//! process, because a `SCAN` cursor is not valid for any other.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

use kvasir_client::{Dial, Stream, TlsHandshakeError, Wire};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::time::{Instant, timeout};

use super::address::{PASSWORD_ENV, RedisAddress};
use super::resp::{self, Pipeline, Reply, ReplyLimits};
use crate::failure::{Exit, Failure};

/// Limits for replies that contain no user data.
pub const SMALL_REPLY_LIMITS: ReplyLimits = ReplyLimits::uniform(1 << 20);
/// Timeout for connecting and logging in.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Error codes that are worth retrying.
const TRANSIENT_CODES: [&str; 5] = ["LOADING", "BUSY", "MASTERDOWN", "TRYAGAIN", "CLUSTERDOWN"];
pub const GRANT_ADVICE: &str = "allow the source's user `~* +@read +info +select +config|get`";
/// The advice when the saved cursor has become invalid.
pub const RESTART_ADVICE: &str = "start over with --restart --overwrite";

#[derive(Debug, Default)]
pub struct ServerInfo(BTreeMap<String, String>);

impl ServerInfo {
    pub fn parse(text: &str) -> Self {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Identifies the server process. Each process orders its keys differently, so a cursor is
    /// valid only for the one that returned it.
    pub fn run_id(&self) -> Option<&str> {
        self.get("run_id")
    }

    /// Whether the server has this mode, such as `cluster` or `sentinel`.
    pub fn has_mode(&self, mode: &str) -> bool {
        self.get("redis_mode").or(self.get("server_mode")) == Some(mode)
            || mode == "cluster" && self.get("cluster_enabled") == Some("1")
    }

    /// The number of keys of each database that has any.
    pub fn databases(&self) -> BTreeMap<u32, u64> {
        let parse_entry = |(name, value): (&String, &String)| {
            let keys = value.strip_prefix("keys=")?.split(',').next()?;
            Some((name.strip_prefix("db")?.parse().ok()?, keys.parse().ok()?))
        };
        self.0.iter().filter_map(parse_entry).collect()
    }
}

enum AttemptError {
    Transient(String),
    Fatal(Failure),
}

pub struct Connection {
    pub address: RedisAddress,
    /// The `INFO` reply from the first login.
    pub info: ServerInfo,
    wire: Wire,
    timeout: Duration,
    stream: Option<BufReader<Stream>>,
}

impl Connection {
    /// Connects and logs in without retrying, so that a wrong address fails fast.
    pub async fn open(
        address: RedisAddress,
        wire: Wire,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let mut connection =
            Self { address, info: ServerInfo::default(), wire, timeout, stream: None };
        match connection.log_in().await {
            Ok(info) => Ok(Self { info, ..connection }),
            Err(AttemptError::Fatal(failure)) => Err(failure),
            Err(AttemptError::Transient(reason)) => Err(connection.unavailable(
                &reason,
                "check that it is running at this address, and whether it needs redis:// or rediss://",
            )),
        }
    }

    fn unavailable(&self, reason: &str, hint: &str) -> Failure {
        Failure::new(Exit::Unavailable, format!("{} is unavailable: {reason}", self.address), hint)
    }

    pub fn failure(&self, message: &str, hint: &str) -> Failure {
        Failure::error(format!("{} {message}", self.address), hint)
    }

    /// Runs a pipeline of idempotent commands with retries, and returns a reply for each.
    pub async fn execute(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, Failure> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let reason = match self.attempt(pipeline).await {
                Ok(replies) => return Ok(replies),
                Err(AttemptError::Fatal(failure)) => return Err(failure),
                Err(AttemptError::Transient(reason)) => reason,
            };
            self.stream = None;
            if Instant::now() + RETRY_DELAY >= deadline {
                let hint = "when it is back, run the same command again to resume";
                return Err(self.unavailable(&reason, hint));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn attempt(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, AttemptError> {
        if self.stream.is_none() {
            let info = self.log_in().await?;
            if info.run_id().is_none() || info.run_id() != self.info.run_id() {
                let message =
                    "was restarted or replaced, which invalidates the position in its keys";
                return Err(AttemptError::Fatal(self.failure(message, RESTART_ADVICE)));
            }
        }
        self.exchange(pipeline).await
    }

    async fn exchange(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, AttemptError> {
        let limit = self.timeout;
        let Some(stream) = &mut self.stream else {
            return Err(AttemptError::Transient("it is not connected".into()));
        };
        let exchange = async {
            stream.write_all(&pipeline.bytes).await?;
            stream.flush().await?;
            let mut replies = Vec::with_capacity(pipeline.limits.len());
            for limits in &pipeline.limits {
                let reply = resp::read(stream, *limits).await?;
                // Stop at a transient error, after which the server may close the connection.
                if let Reply::Error(reason) = &reply
                    && (TRANSIENT_CODES.contains(&error_code(reason))
                        || reason.starts_with("ERR max number"))
                {
                    return Err(std::io::Error::other(reason.clone()));
                }
                replies.push(reply);
            }
            Ok(replies)
        };
        let replies = timeout(limit, exchange).await.map_err(|_| timed_out(limit))?;
        replies.map_err(|error| self.classify_error(&error))
    }

    fn classify_error(&self, error: &std::io::Error) -> AttemptError {
        let Some(tls_error) = TlsHandshakeError::of(error) else {
            if error.kind() != ErrorKind::InvalidData {
                return AttemptError::Transient(error.to_string());
            }
            let message = format!("cannot be used: {error}");
            return AttemptError::Fatal(self.failure(&message, "check the host and the port"));
        };
        let hint = match tls_error {
            // A connection dropped mid-handshake also looks like a server without TLS, so retry.
            TlsHandshakeError::PlainOnly => return AttemptError::Transient(tls_error.to_string()),
            TlsHandshakeError::UnknownCa => "pass the CA of its certificate with --source-ca FILE",
            TlsHandshakeError::TlsOnly => "use rediss://",
            TlsHandshakeError::WrongName { .. } => "connect using a name in the certificate",
            TlsHandshakeError::CertificateWanted | TlsHandshakeError::CertificateRefused(_) => {
                "present a certificate that it trusts with --source-cert FILE --source-key FILE"
            }
            _ => "check its certificate and the clocks of both machines",
        };
        AttemptError::Fatal(self.failure(&format!("cannot be used: {tls_error}"), hint))
    }

    async fn command(&mut self, args: &[&[u8]]) -> Result<Reply, AttemptError> {
        let mut pipeline = Pipeline::default();
        pipeline.push(args, SMALL_REPLY_LIMITS);
        Ok(self.exchange(&pipeline).await?.pop().unwrap_or(Reply::Nil))
    }

    async fn log_in(&mut self) -> Result<ServerInfo, AttemptError> {
        let limit = self.timeout.min(CONNECT_TIMEOUT);
        timeout(limit, self.handshake()).await.map_err(|_| timed_out(limit))?
    }

    async fn handshake(&mut self) -> Result<ServerInfo, AttemptError> {
        let stream = self.wire.dial(&self.address.authority()).await;
        let stream = stream.map_err(|error| self.classify_error(&error))?;
        self.stream = Some(BufReader::with_capacity(64 * 1024, stream));
        self.authenticate().await?;
        let info = match self.command(&[b"INFO"]).await? {
            Reply::Text(text) => ServerInfo::parse(&String::from_utf8_lossy(&text)),
            other => return Err(AttemptError::Fatal(self.command_failure("INFO", &other))),
        };
        if self.address.database != 0 {
            let number = self.address.database.to_string();
            let reply = self.command(&[b"SELECT", number.as_bytes()]).await?;
            if matches!(reply, Reply::Error(_)) {
                return Err(AttemptError::Fatal(self.command_failure("SELECT", &reply)));
            }
        }
        if info.has_mode("cluster") && info.get("role") != Some("master") {
            let reply = self.command(&[b"READONLY"]).await?;
            if matches!(reply, Reply::Error(_)) {
                return Err(AttemptError::Fatal(self.command_failure("READONLY", &reply)));
            }
        }
        Ok(info)
    }

    async fn authenticate(&mut self) -> Result<(), AttemptError> {
        let RedisAddress { user, password, .. } = self.address.clone();
        let reply = match (&user, &password) {
            (None, None) => return Ok(()),
            (None, Some(password)) => self.command(&[b"AUTH", password]).await?,
            (Some(user), _) => {
                self.command(&[b"AUTH", user, password.as_deref().unwrap_or_default()]).await?
            }
        };
        let Reply::Error(reason) = reply else { return Ok(()) };
        // Omit the server's message, because an `unknown command` error would quote the password.
        let (message, hint) = match error_code(&reason) {
            "DENIED" => {
                ("is in protected mode", "give it a password, or import on its machine".into())
            }
            _ if reason.contains("without any password")
                || reason.contains("no password is set") =>
            {
                (
                    "has no password, but one was given",
                    format!("remove it from the URL and {PASSWORD_ENV}"),
                )
            }
            _ => (
                "rejected the user name or password",
                format!("check them; percent-encode a % in the URL as %25, or set {PASSWORD_ENV}"),
            ),
        };
        Err(AttemptError::Fatal(self.failure(message, &hint)))
    }

    /// Returns the failure for an unexpected reply to a required command.
    pub fn command_failure(&self, command: &str, reply: &Reply) -> Failure {
        let Reply::Error(reason) = reply else {
            let message = format!("sent an unexpected reply to {command}");
            return self.failure(&message, "check that it is a Redis or Valkey server");
        };
        let hint = match error_code(reason) {
            "NOAUTH" => {
                let hint = format!("set {PASSWORD_ENV}, or write redis://USER:PASSWORD@HOST");
                return self.failure("requires a password", &hint);
            }
            "NOPERM" if command == "READONLY" => "allow the source's user `+readonly`",
            "NOPERM" => GRANT_ADVICE,
            _ if command == "SELECT" => "check the database number at the end of the URL",
            _ => "connect to the Redis server itself, with this command enabled",
        };
        self.failure(&format!("refused {command}: {reason}"), hint)
    }
}

fn timed_out(limit: Duration) -> AttemptError {
    AttemptError::Transient(format!("it did not answer within {limit:?}"))
}

/// Returns the first word of a Redis error.
pub fn error_code(error: &str) -> &str {
    error.split(' ').next().unwrap_or_default()
}
