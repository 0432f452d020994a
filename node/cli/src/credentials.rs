//! How the two sides prove who they are: a token or a certificate of the caller, and whom the caller trusts.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;
use kvasir_certificates::{check_key, pem_text};
use kvasir_client::{Tls, Unusable};

use super::failure::Failure;

/// Holds the token itself.
const TOKEN: &str = "KVASIR_ADMIN_TOKEN";
/// The same in the operator's connection Secret. The other two take precedence.
const USER_TOKEN: &str = "KVASIR_TOKEN";
/// Names the file that holds it.
const TOKEN_FILE: &str = "KVASIR_TOKEN_FILE";
/// A longer file holds no token, but something that was meant for another option.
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

/// The token stays out of logs and messages.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut out = out.debug_struct("Credentials");
        out.field("token_file", &self.token_file).field("ca", &self.ca).field("cert", &self.cert);
        out.field("server_name", &self.server_name).finish_non_exhaustive()
    }
}

impl Credentials {
    /// The token, if there is one: what the command line says, else what the environment says.
    ///
    /// # Errors
    /// The file that is named holds none.
    pub fn token(&self) -> Result<Option<String>, Failure> {
        self.chosen(|name| std::env::var_os(name).filter(|value| !value.is_empty()))
    }

    /// Whom to trust and what to show over TLS; none where no CA is named.
    ///
    /// # Errors
    /// A file that is named cannot be used.
    pub fn tls(&self) -> Result<Option<Tls>, Failure> {
        let missing = |named: &str, other: &str| {
            let message = format!("{named} requires {other}");
            Failure::usage(message, format!("add {other} FILE, or omit {named}"))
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
        let authorities = pem("--ca", ca)?;
        let own = match &self.cert {
            None => None,
            Some(cert) => {
                Some((pem("--cert", cert)?, pem("--key", self.key.as_ref().unwrap_or(cert))?))
            }
        };
        let own = own.as_ref().map(|(chain, key)| (chain.as_slice(), key.as_slice()));
        let mut tls = Tls::new(&authorities, own).map_err(|why| {
            let mut failure = self.unusable(&why);
            let key =
                own.filter(|_| why == Unusable::Key).map(|(_, key)| String::from_utf8_lossy(key));
            if let Some(key) = key.filter(|key| key.contains("PRIVATE KEY"))
                && let Err(refusal) = check_key(&key)
            {
                failure = Failure::usage(
                    format!("{}: {}", failure.message, refusal.cause),
                    refusal.remedy,
                );
            }
            failure
        })?;
        if let Some(name) = &self.server_name {
            tls = tls.for_name(name).map_err(|why| self.unusable(&why))?;
        }
        Ok(Some(tls))
    }

    /// Names the option that is at fault.
    fn unusable(&self, why: &Unusable) -> Failure {
        let file = |path: &Option<PathBuf>| {
            path.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
        };
        let (option, value, next) = match why {
            Unusable::Authorities => {
                ("--ca", file(&self.ca), "use the ca.crt that `kvasir cert` created")
            }
            Unusable::Certificate => {
                ("--cert", file(&self.cert), "use the tls.crt that `kvasir cert client` created")
            }
            Unusable::Key | Unusable::Mismatch => {
                let key = if self.key.is_some() { &self.key } else { &self.cert };
                ("--key", file(key), "use the tls.key that belongs to --cert")
            }
            Unusable::Name => {
                let name = self.server_name.clone().unwrap_or_default();
                ("--server-name", name, "use a name listed by `kvasir cert show HOST:PORT`")
            }
            Unusable::Other(_) => {
                ("--cert", file(&self.cert), "inspect it with `kvasir cert show FILE`")
            }
        };
        Failure::usage(format!("{option} {value}: {why}"), next)
    }

    fn chosen(&self, set: impl Fn(&str) -> Option<OsString>) -> Result<Option<String>, Failure> {
        if let Some(token) = &self.token {
            return checked(token, "--token").map(Some);
        }
        if let Some(file) = &self.token_file {
            return read(file).map(Some);
        }
        if let Some(token) = set(TOKEN) {
            return checked(&token.to_string_lossy(), TOKEN).map(Some);
        }
        if let Some(file) = set(TOKEN_FILE) {
            return read(Path::new(&file)).map(Some);
        }
        set(USER_TOKEN).map(|token| checked(&token.to_string_lossy(), USER_TOKEN)).transpose()
    }
}

/// The text of a PEM file, however it was saved.
pub(crate) fn read_pem(path: &Path) -> std::io::Result<String> {
    pem_text(&std::fs::read(path)?).map_err(std::io::Error::other)
}

/// The PEM text in the file that `option` names.
pub(crate) fn pem(option: &str, path: &Path) -> Result<Vec<u8>, Failure> {
    read_pem(path).map(String::into_bytes).map_err(|error| {
        let message = format!("{option} {} cannot be read: {error}", path.display());
        Failure::usage(message, format!("specify a PEM file: {option} FILE"))
    })
}

fn read(path: &Path) -> Result<String, Failure> {
    let unusable = |why: &str| {
        Failure::usage(
            format!("the token file {} cannot be used: {why}", path.display()),
            "specify a file that contains only the token: --token-file FILE",
        )
    };
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(TOKEN_MAX_BYTES + 1).read_to_string(&mut text))
        .map_err(|error| unusable(&error.to_string()))?;
    if text.len() as u64 > TOKEN_MAX_BYTES {
        return Err(unusable("it is too long"));
    }
    checked(&text, "the token").map_err(|failure| unusable(&failure.message))
}

