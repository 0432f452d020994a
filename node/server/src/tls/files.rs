//! Reads the directory that holds the certificate, key and CAs.
//!
//! Kubernetes updates such a directory by repointing the symlink `..data`. The link is resolved
//! only once, so that the certificate and key come from the same version.

use std::fs;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use kvasir_admin_api::TlsStatus;
use kvasir_certificates::pem_text;

const FILE_MAX_BYTES: u64 = 1 << 20;
/// This node's certificate, followed by its intermediates.
pub const CERTIFICATE: &str = "tls.crt";
pub const KEY: &str = "tls.key";
/// The trusted CAs.
pub const AUTHORITIES: &str = "ca.crt";
/// The TLS level of each port. Optional.
pub const LEVELS: &str = "levels";

/// The TLS files are missing or invalid. On a reload, the previous ones stay active.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {why}")]
pub struct TlsError {
    /// The file or directory at fault.
    pub path: String,
    /// The problem and a suggested fix.
    pub why: String,
}

impl TlsError {
    pub fn new(path: &Path, why: impl ToString) -> Self {
        Self { path: path.display().to_string(), why: why.to_string() }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct TlsFiles {
    pub dir: PathBuf,
    pub certificate: String,
    pub key: String,
    pub authorities: String,
    pub levels: Option<String>,
}

impl TlsFiles {
    /// Reads all files, blocking on the disk. Fails if one is missing, unreadable or too large.
    pub fn read(dir: &Path) -> Result<Self, TlsError> {
        let resolved = fs::canonicalize(dir.join("..data")).unwrap_or_else(|_| dir.to_path_buf());
        let read = |name| {
            read_text(&resolved.join(name)).map_err(|reason| TlsError::new(&dir.join(name), reason))
        };
        let required = |name| {
            read(name)?.ok_or_else(|| {
                let reason = "no such file. try: kvasir cert node, which writes all the files that the \
                     directory needs";
                TlsError::new(&dir.join(name), reason)
            })
        };
        Ok(Self {
            dir: dir.to_path_buf(),
            certificate: required(CERTIFICATE)?,
            key: required(KEY)?,
            authorities: required(AUTHORITIES)?,
            levels: read(LEVELS)?,
        })
    }

    /// Returns the fingerprints of the certificate and of the CAs.
    pub fn fingerprints(&self) -> [String; 2] {
        [&self.certificate, &self.authorities].map(|pem| TlsStatus::fingerprint(pem))
    }
}

fn read_text(path: &Path) -> Result<Option<String>, String> {
    let file = match fs::File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.to_string()),
    };
    let mut bytes = Vec::new();
    let read = file.take(FILE_MAX_BYTES + 1).read_to_end(&mut bytes);
    match read.map_err(|error| error.to_string())? as u64 {
        ..=FILE_MAX_BYTES => pem_text(&bytes).map(Some).map_err(|error| error.to_string()),
        _ => Err(format!("the file exceeds the limit of {FILE_MAX_BYTES} bytes")),
    }
}
