//! How a [`Client`](crate::Client) reaches the cluster.

use std::path::PathBuf;
use std::{env, fmt, fs};

use crate::{Error, Result, ServerAddress, Tls};

const CLIENT_PORT: u16 = 8098;

#[derive(Clone, Default)]
pub struct Config {
    /// The URLs of one or more nodes, separated by commas.
    pub urls: String,
    /// Without it, `https` servers must have certificates from the CAs that browsers trust.
    pub tls: Option<Tls>,
    pub token: Option<Token>,
}

/// A bearer token.
#[derive(Clone)]
pub enum Token {
    Fixed(String),
    /// Read before each request, so that the token can rotate.
    File(PathBuf),
}

impl Config {
    pub fn new(urls: impl Into<String>) -> Self {
        Self { urls: urls.into(), ..Self::default() }
    }

    /// Reads the variables of the operator's connection Secret: `KVASIR_URL`, `KVASIR_CA`,
    /// `KVASIR_CERT`, `KVASIR_KEY`, and `KVASIR_TOKEN_FILE` or `KVASIR_TOKEN`.
    pub fn from_env() -> Result<Self> {
        let urls = variable("KVASIR_URL").ok_or_else(|| {
            Error::other("KVASIR_URL is not set: set it to the nodes' URLs, separated by commas")
        })?;
        let [ca, cert, key] = ["KVASIR_CA", "KVASIR_CERT", "KVASIR_KEY"]
            .map(|name| variable(name).map(PathBuf::from));
        if key.is_some() && cert.is_none() {
            return Err(Error::other("KVASIR_KEY needs its certificate in KVASIR_CERT"));
        }
        let identity = cert.as_deref().map(|cert| (cert, key.as_deref().unwrap_or(cert)));
        let tls =
            (ca.is_some() || cert.is_some()).then(|| Tls::from_files(ca.as_deref(), identity));
        let tls = tls.transpose().map_err(|error| {
            Error::other(format!(
                "KVASIR_CA, KVASIR_CERT or KVASIR_KEY is invalid: {error}; each must name a PEM \
                 file in UTF-8, not in UTF-16 or DER"
            ))
        })?;
        let token_file = variable("KVASIR_TOKEN_FILE").map(|path| Token::File(path.into()));
        let token = token_file.or_else(|| variable("KVASIR_TOKEN").map(Token::Fixed));
        Ok(Self { urls, tls, token })
    }

    pub(crate) fn servers(&self) -> Result<Vec<ServerAddress>> {
        let urls = self.urls.split(',').map(str::trim).filter(|url| !url.is_empty());
        let parse = |url| ServerAddress::parse(url, CLIENT_PORT, self.tls.is_some());
        // The URL is not quoted, since it may have a password.
        let reason = match urls.map(parse).collect::<Result<Vec<_>, _>>() {
            Ok(servers) if !servers.is_empty() => return Ok(servers),
            Ok(_) => "there is none".to_owned(),
            Err(reason) => reason,
        };
        Err(Error::other(format!("expected URLs such as https://node1:8098: {reason}")))
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

impl Token {
    /// Returns the `Authorization` header, unless the token is empty.
    pub(crate) fn header(&self) -> Result<Option<String>> {
        let text = match self {
            Self::Fixed(token) => token.clone(),
            // The file is tiny and cached, so a blocking read costs less than a thread switch.
            Self::File(path) => fs::read_to_string(path).map_err(|error| {
                Error::other(format!("the token file {} cannot be read: {error}", path.display()))
            })?,
        };
        let token = text.trim_start_matches('\u{feff}').trim();
        if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Error::other("the token must be one word of printable ASCII"));
        }
        Ok((!token.is_empty()).then(|| format!("Bearer {token}")))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(_) => out.write_str("Fixed(..)"),
            Self::File(path) => out.debug_tuple("File").field(path).finish(),
        }
    }
}
