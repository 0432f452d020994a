//! The folder with certificate, key and authorities, read as a whole.
//!
//! Kubernetes replaces such a folder by turning the link `..data` to another one: it is followed once, so that
//! certificate and key are of the same moment.

use std::fs;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use kvasir_certificates::pem_text;
use kvasir_core::admin_api::TlsStatus;

/// Longest file that is read.
const FILE_MAX_BYTES: u64 = 1 << 20;
/// Certificate of this node, with those that lead from it to an authority.
pub const CERTIFICATE: &str = "tls.crt";
/// Its private key.
pub const KEY: &str = "tls.key";
/// Authorities whose certificates are believed.
pub const AUTHORITIES: &str = "ca.crt";
/// Which connections each port takes; there need be none.
pub const LEVELS: &str = "levels";

/// Why certificates cannot be used. Those from before stay in force.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {why}")]
pub struct TlsError {
    /// The file, or the folder.
    pub path: String,
    /// What is wrong with it, and what helps.
    pub why: String,
}

impl TlsError {
    /// About this file.
    pub fn of(path: &Path, why: impl ToString) -> Self {
        Self { path: path.display().to_string(), why: why.to_string() }
    }
}

/// What the folder held at one moment.
#[derive(Clone, PartialEq, Eq)]
pub struct Files {
    /// The folder.
    pub dir: PathBuf,
    pub certificate: String,
    pub key: String,
    pub authorities: String,
    pub levels: Option<String>,
}

impl Files {
    /// Reads all of them. Blocks on the disk.
    ///
    /// # Errors
    /// One is missing, unreadable or too long.
    pub fn read(dir: &Path) -> Result<Self, TlsError> {
        let there = fs::canonicalize(dir.join("..data")).unwrap_or_else(|_| dir.to_path_buf());
        let read = |name| text(&there.join(name)).map_err(|why| TlsError::of(&dir.join(name), why));
        let needed = |name| {
            read(name)?.ok_or_else(|| {
                let why = "no such file. try: kvasir cert node, which writes all the files that the \
                     directory needs";
                TlsError::of(&dir.join(name), why)
            })
        };
        Ok(Self {
            dir: dir.to_path_buf(),
            certificate: needed(CERTIFICATE)?,
            key: needed(KEY)?,
            authorities: needed(AUTHORITIES)?,
            levels: read(LEVELS)?,
        })
    }

    /// What tells this certificate, and these authorities, from others.
    pub fn marks(&self) -> [String; 2] {
        [&self.certificate, &self.authorities].map(|text| TlsStatus::mark_of(text))
    }
}

/// The text of a file; none if there is none.
fn text(path: &Path) -> Result<Option<String>, String> {
    let file = match fs::File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.to_string()),
    };
    let mut bytes = Vec::new();
    let read = file.take(FILE_MAX_BYTES + 1).read_to_end(&mut bytes);
    match read.map_err(|error| error.to_string())? as u64 {
        ..=FILE_MAX_BYTES => pem_text(&bytes).map(Some).map_err(|why| why.to_string()),
        _ => Err(format!("the file exceeds the limit of {FILE_MAX_BYTES} bytes")),
    }
}
