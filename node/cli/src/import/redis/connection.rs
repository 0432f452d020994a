//! The connection to the source: login, what kind of server it is, and reconnecting to the same process.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

use kvasir_client::{Dial, Distrust, Stream, Wire};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::time::{Instant, timeout};

use super::address::{Address, PASSWORD};
use super::resp::{self, Limits, Pipeline, Reply};
use crate::failure::{Exit, Failure};

/// For replies that hold no data.
pub const SMALL: Limits = Limits::of(1 << 20);
/// Longest wait for a connection and its login.
const CONNECT: Duration = Duration::from_secs(10);
/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(250);
/// Errors of a server that may answer in a moment.
const TRANSIENT: [&str; 5] = ["LOADING", "BUSY", "MASTERDOWN", "TRYAGAIN", "CLUSTERDOWN"];
/// The way out where permissions are missing.
pub const GRANT: &str = "allow the source's user `~* +@read +info +select`";
/// The way out where a cursor is of no use any more.
pub const START_OVER: &str = "start over with --restart --overwrite";

/// The fields of `INFO`.
#[derive(Debug, Default)]
pub struct Info(BTreeMap<String, String>);

impl Info {
    fn parse(text: &str) -> Self {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Identifies the process. Each orders its keys differently, so a cursor means nothing to another.
    pub fn run_id(&self) -> Option<&str> {
        self.get("run_id")
    }

    /// Whether the server has this mode, such as `cluster` or `sentinel`.
    pub fn is(&self, mode: &str) -> bool {
        self.get("redis_mode").or(self.get("server_mode")) == Some(mode)
            || mode == "cluster" && self.get("cluster_enabled") == Some("1")
    }

    /// The number of keys of each database that has any.
    pub fn databases(&self) -> BTreeMap<u32, u64> {
        let one = |(name, value): (&String, &String)| {
            let keys = value.strip_prefix("keys=")?.split(',').next()?;
            Some((name.strip_prefix("db")?.parse().ok()?, keys.parse().ok()?))
        };
        self.0.iter().filter_map(one).collect()
    }
}

/// Why an attempt failed.
enum Trouble {
    /// Another may succeed.
    Transient(String),
    Final(Failure),
}

pub struct Connection {
    pub address: Address,
    /// What the server said at the first login.
    pub info: Info,
    wire: Wire,
    timeout: Duration,
    stream: Option<BufReader<Stream>>,
}

impl Connection {
    /// Connects and logs in, in one attempt: a wrong address should not take a minute to show.
    pub async fn open(address: Address, wire: Wire, timeout: Duration) -> Result<Self, Failure> {
        let mut connection = Self { address, info: Info::default(), wire, timeout, stream: None };
        match connection.log_in().await {
            Ok(info) => Ok(Self { info, ..connection }),
            Err(Trouble::Final(failure)) => Err(failure),
            Err(Trouble::Transient(why)) => Err(connection.unavailable(
                &why,
                "check that it is running at this address, and whether it needs redis:// or rediss://",
            )),
        }
    }

    fn unavailable(&self, why: &str, next: &str) -> Failure {
        Failure::new(Exit::Unavailable, format!("{} is unavailable: {why}", self.address), next)
    }

    /// A failure that is the source's.
    pub fn failure(&self, what: &str, next: &str) -> Failure {
        Failure::error(format!("{} {what}", self.address), next)
    }

