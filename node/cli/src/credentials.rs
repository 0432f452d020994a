//! Client credentials: the bearer token, the client certificate and the trusted CAs.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;
use kvasir_certificates::{check_key, pem_text};
use kvasir_client::{Tls, TlsConfigError};

use super::failure::Failure;

const ADMIN_TOKEN_ENV: &str = "KVASIR_ADMIN_TOKEN";
/// Set by the operator's connection Secret. `ADMIN_TOKEN_ENV` and `TOKEN_FILE_ENV` override it.
const USER_TOKEN_ENV: &str = "KVASIR_TOKEN";
const TOKEN_FILE_ENV: &str = "KVASIR_TOKEN_FILE";
/// A longer file is not a token, and was probably meant for another option.
const TOKEN_MAX_BYTES: u64 = 4_096;

/// Authentication and TLS options.
#[derive(Clone, Default, Args)]
pub struct Credentials {
    /// File containing the bearer token, sent only to servers that require one
    /// [env: KVASIR_TOKEN_FILE]
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Bearer token. Visible to other users in the process list, so prefer --token-file
    /// [env: KVASIR_ADMIN_TOKEN, KVASIR_TOKEN]
    #[arg(long, value_name = "TOKEN", conflicts_with = "token_file")]
    pub token: Option<String>,
    /// Use TLS and verify servers against the CA certificates in this file
    #[arg(long, env = "KVASIR_CA", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Client certificate for mutual TLS
    #[arg(long, env = "KVASIR_CERT", value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Private key for --cert [default: read from the --cert file]
    #[arg(id = "key_of_cert", long = "key", env = "KVASIR_KEY", value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Name to verify in server certificates [default: the host being connected to]
    #[arg(long, env = "KVASIR_SERVER_NAME", value_name = "NAME")]
    pub server_name: Option<String>,
}

/// Omits the token, to keep it out of logs and messages.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut out = out.debug_struct("Credentials");
        out.field("token_file", &self.token_file).field("ca", &self.ca).field("cert", &self.cert);
        out.field("server_name", &self.server_name).finish_non_exhaustive()
    }
}

impl Credentials {
    /// Returns the token from the command line or, failing that, from the environment.
    pub fn token(&self) -> Result<Option<String>, Failure> {
        self.resolve_token(|name| std::env::var_os(name).filter(|value| !value.is_empty()))
    }

    /// Loads the TLS settings. Returns `None` if no CA is configured.
    pub fn tls(&self) -> Result<Option<Tls>, Failure> {
        let missing = |option: &str, other: &str| {
            let message = format!("{option} requires {other}");
            Failure::usage(message, format!("add {other} FILE, or omit {option}"))
        };
        if self.cert.is_none() && self.key.is_some() {
            return Err(missing("--key", "--cert"));
        }
        let Some(ca) = &self.ca else {
            return match (&self.cert, &self.server_name) {
                (Some(_), _) => Err(missing("--cert", "--ca")),
                (_, Some(_)) => Err(missing("--server-name", "--ca")),
                (None, None) => Ok(None),
            };
        };
        let authorities = read_pem_option("--ca", ca)?;
        let identity = match &self.cert {
            None => None,
            Some(cert) => Some((
                read_pem_option("--cert", cert)?,
                read_pem_option("--key", self.key.as_ref().unwrap_or(cert))?,
            )),
        };
        let identity = identity.as_ref().map(|(chain, key)| (chain.as_slice(), key.as_slice()));
        let mut tls = Tls::new(&authorities, identity).map_err(|reason| {
            let mut failure = self.tls_failure(&reason);
            let key = identity
                .filter(|_| reason == TlsConfigError::Key)
                .map(|(_, key)| String::from_utf8_lossy(key));
            if let Some(key) = key.filter(|key| key.contains("PRIVATE KEY"))
                && let Err(error) = check_key(&key)
            {
                failure =
                    Failure::usage(format!("{}: {}", failure.message, error.cause), error.remedy);
            }
            failure
        })?;
        if let Some(name) = &self.server_name {
            tls = tls.for_name(name).map_err(|reason| self.tls_failure(&reason))?;
        }
        Ok(Some(tls))
    }

    /// Converts a TLS configuration error to a failure that names the option at fault.
    fn tls_failure(&self, reason: &TlsConfigError) -> Failure {
        let file = |path: &Option<PathBuf>| {
            path.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
        };
        let (option, value, hint) = match reason {
            TlsConfigError::Authorities => {
                ("--ca", file(&self.ca), "use the ca.crt that `kvasir cert` created")
            }
            TlsConfigError::Certificate => {
                ("--cert", file(&self.cert), "use the tls.crt that `kvasir cert client` created")
            }
            TlsConfigError::Key | TlsConfigError::Mismatch => {
                let key = if self.key.is_some() { &self.key } else { &self.cert };
                ("--key", file(key), "use the tls.key that belongs to --cert")
            }
            TlsConfigError::Name => {
                let name = self.server_name.clone().unwrap_or_default();
                ("--server-name", name, "use a name listed by `kvasir cert show HOST:PORT`")
            }
            TlsConfigError::Other(_) => {
                ("--cert", file(&self.cert), "inspect it with `kvasir cert show FILE`")
            }
        };
        Failure::usage(format!("{option} {value}: {reason}"), hint)
    }

