//! Certificate directories. A CA's has `ca.crt` and `ca.key`; a node's or user's has `tls.crt`,
//! `tls.key` and `ca.crt`.

use std::fs::{DirBuilder, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::time::SystemTime;

use kvasir_certificates::{Authority, Certificate, IssuedCertificate, format_rfc3339};
use tempfile::NamedTempFile;

use super::usage_error;
use crate::credentials::read_pem;
use crate::failure::Failure;

const CERTIFICATE_MODE: u32 = 0o644;
const KEY_MODE: u32 = 0o600;

pub struct CertDir<'a>(pub &'a Path);

impl CertDir<'_> {
    /// Writes a new CA. Never overwrites existing files.
    pub fn write_authority(&self, pem: &IssuedCertificate) -> Result<(), Failure> {
        self.create_dir()?;
        for name in ["ca.key", "ca.crt"] {
            if self.0.join(name).symlink_metadata().is_ok() {
                return Err(self.already_exists(name, "a CA is never overwritten"));
            }
        }
        self.write("ca.key", &pem.key, KEY_MODE, false)?;
        self.write("ca.crt", &pem.certificate, CERTIFICATE_MODE, false)
    }

    /// Reads the CA. Also returns the contents of `ca.crt`, which may list several trusted CAs.
    pub fn read_authority(&self) -> Result<(Authority, String), Failure> {
        let (trusted, key) = (self.read("ca.crt")?, self.read("ca.key")?);
        let authority = Authority::from_pem(&trusted, &key).map_err(usage_error)?;
        Ok((authority, trusted))
    }

    /// Writes a certificate and its key. Overwrites only an earlier certificate of the same
    /// subject.
    pub fn write_issued(
        &self,
        issued: &IssuedCertificate,
        trusted: &str,
    ) -> Result<Certificate, Failure> {
        let certificate = leaf_certificate(&issued.certificate)?;
        if self.0.join("ca.key").symlink_metadata().is_ok() {
            return Err(self
                .already_exists("ca.key", "the CA key must not be distributed to nodes or users"));
        }
        let earlier = self.read("tls.crt").and_then(|text| leaf_certificate(&text)).ok();
        let earlier = earlier.filter(|earlier| earlier.uris == certificate.uris);
        for name in ["tls.crt", "tls.key"] {
            if earlier.is_none() && self.0.join(name).symlink_metadata().is_ok() {
                return Err(self.already_exists(name, "it belongs to another subject"));
            }
        }
        let write_bundle = self.should_write_ca_bundle(trusted, earlier.as_ref())?;
        self.create_dir()?;
        if write_bundle {
            self.write("ca.crt", trusted, CERTIFICATE_MODE, true)?;
        }
        // A node that reloads between these writes sees a mismatched key, and keeps its current
        // certificate until the next reload.
        self.write("tls.key", &issued.key, KEY_MODE, true)?;
        self.write("tls.crt", &issued.certificate, CERTIFICATE_MODE, true)?;
        Ok(certificate)
    }

    /// Returns whether `ca.crt` must be replaced with `trusted`. Fails if that would drop a CA from
    /// the file, unless the file holds nothing but the issuer of the `earlier` certificate.
    fn should_write_ca_bundle(
        &self,
        trusted: &str,
        earlier: Option<&Certificate>,
    ) -> Result<bool, Failure> {
        if self.0.join("ca.crt").symlink_metadata().is_err() {
            return Ok(true);
        }
        let has_other_cas_error = || {
            self.already_exists("ca.crt", "it contains other CAs; append the new CA to it manually")
        };
        let existing =
            Certificate::all_from_pem(&self.read("ca.crt")?).map_err(|_| has_other_cas_error())?;
        let required = Certificate::all_from_pem(trusted).map_err(usage_error)?;
        let has_others = existing.iter().any(|ca| !required.contains(ca));
        if required.iter().all(|ca| existing.contains(ca)) {
            if has_others {
                eprintln!(
                    "warning: {}/ca.crt also contains other CAs and was left unchanged",
                    self.0.display()
                );
            }
            return Ok(false);
        }
        let is_earlier_issuer = matches!((&existing[..], earlier), ([ca], Some(earlier)) if ca.subject == earlier.issuer);
        if has_others && !is_earlier_issuer { Err(has_other_cas_error()) } else { Ok(true) }
    }

    fn create_dir(&self) -> Result<(), Failure> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(self.0);
        created.map_err(|error| unwritable(self.0, &error))
    }

    fn read(&self, name: &str) -> Result<String, Failure> {
        let path = self.0.join(name);
        read_pem(&path).map_err(|error| {
            Failure::error(
                format!("{} cannot be read: {error}", path.display()),
                "pass the CA's directory to --ca-dir; `kvasir cert ca --out DIR` creates one",
            )
        })
    }

    /// Writes a file atomically. Replaces an existing file only if `overwrite` is set.
    fn write(&self, name: &str, text: &str, mode: u32, overwrite: bool) -> Result<(), Failure> {
        let path = self.0.join(name);
        let write = || {
            let mut file = NamedTempFile::new_in(self.0)?;
            file.write_all(text.as_bytes())?;
            file.as_file().set_permissions(Permissions::from_mode(mode))?;
            file.as_file().sync_all()?;
            match overwrite {
                true => file.persist(&path),
                false => file.persist_noclobber(&path),
            }
            .map_err(|failed| failed.error)
        };
        match write() {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                Err(self.already_exists(name, "a CA is never overwritten"))
            }
            Err(error) => Err(unwritable(&path, &error)),
        }
    }

    fn already_exists(&self, name: &str, reason: &str) -> Failure {
        Failure::usage(
            format!("{} already exists: {reason}", self.0.join(name).display()),
            "pass another directory to --out",
        )
    }
}

fn leaf_certificate(pem: &str) -> Result<Certificate, Failure> {
    let mut all = Certificate::all_from_pem(pem).map_err(usage_error)?;
    Ok(all.swap_remove(0))
}

fn unwritable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::error(
        format!("{} cannot be written: {error}", path.display()),
        "pass a writable directory to --out",
    )
}

/// Formats a time as `YYYY-MM-DD`.
pub fn format_day(time: SystemTime) -> String {
    format_rfc3339(time).chars().take(10).collect()
}