    /// Runs commands, which must be safe to repeat, and returns a reply for each.
    pub async fn ask(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, Failure> {
        let until = Instant::now() + self.timeout;
        loop {
            let why = match self.attempt(pipeline).await {
                Ok(replies) => return Ok(replies),
                Err(Trouble::Final(failure)) => return Err(failure),
                Err(Trouble::Transient(why)) => why,
            };
            self.stream = None;
            if Instant::now() + PAUSE >= until {
                let next = "when it is back, run the same command again to resume";
                return Err(self.unavailable(&why, next));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn attempt(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, Trouble> {
        if self.stream.is_none() {
            let info = self.log_in().await?;
            if info.run_id().is_none() || info.run_id() != self.info.run_id() {
                let what = "was restarted or replaced, which invalidates the position in its keys";
                return Err(Trouble::Final(self.failure(what, START_OVER)));
            }
        }
        self.exchange(pipeline).await
    }

    async fn exchange(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>, Trouble> {
        let patience = self.timeout;
        let Some(stream) = &mut self.stream else {
            return Err(Trouble::Transient("it is not connected".into()));
        };
        let exchange = async {
            stream.write_all(&pipeline.bytes).await?;
            stream.flush().await?;
            let mut replies = Vec::with_capacity(pipeline.limits.len());
            for limits in &pipeline.limits {
                let reply = resp::read(stream, *limits).await?;
                // A server that refuses the connection says why and closes it.
                if let Reply::Error(why) = &reply
                    && (TRANSIENT.contains(&code(why)) || why.starts_with("ERR max number"))
                {
                    return Err(std::io::Error::other(why.clone()));
                }
                replies.push(reply);
            }
            Ok(replies)
        };
        let replies = timeout(patience, exchange).await.map_err(|_| silent(patience))?;
        replies.map_err(|error| self.broken(&error))
    }

    fn broken(&self, error: &std::io::Error) -> Trouble {
        let Some(distrust) = Distrust::of(error) else {
            if error.kind() != ErrorKind::InvalidData {
                return Trouble::Transient(error.to_string());
            }
            let what = format!("cannot be used: {error}");
            return Trouble::Final(self.failure(&what, "check the host and the port"));
        };
        let next = match distrust {
            // This is also how a connection looks that was closed during the handshake.
            Distrust::PlainOnly => return Trouble::Transient(distrust.to_string()),
            Distrust::UnknownCa => "pass the CA of its certificate with --source-ca FILE",
            Distrust::TlsOnly => "use rediss://",
            Distrust::WrongName { .. } => "connect using a name in the certificate",
            Distrust::CertificateWanted | Distrust::CertificateRefused(_) => {
                "present a certificate that it trusts with --source-cert FILE --source-key FILE"
            }
            _ => "check its certificate and the clocks of both machines",
        };
        Trouble::Final(self.failure(&format!("cannot be used: {distrust}"), next))
    }

    async fn command(&mut self, words: &[&[u8]]) -> Result<Reply, Trouble> {
        let mut pipeline = Pipeline::default();
        pipeline.push(words, SMALL);
        Ok(self.exchange(&pipeline).await?.pop().unwrap_or(Reply::Nil))
    }

    async fn log_in(&mut self) -> Result<Info, Trouble> {
        let patience = self.timeout.min(CONNECT);
        timeout(patience, self.handshake()).await.map_err(|_| silent(patience))?
    }

    async fn handshake(&mut self) -> Result<Info, Trouble> {
        let stream = self.wire.dial(&self.address.authority()).await;
        let stream = stream.map_err(|error| self.broken(&error))?;
        self.stream = Some(BufReader::with_capacity(64 * 1024, stream));
        self.authenticate().await?;
        let info = match self.command(&[b"INFO"]).await? {
            Reply::Text(text) => Info::parse(&String::from_utf8_lossy(&text)),
            other => return Err(Trouble::Final(self.refused("INFO", &other))),
        };
        if self.address.database != 0 {
            let number = self.address.database.to_string();
            let reply = self.command(&[b"SELECT", number.as_bytes()]).await?;
            if matches!(reply, Reply::Error(_)) {
                return Err(Trouble::Final(self.refused("SELECT", &reply)));
            }
        }
        if info.is("cluster") && info.get("role") != Some("master") {
            let reply = self.command(&[b"READONLY"]).await?;
            if matches!(reply, Reply::Error(_)) {
                return Err(Trouble::Final(self.refused("READONLY", &reply)));
            }
        }
        Ok(info)
    }

    async fn authenticate(&mut self) -> Result<(), Trouble> {
        let Address { user, password, .. } = self.address.clone();
        let reply = match (&user, &password) {
            (None, None) => return Ok(()),
            (None, Some(password)) => self.command(&[b"AUTH", password]).await?,
            (Some(user), _) => {
                self.command(&[b"AUTH", user, password.as_deref().unwrap_or_default()]).await?
            }
        };
        let Reply::Error(why) = reply else { return Ok(()) };
        // The server's own words are left out: `unknown command` quotes the arguments.
        let (what, next) = match code(&why) {
            "DENIED" => {
                ("is in protected mode", "give it a password, or import on its machine".into())
            }
            _ if why.contains("without any password") || why.contains("no password is set") => (
                "has no password, but one was given",
                format!("remove it from the URL and {PASSWORD}"),
            ),
            _ => (
                "rejected the user name or password",
                format!("check them; percent-encode a % in the URL as %25, or set {PASSWORD}"),
            ),
        };
        Err(Trouble::Final(self.failure(what, &next)))
    }

    /// The failure for an unexpected reply to a command that the import cannot do without.
    pub fn refused(&self, command: &str, reply: &Reply) -> Failure {
        let Reply::Error(why) = reply else {
            let what = format!("sent an unexpected reply to {command}");
            return self.failure(&what, "check that it is a Redis or Valkey server");
        };
        let next = match code(why) {
            "NOAUTH" => {
                let next = format!("set {PASSWORD}, or write redis://USER:PASSWORD@HOST");
                return self.failure("requires a password", &next);
            }
            "NOPERM" if command == "READONLY" => "allow the source's user `+readonly`",
            "NOPERM" => GRANT,
            _ if command == "SELECT" => "check the database number at the end of the URL",
            _ => "connect to the Redis server itself, with this command enabled",
        };
        self.failure(&format!("refused {command}: {why}"), next)
    }
}

fn silent(patience: Duration) -> Trouble {
    Trouble::Transient(format!("it did not answer within {patience:?}"))
}

/// The first word of an error.
pub fn code(error: &str) -> &str {
    error.split(' ').next().unwrap_or_default()
}
