//! Folders with certificates: a CA in `ca.crt` and `ca.key`, what it issued in `tls.crt`, `tls.key` and `ca.crt`.

use std::fs::{DirBuilder, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::time::SystemTime;

use kvasir_certificates::{Authority, Certificate, Issued, date as written_date};
use tempfile::NamedTempFile;

use super::refused;
use crate::credentials::read_pem;
use crate::failure::Failure;

/// Certificates are for everybody, keys for their owner.
const PUBLIC: u32 = 0o644;
const SECRET: u32 = 0o600;

/// A folder with certificates.
pub struct Folder<'a>(pub &'a Path);

impl Folder<'_> {
    /// Writes a new CA, never over anything.
    pub fn write_authority(&self, pem: &Issued) -> Result<(), Failure> {
        self.make()?;
        for name in ["ca.key", "ca.crt"] {
            if self.0.join(name).symlink_metadata().is_ok() {
                return Err(self.taken(name, "a CA is never overwritten"));
            }
        }
        self.write("ca.key", &pem.key, SECRET, false)?;
        self.write("ca.crt", &pem.certificate, PUBLIC, false)
    }

    /// Reads a CA; with it, the text of all CAs that its folder names.
    pub fn read_authority(&self) -> Result<(Authority, String), Failure> {
        let (trusted, key) = (self.read("ca.crt")?, self.read("ca.key")?);
        let authority = Authority::from_pem(&trusted, &key).map_err(refused)?;
        Ok((authority, trusted))
    }

    /// Writes what was issued, over nothing but an earlier certificate of the same holder.
    pub fn write_issued(&self, issued: &Issued, trusted: &str) -> Result<Certificate, Failure> {
        let certificate = first(&issued.certificate)?;
        if self.0.join("ca.key").symlink_metadata().is_ok() {
            return Err(
                self.taken("ca.key", "the CA key must not be distributed to nodes or users")
            );
        }
        let earlier = self.read("tls.crt").and_then(|text| first(&text)).ok();
        let earlier = earlier.filter(|earlier| earlier.uris == certificate.uris);
        for name in ["tls.crt", "tls.key"] {
            if earlier.is_none() && self.0.join(name).symlink_metadata().is_ok() {
                return Err(self.taken(name, "it belongs to another subject"));
            }
        }
        let writes_trusted = self.needs_trusted(trusted, earlier.as_ref())?;
        self.make()?;
        if writes_trusted {
            self.write("ca.crt", trusted, PUBLIC, true)?;
        }
        // A node that reads in between finds a key that does not match, and keeps what it has until the next look.
        self.write("tls.key", &issued.key, SECRET, true)?;
        self.write("tls.crt", &issued.certificate, PUBLIC, true)?;
        Ok(certificate)
    }

    /// Whether `ca.crt` is to be written. No CA is dropped from it, except the issuer of the `earlier` certificate when
    /// that is all it holds.
    fn needs_trusted(&self, trusted: &str, earlier: Option<&Certificate>) -> Result<bool, Failure> {
        if self.0.join("ca.crt").symlink_metadata().is_err() {
            return Ok(true);
        }
        let foreign =
            || self.taken("ca.crt", "it contains other CAs; append the new CA to it manually");
        let there = Certificate::all_from_pem(&self.read("ca.crt")?).map_err(|_| foreign())?;
        let wanted = Certificate::all_from_pem(trusted).map_err(refused)?;
        let has_others = there.iter().any(|one| !wanted.contains(one));
        if wanted.iter().all(|one| there.contains(one)) {
            if has_others {
                eprintln!(
                    "warning: {}/ca.crt also contains other CAs and was left unchanged",
                    self.0.display()
                );
            }
            return Ok(false);
        }
        let is_earlier_issuer = matches!((&there[..], earlier), ([one], Some(earlier)) if one.subject == earlier.issuer);
        if has_others && !is_earlier_issuer { Err(foreign()) } else { Ok(true) }
    }

    fn make(&self) -> Result<(), Failure> {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(self.0);
        made.map_err(|error| unwritable(self.0, &error))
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

    /// Writes a whole file or none; over an earlier one only where that is `replaced`.
    fn write(&self, name: &str, text: &str, rights: u32, replaced: bool) -> Result<(), Failure> {
        let path = self.0.join(name);
        let write = || {
            let mut file = NamedTempFile::new_in(self.0)?;
            file.write_all(text.as_bytes())?;
            file.as_file().set_permissions(Permissions::from_mode(rights))?;
            file.as_file().sync_all()?;
            match replaced {
                true => file.persist(&path),
                false => file.persist_noclobber(&path),
            }
            .map_err(|failed| failed.error)
        };
        match write() {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                Err(self.taken(name, "a CA is never overwritten"))
            }
            Err(error) => Err(unwritable(&path, &error)),
        }
    }

    fn taken(&self, name: &str, why: &str) -> Failure {
        Failure::usage(
            format!("{} already exists: {why}", self.0.join(name).display()),
            "pass another directory to --out",
        )
    }
}

/// The first certificate of a text, the one that its holder shows.
fn first(pem: &str) -> Result<Certificate, Failure> {
    let mut all = Certificate::all_from_pem(pem).map_err(refused)?;
    Ok(all.swap_remove(0))
}

fn unwritable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::error(
        format!("{} cannot be written: {error}", path.display()),
        "pass a writable directory to --out",
    )
}

/// The day of a moment.
pub fn date(moment: SystemTime) -> String {
    written_date(moment).chars().take(10).collect()
}