    fn resolve_token(
        &self,
        env: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Option<String>, Failure> {
        if let Some(token) = &self.token {
            return validate_token(token, "--token").map(Some);
        }
        if let Some(file) = &self.token_file {
            return read_token_file(file).map(Some);
        }
        if let Some(token) = env(ADMIN_TOKEN_ENV) {
            return validate_token(&token.to_string_lossy(), ADMIN_TOKEN_ENV).map(Some);
        }
        if let Some(file) = env(TOKEN_FILE_ENV) {
            return read_token_file(Path::new(&file)).map(Some);
        }
        env(USER_TOKEN_ENV)
            .map(|token| validate_token(&token.to_string_lossy(), USER_TOKEN_ENV))
            .transpose()
    }
}

pub(crate) fn read_pem(path: &Path) -> std::io::Result<String> {
    pem_text(&std::fs::read(path)?).map_err(std::io::Error::other)
}

/// Reads a PEM file. An error names the command-line `option` that gave the path.
pub(crate) fn read_pem_option(option: &str, path: &Path) -> Result<Vec<u8>, Failure> {
    read_pem(path).map(String::into_bytes).map_err(|error| {
        let message = format!("{option} {} cannot be read: {error}", path.display());
        Failure::usage(message, format!("specify a PEM file: {option} FILE"))
    })
}

fn read_token_file(path: &Path) -> Result<String, Failure> {
    let invalid_file = |reason: &str| {
        Failure::usage(
            format!("the token file {} cannot be used: {reason}", path.display()),
            "specify a file that contains only the token: --token-file FILE",
        )
    };
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(TOKEN_MAX_BYTES + 1).read_to_string(&mut text))
        .map_err(|error| invalid_file(&error.to_string()))?;
    if text.len() as u64 > TOKEN_MAX_BYTES {
        return Err(invalid_file("it is too long"));
    }
    validate_token(&text, "the token").map_err(|failure| invalid_file(&failure.message))
}

/// Checks that a token is valid in an HTTP header. The error message never includes the token.
fn validate_token(text: &str, source: &str) -> Result<String, Failure> {
    let token = text.trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Failure::usage(
            format!("{source} is empty or contains invalid characters"),
            "copy the token again; it consists of printable ASCII characters without spaces",
        ));
    }
    Ok(token.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_sources_follow_precedence_order() {
        let dir = tempfile::tempdir().unwrap();
        let file = |text: &str| {
            let path = dir.path().join(text.trim());
            std::fs::write(&path, text).unwrap();
            path
        };
        let (named, set) = (file("named\n"), file("set"));
        let both = |name: &str| {
            Some(if name == ADMIN_TOKEN_ENV {
                "direct".into()
            } else {
                set.clone().into_os_string()
            })
        };
        let file_only = |name: &str| both(name).filter(|_| name == TOKEN_FILE_ENV);
        let flags = |token: Option<&str>, token_file| {
            let token = token.map(str::to_owned);
            Credentials { token, token_file, ..Credentials::default() }
        };
        let resolve = |flags: Credentials, env: &dyn Fn(&str) -> Option<OsString>| {
            flags.resolve_token(env).unwrap().unwrap_or_default()
        };
        assert_eq!(resolve(flags(Some("t"), None), &both), "t");
        assert_eq!(resolve(flags(None, Some(named)), &both), "named");
        assert_eq!(resolve(flags(None, None), &both), "direct");
        assert_eq!(resolve(flags(None, None), &file_only), "set");
        let user = |name: &str| (name == USER_TOKEN_ENV).then(|| "user".into());
        assert_eq!(resolve(flags(None, None), &user), "user");
        assert_eq!(resolve(flags(None, None), &|name| file_only(name).or(user(name))), "set");
        assert_eq!(resolve(flags(None, None), &|_| None), "");
    }

    #[test]
    fn tls_error_names_the_option_at_fault() {
        use kvasir_certificates::{Authority, CertificateSubject, DAYS};
        let (dir, now) = (tempfile::tempdir().unwrap(), std::time::SystemTime::now());
        let authority = Authority::create(&"demo".parse().unwrap(), now, DAYS).unwrap();
        let user = authority.issue(&CertificateSubject::user("shop").unwrap(), now, DAYS).unwrap();
        let file = |name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text).unwrap();
            Some(dir.path().join(name))
        };
        let ca = file("ca.crt", &authority.pem().certificate);
        let cert = file("tls.crt", &user.certificate);
        let both = file("both.pem", &(user.certificate.clone() + &user.key));
        let key = file("other.key", &authority.pem().key);
        let with = |ca: &Option<PathBuf>, cert: &Option<PathBuf>, key: &Option<PathBuf>| {
            let (ca, cert, key) = (ca.clone(), cert.clone(), key.clone());
            Credentials { ca, cert, key, ..Credentials::default() }.tls()
        };
        assert!(with(&None, &None, &None).unwrap().is_none());
        assert!(with(&ca, &both, &None).unwrap().is_some(), "one file may hold both");
        for (result, expected) in [
            (with(&None, &cert, &None), "--cert requires --ca"),
            (with(&ca, &None, &key), "--key requires --cert"),
            (with(&key, &None, &None), "--ca"),
            (with(&ca, &key, &key), "--cert"),
            (with(&ca, &cert, &None), "--key"),
            (with(&ca, &cert, &key), "belongs to another certificate"),
            (with(&Some("/none".into()), &None, &None), "--ca /none cannot be read"),
        ] {
            let failure = result.err().expect(expected);
            assert!(failure.message.contains(expected), "{expected}: {failure}");
        }
    }

    #[test]
    fn token_file_error_never_reveals_its_contents() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let load_token = || {
            let token_file = Some(path.clone());
            Credentials { token_file, ..Credentials::default() }.token()
        };
        assert!(load_token().unwrap_err().message.contains("No such file"));
        for text in ["", " \n", "two words", "secret\u{1b}", &"a".repeat(5_000)] {
            std::fs::write(&path, text).unwrap();
            let failure = load_token().unwrap_err();
            assert!(failure.message.contains("cannot be used"), "{failure}");
            assert!(!failure.message.contains("secret"), "{failure}");
        }
    }
}