/// A token goes into a header, which takes no other characters. It is never part of the message.
fn checked(text: &str, whose: &str) -> Result<String, Failure> {
    let token = text.trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Failure::usage(
            format!("{whose} is empty or contains invalid characters"),
            "copy the token again; it consists of printable ASCII characters without spaces",
        ));
    }
    Ok(token.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_named_closest_wins() {
        let dir = tempfile::tempdir().unwrap();
        let file = |text: &str| {
            let path = dir.path().join(text.trim());
            std::fs::write(&path, text).unwrap();
            path
        };
        let (named, set) = (file("named\n"), file("set"));
        let both = |name: &str| {
            Some(if name == TOKEN { "direct".into() } else { set.clone().into_os_string() })
        };
        let one = |name: &str| both(name).filter(|_| name == TOKEN_FILE);
        let flags = |token: Option<&str>, token_file| {
            let token = token.map(str::to_owned);
            Credentials { token, token_file, ..Credentials::default() }
        };
        let told = |flags: Credentials, env: &dyn Fn(&str) -> Option<OsString>| {
            flags.chosen(env).unwrap().unwrap_or_default()
        };
        assert_eq!(told(flags(Some("t"), None), &both), "t");
        assert_eq!(told(flags(None, Some(named)), &both), "named");
        assert_eq!(told(flags(None, None), &both), "direct");
        assert_eq!(told(flags(None, None), &one), "set");
        let user = |name: &str| (name == USER_TOKEN).then(|| "user".into());
        assert_eq!(told(flags(None, None), &user), "user");
        assert_eq!(told(flags(None, None), &|name| one(name).or(user(name))), "set");
        assert_eq!(told(flags(None, None), &|_| None), "");
    }

    #[test]
    fn a_certificate_file_that_does_not_fit_is_named() {
        use kvasir_certificates::{Authority, DAYS, Holder};
        let (dir, now) = (tempfile::tempdir().unwrap(), std::time::SystemTime::now());
        let authority = Authority::create(&"demo".parse().unwrap(), now, DAYS).unwrap();
        let user = authority.issue(&Holder::user("shop").unwrap(), now, DAYS).unwrap();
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
        for (refused, named) in [
            (with(&None, &cert, &None), "--cert requires --ca"),
            (with(&ca, &None, &key), "--key requires --cert"),
            (with(&key, &None, &None), "--ca"),
            (with(&ca, &key, &key), "--cert"),
            (with(&ca, &cert, &None), "--key"),
            (with(&ca, &cert, &key), "belongs to another certificate"),
            (with(&Some("/none".into()), &None, &None), "--ca /none cannot be read"),
        ] {
            let failure = refused.err().expect(named);
            assert!(failure.message.contains(named), "{named}: {failure}");
        }
    }

    #[test]
    fn a_file_without_a_token_is_named_and_what_it_holds_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let asked = || {
            let token_file = Some(path.clone());
            Credentials { token_file, ..Credentials::default() }.token()
        };
        assert!(asked().unwrap_err().message.contains("No such file"));
        for text in ["", " \n", "two words", "secret\u{1b}", &"a".repeat(5_000)] {
            std::fs::write(&path, text).unwrap();
            let failure = asked().unwrap_err();
            assert!(failure.message.contains("cannot be used"), "{failure}");
            assert!(!failure.message.contains("secret"), "{failure}");
        }
    }
}
